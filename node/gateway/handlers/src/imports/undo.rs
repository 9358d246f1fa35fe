//! Undoes an import in steps, for `docent imports undo`, the console and the clients.
//!
//! The steps restore the events that the import has replaced, delete those that it has added, and then revert its
//! changes to items. The position is in the client's cursor, so any node can run the next step, and every step can be
//! repeated.

use super::ImportHandlers;
use crate::event_deleter::{EventDeleter, StoredEventIds};
use docent_api::imports::{UndoCounts, UndoImportProgress, UndoImportRequest};
use docent_api::operations::Operation;
use docent_api::text::pluralize;
use docent_gateway::Gateway;
use docent_gateway::data::export::{ShardExporter, unexpected_page_error};
use docent_gateway::data::list_cursor::ListCursorCodec;
use docent_gateway::data::users::UserAccess;
use docent_proto::internal::shard::{ExportKind, ExportPage, unexpected_shard_response};
use docent_runtime::Deadline;
use docent_types::command::{UserCommand, UserOutcome};
use docent_types::event::Event;
use docent_types::import::{ITEMS_SOURCE_PREFIX, ImportEntry};
use docent_types::limits::MAX_BATCH_SIZE;
use docent_types::upgrade::Feature;
use docent_types::{Error, ErrorKind, ItemId, Keyspace, Result, SLOTS, ShardId, Slot, SlotRange};
use futures::TryStreamExt;
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use std::collections::HashSet;
use std::time::Duration;

/// How long a step deletes events before it may end with some left.
const MIN_STEP_TIME: Duration = Duration::from_secs(5);
/// How long a step relies on having released an item. The item shards watch a released stub for ten minutes.
const MAX_RELEASE_AGE: Duration = Duration::from_secs(60);

/// The state of an undo between two requests. All slots before the given ones are done.
#[derive(Default, Serialize, Deserialize)]
struct UndoCursor {
    restored_slot: u16,
    user_slot: u16,
    item_slot: u16,
    counts: UndoCounts,
}

/// Deletes the events of one step in batches.
struct BatchDeleter<'a> {
    gateway: &'a Gateway,
    /// The events that wait for the next batch, grouped by user.
    users: Vec<StoredEventIds>,
    event_count: usize,
    /// The items of those events that are still to be released.
    item_ids: Vec<ItemId>,
    /// The items that the step has met since `seen_since`, each of which is released once.
    seen_items: HashSet<ItemId>,
    seen_since: Duration,
    /// The time that all batches have taken.
    deletion_time: Duration,
}

impl<'a> BatchDeleter<'a> {
    fn new(gateway: &'a Gateway) -> BatchDeleter<'a> {
        BatchDeleter {
            gateway,
            users: Vec::new(),
            event_count: 0,
            item_ids: Vec::new(),
            seen_items: HashSet::new(),
            seen_since: gateway.clock().monotonic(),
            deletion_time: Duration::ZERO,
        }
    }

    fn push(&mut self, event: Event) {
        if self.seen_items.insert(event.item_id.clone()) {
            self.item_ids.push(event.item_id);
        }
        match self.users.last_mut() {
            Some((user_id, event_ids)) if *user_id == event.user_id => event_ids.push(event.event_id),
            _ => self.users.push((event.user_id, vec![event.event_id])),
        }
        self.event_count += 1;
    }

    /// Deletes the waiting events, and returns how many of them were still stored.
    async fn flush(&mut self) -> Result<u64> {
        if std::mem::take(&mut self.event_count) == 0 {
            return Ok(0);
        }
        let started_at = self.gateway.clock().monotonic();
        let users = std::mem::take(&mut self.users);
        let item_ids = std::mem::take(&mut self.item_ids);
        let deleted_count = EventDeleter::new(self.gateway).undo_stored_events(users, item_ids).await?;

        let now = self.gateway.clock().monotonic();
        self.deletion_time += now.saturating_sub(started_at);
        if now.saturating_sub(self.seen_since) > MAX_RELEASE_AGE {
            self.seen_items.clear();
            self.seen_since = now;
        }
        Ok(deleted_count)
    }
}

impl<'a> ImportHandlers<'a> {
    /// Runs one step of undoing an import. The last one marks the import as undone, unless items could not be reverted.
    ///
    /// # Errors
    /// `NotFound` if there is no such import; `PermissionDenied` if it may have events that the caller may not read and
    /// delete; `Invalid` for a damaged cursor; any error from the shards or the coordinators, after which the same
    /// request can be sent again.
    pub fn undo_import(self, request: UndoImportRequest) -> BoxFuture<'a, Result<UndoImportProgress>> {
        Box::pin(async move {
            // A step scans a shard as an export does. Each of its writes is admitted by itself.
            let (progress, _permit) = self.gateway.admit_export(Operation::UndoImport, self.undo_step(request)).await?;
            Ok(progress)
        })
    }

    async fn undo_step(self, request: UndoImportRequest) -> Result<UndoImportProgress> {
        let UndoImportRequest { number, cursor, dry_run: is_dry_run } = request;
        let mut imports = self.list_imports().await?;
        let entry = find_entry(&imports, number)?;
        let has_only_items = entry.is_some_and(|entry| entry.source.starts_with(ITEMS_SOURCE_PREFIX));
        // A real undo that continued a dry run would skip what that has only counted.
        let scope = format!("{number} {is_dry_run}");
        let cursors = ListCursorCodec::new(self.gateway, Operation::UndoImport).with_scope(&scope);
        let mut cursor = match &cursor {
            Some(cursor) => cursors.decode(cursor)?,
            None => UndoCursor::default(),
        };

        let can_restore = self.gateway.newest_metadata().supports(Feature::TypedOrders);
        if cursor.restored_slot < SLOTS && cursor.user_slot == 0 && can_restore && !has_only_items {
            self.restore_events(number, &imports, is_dry_run, &mut cursor).await?;
        } else if cursor.user_slot < SLOTS && !has_only_items {
            self.undo_events(number, &imports, is_dry_run, &mut cursor).await?;
        } else if cursor.item_slot < SLOTS {
            let step = self.undo_item_import(number, cursor.item_slot.into(), is_dry_run).await?;
            cursor.item_slot = step.next_slot;
            cursor.counts.reverted_items += step.reverted;
            cursor.counts.deleted_items += step.deleted;
            cursor.counts.changed_items += step.changed_since;
            cursor.counts.expired_items += step.expired;
        } else {
            let mut notes = if has_only_items { Vec::new() } else { describe_overlapping_imports(&imports, number) };
            if entry.is_some_and(|entry| entry.finished_ms.is_none()) {
                notes.push(format!(
                    "import {number} has not finished: if it is still running, stop it and undo it again"
                ));
            }
            notes.extend(self.undo_declarations(&mut imports, number, is_dry_run).await?);
            if let Some(entry) = find_entry(&imports, number)?
                && !is_dry_run
                && cursor.counts.expired_items == 0
            {
                let undone = ImportEntry { undone_ms: Some(self.gateway.clock().now_ms()), ..entry.clone() };
                self.write_entry(undone).await.map_err(|error| {
                    let message = format!("import {number} is undone, but not yet listed as such: {}", error.message);
                    Error { message, ..error }
                })?;
            }
            return Ok(UndoImportProgress { next_cursor: None, counts: cursor.counts, notes });
        }
        Ok(UndoImportProgress { next_cursor: Some(cursors.encode(&cursor)), counts: cursor.counts, notes: Vec::new() })
    }

    /// Restores what the import has replaced or removed, from the cursor's slot on.
    async fn restore_events(
        self,
        number: u32,
        imports: &[ImportEntry],
        is_dry_run: bool,
        cursor: &mut UndoCursor,
    ) -> Result<()> {
        self.gateway.principal().authorize(Operation::ExportEvents)?;
        self.gateway.principal().check_roles(Operation::DeleteUserEvents)?;
        let undone_imports =
            Vec::from_iter(imports.iter().filter(|entry| entry.undone_ms.is_some()).map(|entry| entry.number));
        let step_end = self.gateway.clock().monotonic() + MIN_STEP_TIME;
        while cursor.restored_slot < SLOTS && self.gateway.clock().monotonic() < step_end {
            let (shard, end) = self.user_shard_at(cursor.restored_slot)?;
            let slots = SlotRange { first: cursor.restored_slot, end };
            let command = UserCommand::RestoreReplaced {
                import: number,
                undone_imports: undone_imports.clone(),
                slots,
                is_dry_run,
            };
            let progress = match UserAccess::new(self.gateway)
                .write_user_shard(shard, command, self.gateway.write_deadline())
                .await
            {
                Ok(UserOutcome::Restored(progress)) => progress,
                Err(error) if error.is_shard_retired() => continue,
                Ok(UserOutcome::Rejected(error)) | Err(error) => return Err(error),
                Ok(_) => return Err(unexpected_shard_response(shard)),
            };
            cursor.counts.restored_events += progress.event_count;
            cursor.counts.restored_orders += progress.order_count;
            cursor.restored_slot = progress.next_slot.unwrap_or(slots.end);
        }
        Ok(())
    }

    /// Returns the user shard that has a slot, and the end of its slots.
    fn user_shard_at(self, slot: u16) -> Result<(ShardId, u16)> {
        match self.gateway.metadata_view()?.collection.shard_for_slot(Keyspace::Users, Slot(slot)) {
            Some(shard) => Ok((shard.id, shard.slots.end)),
            None => Err(Error::new(ErrorKind::Unavailable, "the cluster has no user shards yet")),
        }
    }

    /// Deletes the import's events from the cursor's shard on, and advances the cursor past each shard in which none are
    /// left. An event stays if another import had it too, as [`keeps_shared_events`] decides.
    async fn undo_events(
        self,
        number: u32,
        imports: &[ImportEntry],
        is_dry_run: bool,
        cursor: &mut UndoCursor,
    ) -> Result<()> {
        self.gateway.principal().authorize(Operation::ExportEvents)?;
        let clock = self.gateway.clock();
        let step_start = clock.monotonic();
        let mut deleter = BatchDeleter::new(self.gateway);
        loop {
            let (shard, end_slot) = self.user_shard_at(cursor.user_slot)?;
            let mut kept_count = 0;
            let kind = ExportKind::Events { import: Some(number) };
            let deadline = Deadline::after(Duration::from_millis(self.gateway.settings().export_deadline_ms));
            let mut pages = ShardExporter::new(self.gateway).export_slots_of(shard, kind, None, deadline).await?;
            while let Some(page) = pages.try_next().await? {
                let ExportPage::Events(mut events) = page else { return Err(unexpected_page_error()) };
                let scanned_count = events.len();
                events.retain(|event| !event.imports().any(|other| keeps_shared_events(imports, other, number)));
                kept_count += (scanned_count - events.len()) as u64;
                if is_dry_run {
                    cursor.counts.deleted_events += events.len() as u64;
                    continue;
                }
                for event in events {
                    deleter.push(event);
                    if deleter.event_count < MAX_BATCH_SIZE {
                        continue;
                    }
                    let deleted_count = deleter.flush().await?;
                    cursor.counts.deleted_events += deleted_count;
                    // The next step scans this shard from its start again, which must not take most of the time.
                    let scan_time = clock.monotonic().saturating_sub(step_start + deleter.deletion_time);
                    if deleted_count > 0 && deleter.deletion_time >= scan_time.max(MIN_STEP_TIME) {
                        return Ok(());
                    }
                }
            }
            cursor.counts.deleted_events += deleter.flush().await?;
            cursor.counts.kept_events += kept_count;
            cursor.user_slot = end_slot;
            // Shards have mostly the same items, which another step would release again.
            if cursor.user_slot >= SLOTS || clock.monotonic().saturating_sub(step_start) >= MIN_STEP_TIME {
                return Ok(());
            }
        }
    }
}

/// Returns the entry of an import, or `None` if it is too old to be listed. Its events still carry its number then.
fn find_entry(imports: &[ImportEntry], number: u32) -> Result<Option<&ImportEntry>> {
    let entry = imports.iter().find(|entry| entry.number == number);
    let is_older_than_list = imports.first().is_some_and(|oldest| (1..oldest.number).contains(&number));
    if entry.is_none() && !is_older_than_list {
        return Err(Error::new(ErrorKind::NotFound, format!("there is no import {number}")));
    }
    Ok(entry)
}

/// Returns true if the events of import `other` stay when import `undone` is undone.
///
/// Whether an import that is too old to be listed was undone is not known. It keeps its events, except from another
/// such import, or the events that the two share could never be deleted.
fn keeps_shared_events(imports: &[ImportEntry], other: u32, undone: u32) -> bool {
    if other == undone {
        return false;
    }
    let is_too_old = |number: u32| imports.first().is_some_and(|oldest| number < oldest.number);
    match imports.iter().find(|entry| entry.number == other) {
        Some(entry) => entry.undone_ms.is_none(),
        None => !(is_too_old(other) && is_too_old(undone)),
    }
}

/// Says which other imports may share events with import `number`.
fn describe_overlapping_imports(imports: &[ImportEntry], number: u32) -> Vec<String> {
    let mut notes = Vec::new();
    if let Some(entry) = imports.iter().find(|entry| entry.number == number && entry.duplicate > 0) {
        notes.push(format!(
            "import {number} skipped {}; what was stored before it stays until its own import is undone too",
            pluralize(entry.duplicate, "duplicate")
        ));
    }
    for later in imports {
        if later.number > number && later.duplicate > 0 && later.undone_ms.is_none() {
            notes.push(format!(
                "import {} skipped {}; events that it shares with import {number} stay until it is undone too",
                later.number,
                pluralize(later.duplicate, "duplicate")
            ));
        } else if later.number > number && later.finished_ms.is_none() && later.undone_ms.is_none() {
            notes.push(format!(
                "import {} has not finished; events that it shares with import {number} stay until it is undone too",
                later.number
            ));
        }
    }
    notes
}
