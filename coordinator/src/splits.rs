//! Splits user shards as the data and the cluster grow, decides when queued splits start, and advises operators to split
//! other shards that have grown large. Like [`crate::planner`], it is pure.

use crate::liveness::LivenessTracker;
use crate::metadata::{CoordinatorCommand, check_room_for_shards, has_split};
use crate::moves::has_stable_leader;
use crate::planner_policy::PlannerPolicy;
use docent_placement::split::halves;
use docent_types::collection::{CollectionPhase, CollectionState};
use docent_types::health::{HealthProblem, HealthProblemKind};
use docent_types::metadata::{ClusterMetadata, JobState, ShardPlacement};
use docent_types::placement::NodeState;
use docent_types::split::{SplitReport, SplitTarget};
use docent_types::{Keyspace, ShardId};

/// With this many user shards for each node, no node leads more than one and a half times as many as another.
const USER_SHARDS_PER_NODE: usize = 2;
/// Shards with fewer events on average are not split for the sake of more nodes, so small collections stay cheap.
const MIN_EVENTS_TO_SPREAD: u64 = 10_000;
/// This many user shards spread the work over the nodes and processors of a small cluster.
pub(crate) const SPREAD_USER_SHARDS: u16 = 8;
/// A shard with this many recent events is busy. That takes over 1,100 events a second, for at least 11 minutes.
const MIN_RECENT_EVENTS_OF_BUSY_SHARD: u64 = 1_000_000;
/// Shards of this size are split until each node can lead one, because a job reads a shard's users on its leader.
const MIN_EVENTS_TO_SPREAD_TRAINING: u64 = 5_000_000;

/// Returns the command that splits all user shards of a collection, if they are large, busy or too few for the nodes.
///
/// Ids are hashed evenly, so the shards grow together. A split cannot be undone and needs disk space, so it waits until
/// all nodes are healthy.
pub(crate) fn automatic_split(
    policy: &PlannerPolicy,
    metadata: &ClusterMetadata,
    collection: &CollectionState,
    liveness: &LivenessTracker,
) -> Option<CoordinatorCommand> {
    if !policy.auto_balance || collection.phase() != CollectionPhase::Active || !collection.shard_splits.is_empty() {
        return None;
    }
    let shards: Vec<&ShardPlacement> = collection.shards_in_keyspace(Keyspace::Users).collect();
    let mut mean_events = 0;
    for shard in &shards {
        mean_events += liveness.stored_size(shard.id)? / shards.len() as u64;
    }
    let nodes: Vec<_> = metadata.nodes.values().filter(|node| node.state == NodeState::Active).collect();
    let has_spare_nodes = nodes.len() > usize::from(metadata.cluster.as_ref()?.replication);
    let are_too_few = has_spare_nodes && shards.len() < USER_SHARDS_PER_NODE * nodes.len();
    let is_busy = liveness.recent_event_count(collection.id) >= MIN_RECENT_EVENTS_OF_BUSY_SHARD * shards.len() as u64;
    let is_due = mean_events > policy.split_advice_events
        || (are_too_few && mean_events >= MIN_EVENTS_TO_SPREAD)
        || (shards.len() < nodes.len() && mean_events >= MIN_EVENTS_TO_SPREAD_TRAINING)
        || (shards.len() < usize::from(SPREAD_USER_SHARDS) && is_busy);
    if !is_due || nodes.iter().any(|node| !node.is_alive || liveness.has_full_disk(node.id)) {
        return None;
    }
    let splittable_count = shards.iter().filter(|shard| halves(shard.slots).is_some()).count();
    if splittable_count == 0 || check_room_for_shards(metadata, splittable_count).is_err() {
        return None;
    }
    Some(CoordinatorCommand::QueueSplits(SplitTarget::Keyspace(Keyspace::Users)).in_collection(collection.id))
}

/// Returns commands for a collection's queued splits that can start now, oldest first.
///
/// A job reads one fixed set of shards, so splits wait for a running job. Queued jobs in turn wait for all splits.
/// Nothing here depends on other collections, so their stalled splits hold up none of these.
pub(crate) fn splits_to_start(
    policy: &PlannerPolicy,
    collection: &CollectionState,
    liveness: &LivenessTracker,
) -> Vec<CoordinatorCommand> {
    if collection.jobs.values().any(|job| job.state == JobState::Running) {
        return Vec::new();
    }
    let started_count = collection.shard_splits.values().filter(|split| split.has_started()).count();
    let mut startable = Vec::new();
    for (parent, split) in &collection.shard_splits {
        let Some(shard) = collection.shards.get(parent) else { continue };
        if !split.has_started() && shard.active_move.is_none() && has_stable_leader(shard, liveness) {
            startable.push((split.id(), *parent));
        }
    }
    startable.sort();
    startable.truncate(policy.moves_in_flight_max.saturating_sub(started_count));
    startable.into_iter().map(|(_, parent)| CoordinatorCommand::StartSplit(parent)).collect()
}

/// Returns the command that records how a parent has ended its split, unless the metadata has that already.
pub(crate) fn command_for_report(
    metadata: &ClusterMetadata,
    parent: ShardId,
    report: SplitReport,
) -> Option<CoordinatorCommand> {
    match report {
        SplitReport::Retired(split) if has_split(metadata, parent, split) => {
            Some(CoordinatorCommand::FinishSplit { parent, split })
        }
        SplitReport::Cancelled(split) if has_split(metadata, parent, split) => {
            Some(CoordinatorCommand::AbandonSplit { parent, split })
        }
        _ => None,
    }
}

/// Advises splitting the shards of a keyspace that have outgrown the configured size.
pub(crate) fn split_advice(
    policy: &PlannerPolicy,
    collection: &CollectionState,
    liveness: &LivenessTracker,
    keyspace: Keyspace,
) -> Option<HealthProblem> {
    let (kind, unit, setting, max_size) = match keyspace {
        Keyspace::Users => ("users", "events", "split_advice_events", policy.split_advice_events),
        Keyspace::Items => ("items", "items", "split_advice_items", policy.split_advice_items),
    };
    let can_split =
        |shard: &&ShardPlacement| halves(shard.slots).is_some() && !collection.shard_splits.contains_key(&shard.id);
    let candidates: Vec<ShardId> =
        collection.shards_in_keyspace(keyspace).filter(can_split).map(|shard| shard.id).collect();
    let sizes = candidates.iter().filter_map(|shard| Some((liveness.stored_size(*shard)?, *shard)));
    let large: Vec<(u64, ShardId)> = sizes.filter(|(size, _)| *size > max_size).collect();
    let (size, largest) = large.iter().copied().max()?;

    let others = match large.len() - 1 {
        0 => String::new(),
        1 => ", and so does 1 other shard".to_owned(),
        count => format!(", and so do {count} other shards"),
    };
    // Ids are hashed evenly, so shards with equally many slots grow together.
    let has_unfinished_splits = collection.shard_splits.keys().any(|parent| parent.keyspace == keyspace);
    let should_split_all = 2 * large.len() > candidates.len() && !has_unfinished_splits;
    let target = if should_split_all { kind.to_owned() } else { largest.to_string() };
    let message = format!(
        "shard {largest} holds about {size} {unit}, which exceeds {setting} ({max_size}){others}; \
         `docent shards split {target}` divides the data while the cluster serves"
    );
    Some(HealthProblem {
        kind: HealthProblemKind::SplitAdvised,
        shard: Some(largest),
        member: None,
        message,
        collection: None,
    })
}

#[cfg(test)]
mod tests;
