//! Deletes events of one user, on request or to undo their import.

use docent_api::operations::Operation;
use docent_gateway::Gateway;
use docent_gateway::data::items::ItemAccess;
use docent_gateway::data::merge::ClusterUserShards;
use docent_gateway::data::merge::protocol::{self, UserShards};
use docent_gateway::data::users::UserAccess;
use docent_gateway::routing::batch;
use docent_gateway::routing::splits::WrittenProposal;
use docent_types::command::{
    DeletionReason, EventSelector, ItemCommand, SOURCE_APPEND_FORMAT, UserCommand, UserOutcome,
};
use docent_types::event::Event;
use docent_types::import::ImportEntry;
use docent_types::limits::MAX_BATCH_SIZE;
use docent_types::{Error, ErrorKind, EventId, ItemId, Keyspace, Result, ShardId, UserId};
use futures::future::BoxFuture;
use std::collections::{BTreeMap, BTreeSet};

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
        let reason = DeletionReason::Unwanted {
            deleted_ms: self.gateway.clock().now_ms(),
            should_mark_rows: self.gateway.newest_metadata().format() >= SOURCE_APPEND_FORMAT,
        };
        self.gateway.admit(Operation::DeleteUserEvents, self.delete_events_admitted(user_id, events, reason))
    }

    /// Deletes events whose import is undone, so that they can be imported again. Those of `item_ids` that only events
    /// have created are removed a few seconds later, if they have no events left.
    ///
    /// # Errors
    /// The same as [`EventDeleter::delete_events`].
    pub fn undo_events(
        self,
        user_id: UserId,
        events: EventSelector,
        item_ids: Vec<ItemId>,
    ) -> BoxFuture<'a, Result<u64>> {
        self.gateway.admit(Operation::DeleteUserEvents, self.undo_events_admitted(user_id, events, item_ids))
    }

    /// Like [`EventDeleter::undo_events`], for a caller who has read the ids from a file and so does not know where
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
            self.undo_events_admitted(user_id, events, item_ids).await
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

    async fn undo_events_admitted(self, user_id: UserId, events: EventSelector, item_ids: Vec<ItemId>) -> Result<u64> {
        batch::check_size("undone_item_ids", item_ids.len())?;
        let write = |shard, item_ids| self.release_stubs(shard, item_ids);
        self.gateway.write_in_proposals(Keyspace::Items, item_ids, ItemId::as_str, write).await?;
        self.delete_events_admitted(user_id, events, DeletionReason::UndoneImport).await
    }

    async fn release_stubs(self, shard: ShardId, item_ids: Vec<ItemId>) -> Result<WrittenProposal<()>> {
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
        let reason = Some(reason);
        let mut ids = self.gateway.id_translator();
        let user_id = ids.identify_user(user_id.as_str())?;
        if let EventSelector::Ids(event_ids) = &mut events {
            batch::check_size("event_ids", event_ids.len())?;
            for event_id in event_ids {
                *event_id = ids.pseudonymize_event_id(event_id.as_str())?;
            }
        }
        let shards = ClusterUserShards::new(self.gateway, self.gateway.write_deadline());
        let command_for = |target: &UserId| {
            // A visitor's events have different ids in the account.
            let events = match &events {
                EventSelector::Ids(ids) if *target != user_id => {
                    EventSelector::Ids(ids.iter().map(|id| shards.moved_event_id(&user_id, id)).collect::<Result<_>>()?)
                }
                events => events.clone(),
            };
            Ok(UserCommand::DeleteEvents { user_id: target.clone(), events, reason })
        };
        match protocol::write_to_person(&shards, &user_id, &command_for).await?.outcome {
            UserOutcome::Deleted(0) => Err(Error::new(ErrorKind::NotFound, "the user has no such event")),
            UserOutcome::Deleted(count) => Ok(count),
            _ => Err(Error::new(ErrorKind::Internal, "a shard did not report how many events it deleted")),
        }
    }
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
