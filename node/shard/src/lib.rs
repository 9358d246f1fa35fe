//! The replicated state machines of user shards and item shards, and the format of their records.
//!
//! The crate is pure. Applying a command to a view of the state at a log index yields a batch of writes, an outcome and
//! [`ApplyEffects`]. It reads no clock, settings or files, so replicas that apply the same log store the same bytes.
//! `docent-store` persists those bytes. The crate does not know the schema: `docent-feedback` says what events mean.
//!
//! A folder uses only those above it in this table, and `items` and `users` do not use each other.
//!
//! | module | contents |
//! |---|---|
//! | [`layout`] | the layouts of keys and records |
//! | [`state`] | the interface between the state machines and the store |
//! | [`writes`] | the checks and the bookkeeping around each write |
//! | [`events`] | the one interface to a user's events, which are single records or in blocks |
//! | [`lifecycle`] | digests, backups, restores and splits of a whole shard |
//! | [`items`] | the state machine of an item shard |
//! | [`users`] | the state machine of a user shard |
//! | [`reads`] | reads of records as they are stored, which `apply` does not need |

pub mod events;
pub mod items;
pub mod layout;
pub mod lifecycle;
pub mod reads;
pub mod state;
pub mod users;
pub mod writes;

pub use items::import::left_catalog_expiry_ms;
pub use items::state_machine::ItemShard;
pub use lifecycle::digest::ShardDigest;
pub use state::view::{InMemoryView, StateView, Transaction, WriteBatch};
pub use users::state_machine::UserShard;

use bytes::Bytes;
use docent_types::command::RestoreOutcome;
use docent_types::item::{Item, ItemState};
use docent_types::product::ProductName;
use docent_types::store_row::StoreRow;
use docent_types::{ItemId, UserId};
use std::collections::BTreeMap;

/// The changes made by one command, for caches and indexes outside the state machine. Valid once the batch is
/// committed.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ApplyEffects {
    /// Users whose profile, consent, blocks or events changed, erased ones included; sorted.
    pub users_changed: Vec<UserId>,
    /// True if nothing has happened to those users but new events, and changes of their attributes or blocks.
    pub has_only_added_events: bool,
    /// The exceptions to that: users who have also lost events to their quota. An entry is shared by many users.
    pub users_with_evictions: Vec<UserId>,
    /// Users whose events from browsers have come closer to their quota, so that the leader should trim them.
    pub users_near_quota: Vec<UserId>,
    /// A [block](docent_types::event_block) of the events that an append has added for each user, sorted by user. Users
    /// who were unknown in the committed state are left out, and so are corrections of stored events. A list has only
    /// its new impressions here.
    pub added_events: Vec<(UserId, Bytes)>,
    /// Users for whom a recommendation may have been stored or expired, in any order. That invalidates no cache.
    pub users_with_changed_lists: Vec<UserId>,
    /// The number of events that were deleted to keep users within their [quota](users::browser_quota).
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
    /// The [labels](items::deleted_labels) of those deleted items that keep any.
    pub deleted_labels: Vec<Item>,
    /// The products of those deleted items that were variants.
    pub deleted_products: BTreeMap<ItemId, ProductName>,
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
