//! An item's click rate relative to the average, as the posterior of a Poisson count under a Gamma prior.

/// The prior counts as this many clicks at the average rate. The fitted weights of the rate and of its uncertainty
/// adjust its strength and its mean to the site.
const PRIOR_CLICKS: f32 = 2.0;
/// An item with this many clicks, or expected clicks, is known well enough to need no more trials.
const MAX_TRIAL_EVIDENCE: f32 = 20.0;
/// An item has proved poor once its rate is two standard deviations below this. Without any click, that takes four to
/// five expected ones.
const POOR_RATE: f32 = 0.75;
/// An item with less evidence than this has not had a fair trial.
const UNTRIED_EVIDENCE: f32 = 1.0;
/// The mean bonus of a trial, in standard deviations of the logarithm of the rate.
const MEAN_BONUS: f32 = 0.8;

/// An item's clicks and its expected clicks.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct ItemRate {
    pub(crate) clicks: f32,
    pub(crate) expected: f32,
}

impl ItemRate {
    pub(super) fn add_scaled(&mut self, other: ItemRate, factor: f32) {
        self.clicks += factor * other.clicks;
        self.expected += factor * other.expected;
    }

    /// Adds `other`, scaled down so that neither of its numbers exceeds `max_evidence`, which must be positive.
    pub(super) fn add_up_to(&mut self, other: ItemRate, max_evidence: f32) {
        self.add_scaled(other, max_evidence / other.evidence().max(max_evidence));
    }

    pub(super) fn evidence(self) -> f32 {
        self.clicks.max(self.expected)
    }

    /// Replaces fewer clicks than `anonymity_threshold` by the likeliest such number, so that none of them shows.
    pub(crate) fn anonymized(self, anonymity_threshold: u32) -> ItemRate {
        let max_hidden = anonymity_threshold.saturating_sub(1) as f32;
        if self.clicks > max_hidden { self } else { ItemRate { clicks: self.expected.min(max_hidden), ..self } }
    }

    /// Returns the posterior mean, which is 1 for an average item and for one that was never shown.
    pub(crate) fn mean(self) -> f32 {
        (self.clicks + PRIOR_CLICKS) / (self.expected + PRIOR_CLICKS)
    }

    /// Returns the prior's share of the mean, from 0 to 1.
    pub(crate) fn uncertainty(self) -> f32 {
        PRIOR_CLICKS / (self.expected + PRIOR_CLICKS)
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
        let upper_bound = self.mean() * (1.0 + 2.0 / (self.clicks + PRIOR_CLICKS).sqrt());
        if self.evidence() >= MAX_TRIAL_EVIDENCE || upper_bound < POOR_RATE {
            return None;
        }
        let exponential = -((random as f32 + 1.0) / (u32::MAX as f32)).ln();
        Some(MEAN_BONUS * exponential / (self.evidence() + PRIOR_CLICKS).sqrt())
    }
}
