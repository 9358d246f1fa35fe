//! Marks the edges that rest on a single user, so that public lists can do without them.
//!
//! The mark is a pattern in the lowest bits of the weight. It changes the weight by less than four millionths, and costs
//! no space in a model whose bytes are mostly edges. In a model that was trained without marks, one edge in 32 has the
//! pattern by chance, which only leaves that edge out of public lists.

const MARK_MASK: u32 = 0b1_1111;
/// Round numbers do not end in it.
const MARK: u32 = 0b1_0101;

/// Returns true if an edge's weight is marked as that of a pair which only one user has.
#[must_use]
pub fn is_single_user(weight: f32) -> bool {
    weight.to_bits() & MARK_MASK == MARK
}

/// Returns the nearby weight for which [`is_single_user`] returns `is_marked`.
pub(super) fn with_mark(weight: f32, is_marked: bool) -> f32 {
    if is_marked {
        return f32::from_bits(weight.to_bits() & !MARK_MASK | MARK);
    }
    f32::from_bits(weight.to_bits() - u32::from(is_single_user(weight)))
}
