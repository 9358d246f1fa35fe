//! Docent's recommendation algorithms.
//!
//! | module | algorithm |
//! |---|---|
//! | [`ials`] | matrix factorization by implicit alternating least squares |
//! | [`graph`] | an item-item graph filter, of which item-kNN is a special case |
//! | [`gradient`] | sampled softmax and two-tower models, trained with a parameter server |
//! | [`transitions`] | sequential rules: decayed counts of which item follows which |
//! | [`blend`] | a weighted combination of the graph filter, a vector model and popularity |
//! | [`hybrid`] | multi-channel retrieval (graph, transitions, iALS, content, context) with a learned ranker |
//!
//! Each module holds its algorithm's settings, the driver's and the workers' sides of training (see `docent_train`),
//! and the serving code. Serving has two steps: one node turns a user's history into an encoded query, and every item
//! shard scores its own items against that query.
//!
//! Two modules are shared: [`part`] defines the file formats, and `vectors` has the fold-in and retrieval of all models
//! that learn one vector per item.

pub mod blend;
pub mod channels;
pub mod hybrid;
pub mod part;

use docent_serving::algorithm::ServableAlgorithm;
use docent_train::algorithm::TrainableAlgorithm;

/// An algorithm that can be both trained and served. The node's `startup.rs` lists the algorithms of the binary.
pub trait Algorithm: TrainableAlgorithm + ServableAlgorithm {}

impl<F: TrainableAlgorithm + ServableAlgorithm> Algorithm for F {}
