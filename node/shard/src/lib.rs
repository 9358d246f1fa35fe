//! The state machines of user shards and item shards, and the one codec of what they keep.
//!
//! Pure: a command, a view of the state and a log index go in, writes, an outcome and [`ApplyEffects`] come out. No clock, no
//! settings, no files; whoever applies the same log has the same bytes (`docent-store` keeps them, snapshots carry them).
//!
//! | module | owns |
//! |---|---|
//! | [`view`] | the seam to the store: [`StateView`], [`WriteBatch`], [`Transaction`], the in-memory fake |
//! | [`conformance`] | what every [`StateView`] must do |
//! | [`key`] | the layout of keys; frozen |
//! | [`record`] | the layout of values; versioned |
//! | [`user`] | [`UserShard`]: profiles, consent, blocks, events, dedupe |
//! | [`history`] | reads of a user shard: users, histories, exports |
//! | [`ingest_count`] | the number of events that a user shard has ever accepted |
//! | [`possible_blocks`] | reads of a user shard: blocks, while it has no leader |
//! | [`tally`] | reads of a user shard: how many users like each item, by day |
//! | [`training`] | reads of a user shard: the training input of many users |
//! | [`item`] | [`ItemShard`]: metadata, take-down, counters |
//! | [`item_import`] | partial updates of items by imports, and their undo log |
//! | `user_import` | partial updates of users by imports |
//! | `guard` | writes that count only while their object is as the client saw it |
//! | [`merge`] | the state transitions of the protocol that merges a visitor into an account |
//! | `forwarded` | writes under an alias, applied to its account |
//! | [`erasure`] | erasing users, and the marks that keep their data from coming back |
//! | `once` | commands that come twice and count once |
//! | [`digest`] | digests of a state, to compare replicas and backups |
//! | [`restore`] | a state out of a backup |
//! | [`served`] | the recommendation store: answers, their expiry, fatigue |
//! | `outcomes` | clicks and purchases, counted from stored answers and events |
//! | `features` | how much a user likes an item, from what the events of both say |

mod conditional_write;
pub mod conformance;
pub mod context_features;
pub mod digest;
pub mod erasure;
mod feedback;
mod forwarded_writes;
pub mod history;
mod idempotency;
pub mod ingest_count;
pub mod item;
pub mod item_import;
pub mod key;
pub mod merge;
mod outcomes;
pub mod popularity_counts;
pub mod possible_blocks;
pub mod recommendation_store;
pub mod record;
pub mod restore;
pub mod training;
pub mod user;
mod user_import;
pub mod view;

pub use digest::ShardDigest;
pub use history::{EventInterpretation, Interaction, UserHistoryView};
pub use item::ItemShard;
pub use user::UserShard;
pub use view::{InMemoryView, StateView, Transaction, WriteBatch};

use docent_types::command::RestoreOutcome;
use docent_types::item::ItemState;
use docent_types::{ItemId, TenantId, UserId};

/// The changes made by one command, for caches and indexes outside the state machine. Valid once the batch is
/// committed.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ApplyEffects {
    pub tenant: TenantId,
    /// Users whose profile, consent, blocks or events changed, erased ones included; sorted.
    pub users_changed: Vec<UserId>,
    /// Items that are new or have new metadata, as they are now.
    pub items_upserted: Vec<ItemState>,
    /// Items taken down.
    pub items_taken_down: Vec<ItemId>,
    /// Items shown again.
    pub items_restored: Vec<ItemId>,
    pub items_deleted: Vec<ItemId>,
    /// The state came out of a backup and is whole now: whatever was derived from it starts anew.
    pub is_restored: bool,
}

impl ApplyEffects {
    fn for_tenant(tenant: TenantId) -> ApplyEffects {
        ApplyEffects { tenant, ..ApplyEffects::default() }
    }

    fn for_restore(outcome: RestoreOutcome) -> ApplyEffects {
        ApplyEffects { is_restored: outcome == RestoreOutcome::Complete, ..ApplyEffects::default() }
    }
}
