//! Filtered top-k search over the items of a shard: by inner product (exact, or approximate with faiss HNSW), or by the
//! graph neighbours of a history.
//!
//! The crate is pure: it uses no files, clocks, sockets or threads, and the same rows always give the same index.
//!
//! | module | contents |
//! |---|---|
//! | [`items`] | [`ItemIndex`] and [`NeighbourIndex`]: items by id, searchable while they change |
//! | [`segment`] | [`VectorSegment`], the trait that search engines implement |
//! | [`exact`] | the exact engine: a quantized SIMD scan, then exact scores for the remaining rows |
//! | `hnsw` | the approximate engine (feature `faiss`), with a recall floor |
//! | [`ivf`] | [`IvfIndex`]: inverted lists of 4-bit codes, read by faiss's fast scan, and an engine on them |
//! | [`score`] | the definition of a score and of a valid vector |
//! | [`sparse_scores`] | sums of scores for the few items that a query reaches |
//! | [`top_k`] | collecting the best k hits, and the rule for ties |
//! | [`bitmap`] | the rows that a query may return |
//! | [`exclusions`], [`subset`] | excluding items, and restricting a search to a subset |
//! | [`settings`] | the choice of engine and its parameters |
//! | [`limits`] | the largest dimension, vector component and item id |
//! | [`error`] | errors from building or searching an index |
//! | `ids`, `sample` | the packed item ids of a segment, and reproducible random numbers |
//! | `processor` | whether this processor can run faiss |
//! | `conformance` | the test suite that every engine must pass (feature `testing`) |

pub mod bitmap;
#[cfg(any(test, feature = "testing"))]
pub mod conformance;
pub mod error;
pub mod exact;
pub mod exclusions;
#[cfg(feature = "faiss")]
pub mod hnsw;
mod ids;
pub mod items;
pub mod ivf;
pub mod limits;
#[cfg(feature = "faiss")]
mod processor;
mod sample;
pub mod score;
pub mod segment;
pub mod settings;
pub mod sparse_scores;
pub mod subset;
pub mod top_k;

pub use bitmap::Bitmap;
pub use error::IndexError;
pub use exact::{ExactSegment, ScanKernel, prefetch};
pub use exclusions::{ExclusionSet, Exclusions};
#[cfg(feature = "faiss")]
pub use hnsw::HnswSegment;
pub use items::neighbours::{NeighbourIndex, NeighbourScores};
pub use items::posting_lists::{NeighbourEdge, PostingLists, ReadPostings, SourceItems};
pub use items::{ItemIndex, ScoredItem, VectorQuery};
pub use ivf::IvfIndex;
pub use limits::{MAX_COMPONENT, MAX_DIM};
pub use score::dot;
pub use segment::{SegmentQuery, VectorSegment};
pub use settings::{HnswSettings, IndexSettings, SearchEngineKind};
pub use sparse_scores::SparseScores;
pub use subset::{ItemNumbering, ItemSubset};
pub use top_k::{SearchHit, TopK};
