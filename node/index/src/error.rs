//! Errors from building or searching an index.

use crate::score::{MAX_COMPONENT, MAX_DIM};

/// An error from building, changing or searching an index. An operation that fails leaves the index unchanged.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum IndexError {
    #[error("dimension {dim} is outside 1..={MAX_DIM}")]
    InvalidDimension { dim: usize },
    #[error("vector has {found} components where the index has {expected}")]
    VectorLength { expected: usize, found: usize },
    /// A component is NaN, infinite, or so large that a score could overflow.
    #[error(
        "vector component {component} is {value}; finite values of at most {MAX_COMPONENT:e} in magnitude are allowed"
    )]
    InvalidComponent { component: usize, value: f32 },
    /// The source says what is wrong with the item's vector.
    #[error("item {id:?} cannot be indexed")]
    InvalidItem { id: String, source: Box<IndexError> },
    #[error("the weight of source {fingerprint:016x} for an item cannot be indexed: {reason}")]
    InvalidNeighbour { fingerprint: u64, reason: &'static str },
    #[error("item id has {bytes} bytes, outside 1..={}", crate::ids::MAX_ID_BYTES)]
    InvalidId { bytes: usize },
    #[error("item {id:?} is given twice; a segment holds one row per item")]
    DuplicateId { id: String },
    #[error("{rows} rows ({id_bytes} id bytes) are too many for one segment; use more shards")]
    TooManyRows { rows: usize, id_bytes: usize },
    #[error("filter covers {found} rows, but the segment has {expected}")]
    FilterLength { expected: usize, found: usize },
    #[error("overlay already holds {max} items (overlay_items_max); rebuild the segment")]
    OverlayFull { max: usize },
    #[error("setting {name} is {value}, outside {range}")]
    InvalidSetting { name: &'static str, value: f64, range: &'static str },
    #[error("this processor has no {kernel}; use another kernel")]
    KernelMissing { kernel: &'static str },
    #[error("engine {engine} is not in this build; build with feature \"faiss\" or choose \"exact\"")]
    EngineMissing { engine: &'static str },
    #[error(
        "approximate index has recall@10 {measured:.3}, below its floor {floor:.3}; raise m or ef_search, or use \"exact\""
    )]
    RecallBelowFloor { measured: f64, floor: f64 },
    #[error("faiss failed in {call}: {message}")]
    Faiss { call: &'static str, message: String },
}
