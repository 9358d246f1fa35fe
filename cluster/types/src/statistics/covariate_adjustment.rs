//! Removes from the arms' means the part that a covariate predicts.
//!
//! This is CUPED (Deng, Xu, Kohavi and Walker, "Improving the sensitivity of online controlled experiments by utilizing
//! pre-experiment data", 2013). The slope is fitted to both arms together, without regard to who is in which. If the
//! arms do not differ, each user's adjusted value therefore does not depend on the assignment, and a test of the
//! adjusted values is as valid as one of the original values.

use super::MetricSums;

/// The least-squares line of the values on the covariates, over the users of two arms.
#[derive(Clone, Copy, Debug)]
pub(super) struct CovariateAdjustment {
    /// It is 0 if the covariates do not vary, and the adjustment then changes nothing.
    slope: f64,
    covariate_mean: f64,
    /// The variance that all adjusted means share, because `covariate_mean` is an estimate. It cancels in their
    /// difference, but not in their ratio.
    pub(super) shared_variance: f64,
}

/// The adjusted values of a group of users.
#[derive(Clone, Copy, Debug)]
pub(super) struct AdjustedGroup {
    pub(super) user_count: f64,
    /// The mean that the group would have if its covariates were average.
    pub(super) mean: f64,
    /// The unbiased sample variance.
    pub(super) variance: f64,
}

impl CovariateAdjustment {
    pub(super) fn fit(all_users: &MetricSums) -> CovariateAdjustment {
        let covariate_variance = all_users.covariate_variance();
        let slope = if covariate_variance > 0.0 { all_users.covariance() / covariate_variance } else { 0.0 };
        CovariateAdjustment {
            slope,
            covariate_mean: all_users.covariate_mean(),
            shared_variance: slope.powi(2) * covariate_variance / all_users.user_count().max(1) as f64,
        }
    }

    pub(super) fn apply(&self, sums: &MetricSums) -> AdjustedGroup {
        let explained_variance = self.slope * (2.0 * sums.covariance() - self.slope * sums.covariate_variance());
        AdjustedGroup {
            user_count: sums.user_count() as f64,
            mean: sums.mean() - self.slope * (sums.covariate_mean() - self.covariate_mean),
            variance: (sums.variance() - explained_variance).max(0.0),
        }
    }
}
