//! The commands of the shards' replicated logs and their outcomes.
//!
//! Everything that `apply` needs is in the command: the proposer puts clocks and settings in.

use crate::error::Error;
use crate::event::{Event, EventOutcome};
use crate::id::{EventId, ItemId, TenantId, UserId};
use crate::import::{ItemUpdate, UndoProgress, UpdateOptions, UpdateOutcome, UserUpdate};
use crate::item::{Item, ItemChange, ItemState};
use crate::merge::{CopyProgress, ErasureMark, MergeLink, MergeStep};
use crate::recommendation_store::StoredRecommendation;
use crate::shard::SlotRange;
use crate::user::{Consent, User, UserChange, UserProfile};
use serde::{Deserialize, Serialize};

/// A command of a user shard's log.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum UserCommand {
    /// Append events, each at most once per `(user, event_id)`, where the user's consent allows.
    Append {
        tenant: TenantId,
        /// In the client's order.
        events: Vec<Event>,
        /// The proposer's clock.
        received_ms: i64,
    },
    /// Create users or replace their attributes.
    PutProfiles {
        tenant: TenantId,
        /// At most 10,000.
        profiles: Vec<UserProfile>,
    },
    /// Set all three flags; creates the user.
    SetConsent { tenant: TenantId, user_id: UserId, consent: Consent },
    /// Replace the block list; creates the user.
    SetBlocks {
        tenant: TenantId,
        user_id: UserId,
        /// At most 10,000.
        blocks: Vec<ItemId>,
    },
    /// Change parts of a user; creates the user.
    Change { tenant: TenantId, user_id: UserId, change: UserChange },
    /// Take events of a user back: they are gone, and so is their part of every count. Sent again, one is a new event.
    DeleteEvents { tenant: TenantId, user_id: UserId, events: EventSelector },
    /// Erase everything of the user, the dedupe of events included. What stays is a mark without the id: events up to the erasure are refused
    /// from then on, and an opt-out holds if the user comes back.
    DeleteUser {
        tenant: TenantId,
        user_id: UserId,
        /// The proposer's clock, milliseconds since 1970.
        erased_ms: i64,
    },
    /// One step of a merge, or of the erasure of an alias.
    Merge { tenant: TenantId, link: MergeLink, step: MergeStep },
    /// A write that was made under aliases and now addresses their accounts. It is applied only if all links still
    /// exist, and it can add opt-outs and blocks but not lift them.
    Forwarded { tenant: TenantId, links: Vec<MergeLink>, command: Box<UserCommand> },
    /// Changes nothing: every replica takes a digest of its state as of this entry, for the replicas to be compared.
    Digest,
    /// A part of a backup, into an empty shard.
    Restore(RestoreChunk),
    /// The end of a backup's parts: from here on the shard is alive.
    RestoreDone(RestoreEnd),
    /// Users as an export has them. Attributes are replaced; what a user refuses there or here is refused from now on, and nothing is lifted.
    ImportUsers {
        tenant: TenantId,
        /// At most 10,000; their counts of events are left out.
        users: Vec<User>,
        /// Whether those who were erased here come back; else they are left out.
        restore_deleted: bool,
    },
    /// Lines of a user import: as [`UserCommand::ImportUsers`], but attributes that a line does not mention are kept.
    ImportUpdates { tenant: TenantId, updates: Vec<UserUpdate>, options: UpdateOptions },
    /// Events as an export has them, kept although the user's consent to collect may be off by now: it was on when they came in. Those of unknown
    /// users are `NotCollected`: an export that lacks the user was overtaken by an erasure.
    ImportEvents {
        tenant: TenantId,
        /// Each at most once per `(user, event_id)`.
        events: Vec<Event>,
    },
    /// As [`UserCommand::Append`], but an event that is there with another value is replaced: a rating that was corrected. To be sent within
    /// [`UserCommand::Idempotent`]: a late copy would bring the old value back.
    ReplaceEvents {
        tenant: TenantId,
        /// In the client's order.
        events: Vec<Event>,
    },
    /// Another command of a user, if the user's record still has this revision.
    IfRevision {
        tenant: TenantId,
        user_id: UserId,
        /// A hash of the record as the client saw it.
        expected_revision: u64,
        command: Box<UserCommand>,
    },
    /// Another command, once: a copy that comes later changes nothing and has the outcome of the first.
    Idempotent {
        /// Drawn by the gateway, the same in every copy.
        idempotency_key: u64,
        command: Box<UserCommand>,
    },
    /// Store answers of known users whose consent allows it. Readers ignore a second copy.
    StoreRecommendations {
        tenant: TenantId,
        recommendations: Vec<(UserId, StoredRecommendation)>,
        /// The schema revision that the proposer knew.
        schema_revision: u64,
    },
    /// Remove these users' stored answers from before a time.
    ExpireRecommendations { tenant: TenantId, user_ids: Vec<UserId>, before_ms: i64 },
    /// Stores the erasure marks of an export. Every user shard receives all of them.
    ImportErasures { tenant: TenantId, marks: Vec<ErasureMark> },
}

impl UserCommand {
    /// Returns the command inside any [`UserCommand::Idempotent`], [`UserCommand::IfRevision`] and [`UserCommand::Forwarded`].
    pub fn innermost(&self) -> &UserCommand {
        match self {
            UserCommand::Idempotent { command, .. }
            | UserCommand::IfRevision { command, .. }
            | UserCommand::Forwarded { command, .. } => command.innermost(),
            other => other,
        }
    }
}

/// Some events of one user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EventSelector {
    /// Those with these ids, at most 10,000.
    Ids(Vec<EventId>),
    /// All with this item.
    Item(ItemId),
}

/// The result of applying a [`UserCommand`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum UserOutcome {
    /// One outcome an event, in order.
    Events(Vec<EventOutcome>),
    Done,
    /// Nothing is kept about such a user.
    NotFound,
    /// To `DeleteEvents` and `ExpireRecommendations`: so many events or answers are gone.
    Deleted(u64),
    /// To `ImportUpdates`.
    Updated(UpdateOutcome),
    /// To `Restore` and `RestoreDone`.
    Restore(RestoreOutcome),
    /// The shard is being restored from a backup and takes no other writes; nothing was done.
    Restoring,
    /// Refused, nothing was done: the user would have more of something than one may, or a merge is not possible.
    Rejected(Error),
    /// To `ImportUsers` and `PutProfiles`: done, except for the users at these indexes of the command.
    Partial {
        /// Users who were erased and stay so.
        erased: Vec<u32>,
        /// Users to whom [`UserOutcome::Redirected`] applies.
        redirected: Vec<u32>,
    },
    /// Nothing was done, because the id is being merged or is an alias. The outcome does not name the account,
    /// because shards remember outcomes even after an erasure.
    Redirected,
    /// To `Forwarded`: nothing was done, because the links at these indexes of the command no longer exist.
    LinksEnded(Vec<u32>),
    /// To [`MergeStep::CopyEvents`]: what the account has received so far.
    Copied(CopyProgress),
    /// To `DeleteUser`: the account is erased, and its aliases have yet to be.
    AliasesRemain,
}

/// A command of an item shard's log.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ItemCommand {
    /// Create stubs for items that are not there and were not deleted; leaves others alone.
    CreateStubs {
        tenant: TenantId,
        /// At most 10,000.
        item_ids: Vec<ItemId>,
    },
    /// Create items or replace their metadata; leaves take-down and counts alone. A deleted item comes back with both.
    Put {
        tenant: TenantId,
        /// At most 10,000.
        items: Vec<Item>,
    },
    /// Take an item down, or show it again.
    SetTakenDown {
        tenant: TenantId,
        item_id: ItemId,
        /// Down or up.
        is_taken_down: bool,
    },
    /// Remove the item's metadata; only `Put` brings it back. Users' events with it stay and count again if it comes back.
    Delete { tenant: TenantId, item_id: ItemId },
    /// Change parts of items' metadata: of several at once none is lost. All or nothing, but for items that are not there.
    Change {
        tenant: TenantId,
        /// At most 10,000.
        changes: Vec<(ItemId, ItemChange)>,
    },
    /// As [`UserCommand::Digest`].
    Digest,
    /// As [`UserCommand::Restore`].
    Restore(RestoreChunk),
    /// As [`UserCommand::RestoreDone`].
    RestoreDone(RestoreEnd),
    /// Items as an export has them: `Put`, and what was taken down there is taken down here. Nothing is shown again by it.
    Import {
        tenant: TenantId,
        /// At most 10,000; their counts are left out.
        items: Vec<ItemState>,
        /// Whether those that were deleted here come back; else they are left out.
        restore_deleted: bool,
    },
    /// Lines of an item import. Each is applied or refused by itself.
    ImportUpdates {
        tenant: TenantId,
        /// At most 10,000.
        updates: Vec<ItemUpdate>,
        options: UpdateOptions,
        /// The import's number, under which the overwritten values are kept for `UndoImport`.
        import: Option<u32>,
    },
    /// Reverts an import's changes to the items of `slots`. It may stop early, and its outcome says where.
    UndoImport { tenant: TenantId, import: u32, slots: SlotRange, is_dry_run: bool },
    /// Remember items as deleted that are not there; leaves others alone.
    CreateTombstones {
        tenant: TenantId,
        /// At most 10,000.
        item_ids: Vec<ItemId>,
    },
    /// Another command of an item, if the item's record still has this revision.
    IfRevision {
        tenant: TenantId,
        item_id: ItemId,
        /// A hash of the record as the client saw it.
        expected_revision: u64,
        command: Box<ItemCommand>,
    },
    /// As [`UserCommand::Idempotent`].
    Idempotent {
        /// Drawn by the gateway, the same in every copy.
        idempotency_key: u64,
        command: Box<ItemCommand>,
    },
}

/// The result of applying an [`ItemCommand`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ItemOutcome {
    Done,
    /// There is no such item; nothing was done.
    NotFound,
    /// To `Restore` and `RestoreDone`.
    Restore(RestoreOutcome),
    /// The shard is being restored from a backup and takes no other writes; nothing was done.
    Restoring,
    /// To `Import` and `Change`: done, but for the items at these places, which were deleted or are not there.
    Skipped(Vec<u32>),
    /// To `Change` and `IfRevision`: nothing was done, because the item at this place would not be valid, or was changed before.
    Rejected(u32, Error),
    /// To `ImportUpdates`.
    Updated(UpdateOutcome),
    /// To `UndoImport`.
    Undone(UndoProgress),
}

/// The field of the error of a guarded write whose object was changed.
pub const IF_MATCH: &str = "if-match";

/// The error of a guarded write whose object has another revision.
pub fn revision_mismatch_error() -> Error {
    let message = "it has changed since this revision: read it again";
    Error { field: Some(IF_MATCH.to_owned()), ..Error::new(crate::ErrorKind::Conflict, message) }
}

/// Names a backup: the first bytes of its manifest's hash.
pub type BackupId = [u8; 16];

/// Records of a shard's backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreChunk {
    pub backup: BackupId,
    /// From 0, each once and in order; a part that was applied before does nothing.
    pub chunk_number: u64,
    /// Records in key order, as `docent-shard` frames them: at most 1 MiB, or one record. May be empty: the first part of a restore
    /// only closes the shard to every other write.
    pub records: Vec<u8>,
}

/// The expected state of a shard after all parts are restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreEnd {
    pub backup: BackupId,
    /// The number of parts.
    pub chunk_count: u64,
    /// The newest stamp that a restored record may have; what is written from now on is stamped above it.
    pub max_sequence: u64,
    /// Expected number of content records.
    pub record_count: u64,
    /// The digest of the content.
    pub content_digest: [u8; 32],
}

/// The result of one restore step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestoreOutcome {
    /// Applied, now or before: this part is next.
    NextChunk(u64),
    /// The shard is whole, now or before.
    Complete,
    /// Refused: the shard has records that are not of this backup.
    NotEmpty,
    /// Refused: the shard is being restored from another backup.
    OtherBackup,
    /// Refused: this part is next.
    OutOfOrder(u64),
    /// Refused: the record at this place in the part cannot be a record of this shard.
    CorruptRecord(u32),
    /// Refused: the content is not what the backup says; the shard stays closed.
    WrongDigest,
}
