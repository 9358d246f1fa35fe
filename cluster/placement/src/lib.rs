//! Placement as pure functions: from an id to its slot and shard, the initial placement of replicas, and the fewest
//! moves that keep it balanced.
//!
//! | module | contents |
//! |---|---|
//! | [`hash`] | the slot of an id, and other hashes that must never change |
//! | [`impressions`] | the ids of the impressions in a list |
//! | `experiment_hash` | the hashes that assign users to arms and mark recommendation ids |
//! | `list_signature` | the signature by which a recommendation id proves its user and its items |
//! | [`initial`] | the shards and replicas of a new cluster |
//! | [`moves`] | the fewest replica moves after a node joins, drains or fails |
//! | [`leaders`] | the preferred leader of each shard |
//! | [`serving_groups`] | the sets of nodes that each hold a whole catalog |
//! | [`item_owners`] | the nodes that train the items of a large job |
//! | [`split`] | the halves of a slot range, and the splits that lead to a given set of shards |
//! | `origin_tag` | the scenario and the kind of list in a recommendation id |
//! | `balance` | the flow network of shards and nodes that `moves` and `leaders` solve |
//! | `flow` | minimum-cost flow |

mod balance;
mod experiment_hash;
mod flow;
pub mod hash;
pub mod impressions;
pub mod initial;
pub mod item_owners;
pub mod leaders;
mod list_signature;
pub mod moves;
mod origin_tag;
pub mod serving_groups;
pub mod split;

pub use experiment_hash::ExperimentHasher;
pub use hash::SlotHasher;
pub use list_signature::{ListSigner, list_holder, list_nonce, set_list_holder};
pub use origin_tag::OriginTag;
