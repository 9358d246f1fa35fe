//! Sends events and queries on a fixed schedule through whichever nodes are alive, and records the outcome of every
//! event.

use crate::acked_events::AckedEvents;
use crate::client::NodeClient;
use crate::gateway_pool::{GatewayHandle, GatewayPool};
use crate::load::{LoadResult, open_loop_while};
use anyhow::{Context, Result, anyhow, ensure};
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
        let TrafficReport {
            queries,
            events,
            failed_attempts: refused,
            interrupted: cut_off,
            non_personalized: impersonal,
        } = self;
        println!(
            "\nqueries: {} answered, {} failed through living nodes, {impersonal} not personal; p50 {:.1} ms, p99 {:.1} ms, max {:.1} ms",
            queries.latencies.len(),
            queries.failures.len(),
            queries.percentile_ms(0.5),
            queries.percentile_ms(0.99),
            queries.percentile_ms(1.0),
        );
        println!(
            "events: {} batches acked, {} never; {} tries refused or unknown through living nodes and sent again; until acked p50 {:.1} ms, p99 {:.1} ms, max {:.1} ms",
            events.latencies.len(),
            events.failures.len(),
            refused.len(),
            events.percentile_ms(0.5),
            events.percentile_ms(0.99),
            events.percentile_ms(1.0),
        );
        refused.iter().take(3).for_each(|line| println!("  such as {line}"));
        println!("{cut_off} requests met the end of their node; the driver was late by at most {:.1} ms", {
            queries.max_send_delay.max(events.max_send_delay).as_secs_f64() * 1e3
        });
    }

    /// Returns violations for queries that failed through alive nodes and for batches that were never acknowledged.
    pub fn violations(&self) -> Vec<String> {
        let mut problems = Vec::new();
        if let Some(failure) = self.queries.failures.first() {
            let count = self.queries.failures.len();
            problems.push(format!("{count} queries through living nodes failed, such as: {failure}"));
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

fn lock_ignoring_poison<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock()
}

/// Returns a `like` event with the given id.
pub fn event(id: &str, user: usize, item: usize) -> Value {
    json!({ "event_id": id, "user_id": format!("u{user}"), "item_id": format!("i{item}"), "type": "like" })
}

/// Returns true unless the response reports that the user's state was unavailable.
pub fn is_personalized(response: &Value) -> bool {
    let degraded = response["coverage"]["degraded"].as_array().map(Vec::as_slice).unwrap_or_default();
    !degraded.iter().any(|part| part["kind"] == "user_state")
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
        lock_ignoring_poison(&self.acked_events)
    }

    /// Stops sending new requests.
    pub fn stop(&self) {
        self.is_stopped.store(true, Ordering::SeqCst);
    }

    /// Gives every user a history of `each` events, and returns the users grouped by shard name.
    pub fn seed_histories(&self, client: &NodeClient, each: usize) -> Result<BTreeMap<String, Vec<usize>>> {
        let mut homes: BTreeMap<String, Vec<usize>> = BTreeMap::new();
        let users: Vec<usize> = (0..self.load.user_count).collect();
        for part in users.chunks((1_000 / each.max(1)).max(1)) {
            let of_user = |user: usize| {
                (0..each).map(move |i| {
                    event(&format!("{}-seed-{user}-{i}", self.name), user, self.item_for_user(user, i * i + user / 7))
                })
            };
            let events: Vec<Value> = part.iter().flat_map(|user| of_user(*user)).collect();
            let results = client.ingest_results(&events)?;
            let outcome = |result: &Value| result["outcome"].as_str().unwrap_or_default().to_owned();
            let outcomes: Vec<String> = results.iter().map(outcome).collect();
            ensure!(
                lock_ignoring_poison(&self.acked_events).record_batch(&events, Some(&outcomes)),
                "an event of the seed was not acked"
            );
            for (user, result) in part.iter().zip(results.iter().step_by(each)) {
                let position = result["log_position"].as_str().context("an acked event has no position")?;
                let shard = position.split('@').next().unwrap_or(position);
                homes.entry(shard.to_owned()).or_default().push(*user);
            }
        }
        Ok(homes)
    }

    /// Picks an item for a user. Users fall into ten groups with separate items, which gives a model something to
    /// learn.
    fn item_for_user(&self, user: usize, number: usize) -> usize {
        const KINDS: usize = 10;
        let number = number.wrapping_mul(2_654_435_761) >> 7;
        (number / KINDS * KINDS + user % KINDS) % self.load.item_count
    }

    /// Sends traffic until [`TrafficGenerator::stop`] is called.
    pub fn run(&self) -> Result<TrafficReport> {
        let is_wanted = |_: usize| !self.is_stopped.load(Ordering::SeqCst);
        let batches = self.load.events_per_s / self.load.batch_size as f64;
        let (events, queries) = std::thread::scope(|scope| {
            let events = scope.spawn(|| {
                open_loop_while(batches, MAX_CONCURRENT_REQUESTS, is_wanted, |number| self.write_batch(number))
            });
            let queries = open_loop_while(self.load.queries_per_s, MAX_CONCURRENT_REQUESTS, is_wanted, |number| {
                self.send_query(number)
            });
            (events.join(), queries)
        });
        Ok(TrafficReport {
            queries: queries?,
            events: events.map_err(|_| anyhow!("the writers panicked"))??,
            failed_attempts: lock_ignoring_poison(&self.failed_attempts).clone(),
            interrupted: self.interrupted.load(Ordering::Relaxed),
            non_personalized: self.non_personalized.load(Ordering::Relaxed),
        })
    }

    /// Sends a batch of events for one user, retrying with the same event ids until it is acknowledged.
    fn write_batch(&self, number: usize) -> Result<()> {
        let start = Instant::now();
        let user = number.wrapping_mul(7_919) % self.load.user_count;
        let event =
            |i: usize| event(&format!("{}-{number}-{i}", self.name), user, self.item_for_user(user, number * 31 + i));
        let events: Vec<Value> = (0..self.load.batch_size).map(event).collect();
        for attempt in 0.. {
            let gateway = self.gateways.pick(number + attempt)?;
            let response = gateway.client.ingest(&events);
            if lock_ignoring_poison(&self.acked_events).record_batch(&events, response.as_ref().ok().map(Vec::as_slice))
            {
                break;
            }
            self.record_failed_attempt(&gateway, format!("{response:?}"));
            ensure!(start.elapsed() < RETRY_TIMEOUT, "a batch was not acked in {RETRY_TIMEOUT:?}, last: {response:?}");
            std::thread::sleep(RETRY_PAUSE); // a client's pause before it tries again
        }
        Ok(())
    }

    fn record_failed_attempt(&self, gateway: &GatewayHandle, reason: String) {
        if gateway.is_marked_down() {
            self.interrupted.fetch_add(1, Ordering::Relaxed);
        } else {
            lock_ignoring_poison(&self.failed_attempts).push(format!("node {}: {reason}", gateway.index + 1));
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
        let response = gateway.client.recommend(&format!("u{user}"), self.load.page_size as u32)?;
        let items = response["items"].as_array().map_or(0, Vec::len);
        ensure!(items == self.load.page_size, "{items} of {} items: {response}", self.load.page_size);
        self.non_personalized.fetch_add(u64::from(!is_personalized(&response)), Ordering::Relaxed);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_without_the_users_state_is_not_personal() {
        let answer = |what: &str| json!({ "coverage": { "degraded": [{ "kind": what, "shard": "users/1" }] } });
        assert!(!is_personalized(&answer("user_state")));
        assert!(is_personalized(&answer("stale_items")));
        assert!(is_personalized(&json!({ "coverage": { "degraded": [] } })));
    }

    #[test]
    fn users_of_a_kind_share_their_items() {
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
