//! Measures how a planned drain affects clients.
//!
//! Under load, a node transfers its leaderships and replicas to other nodes, and is then resumed and rebalanced. Each
//! user shard has a dedicated writer, and every node's Raft gauges are polled throughout. All times are in seconds
//! since the drill started.

use anyhow::{Context, Result, ensure};
use docent_chaos::acked_events::AckedEvents;
use docent_chaos::client::NodeClient;
use docent_chaos::gateway_pool::GatewayPool;
use docent_chaos::leaders;
use docent_chaos::percentiles::Percentiles;
use docent_chaos::test_cluster::TestCluster;
use docent_chaos::traffic;
use parking_lot::{Mutex, MutexGuard};
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// The pause between two writes of a shard's writer.
const WRITE_PAUSE: Duration = Duration::from_millis(20);
/// The pause between polls of a node's gauges. A leaderless period is overestimated by at most two such pauses plus two
/// response times.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The margins around a leadership transfer, in seconds: before the old leader was last seen, and after the new one was
/// first seen.
const TRANSFER_WINDOW_MARGINS_S: (f64, f64) = (0.25, 0.75);
/// How long to wait for the replicas to be rebalanced.
const REBALANCE_TIMEOUT: Duration = Duration::from_secs(120);

/// Observations of one shard.
#[derive(Clone, Debug, Default)]
struct ShardTimeline {
    /// Ack time and latency of each write, in seconds.
    acks: Vec<(f64, f64)>,
    /// Observations of a leader, each with its term and the start and end of the poll.
    leader_observations: Vec<LeaderObservation>,
}

#[derive(Clone, Copy, Debug)]
struct LeaderObservation {
    from: f64,
    until: f64,
    term: u64,
}

/// One leadership transfer of a shard.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ObservedTransfer {
    /// The shard's name, such as `users/3`.
    pub(crate) shard: String,
    /// The time the new leader was first seen, in seconds.
    pub(crate) at_s: f64,
    /// Seconds between the last observation of the old leader and the first of the new one, or 0 if they overlap.
    pub(crate) leaderless_s: f64,
    /// The longest gap between acknowledged writes around the transfer. `None` for item shards, which have no writer.
    pub(crate) write_gap_s: Option<f64>,
}

/// The result of draining one node and bringing it back.
#[derive(Clone, Debug)]
pub(crate) struct DrainRound {
    /// The node that was drained.
    pub(crate) node: u64,
    /// The number of shards that the node led.
    pub(crate) led_shard_count: usize,
    /// The number of replicas that were moved off the node.
    pub(crate) moved_replica_count: u64,
    /// Seconds taken by `docent nodes drain --wait`, and seconds taken by the rebalancing afterwards.
    pub(crate) durations_s: (f64, f64),
}

/// Collects observations from the writers and the gauges.
#[derive(Debug, Default)]
pub(crate) struct DrainMonitor {
    timelines: Mutex<BTreeMap<String, ShardTimeline>>,
    acked_events: Mutex<AckedEvents>,
    failed_writes: Mutex<Vec<String>>,
    is_stopped: AtomicBool,
}

/// Results over all rounds.
#[derive(Clone, Debug, Default)]
pub(crate) struct DrainResults {
    /// Every observed change of leader.
    pub(crate) transfers: Vec<ObservedTransfer>,
    /// The longest gap between acknowledged writes in each second without a transfer. This is the machine's own noise.
    pub(crate) baseline_gaps: Percentiles,
    /// A description of each write that was not acknowledged on its first attempt.
    pub(crate) failed_writes: Vec<String>,
    /// The number of acknowledged writes.
    pub(crate) acked_write_count: usize,
}

fn lock_ignoring_poison<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock()
}

impl DrainMonitor {
    /// Writes to every given shard and polls every node's gauges until [`DrainMonitor::stop`] is called.
    pub(crate) fn run(&self, gateways: &GatewayPool, homes: &BTreeMap<String, Vec<usize>>) {
        let began = Instant::now();
        std::thread::scope(|scope| {
            for (place, (shard, users)) in homes.iter().enumerate() {
                scope.spawn(move || self.run_writer(gateways, (place, shard), users, began));
            }
            for gateway in gateways.alive() {
                scope.spawn(move || self.poll_leaders(&gateway.addr, began));
            }
        });
    }

    /// Makes [`DrainMonitor::run`] return.
    pub(crate) fn stop(&self) {
        self.is_stopped.store(true, Ordering::SeqCst);
    }

    /// Writes one event at a time, rotating through the gateways. Each event has a unique id and is not retried.
    fn run_writer(&self, gateways: &GatewayPool, (place, shard): (usize, &str), users: &[usize], began: Instant) {
        let mut number = place;
        while !self.is_stopped.load(Ordering::SeqCst) {
            number += 1;
            let event = traffic::event(&format!("probe-{place}-{number}"), users[number % users.len()], number % 100);
            let sent = began.elapsed().as_secs_f64();
            let Ok(gateway) = gateways.pick(number) else { return };
            let outcome = gateway.client.ingest(std::slice::from_ref(&event));
            let is_acked = lock_ignoring_poison(&self.acked_events)
                .record_batch(&[event], outcome.as_ref().ok().map(Vec::as_slice));
            let now = began.elapsed().as_secs_f64();
            if is_acked {
                lock_ignoring_poison(&self.timelines).entry(shard.to_owned()).or_default().acks.push((now, now - sent))
            } else {
                lock_ignoring_poison(&self.failed_writes)
                    .push(format!("{shard} through node {}: {outcome:?}", gateway.index + 1))
            }
            std::thread::sleep(WRITE_PAUSE); // a writer's pace
        }
    }

    fn poll_leaders(&self, addr: &str, began: Instant) {
        let client = NodeClient::with_timeout(addr, Duration::from_secs(5));
        while !self.is_stopped.load(Ordering::SeqCst) {
            let from = began.elapsed().as_secs_f64();
            if let Ok(replicas) = leaders::fetch_replica_gauges(&client) {
                let until = began.elapsed().as_secs_f64();
                let mut tracks = lock_ignoring_poison(&self.timelines);
                for (group, replica) in replicas.iter().filter(|(_, replica)| replica.is_leader) {
                    let observation = LeaderObservation { from, until, term: replica.term };
                    tracks.entry(leaders::shard_name(*group)).or_default().leader_observations.push(observation);
                }
            }
            std::thread::sleep(POLL_INTERVAL); // between looks at another process
        }
    }

    /// Returns the measurements and the record of acknowledged events.
    pub(crate) fn into_results(self) -> (DrainResults, AckedEvents) {
        let tracks = self.timelines.into_inner();
        let mut violations = DrainResults {
            failed_writes: self.failed_writes.into_inner(),
            acked_write_count: tracks.values().map(|track| track.acks.len()).sum(),
            ..DrainResults::default()
        };
        let mut calm = Vec::new();
        for (shard, track) in &tracks {
            let hand_overs = track.transfers(shard);
            calm.extend(track.baseline_gaps(&hand_overs));
            violations.transfers.extend(hand_overs);
        }
        violations.baseline_gaps = Percentiles::new(calm);
        (violations, self.acked_events.into_inner())
    }
}

impl ShardTimeline {
    fn transfers(&self, shard: &str) -> Vec<ObservedTransfer> {
        let mut terms: BTreeMap<u64, (f64, f64)> = BTreeMap::new();
        for LeaderObservation { from, until, term } in &self.leader_observations {
            let (first, last) = terms.entry(*term).or_insert((*until, *from));
            (*first, *last) = (first.min(*until), last.max(*from));
        }
        let spans: Vec<(f64, f64)> = terms.into_values().collect();
        let hand_over = |pair: &[(f64, f64)]| {
            let (_, last) = pair[0];
            let (first, _) = pair[1];
            let window = (last.min(first) - TRANSFER_WINDOW_MARGINS_S.0, first + TRANSFER_WINDOW_MARGINS_S.1);
            ObservedTransfer {
                shard: shard.to_owned(),
                at_s: first,
                leaderless_s: (first - last).max(0.0),
                write_gap_s: self.longest_ack_gap(window),
            }
        };
        spans.windows(2).map(hand_over).collect()
    }

    /// Returns the longest gap between consecutive acknowledgements that overlaps the given time window.
    fn longest_ack_gap(&self, (from, until): (f64, f64)) -> Option<f64> {
        let pairs = self.acks.windows(2).map(|pair| (pair[0].0, pair[1].0));
        let gaps =
            pairs.filter(|(before, after)| *after > from && *before < until).map(|(before, after)| after - before);
        gaps.max_by(f64::total_cmp)
    }

    /// Returns the longest gap between acknowledgements for each second that is not close to a transfer.
    fn baseline_gaps(&self, hand_overs: &[ObservedTransfer]) -> Vec<f64> {
        let end = self.acks.last().map_or(0.0, |(at, _)| *at) as u64;
        let is_calm = |second: &u64| hand_overs.iter().all(|hand_over| (hand_over.at_s - *second as f64).abs() > 3.0);
        (2..end)
            .filter(is_calm)
            .filter_map(|second| self.longest_ack_gap((second as f64, second as f64 + 1.0)))
            .collect()
    }
}

/// A drill that repeatedly drains a node of a cluster under load.
#[derive(Debug)]
pub(crate) struct DrainDrill<'a> {
    pub(crate) cluster: &'a TestCluster,
}

impl DrainDrill<'_> {
    /// Uses the CLI to drain the node that leads the most shards, resumes it, and waits until the cluster is balanced.
    pub(crate) fn run_round(&self) -> Result<DrainRound> {
        let state = self.cluster_status()?;
        let (node, led) = node_leading_most_shards(&state).context("no node leads")?;
        let moved = replicas_on(&state, node);
        let began = Instant::now();
        let id = node.to_string();
        self.cluster.run_cli(&["nodes", "drain", &id, "--wait", "--wait-timeout", "300"])?;
        let drained = began.elapsed().as_secs_f64();
        let left = replicas_on(&self.cluster_status()?, node);
        ensure!(left == 0, "node {node} was drained and has {left} replicas");
        self.cluster.run_cli(&["nodes", "resume", &id])?;
        self.wait_until_balanced()?;
        Ok(DrainRound {
            node,
            led_shard_count: led,
            moved_replica_count: moved,
            durations_s: (drained, began.elapsed().as_secs_f64() - drained),
        })
    }

    fn cluster_status(&self) -> Result<Value> {
        let (status, state) = self.cluster.client(0).get("/v1/cluster")?;
        ensure!(status == 200, "/v1/cluster answered {status}: {state}");
        Ok(state)
    }

    /// Waits until no replica move is in progress and the nodes' replica counts differ by at most one.
    pub(crate) fn wait_until_balanced(&self) -> Result<()> {
        let start = Instant::now();
        loop {
            let state = self.cluster_status()?;
            let nodes = state["nodes"].as_array().context("no nodes")?;
            let loads: Vec<u64> =
                nodes.iter().filter_map(|n| n["id"].as_u64()).map(|id| replicas_on(&state, id)).collect();
            let spread = loads.iter().max().unwrap_or(&0) - loads.iter().min().unwrap_or(&0);
            let is_moving = shards(&state).any(|shard| !shard["move"].is_null());
            if spread <= 1 && !is_moving {
                return Ok(());
            }
            ensure!(start.elapsed() < REBALANCE_TIMEOUT, "the load is not even after {REBALANCE_TIMEOUT:?}: {loads:?}");
            std::thread::sleep(Duration::from_millis(200)); // between polls of another process
        }
    }
}

fn shards(state: &Value) -> impl Iterator<Item = &Value> {
    state["shards"].as_array().map(Vec::as_slice).unwrap_or_default().iter()
}

fn replicas_on(state: &Value, node: u64) -> u64 {
    let has = |shard: &&Value| shard["nodes"].as_array().is_some_and(|nodes| nodes.iter().any(|n| *n == node));
    shards(state).filter(has).count() as u64
}

fn node_leading_most_shards(state: &Value) -> Option<(u64, usize)> {
    let mut led: BTreeMap<u64, usize> = BTreeMap::new();
    for leader in shards(state).filter_map(|shard| shard["leader"].as_u64()).filter(|leader| *leader > 0) {
        *led.entry(leader).or_default() += 1;
    }
    led.into_iter().max_by_key(|(_, count)| *count)
}

impl DrainResults {
    /// Prints the measurements and returns the violations.
    ///
    /// `bound` is the allowed p99 time without a leader, in seconds. It is checked both against the gauges and against
    /// how much longer than usual a shard's writer had to wait.
    pub(crate) fn print_and_check(&self, bound: f64) -> Vec<String> {
        let unled = Percentiles::new(self.transfers.iter().map(|hand_over| hand_over.leaderless_s));
        let unwritten = Percentiles::new(self.transfers.iter().filter_map(|hand_over| hand_over.write_gap_s));
        println!("\n{} times a shard got another leader; seconds:", self.transfers.len());
        println!("  no leader seen in any node's gauges    {unled}");
        println!("  between two acked writes of the shard  {unwritten}");
        println!("  ... in seconds without a hand-over     {}", self.baseline_gaps);
        let mut slowest: Vec<&ObservedTransfer> = self.transfers.iter().collect();
        slowest.sort_by(|a, b| {
            b.write_gap_s.unwrap_or(b.leaderless_s).total_cmp(&a.write_gap_s.unwrap_or(a.leaderless_s))
        });
        for ObservedTransfer { shard, at_s: at, leaderless_s: unled, write_gap_s: unwritten } in slowest.iter().take(3)
        {
            println!(
                "  slowest: {shard} at {at:.1} s: {unled:.3} s unled, {:.3} s unwritten",
                unwritten.unwrap_or(f64::NAN)
            );
        }
        println!(
            "writers of the shards: {} acked, {} refused or unknown",
            self.acked_write_count,
            self.failed_writes.len()
        );
        let mut problems = Vec::new();
        if self.transfers.is_empty() {
            problems.push("no shard was handed over".to_owned());
        }
        if let Some(refused) = self.failed_writes.first() {
            problems.push(format!("{} writes of the writers failed, such as {refused}", self.failed_writes.len()));
        }
        if unled.quantile(0.99) > bound {
            problems.push(format!("p99 without a leader is {:.3} s, over {bound:.3} s", unled.quantile(0.99)));
        }
        // On a busy machine writers stall even without a transfer, so that delay is not blamed on transfers.
        let usual = self.baseline_gaps.quantile(0.99);
        if unwritten.quantile(0.99) > bound + usual {
            problems.push(format!(
                "p99 without an acked write is {:.3} s, more than {bound:.3} s over the {usual:.3} s without a hand-over",
                unwritten.quantile(0.99)
            ));
        }
        problems
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_without_a_leader_lies_between_two_terms() {
        let seen = |from: f64, term| LeaderObservation { from, until: from + 0.01, term };
        let acks = [0.0, 0.5, 0.9, 1.3, 1.4].map(|at| (at, 0.01)).to_vec();
        let track =
            ShardTimeline { acks, leader_observations: vec![seen(0.1, 1), seen(1.2, 2), seen(1.0, 1), seen(1.3, 2)] };
        let hand_overs = track.transfers("users/0");
        assert_eq!(hand_overs.len(), 1);
        assert!(
            (hand_overs[0].leaderless_s - 0.21).abs() < 1e-9 && (hand_overs[0].write_gap_s.unwrap() - 0.4).abs() < 1e-9
        );
        // The old leader is still observed after the new one, so the shard was never leaderless.
        let both = ShardTimeline {
            leader_observations: vec![seen(1.0, 1), seen(1.2, 2), seen(1.4, 1)],
            ..ShardTimeline::default()
        };
        assert_eq!(both.transfers("users/0")[0].leaderless_s, 0.0);
        assert_eq!(both.transfers("users/0")[0].write_gap_s, None);
    }

    #[test]
    fn the_node_that_leads_most_is_found() {
        let state = serde_json::json!({ "shards": [
            { "leader": 101, "nodes": [101, 102] }, { "leader": 102, "nodes": [102] }, { "leader": 102, "nodes": [102, 101] }
        ] });
        assert_eq!(node_leading_most_shards(&state), Some((102, 2)));
        assert_eq!((replicas_on(&state, 101), replicas_on(&state, 103)), (2, 0));
    }
}
