//! The replicated state machines of user shards and item shards, and the format of their records.
//!
//! The crate is pure. Applying a command to a view of the state at a log index yields a batch of writes, an outcome and
//! [`ApplyEffects`]. It reads no clock, settings or files, so replicas that apply the same log store the same bytes.
//! `docent-store` persists those bytes.
//!
//! | module | contents |
//! |---|---|
//! | [`view`] | the interface to the store: [`StateView`], [`WriteBatch`], [`Transaction`], and an in-memory fake |
//! | [`shard_wide_cache`] | a copy in memory of the records that nearly every command reads |
//! | [`conformance`] | the tests that every [`StateView`] must pass |
//! | [`key`] | the layout of keys, which never changes |
//! | [`record`] | the layout of values, which is versioned |
//! | [`user`] | [`UserShard`]: writes of profiles, consent, blocks and deduplicated events |
//! | [`event_view`] | events that are read in place from an encoded command |
//! | [`event_deletion`] | the deletion of chosen events, and the marks that reject their repetitions |
//! | [`event_expiry`] | the deletion of events at the end of their retention period |
//! | [`browser_quota`] | the bound on the events that browsers can store for one user |
//! | `user_export` | reads of everything that is stored under one id |
//! | [`history`] | reads of users, histories and pages of events |
//! | [`growth`] | what records and commands add to a collection's stored bytes |
//! | `history_items` | reads of the items of a user's history that filters name |
//! | `purchases` | reads of the items that a user has bought |
//! | [`listing`] | reads of pages of items and users |
//! | [`audience`] | the users who are eligible for an item's audience |
//! | [`ingest_count`] | the number of events that a user shard has ever accepted |
//! | [`possible_blocks`] | an upper bound on a user's blocks, for when the shard has no leader |
//! | [`popularity_counts`] | counts of the users who like each item, in buckets of time |
//! | [`training`] | reads of training input |
//! | [`context_features`] | hashed features from contexts and user attributes |
//! | `feedback` | aggregation of a user's events on an item into a like or dislike |
//! | [`item`] | [`ItemShard`]: item metadata, take-downs and deletions |
//! | [`item_import`] | partial updates of items by imports, their undo log, and the rows of stores |
//! | `user_import` | partial updates of users by imports |
//! | [`user_vectors`] | the vectors that were imported for users |
//! | `conditional_write` | writes that apply only at an expected revision |
//! | `idempotency` | deduplication of retried writes |
//! | [`late_writes`] | the rejection of writes that have waited while newer ones were applied |
//! | [`merge`] | the state transitions of the protocol that merges a visitor into an account |
//! | `forwarded_writes` | writes under an alias, applied to its account |
//! | [`erasure`] | erasing users, and the marks that keep their data from coming back |
//! | [`purge`] | the marks of purges, the receipts of erasures, and the events that a leader rejects |
//! | [`digest`] | digests for comparing replicas and verifying backups |
//! | [`restore`] | reading a backup from a shard, and restoring a shard from one |
//! | [`erasure_list`] | the list of erasures and opt-outs, and its effect on a restore |
//! | [`split`] | the phases of a split, and the copying of records from a parent to its children |
//! | [`recommendation_store`] | stored recommendations and their expiry |
//! | [`exposure`] | what users were shown and clicked on, and its counts |
//! | [`fatigue`] | the items that a user keeps ignoring |
//! | [`enrollments`] | the arms of users, and the counts of experiments |
//! | [`results`] | what lists have earned, by day, scenario and item |
//! | `order_lines` | the replacement and removal of the event of an order line |
//! | `orders` | the order of a purchase or refund, and refunds that arrive before their order |
//! | `attribution` | one user's clicks, purchases and revenue in an experiment |

mod attribution;
pub mod audience;
pub mod browser_quota;
mod conditional_write;
pub mod conformance;
pub mod context_features;
pub mod deleted_labels;
pub mod digest;
pub mod enrollments;
pub mod erasure;
pub mod erasure_list;
pub mod event_deletion;
mod event_details;
pub mod event_expiry;
pub mod event_view;
pub mod exposure;
pub mod fatigue;
mod feedback;
mod forwarded_writes;
pub mod growth;
pub mod history;
mod history_items;
mod idempotency;
pub mod ingest_count;
pub mod item;
pub mod item_import;
pub mod key;
pub mod late_writes;
pub mod listing;
pub mod merge;
mod order_lines;
mod orders;
pub mod popularity_counts;
pub mod possible_blocks;
mod purchases;
pub mod purge;
pub mod recommendation_store;
pub mod record;
pub mod restore;
pub mod results;
pub mod shard_wide_cache;
pub mod split;
pub mod training;
mod training_exposure;
pub mod user;
mod user_export;
mod user_import;
pub mod user_vectors;
pub mod view;

pub use digest::ShardDigest;
pub use history::{EventInterpretation, Interaction, LikeEvent, UserHistoryView};
pub use item::ItemShard;
pub use item_import::left_catalog_expiry_ms;
pub use user::UserShard;
pub use view::{InMemoryView, StateView, Transaction, WriteBatch};

use docent_types::command::RestoreOutcome;
use docent_types::item::{Item, ItemState};
use docent_types::store_row::StoreRow;
use docent_types::{ItemId, UserId};

/// The changes made by one command, for caches and indexes outside the state machine. Valid once the batch is
/// committed.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ApplyEffects {
    /// Users whose profile, consent, blocks or events changed, erased ones included; sorted.
    pub users_changed: Vec<UserId>,
    /// True if those users have only gained events, and nothing of theirs was removed or replaced.
    pub has_only_added_events: bool,
    /// Users for whom a recommendation may have been stored or expired, in any order. That invalidates no cache.
    pub users_with_changed_lists: Vec<UserId>,
    /// The number of events that were deleted to keep users within their [quota](browser_quota).
    pub evicted_event_count: u64,
    /// The current state of items that were created or had their metadata changed.
    pub items_upserted: Vec<ItemState>,
    /// The rows of stores that were written or removed, in that order.
    pub store_rows: Vec<StoreRow>,
    /// Items that were taken down.
    pub items_taken_down: Vec<ItemId>,
    /// Items whose take-down was lifted.
    pub items_restored: Vec<ItemId>,
    pub items_deleted: Vec<ItemId>,
    /// Those deleted items that have no tombstone, so that events create them again.
    pub items_forgotten: Vec<ItemId>,
    /// Stubs that are to be removed once they have no events.
    pub stubs_released: Vec<ItemId>,
    /// The [labels](deleted_labels) of those deleted items that keep any.
    pub deleted_labels: Vec<Item>,
    /// True if a restore has just completed. Everything derived from the state must then be rebuilt.
    pub is_restored: bool,
    /// True for a split command, after which the shard may be in another phase.
    pub is_split_step: bool,
}

impl ApplyEffects {
    fn for_split_step() -> ApplyEffects {
        ApplyEffects { is_split_step: true, ..ApplyEffects::default() }
    }

    fn for_restore(outcome: RestoreOutcome) -> ApplyEffects {
        ApplyEffects { is_restored: outcome == RestoreOutcome::Complete, ..ApplyEffects::default() }
    }
}
