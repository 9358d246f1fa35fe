//! The hyperparameters of iALS.
use crate::{ModelError, arithmetic::power};
use serde::{Deserialize, Serialize};

/// The largest dimension of a model, which bounds every buffer whose size depends on it.
pub const MAX_DIM: u16 = 512;

/// The hyperparameters of iALS, in the formulation of Rendle, Krichene, Zhang, Koren, "Revisiting the Performance of
/// iALS on Item Recommendation Benchmarks" (RecSys 2022), eq. 1-4, which builds on Hu, Koren, Volinsky (ICDM 2008):
///
/// ```text
/// L = sum_{(u,i) in S} c_ui (1 - x_u.y_i)^2 + alpha0 sum_{all u,i} (x_u.y_i)^2
///     + sum_u reg_u |x_u|^2 + sum_i reg_i |y_i|^2
/// ```
///
/// The unobserved weight alpha0 counts for *all* pairs, observed ones included, so the weight of an observed pair is
/// `c_ui + alpha0` and its optimum lies at `c/(c + alpha0)`. A row solves
/// `(alpha0 G + sum_i c_ui y_i y_i^T + reg_u I) x_u = sum_i c_ui y_i` with `reg_u = reg (|I_u| + alpha0 |I|)^nu`.
///
/// With popularity weighting, `alpha0 w_i` replaces alpha0 for the pairs of item i and in `reg_i` (see
/// [`popularity_weight`]).
///
/// Training takes a few conjugate gradient steps from the previous epoch's row towards this solution
/// ([`crate::half_pass::HalfPass::refine`]), whereas fold-in solves it exactly. The number of steps is chosen for each
/// row automatically.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct IalsHyperparameters {
    /// The dimension of the vectors, from 1 to 512.
    pub dim: u16,
    /// The weight of every user-item pair, observed or not, in (0, 1000].
    pub alpha0: f32,
    /// The regularization strength `reg`, in (0, 1000].
    pub regularization: f32,
    /// The exponent nu of the frequency scaling, in [0, 2], rounded to a multiple of 2^-20. The paper finds 1 best.
    pub frequency_exponent: f32,
    /// The scale of the initial item rows, in (0, 10]. Each element has the standard deviation
    /// `init_deviation / sqrt(dim)`.
    pub init_deviation: f32,
    /// The number of passes over users and items, from 1 to 1000.
    pub epochs: u16,
    /// The seed of the initial item rows.
    pub seed: u64,
}

impl Default for IalsHyperparameters {
    /// Returns values that were tuned on a holdout of Gowalla's training data. There, alpha0 = 0.01 is best, and
    /// `regularization` matters little between 0.002 and 0.006. The best number of epochs is 4 at 64 dimensions and 6
    /// to 12 at 128. The default is higher than 4 because smaller datasets converge later.
    fn default() -> Self {
        Self {
            dim: 64,
            alpha0: 0.01,
            regularization: 0.004,
            frequency_exponent: 1.0,
            init_deviation: 0.1,
            epochs: 8,
            seed: 1,
        }
    }
}

impl IalsHyperparameters {
    /// Checks that every setting is within its range.
    ///
    /// # Errors
    /// Returns [`ModelError::InvalidSetting`] for the first setting that is out of range.
    pub fn validate(&self) -> Result<(), ModelError> {
        if !(1..=MAX_DIM).contains(&self.dim) {
            return Err(ModelError::InvalidSetting { name: "dim", reason: "1 to 512" });
        }
        if !(1..=1000).contains(&self.epochs) {
            return Err(ModelError::InvalidSetting { name: "epochs", reason: "1 to 1000" });
        }
        check_positive("alpha0", self.alpha0, 1000.0, "above 0, at most 1000")?;
        check_positive("regularization", self.regularization, 1000.0, "above 0, at most 1000")?;
        check_positive("init_deviation", self.init_deviation, 10.0, "above 0, at most 10")?;
        if !(0.0..=2.0).contains(&self.frequency_exponent) {
            return Err(ModelError::InvalidSetting { name: "frequency_exponent", reason: "0 to 2" });
        }
        Ok(())
    }

    /// Returns the regularization `reg (positives + alpha0 fixed_side_weight)^nu` of a row. `fixed_side_weight` is the
    /// total weight of the row's pairs with all rows of the other side.
    #[must_use]
    pub fn row_regularization(&self, positives: usize, fixed_side_weight: f64) -> f32 {
        let base = positives as f64 + f64::from(self.alpha0) * fixed_side_weight;
        (f64::from(self.regularization) * power(base, f64::from(self.frequency_exponent))) as f32
    }
}

/// Checks that `value` lies in (0, `max`]. `reason` describes that range in the error.
fn check_positive(name: &'static str, value: f32, max: f32, reason: &'static str) -> Result<(), ModelError> {
    if value.is_finite() && value > 0.0 && value <= max {
        Ok(())
    } else {
        Err(ModelError::InvalidSetting { name, reason })
    }
}

/// Returns `positives^exponent`, the relative weight of an item's unobserved pairs.
///
/// A user who ignored a popular item is more likely to dislike it than one who ignored a rare item (He, Zhang, Kan,
/// Chua, "Fast Matrix Factorization for Online Recommendation with Implicit Feedback", SIGIR 2016). Callers divide by
/// the weight of the mean number of positives, so that alpha0 keeps its scale.
#[must_use]
pub fn popularity_weight(positives: f64, exponent: f32) -> f64 {
    power(positives, f64::from(exponent))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_out_of_range_are_named() {
        let bad = IalsHyperparameters { alpha0: f32::NAN, ..IalsHyperparameters::default() };
        assert!(matches!(bad.validate(), Err(ModelError::InvalidSetting { name: "alpha0", .. })));
        let bad = IalsHyperparameters { dim: 0, ..IalsHyperparameters::default() };
        assert!(matches!(bad.validate(), Err(ModelError::InvalidSetting { name: "dim", .. })));
        assert_eq!(IalsHyperparameters::default().validate(), Ok(()));
    }
}
