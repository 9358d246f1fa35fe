//! A user's vector at read time, and what its history adds to a score.
use super::Mlp;
use crate::{ModelError, TrainingKernel, softmax};

/// Computes a user's vector with the user tower. `history` holds the item-tower output (`dim` values) and confidence of
/// each positive, one entry per item. Its order must be the same everywhere for bit-identical results. An empty history
/// gives the zero vector.
///
/// # Errors
/// [`ModelError::ShapeMismatch`] and [`ModelError::InvalidValue`] for rows and confidences that are not usable.
pub fn vector(
    kernel: TrainingKernel,
    tower: Option<&Mlp>,
    dim: usize,
    history: &[(&[f32], f32)],
) -> Result<Vec<f32>, ModelError> {
    let bag = softmax::user::vector(kernel, dim, history)?;
    match tower {
        Some(tower) if bag.iter().any(|value| *value != 0.0) => Ok(tower.apply(kernel, &bag)),
        _ => Ok(bag),
    }
}

/// The contribution of each history entry to the score of `item`. The layers are linear in the bag while the same
/// hidden units are active, so the shares are exact for this history. They sum to the score minus the biases'
/// contribution.
///
/// # Errors
/// As [`vector`].
pub fn contributions(
    kernel: TrainingKernel,
    tower: Option<&Mlp>,
    item: &[f32],
    history: &[(&[f32], f32)],
) -> Result<Vec<f32>, ModelError> {
    let Some(tower) = tower else { return softmax::user::contributions(kernel, item, history) };
    let bag = softmax::user::vector(kernel, item.len(), history)?;
    let (toward, inverse) = tower.linearize(kernel, &bag, item);
    let mut shares = softmax::user::contributions(kernel, &toward, history)?;
    shares.iter_mut().for_each(|share| *share *= inverse);
    Ok(shares)
}
