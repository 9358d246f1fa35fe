//! Loads a dataset and its metadata into a cluster, trains on it and queries it, using only the CLI and the HTTP API.

use crate::client::{self, NodeClient};
use crate::test_cluster::TestCluster;
use anyhow::{Context, Result, anyhow, ensure};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufWriter, Write};
use std::time::{Duration, Instant};

/// The query deadline. It is shorter than the client's timeout and far longer than any query takes.
const DEADLINE_MS: u32 = 25_000;
/// Time limit for counts and versions to reach every node.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(60);
const QUERIES_PER_BATCH: usize = 25;
/// The number of users or items in each `PUT` request. It keeps a request with the longest attributes below 8 MiB.
const OBJECTS_PER_PUT: usize = 1_000;

/// An event of a dataset whose users, items and sessions are numbered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CorpusEvent {
    pub user: u32,
    pub item: u32,
    pub time_ms: i64,
    pub event_type: &'static str,
    pub session: Option<u32>,
    pub context: Vec<(&'static str, String)>,
}

impl CorpusEvent {
    /// Returns an event of type `like` without a session or context.
    pub fn like(user: u32, item: u32, time_ms: i64) -> CorpusEvent {
        CorpusEvent { user, item, time_ms, event_type: "like", session: None, context: Vec::new() }
    }

    /// Returns the event's context as a JSON object.
    pub fn context(&self) -> Value {
        self.context.iter().cloned().collect()
    }

    /// Returns the context for a request made at the time of the event, including its UTC `hour` and `weekday`.
    pub fn context_with_clock(&self) -> Value {
        const WEEKDAYS_FROM_EPOCH: [&str; 7] =
            ["thursday", "friday", "saturday", "sunday", "monday", "tuesday", "wednesday"];
        let mut context = self.context();
        let hours = self.time_ms / 3_600_000;
        context["hour"] = json!((hours % 24).to_string());
        context["weekday"] = json!(WEEKDAYS_FROM_EPOCH[(hours / 24).rem_euclid(7) as usize]);
        context
    }
}

/// Item and user metadata: the `PUT` request body for each id, and the schema type of each attribute.
#[derive(Clone, Debug, Default)]
pub struct CorpusMetadata {
    pub items: BTreeMap<u32, Value>,
    pub users: BTreeMap<u32, Value>,
    pub item_attributes: &'static [(&'static str, &'static str)],
    pub user_attributes: &'static [(&'static str, &'static str)],
}

/// Returns a reproducible pseudo-random number derived from `purpose` and `key`.
pub fn seeded_random(purpose: &str, key: impl std::fmt::Debug) -> u32 {
    let [a, b, c, d, ..] = *blake3::hash(format!("{purpose} {key:?}").as_bytes()).as_bytes();
    u32::from_le_bytes([a, b, c, d])
}

/// A test cluster that has a dataset loaded.
#[derive(Debug)]
pub struct CorpusCluster {
    pub cluster: TestCluster,
    clients: Vec<NodeClient>,
    /// The model version that every response must come from.
    version: u64,
    /// The event counts that a sample of items will report once the popularity counts are up to date.
    pending_event_counts: BTreeMap<u32, usize>,
}

/// The outcome of `docent train`.
#[derive(Debug)]
pub struct TrainingSummary {
    pub algorithm: String,
    pub seconds: f64,
    /// The command's progress lines and summary.
    pub output: String,
}

impl CorpusCluster {
    /// Imports the events, and the metadata of only those users and items that occur in them, so that no other item can
    /// be recommended.
    pub fn load(test_cluster: TestCluster, events: &[CorpusEvent], metadata: &CorpusMetadata) -> Result<CorpusCluster> {
        let clients = (0..test_cluster.nodes.len()).map(|node| test_cluster.client(node)).collect();
        let sampled_events = events.iter().rev().step_by(50).take(200);
        let mut pending_event_counts: BTreeMap<u32, usize> = sampled_events.map(|event| (event.item, 0)).collect();
        for event in events {
            pending_event_counts.entry(event.item).and_modify(|count| *count += 1);
        }
        let cluster = CorpusCluster { cluster: test_cluster, clients, version: 0, pending_event_counts };
        let mut schema = success_body(cluster.clients[0].get("/v1/schema")?)?;
        schema["item_attributes"] = metadata.item_attributes.iter().copied().collect();
        schema["user_attributes"] = metadata.user_attributes.iter().copied().collect();
        success_body(cluster.clients[0].put("/v1/schema", &schema)?)?;
        cluster.put_entities("item", &metadata.items, &events.iter().map(|event| event.item).collect())?;
        cluster.put_entities("user", &metadata.users, &events.iter().map(|event| event.user).collect())?;
        cluster.import_events(events)?;
        Ok(cluster)
    }

    /// Uploads the entities in `ids` that have an entry in `bodies`. `kind` is `item` or `user`.
    pub fn put_entities(&self, kind: &str, bodies: &BTreeMap<u32, Value>, ids: &BTreeSet<u32>) -> Result<()> {
        let body_with_id = |id: &u32| {
            let mut object = bodies.get(id)?.clone();
            object[format!("{kind}_id")] = json!(id.to_string());
            Some(object)
        };
        for objects in ids.iter().filter_map(body_with_id).collect::<Vec<_>>().chunks(OBJECTS_PER_PUT) {
            success_body(self.clients[0].put(&format!("/v1/{kind}s"), &json!({ format!("{kind}s"): objects }))?)?;
        }
        Ok(())
    }

    /// Imports events, and fails unless all of them are stored.
    pub fn import_events(&self, events: &[CorpusEvent]) -> Result<()> {
        if events.is_empty() {
            return Ok(());
        }
        let path = self.cluster.dir().join("events.jsonl").display().to_string();
        let mut file = BufWriter::new(std::fs::File::create(&path)?);
        for event @ CorpusEvent { user, item, time_ms, event_type, .. } in events {
            write!(file, r#"{{"user_id":"{user}","item_id":"{item}","type":"{event_type}","timestamp":{time_ms},"#)?;
            if let Some(session) = event.session {
                write!(file, r#""session_id":"{session}","#)?;
            }
            writeln!(file, r#""context":{}}}"#, event.context())?;
        }
        file.flush()?;
        let report: Value =
            serde_json::from_str(&self.cluster.run_cli(&["--output", "json", "import", "jsonl", &path])?)?;
        let stored_count: u64 =
            ["accepted", "duplicate"].iter().filter_map(|key| report["sources"][0][key].as_u64()).sum();
        ensure!(stored_count == events.len() as u64, "{stored_count} of {} events were stored: {report}", events.len());
        Ok(())
    }

    /// Trains a model, then waits until the popularity counts are up to date and every node serves the new version.
    pub fn train(&mut self, flags: &str) -> Result<TrainingSummary> {
        let command: Vec<&str> = ["train", "--wait", "--force"].into_iter().chain(flags.split_whitespace()).collect();
        let start = Instant::now();
        let process_output = self.cluster.run_cli_unchecked(&command)?;
        let seconds = start.elapsed().as_secs_f64();
        let output = String::from_utf8([process_output.stderr, process_output.stdout].concat())?;
        ensure!(process_output.status.success(), "docent {}: {output}", command.join(" "));
        let (version, algorithm) = eventually(|| {
            let live = self.live_model()?;
            let version = live["version"].as_u64().filter(|version| *version > self.version);
            let algorithm = live["settings"]["algorithm"].as_str().context("the live version has no algorithm")?;
            Ok((version.context("the new version is not live")?, algorithm.to_owned()))
        })?;
        self.version = version;
        let event_counts = std::mem::take(&mut self.pending_event_counts);
        self.wait_until_serving(&event_counts)?;
        Ok(TrainingSummary { algorithm, seconds, output })
    }

    /// Restarts the nodes with other environment variables, and waits until they have the same version and counts as
    /// before. The counts must be up to date when it is called.
    pub fn restart_nodes(&mut self, environment: &[(String, String)]) -> Result<()> {
        let mut event_counts = BTreeMap::new();
        for item in self.fetch_list("popular", 50)? {
            event_counts.insert(item, self.event_count(item)?);
        }
        for node in &mut self.cluster.nodes {
            node.kill()?;
            node.environment = environment.to_vec();
            node.start()?;
        }
        self.cluster.wait_ready(PROPAGATION_TIMEOUT)?;
        self.wait_until_serving(&event_counts)
    }

    fn event_count(&self, item: u32) -> Result<usize> {
        let body = success_body(self.clients[0].get(&format!("/v1/items/{item}"))?)?;
        Ok(body["events"].as_u64().with_context(|| format!("item {item} has no count of events"))? as usize)
    }

    /// Waits until these items have these numbers of events, and every node serves the version that was trained last.
    fn wait_until_serving(&self, event_counts: &BTreeMap<u32, usize>) -> Result<()> {
        for (&item, &events) in event_counts {
            eventually(|| {
                let counted = self.event_count(item)?;
                ensure!(counted == events, "{counted} of item {item}'s {events} events are counted");
                Ok(())
            })?;
        }
        eventually(|| {
            let mut lists = BTreeSet::new();
            for client in &self.clients {
                self.validated_items(&client.recommend("nobody", 1)?)?;
                lists.insert(undegraded_items(&success_body(client.get("/v1/popular?n=200")?)?)?);
            }
            ensure!(lists.len() == 1, "the nodes disagree on popularity");
            Ok(())
        })
    }

    /// Returns the live version's entry in `/v1/models`.
    pub fn live_model(&self) -> Result<Value> {
        let listed = success_body(self.clients[0].get("/v1/models")?)?;
        let live = listed["models"].as_array().into_iter().flatten().find(|model| model["state"] == "live");
        live.cloned().context("no version is live")
    }

    /// Returns the hash of every part of the version that was trained last.
    pub fn live_part_hashes(&self) -> Result<Vec<(u64, String)>> {
        crate::jobs::part_hashes(&self.clients[0], self.version)
    }

    /// Returns the first `n` items of the list `name`, which is `popular` or `onboarding`.
    pub fn fetch_list(&self, name: &str, n: usize) -> Result<Vec<u32>> {
        retry_briefly(|| {
            undegraded_items(&success_body(
                self.clients[0].get(&format!("/v1/{name}?n={n}&deadline_ms={DEADLINE_MS}"))?,
            )?)
        })
    }

    /// Exports the top `n` recommendations for every user who has not opted out.
    pub fn export_recommendations(&self, n: usize) -> Result<BTreeMap<u32, Vec<u32>>> {
        let path = self.cluster.dir().join("top");
        self.cluster.run_cli(&[
            "export",
            "recommendations",
            "-n",
            &n.to_string(),
            "--out",
            &path.display().to_string(),
        ])?;
        crate::item_lists::read(&path)?.iter().map(|(user, list)| Ok((user.parse()?, parse_item_ids(list)?))).collect()
    }

    /// Sends each `(user, request)` pair as a query for that user, like [`CorpusCluster::send_queries`].
    pub fn recommend_all(&self, requests: &[(u32, Value)]) -> Result<Vec<Vec<u32>>> {
        let mut queries = Vec::new();
        for (user, request) in requests {
            let mut query = request.clone();
            query["user_id"] = json!(user.to_string());
            queries.push(query);
        }
        self.send_queries(&queries)
    }

    /// Sends the requests from two threads and returns the lists in request order. Prints the first few distinct
    /// warnings.
    pub fn send_queries(&self, requests: &[Value]) -> Result<Vec<Vec<u32>>> {
        let (first_half, second_half) = requests.split_at(requests.len() / 2);
        let last_client = &self.clients[self.clients.len() - 1];
        let (first_result, second_result) = std::thread::scope(|scope| {
            let second_thread = scope.spawn(|| self.recommend_in_batches(last_client, second_half));
            (self.recommend_in_batches(&self.clients[0], first_half), second_thread.join())
        });
        let (mut lists, warnings) = first_result?;
        let (second_lists, second_warnings) = second_result.map_err(|_| anyhow!("a client thread panicked"))??;

        for warning in warnings.union(&second_warnings).take(3) {
            println!("  warning in a response: {warning}");
        }
        lists.extend(second_lists);
        Ok(lists)
    }

    /// Sends the requests through one node. Returns the lists in request order, and the distinct warnings.
    fn recommend_in_batches(
        &self,
        client: &NodeClient,
        requests: &[Value],
    ) -> Result<(Vec<Vec<u32>>, BTreeSet<String>)> {
        let mut lists = Vec::new();
        let mut warnings = BTreeSet::new();
        for batch in requests.chunks(QUERIES_PER_BATCH) {
            lists.extend(retry_briefly(|| self.recommend_batch(client, batch, &mut warnings))?);
        }
        Ok((lists, warnings))
    }

    fn recommend_batch(
        &self,
        client: &NodeClient,
        batch: &[Value],
        warnings: &mut BTreeSet<String>,
    ) -> Result<Vec<Vec<u32>>> {
        let mut queries = Vec::new();
        for request in batch {
            let mut query = request.clone();
            query["deadline_ms"] = json!(DEADLINE_MS);
            queries.push(query);
        }
        let body = success_body(client.post("/v1/recommend:batch", &json!({ "queries": queries }))?)?;

        let mut lists = Vec::new();
        for index in 0..batch.len() {
            let result = &body["results"][index];
            let response = result.get("answer").with_context(|| format!("a query failed: {result}"))?;
            warnings.extend(response["warnings"].as_array().into_iter().flatten().map(Value::to_string));
            lists.push(self.validated_items(response)?);
        }
        Ok(lists)
    }

    /// Returns the items in a response. Fails if the response is degraded or is not from the latest trained version.
    pub fn validated_items(&self, response: &Value) -> Result<Vec<u32>> {
        let version = &response["model"]["version"];
        ensure!(*version == self.version, "version {version} answered instead of {}", self.version);
        undegraded_items(response)
    }
}

impl Drop for CorpusCluster {
    fn drop(&mut self) {
        for line in self.cluster.logged_problems() {
            println!("  problem in a log: {line}");
        }
    }
}

fn undegraded_items(response: &Value) -> Result<Vec<u32>> {
    ensure!(response["coverage"]["degraded"] == json!([]), "the response is degraded: {}", response["coverage"]);
    parse_item_ids(&client::item_ids(response))
}

fn parse_item_ids(ids: &[String]) -> Result<Vec<u32>> {
    ensure!(ids.iter().collect::<BTreeSet<_>>().len() == ids.len(), "a list repeats an item: {ids:?}");
    ids.iter().map(|id| id.parse().with_context(|| format!("unknown item {id:?}"))).collect()
}

fn success_body((status, body): client::HttpResponse) -> Result<Value> {
    ensure!((200..300).contains(&status), "status {status}: {body}");
    Ok(body)
}

fn eventually<T>(attempt: impl FnMut() -> Result<T>) -> Result<T> {
    retry_until_timeout(PROPAGATION_TIMEOUT, attempt)
}

/// Retries `attempt` for long enough to outlast an election or a stale replica on a busy machine.
fn retry_briefly<T>(attempt: impl FnMut() -> Result<T>) -> Result<T> {
    retry_until_timeout(Duration::from_secs(5), attempt)
}

fn retry_until_timeout<T>(limit: Duration, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let start = Instant::now();
    loop {
        let outcome = attempt();
        if outcome.is_ok() || start.elapsed() > limit {
            return outcome;
        }
        std::thread::sleep(Duration::from_millis(100));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hour_and_weekday_of_an_event_are_in_utc() {
        // This timestamp is 2023-11-14T22:13:20Z.
        let event =
            CorpusEvent { context: vec![("device", "tv".to_owned())], ..CorpusEvent::like(0, 0, 1_700_000_000_000) };
        assert_eq!(event.context_with_clock(), json!({ "device": "tv", "hour": "22", "weekday": "tuesday" }));
    }
}
