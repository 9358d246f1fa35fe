//! Sends events and queries on a fixed schedule through whichever nodes are alive, and records the outcome of every
//! event. The traffic uses gRPC. It picks the node for each attempt itself, so that it can tell failures on healthy
//! nodes from failures on a node that the test is stopping.

use crate::acked_events::AckedEvents;
use crate::client::NodeClient;
use crate::gateway_pool::{GatewayHandle, GatewayPool};
use crate::load::{LoadResult, open_loop_while};
use anyhow::{Context, Result, anyhow, ensure};
use docent_client::v1;
use parking_lot::{Mutex, MutexGuard};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The limit on requests of each kind in flight. It covers half of the shards being leaderless for three seconds, with
/// a margin.
const MAX_CONCURRENT_REQUESTS: usize = 320;
/// The pause before retrying a batch that was not acknowledged.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// How long a batch is retried before it counts as failed. Any outage should be over by then.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
/// The kind of degradation that a response reports when it could not be personalized.
const MISSING_USER_STATE: &str = "user_state";

/// Rates and sizes of the generated traffic.
#[derive(Clone, Copy, Debug)]
pub struct TrafficSpec {
    /// Events per second.
    pub events_per_s: f64,
    /// Events per request, all for the same user.
    pub batch_size: usize,
    /// Queries per second.
    pub queries_per_s: f64,
    /// Items requested per query.
    pub page_size: usize,
    /// The number of users. Their ids are `u0`, `u1` and so on.
    pub user_count: usize,
    /// The number of items. Their ids are `i0`, `i1` and so on.
    pub item_count: usize,
}

/// The result of a load run.
#[derive(Clone, Debug, Default)]
pub struct TrafficReport {
    /// Query latencies and failures. A failure counts only if the node was alive for the whole request.
    pub queries: LoadResult,
    /// The time until each batch was fully acknowledged, including retries. A failure is a batch that never was.
    pub events: LoadResult,
    /// Write attempts through an alive node that were not acknowledged, for example during an election.
    pub failed_attempts: Vec<String>,
    /// The number of requests that failed because their node was being stopped.
    pub interrupted: u64,
    /// The number of responses that were not personalized.
    pub non_personalized: u64,
}

impl TrafficReport {
    /// Prints the report to standard output.
    pub fn print(&self) {
        let TrafficReport { queries, events, failed_attempts, interrupted, non_personalized } = self;
        println!(
            "\nqueries: {} succeeded, {} failed on healthy nodes, {non_personalized} not personalized; \
             p50 {:.1} ms, p99 {:.1} ms, max {:.1} ms",
            queries.latencies.len(),
            queries.failures.len(),
            queries.percentile_ms(0.5),
            queries.percentile_ms(0.99),
            queries.percentile_ms(1.0),
        );
        println!(
            "events: {} batches acked, {} never acked; {} attempts failed on healthy nodes and were retried; \
             time to ack p50 {:.1} ms, p99 {:.1} ms, max {:.1} ms",
            events.latencies.len(),
            events.failures.len(),
            failed_attempts.len(),
            events.percentile_ms(0.5),
            events.percentile_ms(0.99),
            events.percentile_ms(1.0),
        );
        for attempt in failed_attempts.iter().take(3) {
            println!("  such as {attempt}");
        }
        let max_send_delay_ms = queries.max_send_delay.max(events.max_send_delay).as_secs_f64() * 1e3;
        println!("{interrupted} requests failed on a stopping node; longest send delay {max_send_delay_ms:.1} ms");
    }

    /// Returns violations for queries that failed through alive nodes and for batches that were never acknowledged.
    pub fn violations(&self) -> Vec<String> {
        let mut problems = Vec::new();
        if let Some(failure) = self.queries.failures.first() {
            let count = self.queries.failures.len();
            problems.push(format!("{count} queries failed on healthy nodes, such as: {failure}"));
        }
        if let Some(failure) = self.events.failures.first() {
            problems.push(format!("{} batches were never acked, such as: {failure}", self.events.failures.len()));
        }
        problems
    }
}

/// Generates event and query traffic for a cluster.
#[derive(Debug)]
pub struct TrafficGenerator<'a> {
    gateways: &'a GatewayPool,
    name: &'a str,
    load: TrafficSpec,
    acked_events: Mutex<AckedEvents>,
    failed_attempts: Mutex<Vec<String>>,
    interrupted: AtomicU64,
    non_personalized: AtomicU64,
    is_stopped: AtomicBool,
}

/// Returns a `like` event with the given id.
pub fn event(id: &str, user: usize, item: usize) -> Value {
    json!({ "event_id": id, "user_id": format!("u{user}"), "item_id": format!("i{item}"), "type": "like" })
}

/// Returns true unless the response reports that the user's state was unavailable.
pub fn is_personalized(response: &Value) -> bool {
    let degraded = response["coverage"]["degraded"].as_array().map(Vec::as_slice).unwrap_or_default();
    !degraded.iter().any(|part| part["kind"] == MISSING_USER_STATE)
}

impl<'a> TrafficGenerator<'a> {
    /// Creates a generator that has not sent anything yet. `name` is the prefix of its event ids.
    pub fn new(name: &'a str, gateways: &'a GatewayPool, load: TrafficSpec) -> TrafficGenerator<'a> {
        TrafficGenerator {
            gateways,
            name,
            load,
            acked_events: Mutex::default(),
            failed_attempts: Mutex::default(),
            interrupted: AtomicU64::new(0),
            non_personalized: AtomicU64::new(0),
            is_stopped: AtomicBool::new(false),
        }
    }

    /// Locks and returns the record of the events acknowledged so far.
    pub fn acked_events(&self) -> MutexGuard<'_, AckedEvents> {
        self.acked_events.lock()
    }

    /// Stops sending new requests.
    pub fn stop(&self) {
        self.is_stopped.store(true, Ordering::SeqCst);
    }

    /// Gives every user a history of `events_per_user` events, and returns the users grouped by shard name.
    pub fn seed_histories(&self, client: &NodeClient, events_per_user: usize) -> Result<BTreeMap<String, Vec<usize>>> {
        let mut users_by_shard: BTreeMap<String, Vec<usize>> = BTreeMap::new();
        let users: Vec<usize> = (0..self.load.user_count).collect();
        for user_batch in users.chunks((1_000 / events_per_user.max(1)).max(1)) {
            let mut events = Vec::new();
            for &user in user_batch {
                for i in 0..events_per_user {
                    let item = self.item_for_user(user, i * i + user / 7);
                    events.push(event(&format!("{}-seed-{user}-{i}", self.name), user, item));
                }
            }
            let results = client.ingest_results(&events)?;
            let outcome = |result: &Value| result["outcome"].as_str().unwrap_or_default().to_owned();
            let outcomes: Vec<String> = results.iter().map(outcome).collect();
            ensure!(
                self.acked_events.lock().record_batch(&events, Some(&outcomes)),
                "an event of the initial histories was not acknowledged"
            );
            for (user, result) in user_batch.iter().zip(results.iter().step_by(events_per_user)) {
                let position = result["log_position"].as_str().context("an acked event has no position")?;
                let shard = position.split('@').next().unwrap_or(position);
                users_by_shard.entry(shard.to_owned()).or_default().push(*user);
            }
        }
        Ok(users_by_shard)
    }

    /// Picks an item for a user. Users fall into ten groups with separate items, which gives a model something to
    /// learn.
    fn item_for_user(&self, user: usize, number: usize) -> usize {
        const TASTE_GROUPS: usize = 10;
        let number = number.wrapping_mul(2_654_435_761) >> 7;
        (number / TASTE_GROUPS * TASTE_GROUPS + user % TASTE_GROUPS) % self.load.item_count
    }

    /// Sends traffic until [`TrafficGenerator::stop`] is called.
    pub fn run(&self) -> Result<TrafficReport> {
        let should_send = |_: usize| !self.is_stopped.load(Ordering::SeqCst);
        let batches_per_s = self.load.events_per_s / self.load.batch_size as f64;
        let (events, queries) = std::thread::scope(|scope| {
            let events = scope.spawn(|| {
                open_loop_while(batches_per_s, MAX_CONCURRENT_REQUESTS, should_send, |number| self.write_batch(number))
            });
            let queries = open_loop_while(self.load.queries_per_s, MAX_CONCURRENT_REQUESTS, should_send, |number| {
                self.send_query(number)
            });
            (events.join(), queries)
        });
        Ok(TrafficReport {
            queries: queries?,
            events: events.map_err(|_| anyhow!("the writers panicked"))??,
            failed_attempts: self.failed_attempts.lock().clone(),
            interrupted: self.interrupted.load(Ordering::Relaxed),
            non_personalized: self.non_personalized.load(Ordering::Relaxed),
        })
    }

    /// Sends a batch of events for one user, retrying with the same event ids until it is acknowledged.
    fn write_batch(&self, number: usize) -> Result<()> {
        let start = Instant::now();
        let user = number.wrapping_mul(7_919) % self.load.user_count;
        let mut events = Vec::new();
        for index in 0..self.load.batch_size {
            events.push(v1::Event {
                event_id: format!("{}-{number}-{index}", self.name),
                user_id: format!("u{user}"),
                item_id: format!("i{}", self.item_for_user(user, number * 31 + index)),
                r#type: "like".to_owned(),
                ..Default::default()
            });
        }

        for attempt in 0.. {
            let gateway = self.gateways.pick(number + attempt)?;
            let response = gateway.grpc.ingest(&events);
            let event_ids = events.iter().map(|event| event.event_id.as_str());
            if self.acked_events.lock().record_outcomes(event_ids, response.as_deref().ok()) {
                break;
            }
            self.record_failed_attempt(&gateway, format!("{response:?}"));
            ensure!(start.elapsed() < RETRY_TIMEOUT, "a batch was not acked in {RETRY_TIMEOUT:?}, last: {response:?}");
            std::thread::sleep(RETRY_PAUSE);
        }
        Ok(())
    }

    fn record_failed_attempt(&self, gateway: &GatewayHandle, reason: String) {
        if gateway.is_marked_down() {
            self.interrupted.fetch_add(1, Ordering::Relaxed);
        } else {
            self.failed_attempts.lock().push(format!("node {}: {reason}", gateway.index + 1));
        }
    }

    fn send_query(&self, number: usize) -> Result<()> {
        let gateway = self.gateways.pick(number)?;
        let user = number.wrapping_mul(104_729) % self.load.user_count;
        match self.query_and_validate(&gateway, user) {
            Err(_) if gateway.is_marked_down() => {
                self.interrupted.fetch_add(1, Ordering::Relaxed);
                Ok(())
            }
            outcome => outcome.with_context(|| format!("node {}", gateway.index + 1)),
        }
    }

    fn query_and_validate(&self, gateway: &GatewayHandle, user: usize) -> Result<()> {
        let response = gateway.grpc.recommend(&format!("u{user}"), self.load.page_size as u32)?;
        let items = response.items.len();
        ensure!(items == self.load.page_size, "{items} of {} items: {response:?}", self.load.page_size);
        let degradations = response.coverage.unwrap_or_default().degraded;
        if degradations.iter().any(|degradation| degradation.kind == MISSING_USER_STATE) {
            self.non_personalized.fetch_add(1, Ordering::Relaxed);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_without_the_users_state_is_not_personalized() {
        let degraded_response =
            |kind: &str| json!({ "coverage": { "degraded": [{ "kind": kind, "shard": "users/1" }] } });
        assert!(!is_personalized(&degraded_response("user_state")));
        assert!(is_personalized(&degraded_response("stale_items")));
        assert!(is_personalized(&json!({ "coverage": { "degraded": [] } })));
    }

    #[test]
    fn a_user_only_gets_items_of_their_taste_group() {
        let gateways = GatewayPool::new(&[]);
        let load = TrafficSpec {
            events_per_s: 1.0,
            batch_size: 1,
            queries_per_s: 1.0,
            page_size: 1,
            user_count: 100,
            item_count: 200,
        };
        let traffic = TrafficGenerator::new("test", &gateways, load);
        assert!((0..500).all(|i| traffic.item_for_user(13, i) % 10 == 3 && traffic.item_for_user(13, i) < 200));
    }
}
