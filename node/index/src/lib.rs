//! Search over the items of a shard, filtered: the top k items by inner product, exact or by faiss HNSW, or by the neighbours of a history.
//!
//! Pure: no files, clocks, sockets or threads of its own (faiss is held to one OpenMP thread). The same rows give the same index.
//!
//! | module | what it owns |
//! |---|---|
//! | [`score`] | the one definition of a score (`dot`, its order of additions) and of a valid vector |
//! | [`bitmap`] | which positions a query may return |
//! | [`top`] | the best k, with the tie rule |
//! | [`segment`] | the seam: [`VectorSegment`], an immutable searchable set of rows |
//! | [`exact`] | the exact engine: a coarse scan with AVX2, then exact scores of what is left |
//! | `hnsw` | the approximate engine on faiss (feature `faiss`), with a recall floor |
//! | [`exclude`] | what an answer must not hold |
//! | [`subset`] | searches among some items only |
//! | [`settings`] | which engine, and its numbers |
//! | [`items`] | [`ItemIndex`]: segment + overlay + take-downs under item ids; [`NeighbourIndex`]: the same under lists of neighbours |
//! | `conformance` | the suite that every engine passes (tests and feature `testing`) |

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
#[cfg(any(test, feature = "testing", feature = "faiss"))]
mod sample;
pub mod score;
pub mod segment;
pub mod settings;
pub mod subset;
pub mod top_k;

pub use bitmap::Bitmap;
pub use error::IndexError;
pub use exact::{ExactSegment, ScanKernel};
pub use exclusions::{ExclusionSet, Exclusions};
#[cfg(feature = "faiss")]
pub use hnsw::HnswSegment;
pub use items::neighbours::{NeighbourEdge, NeighbourIndex, NeighbourScores, SourceItems};
pub use items::{ItemIndex, ScoredItem, VectorQuery};
pub use score::{MAX_COMPONENT, MAX_DIM, dot};
pub use segment::{SegmentQuery, VectorSegment};
pub use settings::{HnswSettings, IndexSettings, SearchEngineKind};
pub use subset::{ItemNumbering, ItemSubset};
pub use top_k::{SearchHit, TopK};
