//! Measures what clients experience when the node that leads the most shards is killed.
//!
//! The drill records how long writes and personalized responses are unavailable, and how much of that time the election
//! takes. All times are in seconds since just before the SIGKILL.

use anyhow::{Context, Result, ensure};
use docent_chaos::acked_events::AckedEvents;
use docent_chaos::client::NodeClient;
use docent_chaos::gateway_pool::GatewayPool;
use docent_chaos::leaders::{self, GaugesByGroup};
use docent_chaos::test_cluster::TestCluster;
use docent_chaos::traffic::{self, TrafficGenerator};
use parking_lot::Mutex;
use serde_json::json;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The timeout of one probe request. The time to the first success is overestimated by at most this much.
pub(crate) const PROBE_TIMEOUT: Duration = Duration::from_millis(250);
/// The pause between two attempts of a probe.
const PROBE_PAUSE: Duration = Duration::from_millis(5);
/// The pause between polls of a surviving node's gauges.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// An outage that lasts longer than this is reported as never ending.
const MAX_OUTAGE: Duration = Duration::from_secs(30);
/// How long to wait for a restarted node to become ready and catch up.
const REJOIN_TIMEOUT: Duration = Duration::from_secs(120);

/// The recovery timeline of a shard that lost its leader. A time is `None` if the step did not happen within 30 s.
#[derive(Clone, Debug, Default)]
pub(crate) struct ShardOutage {
    /// When a survivor started an election, which it does once it has detected the failure and won a pre-vote.
    pub(crate) campaigned_s: Option<f64>,
    /// When a survivor became the leader.
    pub(crate) elected_s: Option<f64>,
    /// The new leader, as an index into `first_ack_s` and `first_personalized_s`.
    pub(crate) leader_index: Option<usize>,
    /// For each survivor, when the first write through it was acknowledged.
    pub(crate) first_ack_s: Vec<Option<f64>>,
    /// For each survivor, when it returned its first personalized response.
    pub(crate) first_personalized_s: Vec<Option<f64>>,
}

/// When a surviving replica of a Raft group first campaigned, and when one became the leader.
#[derive(Clone, Copy, Debug, Default)]
struct ElectionTimes {
    campaigned_s: Option<f64>,
    elected: Option<(f64, usize)>,
}

/// The result of killing and restarting one node.
#[derive(Clone, Debug)]
pub(crate) struct FailoverRound {
    /// The name of the node that was killed.
    pub(crate) killed_node: String,
    /// The outage of each user shard that the node led.
    pub(crate) outages: Vec<ShardOutage>,
    /// The number of shards that the node led, including item shards.
    pub(crate) led_shard_count: usize,
    /// Seconds from the restart until the node was ready and had caught up.
    pub(crate) rejoin_s: f64,
}

/// Returns the earliest of the times, or `None` if all are missing.
pub(crate) fn earliest_time(times: &[Option<f64>]) -> Option<f64> {
    times.iter().flatten().copied().min_by(f64::total_cmp)
}

/// Returns the latest of the times, or `None` if any is missing.
pub(crate) fn latest_time(times: &[Option<f64>]) -> Option<f64> {
    times.iter().copied().collect::<Option<Vec<f64>>>()?.into_iter().max_by(f64::total_cmp)
}

/// Repeats `attempt` until it succeeds and returns the seconds elapsed since `since`, or `None` after 30 s.
pub(crate) fn time_to_first_success(since: Instant, mut attempt: impl FnMut(usize) -> bool) -> Option<f64> {
    for number in 0.. {
        if attempt(number) {
            return Some(since.elapsed().as_secs_f64());
        }
        if since.elapsed() > MAX_OUTAGE {
            break;
        }
        std::thread::sleep(PROBE_PAUSE);
    }
    None
}

/// A drill that repeatedly kills a leader node of a cluster under load.
#[derive(Debug)]
pub(crate) struct FailoverDrill<'a> {
    pub(crate) cluster: &'a mut TestCluster,
    /// The nodes that clients may send requests to.
    pub(crate) gateways: &'a GatewayPool,
    /// The background traffic. The probes' events are added to its record of acknowledged events.
    pub(crate) traffic: &'a TrafficGenerator<'a>,
    /// A few user ids for each user shard, so that a probe can target that shard.
    pub users_by_shard: &'a BTreeMap<String, Vec<usize>>,
}

impl FailoverDrill<'_> {
    /// Kills the node that leads the most shards, measures the outages, restarts it, and waits until it has caught up.
    pub(crate) fn run_round(&mut self, number: usize) -> Result<FailoverRound> {
        let gauges_by_node = self.replicas_by_node()?;
        let (victim, gauges) = gauges_by_node
            .iter()
            .enumerate()
            .max_by_key(|(_, gauges)| leaders::led_groups(gauges).len())
            .context("no nodes")?;
        let led_groups = leaders::led_groups(gauges);
        let user_groups: Vec<u64> = led_groups.iter().copied().filter(|group| group >> 16 == 1).collect();
        ensure!(!user_groups.is_empty(), "no node leads a user shard: {gauges_by_node:?}");
        let survivors: Vec<String> = self
            .gateways
            .alive()
            .iter()
            .filter(|gateway| gateway.index != victim)
            .map(|gateway| gateway.addr.clone())
            .collect();
        let terms: BTreeMap<u64, u64> = user_groups.iter().map(|group| (*group, gauges[group].term)).collect();

        self.gateways.mark_down(victim);
        let killed = Instant::now();
        self.cluster.nodes[victim].kill()?;
        let outages = self.measure_outages(number, killed, &survivors, &terms)?;

        let started = Instant::now();
        self.cluster.nodes[victim].start()?;
        self.wait_until_rejoined(victim, &survivors)?;
        self.gateways.mark_up(victim, &self.cluster.nodes[victim].query_addr);
        let killed_node = self.cluster.nodes[victim].name.clone();
        Ok(FailoverRound {
            killed_node,
            outages,
            led_shard_count: led_groups.len(),
            rejoin_s: started.elapsed().as_secs_f64(),
        })
    }

    fn replicas_by_node(&self) -> Result<Vec<GaugesByGroup>> {
        (0..self.cluster.nodes.len()).map(|index| leaders::fetch_replica_gauges(&self.cluster.client(index))).collect()
    }

    fn measure_outages(
        &self,
        number: usize,
        killed: Instant,
        survivors: &[String],
        terms: &BTreeMap<u64, u64>,
    ) -> Result<Vec<ShardOutage>> {
        let elections: Mutex<BTreeMap<u64, ElectionTimes>> = Mutex::default();
        let acked_events: Mutex<AckedEvents> = Mutex::default();
        let mut outages = std::thread::scope(|scope| -> Result<Vec<ShardOutage>> {
            let elections = &elections;
            let acked_events = &acked_events;
            // The threads that poll the gauges exit on their own once every group has a leader.
            for (survivor_index, addr) in survivors.iter().enumerate() {
                scope.spawn(move || poll_elections(survivor_index, addr, killed, terms, elections));
            }

            // Probe every shard through every survivor, with one thread for writes and one for queries.
            let mut probes_by_shard = Vec::new();
            for group in terms.keys() {
                let shard = leaders::shard_name(*group);
                let users = self
                    .users_by_shard
                    .get(&shard)
                    .with_context(|| format!("no test user belongs to shard {shard}"))?;
                let mut probes = Vec::new();
                for (survivor_index, addr) in survivors.iter().enumerate() {
                    let write_client = NodeClient::with_timeout(addr, PROBE_TIMEOUT);
                    let query_client = write_client.clone();
                    let prefix = format!("probe-{number}-{group}-{survivor_index}");
                    let write_probe =
                        scope.spawn(move || time_to_first_ack(&write_client, &prefix, users, killed, acked_events));
                    let query_probe = scope.spawn(move || time_to_first_personalized(&query_client, users, killed));
                    probes.push((write_probe, query_probe));
                }
                probes_by_shard.push(probes);
            }

            let mut outages = Vec::new();
            for probes in probes_by_shard {
                let mut outage = ShardOutage::default();
                for (write_probe, query_probe) in probes {
                    outage.first_ack_s.push(write_probe.join().ok().flatten());
                    outage.first_personalized_s.push(query_probe.join().ok().flatten());
                }
                outages.push(outage);
            }
            Ok(outages)
        })?;
        self.traffic.acked_events().merge(acked_events.into_inner());

        let elections = elections.into_inner();
        for (group, outage) in terms.keys().zip(&mut outages) {
            let election = elections.get(group).copied().unwrap_or_default();
            outage.campaigned_s = election.campaigned_s;
            if let Some((elected_s, leader_index)) = election.elected {
                outage.elected_s = Some(elected_s);
                outage.leader_index = Some(leader_index);
            }
        }
        Ok(outages)
    }

    fn wait_until_rejoined(&self, victim: usize, survivors: &[String]) -> Result<()> {
        let start = Instant::now();
        let others: Vec<GaugesByGroup> = survivors
            .iter()
            .map(|addr| leaders::fetch_replica_gauges(&NodeClient::new(addr)))
            .collect::<Result<_>>()?;
        let client = NodeClient::with_timeout(&self.cluster.nodes[victim].query_addr, Duration::from_secs(5));
        while !has_rejoined(&client, &others) {
            let node = &self.cluster.nodes[victim];
            ensure!(
                start.elapsed() < REJOIN_TIMEOUT,
                "{} has not rejoined after {REJOIN_TIMEOUT:?}:\n{}",
                node.name,
                node.log_tail(30)
            );
            std::thread::sleep(Duration::from_millis(100));
        }
        Ok(())
    }
}

/// Returns true if a restarted node is ready and its replicas have caught up with those of the other nodes.
fn has_rejoined(client: &NodeClient, others: &[GaugesByGroup]) -> bool {
    client.is_ready() && leaders::fetch_replica_gauges(client).is_ok_and(|own| leaders::has_caught_up(&own, others))
}

/// Polls one survivor until every group has a leader, recording when it first reports a higher term and when it first
/// reports being the leader.
fn poll_elections(
    survivor_index: usize,
    addr: &str,
    killed: Instant,
    terms: &BTreeMap<u64, u64>,
    elections: &Mutex<BTreeMap<u64, ElectionTimes>>,
) {
    let client = NodeClient::with_timeout(addr, Duration::from_secs(2));
    while killed.elapsed() < MAX_OUTAGE {
        if let Ok(replicas) = leaders::fetch_replica_gauges(&client) {
            let now = killed.elapsed().as_secs_f64();
            let mut elections = elections.lock();
            for (group, term) in terms {
                let Some(replica) = replicas.get(group) else { continue };
                let election = elections.entry(*group).or_default();
                if replica.term > *term {
                    election.campaigned_s.get_or_insert(now);
                }
                if replica.is_leader {
                    election.elected.get_or_insert((now, survivor_index));
                }
            }
            if terms.keys().all(|group| elections.get(group).is_some_and(|election| election.elected.is_some())) {
                return;
            }
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Sends new events one at a time until one is acknowledged, and returns the seconds elapsed since the kill.
fn time_to_first_ack(
    client: &NodeClient,
    prefix: &str,
    users: &[usize],
    killed: Instant,
    all_acked_events: &Mutex<AckedEvents>,
) -> Option<f64> {
    let mut acked_events = AckedEvents::default();
    let first_ack_s = time_to_first_success(killed, |attempt| {
        let event = traffic::event(&format!("{prefix}-{attempt}"), users[attempt % users.len()], attempt % 100);
        acked_events.send(client, &[event]).is_ok()
    });
    all_acked_events.lock().merge(acked_events);
    first_ack_s
}

/// Sends queries until a response is personalized, and returns the seconds elapsed since the kill.
fn time_to_first_personalized(client: &NodeClient, users: &[usize], killed: Instant) -> Option<f64> {
    time_to_first_success(killed, |attempt| gets_personalized_response(client, users[attempt % users.len()]))
}

fn gets_personalized_response(client: &NodeClient, user: usize) -> bool {
    let request = json!({ "user_id": format!("u{user}"), "n": 10, "deadline_ms": PROBE_TIMEOUT.as_millis() as u64 });
    client.recommend_with(request).is_ok_and(|response| traffic::is_personalized(&response))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unfinished_outage_has_no_latest_time_and_probes_retry_until_success() {
        assert_eq!((earliest_time(&[None, Some(2.0), Some(1.0)]), latest_time(&[None, Some(2.0)])), (Some(1.0), None));
        assert_eq!((earliest_time(&[None]), latest_time(&[Some(1.0), Some(3.0)])), (None, Some(3.0)));
        let mut tries = 0;
        let succeeded = time_to_first_success(Instant::now(), |number| {
            tries += 1;
            number == 2
        });
        assert!(succeeded.is_some());
        assert_eq!(tries, 3);
    }
}
