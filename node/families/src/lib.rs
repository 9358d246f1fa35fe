//! The families of models, a folder each: settings, the driver's and the hosts' side of training, parts, a user's side and an index.
//!
//! | module | family |
//! |---|---|
//! | [`ials`] | matrix factorisation by implicit alternating least squares |
//! | [`graph`] | the item-item graph filter, item-kNN included |
//! | [`gradient`] | sampled softmax and two towers, over a parameter server |
//! | [`transitions`] | decayed transitions between items |
//! | [`blend`] | the graph filter, a model with vectors and popularity in one ranking |
//! | [`hybrid`] | graph, transitions, iALS, content and context under a learned ranker |
//!
//! Several of them share [`part`], the layouts of files, and `vectors`, everything about a row for each item.

pub mod blend;
pub mod gradient;
pub mod graph;
pub mod hybrid;
pub mod ials;
pub mod part;
pub mod transitions;
mod vectors;

use docent_serving::algorithm::ServableAlgorithm;
use docent_train::algorithm::TrainableAlgorithm;

/// A family of models: its name and settings, how it is trained, and how it is served. The node's `start.rs` lists them.
pub trait Algorithm: TrainableAlgorithm + ServableAlgorithm {}

impl<F: TrainableAlgorithm + ServableAlgorithm> Algorithm for F {}
