//! Docent's recommendation algorithms. A model is a list of channels plus a ranker.
//!
//! | module | contents |
//! |---|---|
//! | [`presets`] | the algorithms that users can train, each a list of channels |
//! | [`channels`] | the sources of candidates and scores, one folder each |
//! | [`ranker`] | the rankers that order the channels' candidates, and their features, one file each |
//! | [`composite`] | the training and serving of a model with several channels |
//! | [`part`] | the file formats of models |
//! | `first_release` | the frozen layouts of 0.1.0, whose models and queries contain no names |
//!
//! Serving has two steps: one node turns a user's history into an encoded query, and every item shard scores its own
//! items against that query.

pub mod channels;
pub mod composite;
mod first_release;
pub mod part;
pub mod presets;
pub mod ranker;

use docent_serving::algorithm::ServableAlgorithm;
use docent_train::algorithm::TrainableAlgorithm;

/// An algorithm that can be both trained and served. [`presets::ALGORITHMS`] lists them.
pub trait Algorithm: TrainableAlgorithm + ServableAlgorithm {}

impl<F: TrainableAlgorithm + ServableAlgorithm> Algorithm for F {}
