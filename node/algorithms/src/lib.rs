//! Docent's recommendation algorithms. A model is a list of channels plus a ranker.
//!
//! | module | contents |
//! |---|---|
//! | [`presets`] | the algorithms that users can train, each a list of channels |
//! | [`composite`] | the training and serving of a model with several channels |
//! | [`ranker`] | the rankers that order the channels' candidates, and their features, one file each |
//! | [`channels`] | the sources of candidates and scores, one folder each, and the query that they read |
//! | [`items`] | the items of one shard, with the metadata and the like counts that all channels share |
//! | `windows` | the counts of likes in the time windows that a schema declares |
//! | [`part`] | the file formats of models |
//! | `legacy` | the model parts of earlier releases |
//!
//! A module uses only those below it in this table.
//!
//! Serving has two steps: one node turns a user's history into an encoded query, and every item shard scores its own
//! items against that query.

pub mod channels;
pub mod composite;
pub mod items;
mod legacy;
pub mod part;
pub mod presets;
pub mod ranker;
mod windows;

use docent_serving::algorithm::ServableAlgorithm;
use docent_train::algorithm::TrainableAlgorithm;

/// An algorithm that can be both trained and served. [`presets::ALGORITHMS`] lists them.
pub trait Algorithm: TrainableAlgorithm + ServableAlgorithm {}

impl<F: TrainableAlgorithm + ServableAlgorithm> Algorithm for F {}
