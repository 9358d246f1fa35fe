//! The definition of a score and of a valid vector.
//!
//! Sharding must not change a result, so every engine, kernel and processor computes
//!
//! ```text
//! score(q, v) = (((+0.0 + q[0]*v[0]) + q[1]*v[1]) + ...) + q[dim-1]*v[dim-1]
//! ```
//!
//! in `f32`, in ascending order of components. Each product and each sum is rounded separately (IEEE 754, ties to
//! even), without fused multiply-adds, which not every processor has. Rust never fuses `a * b + c`, so any code that
//! adds in this order gives the same bits. [`crate::exact`] scores several *items* at once and keeps the order within
//! each.
//!
//! With components bounded by [`MAX_COMPONENT`] a score is always finite, and a sum that starts at +0.0 is never -0.0.
//! Scores are therefore totally ordered by `<`, and equal scores have equal bits.

use crate::error::IndexError;
use crate::limits::{MAX_COMPONENT, MAX_DIM};

/// Returns the inner product in the documented order. Every engine must match it bit for bit.
///
/// If the slices differ in length, the extra values of the longer one are ignored.
#[must_use]
pub fn dot(query: &[f32], vector: &[f32]) -> f32 {
    let dim = query.len().min(vector.len());
    let query = &query[..dim];
    let vector = &vector[..dim];
    let mut sum = 0.0f32;
    for d in 0..dim {
        sum += query[d] * vector[d];
    }
    sum
}

/// Checks that the dimension is in `1..=MAX_DIM`.
pub fn check_dim(dim: usize) -> Result<(), IndexError> {
    if (1..=MAX_DIM).contains(&dim) { Ok(()) } else { Err(IndexError::InvalidDimension { dim }) }
}

/// Checks that the vector has `dim` components, each finite and at most [`MAX_COMPONENT`] in magnitude.
pub fn check_vector(dim: usize, vector: &[f32]) -> Result<(), IndexError> {
    if vector.len() != dim {
        return Err(IndexError::VectorLength { expected: dim, found: vector.len() });
    }
    match vector.iter().position(|value| value.is_nan() || value.abs() > MAX_COMPONENT) {
        Some(component) => Err(IndexError::InvalidComponent { component, value: vector[component] }),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn products_and_sums_are_rounded_one_by_one_from_the_left() {
        // (1e8 + 1) rounds to 1e8, so the order decides: left to right gives 0, any other order 1.
        assert_eq!(dot(&[1e8, 1.0, -1e8], &[1.0, 1.0, 1.0]), 0.0);
        assert_eq!(dot(&[1e8, -1e8, 1.0], &[1.0, 1.0, 1.0]), 1.0);
        // A fused multiply-add would keep the low bits of the product.
        let x = 1.0 + f32::EPSILON;
        assert_eq!(dot(&[-1.0, x], &[x * x, x]).to_bits(), 0.0f32.to_bits());
    }

    #[test]
    fn a_score_is_never_negative_zero() {
        assert_eq!(dot(&[-1.0], &[0.0]).to_bits(), 0);
        assert_eq!(dot(&[f32::MIN_POSITIVE], &[-f32::MIN_POSITIVE]).to_bits(), 0);
        assert_eq!(dot(&[], &[]).to_bits(), 0);
    }

    #[test]
    fn the_largest_allowed_vectors_have_a_finite_score() {
        let largest = vec![MAX_COMPONENT; MAX_DIM];
        assert!(dot(&largest, &largest).is_finite());
    }

    #[test]
    fn vectors_that_could_break_the_order_of_scores_are_rejected() {
        for bad in [f32::NAN, f32::INFINITY, f32::NEG_INFINITY, MAX_COMPONENT * 2.0] {
            assert!(
                matches!(check_vector(2, &[0.0, bad]), Err(IndexError::InvalidComponent { component: 1, .. })),
                "{bad}"
            );
        }
        assert!(matches!(check_vector(2, &[0.0]), Err(IndexError::VectorLength { expected: 2, found: 1 })));
        assert!(check_vector(2, &[-MAX_COMPONENT, f32::MIN_POSITIVE]).is_ok());
        assert!(matches!(check_dim(0), Err(IndexError::InvalidDimension { dim: 0 })));
        assert!(matches!(check_dim(MAX_DIM + 1), Err(IndexError::InvalidDimension { .. })));
    }
}
