//! The lifecycle of a collection: `active <-> dropped -> deleting -> deleted`.
//! See `docs/design/storage.md#collections`.

use super::jobs::shards_not_placed;
use super::placement::{REPLICA_ID_SHIFT, order_replica_deletions};
use super::{
    ApplyResult, CollectionEditor, CommandEffect, CommandOutput, CoordinatorCommand, CoordinatorState, conflict,
    not_bootstrapped,
};
use docent_placement::initial::{CandidateNode, place_in_collection, place_shards, slot_ranges};
use docent_placement::moves::ShardAssignment;
use docent_types::collection::{
    CollectionChange, CollectionLimits, CollectionName, CollectionState, DeletedCollection, DeletionStep,
    FinalErasureList, MAX_CLUSTER_SHARDS, MAX_COLLECTIONS, MAX_DROP_KEEP_MS, PendingDrop, ReachedStorageLimit,
};
use docent_types::metadata::{ClusterMetadata, JobState, ShardPlacement};
use docent_types::placement::NodeState;
use docent_types::purge::ReplicaPurgeState;
use docent_types::{CollectionId, Error, Keyspace, Result};
use std::sync::Arc;

/// The ids of generation `g` lie above `g << GENERATION_ID_SHIFT`, so that a recovery from an old copy reuses none.
const GENERATION_ID_SHIFT: u32 = 16;
/// Up to this many collections keep their full history of jobs and versions. More of them share the same total.
const COLLECTIONS_WITH_FULL_HISTORY: usize = 50;
/// The number of deleted collections that the metadata remembers.
const MAX_DELETED_COLLECTIONS: usize = 256;
/// A collection is deleted after this time even if no node has saved its last erasure list.
const FINAL_ERASURES_TIMEOUT_MS: u64 = 600_000;
/// The same while a user shard has no majority. It outlasts a restart, but a lost shard must not hold up purges.
const LOST_SHARD_TIMEOUT_MS: u64 = 30_000;

impl CoordinatorState {
    pub(super) fn change_collections(&mut self, index: u64, change: CollectionChange, now_ms: i64) -> ApplyResult {
        match change {
            CollectionChange::Create { name, pseudonym_scope, limits, user_shards, item_shards } => {
                let pseudonym_scope = match pseudonym_scope {
                    Some(scope) => scope,
                    None => default_pseudonym_scope(&self.metadata, &name, now_ms)?,
                };
                let purges_before_creation = self.metadata.purges.latest;
                let new = CollectionState {
                    name,
                    pseudonym_scope,
                    limits,
                    created_ms: now_ms,
                    purges_before_creation,
                    schema: Arc::new(super::legacy::initial_schema(&self.metadata)),
                    ..Default::default()
                };
                self.create_collection(index, new, user_shards, item_shards)
            }
            CollectionChange::SetLimits { id, limits } => self.edit_collection(id, |editor| editor.set_limits(limits)),
            CollectionChange::Drop { id, keep_ms } => {
                self.edit_collection(id, |editor| editor.mark_dropped(keep_ms, now_ms))
            }
            CollectionChange::RedateDrop(id) => self.edit_collection(id, |editor| Ok(editor.redate_drop(now_ms))),
            CollectionChange::Undrop(id) => self.edit_collection(id, |editor| Ok(editor.undrop())),
            CollectionChange::Close(id) => self.edit_collection(id, |editor| {
                check_deletion_is_due(&editor.collection, now_ms)?;
                Ok(editor.advance_deletion(DeletionStep::Scheduled, DeletionStep::Closed { closed_ms: now_ms }))
            }),
            CollectionChange::RecordFinalErasures { id, closed_ms, list } => self.edit_collection(id, |editor| {
                Ok(editor.advance_deletion(DeletionStep::Closed { closed_ms }, DeletionStep::ErasuresSaved(list)))
            }),
        }
    }

    /// Gives `new` an id and shards, and adds it. An equal request for an existing collection changes nothing.
    fn create_collection(
        &mut self,
        index: u64,
        mut new: CollectionState,
        user_shards: u16,
        item_shards: u16,
    ) -> ApplyResult {
        new.limits.validate()?;
        for (field, count) in [("user_shards", user_shards), ("item_shards", item_shards)] {
            slot_ranges(count).map_err(|error| Error::invalid(field, error.to_string()))?;
        }
        if let Ok(existing) = self.metadata.collections.require_named(&new.name) {
            check_not_dropped(existing)?;
            let is_equal = existing.limits == new.limits
                && existing.pseudonym_scope == new.pseudonym_scope
                && existing.shards_in_keyspace(Keyspace::Users).count() == usize::from(user_shards)
                && existing.shards_in_keyspace(Keyspace::Items).count() == usize::from(item_shards);
            if !is_equal {
                return Err(conflict(format!("collection {} exists already, with other settings", new.name)));
            }
            return Ok(CommandEffect::Unchanged(CommandOutput::Done));
        }
        if self.metadata.collections.iter().len() >= MAX_COLLECTIONS {
            return Err(conflict(format!(
                "a cluster has at most {MAX_COLLECTIONS} collections, including dropped ones that are not deleted yet"
            )));
        }
        check_room_for_shards(&self.metadata, usize::from(user_shards + item_shards))?;

        let generation_start = self.metadata.generation() << GENERATION_ID_SHIFT;
        let number = generation_start.max(self.bookkeeping.last_collection_id.into()) + 1;
        new.id = CollectionId(u32::try_from(number).map_err(|_| conflict("all collection ids are used up"))?);
        let shards = place_collection(&self.metadata, index, new.id, user_shards, item_shards)?;
        new.shards = shards.into_iter().map(|shard| (shard.id, shard)).collect();
        self.bookkeeping.last_collection_id = new.id.0;
        self.metadata_mut().collections.insert(Arc::new(new));
        Ok(CommandEffect::Changed(CommandOutput::Done))
    }

    /// Removes a dropped collection with its keys, has its replicas deleted, and starts a purge of what they leave.
    pub(super) fn delete_collection(&mut self, id: CollectionId, now_ms: i64) -> ApplyResult {
        let collection = self.metadata.collections.require(id)?.clone();
        check_deletion_is_due(&collection, now_ms)?;
        let deleted = DeletedCollection {
            name: collection.name.clone(),
            pseudonym_scope: collection.pseudonym_scope.clone(),
            lineage: collection.lineage(self.metadata.cluster.as_ref().ok_or_else(not_bootstrapped)?.id),
            erasure_list: match collection.dropped.map(|dropped| dropped.deletion) {
                Some(DeletionStep::ErasuresSaved(list)) => list,
                _ => FinalErasureList::Unknown,
            },
        };
        let is_partial = false;
        self.start_purge(now_ms, is_partial)?;
        self.bookkeeping.remove_collection(id);
        let metadata = self.metadata_mut();
        metadata.collections.remove(id);
        metadata.api_keys.retain(|_, key| key.collection != Some(id));
        metadata.purges.after_deleted_collection = metadata.purges.latest;
        if metadata.purges.deleted_collections.len() == MAX_DELETED_COLLECTIONS {
            metadata.purges.deleted_collections.remove(0);
        }
        metadata.purges.deleted_collections.push(deleted);
        for shard in collection.hosted_shards() {
            order_replica_deletions(metadata, shard);
        }
        for (replica, deletion) in
            metadata.pending_deletions.iter_mut().filter(|(_, deletion)| deletion.shard.collection == id)
        {
            // No leader is left to confirm that the replica of a cancelled move is not a voter.
            deletion.may_vote = false;
            // This purge also waits for the replicas of item shards.
            let state = ReplicaPurgeState {
                shard: deletion.shard,
                node: deletion.node,
                purged_through: metadata.purges.completed,
            };
            metadata.purges.replicas.entry(*replica).or_insert(state);
        }
        Ok(CommandEffect::Changed(CommandOutput::Done))
    }
}

impl CollectionEditor<'_> {
    fn set_limits(&mut self, limits: CollectionLimits) -> ApplyResult {
        limits.validate()?;
        check_not_dropped(&self.collection)?;
        if self.collection.limits == limits {
            return Ok(CommandEffect::Unchanged(CommandOutput::Done));
        }
        self.collection_mut().limits = limits;
        Ok(CommandEffect::Changed(CommandOutput::Done))
    }

    pub(super) fn set_reached_stored_bytes(&mut self, reached: Option<ReachedStorageLimit>) -> CommandEffect {
        if self.collection.reached_stored_bytes == reached {
            return CommandEffect::Unchanged(CommandOutput::Done);
        }
        self.collection_mut().reached_stored_bytes = reached;
        CommandEffect::Changed(CommandOutput::Done)
    }

    /// Drops the collection and cancels its jobs. Dropping it again can only bring its deletion forward, or
    /// resume a suspended one.
    fn mark_dropped(&mut self, keep_ms: u64, now_ms: i64) -> ApplyResult {
        if self.collection.id.is_default() {
            return Err(conflict("the default collection cannot be dropped"));
        }
        if keep_ms > MAX_DROP_KEEP_MS {
            let days = MAX_DROP_KEEP_MS / 86_400_000;
            return Err(Error::invalid("keep", format!("a dropped collection can be kept for at most {days} days")));
        }
        let delete_at_ms = now_ms.saturating_add_unsigned(keep_ms);
        if self.collection.deletion_time_ms().is_some_and(|earlier_ms| earlier_ms <= delete_at_ms) {
            return Ok(CommandEffect::Unchanged(CommandOutput::Done));
        }
        let collection = self.collection_mut();
        let dropped_ms = collection.dropped.map_or(now_ms, |earlier| earlier.dropped_ms);
        collection.dropped = Some(PendingDrop { dropped_ms, delete_at_ms, deletion: DeletionStep::Scheduled });
        for job in collection.jobs.values_mut().filter(|job| !job.state.is_finished()) {
            job.state = JobState::Cancelled;
            job.driver = None;
            job.error = Some("its collection was dropped".to_owned());
        }
        Ok(CommandEffect::Changed(CommandOutput::Done))
    }

    fn redate_drop(&mut self, now_ms: i64) -> CommandEffect {
        let Some(dropped) = self.collection.dropped.filter(|dropped| dropped.dropped_ms > now_ms) else {
            return CommandEffect::Unchanged(CommandOutput::Done);
        };
        let keep_ms = dropped.delete_at_ms.saturating_sub(dropped.dropped_ms);
        // A second drop, by the right time, has replaced the end already.
        let delete_at_ms = if keep_ms < 0 { dropped.delete_at_ms } else { now_ms.saturating_add(keep_ms) };
        self.collection_mut().dropped = Some(PendingDrop { dropped_ms: now_ms, delete_at_ms, ..dropped });
        CommandEffect::Changed(CommandOutput::Done)
    }

    fn advance_deletion(&mut self, from: DeletionStep, to: DeletionStep) -> CommandEffect {
        match &mut self.collection_mut().dropped {
            Some(dropped) if dropped.deletion == from => {
                dropped.deletion = to;
                CommandEffect::Changed(CommandOutput::Done)
            }
            _ => CommandEffect::Unchanged(CommandOutput::Done),
        }
    }

    fn undrop(&mut self) -> CommandEffect {
        match self.collection_mut().dropped.take() {
            Some(_) => CommandEffect::Changed(CommandOutput::Done),
            None => CommandEffect::Unchanged(CommandOutput::Done),
        }
    }
}

/// Places the shards of a new collection on the active nodes that are up. If those are fewer than the replicas of a
/// shard, a majority is enough, and repairs add the others later.
fn place_collection(
    metadata: &ClusterMetadata,
    index: u64,
    id: CollectionId,
    user_shards: u16,
    item_shards: u16,
) -> Result<Vec<ShardPlacement>> {
    let replication = metadata.cluster.as_ref().ok_or_else(not_bootstrapped)?.replication;
    if metadata.shards().next().is_none() {
        return Err(shards_not_placed(metadata));
    }
    let active = metadata.nodes.values().filter(|node| node.state == NodeState::Active);
    let majority = active.clone().count().min(usize::from(replication)) / 2 + 1;
    let alive = active.filter(|node| node.is_alive);
    let candidates: Vec<_> = alive.map(|node| CandidateNode { node: node.id, zone: node.zone.clone() }).collect();
    if candidates.len() < majority {
        return Err(conflict(format!(
            "too few active nodes are up for a new collection: {} of the {majority} that it needs; see `docent status`",
            candidates.len()
        )));
    }

    let replica_count = replication.min(u8::try_from(candidates.len()).unwrap_or(u8::MAX));
    let mut shards = place_shards(user_shards, item_shards, replica_count, &candidates, index << REPLICA_ID_SHIFT)
        .map_err(|error| conflict(error.to_string()))?;
    let mut existing = Vec::new();
    for shard in metadata.shards() {
        let nodes = shard.target_replicas().iter().map(|replica| replica.node).collect();
        existing.push(ShardAssignment { shard: shard.id, nodes });
    }
    place_in_collection(&mut shards, id, &candidates, &existing);
    Ok(shards)
}

/// Checks that the cluster may have `added` more shards than it will have after the requested splits.
pub(crate) fn check_room_for_shards(metadata: &ClusterMetadata, added: usize) -> Result<()> {
    let counts = metadata.collections.iter().map(|collection| collection.shards.len() + collection.shard_splits.len());
    if counts.sum::<usize>() + added > MAX_CLUSTER_SHARDS {
        return Err(conflict(format!("a cluster has at most {MAX_CLUSTER_SHARDS} shards in all its collections")));
    }
    Ok(())
}

pub(super) fn check_not_dropped(collection: &CollectionState) -> Result<()> {
    if collection.dropped.is_none() {
        return Ok(());
    }
    let name = &collection.name;
    Err(conflict(format!(
        "collection {name} is dropped but not deleted yet; `docent collections undrop {name}` takes the drop back"
    )))
}

/// Fails if the drop has been taken back since a step of the deletion was planned.
fn check_deletion_is_due(collection: &CollectionState, now_ms: i64) -> Result<()> {
    if collection.deletion_time_ms().is_none_or(|time_ms| now_ms < time_ms) {
        return Err(conflict(format!("collection {} is not due for deletion", collection.name)));
    }
    Ok(())
}

/// Returns the next step of a dropped collection's deletion, if one is due.
pub(crate) fn next_deletion_command(
    metadata: &ClusterMetadata,
    collection: &CollectionState,
    now_ms: i64,
) -> Option<CoordinatorCommand> {
    let id = collection.id;
    let dropped = collection.dropped.filter(|dropped| now_ms >= dropped.delete_at_ms)?;
    let is_due = match dropped.deletion {
        DeletionStep::Scheduled => {
            return Some(CoordinatorCommand::ChangeCollections { change: CollectionChange::Close(id), now_ms });
        }
        DeletionStep::Suspended => false,
        DeletionStep::Closed { closed_ms } => {
            let is_unreadable = collection.shards_in_keyspace(Keyspace::Users).any(|shard| {
                let alive = shard.replicas.iter().filter(|replica| metadata.is_node_alive(replica.node));
                2 * alive.count() <= shard.replicas.len()
            });
            let timeout_ms = if is_unreadable { LOST_SHARD_TIMEOUT_MS } else { FINAL_ERASURES_TIMEOUT_MS };
            now_ms.abs_diff(closed_ms) >= timeout_ms
        }
        DeletionStep::ErasuresSaved(_) => true,
    };
    is_due.then_some(CoordinatorCommand::DeleteCollection { id, now_ms })
}

/// Returns the scope for a new collection that names none. With the scope of an earlier one, its administrators could
/// turn that one's pseudonyms into plain ids.
fn default_pseudonym_scope(metadata: &ClusterMetadata, name: &CollectionName, now_ms: i64) -> Result<CollectionName> {
    if let Ok(existing) = metadata.collections.require_named(name) {
        return Ok(existing.pseudonym_scope.clone());
    }
    let deleted = &metadata.purges.deleted_collections;
    let may_be_used = deleted.len() == MAX_DELETED_COLLECTIONS
        || deleted.iter().any(|other| other.pseudonym_scope == *name)
        || metadata.collections.iter().any(|other| other.pseudonym_scope == *name);
    if !may_be_used {
        return Ok(name.clone());
    }
    // The index makes the scope unique in this cluster, and the time among clusters with the same data key.
    CollectionName::new(format!("{:.29}-{now_ms:x}-{:x}", name.as_str(), metadata.index))
}

/// Returns how many old records of one kind each collection keeps, given the number for a small cluster. Every member
/// holds all the metadata in memory, so the history must not grow with the number of collections.
pub(crate) fn history_limit(metadata: &ClusterMetadata, full_limit: usize) -> usize {
    (full_limit * COLLECTIONS_WITH_FULL_HISTORY).div_ceil(metadata.collections.iter().len()).min(full_limit)
}

/// Runs `edit` on the collections that `is_affected` selects. The others stay shared, so watchers are not sent them.
pub(super) fn edit_affected_collections(
    metadata: &mut ClusterMetadata,
    is_affected: impl Fn(&CollectionState) -> bool,
    edit: impl Fn(&mut CollectionState),
) {
    let affected: Vec<_> = metadata.collections.iter().filter(|collection| is_affected(collection)).cloned().collect();
    for mut collection in affected {
        edit(Arc::make_mut(&mut collection));
        metadata.collections.insert(collection);
    }
}
