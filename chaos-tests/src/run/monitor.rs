//! Polls every node throughout a run to record leaders and their terms, replica moves, and the recovery of gateways.

use crate::client::NodeClient;
use crate::leaders;
use crate::run::gateway_tracker::GatewayTracker;
use crate::run::history_writer::HistoryWriter;
use crate::run::topology::{self, TopologyMove};
use docent_checker::history::Observation;
use docent_checker::{FaultSchedule, GroupName, MemberName};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::Scope;
use std::time::Duration;

/// The interval at which gauges are polled if a fault takes a member down. A new leader is recorded at most two such
/// intervals plus one response time late.
const FAILOVER_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The interval of the other polls in a scenario with faults. It is short enough to see replica moves and planned
/// changes of leaders.
const CHANGE_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The interval of all polls in a scenario without faults.
const NO_FAULT_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Time-out for one poll.
const POLL_TIMEOUT: Duration = Duration::from_secs(1);

/// How often the monitor polls.
#[derive(Clone, Copy, Debug)]
pub struct PollIntervals {
    /// The pause between two polls of a node's gauges.
    gauges: Duration,
    /// The pause between two polls of the cluster metadata.
    metadata: Duration,
}

impl PollIntervals {
    /// Returns the longest intervals that show what the faults do. Rendering the metrics page costs a node more than a
    /// query does, so needless polls would distort latencies, and overload a cluster that shares a small machine.
    pub fn for_schedule(schedule: &FaultSchedule) -> PollIntervals {
        if schedule.steps.is_empty() {
            return PollIntervals { gauges: NO_FAULT_POLL_INTERVAL, metadata: NO_FAULT_POLL_INTERVAL };
        }
        let has_failover = schedule.steps.iter().any(|step| step.fault.kind().takes_down());
        let gauges = if has_failover { FAILOVER_POLL_INTERVAL } else { CHANGE_POLL_INTERVAL };
        PollIntervals { gauges, metadata: CHANGE_POLL_INTERVAL }
    }
}

/// The state shared by the polling threads.
#[derive(Debug)]
pub struct ClusterMonitor<'a> {
    /// Records the observations of each collection.
    pub history_writers: &'a [HistoryWriter],
    /// The nodes to poll.
    pub gateway_tracker: &'a GatewayTracker,
    pub is_stopped: &'a AtomicBool,
    pub poll_intervals: PollIntervals,
}

impl<'a> ClusterMonitor<'a> {
    fn is_running(&self) -> bool {
        !self.is_stopped.load(Ordering::SeqCst)
    }

    /// Spawns one thread that polls the cluster metadata and one per node, including nodes that join later. They run
    /// until `is_stopped` is set.
    pub fn spawn<'scope>(&'scope self, scope: &'scope Scope<'scope, '_>) {
        scope.spawn(move || {
            let mut monitored_nodes = BTreeSet::new();
            let mut recorded = vec![RecordedPlacement::default(); self.history_writers.len()];
            while self.is_running() {
                for (member, addr) in self.gateway_tracker.all() {
                    if monitored_nodes.insert((member, addr.clone())) {
                        scope.spawn(move || self.monitor_node(member, &addr));
                    }
                }
                for (history_writer, recorded) in self.history_writers.iter().zip(&mut recorded) {
                    self.poll_metadata(history_writer, recorded);
                }
                std::thread::sleep(self.poll_intervals.metadata);
            }
        });
    }

    /// Records the groups that one node leads according to its gauges.
    ///
    /// A leader is recorded only when two consecutive polls agree. A metrics page is not an atomic snapshot, so a
    /// leader that is stepping down may show its old role together with the new term.
    fn monitor_node(&self, member: MemberName, addr: &str) {
        let client = NodeClient::with_timeout(addr, POLL_TIMEOUT);
        let mut previous_terms = BTreeMap::new();
        let mut recorded_terms = BTreeMap::new();
        while self.is_running() {
            self.gateway_tracker.check_recovery(member, addr, || self.history_writers[0].now_us());
            let replicas = leaders::fetch_replica_gauges(&client).unwrap_or_default();
            let led_terms: BTreeMap<u64, u64> = replicas
                .into_iter()
                .filter(|(_, replica)| replica.is_leader)
                .map(|(group, replica)| (group, replica.term))
                .collect();
            for (&group, &term) in led_terms.iter().filter(|(group, term)| previous_terms.get(*group) == Some(*term)) {
                if recorded_terms.insert(group, term) != Some(term) {
                    self.record_leader(group, term, member);
                }
            }
            previous_terms = led_terms;
            std::thread::sleep(self.poll_intervals.gauges);
        }
    }

    fn record_leader(&self, group: u64, term: u64, member: MemberName) {
        for history_writer in self.history_writers {
            if let Some(group) = history_writer.collection.group_name(group) {
                history_writer.record_observation(Observation::Leader { group, term, member });
            }
        }
    }

    /// Records started and finished splits, replica moves and membership changes, and reports departed nodes to the
    /// gateway tracker.
    fn poll_metadata(&self, history_writer: &HistoryWriter, recorded: &mut RecordedPlacement) {
        let gateways = self.gateway_tracker.all();
        let usable = self.gateway_tracker.usable();
        let addrs = usable.iter().map(|(_, gateway)| gateway.addr.as_str());
        let Ok(cluster) = topology::fetch_from_any(addrs, history_writer.collection) else {
            return;
        };

        let shards = Observation::Shards {
            shards: cluster.shards.iter().map(|shard| shard.id).collect(),
            splitting: cluster.shards.iter().filter(|shard| shard.split.is_some()).map(|shard| shard.id).collect(),
        };
        if recorded.shards.replace(shards.clone()).as_ref() != Some(&shards) {
            history_writer.record_observation(shards);
        }

        let current_moves = cluster.moves();
        let finished = recorded
            .moves
            .iter()
            .filter(|(shard, replica_move)| current_moves.get(shard) != Some(replica_move))
            .map(|(shard, replica_move)| (*shard, replica_move, true));
        let started = current_moves
            .iter()
            .filter(|(shard, replica_move)| recorded.moves.get(shard) != Some(replica_move))
            .map(|(shard, replica_move)| (*shard, replica_move, false));
        for (shard, replica_move, is_finished) in finished.chain(started) {
            let Some(to) = cluster.member_for_node_id(replica_move.to, &gateways) else { continue };
            let from = replica_move.from.and_then(|from| cluster.member_for_node_id(from, &gateways));
            history_writer.record_observation(Observation::Move { shard, from, to, is_finished });
        }
        recorded.moves = current_moves;
        for shard in &cluster.shards {
            let voters: BTreeSet<MemberName> = shard
                .replicas
                .iter()
                .filter_map(|replica| cluster.member_for_node_id(replica.node, &gateways))
                .collect();
            // The API does not expose the log index of a membership change. The time of its observation stands in.
            let index = history_writer.now_us();
            if recorded.voters.insert(shard.id, voters.clone()).as_ref() != Some(&voters) {
                let group = shard.id;
                let learners = BTreeSet::new();
                history_writer.record_observation(Observation::Membership {
                    group,
                    index,
                    voters,
                    learners,
                    is_joint: false,
                });
            }
        }
        let listed = cluster.nodes.iter().filter(|node| node.state != "removed").map(|node| node.query_addr.clone());
        self.gateway_tracker.retain_listed(&listed.collect(), history_writer.now_us());
    }
}

/// The moves and memberships already recorded, so that only changes are added to the history.
#[derive(Clone, Debug, Default)]
struct RecordedPlacement {
    shards: Option<Observation>,
    moves: BTreeMap<GroupName, TopologyMove>,
    voters: BTreeMap<GroupName, BTreeSet<MemberName>>,
}
