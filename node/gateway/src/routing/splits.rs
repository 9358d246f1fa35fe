//! Keeps requests going when a shard is split under them.
//!
//! A retired shard rejects every request with [`Error::shard_retired`]. The gateway then replaces it with its children
//! in its own view, without waiting for the coordinators. The router passes that error on only when the next
//! [`MetadataView`] no longer has the shard, so a caller that retries always makes progress.

use crate::routing::metadata_view::MetadataView;
use crate::routing::router::ShardRouter;
use docent_proto::internal::audience::AudienceScanRequest;
use docent_proto::internal::reasons::{ExplainedHistory, MeasureReasonsRequest};
use docent_proto::internal::shard::ShardRequest;
use docent_runtime::Deadline;
use docent_types::collection::CollectionState;
use docent_types::command::{ItemCommand, UserCommand};
use docent_types::{Error, ErrorKind, ItemId, Keyspace, Result, ShardId, Slot, UserId};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The shards that have told this gateway that they are retired.
#[derive(Default)]
pub(crate) struct RetiredShards(Mutex<RetiredShardsState>);

#[derive(Default)]
struct RetiredShardsState {
    shards: BTreeSet<ShardId>,
    /// The last argument and result of [`RetiredShards::apply_to`], which is too expensive to run for every request.
    cached: Option<(Arc<CollectionState>, Arc<CollectionState>)>,
}

impl RetiredShards {
    fn insert(&self, shard: ShardId) {
        let mut state = self.0.lock();
        if state.shards.insert(shard) {
            state.cached = None;
        }
    }

    /// Returns `collection` with the splits finished whose parents are known to have retired.
    pub(crate) fn apply_to(&self, collection: Arc<CollectionState>) -> Arc<CollectionState> {
        if collection.shard_splits.is_empty() {
            return collection;
        }
        let mut state = self.0.lock();
        if !collection.shard_splits.keys().any(|parent| state.shards.contains(parent)) {
            return collection;
        }
        if let Some((original, updated)) = &state.cached
            && Arc::ptr_eq(original, &collection)
        {
            return updated.clone();
        }
        let mut updated = collection.clone();
        for parent in &state.shards {
            Arc::make_mut(&mut updated).replace_with_children(*parent);
        }
        state.cached = Some((collection, updated.clone()));
        updated
    }
}

impl ShardRouter {
    /// Records that a shard has retired, and returns a view in which its children have replaced it.
    ///
    /// # Errors
    /// `Unavailable` if this node has not learned of the children by the deadline.
    pub async fn view_after_split(&self, retired: ShardId, deadline: Deadline) -> Result<MetadataView> {
        self.retired_shards.insert(retired);
        let mut updates = self.cluster_metadata.clone();
        loop {
            updates.mark_unchanged();
            let view = self.metadata_view()?;
            if view.is_retired(retired) {
                return Ok(view);
            }
            if !matches!(tokio::time::timeout(deadline.remaining(), updates.changed()).await, Ok(Ok(()))) {
                let message = format!(
                    "shard {retired} has been split, and this node cannot reach the coordinators to learn of the new \
                     shards; try another node"
                );
                return Err(Error::new(ErrorKind::Unavailable, message));
            }
        }
    }
}

/// Returns a request addressed to the shard that owns all of its ids in `view`, with that shard. Returns `None` if the
/// ids are now in several shards, or if the request concerns a shard as a whole.
///
/// A write keeps its idempotency key. The children have inherited the parent's keys, so they recognize a write that the
/// parent has applied.
pub(crate) fn reroute(view: &MetadataView, request: &ShardRequest) -> Option<(ShardId, ShardRequest)> {
    let mut request = request.clone();
    let (shard, owner) = match &mut request {
        ShardRequest::WriteUsers { shard, command } => (shard, owner_of_user_command(view, command)?),
        ShardRequest::WriteItems { shard, command } => (shard, owner_of_item_command(view, command)?),
        ShardRequest::GetUser { shard, user_id }
        | ShardRequest::GetUserProfile { shard, user_id }
        | ShardRequest::ReadReplaced { shard, user_id }
        | ShardRequest::UserEvents { shard, user_id, .. }
        | ShardRequest::ExportUser { shard, user_id, .. }
        | ShardRequest::UserState { shard, user_id, .. }
        | ShardRequest::FindHidingEvent { shard, user_id, .. }
        | ShardRequest::Explain { shard, user_id, .. }
        | ShardRequest::MeasureReasons(MeasureReasonsRequest {
            shard, history: ExplainedHistory::User(user_id), ..
        })
        | ShardRequest::ListStoredRecommendations { shard, user_id, .. }
        | ShardRequest::MergeState { shard, user_id } => (shard, view.user_shard(user_id).ok()?),
        ShardRequest::ListPurchases(purchases) => {
            let owner = view.user_shard(&purchases.user_id).ok()?;
            (&mut purchases.shard, owner)
        }
        ShardRequest::ListRecentItems(list) => {
            let owner = view.user_shard(&list.user_id).ok()?;
            (&mut list.shard, owner)
        }
        ShardRequest::ReadHistoryItems(read) => {
            let owner = view.user_shard(&read.user_id).ok()?;
            (&mut read.shard, owner)
        }
        ShardRequest::ListItems(list)
        | ShardRequest::ListUsers(list)
        | ShardRequest::SampleEvents(list)
        | ShardRequest::ScanAudience(AudienceScanRequest { page: list, .. }) => {
            let owner = view.shard_for_slot(list.shard.keyspace, list.from.slot).ok()?;
            (&mut list.shard, owner)
        }
        _ => return None,
    };
    *shard = owner;
    Some((owner, request))
}

fn owner_of_user_command(view: &MetadataView, command: &UserCommand) -> Option<ShardId> {
    let ids: Vec<&UserId> = match command {
        UserCommand::Append { events, .. }
        | UserCommand::ImportEvents { events }
        | UserCommand::ReplaceEvents { events } => events.iter().map(|event| &event.user_id).collect(),
        UserCommand::AppendEvents { events, .. } => events.user_ids().collect(),
        UserCommand::UndoEvents { events } => events.iter().map(|(user_id, _)| user_id).collect(),
        UserCommand::WriteOrders(orders) => orders.iter().map(|order| &order.owner).collect(),
        UserCommand::PutProfiles { profiles } => profiles.iter().map(|profile| &profile.user_id).collect(),
        UserCommand::ImportUsers { users, .. } => users.iter().map(|user| &user.user_id).collect(),
        UserCommand::PutVectors { rows, .. } => rows.iter().map(|row| &row.user_id).collect(),
        UserCommand::ImportUpdates { updates, .. } => updates.iter().map(|update| &update.user.user_id).collect(),
        UserCommand::StoreRecommendations { recommendations, .. } => {
            recommendations.iter().map(|(user_id, _)| user_id).collect()
        }
        UserCommand::ExpireRecommendations { user_ids, .. } | UserCommand::RemoveEnrollments { user_ids, .. } => {
            user_ids.iter().collect()
        }
        UserCommand::SetConsent { user_id, .. }
        | UserCommand::Enroll { user_id, .. }
        | UserCommand::SetBlocks { user_id, .. }
        | UserCommand::Change { user_id, .. }
        | UserCommand::DeleteEvents { user_id, .. }
        | UserCommand::DeleteUser { user_id, .. }
        | UserCommand::RefundOrder { user_id, .. }
        | UserCommand::IfRevision { user_id, .. } => vec![user_id],
        UserCommand::Merge { link, step } => vec![step.target(link)],
        UserCommand::Forwarded { command, .. } | UserCommand::Idempotent { command, .. } => {
            return owner_of_user_command(view, command);
        }
        UserCommand::CountServedLists(_) => return view.shard_for_slot(Keyspace::Users, Slot(0)).ok(),
        UserCommand::Digest
        | UserCommand::RestoreErasureList { .. }
        | UserCommand::Restore(_)
        | UserCommand::RestoreDone(_)
        | UserCommand::ImportErasures { .. }
        | UserCommand::ExpireEvents { .. }
        | UserCommand::FoldEvents(_)
        | UserCommand::RemoveVectors { .. }
        | UserCommand::KeepResults { .. }
        | UserCommand::RegisterOrders(_)
        | UserCommand::CorrectErasedOrders(_)
        | UserCommand::RestoreReplaced { .. }
        | UserCommand::MarkPurge { .. }
        | UserCommand::StoreReceipt { .. }
        | UserCommand::Split(_) => return None,
    };
    sole_owner(ids.into_iter().map(|id| view.user_shard(id)))
}

fn owner_of_item_command(view: &MetadataView, command: &ItemCommand) -> Option<ShardId> {
    let ids: Vec<&ItemId> = match command {
        ItemCommand::CreateStubs { item_ids }
        | ItemCommand::CreateTombstones { item_ids }
        | ItemCommand::ReleaseStubs { item_ids }
        | ItemCommand::RemoveStubs { item_ids } => item_ids.iter().collect(),
        ItemCommand::ImportTombstones { items } => items.iter().map(|item| &item.item_id).collect(),
        ItemCommand::Put { items } => items.iter().map(|item| &item.item_id).collect(),
        ItemCommand::Change { changes } => changes.iter().map(|(item_id, _)| item_id).collect(),
        ItemCommand::Import { items, .. } => items.iter().map(|state| &state.item.item_id).collect(),
        ItemCommand::ImportUpdates { updates, .. } => updates.iter().map(|update| &update.item_id).collect(),
        ItemCommand::SetTakenDown { item_id, .. }
        | ItemCommand::Delete { item_id, .. }
        | ItemCommand::IfRevision { item_id, .. } => vec![item_id],
        ItemCommand::Idempotent { command, .. } => return owner_of_item_command(view, command),
        ItemCommand::Digest
        | ItemCommand::Restore(_)
        | ItemCommand::RestoreDone(_)
        | ItemCommand::RestoreTakeDowns { .. }
        | ItemCommand::PutEmbeddings(_)
        | ItemCommand::RemoveEmbeddings { .. }
        | ItemCommand::UndoImport { .. }
        | ItemCommand::Split(_) => return None,
    };
    sole_owner(ids.into_iter().map(|id| view.item_shard(id)))
}

fn sole_owner(owners: impl Iterator<Item = Result<ShardId>>) -> Option<ShardId> {
    let mut owners = owners.collect::<Result<BTreeSet<ShardId>>>().ok()?;
    if owners.len() == 1 { owners.pop_first() } else { None }
}

/// Runs `work` again for as long as it fails because a shard was split. `work` must take a new view of the metadata
/// each time, and must be safe to repeat.
pub async fn retry_after_splits<T, F: Future<Output = Result<T>>>(work: impl Fn() -> F) -> Result<T> {
    loop {
        match work().await {
            Err(error) if error.is_shard_retired() => {}
            result => return result,
        }
    }
}

/// The result of writing one proposal of a batch.
pub struct WrittenProposal<R> {
    pub result: R,
    /// How many of the proposal's first entries were dealt with, at least 1. The others are sent again.
    pub entry_count: usize,
}

impl<R> WrittenProposal<R> {
    /// Returns the result of a proposal all of whose entries were dealt with.
    pub fn whole(result: R) -> WrittenProposal<R> {
        WrittenProposal { result, entry_count: usize::MAX }
    }
}
