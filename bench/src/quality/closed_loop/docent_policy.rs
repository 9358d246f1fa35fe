//! Docent as a policy: a node with default settings that gets each day's events and trains at night.

use super::simulation::{DAYS, EDITOR_DAYS, FeedPolicy, LIST_LENGTH, SimulatedImpression, catalog_size};
use crate::quality::QualityArgs;
use anyhow::{Result, ensure};
use docent_chaos::client::{NodeClient, item_ids};
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const MINUTE_MS: i64 = 60_000;
const DAY_MS: i64 = 86_400_000;
const EVENTS_PER_REQUEST: usize = 1_000;
/// The time that live counts get to follow a day's events in a night without training.
const PAUSE_WITHOUT_TRAINING: Duration = Duration::from_secs(20);
const PAUSE_AFTER_TRAINING: Duration = Duration::from_secs(1);
/// The time within which a node stores the day's last lists, from which the job should learn too.
const PAUSE_BEFORE_TRAINING: Duration = Duration::from_secs(1);
const CONFINED_SCENARIO: &str = "confined";
const CONFINED_ITEM_COUNT: usize = 30;

/// The result of one night's `docent train`.
pub(super) struct NightlyJob {
    pub(super) went_live: bool,
    pub(super) output: String,
}

pub(super) struct DocentPolicy<'a> {
    args: &'a QualityArgs,
    categories: &'a [usize],
    pub(super) cluster: TestCluster,
    client: NodeClient,
    /// The start of the first day, chosen so that the last day ends now.
    start_ms: i64,
    /// The id of each user's newest list.
    recommendation_ids: BTreeMap<usize, Value>,
    pub(super) jobs: Vec<NightlyJob>,
}

impl<'a> DocentPolicy<'a> {
    pub(super) fn start(
        args: &'a QualityArgs,
        options: &TestClusterOptions,
        categories: &'a [usize],
    ) -> Result<DocentPolicy<'a>> {
        let cluster = TestCluster::start(options)?;
        let policy = DocentPolicy {
            args,
            categories,
            client: cluster.client(0),
            cluster,
            start_ms: jiff::Timestamp::now().as_millisecond() - DAYS as i64 * DAY_MS,
            recommendation_ids: BTreeMap::new(),
            jobs: Vec::new(),
        };
        if args.closed_loop.confined {
            let ids: Vec<String> = (0..CONFINED_ITEM_COUNT).map(|item| item.to_string()).collect();
            policy
                .put(&format!("/v1/scenarios/{CONFINED_SCENARIO}"), &json!({ "filter": format!("id in {ids:?}") }))?;
        }
        Ok(policy)
    }

    /// Returns true if `docent data-quality` warns that lists have narrowed.
    pub(super) fn reports_narrowing(&self) -> Result<bool> {
        let (status, report) = self.client.get("/v1/data-quality")?;
        ensure!(status == 200, "data-quality returned {status}: {report}");
        Ok(report["warnings"].as_array().into_iter().flatten().any(|warning| warning["kind"] == "narrow_lists"))
    }

    fn put(&self, path: &str, body: &Value) -> Result<()> {
        let (status, response) = self.client.put(path, body)?;
        ensure!(status == 200, "{path} returned {status}: {response}");
        Ok(())
    }

    fn morning_ms(&self, day: usize) -> i64 {
        self.start_ms + day as i64 * DAY_MS
    }

    fn event(&self, impression: &SimulatedImpression, event_type: &str, time_ms: i64) -> Value {
        let mut event = json!({
            "user_id": format!("u{}", impression.user),
            "item_id": impression.item.to_string(),
            "type": event_type,
            "position": impression.position,
            "timestamp": time_ms,
        });
        if let Some(id) = self.recommendation_ids.get(&impression.user) {
            event["recommendation_id"] = id.clone();
        }
        event
    }

    fn send_events(&self, day: usize, impressions: &[SimulatedImpression]) -> Result<()> {
        let mut events = Vec::new();
        for impression in impressions {
            let visit_ms = self.morning_ms(day) + impression.visit as i64 * MINUTE_MS;
            if !self.args.closed_loop.clicks_only {
                events.push(self.event(impression, "impression", visit_ms));
            }
            if impression.is_clicked {
                // Unlike a click, a read hides its item from the user's later lists, as the baselines do.
                let delay_ms = 4_000 + 1_000 * impression.position as i64;
                events.push(self.event(impression, "read", visit_ms + delay_ms));
            }
        }
        for batch in events.chunks(EVENTS_PER_REQUEST) {
            for result in self.client.ingest_results(batch)? {
                ensure!(result["outcome"] == "accepted", "an event was not accepted: {result}");
            }
        }
        Ok(())
    }

    /// Trains as a schedule would, without `--force`: the command fails if the version is held back.
    fn train(&self) -> Result<NightlyJob> {
        let command: Vec<&str> =
            ["train", "--wait"].into_iter().chain(self.args.train_args.split_whitespace()).collect();
        let process = self.cluster.run_cli_unchecked(&command)?;
        let went_live = process.status.success();
        Ok(NightlyJob { went_live, output: String::from_utf8([process.stdout, process.stderr].concat())? })
    }
}

impl FeedPolicy for DocentPolicy<'_> {
    fn start_day(&mut self, day: usize) -> Result<()> {
        let first_new_item = if day == 0 { 0 } else { catalog_size(day - 1) };
        let mut items = Vec::new();
        for item in first_new_item..catalog_size(day) {
            items.push(json!({
                "item_id": item.to_string(),
                "categories": [format!("topic{}", self.categories[item])],
                "published": self.morning_ms(day) - MINUTE_MS,
            }));
        }
        self.put("/v1/items", &json!({ "items": items }))
    }

    fn recommend(&mut self, day: usize, user: usize, _clicked: &BTreeSet<usize>) -> Result<Vec<usize>> {
        let at = jiff::Timestamp::from_millisecond(self.morning_ms(day))?.to_string();
        let mut request = json!({ "user_id": format!("u{user}"), "n": LIST_LENGTH, "at": at, "deadline_ms": 25_000 });
        if self.args.closed_loop.confined {
            request["scenario"] = json!(CONFINED_SCENARIO);
        }
        let response = self.client.recommend_with(request)?;
        self.recommendation_ids.insert(user, response["recommendation_id"].clone());
        item_ids(&response).iter().map(|id| Ok(id.parse::<usize>()?)).collect()
    }

    fn end_day(&mut self, day: usize, impressions: &[SimulatedImpression]) -> Result<()> {
        self.send_events(day, impressions)?;
        let next_day = day + 1;
        if next_day < EDITOR_DAYS {
            return Ok(());
        }
        if next_day < DAYS && (next_day - EDITOR_DAYS).is_multiple_of(self.args.closed_loop.nights as usize) {
            std::thread::sleep(PAUSE_BEFORE_TRAINING);
            let job = self.train()?;
            self.jobs.push(job);
            std::thread::sleep(PAUSE_AFTER_TRAINING);
        } else {
            std::thread::sleep(PAUSE_WITHOUT_TRAINING);
        }
        Ok(())
    }
}
