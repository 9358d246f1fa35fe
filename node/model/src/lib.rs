//! Recommendation algorithms as pure functions: iALS, the graph filter, sampled softmax, a sequence model, blending,
//! learning to rank, and ranking metrics.
//!
//! Nothing here reads a clock, a file, a socket or system randomness. No result depends on the number of threads, on
//! the instruction set or on which worker computed which portion: [`kernel`] fixes the order of every `f32` sum, and
//! [`reduction_tree`] fixes the order of every `f64` sum across workers.
//!
//! | module | contents |
//! |---|---|
//! | [`settings`] | the hyperparameters of iALS and their ranges |
//! | [`half_pass`] | one half pass of iALS: refines or solves many rows against a fixed table |
//! | [`fold_in`] | a user's iALS vector at query time, and the contributions to a score |
//! | [`discriminant`] | the same for item vectors that were trained elsewhere |
//! | [`gramian`], [`init`] | Gramians and random initial rows |
//! | [`graph`] | the item-item graph filter: co-occurrence counts, edge weights and scores |
//! | [`ease`] | a regression of each item on all others, for small catalogs |
//! | [`softmax`] | sampled softmax over users' histories, trained on a parameter server |
//! | [`sequence`] | a gated linear recurrence that predicts the next item, trained like sampled softmax |
//! | [`content`], [`embedding`] | TF-IDF vectors, and external embeddings as terms |
//! | [`category_means`] | mean rows of categories, for items added after training |
//! | [`priors`] | the lift of items given a user's attributes or a request's context |
//! | [`term_priors`] | the terms that go with a user's attributes, and those that their first likes share |
//! | [`ended_searches`] | the kinds of items that their buyers do not look for again |
//! | [`blend`] | a weighted combination of several models' scores, and the search for its weights |
//! | [`ratings`] | biased matrix factorization of good and bad ratings |
//! | [`trend`] | decayed counts of likes, and how an item's recent likes compare with its earlier ones |
//! | [`ranker`] | learning to rank with a listwise loss: linear weights and boosted trees |
//! | [`tree_ensemble`] | reading and scoring the trees of LightGBM and XGBoost |
//! | [`full_ranking`], [`metrics`] | ranking all items, and recall, NDCG, hit rate, MRR and MAP |
//! | [`evaluation`] | confidence intervals, breakdowns by popularity, and catalog coverage |
//! | [`kernel`] | SIMD kernels, selected at run time: matrix products, Cholesky and conjugate gradients |
//! | [`adjacency`], [`bf16`] | sparse matrices, and rows stored as bfloat16 |
//! | [`arithmetic`], [`reduction_tree`], [`parallel`] | reproducible arithmetic, sums across workers, and threads |

pub mod adjacency;
pub mod arithmetic;
pub mod bf16;
pub mod blend;
pub mod category_means;
pub mod content;
pub mod discriminant;
pub mod ease;
pub mod embedding;
pub mod ended_searches;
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
pub mod priors;
pub mod ranker;
pub mod ratings;
pub mod reduction_tree;
pub mod sequence;
pub mod settings;
pub mod softmax;
pub mod term_priors;
pub mod tree_ensemble;
pub mod trend;

pub use adjacency::AdjacencyMatrix;
pub use fold_in::FoldInSolver;
pub use kernel::TrainingKernel;
pub use settings::IalsHyperparameters;

/// Invalid input to an algorithm.
#[derive(Debug, thiserror::Error, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum ModelError {
    /// A setting is outside its range.
    #[error("the setting {name} is out of range (allowed: {reason})")]
    InvalidSetting {
        /// The name of the setting.
        name: &'static str,
        /// A description of the valid range.
        reason: &'static str,
    },
    /// Two inputs that belong together have different sizes.
    #[error("wrong size of the {subject}: expected {expected} values, found {found}")]
    ShapeMismatch {
        /// The name of the input.
        subject: &'static str,
        /// The length that the other inputs imply.
        expected: usize,
        /// Its actual length.
        found: usize,
    },
    /// An input is out of range, unsorted, or not finite.
    #[error("invalid model input: {reason}")]
    InvalidValue {
        /// Which input is invalid, and in what way.
        reason: &'static str,
    },
    /// The caller cancelled the computation through its stop flag.
    #[error("the computation was cancelled")]
    Stopped,
    /// Some leaves of a reduction tree are missing or duplicated.
    #[error("cannot combine the partial sums of {leaves} virtual workers: some are missing or duplicated")]
    IncompleteReduction {
        /// The expected number of leaves.
        leaves: u16,
    },
}

/// Returns [`ModelError::ShapeMismatch`] unless the input named `subject` has the expected length.
pub(crate) fn check_shape(subject: &'static str, expected: usize, found: usize) -> Result<(), ModelError> {
    if expected == found { Ok(()) } else { Err(ModelError::ShapeMismatch { subject, expected, found }) }
}
