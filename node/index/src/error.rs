//! Errors from building or searching an index.

use crate::limits::{MAX_COMPONENT, MAX_DIM, MAX_ID_BYTES};

/// An error from building, changing or searching an index. An operation that fails leaves the index unchanged.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum IndexError {
    #[error("the vector dimension is {dim}, but must be from 1 to {MAX_DIM}")]
    InvalidDimension { dim: usize },
    #[error("the vector has {found} components, but the index has dimension {expected}")]
    VectorLength { expected: usize, found: usize },
    /// A component is NaN, infinite, or so large that a score could overflow.
    #[error(
        "vector component {component} is {value}; finite values of at most {MAX_COMPONENT:e} in magnitude are allowed"
    )]
    InvalidComponent { component: usize, value: f32 },
    /// The source says what is wrong with the item's vector.
    #[error("item {id:?} cannot be indexed, because its vector is invalid")]
    InvalidItem { id: String, source: Box<IndexError> },
    #[error("an edge from the item with fingerprint {fingerprint:016x} cannot be indexed: {reason}")]
    InvalidNeighbour { fingerprint: u64, reason: &'static str },
    #[error("an item id has {bytes} bytes, but must have 1 to {MAX_ID_BYTES}")]
    InvalidId { bytes: usize },
    #[error("item {id:?} occurs twice, but a segment holds one row per item")]
    DuplicateId { id: String },
    #[error("{rows} rows ({id_bytes} id bytes) are too many for one segment; use more shards")]
    TooManyRows { rows: usize, id_bytes: usize },
    #[error("the filter covers {found} rows, but the segment has {expected}")]
    FilterLength { expected: usize, found: usize },
    #[error("the index overlay is full at {max} changed items (overlay_items_max); the segment must be rebuilt")]
    OverlayFull { max: usize },
    #[error("the index setting {name} is {value}, which is outside the range {range}")]
    InvalidSetting { name: &'static str, value: f64, range: &'static str },
    #[error("this CPU does not support {kernel}; use another kernel")]
    KernelMissing { kernel: &'static str },
    #[error("the search engine hnsw needs a processor with AVX2 (x86-64-v3); choose \"auto\" or \"exact\"")]
    ProcessorUnsupported,
    #[error("the search engine {engine} is not in this build; build with feature \"faiss\" or choose \"exact\"")]
    EngineMissing { engine: &'static str },
    #[error(
        "the approximate index has a recall@10 of {measured:.3}, below the minimum of {floor:.3}; \
         raise m or ef_search, or use \"exact\""
    )]
    RecallBelowFloor { measured: f64, floor: f64 },
    #[error("faiss failed in {call}: {message}")]
    Faiss { call: &'static str, message: String },
}
