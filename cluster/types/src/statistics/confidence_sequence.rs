//! The critical value of a t-statistic that may be looked at any number of times.
//!
//! The test is a mixture sequential probability ratio test (Robbins, "Statistical methods related to the law of the
//! iterated logarithm", 1970), in its form for an unknown variance (Wang and Ramdas, "Anytime-valid t-tests and
//! confidence sequences for Gaussian means with unknown variance", 2023). It averages the likelihood ratio over a
//! normal prior on the effect size. Without an effect that average is a martingale, so by Ville's inequality it ever
//! reaches `1 / alpha` with a probability of at most `alpha`. For data that are not normal this holds asymptotically
//! (Waudby-Smith et al., "Time-uniform central limit theory and asymptotic confidence sequences", 2024).
//!
//! One normal prior gives narrow intervals only near the sample size for which it was chosen. An average of martingales
//! is a martingale, so this module averages over priors of many widths, and nobody has to plan a sample size.

/// The number of priors. The first has the precision of one user, and the last that of about a million.
const PRIOR_COUNT: i32 = 11;
/// Each prior's precision is this multiple of the one before.
const PRECISION_STEP: f64 = 4.0;
/// Each prior's weight is this multiple of the one before. It favours small experiments, which also pay for their
/// uncertain variance, so that the width relative to a fixed-horizon interval hardly depends on the number of users.
const WEIGHT_STEP: f64 = 0.92;
/// The search for the critical value ends here. With very few degrees of freedom there is none.
const MAX_CRITICAL_VALUE: f64 = 1_024.0;
/// The number of bisections, which leaves an error of about 10⁻⁹.
const BISECTION_COUNT: usize = 40;

/// Returns the value that the magnitude of a t-statistic ever exceeds with a probability of at most `alpha`, or `None`
/// if so few users cannot reach that level. At 5 % it is about 3.5 for anything from 200 to a million users.
pub(super) fn critical_value(user_count: f64, degrees_of_freedom: f64, alpha: f64) -> Option<f64> {
    let is_significant =
        |t_statistic| mixture_likelihood_ratio(t_statistic, user_count, degrees_of_freedom) >= 1.0 / alpha;
    let mut low = 0.0;
    let mut high = MAX_CRITICAL_VALUE;
    if !is_significant(high) {
        return None;
    }
    for _ in 0..BISECTION_COUNT {
        let middle = (low + high) / 2.0;
        if is_significant(middle) {
            high = middle;
        } else {
            low = middle;
        }
    }
    Some(high)
}

/// Returns the likelihood ratio of an effect against none, averaged over all priors. It grows with the t-statistic's
/// magnitude, and may be infinite.
fn mixture_likelihood_ratio(t_statistic: f64, user_count: f64, degrees_of_freedom: f64) -> f64 {
    let scaled_square = t_statistic.powi(2) / degrees_of_freedom;
    let mut weighted_sum = 0.0;
    let mut total_weight = 0.0;
    for prior in 0..PRIOR_COUNT {
        // Under this prior, the t-statistic's variance is larger by this factor than it is without an effect.
        let inflation = 1.0 + user_count / PRECISION_STEP.powi(prior);
        let log_kernel_ratio = scaled_square.ln_1p() - (scaled_square / inflation).ln_1p();
        let likelihood_ratio = (log_kernel_ratio * (degrees_of_freedom + 1.0) / 2.0).exp() / inflation.sqrt();
        let weight = WEIGHT_STEP.powi(prior);
        weighted_sum += weight * likelihood_ratio;
        total_weight += weight;
    }
    weighted_sum / total_weight
}
