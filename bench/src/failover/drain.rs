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
use parking_lot::Mutex;
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// The pause between two writes of a shard's writer.
const WRITE_PAUSE: Duration = Duration::from_millis(20);
/// The pause between polls of a node's gauges. A leaderless period is overestimated by at most two such pauses plus two
/// response times.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How many seconds before the old leader was last seen a write gap is still attributed to the transfer.
const MARGIN_BEFORE_TRANSFER_S: f64 = 0.25;
/// How many seconds after the new leader was first seen a write gap is still attributed to the transfer.
const MARGIN_AFTER_TRANSFER_S: f64 = 0.75;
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

/// The period in which the leader of one term was certainly observed.
#[derive(Clone, Copy, Debug)]
struct TermSpan {
    first_seen_s: f64,
    last_seen_s: f64,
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
    /// Seconds taken by `docent nodes drain --wait`.
    pub(crate) drain_s: f64,
    /// Seconds taken by the rebalancing after the node was resumed.
    pub(crate) rebalance_s: f64,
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
    /// The longest gap between acknowledged writes in each second without a transfer. It shows how long writes stall on
    /// this machine for other reasons.
    pub(crate) baseline_gaps: Percentiles,
    /// A description of each write that was not acknowledged on its first attempt.
    pub(crate) failed_writes: Vec<String>,
    /// The number of acknowledged writes.
    pub(crate) acked_write_count: usize,
}

impl DrainMonitor {
    /// Writes to every given shard and polls every node's gauges until [`DrainMonitor::stop`] is called.
    pub(crate) fn run(&self, gateways: &GatewayPool, users_by_shard: &BTreeMap<String, Vec<usize>>) {
        let began = Instant::now();
        std::thread::scope(|scope| {
            for (writer_index, (shard, users)) in users_by_shard.iter().enumerate() {
                scope.spawn(move || self.run_writer(gateways, writer_index, shard, users, began));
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
    fn run_writer(&self, gateways: &GatewayPool, writer_index: usize, shard: &str, users: &[usize], began: Instant) {
        let mut number = writer_index;
        while !self.is_stopped.load(Ordering::SeqCst) {
            number += 1;
            let event_id = format!("probe-{writer_index}-{number}");
            let event = traffic::event(&event_id, users[number % users.len()], number % 100);

            let sent_s = began.elapsed().as_secs_f64();
            let Ok(gateway) = gateways.pick(number) else { return };
            let outcome = gateway.client.ingest(std::slice::from_ref(&event));
            let is_acked = self.acked_events.lock().record_batch(&[event], outcome.as_deref().ok());
            let now_s = began.elapsed().as_secs_f64();

            if is_acked {
                self.timelines.lock().entry(shard.to_owned()).or_default().acks.push((now_s, now_s - sent_s));
            } else {
                let failure = format!("{shard} through node {}: {outcome:?}", gateway.index + 1);
                self.failed_writes.lock().push(failure);
            }
            std::thread::sleep(WRITE_PAUSE);
        }
    }

    fn poll_leaders(&self, addr: &str, began: Instant) {
        let client = NodeClient::with_timeout(addr, Duration::from_secs(5));
        while !self.is_stopped.load(Ordering::SeqCst) {
            let from = began.elapsed().as_secs_f64();
            if let Ok(replicas) = leaders::fetch_replica_gauges(&client) {
                let until = began.elapsed().as_secs_f64();
                let mut timelines = self.timelines.lock();
                for (group, replica) in replicas.iter().filter(|(_, replica)| replica.is_leader) {
                    let observation = LeaderObservation { from, until, term: replica.term };
                    timelines.entry(leaders::shard_name(*group)).or_default().leader_observations.push(observation);
                }
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Returns the measurements and the record of acknowledged events.
    pub(crate) fn into_results(self) -> (DrainResults, AckedEvents) {
        let timelines = self.timelines.into_inner();
        let mut results = DrainResults {
            failed_writes: self.failed_writes.into_inner(),
            acked_write_count: timelines.values().map(|timeline| timeline.acks.len()).sum(),
            ..DrainResults::default()
        };
        let mut baseline_gaps = Vec::new();
        for (shard, timeline) in &timelines {
            let transfers = timeline.transfers(shard);
            baseline_gaps.extend(timeline.baseline_gaps(&transfers));
            results.transfers.extend(transfers);
        }
        results.baseline_gaps = Percentiles::new(baseline_gaps);
        (results, self.acked_events.into_inner())
    }
}

impl ShardTimeline {
    fn transfers(&self, shard: &str) -> Vec<ObservedTransfer> {
        let mut spans_by_term: BTreeMap<u64, TermSpan> = BTreeMap::new();
        for &LeaderObservation { from, until, term } in &self.leader_observations {
            let span = spans_by_term.entry(term).or_insert(TermSpan { first_seen_s: until, last_seen_s: from });
            span.first_seen_s = span.first_seen_s.min(until);
            span.last_seen_s = span.last_seen_s.max(from);
        }

        let spans: Vec<TermSpan> = spans_by_term.into_values().collect();
        let mut transfers = Vec::new();
        for pair in spans.windows(2) {
            let old_leader_s = pair[0].last_seen_s;
            let new_leader_s = pair[1].first_seen_s;
            let window_start_s = old_leader_s.min(new_leader_s) - MARGIN_BEFORE_TRANSFER_S;
            let window_end_s = new_leader_s + MARGIN_AFTER_TRANSFER_S;
            transfers.push(ObservedTransfer {
                shard: shard.to_owned(),
                at_s: new_leader_s,
                leaderless_s: (new_leader_s - old_leader_s).max(0.0),
                write_gap_s: self.longest_ack_gap(window_start_s, window_end_s),
            });
        }
        transfers
    }

    /// Returns the longest gap between consecutive acknowledgements that overlaps the given time window.
    fn longest_ack_gap(&self, from: f64, until: f64) -> Option<f64> {
        let pairs = self.acks.windows(2).map(|pair| (pair[0].0, pair[1].0));
        let gaps =
            pairs.filter(|(before, after)| *after > from && *before < until).map(|(before, after)| after - before);
        gaps.max_by(f64::total_cmp)
    }

    /// Returns the longest gap between acknowledgements for each second that is not close to a transfer.
    fn baseline_gaps(&self, transfers: &[ObservedTransfer]) -> Vec<f64> {
        let last_second = self.acks.last().map_or(0.0, |(acked_s, _)| *acked_s) as u64;
        let mut gaps = Vec::new();
        for second in 2..last_second {
            let start_s = second as f64;
            if transfers.iter().all(|transfer| (transfer.at_s - start_s).abs() > 3.0) {
                gaps.extend(self.longest_ack_gap(start_s, start_s + 1.0));
            }
        }
        gaps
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
        let (node, led_shard_count) = node_leading_most_shards(&state).context("no node leads a shard")?;
        let moved_replica_count = replicas_on(&state, node);

        let began = Instant::now();
        let node_id = node.to_string();
        self.cluster.run_cli(&["nodes", "drain", &node_id, "--wait", "--wait-timeout", "300"])?;
        let drain_s = began.elapsed().as_secs_f64();
        let remaining = replicas_on(&self.cluster_status()?, node);
        ensure!(remaining == 0, "node {node} still hosts {remaining} of its replicas after the drain");

        self.cluster.run_cli(&["nodes", "resume", &node_id])?;
        self.wait_until_balanced()?;
        let rebalance_s = began.elapsed().as_secs_f64() - drain_s;
        Ok(DrainRound { node, led_shard_count, moved_replica_count, drain_s, rebalance_s })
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
            ensure!(
                start.elapsed() < REBALANCE_TIMEOUT,
                "replicas are unbalanced after {REBALANCE_TIMEOUT:?}: {loads:?}"
            );
            std::thread::sleep(Duration::from_millis(200));
        }
    }
}

fn shards(state: &Value) -> impl Iterator<Item = &Value> {
    state["shards"].as_array().map(Vec::as_slice).unwrap_or_default().iter()
}

fn replicas_on(state: &Value, node: u64) -> u64 {
    let is_hosted = |shard: &&Value| shard["nodes"].as_array().is_some_and(|nodes| nodes.iter().any(|n| *n == node));
    shards(state).filter(is_hosted).count() as u64
}

fn node_leading_most_shards(state: &Value) -> Option<(u64, usize)> {
    let mut leader_counts: BTreeMap<u64, usize> = BTreeMap::new();
    for leader in shards(state).filter_map(|shard| shard["leader"].as_u64()).filter(|leader| *leader > 0) {
        *leader_counts.entry(leader).or_default() += 1;
    }
    leader_counts.into_iter().max_by_key(|(_, count)| *count)
}

impl DrainResults {
    /// Prints the measurements and returns the violations.
    ///
    /// `bound` is the allowed p99 time without a leader, in seconds. It is checked both against the gauges and against
    /// how much longer than usual a shard's writer had to wait.
    pub(crate) fn print_and_check(&self, bound: f64) -> Vec<String> {
        let leaderless = Percentiles::new(self.transfers.iter().map(|transfer| transfer.leaderless_s));
        let write_gaps = Percentiles::new(self.transfers.iter().filter_map(|transfer| transfer.write_gap_s));
        println!("\n{} leadership transfers; seconds:", self.transfers.len());
        println!("  no leader seen in any node's gauges    {leaderless}");
        println!("  between two acked writes of the shard  {write_gaps}");
        println!("  ... when no transfer is in progress    {}", self.baseline_gaps);

        let mut slowest: Vec<&ObservedTransfer> = self.transfers.iter().collect();
        slowest.sort_by(|a, b| {
            b.write_gap_s.unwrap_or(b.leaderless_s).total_cmp(&a.write_gap_s.unwrap_or(a.leaderless_s))
        });
        for ObservedTransfer { shard, at_s, leaderless_s, write_gap_s } in slowest.iter().take(3) {
            let write_gap_s = write_gap_s.unwrap_or(f64::NAN);
            println!("  slowest: {shard} at {at_s:.1} s: leaderless {leaderless_s:.3} s, write gap {write_gap_s:.3} s");
        }
        println!("probe writes: {} acked, {} rejected or unknown", self.acked_write_count, self.failed_writes.len());

        let mut problems = Vec::new();
        if self.transfers.is_empty() {
            problems.push("no leadership transfer was observed".to_owned());
        }
        if let Some(failure) = self.failed_writes.first() {
            problems.push(format!("{} probe writes failed, such as {failure}", self.failed_writes.len()));
        }
        let leaderless_p99 = leaderless.quantile(0.99);
        if leaderless_p99 > bound {
            problems.push(format!("p99 without a leader is {leaderless_p99:.3} s; the limit is {bound:.3} s"));
        }
        // On a busy machine writers stall even without a transfer, so that delay is not blamed on transfers.
        let baseline_p99 = self.baseline_gaps.quantile(0.99);
        let gap_p99 = write_gaps.quantile(0.99);
        if gap_p99 > bound + baseline_p99 {
            problems.push(format!(
                "p99 write gap is {gap_p99:.3} s, more than {bound:.3} s above the baseline of {baseline_p99:.3} s"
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
        let observation = |from: f64, term| LeaderObservation { from, until: from + 0.01, term };
        let acks = [0.0, 0.5, 0.9, 1.3, 1.4].map(|at| (at, 0.01)).to_vec();
        let timeline = ShardTimeline {
            acks,
            leader_observations: vec![
                observation(0.1, 1),
                observation(1.2, 2),
                observation(1.0, 1),
                observation(1.3, 2),
            ],
        };
        let transfers = timeline.transfers("users/0");
        assert_eq!(transfers.len(), 1);
        assert!(
            (transfers[0].leaderless_s - 0.21).abs() < 1e-9 && (transfers[0].write_gap_s.unwrap() - 0.4).abs() < 1e-9
        );
        // The old leader is still observed after the new one, so the shard was never leaderless.
        let overlapping = ShardTimeline {
            leader_observations: vec![observation(1.0, 1), observation(1.2, 2), observation(1.4, 1)],
            ..ShardTimeline::default()
        };
        assert_eq!(overlapping.transfers("users/0")[0].leaderless_s, 0.0);
        assert_eq!(overlapping.transfers("users/0")[0].write_gap_s, None);
    }

    #[test]
    fn the_node_that_leads_most_is_found() {
        let state = serde_json::json!({ "shards": [
            { "leader": 101, "nodes": [101, 102] },
            { "leader": 102, "nodes": [102] },
            { "leader": 102, "nodes": [102, 101] }
        ] });
        assert_eq!(node_leading_most_shards(&state), Some((102, 2)));
        assert_eq!((replicas_on(&state, 101), replicas_on(&state, 103)), (2, 0));
    }
}
