//! A steady load of anonymous visitors who browse, get recommendations and then log in, which merges them into a
//! user of [`docent_chaos::traffic`].

use anyhow::{Context, Result, ensure};
use docent_chaos::acked_events::AckedEvents;
use docent_chaos::gateway_pool::GatewayPool;
use docent_chaos::load::{LoadResult, open_loop_while};
use docent_chaos::test_cluster::TestCluster;
use docent_chaos::traffic::TrafficSpec;
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

/// The limit on visits in progress at the same time.
const MAX_CONCURRENT_VISITS: usize = 64;
/// Events that a visitor sends before the merge. One more follows under the alias.
const EVENTS_BEFORE_MERGE: usize = 3;

/// Generates the visitors' requests.
#[derive(Debug)]
pub(crate) struct VisitorLoad<'a> {
    gateways: &'a GatewayPool,
    load: TrafficSpec,
    /// The visitors' events, under the ids with which they were sent.
    acked_events: Mutex<AckedEvents>,
    /// The user that each event must be stored under, for the visits that succeeded.
    owners: Mutex<BTreeMap<String, String>>,
    is_stopped: AtomicBool,
}

impl<'a> VisitorLoad<'a> {
    /// Creates a generator whose visitors like the items of the given traffic and are merged into its users.
    pub(crate) fn new(gateways: &'a GatewayPool, load: TrafficSpec) -> VisitorLoad<'a> {
        VisitorLoad {
            gateways,
            load,
            acked_events: Mutex::default(),
            owners: Mutex::default(),
            is_stopped: AtomicBool::new(false),
        }
    }

    /// Starts `rate` visits per second until [`VisitorLoad::stop`] is called. Each reported latency covers a whole
    /// visit of four requests.
    ///
    /// # Errors
    /// Fails if the rate is not positive.
    pub(crate) fn run(&self, rate: f64) -> Result<LoadResult> {
        open_loop_while(
            rate,
            MAX_CONCURRENT_VISITS,
            |_| !self.is_stopped.load(Ordering::SeqCst),
            |number| self.visit(number),
        )
    }

    /// Starts no further visits.
    pub(crate) fn stop(&self) {
        self.is_stopped.store(true, Ordering::SeqCst);
    }

    fn visit(&self, number: usize) -> Result<()> {
        let visitor = format!("visitor-{number}");
        let user = format!("u{}", number.wrapping_mul(7_919) % self.load.user_count);
        let event_ids: Vec<String> = (0..=EVENTS_BEFORE_MERGE).map(|index| format!("{visitor}-{index}")).collect();
        let mut events = Vec::new();
        for (index, event_id) in event_ids.iter().enumerate() {
            let item = format!("i{}", (number * 31 + index * 10) % self.load.item_count);
            // A merge changes the event's id and keeps its session, so the session identifies the event.
            events.push(json!({
                "event_id": event_id, "session_id": event_id, "user_id": visitor, "item_id": item, "type": "like",
            }));
        }
        let (before_merge, after_merge) = events.split_at(EVENTS_BEFORE_MERGE);
        self.send(number, before_merge)?;
        self.gateways.pick(number + 1)?.client.recommend(&visitor, self.load.page_size as u32)?;
        let gateway = self.gateways.pick(number + 2)?;
        let (status, body) = gateway.client.post(&format!("/v1/users/{user}/merge"), &json!({ "from": visitor }))?;
        ensure!(status == 200, "the merge of {visitor} into {user} returned status {status}: {body}");
        self.send(number + 3, after_merge)?;
        let mut owners = self.owners.lock();
        owners.extend(event_ids.into_iter().map(|event_id| (event_id, user.clone())));
        Ok(())
    }

    fn send(&self, gateway: usize, events: &[Value]) -> Result<()> {
        let outcomes = self.gateways.pick(gateway)?.client.ingest(events);
        let mut acked_events = self.acked_events.lock();
        let are_acked = acked_events.record_batch(events, outcomes.as_deref().ok());
        ensure!(are_acked, "a visitor's events were not acknowledged: {outcomes:?}");
        Ok(())
    }

    /// Checks that each acknowledged event is stored exactly once, under the user that its visitor was merged into.
    ///
    /// # Errors
    /// Fails with a list of the first events that were lost, duplicated, misplaced or never sent.
    pub(crate) fn audit(&self, cluster: &TestCluster) -> Result<()> {
        let owners = self.owners.lock();
        let mut violations = Vec::new();
        let mut exported = Vec::new();
        for line in cluster.run_cli(&["export", "events"])?.lines().filter(|line| line.contains("visitor-")) {
            let event: Value = serde_json::from_str(line)?;
            let sent_as = event["session_id"].as_str().with_context(|| format!("an event lost its session: {line}"))?;
            if owners.get(sent_as).is_some_and(|owner| event["user_id"] != *owner) {
                violations.push(format!("stored under {}: {sent_as}", event["user_id"]));
            }
            exported.push(json!({ "event_id": sent_as }));
        }
        let acked_events = self.acked_events.lock();
        violations.extend(acked_events.violations(exported.into_iter()));
        let first = &violations[..violations.len().min(10)];
        ensure!(
            violations.is_empty(),
            "{} of the visitors' {} events: {first:#?}",
            violations.len(),
            acked_events.acked_count()
        );
        Ok(())
    }
}
