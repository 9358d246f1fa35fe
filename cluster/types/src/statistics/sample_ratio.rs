//! Detects a sample ratio mismatch: arms whose numbers of users do not fit their weights.
//!
//! A chi-squared test would raise false alarms when it is repeated. This is the sequential test of Lindon and Malek
//! ("Anytime-valid inference for multinomial count data", NeurIPS 2022), which compares the planned shares with a
//! Dirichlet mixture of all other shares.

use libm::lgamma;
use serde::{Deserialize, Serialize};

/// A mismatch casts doubt on all results of an experiment, so it is reported only on strong evidence.
const MISMATCH_P_VALUE: f64 = 0.001;
/// The weight of the Dirichlet prior, in users. With two equal arms, it expects shares within about 5 points of 50 %.
const PRIOR_USER_COUNT: f64 = 100.0;

/// The observed and the planned size of one arm.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ArmSize {
    pub user_count: u64,
    /// The arm's planned share of the users, in any unit that all arms have in common. It must not have changed since
    /// the first user was assigned.
    pub weight: f64,
}

/// The result of a test for a sample ratio mismatch.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct SampleRatioCheck {
    /// From 0 to 1. If users are assigned as planned, it ever falls below `p` with a probability of at most `p`.
    pub p_value: f64,
}

impl SampleRatioCheck {
    /// Tests the sizes of all arms of an experiment. A user in an arm without weight is a certain mismatch.
    pub fn new(arms: &[ArmSize]) -> SampleRatioCheck {
        let total_weight: f64 = arms.iter().map(|arm| arm.weight).sum();
        let total_count: f64 = arms.iter().map(|arm| arm.user_count as f64).sum();
        let mut log_bayes_factor = lgamma(PRIOR_USER_COUNT) - lgamma(PRIOR_USER_COUNT + total_count);
        for arm in arms.iter().filter(|arm| arm.user_count > 0) {
            if arm.weight <= 0.0 {
                return SampleRatioCheck { p_value: 0.0 };
            }
            let share = arm.weight / total_weight;
            let count = arm.user_count as f64;
            let prior_count = PRIOR_USER_COUNT * share;
            log_bayes_factor += lgamma(prior_count + count) - lgamma(prior_count) - count * share.ln();
        }
        SampleRatioCheck { p_value: (-log_bayes_factor).exp().min(1.0) }
    }

    /// Returns true if the sizes are too far from the plan to be chance. At most one in 1,000 sound experiments is ever
    /// flagged.
    pub fn is_mismatch(&self) -> bool {
        self.p_value < MISMATCH_P_VALUE
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(arms: &[(u64, f64)]) -> SampleRatioCheck {
        let arms: Vec<ArmSize> = arms.iter().map(|&(user_count, weight)| ArmSize { user_count, weight }).collect();
        SampleRatioCheck::new(&arms)
    }

    #[test]
    fn sizes_that_do_not_fit_the_weights_are_flagged() {
        assert!(check(&[(300, 1.0), (150, 1.0)]).is_mismatch());
        assert!(check(&[(500_000, 50.0), (490_000, 50.0)]).is_mismatch());
        assert!(check(&[(800, 8.0), (100, 1.0), (0, 1.0)]).is_mismatch());
        assert!(check(&[(100, 1.0), (1, 0.0)]).is_mismatch());
    }

    #[test]
    fn sizes_within_chance_are_not_flagged() {
        assert!(!check(&[(500_000, 50.0), (498_000, 50.0)]).is_mismatch());
        assert!(!check(&[(910, 0.9), (90, 0.1), (0, 0.0)]).is_mismatch());
        assert_eq!(check(&[(0, 1.0), (0, 1.0)]).p_value, 1.0);
    }

    #[test]
    fn the_p_value_is_the_inverse_of_the_bayes_factor() {
        // The prior gives the second user a probability of 51/101 to join the first, and the plan one of 1/2.
        assert!((check(&[(2, 1.0), (0, 1.0)]).p_value - 101.0 / 102.0).abs() < 1e-9);
    }
}
