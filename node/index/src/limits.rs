//! The limits on vectors and item ids that an index accepts.

/// The largest dimension of an index.
pub const MAX_DIM: usize = 4096;

/// The largest magnitude of a vector component, 2^50. A score then stays below 2^12 * 2^100 = 2^112, far from the `f32`
/// limit of 2^128. Trained factors are around 1.
pub const MAX_COMPONENT: f32 = (1u64 << 50) as f32;

/// The maximum length of an item id, in bytes.
pub(crate) const MAX_ID_BYTES: usize = 256;
