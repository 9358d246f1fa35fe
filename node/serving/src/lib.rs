//! The in-memory state from which a node serves its replicas, and the searches over it. This is where items are
//! filtered, scored and ranked. The crate knows nothing of Raft, the network or any specific algorithm.
//!
//! | module | contents |
//! |---|---|
//! | [`algorithm`] | the traits that an algorithm implements in order to be served |
//! | [`item_table`] | the items of all local shards: popularity, facets, and an index for each model version |
//! | [`slot_set`] | the slots of several shards |
//! | [`index`] | a table's items under one model version |
//! | [`popularity`] | a table's items ranked by popularity |
//! | `bursts` | discounts the likes and dislikes of implausibly many new ids |
//! | `window_score` | the scores of popular and trending items within a window of time |
//! | [`shard_popularity`] | a user shard's counts of likes, updated from the users who changed |
//! | `received_counts` | the counts that an item shard has from each user shard |
//! | [`click_rates`] | the click model, which corrects personal lists by what was shown and clicked |
//! | `unliked` | the items without likes, from which exploration draws |
//! | `facets`, `tag_index`, `title_terms`, [`filter_evaluator`] | indexes of item metadata, and filter evaluation |
//! | [`titles`] | the look-up of items by the words of their titles |
//! | [`availability`] | the periods during which items may be shown |
//! | `stubs` | whether lists have the items that only events have named |
//! | [`products`] | the variants of products, and models that were trained on products |
//! | [`models`] | the model versions that this node has loaded |
//! | [`active_users`] | the state of each active user, which new events update |
//! | [`cache`], [`change_tracker`] | bounded caches of users and items, and their invalidation |
//! | `search_cache` | the results of recent model searches, for repeated requests |
//! | [`scan_pool`] | threads for scans, with priorities |
//! | [`search_batcher`] | batching of concurrent searches |

pub mod active_users;
pub mod algorithm;
pub mod availability;
mod bursts;
pub mod cache;
pub mod change_tracker;
pub mod click_rates;
mod facets;
pub mod filter_evaluator;
pub mod index;
pub mod item_table;
pub mod models;
pub mod popularity;
pub mod products;
mod received_counts;
pub mod scan_pool;
pub mod search_batcher;
mod search_cache;
pub mod shard_popularity;
pub mod slot_set;
mod store_index;
mod stubs;
mod tag_index;
mod title_terms;
pub mod titles;
mod unliked;
mod window_score;

pub use docent_rules::text_folding;
