//! The vocabulary of Docent: what every crate means by a user, an item, an event, a slot, a shard, a version.
//!
//! Pure data: no I/O, no clocks, no async. Constructors validate, so that a value of these types is always within
//! the limits that the documentation states; nothing downstream checks an id again.
//!
//! | module | owns |
//! |---|---|
//! | [`id`] | external ids (tenant, user, item, event), internal ids (node, replica, cluster) |
//! | [`shard`] | keyspaces, slots, shards, log positions |
//! | [`event`] | events and their limits |
//! | [`user`] | profiles, consent, blocks |
//! | [`item`] | item metadata |
//! | [`catalog`] | what the coordinator replicates: members, shard map, model registry, jobs |
//! | [`training`] | settings of a training job, family by family |
//! | [`import`] | the register of imports |
//! | [`schema`] | what events mean |
//! | [`schedule`] | training that begins by itself |
//! | [`study`] | search for settings |
//! | [`quality`] | how model versions compare |
//! | [`query`] | queries and answers: coverage, scored items, reasons |
//! | [`steering`] | filters, boosts, pins, caps and scenarios as clients state them |
//! | [`health`] | what a person should look after |
//! | [`placement`] | how replicas come and go |
//! | [`command`] | the commands of the shards' logs |
//! | [`error`] | the one error that crosses process boundaries |
//! | [`codec`] | version byte + postcard, for records and messages |
//! | [`limits`] | every size limit a client can meet |
//! | [`merge`] | the steps of merges and of erasures that span shards |
//! | [`served`] | stored answers, and the events that followed them |
//! | [`outcomes`] | clicks and purchases per shown item, with intervals |
//! | [`sabotage`] | known bugs for the proof of the checkers; absent from every ordinary build |

pub mod codec;
pub mod command;
pub mod context;
pub mod error;
pub mod event;
pub mod health;
pub mod id;
pub mod import;
pub mod item;
pub mod limits;
pub mod merge;
pub mod metadata;
pub mod outcomes;
pub mod placement;
pub mod quality;
pub mod query;
pub mod recommendation_store;
pub mod rules;
pub mod sabotage;
pub mod schedule;
pub mod schema;
pub mod shard;
pub mod study;
pub mod training;
pub mod user;

pub use error::{Error, ErrorKind, Result};
pub use id::{ClusterId, EventId, ItemId, NodeId, ReplicaId, TenantId, UserId};
pub use shard::{Keyspace, LogPosition, SLOTS, ShardId, Slot, SlotRange};
