//! How often an item leads to the goal, relative to what was expected: its click rate times its rate of conversion (Ma
//! et al. 2018). Each is the posterior of a Poisson count under a Gamma prior.

use docent_types::quality::SIGNIFICANCE_STANDARD_ERRORS;

/// For an item about which the model knows nothing, the priors count as this many clicks and conversions.
const PRIOR_CLICKS: f32 = 2.0;
const PRIOR_CONVERSIONS: f32 = 4.0;
/// What a fully trusted model knows about an item counts as this many conversions.
const TRUSTED_PRIOR_CONVERSIONS: f32 = 10.0;
/// An item's mean value starts from this many conversions of the catalog's. Prices vary less than luck does.
const PRIOR_VALUES: f32 = 2.0;
/// Bounds the logarithm of the factor by which its values raise or lower an item.
const MAX_LOG_VALUE_FACTOR: f32 = 2.0;
/// An item with this many clicks, or expected clicks, is known well enough to need no more trials.
const MAX_TRIAL_EVIDENCE: f32 = 20.0;
/// An item has proved poor once its rate is two standard deviations below this. Without any click, that takes four to
/// five expected ones.
const POOR_RATE: f32 = 0.75;
/// An item with less evidence than this, in clicks, has not had a fair trial.
const UNTRIED_EVIDENCE: f32 = 1.0;
/// The mean bonus of a trial, in standard deviations of the logarithm of the rate.
const MEAN_BONUS: f32 = 0.8;

/// What came of an item's showings, and what would have come of an average item's.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct ItemOutcomes {
    pub(crate) clicks: f32,
    pub(crate) expected: f32,
    pub(crate) conversions: f32,
    /// The conversions that as many clicks usually bring.
    pub(crate) expected_conversions: f32,
    /// The sum, over the conversions, of the logarithm of their value relative to the catalog's.
    pub(crate) log_values: f32,
}

impl ItemOutcomes {
    pub(super) fn of_clicks(clicks: f32, expected: f32) -> ItemOutcomes {
        ItemOutcomes { clicks, expected, ..ItemOutcomes::default() }
    }

    pub(super) fn add_scaled(&mut self, other: ItemOutcomes, factor: f32) {
        self.clicks += factor * other.clicks;
        self.expected += factor * other.expected;
        self.conversions += factor * other.conversions;
        self.expected_conversions += factor * other.expected_conversions;
        self.log_values += factor * other.log_values;
    }

    /// Adds `other`, scaled down so that its evidence does not exceed `max_evidence`, which must be positive.
    pub(super) fn add_up_to(&mut self, other: ItemOutcomes, max_evidence: f32) {
        self.add_scaled(other, max_evidence / other.evidence().max(max_evidence));
    }

    pub(super) fn evidence(self) -> f32 {
        self.clicks.max(self.expected)
    }

    /// Replaces fewer clicks or conversions than `anonymity_threshold` by the likeliest such number, so that none
    /// shows.
    pub(crate) fn anonymized(self, anonymity_threshold: u32) -> ItemOutcomes {
        let max_hidden = anonymity_threshold.saturating_sub(1) as f32;
        if self.clicks <= max_hidden {
            ItemOutcomes::of_clicks(self.expected.min(max_hidden), self.expected)
        } else if self.conversions <= max_hidden {
            ItemOutcomes { conversions: self.expected_conversions.min(max_hidden), log_values: 0.0, ..self }
        } else {
            self
        }
    }
}

/// The numbers of clicks and conversions, at the expected rates, from which an item starts.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct RatePrior {
    pub(super) clicks: f32,
    conversions: f32,
}

impl RatePrior {
    /// The prior of an item about which the model knows nothing. Clicks come early and often, so they lead.
    pub(super) const WEAK: RatePrior = RatePrior { clicks: PRIOR_CLICKS, conversions: PRIOR_CONVERSIONS };

    /// Returns the prior of an item that the model knows. `trust` is from 0 to 1, and `conversion_rate` above 0.
    ///
    /// At full trust the prior has as many clicks as its conversions take. An item's clicks then cancel out of its
    /// rate, so that only the goal itself can move it away from the model's score.
    pub(super) fn new(trust: f32, conversion_rate: f32) -> RatePrior {
        RatePrior {
            clicks: PRIOR_CLICKS * (TRUSTED_PRIOR_CONVERSIONS / conversion_rate / PRIOR_CLICKS).powf(trust),
            conversions: PRIOR_CONVERSIONS * (TRUSTED_PRIOR_CONVERSIONS / PRIOR_CONVERSIONS).powf(trust),
        }
    }
}

/// The posterior of an item's rates.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct ItemRate {
    pub(crate) outcomes: ItemOutcomes,
    pub(crate) prior: RatePrior,
}

impl ItemRate {
    /// Returns the mean of the click rate, which is 1 for an average item and for one that was never shown.
    pub(crate) fn click_mean(self) -> f32 {
        (self.outcomes.clicks + self.prior.clicks) / (self.outcomes.expected + self.prior.clicks)
    }

    /// Returns the same for the rate at which a showing leads to the goal.
    fn mean(self) -> f32 {
        let ItemOutcomes { conversions, expected_conversions, .. } = self.outcomes;
        self.click_mean() * (conversions + self.prior.conversions) / (expected_conversions + self.prior.conversions)
    }

    /// Returns the logarithm of that rate, times the item's relative value if values are the goal.
    pub(crate) fn log_mean(self) -> f32 {
        let ItemOutcomes { log_values, conversions, .. } = self.outcomes;
        let bound = MAX_LOG_VALUE_FACTOR * conversions.max(0.0);
        self.mean().ln() + log_values.clamp(-bound, bound) / (conversions + PRIOR_VALUES)
    }

    /// Returns how little is known about the item, from 0 to 1.
    pub(crate) fn uncertainty(self) -> f32 {
        PRIOR_CLICKS / (self.outcomes.expected + self.prior.clicks)
    }

    /// Returns the clicks that the showings and the model's knowledge are worth together.
    fn evidence(self) -> f32 {
        self.outcomes.evidence() + self.prior.clicks - PRIOR_CLICKS
    }

    pub(crate) fn is_untried(self) -> bool {
        self.evidence() < UNTRIED_EVIDENCE
    }

    /// Returns what a trial adds to the item's score, or `None` if the item is well known or has proved poor. `random`
    /// must be uniformly distributed.
    ///
    /// This is optimistic Thompson sampling (Chapelle and Li 2011) with an exponential tail, so the chance of a trial
    /// falls by a constant factor with each step by which the item suits the user less.
    pub(crate) fn trial_bonus(self, random: u32) -> Option<f32> {
        let margin = SIGNIFICANCE_STANDARD_ERRORS as f32 / (self.outcomes.clicks + self.prior.clicks).sqrt();
        let upper_bound = self.mean() * (1.0 + margin);
        if self.evidence() >= MAX_TRIAL_EVIDENCE || upper_bound < POOR_RATE {
            return None;
        }
        let exponential = -((random as f32 + 1.0) / (u32::MAX as f32)).ln();
        Some(MEAN_BONUS * exponential / (self.evidence() + PRIOR_CLICKS).sqrt())
    }
}
