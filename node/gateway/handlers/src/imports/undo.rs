//! Undoes an import in steps, for clients that cannot stream its events as `docent imports undo` does.
//!
//! The steps delete the import's events shard by shard, and then revert its changes to items. The position is in the
//! client's cursor, so any node can run the next step, and every step can be repeated.

use super::ImportHandlers;
use crate::event_deleter::EventDeleter;
use docent_api::imports::{UndoCounts, UndoImportProgress, UndoImportRequest};
use docent_api::operations::Operation;
use docent_gateway::data::export::{ShardExporter, unexpected_page_error};
use docent_gateway::data::list_cursor::ListCursorCodec;
use docent_gateway::routing::concurrent::try_join_all;
use docent_proto::internal::shard::{ExportKind, ExportPage};
use docent_runtime::Deadline;
use docent_types::command::EventSelector;
use docent_types::event::Event;
use docent_types::import::ImportEntry;
use docent_types::limits::MAX_BATCH_SIZE;
use docent_types::{Error, ErrorKind, ItemId, Keyspace, Result, SLOTS, Slot};
use futures::TryStreamExt;
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::time::Duration;

/// How long a step deletes events before it may end in the middle of a shard.
const MIN_DELETION_TIME: Duration = Duration::from_secs(2);
/// The number of users whose events are deleted concurrently.
const CONCURRENT_USERS: usize = 16;

/// The state of an undo between two requests. All slots before the two given ones are done.
#[derive(Default, Serialize, Deserialize)]
struct UndoCursor {
    user_slot: u16,
    item_slot: u16,
    counts: UndoCounts,
}

impl<'a> ImportHandlers<'a> {
    /// Runs one step of undoing an import. The last one marks the import as undone, unless items could not be reverted.
    ///
    /// # Errors
    /// `NotFound` if the import is not listed; `Invalid` for a damaged cursor; any error from the shards or the
    /// coordinators, after which the same request can be sent again.
    pub fn undo_import(self, request: UndoImportRequest) -> BoxFuture<'a, Result<UndoImportProgress>> {
        Box::pin(async move {
            // A step scans a shard as an export does. Each of its writes is admitted by itself.
            let (progress, _permit) = self.gateway.admit_export(Operation::UndoImport, self.undo_step(request)).await?;
            Ok(progress)
        })
    }

    async fn undo_step(self, request: UndoImportRequest) -> Result<UndoImportProgress> {
        let number = request.number;
        let Some(entry) = self.list_imports().await?.into_iter().find(|entry| entry.number == number) else {
            return Err(Error::new(ErrorKind::NotFound, format!("import {number} is not in the list of imports")));
        };
        let cursors = ListCursorCodec::new(self.gateway, Operation::UndoImport).with_scope(&number.to_string());
        let mut cursor = match &request.cursor {
            Some(cursor) => cursors.decode(cursor)?,
            None => UndoCursor::default(),
        };

        if cursor.user_slot < SLOTS {
            self.undo_events_of_shard(number, &mut cursor).await?;
        } else if cursor.item_slot < SLOTS {
            let step = self.undo_item_import(number, cursor.item_slot.into(), false).await?;
            cursor.item_slot = step.next_slot;
            cursor.counts.reverted_items += step.reverted;
            cursor.counts.deleted_items += step.deleted;
            cursor.counts.changed_items += step.changed_since;
            cursor.counts.expired_items += step.expired;
        } else {
            if cursor.counts.expired_items == 0 {
                self.record_import(ImportEntry { undone_ms: Some(self.gateway.clock().now_ms()), ..entry }).await?;
            }
            return Ok(UndoImportProgress { next_cursor: None, counts: cursor.counts });
        }
        Ok(UndoImportProgress { next_cursor: Some(cursors.encode(&cursor)), counts: cursor.counts })
    }

    /// Deletes the import's events in the cursor's shard, and advances the cursor if none are left there.
    async fn undo_events_of_shard(self, number: u32, cursor: &mut UndoCursor) -> Result<()> {
        let view = self.gateway.metadata_view()?;
        let Some(shard) = view.collection.shard_for_slot(Keyspace::Users, Slot(cursor.user_slot)) else {
            return Err(Error::new(ErrorKind::Unavailable, "the cluster has no user shards yet"));
        };
        let kind = ExportKind::Events { import: Some(number) };
        let deadline = Deadline::after(Duration::from_millis(self.gateway.settings().export_deadline_ms));
        let mut pages = ShardExporter::new(self.gateway).export_slots_of(shard.id, kind, None, deadline).await?;
        let mut ids = self.gateway.with_pseudonyms(true).id_translator();

        let clock = self.gateway.clock();
        let step_start = clock.monotonic();
        let mut deletion_time = Duration::ZERO;
        while let Some(page) = pages.try_next().await? {
            let ExportPage::Events(events) = page else { return Err(unexpected_page_error()) };
            for batch in ids.present_events(events)?.chunks(MAX_BATCH_SIZE) {
                let batch_start = clock.monotonic();
                let deleted_count = self.undo_batch(batch).await?;
                cursor.counts.deleted_events += deleted_count;
                deletion_time += clock.monotonic().saturating_sub(batch_start);
                // The next step scans this shard from its start again, which must not take most of the time.
                let scan_time = clock.monotonic().saturating_sub(step_start + deletion_time);
                if deleted_count > 0 && deletion_time >= scan_time.max(MIN_DELETION_TIME) {
                    return Ok(());
                }
            }
        }
        cursor.user_slot = shard.slots.end;
        Ok(())
    }

    /// Deletes events that are grouped by user, and returns how many of them were still stored.
    async fn undo_batch(self, events: &[Event]) -> Result<u64> {
        let mut item_ids: BTreeSet<ItemId> = events.iter().map(|event| event.item_id.clone()).collect();
        let events_by_user: Vec<&[Event]> = events.chunk_by(|first, second| first.user_id == second.user_id).collect();
        let mut deleted_count = 0;
        for users in events_by_user.chunks(CONCURRENT_USERS) {
            let mut deletions = Vec::new();
            for events in users {
                // The first deletion names the items of the whole batch, so that each item shard gets a single write.
                deletions.push(self.undo_events_of_user(events, std::mem::take(&mut item_ids)));
            }
            deleted_count += try_join_all(deletions).await?.into_iter().sum::<u64>();
        }
        Ok(deleted_count)
    }

    async fn undo_events_of_user(self, events: &[Event], item_ids: BTreeSet<ItemId>) -> Result<u64> {
        let user_id = events[0].user_id.clone();
        let selector = EventSelector::Ids(events.iter().map(|event| event.event_id.clone()).collect());
        match EventDeleter::new(self.gateway).undo_events(user_id, selector, Vec::from_iter(item_ids)).await {
            Err(error) if error.kind == ErrorKind::NotFound => Ok(0),
            result => result,
        }
    }
}
