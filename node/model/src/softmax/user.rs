//! A user's vector at query time, and the contributions of history items to a score.
use super::normalize;
use crate::{ModelError, TrainingKernel, check_shape};

/// Returns the normalized weighted sum of a history. An empty history gives the zero vector.
///
/// `history` holds the row (`dim` values) and the confidence of each liked item, once per item. Its order affects
/// rounding, so callers sort it by slot and id to get the same bytes on every node.
///
/// # Errors
/// Returns [`ModelError::ShapeMismatch`] if a row does not have `dim` values, and [`ModelError::InvalidValue`] if a row
/// is not finite or a confidence is not positive and finite.
pub fn vector(kernel: TrainingKernel, dim: usize, history: &[(&[f32], f32)]) -> Result<Vec<f32>, ModelError> {
    Ok(direction(kernel, dim, history)?.0)
}

/// Returns the contribution `c_h y_h.y_i / |sum_h c_h y_h|` of each history entry to the score of `item`. The
/// contributions sum to the score, up to rounding.
///
/// # Errors
/// Fails in the same cases as [`vector`].
pub fn contributions(kernel: TrainingKernel, item: &[f32], history: &[(&[f32], f32)]) -> Result<Vec<f32>, ModelError> {
    let (_, inverse_norm) = direction(kernel, item.len(), history)?;
    Ok(history.iter().map(|(row, confidence)| inverse_norm * confidence * kernel.dot(item, row)).collect())
}

/// Returns the user's unit vector and the reciprocal of its norm before normalization.
fn direction(kernel: TrainingKernel, dim: usize, history: &[(&[f32], f32)]) -> Result<(Vec<f32>, f32), ModelError> {
    let mut sum = vec![0.0; dim];
    for (row, confidence) in history {
        check_shape("item row", dim, row.len())?;
        if !(confidence.is_finite() && *confidence > 0.0) || row.iter().any(|value| !value.is_finite()) {
            return Err(ModelError::InvalidValue {
                reason: "a history has a row that is not finite, or a confidence that is not above 0",
            });
        }
        kernel.add_scaled(&mut sum, *confidence, row);
    }
    let inverse_norm = normalize(kernel, &mut sum);
    Ok((sum, inverse_norm))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contributions_sum_to_the_score() {
        let kernel = TrainingKernel::detect();
        let rows: Vec<Vec<f32>> = (0..5)
            .map(|item| {
                let mut row = vec![0.0; 19];
                crate::softmax::initial_row(kernel, 3, &item.to_string(), &mut row);
                row
            })
            .collect();
        let history: Vec<(&[f32], f32)> =
            rows[..4].iter().zip([1.0, 0.5, 2.0, 1.0]).map(|(row, c)| (&row[..], c)).collect();
        let user = vector(kernel, 19, &history).unwrap();
        assert!((kernel.dot(&user, &user) - 1.0).abs() < 1e-6);
        let terms = contributions(kernel, &rows[4], &history).unwrap();
        assert!((terms.iter().sum::<f32>() - kernel.dot(&user, &rows[4])).abs() < 1e-6);
        assert_eq!(vector(kernel, 19, &[]).unwrap(), vec![0.0; 19]);
        assert!(vector(kernel, 3, &history).is_err());
        assert!(vector(kernel, 1, &[(&[1.0], 0.0)]).is_err());
        assert!(vector(kernel, 1, &[(&[f32::NAN], 1.0)]).is_err());
    }
}
