//! Adam (Kingma and Ba, ICLR 2015, algorithm 1) for the dense weights.
use crate::{ModelError, check_shape};
use serde::{Deserialize, Serialize};

/// The decay rates of the two moments. These and `EPSILON` are the paper's defaults.
const BETAS: [f32; 2] = [0.9, 0.999];
const EPSILON: f32 = 1e-8;

/// The Adam optimizer: a vector of weights with the moving averages of their gradients.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct AdamOptimizer {
    weights: Vec<f32>,
    /// For each weight, the moving averages of its gradients and of their squares.
    moments: [Vec<f32>; 2],
    /// The decay rates raised to the number of steps. They are running products, because `powf` differs between
    /// machines.
    powers: [f64; 2],
}

impl AdamOptimizer {
    /// Creates an optimizer for these weights, with all moments at zero.
    #[must_use]
    pub fn new(weights: Vec<f32>) -> Self {
        Self { moments: [vec![0.0; weights.len()], vec![0.0; weights.len()]], powers: [1.0; 2], weights }
    }

    #[must_use]
    pub fn weights(&self) -> &[f32] {
        &self.weights
    }

    /// Applies the gradient of one step. An empty gradient, which a step without users produces, changes nothing.
    ///
    /// # Errors
    /// Returns [`ModelError::ShapeMismatch`] if the gradient has the wrong length, and [`ModelError::InvalidValue`] if
    /// it is not finite.
    pub fn apply(&mut self, rate: f32, gradient: &[f64]) -> Result<(), ModelError> {
        if gradient.is_empty() {
            return Ok(());
        }
        check_shape("gradient of the dense weights", self.weights.len(), gradient.len())?;
        // Moments that were read from a checkpoint have not been validated yet.
        self.moments.iter().try_for_each(|moments| check_shape("Adam moments", self.weights.len(), moments.len()))?;
        if gradient.iter().any(|value| !(*value as f32).is_finite()) {
            return Err(ModelError::InvalidValue { reason: "the gradient of the dense weights is not finite" });
        }
        self.powers = [self.powers[0] * f64::from(BETAS[0]), self.powers[1] * f64::from(BETAS[1])];
        let [mean_correction, square_correction] = self.powers.map(|power| (1.0 / (1.0 - power)) as f32);
        let [means, squares] = &mut self.moments;
        for (((weight, mean), square), value) in self.weights.iter_mut().zip(means).zip(squares).zip(gradient) {
            let value = *value as f32;
            *mean = BETAS[0] * *mean + (1.0 - BETAS[0]) * value;
            *square = BETAS[1] * *square + (1.0 - BETAS[1]) * (value * value);
            // If the square overflows, this weight is never updated again.
            *weight -= rate * (*mean * mean_correction) / ((*square * square_correction).sqrt() + EPSILON);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_are_those_of_the_formula() {
        let mut adam = AdamOptimizer::new(vec![1.0, 2.0, 3.0]);
        adam.apply(0.1, &[4.0, -0.001, 0.0]).unwrap();
        // The first step has the length of the rate for any gradient, and a weight without a gradient is unchanged.
        for (weight, expected) in adam.weights().iter().zip([0.9, 2.1, 3.0]) {
            assert!((weight - expected).abs() < 1e-4, "{weight}");
        }
        adam.apply(0.1, &[-4.0, 0.0, 0.0]).unwrap();
        let mean = (0.9 * 0.4 - 0.4) / (1.0 - 0.81);
        let square = (0.999 * 0.016 + 0.016) / (1.0 - 0.999f32.powi(2));
        assert!((adam.weights()[0] - (0.9 - 0.1 * mean / square.sqrt())).abs() < 1e-4, "{:?}", adam.weights());
        let before = adam.clone();
        adam.apply(0.1, &[]).unwrap();
        assert_eq!(adam, before);
        assert!(adam.apply(0.1, &[0.0; 2]).is_err());
        assert!(adam.apply(0.1, &[0.0, f64::NAN, 0.0]).is_err());
    }
}
