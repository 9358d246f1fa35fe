//! The domain types that all of Docent's crates share: users, items, events, shards, models and so on.
//!
//! This crate holds only data, with no I/O, clocks or async code. The constructors of ids validate their input, so no
//! other code needs to check an id again.
//!
//! | module | contents |
//! |---|---|
//! | [`id`] | external ids (user, item, event) and internal ids (node, replica, cluster) |
//! | [`event`], [`user`], [`item`] | the data that clients store |
//! | [`opt_out_periods`] | the times at which a person had opted out of collection |
//! | [`product`] | products, whose variants are items |
//! | [`variant_fit`] | how well a variant fits a page, a cart or a customer |
//! | [`event_record`], [`event_block`] | borrowed events, and the blocks in which they are stored |
//! | [`append`] | the commands that store events and fold them into blocks |
//! | [`event_source`] | where an event came from |
//! | [`packed_impressions`] | the ids of impressions |
//! | [`order`] | one reading of an order |
//! | [`line_marks`] | what readings and the settlement note on an order's events |
//! | [`order_line`] | what an event says about its order |
//! | [`order_owner`] | the search for the users who have an order |
//! | [`pseudonym`] | the text forms of the pseudonyms that replace user, session and event ids |
//! | [`schema`] | the meaning of event types, and the types of attributes |
//! | [`retention`] | retention periods of events, and the progress of their deletion |
//! | [`user_export`] | the export of everything about one person |
//! | [`user_vector`] | user vectors that were computed elsewhere |
//! | [`ancillary`] | postage, bags and fees, which lists leave out |
//! | [`currency`] | the currency of a purchase, and exchange rates |
//! | [`checkout`] | whether a `checkout` is a sale |
//! | [`guest`] | user ids that stand for no single person |
//! | [`goal`] | the outcome at which lists aim |
//! | [`job_choices`] | what a training job has decided from its data |
//! | [`anonymity`] | the minimum number of users behind what lists reveal |
//! | [`personal_data`] | the attributes and the context that identify people |
//! | [`query`], [`context`] | recommendation requests and responses |
//! | [`comparison`] | offline comparisons of candidates, and their reports |
//! | [`ranker_examples`] | the export of the ranker's training examples |
//! | [`reason`] | the main reason for an item's place in a list |
//! | [`list_kind`], [`history_list`], [`value_list`] | the kinds of list that a request can name, and their fields |
//! | [`request_options`] | the table of the options that requests and scenarios can set |
//! | [`results`] | the counts of what lists have earned |
//! | [`rules`] | business rules: filters, boosts, pins, reserves, caps and scenarios |
//! | [`click_model`] | the features and weights by which lists learn from what was shown |
//! | [`recommendation_store`] | stored recommendations and the events that followed them |
//! | [`clicked_lists`] | the lists from which a user chose their likes, as training reads them |
//! | [`experiment`] | experiments, the enrollment of users, and results |
//! | [`audience`] | the limits of an item's audience |
//! | [`statistics`] | intervals and checks for online experiments |
//! | [`listing`] | pages of items, users and jobs |
//! | [`scratch`] | the interface to files that hold derived data outside of memory |
//! | [`shard`] | keyspaces, slots, shards and log positions |
//! | [`command`] | the commands of the shards' logs, and their outcomes |
//! | [`merge`] | the steps of merges and erasures that span shards |
//! | [`history_items`] | the items of a user's history that a filter names |
//! | [`import`] | the registry of imports, and the updates that they make |
//! | [`machine`] | the name of the machine on which a member runs |
//! | [`metadata`] | the state that the coordinators replicate: members, shard map, models and jobs |
//! | [`api_key`] | API keys and their roles |
//! | [`admission`] | join tokens, certificates and removed nodes |
//! | [`upgrade`] | the members' binaries, and the format in which the cluster writes |
//! | [`cluster_time`] | the time by which a cluster deletes |
//! | [`collection`] | the independent catalogs of a cluster |
//! | [`placement`] | replica moves and placement changes |
//! | [`split`] | shard splits |
//! | [`purge`] | purges of deleted personal data, and the receipts of erasures |
//! | [`backup`] | the pages of backups, and the list of erasures and opt-outs |
//! | [`burst`] | established ids, and bursts of feedback from new ones |
//! | [`arrivals`] | when events and the reports of connectors have arrived |
//! | [`health`] | problems that need an operator's attention |
//! | [`traffic`] | recent request counts and latencies |
//! | [`visit`] | the division of a user's events into visits |
//! | [`write_timing`] | the age of a write that has waited |
//! | [`training`] | the settings of a training job |
//! | [`model_import`] | item vectors and rankers that were trained elsewhere |
//! | [`text_encoder`] | sentence models, and the embeddings that they give to items |
//! | [`model_updates`] | whether the live model is being replaced, and why not |
//! | [`schedule`], [`study`] | training schedules and hyperparameter searches |
//! | [`quality`] | the quality gate that compares a new model with the live one |
//! | [`error`] | the error type that crosses process boundaries |
//! | [`codec`] | the binary encoding of records and messages |
//! | [`legacy`] | events and commands in the layouts of earlier formats |
//! | [`limits`] | the size limits that clients can reach |
//! | [`sabotage`] | the switch for planted bugs, which no ordinary build contains |

pub mod admission;
pub mod ancillary;
pub mod anonymity;
pub mod api_key;
pub mod append;
pub mod arrivals;
pub mod audience;
pub mod backup;
pub mod burst;
pub mod checkout;
pub mod click_model;
pub mod clicked_lists;
pub mod cluster_time;
pub mod codec;
pub mod collection;
pub mod command;
pub mod comparison;
pub mod connector_mark;
pub mod context;
pub mod currency;
pub mod error;
pub mod event;
pub mod event_block;
pub mod event_record;
pub mod event_source;
pub mod experiment;
pub mod goal;
pub mod guest;
pub mod health;
pub mod history_items;
pub mod history_list;
pub mod id;
pub mod import;
pub mod item;
pub mod job_choices;
pub mod legacy;
pub mod limits;
pub mod line_marks;
pub mod list_kind;
pub mod listing;
pub mod machine;
pub mod merge;
pub mod metadata;
pub mod model_import;
pub mod model_updates;
pub mod opt_out_periods;
pub mod order;
pub mod order_line;
pub mod order_owner;
pub mod packed_impressions;
pub mod personal_data;
pub mod placement;
pub mod product;
pub mod pseudonym;
pub mod purge;
pub mod quality;
pub mod query;
pub mod ranker_examples;
pub mod reason;
pub mod recommendation_store;
pub mod request_options;
pub mod results;
pub mod retention;
pub mod rules;
pub mod sabotage;
pub mod schedule;
pub mod schema;
pub mod scratch;
pub mod shard;
pub mod split;
pub mod statistics;
pub mod store_row;
pub mod study;
pub mod text_encoder;
pub mod traffic;
pub mod training;
pub mod upgrade;
pub mod user;
pub mod user_export;
pub mod user_vector;
pub mod value_list;
pub mod variant_fit;
pub mod visit;
pub mod write_timing;

pub use collection::{CollectionId, CollectionName};
pub use error::{Error, ErrorKind, Result};
pub use id::{ClusterId, EventId, ItemId, NodeId, ReplicaId, UserId};
pub use shard::{Keyspace, LogPosition, SLOTS, ShardId, Slot, SlotRange};

/// The length of an hour in milliseconds.
pub const HOUR_MS: i64 = 3_600_000;
/// The length of a day in milliseconds. Unix time has no leap seconds.
pub const DAY_MS: i64 = 86_400_000;
