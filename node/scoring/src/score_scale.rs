//! Converts between scores and odds, so that a term has the same effect whichever algorithm gave the base score.

/// The relation between the scores of one ranking and the odds that an item is chosen. Odds are known only up to a
/// factor that all items of the ranking share.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum ScoreScale {
    /// The odds are `exp(score / unit)`, as for logits. `unit` must be positive.
    LogOdds { unit: f32 },
    /// The odds are `score + smoothing`, as for counts and estimated probabilities. `smoothing` must be positive, and
    /// gives an item that scores 0 odds that a boost can multiply. A negative score has the odds
    /// `smoothing² / (smoothing - score)`, which keeps the order of all scores.
    Odds { smoothing: f32 },
}

impl ScoreScale {
    /// The scale of scores that are natural logarithms of probabilities, up to a constant.
    pub const LOGITS: ScoreScale = ScoreScale::LogOdds { unit: 1.0 };

    /// Returns the natural logarithm of the odds that `score` stands for.
    pub fn log_odds(self, score: f32) -> f32 {
        match self {
            ScoreScale::LogOdds { unit } => score / unit,
            ScoreScale::Odds { smoothing } => odds_from_score(f64::from(score / smoothing)).ln() as f32,
        }
    }

    /// Returns the score of an item whose log odds exceed those that `score` stands for by `change`. The result is
    /// finite if both are.
    pub fn add_log_odds(self, score: f32, change: f64) -> f32 {
        if change == 0.0 {
            return score;
        }
        let score = f64::from(score);
        let changed = match self {
            ScoreScale::LogOdds { unit } => score + f64::from(unit) * change,
            ScoreScale::Odds { smoothing } => {
                let smoothing = f64::from(smoothing);
                smoothing * score_from_odds(change.exp() * odds_from_score(score / smoothing))
            }
        };
        (changed as f32).clamp(f32::MIN, f32::MAX)
    }
}

/// Returns the odds of a score on the scale [`ScoreScale::Odds`] with a smoothing of 1.
fn odds_from_score(score: f64) -> f64 {
    if score >= 0.0 { 1.0 + score } else { 1.0 / (1.0 - score) }
}

/// The inverse of [`odds_from_score`].
fn score_from_odds(odds: f64) -> f64 {
    if odds >= 1.0 { odds - 1.0 } else { 1.0 - 1.0 / odds }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_factor_makes_an_item_equal_to_one_that_is_that_much_more_likely_on_every_scale() {
        let rare = 0.001f32;
        let common = 0.05f32;
        for (scale, rare_score, common_score) in [
            (ScoreScale::LOGITS, rare.ln(), common.ln()),
            (ScoreScale::LOGITS, rare.ln() + 5.0, common.ln() + 5.0),
            (ScoreScale::LogOdds { unit: 0.1 }, 0.1 * rare.ln(), 0.1 * common.ln()),
            (ScoreScale::Odds { smoothing: 1.0 }, 0.0, 49.0),
            (ScoreScale::Odds { smoothing: 1.0 }, -4.0, 9.0),
        ] {
            assert!((scale.add_log_odds(rare_score, f64::ln(50.0)) - common_score).abs() < 1e-4, "{scale:?}");
            assert!((scale.add_log_odds(common_score, f64::ln(0.02)) - rare_score).abs() < 1e-4, "{scale:?}");
        }
    }

    #[test]
    fn a_boost_keeps_the_order_of_the_items_that_it_applies_to() {
        let scores = [f32::MIN, -30.0, -0.5, 0.0, 0.01, 7.0, f32::MAX];
        for scale in [ScoreScale::LOGITS, ScoreScale::Odds { smoothing: 0.1 }] {
            for factor in [1e-18, 0.5, 1.0, 3.0, 1e18] {
                let boosted = scores.map(|score| scale.add_log_odds(score, f64::ln(factor)));
                assert!(boosted.is_sorted() && boosted.iter().all(|score| score.is_finite()), "{boosted:?}");
            }
        }
    }
}
