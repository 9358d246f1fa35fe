//! Registers the items that events name and the catalog lacks.

use super::{EventIngester, IndexedEvents};
use crate::routing::router::RetryPolicy;
use crate::routing::splits::WrittenProposal;
use crate::state::known_items::LocalItems;
use docent_proto::internal::shard::ShardRequest;
use docent_runtime::Deadline;
use docent_types::command::ItemCommand;
use docent_types::event::Event;
use docent_types::order_line::UNKNOWN_PRODUCT_ID;
use docent_types::{ItemId, Keyspace, Result};
use std::collections::HashSet;
use std::time::Duration;

/// Maximum time a response waits for the stubs of new items.
const MAX_STUB_CREATION_WAIT: Duration = Duration::from_secs(1);

impl EventIngester<'_> {
    /// Returns the events whose item is not in this node's cache of known items.
    pub(super) fn events_of_new_items(self, events: &IndexedEvents) -> Vec<&(usize, Event)> {
        let is_known = self.gateway.known_items().contains_each(events.iter().map(|(_, event)| &event.item_id));
        let unknown = events.iter().zip(is_known).filter_map(|(event, is_known)| (!is_known).then_some(event));
        unknown.filter(|(_, event)| event.item_id.as_str() != UNKNOWN_PRODUCT_ID).collect()
    }

    /// Marks the items of an export's events as deleted, unless they exist. An item that has events but is missing from
    /// the export was deleted in the source cluster, and counting its events would recreate it as a stub.
    pub(super) async fn create_tombstones(self, item_ids: Vec<ItemId>, deadline: Deadline) -> Result<()> {
        self.register_items(item_ids, None, deadline, |item_ids| ItemCommand::CreateTombstones { item_ids }).await
    }

    /// Creates stubs for new items, so that they can be recommended before their metadata arrives.
    ///
    /// A failure is only logged, because events must not fail when an item shard has no leader. The item then gets its
    /// stub when its events are first counted.
    pub(super) async fn create_stubs(self, item_ids: Vec<ItemId>, is_import: bool, deadline: Deadline) {
        let deadline = deadline.at_most(MAX_STUB_CREATION_WAIT);
        // An import may follow the undo of another, and only the leaders are sure to know which stubs that released.
        let local_items = if is_import { None } else { self.gateway.local_items() };
        let create_stubs = |item_ids| ItemCommand::CreateStubs { item_ids };
        if let Err(error) = self.register_items(item_ids, local_items.as_deref(), deadline, create_stubs).await {
            tracing::debug!(%error, "could not create stubs for new items; they will be created when their events are counted");
        }
    }

    /// Sends each item shard the command that `build_command` makes for its items, unless `local_items` knows them
    /// all, and caches the items as known.
    async fn register_items(
        self,
        item_ids: Vec<ItemId>,
        local_items: Option<&dyn LocalItems>,
        deadline: Deadline,
        build_command: fn(Vec<ItemId>) -> ItemCommand,
    ) -> Result<()> {
        let write = |shard, item_ids: Vec<ItemId>| async move {
            let are_known = local_items.is_some_and(|items| items.knows_all(shard, &item_ids));
            if !are_known {
                let request = ShardRequest::WriteItems { shard, command: build_command(item_ids.clone()) };
                self.gateway.router().call_leader(shard, &request, RetryPolicy::Deduplicated, deadline).await?;
            }
            self.gateway.known_items().insert(&item_ids);
            Ok(WrittenProposal::whole(()))
        };
        self.gateway
            .write_in_proposals(Keyspace::Items, without_repetitions(item_ids), ItemId::as_str, write)
            .await
            .map(drop)
    }
}

fn without_repetitions(mut item_ids: Vec<ItemId>) -> Vec<ItemId> {
    let mut seen = HashSet::with_capacity(item_ids.len());
    item_ids.retain(|item_id| seen.insert(item_id.clone()));
    item_ids
}
