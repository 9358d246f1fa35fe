//! Deletes events, on request or to undo their import.

use docent_api::operations::Operation;
use docent_gateway::Gateway;
use docent_gateway::data::items::ItemAccess;
use docent_gateway::data::merge::ClusterUserShards;
use docent_gateway::data::merge::protocol::{self, UserShards};
use docent_gateway::data::users::UserAccess;
use docent_gateway::routing::batch;
use docent_gateway::routing::splits::WrittenProposal;
use docent_types::command::{DeletionReason, EventSelector, ItemCommand, UserCommand, UserOutcome};
use docent_types::event::Event;
use docent_types::import::ImportEntry;
use docent_types::limits::MAX_BATCH_SIZE;
use docent_types::upgrade::Feature;
use docent_types::{Error, ErrorKind, EventId, ItemId, Keyspace, Result, ShardId, UserId};
use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt};
use std::collections::{BTreeMap, BTreeSet};

/// The number of users whose events are deleted concurrently, if each needs a command of their own.
const CONCURRENT_USERS: usize = 32;

/// A user and some of their events, all by their stored ids.
pub(crate) type StoredEventIds = (UserId, Vec<EventId>);

/// What one command has undone.
struct UndoneEvents {
    event_count: u64,
    /// The users who need a command of their own, for example because they are being merged.
    skipped_users: Vec<StoredEventIds>,
}

/// The deletions of events.
#[derive(Clone, Copy)]
pub struct EventDeleter<'a> {
    gateway: &'a Gateway,
}

impl<'a> EventDeleter<'a> {
    /// Creates a deleter with the permissions of the client that `gateway` was authenticated for.
    pub fn new(gateway: &'a Gateway) -> Self {
        Self { gateway }
    }

    /// Deletes events of a user and returns their number. They no longer affect recommendations, counts or later
    /// training jobs, and their repetitions are rejected.
    ///
    /// # Errors
    /// `NotFound` if no event matches; any error from the shard.
    pub fn delete_events(self, user_id: UserId, events: EventSelector) -> BoxFuture<'a, Result<u64>> {
        let reason = DeletionReason::Unwanted { deleted_ms: self.gateway.clock().now_ms(), should_mark_rows: true };
        self.gateway.admit(Operation::DeleteUserEvents, self.delete_events_admitted(user_id, events, reason))
    }

    /// Deletes events whose import is undone, so that they can be imported again, and returns how many of them were
    /// still stored. Those of `item_ids` that only events have created are removed a few seconds later, if they have no
    /// events left.
    pub(crate) async fn undo_stored_events(self, users: Vec<StoredEventIds>, item_ids: Vec<ItemId>) -> Result<u64> {
        let work = async move {
            self.release_stubs(item_ids).await?;
            if !self.gateway.newest_metadata().supports(Feature::EventBlocks) {
                return Ok(vec![UndoneEvents { event_count: 0, skipped_users: users }]);
            }
            let write = |shard, users| self.undo_in_shard(shard, users);
            self.gateway.write_in_proposals(Keyspace::Users, users, |(user_id, _)| user_id.as_str(), write).await
        };
        let mut deleted_count = 0;
        let mut deletions = Vec::new();
        for undone in self.gateway.admit(Operation::DeleteUserEvents, work).await? {
            deleted_count += undone.event_count;
            for (user_id, event_ids) in undone.skipped_users {
                deletions.push(self.undo_events_of_user(user_id, event_ids));
            }
        }
        let counts: Vec<u64> =
            futures::stream::iter(deletions).buffer_unordered(CONCURRENT_USERS).try_collect().await?;
        Ok(deleted_count + counts.iter().sum::<u64>())
    }

    async fn undo_in_shard(self, shard: ShardId, users: Vec<StoredEventIds>) -> Result<WrittenProposal<UndoneEvents>> {
        let command = UserCommand::UndoEvents { events: users.clone() };
        match UserAccess::new(self.gateway).write_user_shard(shard, command, self.gateway.write_deadline()).await? {
            UserOutcome::Undone { event_count, redirected } => {
                let skipped_users = batch::select_by_index(&users, &redirected);
                Ok(WrittenProposal::whole(UndoneEvents { event_count, skipped_users }))
            }
            _ => Err(missing_count_error()),
        }
    }

    async fn undo_events_of_user(self, user_id: UserId, event_ids: Vec<EventId>) -> Result<u64> {
        let work = self.delete_stored_events(user_id, EventSelector::Ids(event_ids), DeletionReason::UndoneImport);
        self.gateway.admit(Operation::DeleteUserEvents, work).await
    }

    /// Undoes the import of one user's events, for a caller who has read the ids from a file and so does not know where
    /// the stored events came from. An event stays if it arrived without an import, or with imports of several sources.
    ///
    /// # Errors
    /// The same as [`EventDeleter::delete_events`].
    pub fn undo_events_of_file(
        self,
        user_id: UserId,
        mut events: EventSelector,
        item_ids: Vec<ItemId>,
    ) -> BoxFuture<'a, Result<u64>> {
        let work = async move {
            if let EventSelector::Ids(event_ids) = &mut events {
                batch::check_size("event_ids", event_ids.len())?;
                *event_ids = self.select_from_one_source(&user_id, event_ids).await?;
            }
            batch::check_size("undone_item_ids", item_ids.len())?;
            self.release_stubs(item_ids).await?;
            self.delete_events_admitted(user_id, events, DeletionReason::UndoneImport).await
        };
        self.gateway.admit(Operation::DeleteUserEvents, work)
    }

    /// Returns those of a user's `event_ids` whose events only the imports of one source have stored.
    async fn select_from_one_source(self, user_id: &UserId, event_ids: &[EventId]) -> Result<Vec<EventId>> {
        let deadline = self.gateway.write_deadline();
        let users = UserAccess::new(self.gateway);
        let shards = ClusterUserShards::new(self.gateway, deadline);
        let mut ids = self.gateway.id_translator();
        let user_id = ids.identify_user(user_id.as_str())?;
        let account = users.read_user(&user_id, deadline).await?.and_then(|user| user.merged_into);

        let mut named_by_stored_id = BTreeMap::new();
        for event_id in event_ids {
            let mut stored_id = ids.pseudonymize_event_id(event_id.as_str())?;
            if account.is_some() {
                stored_id = shards.moved_event_id(&user_id, &stored_id)?;
            }
            named_by_stored_id.insert(stored_id, event_id);
        }

        let owner = account.unwrap_or(user_id);
        let collection = self.gateway.collection();
        let mut selected = Vec::new();
        let mut after = None;
        loop {
            let (events, next) = users.read_events(&owner, after, MAX_BATCH_SIZE as u32, deadline).await?;
            for event in events.iter().filter(|event| has_one_source(event, &collection.imports)) {
                selected.extend(named_by_stored_id.remove(&event.event_id).cloned());
            }
            if next.is_none() || named_by_stored_id.is_empty() {
                return Ok(selected);
            }
            after = next;
        }
    }

    /// This comes before a deletion, because after a failure the items of deleted events could not be found.
    async fn release_stubs(self, item_ids: Vec<ItemId>) -> Result<()> {
        let write = |shard, item_ids| self.release_stubs_in_shard(shard, item_ids);
        self.gateway.write_in_proposals(Keyspace::Items, item_ids, ItemId::as_str, write).await.map(drop)
    }

    async fn release_stubs_in_shard(self, shard: ShardId, item_ids: Vec<ItemId>) -> Result<WrittenProposal<()>> {
        let command = ItemCommand::ReleaseStubs { item_ids };
        ItemAccess::new(self.gateway).write_items_idempotently(shard, command, self.gateway.write_deadline()).await?;
        Ok(WrittenProposal::whole(()))
    }

    async fn delete_events_admitted(
        self,
        user_id: UserId,
        mut events: EventSelector,
        reason: DeletionReason,
    ) -> Result<u64> {
        let mut ids = self.gateway.id_translator();
        let user_id = ids.identify_user(user_id.as_str())?;
        if let EventSelector::Ids(event_ids) = &mut events {
            batch::check_size("event_ids", event_ids.len())?;
            for event_id in event_ids {
                *event_id = ids.pseudonymize_event_id(event_id.as_str())?;
            }
        }
        match self.delete_stored_events(user_id, events, reason).await? {
            0 => Err(Error::new(ErrorKind::NotFound, "the user has no such event")),
            count => Ok(count),
        }
    }

    /// Deletes events that are named by their stored ids, in the account if the user is an alias.
    async fn delete_stored_events(self, user_id: UserId, events: EventSelector, reason: DeletionReason) -> Result<u64> {
        let shards = ClusterUserShards::new(self.gateway, self.gateway.write_deadline());
        let command_for = |target: &UserId| {
            // A visitor's events have different ids in the account.
            let events = match &events {
                EventSelector::Ids(ids) if *target != user_id => {
                    EventSelector::Ids(ids.iter().map(|id| shards.moved_event_id(&user_id, id)).collect::<Result<_>>()?)
                }
                events => events.clone(),
            };
            Ok(UserCommand::DeleteEvents { user_id: target.clone(), events, reason: Some(reason) })
        };
        match protocol::write_to_person(&shards, &user_id, &command_for).await?.outcome {
            UserOutcome::Deleted(count) => Ok(count),
            _ => Err(missing_count_error()),
        }
    }
}

fn missing_count_error() -> Error {
    Error::new(ErrorKind::Internal, "a shard did not report how many events it deleted")
}

/// Returns true if an import has stored the event, and all imports that have it and are not undone read the same files.
/// Those that are too old to be listed count as one further source.
fn has_one_source(event: &Event, imports: &BTreeMap<u32, ImportEntry>) -> bool {
    let mut sources = BTreeSet::new();
    for entry in event.imports().map(|number| imports.get(&number)) {
        if entry.is_none_or(|entry| entry.undone_ms.is_none()) {
            sources.insert(entry.map(|entry| &entry.source));
        }
    }
    event.import.is_some() && sources.len() <= 1
}
