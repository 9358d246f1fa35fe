//! Models with several channels: multi-channel retrieval followed by a ranker.
//! See `docs/design/models.md#channels-and-a-ranker`.
//!
//! Training has no feature code of its own, which rules out training-serving skew. Each item owner loads its share of
//! the version that was trained on the holdout split into the serving index, and the user workers replay their held-out
//! likes against the owners to produce the ranker's examples. No worker holds more of the model than its own items.
//!
//! | module | contents |
//! |---|---|
//! | `preset` | a list of channels and a kind of ranker, as an algorithm that can be trained and served |
//! | `parameters` | the global part: statistics of the catalog, the ranker and a section for each channel |
//! | `query` | building the query from a user's history and the request's context |
//! | `query_encoding` | the named sections in which a query travels between nodes |
//! | `evidence` | what the terms of a scoring plan know about a query and its candidates |
//! | `serving_model` | building queries and explaining scores, on any node |
//! | `index` | retrieval and ranking on one item shard |
//! | `similarity` | the score of similar items |
//! | `memory` | the estimate of the memory that training and serving need |
//! | `training` | the distributed training job |

mod evidence;
mod index;
mod memory;
mod parameters;
mod preset;
mod query;
mod query_encoding;
mod serving_model;
mod similarity;
mod training;

pub use parameters::{CompositeGlobal, ModelParameters};
pub use preset::CompositePreset;
pub use training::{CompositeBlob, CompositeRequest};
