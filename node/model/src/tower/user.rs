//! A user's vector at query time, and the contributions of history items to a score.
use super::Mlp;
use crate::{ModelError, TrainingKernel, softmax};

/// Computes a user's vector with the user tower. `history` holds the item-tower output (`dim` values) and confidence of
/// each positive, one entry per item. Its order must be the same everywhere for bit-identical results. An empty history
/// gives the zero vector.
///
/// # Errors
/// Fails in the same cases as [`softmax::user::vector`].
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

/// Returns the contribution of each history entry to the score of `item`. The layers are linear while the same hidden
/// units are active, so the contributions are exact for this history. They sum to the score minus the biases'
/// contribution.
///
/// # Errors
/// Fails in the same cases as [`vector`].
pub fn contributions(
    kernel: TrainingKernel,
    tower: Option<&Mlp>,
    item: &[f32],
    history: &[(&[f32], f32)],
) -> Result<Vec<f32>, ModelError> {
    let Some(tower) = tower else { return softmax::user::contributions(kernel, item, history) };
    let bag = softmax::user::vector(kernel, item.len(), history)?;
    let (direction, inverse_norm) = tower.linearize(kernel, &bag, item);
    let mut contributions = softmax::user::contributions(kernel, &direction, history)?;
    contributions.iter_mut().for_each(|contribution| *contribution *= inverse_norm);
    Ok(contributions)
}
