//! The commands of the shards' replicated logs and their outcomes.
//!
//! Applying a command must be deterministic, so the proposer puts timestamps and settings into the command.

use crate::append::{AppendPolicy, EventBatch, FoldStep};
use crate::backup::{ErasureListEntry, RestoreId};
use crate::codec::{FieldSince34, FieldSince35, FieldSince36, after_namespace};
use crate::collection::StorageShare;
use crate::error::Error;
use crate::event::{Event, EventOutcome};
use crate::experiment::{Enrollment, ExperimentId};
use crate::id::{EventId, ItemId, UserId};
use crate::import::{ItemUpdate, UndoProgress, UpdateOptions, UpdateOutcome, UserUpdate};
use crate::item::{DeletedItem, Item, ItemChange, ItemState};
use crate::merge::{CopyProgress, ErasureMark, MergeLink, MergeStep};
use crate::order::{Order, OrderOutcome, RestoredOrders};
use crate::order_owner::{OrderHint, OrderHolder};
use crate::purge::ReceiptId;
use crate::recommendation_store::StoredRecommendation;
use crate::results::{ServedListBatch, UserContribution};
use crate::retention::ExpiryProgress;
use crate::shard::{Slot, SlotRange};
use crate::split::{SplitCommand, SplitCommandOutcome};
use crate::text_encoder::{EncoderId, ItemEmbedding};
use crate::user::{Consent, User, UserChange, UserProfile};
use crate::user_vector::{SkippedUserVectors, UserVectorRow};
use crate::write_timing::WriteTiming;
use serde::{Deserialize, Serialize};

/// A command of a user shard's log.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum UserCommand {
    /// [`AppendPolicy::Keep`] in [format 35](crate::legacy).
    Append {
        /// The events, in the order in which the client sent them.
        #[serde(with = "after_namespace")]
        events: Vec<Event>,
        /// The time of receipt by the proposer's clock, in milliseconds since 1970, or a constant of
        /// [`crate::legacy`].
        received_ms: i64,
    },
    /// Creates users or replaces their attributes.
    PutProfiles {
        /// The profiles to store, at most 10,000.
        #[serde(with = "after_namespace")]
        profiles: Vec<UserProfile>,
    },
    /// Sets all three consent flags, creating the user if necessary.
    SetConsent {
        #[serde(with = "after_namespace")]
        user_id: UserId,
        consent: Consent,
        /// See [`UserChange::changed_ms`].
        #[serde(with = "FieldSince36::<4>")]
        changed_ms: Option<i64>,
    },
    /// Replaces the block list, creating the user if necessary.
    SetBlocks {
        #[serde(with = "after_namespace")]
        user_id: UserId,
        /// The items to block, at most 10,000.
        blocks: Vec<ItemId>,
    },
    /// Changes some of a user's fields, creating the user if necessary.
    Change {
        #[serde(with = "after_namespace")]
        user_id: UserId,
        change: UserChange,
    },
    /// Deletes some of a user's events and removes them from all counts.
    DeleteEvents {
        #[serde(with = "after_namespace")]
        user_id: UserId,
        events: EventSelector,
        /// Without a reason, only the events are removed, and one that is sent again is a new event.
        #[serde(with = "FieldSince34::<4>")]
        reason: Option<DeletionReason>,
    },
    /// Erases all data of a user, including the event ids kept for deduplication. Only an erasure mark (a tombstone)
    /// without the user's id remains. It rejects events from before the erasure, and preserves the user's opt-outs in
    /// case the user returns.
    DeleteUser {
        #[serde(with = "after_namespace")]
        user_id: UserId,
        /// The time of the erasure by the proposer's clock, in milliseconds since 1970.
        erased_ms: i64,
        /// An erased event that is dated after this had a wrong clock. The mark then rejects it by its id alone, so
        /// that it does not also reject what the user does until that date.
        #[serde(with = "FieldSince36::<4>")]
        max_valid_time_ms: Option<i64>,
    },
    /// One step of a merge, or of the erasure of an alias.
    Merge {
        #[serde(with = "after_namespace")]
        link: MergeLink,
        step: MergeStep,
    },
    /// A write that a client sent under a visitor's id after the visitor was merged, redirected to the account. It is
    /// applied only if all the merges in `links` still exist. It can add opt-outs and blocks, but cannot remove them.
    Forwarded {
        #[serde(with = "after_namespace")]
        links: Vec<MergeLink>,
        command: Box<UserCommand>,
    },
    /// Makes every replica compute a digest of its state at this entry, so that replicas can be compared. It changes
    /// nothing.
    Digest,
    /// Restores one chunk of a backup into an empty shard.
    Restore(RestoreChunk),
    /// Completes a restore and opens the shard to other writes.
    RestoreDone(RestoreEnd),
    /// Imports users from an export. It replaces their attributes and adds their opt-outs and blocks, but removes no
    /// opt-out or block.
    ImportUsers {
        /// The users to import, at most 10,000. Their event counts are ignored.
        #[serde(with = "after_namespace")]
        users: Vec<User>,
        /// Whether users who were erased in this cluster are recreated. Otherwise they are skipped.
        restore_deleted: bool,
    },
    /// Applies the lines of a user import. It works like [`UserCommand::ImportUsers`], but keeps the attributes that a
    /// line does not mention.
    ImportUpdates {
        #[serde(with = "after_namespace")]
        updates: Vec<UserUpdate>,
        options: UpdateOptions,
    },
    /// [`AppendPolicy::FromExport`] in [format 35](crate::legacy).
    ImportEvents {
        /// The events to import. An event whose `(user, event_id)` is already stored is ignored.
        #[serde(with = "after_namespace")]
        events: Vec<Event>,
    },
    /// [`AppendPolicy::Replace`] in [format 35](crate::legacy).
    ReplaceEvents {
        /// The events, in the order in which the client sent them.
        #[serde(with = "after_namespace")]
        events: Vec<Event>,
    },
    /// Applies `command` only if the user's record still has the expected revision.
    IfRevision {
        #[serde(with = "after_namespace")]
        user_id: UserId,
        /// A hash of the record as the client saw it.
        expected_revision: u64,
        command: Box<UserCommand>,
    },
    /// Applies `command` at most once. A later copy changes nothing and returns the outcome of the first.
    Idempotent {
        /// A random number that the gateway draws once and sends with every retry.
        idempotency_key: u64,
        command: Box<UserCommand>,
        /// If set, the shard records the time of the write, and rejects a late one that a newer one has overtaken.
        #[serde(with = "FieldSince34::<3>")]
        timing: Option<WriteTiming>,
    },
    /// Stores recommendations for existing users whose consent allows it. Readers ignore duplicates.
    StoreRecommendations {
        #[serde(with = "after_namespace")]
        recommendations: Vec<(UserId, StoredRecommendation)>,
        /// The schema revision that the proposer knew.
        schema_revision: u64,
        /// True if the lists are stored only to learn from them, so that they also need the `train` consent.
        #[serde(with = "FieldSince34::<4>")]
        needs_train_consent: bool,
    },
    /// Removes these users' stored recommendations from before `before_ms`.
    ExpireRecommendations {
        #[serde(with = "after_namespace")]
        user_ids: Vec<UserId>,
        before_ms: i64,
    },
    /// Records a user's arm, unless they have one in that experiment already or may not be enrolled.
    Enroll {
        #[serde(with = "after_namespace")]
        user_id: UserId,
        enrollment: Enrollment,
    },
    /// Removes these users' enrollments in `experiments`.
    RemoveEnrollments {
        #[serde(with = "after_namespace")]
        user_ids: Vec<UserId>,
        experiments: Vec<ExperimentId>,
    },
    /// Stores the erasure marks of an export. Every user shard receives all of them.
    ImportErasures {
        #[serde(with = "after_namespace")]
        marks: Vec<ErasureMark>,
        /// The placement keys of the clusters whose hints of erased orders are imported.
        #[serde(with = "FieldSince36::<3>")]
        placement_keys: Vec<[u8; 16]>,
    },
    /// Stores erasures and opt-outs in a shard that is closed for a restore, before the records of the backup arrive.
    RestoreErasureList {
        restore: RestoreId,
        #[serde(with = "after_namespace")]
        entries: Vec<ErasureListEntry>,
    },
    /// A command of a shard split.
    Split(SplitCommand),
    /// Records that the purge with this number has begun, so that later receipts name the next one.
    MarkPurge {
        number: u64,
        /// Makes the shard tell expired data from other removed data from now on.
        #[serde(with = "FieldSince35::<2>")]
        tracks_expiry: bool,
    },
    /// Stores the receipt of an erasure that was complete at `erased_ms`. It does not name the person.
    StoreReceipt {
        #[serde(with = "after_namespace")]
        id: ReceiptId,
        erased_ms: i64,
    },
    /// Deletes those of the named events that have expired according to the pass in `progress`, and stores `progress`.
    ExpireEvents {
        #[serde(with = "after_namespace")]
        events: Vec<(UserId, Vec<EventId>)>,
        progress: ExpiryProgress,
        /// These users are removed afterwards, unless anything else is stored about them by then.
        #[serde(with = "FieldSince35::<4>")]
        empty_users: Vec<UserId>,
    },
    /// Records that a whole order is refunded although none of its purchases has arrived. `session_id` is the order.
    RefundOrder { user_id: UserId, session_id: String, timestamp_ms: i64 },
    /// Stores users' vectors for one set of imported item vectors, creating the users if necessary. Since format 34.
    PutVectors { vector_set: u64, rows: Vec<UserVectorRow> },
    /// Removes vectors, each named by its user and its vector set. Since format 34.
    RemoveVectors { vectors: Vec<(UserId, u64)> },
    /// Adds served lists to the results. It goes to the shard that owns slot 0. Since format 34.
    CountServedLists(ServedListBatch),
    /// Applies an erasure or an expiry, and adds what the deleted events contributed to the results to the totals in
    /// `slot`. The leader wraps it around all other commands. Since format 34.
    KeepResults { slot: Slot, contributions: Vec<UserContribution>, command: Box<UserCommand> },
    /// Adds hints to the directory of orders, in the slots of their keys. Since format 35.
    RegisterOrders(Vec<OrderHint>),
    /// Stores events, as far as consent and erasures allow it. Since format 36.
    AppendEvents { events: EventBatch, policy: AppendPolicy },
    /// Moves single events into blocks, which changes nothing that a reader sees. Since format 36.
    FoldEvents(FoldStep),
    /// Deletes the named events of these users, like [`UserCommand::DeleteEvents`] for an import that is undone. It
    /// skips users who are being merged or are aliases. Since format 36.
    UndoEvents { events: Vec<(UserId, Vec<EventId>)> },
    /// Settles readings into their owners' orders, one after the other. It must be idempotent, or a delayed retry could
    /// bring an old state back. Since format 36.
    WriteOrders(Vec<Order>),
    /// Corrects the results that these erased holders have left of their orders. Since format 36.
    CorrectErasedOrders(Vec<(OrderHolder, Order)>),
    /// Restores the events of `slots` that an import has replaced or removed. `undone_imports` are the other imports
    /// that are undone. The events that the import has added must be deleted afterwards. Since format 36.
    RestoreReplaced { import: u32, undone_imports: Vec<u32>, slots: SlotRange, is_dry_run: bool },
}

impl UserCommand {
    /// Returns the command inside any [`UserCommand::Idempotent`], [`UserCommand::IfRevision`] and
    /// [`UserCommand::Forwarded`].
    pub fn innermost(&self) -> &UserCommand {
        match self {
            UserCommand::Idempotent { command, .. }
            | UserCommand::IfRevision { command, .. }
            | UserCommand::Forwarded { command, .. } => command.innermost(),
            other => other,
        }
    }

    /// Returns the share of a collection's stored bytes that must have room for the command. It is `None` for whatever
    /// deletes, restricts or moves data, for what is bounded for each existing user, and for restores.
    pub fn charged_share(&self) -> Option<StorageShare> {
        let adds_data = match self.innermost() {
            UserCommand::Append { events, .. }
            | UserCommand::ImportEvents { events }
            | UserCommand::ReplaceEvents { events } => {
                if events.iter().any(Event::has_browser_mark) {
                    return Some(StorageShare::Browsers);
                }
                true
            }
            UserCommand::AppendEvents { events, .. } if !events.has_browser_events() => true,
            UserCommand::AppendEvents { .. } | UserCommand::StoreRecommendations { .. } => {
                return Some(StorageShare::Browsers);
            }
            UserCommand::PutProfiles { .. } | UserCommand::ImportUsers { .. } | UserCommand::PutVectors { .. } => true,
            UserCommand::RegisterOrders(_) | UserCommand::WriteOrders(_) => true,
            UserCommand::ImportUpdates { updates, .. } => {
                updates.iter().any(|update| !update.user.attributes.is_empty())
            }
            UserCommand::Change { change, .. } => change.attributes.values().any(Option::is_some),
            _ => false,
        };
        adds_data.then_some(StorageShare::Backend)
    }

    /// Returns true if a full collection must measure how much the command adds to block lists. It never refuses an
    /// opt-out, even together with blocks.
    pub fn may_add_blocks(&self) -> bool {
        match self.innermost() {
            UserCommand::Change { change, .. } => {
                ![change.collect, change.recommend, change.train].contains(&Some(false))
            }
            command => matches!(command, UserCommand::SetBlocks { .. } | UserCommand::ImportUpdates { .. }),
        }
    }
}

/// Why events are deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeletionReason {
    /// The events are unwanted, so repetitions of them are rejected. The time is in milliseconds since 1970.
    Unwanted {
        deleted_ms: i64,
        /// Whether the rows that the events came from are rejected under other ids too.
        #[serde(with = "FieldSince35::<2>")]
        should_mark_rows: bool,
    },
    /// Their import is undone. They may be imported again, and a user who has nothing else is removed.
    UndoneImport,
}

/// Selects some of one user's events.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EventSelector {
    /// The events with these ids, at most 10,000.
    Ids(Vec<EventId>),
    /// All events for this item.
    Item(ItemId),
}

/// The result of applying a [`UserCommand`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum UserOutcome {
    /// One outcome for each event, in order.
    Events(Vec<EventOutcome>),
    Done,
    /// The user does not exist.
    NotFound,
    /// The number of events or recommendations that a deletion or an expiry removed.
    Deleted(u64),
    /// The result of `ImportUpdates`.
    Updated(UpdateOutcome),
    /// The result of `Restore` or `RestoreDone`.
    Restore(RestoreOutcome),
    /// Nothing was done, because the shard is being restored from a backup and accepts no other writes.
    Restoring,
    /// Nothing was done, because the user would exceed a limit or a merge is not possible.
    Rejected(Error),
    /// `ImportUsers` or `PutProfiles` was applied, except to the users at these indexes of the command.
    Partial {
        /// Users who were erased and remain erased.
        erased: Vec<u32>,
        /// Users who are being merged or are aliases; see [`UserOutcome::Redirected`].
        redirected: Vec<u32>,
    },
    /// Nothing was done, because the id is being merged or is an alias. The outcome does not name the account,
    /// because shards remember outcomes even after an erasure.
    Redirected,
    /// A `Forwarded` command was not applied, because the links at these indexes no longer exist.
    LinksEnded(Vec<u32>),
    /// The result of [`MergeStep::CopyEvents`]: how many of the visitor's events the account has received so far.
    Copied(CopyProgress),
    /// `DeleteUser` erased the account, but its aliases still have to be erased.
    AliasesRemain,
    /// The result of a split command.
    Split(SplitCommandOutcome),
    /// Nothing was done, because a split has sealed or retired the shard, or has not activated it yet.
    NotServing,
    /// Nothing was done, because the write is late and a newer one has changed one of its ids.
    Superseded,
    /// `PutVectors` was applied, except to the rows at these indexes.
    VectorsStored(SkippedUserVectors<u32>),
    /// The result of `FoldEvents`. If its budget ran out, the pass has not advanced.
    Folded {
        record_count: u64,
        is_complete: bool,
    },
    /// The result of `UndoEvents`, with the indexes of the users who were skipped.
    Undone {
        event_count: u64,
        redirected: Vec<u32>,
    },
    /// The result of `WriteOrders`, for each reading.
    Orders(Vec<OrderOutcome>),
    /// The result of `RestoreReplaced`.
    Restored(RestoredOrders),
}

/// A command of an item shard's log.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ItemCommand {
    /// Creates a stub (an item without metadata) for each id that neither exists nor was deleted.
    CreateStubs {
        /// The ids of the items, at most 10,000.
        #[serde(with = "after_namespace")]
        item_ids: Vec<ItemId>,
    },
    /// Creates items or replaces their metadata. Take-downs and counts are preserved, even across a deletion.
    Put {
        /// The items to store, at most 10,000.
        #[serde(with = "after_namespace")]
        items: Vec<Item>,
    },
    /// Takes an item down or lifts its take-down.
    SetTakenDown {
        #[serde(with = "after_namespace")]
        item_id: ItemId,
        is_taken_down: bool,
        /// The time by the proposer's clock, in milliseconds since 1970. A repeated take-down keeps the first time.
        #[serde(with = "FieldSince34::<4>")]
        taken_down_ms: Option<i64>,
    },
    /// Removes an item's metadata. Events for the item are retained, and count again if `Put` recreates it.
    Delete {
        #[serde(with = "after_namespace")]
        item_id: ItemId,
        /// If set, the tombstone keeps the item's labels.
        #[serde(with = "FieldSince34::<3>")]
        keep_labels: Option<LabelRetention>,
    },
    /// Changes some fields of items, so that concurrent changes to other fields are not lost. Items that do not exist
    /// are skipped; the other changes are applied atomically.
    Change {
        /// The changes with the ids of their items, at most 10,000.
        #[serde(with = "after_namespace")]
        changes: Vec<(ItemId, ItemChange)>,
    },
    /// See [`UserCommand::Digest`].
    Digest,
    /// See [`UserCommand::Restore`].
    Restore(RestoreChunk),
    /// See [`UserCommand::RestoreDone`].
    RestoreDone(RestoreEnd),
    /// Imports items from an export. It acts like `Put` and also applies their take-downs, but never lifts one.
    Import {
        /// The items to import, at most 10,000. Their event counts are ignored.
        #[serde(with = "after_namespace")]
        items: Vec<ItemState>,
        /// Whether items that were deleted in this cluster are recreated. Otherwise they are skipped.
        restore_deleted: bool,
    },
    /// Applies the lines of an item import. Each is applied or rejected independently.
    ImportUpdates {
        /// The updates to apply, at most 10,000.
        #[serde(with = "after_namespace")]
        updates: Vec<ItemUpdate>,
        options: UpdateOptions,
        /// The import's number, under which the overwritten values are kept for `UndoImport`.
        import: Option<u32>,
        /// If true, the shard also records the values that a line confirms, and the expiry of an item that it hides.
        #[serde(with = "FieldSince34::<5>")]
        tracks_listing: bool,
        /// If true, the shard extends its index of the slots that each import has touched.
        #[serde(with = "FieldSince36::<6>")]
        indexes_slots: bool,
    },
    /// Reverts an import's changes to the items of `slots`. It may stop early, and its outcome says where.
    UndoImport {
        #[serde(with = "after_namespace")]
        import: u32,
        slots: SlotRange,
        is_dry_run: bool,
        /// See [`LabelRetention::product_attribute`].
        #[serde(with = "FieldSince36::<5>")]
        product_attribute: Option<String>,
    },
    /// Marks items as deleted, unless they exist.
    CreateTombstones {
        /// The ids of the items, at most 10,000.
        #[serde(with = "after_namespace")]
        item_ids: Vec<ItemId>,
    },
    /// Applies `command` only if the item's record still has the expected revision.
    IfRevision {
        #[serde(with = "after_namespace")]
        item_id: ItemId,
        /// A hash of the record as the client saw it.
        expected_revision: u64,
        command: Box<ItemCommand>,
    },
    /// See [`UserCommand::Idempotent`].
    Idempotent {
        /// A random number that the gateway draws once and sends with every retry.
        idempotency_key: u64,
        command: Box<ItemCommand>,
        /// If set, the shard records the time of the write, and rejects a late one that a newer one has overtaken.
        #[serde(with = "FieldSince34::<3>")]
        timing: Option<WriteTiming>,
    },
    /// A command of a shard split.
    Split(SplitCommand),
    /// Tells the replicas that imported events of these items are being deleted. It stores nothing; the leader follows
    /// it with `RemoveStubs` for those that it then counts no events for.
    ReleaseStubs { item_ids: Vec<ItemId> },
    /// Removes those of the items that only events have created. It leaves no tombstone, so events create them again.
    RemoveStubs { item_ids: Vec<ItemId> },
    /// Stores the tombstones of an export, except those of items that exist. Since format 36.
    ImportTombstones { items: Vec<DeletedItem> },
    /// Stores the take-downs of an erasure list in a shard that is closed for a restore, before the records of the
    /// backup arrive. Since format 36.
    RestoreTakeDowns { restore: RestoreId, item_ids: Vec<ItemId> },
    /// Stores embeddings, except those of items that have changed their text or are gone. Since format 36.
    PutEmbeddings(Vec<ItemEmbedding>),
    /// Removes these items' embeddings, except those of the `kept` encoders. Since format 36.
    RemoveEmbeddings { item_ids: Vec<ItemId>, kept: Vec<EncoderId> },
}

impl ItemCommand {
    /// Returns true if a full collection must measure how much the command adds. It always accepts deletions,
    /// take-downs, restores and embeddings, which are bounded for each item.
    pub fn may_add_data(&self) -> bool {
        match self {
            ItemCommand::Idempotent { command, .. } | ItemCommand::IfRevision { command, .. } => command.may_add_data(),
            ItemCommand::Put { .. } | ItemCommand::Import { .. } | ItemCommand::Change { .. } => true,
            ItemCommand::ImportTombstones { .. } => true,
            ItemCommand::ImportUpdates { updates, .. } => {
                updates.iter().any(|update| !update.take_down || update.change != ItemChange::default())
            }
            _ => false,
        }
    }
}

/// Asks a deletion to keep an item's *labels*, by which it goes on describing the taste of the users who liked it: its
/// categories and short attributes, but no title or description.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LabelRetention {
    /// The time by the proposer's clock, in milliseconds since 1970.
    pub deleted_ms: i64,
    /// The attributes that must not be kept, because they name a user.
    pub dropped_attributes: Vec<String>,
    /// The attribute that names the item's product. The tombstone keeps its value, however many labels there are.
    #[serde(with = "FieldSince36::<3>")]
    pub product_attribute: Option<String>,
}

/// The result of applying an [`ItemCommand`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ItemOutcome {
    Done,
    /// There is no such item; nothing was done.
    NotFound,
    /// The result of `Restore` or `RestoreDone`.
    Restore(RestoreOutcome),
    /// Nothing was done, because the shard is being restored from a backup and accepts no other writes.
    Restoring,
    /// `Import` or `Change` was applied, except to the items at these indexes, which are deleted or do not exist.
    Skipped(Vec<u32>),
    /// `Change` or `IfRevision` was not applied, because the item at this index would be invalid or has another
    /// revision.
    Rejected(u32, Error),
    /// The result of `ImportUpdates`.
    Updated(UpdateOutcome),
    /// The result of `UndoImport`.
    Undone(UndoProgress),
    /// The result of a split command.
    Split(SplitCommandOutcome),
    /// See [`UserOutcome::NotServing`].
    NotServing,
    /// See [`UserOutcome::Superseded`].
    Superseded,
}

/// The [`Error::field`] of a conditional write that failed because the object had changed.
pub const IF_MATCH: &str = "if-match";

/// Returns the error for a conditional write whose object has a different revision.
pub fn revision_mismatch_error() -> Error {
    let message = "the user or item has changed since the given revision; read it again and retry";
    Error { field: Some(IF_MATCH.to_owned()), ..Error::new(crate::ErrorKind::Conflict, message) }
}

/// A batch of records from a shard's backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreChunk {
    pub backup: RestoreId,
    /// The chunk's number, counted from 0. Chunks must arrive in order, and one that was already applied has no effect.
    pub chunk_number: u64,
    /// Records in key order, framed by `docent-shard`: at most 1 MiB, or a single larger record. The first chunk is
    /// empty and only closes the shard to other writes.
    #[serde(with = "crate::codec::byte_string")]
    pub records: Vec<u8>,
    /// Set if the leader has removed the records of erased users, which the backup's digest still covers.
    pub unfiltered: Option<UnfilteredDigest>,
}

/// The content digest of a backup up to the end of a chunk, including the records that are not restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnfilteredDigest {
    pub record_count: u64,
    pub content_digest: [u8; 32],
}

/// The expected state of a shard after all chunks are restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreEnd {
    pub backup: RestoreId,
    /// The number of chunks.
    pub chunk_count: u64,
    /// An upper bound on the sequence numbers of the restored records. Later writes get higher ones.
    pub max_sequence: u64,
    /// The expected number of records that the content digest covers.
    pub record_count: u64,
    /// The digest of the content.
    pub content_digest: [u8; 32],
}

/// The result of one restore step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestoreOutcome {
    /// The chunk was applied, now or earlier. The shard expects this chunk number next.
    NextChunk(u64),
    /// The shard is completely restored, by this step or an earlier one.
    Complete,
    /// Rejected, because the shard has records that do not come from this backup.
    NotEmpty,
    /// Rejected, because the shard is being restored from another backup.
    OtherBackup,
    /// Rejected, because the shard expects this chunk number next.
    OutOfOrder(u64),
    /// Rejected, because the record at this index of the chunk is not a valid record of this shard.
    CorruptRecord(u32),
    /// Rejected, because the restored content does not match the backup's digest. The shard stays closed.
    WrongDigest,
}
