//! Derives the steps of a recovery from the cluster's status and the replicas' logs, without calling anything.
//!
//! Each step needs the earlier ones. Only the coordinators can confirm that a shard's nodes are down, a split is
//! cancelled through its parent's log, and a node cannot be removed while a shard's majority depends on it.

use crate::commands::status::{coordinator_problem, is_reported_down};
use docent_proto::v1;
use docent_types::health::HealthProblemKind;
use std::collections::{BTreeMap, BTreeSet};

/// One command of a recovery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecoveryStep {
    /// Rebuilds the cluster metadata without waiting for the unreachable nodes.
    RebuildCoordinators { unreachable_nodes: BTreeSet<u64> },
    /// Continues a shard from its replica on `node`, and gives up the replicas on `lost_nodes`.
    RecoverShard { shard: String, node: u64, last_index: u64, lost_nodes: BTreeSet<u64> },
    /// Cancels the split of this shard, whose new shards have lost their majority too.
    CancelSplit(String),
    /// Removes a lost node, so that it cannot return with its outdated replicas.
    RemoveNode(u64),
}

impl RecoveryStep {
    /// Returns the command that carries out this step alone.
    pub fn command(&self) -> String {
        match self {
            RecoveryStep::RebuildCoordinators { unreachable_nodes } => {
                let give_up = give_up_flag(unreachable_nodes);
                format!("docent recover --coordinator /etc/docent/coordinator.toml{give_up} --accept-loss")
            }
            RecoveryStep::RecoverShard { shard, node, last_index, .. } => {
                format!("docent recover --shard {shard} --from {node} --last-index {last_index} --accept-loss")
            }
            RecoveryStep::CancelSplit(shard) => format!("docent shards cancel {shard}"),
            RecoveryStep::RemoveNode(node) => format!("docent nodes remove {node}"),
        }
    }
}

/// What has to be done if the members that do not respond are lost for good.
#[derive(Debug, Default)]
pub struct RecoveryPlan {
    /// The steps, in the order in which they work.
    pub steps: Vec<RecoveryStep>,
    /// All replicas of the shards that have lost their quorum.
    pub lost_replicas: Vec<v1::ReplicaLogStatus>,
    /// The shards of which no replica with a log responds.
    pub shards_without_survivor: Vec<String>,
}

impl RecoveryPlan {
    /// Plans a recovery. The nodes in `given_up` are removed if they are down, even if no shard lacks them any more.
    pub fn new(state: &v1::Cluster, replicas: &[v1::ReplicaLogStatus], given_up: &BTreeSet<u64>) -> RecoveryPlan {
        let members = state.nodes.iter().filter(|node| node.state != "removed").map(|node| node.id);
        let mut down_nodes: BTreeSet<u64> = members.filter(|node| is_reported_down(state, *node)).collect();
        let mut plan = RecoveryPlan::default();
        if coordinator_problem(state).is_some() {
            plan.steps.push(RecoveryStep::RebuildCoordinators { unreachable_nodes: down_nodes.clone() });
        }

        let mut lost_shards: BTreeMap<&str, Vec<&v1::ReplicaLogStatus>> = BTreeMap::new();
        for replica in replicas {
            lost_shards.entry(&replica.shard).or_default().push(replica);
        }
        lost_shards.retain(|_, replicas| replicas.iter().any(|replica| replica.has_lost_quorum));
        for (shard, replicas) in &lost_shards {
            let shard = (*shard).to_owned();
            plan.lost_replicas.extend(replicas.iter().copied().cloned());
            let unresponsive = replicas.iter().filter(|replica| !replica.error.is_empty());
            let lost_nodes: BTreeSet<u64> = unresponsive.map(|replica| replica.node).collect();
            if let Some(best) = most_up_to_date_replica(replicas) {
                plan.steps.push(RecoveryStep::RecoverShard {
                    shard,
                    node: best.node,
                    last_index: best.last_index,
                    lost_nodes,
                });
            } else {
                // These nodes stay members, because only their disks can bring the shard back.
                down_nodes.retain(|node| !lost_nodes.contains(node));
                plan.shards_without_survivor.push(shard);
            }
        }

        for shard in &state.shards {
            let is_stalled = lost_shards.contains_key(shard.id.as_str()) || has_stalled_split(state, &shard.id);
            if shard.split.is_some() && is_stalled && !plan.shards_without_survivor.contains(&shard.id) {
                plan.steps.push(RecoveryStep::CancelSplit(shard.id.clone()));
            }
        }

        // A recovered shard has too few replicas, which shows that an interrupted recovery has removals left.
        let lacks_replicas = state.shards.iter().any(|shard| shard.nodes.len() < state.replication as usize);
        if lost_shards.is_empty() && !lacks_replicas {
            down_nodes.retain(|node| given_up.contains(node));
        }
        plan.steps.extend(down_nodes.into_iter().map(RecoveryStep::RemoveNode));
        plan
    }

    /// Returns the command that carries out all steps after the coordinators', if there are any.
    pub fn apply_command(&self) -> Option<String> {
        if self.steps.iter().all(|step| matches!(step, RecoveryStep::RebuildCoordinators { .. })) {
            return None;
        }
        let mut nodes = BTreeSet::<u64>::new();
        for step in &self.steps {
            match step {
                RecoveryStep::RecoverShard { lost_nodes, .. } => nodes.extend(lost_nodes),
                RecoveryStep::RemoveNode(node) => {
                    nodes.insert(*node);
                }
                RecoveryStep::RebuildCoordinators { .. } | RecoveryStep::CancelSplit(_) => {}
            }
        }
        Some(format!("docent recover --apply{} --accept-loss", give_up_flag(&nodes)))
    }
}

/// Returns the survivor that Raft would elect: the one whose last entry has the highest term, then the longest log.
///
/// The commit index is ignored, because it only shows how recently a replica heard from a leader.
pub fn most_up_to_date_replica<'a>(replicas: &[&'a v1::ReplicaLogStatus]) -> Option<&'a v1::ReplicaLogStatus> {
    let survivors = replicas.iter().filter(|replica| replica.error.is_empty() && replica.last_index > 0);
    survivors.max_by_key(|replica| (replica.last_term, replica.last_index)).copied()
}

fn has_stalled_split(state: &v1::Cluster, shard: &str) -> bool {
    state
        .problems
        .iter()
        .any(|problem| problem.kind == HealthProblemKind::SplitStalled.name() && problem.shard == shard)
}

/// Returns the flag with a leading space, or nothing if there are no nodes.
fn give_up_flag(nodes: &BTreeSet<u64>) -> String {
    let ids: Vec<String> = nodes.iter().map(u64::to_string).collect();
    if ids.is_empty() { String::new() } else { format!(" --give-up {}", ids.join(",")) }
}
