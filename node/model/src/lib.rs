//! Recommendation algorithms as pure functions: iALS, the graph filter, sampled softmax, two towers, their blend, fold-in with reasons, popularity, ranking metrics.
//!
//! Nothing here reads a clock, a file, a socket or ambient randomness, and no result depends on the number of threads,
//! on the instruction set or on which host computed which part: see [`kernel`] (one order of every f32 sum) and
//! [`tree`] (one order of every f64 sum across hosts).
//!
//! | module | holds |
//! |---|---|
//! | [`settings`] | the numbers of an iALS model and their ranges |
//! | [`kernel`] | tiles, dot products, the Cholesky solve and conjugate gradients, dispatched at run time |
//! | [`rows`], [`halves`] | half a pass: refine or solve many rows against a fixed table, in f32 or in bfloat16 |
//! | [`gramian`], [`tree`] | Gramians and sums in f64, reduced over a fixed binary tree |
//! | [`graph`] | the item-item graph filter: counting, weights, scores |
//! | [`softmax`] | sampled softmax over bags of history: the core of the parameter server |
//! | [`tower`] | two towers over the same: hidden layers for items, their features and users |
//! | [`blend`] | one ranking from the scores of several models, and its weights |
//! | [`content`] | TF-IDF vectors, and their projection into the space of a model's rows |
//! | [`embedding`] | a team's own vectors as terms |
//! | [`priors`] | the lift of items under a user's attributes or a request's context |
//! | [`ranker`] | learning to rank: the listwise loss, linear weights, trees |
//! | [`init`] | first rows from (seed, id) |
//! | [`fold_in`] | one user's vector at read time, and what contributed to a score |
//! | [`rank`], [`metrics`] | full ranking and Recall, NDCG, HR, MRR, MAP |
//! | [`evaluation`] | what a measurement says beside the means: intervals, strata, use of the catalogue |
//! | [`popularity`], [`mean`] | the baseline, category means |

pub mod adjacency;
pub mod arithmetic;
pub mod bf16;
pub mod blend;
pub mod category_means;
pub mod content;
pub mod embedding;
pub mod evaluation;
pub mod fold_in;
pub mod full_ranking;
pub mod gramian;
pub mod graph;
pub mod half_pass;
pub mod init;
pub mod kernel;
pub mod metrics;
pub mod parallel;
pub mod popularity;
pub mod priors;
pub mod ranker;
pub mod reduction_tree;
pub mod settings;
pub mod softmax;
pub mod tower;

pub use adjacency::AdjacencyMatrix;
pub use fold_in::FoldInSolver;
pub use kernel::TrainingKernel;
pub use settings::IalsHyperparameters;

/// Invalid input to an algorithm.
#[derive(Debug, thiserror::Error, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum ModelError {
    /// A setting is outside its range.
    #[error("setting {name} is out of range: {reason}")]
    InvalidSetting {
        /// The setting's key.
        name: &'static str,
        /// The range it should lie in.
        reason: &'static str,
    },
    /// Two inputs that belong together have different sizes.
    #[error("shape of {subject}: expected {expected} values, found {found}")]
    ShapeMismatch {
        /// The name of the input.
        subject: &'static str,
        /// Its length as the other inputs imply it.
        expected: usize,
        found: usize,
    },
    /// A value is NaN or infinite, or a weight is not positive.
    #[error("{subject} holds a value that is not usable: weights must be finite and above 0, rows finite")]
    InvalidValue {
        /// The name of the input.
        subject: &'static str,
    },
    /// The computation was stopped by its caller's flag.
    #[error("stopped by its caller")]
    Stopped,
    /// A reduction tree lacks leaves or has some twice.
    #[error("reduction over {leaves} leaves is incomplete or has overlapping parts")]
    IncompleteReduction {
        /// Leaves the tree should have.
        leaves: u16,
    },
}

/// Checks that `found` values are `expected`.
pub(crate) fn check_shape(what: &'static str, expected: usize, found: usize) -> Result<(), ModelError> {
    if expected == found { Ok(()) } else { Err(ModelError::ShapeMismatch { subject: what, expected, found }) }
}
