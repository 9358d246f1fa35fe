//! Polls every node throughout a run to record leaders and their terms, replica moves, and the recovery of gateways.

use crate::client::NodeClient;
use crate::leaders;
use crate::run::gateway_tracker::GatewayTracker;
use crate::run::history_writer::HistoryWriter;
use crate::run::topology::{self, TopologyMove};
use docent_trial::history::Observation;
use docent_trial::{GroupName, MemberName};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::Scope;
use std::time::Duration;

/// The interval at which a node's gauges are polled. A new leader is recorded at most two intervals plus one response
/// time late.
const GAUGE_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The interval at which the cluster metadata is polled.
const METADATA_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Time-out for one poll.
const POLL_TIMEOUT: Duration = Duration::from_secs(1);

/// The state shared by the polling threads.
#[derive(Debug)]
pub struct ClusterMonitor<'a> {
    /// Records the observations.
    pub history_writer: &'a HistoryWriter,
    /// The nodes to poll.
    pub gateway_tracker: &'a GatewayTracker,
    pub is_stopped: &'a AtomicBool,
}

impl<'a> ClusterMonitor<'a> {
    fn is_running(&self) -> bool {
        !self.is_stopped.load(Ordering::SeqCst)
    }

    /// Spawns one thread that polls the cluster metadata and one per node, including nodes that join later. They run
    /// until `is_stopped` is set.
    pub fn spawn<'scope>(&'scope self, scope: &'scope Scope<'scope, '_>) {
        scope.spawn(move || {
            let mut watched = BTreeSet::new();
            let mut seen = RecordedPlacement::default();
            while self.is_running() {
                for (member, addr) in self.gateway_tracker.all() {
                    if watched.insert((member, addr.clone())) {
                        scope.spawn(move || self.monitor_node(member, &addr));
                    }
                }
                self.poll_metadata(&mut seen);
                std::thread::sleep(METADATA_POLL_INTERVAL); // between looks at another process
            }
        });
    }

    /// Records the groups that one node leads according to its gauges.
    ///
    /// A leader is recorded only when two consecutive polls agree. A metrics page is not an atomic snapshot, so a
    /// leader that is stepping down may show its old role together with the new term.
    fn monitor_node(&self, member: MemberName, addr: &str) {
        let client = NodeClient::with_timeout(addr, POLL_TIMEOUT);
        let mut before = BTreeMap::new();
        let mut told = BTreeMap::new();
        while self.is_running() {
            self.gateway_tracker.check_recovery(member, addr, || self.history_writer.now_us());
            let replicas = leaders::fetch_replica_gauges(&client).unwrap_or_default();
            let leads = |(number, replica): (u64, leaders::ReplicaGauges)| {
                topology::group_from_number(number).filter(|_| replica.is_leader).map(|group| (group, replica.term))
            };
            let leading: BTreeMap<GroupName, u64> = replicas.into_iter().filter_map(leads).collect();
            for (&group, &term) in leading.iter().filter(|(group, term)| before.get(*group) == Some(*term)) {
                if told.insert(group, term) != Some(term) {
                    self.history_writer.record_observation(Observation::Leader { group, term, member });
                }
            }
            before = leading;
            std::thread::sleep(GAUGE_POLL_INTERVAL); // between looks at another process
        }
    }

    /// Records started and finished replica moves and membership changes, and reports departed nodes to the gateway
    /// tracker.
    fn poll_metadata(&self, seen: &mut RecordedPlacement) {
        let gateways = self.gateway_tracker.all();
        let usable = self.gateway_tracker.usable();
        let Ok(view) = topology::fetch_from_any(usable.iter().map(|(_, gateway)| gateway.addr.as_str())) else {
            return;
        };
        let known = &mut seen.moves;
        let now = view.moves();
        let ended =
            known.iter().filter(|(shard, one)| now.get(shard) != Some(one)).map(|(shard, one)| (*shard, one, true));
        let started =
            now.iter().filter(|(shard, one)| known.get(shard) != Some(one)).map(|(shard, one)| (*shard, one, false));
        for (shard, one, is_finished) in ended.chain(started) {
            let Some(to) = view.member_for_node_id(one.to, &gateways) else { continue };
            let from = one.from.and_then(|from| view.member_for_node_id(from, &gateways));
            self.history_writer.record_observation(Observation::Move { shard, from, to, is_over: is_finished });
        }
        *known = now;
        for shard in &view.shards {
            let voters: BTreeSet<MemberName> =
                shard.replicas.iter().filter_map(|one| view.member_for_node_id(one.node, &gateways)).collect();
            // The API does not expose the log index of a membership change. The newest replica's id stands in for it,
            // because that id is the index of the command that created the replica.
            let index = shard.replicas.iter().map(|replica| replica.id).max().unwrap_or(0);
            if seen.voters.insert(shard.id, voters.clone()).as_ref() != Some(&voters) {
                let group = shard.id;
                let learners = BTreeSet::new();
                self.history_writer.record_observation(Observation::Membership {
                    group,
                    index,
                    voters,
                    learners,
                    is_joint: false,
                });
            }
        }
        let listed = view.nodes.iter().filter(|node| node.state != "removed").map(|node| node.query_addr.clone());
        self.gateway_tracker.retain_listed(&listed.collect(), self.history_writer.now_us());
    }
}

/// The moves and memberships already recorded, so that only changes are added to the history.
#[derive(Debug, Default)]
struct RecordedPlacement {
    moves: BTreeMap<GroupName, TopologyMove>,
    voters: BTreeMap<GroupName, BTreeSet<MemberName>>,
}
