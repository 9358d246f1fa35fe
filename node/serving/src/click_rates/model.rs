//! Fits the click model to the counts of the whole catalog.

use super::from_count;
use super::item_rate::{ItemOutcomes, RatePrior};
use docent_feedback::exposure::{
    Additive, CatalogExposure, ClickSums, ExposureCell, ExposureCounts, ExposureGroup, POSITION_BUCKETS, UserTrust,
};
use docent_types::click_model::{ClickFeature, ClickVector, MAX_POSITION_BIAS};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

const FEATURES: usize = ClickFeature::COUNT;
/// With fewer showings or clicks than these, exposure counts as unknown. With fewer conversions than
/// `MIN_CLICKS`, clicks stand in for the goal.
const MIN_SHOWINGS: f32 = 100.0;
const MIN_CLICKS: f32 = 5.0;
/// The weights follow changes of the model version and of the site within about this time.
const REGRESSION_HALF_LIFE_DAYS: f64 = 3.0;
/// The passes of coordinate descent. It converges slowly, because a model's score is correlated with popularity.
const SOLVER_PASSES: usize = 200;
/// Users are assumed to look at position p with the probability `p^-bias`, and this is the bias without any evidence.
const DEFAULT_POSITION_BIAS: f32 = 0.5;
/// The weight of [`ClickFeature::Ignored`] without any evidence.
const DEFAULT_IGNORED_WEIGHT: f32 = -0.5;
/// The number of clicks that these two defaults are worth.
const DEFAULTS_STRENGTH: f32 = 10.0;
/// The position that stands for an unknown one.
const TYPICAL_POSITION: f32 = 4.0;
/// With this many clicks of established users, the position bias is observed without the newcomers.
const MIN_ESTABLISHED_CLICKS: f32 = 20.0;
/// Newcomers count for an item with at most this many clicks, plus twice their usual share.
const NEWCOMER_ALLOWANCE: f32 = 0.25;
/// The evidence from before yesterday counts as at most this many conversions, so a much-shown item follows its recent
/// rate.
const MAX_EARLIER_EVIDENCE: f32 = 100.0;
/// A model that has learned from this many organic likes, and from no list, is trusted half.
const HALF_TRUST_LIKES: f32 = 1_000.0;
/// The precision that full trust adds to a weight's prior. It takes some hundreds of conversions to outweigh it.
const TRUSTED_PRECISION: f64 = 200.0;
/// With this many conversions, mere clicks count half as much for the weights as they do at first.
const HALF_WEIGHT_CONVERSIONS: f32 = 300.0;

/// What the trained model's scores rest on.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ModelBasis {
    /// Likes, of which no list has caused this many.
    Likes { organic_count: f32 },
    /// The share of each item's ratings that are good.
    Ratings,
}

impl ModelBasis {
    /// Returns how far the model is *trusted*, from 0 to 1. Scores that were learned from the `conversions` of lists
    /// are mostly a record of what was shown. A share of good ratings is not, whoever chose the rated items.
    fn trust(self, conversions: f32) -> f32 {
        match self {
            ModelBasis::Likes { organic_count } => organic_count / (organic_count + conversions + HALF_TRUST_LIKES),
            ModelBasis::Ratings => 1.0,
        }
    }

    /// Returns false for a weight that keeps its prior mean. Two weights take the exposure out of a model's scores, and
    /// ratings have none. Popularity is net of dislikes, so a negative weight would demote just the items that please.
    fn is_fitted(self, feature: ClickFeature) -> bool {
        match self {
            ModelBasis::Likes { .. } => true,
            ModelBasis::Ratings => !matches!(feature, ClickFeature::ModelScore | ClickFeature::Popularity),
        }
    }
}

/// What is assumed about one weight before any list was clicked.
struct WeightPrior {
    feature: ClickFeature,
    mean: f32,
    /// The inverse of the variance.
    precision: f64,
    range: RangeInclusive<f64>,
}

impl WeightPrior {
    /// Moves the prior, by `trust` from 0 to 1, towards the firm belief in a weight of `trusted_mean`.
    fn with_trust(self, trust: f32, trusted_mean: f32) -> WeightPrior {
        let mean = self.mean + trust * (trusted_mean - self.mean);
        WeightPrior { mean, precision: self.precision + f64::from(trust) * TRUSTED_PRECISION, ..self }
    }
}

/// Returns the priors. Their ranges keep every feature's direction, so that no data can turn a ranking upside down. A
/// trusted model starts with its own scores, which already account for popularity and for most of a user's taste.
fn weight_priors(trust: f32, ignored_weight: f32, position_bias: f32) -> [WeightPrior; FEATURES] {
    use ClickFeature::*;
    [
        WeightPrior { feature: ModelScore, mean: 0.5, precision: 20.0, range: 0.05..=1.5 }.with_trust(trust, 1.0),
        WeightPrior { feature: Popularity, mean: 0.0, precision: 20.0, range: -1.0..=0.5 }.with_trust(trust, 0.0),
        WeightPrior { feature: FallbackPopularity, mean: 0.3, precision: 20.0, range: 0.02..=1.0 }
            .with_trust(trust, 1.0),
        WeightPrior { feature: ItemRate, mean: 1.0, precision: 20.0, range: 0.3..=2.0 },
        WeightPrior { feature: Uncertainty, mean: 0.0, precision: 10.0, range: -2.0..=0.0 },
        WeightPrior { feature: CategoryRate, mean: 1.0, precision: 20.0, range: 0.0..=2.0 }.with_trust(trust, 0.5),
        WeightPrior { feature: Ignored, mean: ignored_weight, precision: 10.0, range: -4.0..=0.0 },
        WeightPrior { feature: Clicked, mean: -1.0, precision: 2.0, range: -8.0..=3.0 },
        WeightPrior { feature: Position, mean: position_bias, precision: 20.0, range: 0.0..=MAX_POSITION_BIAS },
    ]
}

/// The weights of the click model, and the rates from which an item's expected clicks follow.
#[derive(Clone, Debug)]
pub(crate) struct ClickModel {
    pub(crate) weights: ClickVector,
    /// The clicks for each time that a user looks at an item.
    pub(crate) clicks_per_look: f32,
    pub(crate) expected: ExpectedRates,
    /// The prior of an item that the model knows.
    informed_prior: RatePrior,
}

/// What an item's expected clicks depend on. The values are rounded, so that they rarely change.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ExpectedRates {
    examination: Examination,
    /// The click rate of each group at the first position, sorted by group.
    group_rates: Vec<(ExposureGroup, f32)>,
    clicks: ClicksByHistory,
    /// `None` while clicks stand in for the goal.
    conversion: Option<ConversionRates>,
    /// The likes of newcomers for each other like on a typical day, if that is known.
    usual_newcomer_ratio: Option<f32>,
}

/// What follows a click in the whole catalog.
#[derive(Clone, Copy, Debug, PartialEq)]
struct ConversionRates {
    /// The share of the clicks that have led to the goal, above 0.
    overall: f32,
    /// The same, indexed by [`ExposureCell::is_recent`]. Recent clicks have not had all of their conversions yet.
    by_age: [f32; 2],
    mean_log_value: f32,
}

impl ConversionRates {
    fn fit(catalog: &ExposureCounts) -> Option<ConversionRates> {
        let mut all = ClickSums::default();
        let mut by_age = [all; 2];
        for (cell, sums) in named_cells(catalog) {
            all.add_times(sums, 1);
            by_age[usize::from(cell.is_recent)].add_times(sums, 1);
        }
        (from_count(all.conversions) >= MIN_CLICKS).then(|| ConversionRates {
            overall: conversion_rate(all),
            by_age: by_age.map(conversion_rate),
            mean_log_value: rounded((all.log_values as f32 / all.conversions as f32).exp()).ln(),
        })
    }
}

/// Returns the cells in which conversions are measured. An order names its visitor, so the unnamed have none.
fn named_cells(catalog: &ExposureCounts) -> impl Iterator<Item = &(ExposureCell, ClickSums)> {
    catalog.cells.entries().iter().filter(|(cell, _)| cell.group.trust != UserTrust::Unnamed)
}

fn conversion_rate(sums: ClickSums) -> f32 {
    rounded(sums.conversions as f32 / sums.clicks.max(1) as f32)
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct ClicksByHistory {
    established: f32,
    newcomers: f32,
}

impl ClicksByHistory {
    fn sum(catalog: &ExposureCounts) -> ClicksByHistory {
        let mut clicks = ClicksByHistory::default();
        for (cell, sums) in catalog.cells.entries() {
            let sum = if cell.group.is_newcomer() { &mut clicks.newcomers } else { &mut clicks.established };
            *sum += from_count(sums.clicks);
        }
        clicks
    }

    fn total(self) -> f32 {
        self.established + self.newcomers
    }
}

/// The probability that a user looks at each of the [`POSITION_BUCKETS`], relative to the first position.
#[derive(Clone, Debug, PartialEq)]
struct Examination([f32; POSITION_BUCKETS.len()]);

impl Examination {
    fn new(position_bias: f32) -> Examination {
        Examination(std::array::from_fn(|bucket| {
            let first = POSITION_BUCKETS[bucket];
            let last = POSITION_BUCKETS.get(bucket + 1).map_or(first, |next| next - 1);
            let position = if first == 0 { TYPICAL_POSITION } else { (first + last) as f32 / 2.0 };
            position.powf(-position_bias)
        }))
    }

    fn of(&self, cell: &ExposureCell) -> f32 {
        self.0.get(usize::from(cell.position_bucket)).copied().unwrap_or(0.0)
    }

    /// Returns each group's clicks for each look. A small group is drawn towards the others by one click.
    fn group_rates(&self, catalog: &ExposureCounts) -> BTreeMap<ExposureGroup, f32> {
        let mut groups: BTreeMap<ExposureGroup, ItemOutcomes> = BTreeMap::new();
        let mut all = ItemOutcomes::default();
        for (cell, sums) in catalog.cells.entries() {
            let rate = ItemOutcomes::of_clicks(from_count(sums.clicks), from_count(sums.shown) * self.of(cell));
            groups.entry(cell.group).or_default().add_scaled(rate, 1.0);
            all.add_scaled(rate, 1.0);
        }
        let looks_per_click = all.expected / all.clicks;
        groups
            .into_iter()
            .map(|(group, sums)| (group, (sums.clicks + 1.0) / (sums.expected + looks_per_click)))
            .collect()
    }
}

impl ClickModel {
    /// Fits the model, or returns `None` if too little exposure is known.
    pub(crate) fn fit(
        catalog: &ExposureCounts,
        basis: ModelBasis,
        usual_newcomer_ratio: Option<f32>,
    ) -> Option<ClickModel> {
        let clicks = ClicksByHistory::sum(catalog);
        let showings = from_count(catalog.cells.entries().iter().map(|(_, sums)| sums.shown).sum());
        if showings < MIN_SHOWINGS || clicks.total() < MIN_CLICKS {
            return None;
        }
        let sums = catalog.catalog.as_deref()?;
        let conversion = ConversionRates::fit(catalog);
        let conversion_rate = conversion.map_or(1.0, |rates| rates.overall);
        let conversions = conversion_rate * from_count(named_cells(catalog).map(|(_, sums)| sums.clicks).sum());
        let trust = basis.trust(conversions);
        let click_share = match conversion {
            Some(_) => (1.0 - trust) * HALF_WEIGHT_CONVERSIONS / (HALF_WEIGHT_CONVERSIONS + conversions),
            None => 1.0,
        };
        let mut priors = weight_priors(trust, observed_ignored_weight(sums), observed_position_bias(catalog));
        for prior in priors.iter_mut().filter(|prior| !basis.is_fitted(prior.feature)) {
            prior.range = f64::from(prior.mean)..=f64::from(prior.mean);
        }
        let weights = fit_weights(sums, &priors, click_share);
        let examination = Examination::new(rounded(1.0 + weights[ClickFeature::Position]) - 1.0);
        let group_rates =
            examination.group_rates(catalog).into_iter().map(|(group, rate)| (group, rounded(rate))).collect();
        let clicks = ClicksByHistory { established: rounded(clicks.established), newcomers: rounded(clicks.newcomers) };
        let looks = sums.first_showings.shown + sums.repeated_showings.shown;
        Some(ClickModel {
            weights,
            clicks_per_look: (sums.first_showings.clicks + sums.repeated_showings.clicks) as f32 / looks.max(1) as f32,
            expected: ExpectedRates { examination, group_rates, clicks, conversion, usual_newcomer_ratio },
            informed_prior: RatePrior::new(trust, conversion_rate),
        })
    }

    pub(crate) fn prior(&self, is_known_to_model: bool) -> RatePrior {
        if is_known_to_model { self.informed_prior } else { RatePrior::WEAK }
    }
}

/// Rounds down to six significant bits, which is by 3 % at most.
fn rounded(value: f32) -> f32 {
    f32::from_bits(value.to_bits() & (u32::MAX << (f32::MANTISSA_DIGITS - 6)))
}

impl ExpectedRates {
    /// Returns an item's outcomes, and those that an average item would have got in its places (Zhang and Jones 2007).
    pub(crate) fn item_outcomes(&self, counts: &ExposureCounts) -> ItemOutcomes {
        // All three are indexed by `is_recent`.
        let mut established = [ItemOutcomes::default(); 2];
        let mut newcomers = [ItemOutcomes::default(); 2];
        let mut unnamed = [ItemOutcomes::default(); 2];
        for cells in counts.cells.entries().chunk_by(|a, b| a.0.group == b.0.group) {
            let group = cells[0].0.group;
            // The catalog's counts may arrive a moment after the item's.
            let Ok(index) = self.group_rates.binary_search_by_key(&group, |(group, _)| *group) else { continue };
            let (_, group_rate) = self.group_rates[index];
            let by_age = match group.trust {
                UserTrust::Established => &mut established,
                UserTrust::Newcomer => &mut newcomers,
                UserTrust::Unnamed => &mut unnamed,
            };
            for (cell, sums) in cells {
                let rate = &mut by_age[usize::from(cell.is_recent)];
                rate.clicks += from_count(sums.clicks);
                rate.expected += from_count(sums.shown) * self.examination.of(cell) * group_rate;
                if let Some(conversion) = &self.conversion
                    && group.trust != UserTrust::Unnamed
                {
                    let conversions = from_count(sums.conversions);
                    rate.conversions += conversions;
                    rate.expected_conversions +=
                        from_count(sums.clicks) * conversion.by_age[usize::from(cell.is_recent)];
                    rate.log_values += from_count(sums.log_values) - conversions * conversion.mean_log_value;
                }
            }
        }

        let mut own_newcomers = ItemOutcomes::default();
        for outcomes in newcomers.into_iter().chain(unnamed) {
            own_newcomers.add_scaled(outcomes, 1.0);
        }
        // The item's own burst, of clicks or of showings, must not make newcomers seem usual.
        let usual_ratio = self.newcomer_ratio(self.clicks.newcomers - own_newcomers.evidence());
        let mut rate = self.with_bounded_past(established);
        let usual_evidence = usual_ratio * (rate.expected + 1.0);
        let max_evidence = NEWCOMER_ALLOWANCE + 2.0 * usual_evidence;
        rate.add_up_to(self.with_bounded_past(newcomers), max_evidence);
        // Patience makes any number of visitors usual. With this limit they can at most double or halve the click rate.
        let max_unnamed_evidence = RatePrior::WEAK.clicks + rate.clicks.min(rate.expected);
        rate.add_up_to(self.with_bounded_past(unnamed), max_evidence.min(max_unnamed_evidence));
        rate
    }

    fn with_bounded_past(&self, [earlier, mut recent]: [ItemOutcomes; 2]) -> ItemOutcomes {
        recent.add_up_to(earlier, MAX_EARLIER_EVIDENCE / self.conversion.map_or(1.0, |rates| rates.overall));
        recent
    }

    /// Returns the usual number of newcomers' clicks for each click of an established user.
    fn newcomer_ratio(&self, newcomer_clicks: f32) -> f32 {
        let ratio = newcomer_clicks.max(0.0) / (self.clicks.established + 1.0);
        self.usual_newcomer_ratio.map_or(ratio, |usual| usual.min(ratio))
    }
}

/// Returns the bias, in tenths, under which the clicks by position are likeliest. It is too high where better items come
/// first, which the regression corrects for Docent's own lists.
fn observed_position_bias(catalog: &ExposureCounts) -> f32 {
    let candidates = (0..=(10.0 * MAX_POSITION_BIAS) as u32).map(|tenths| tenths as f32 / 10.0);
    let scored = candidates.map(|bias| (position_bias_log_posterior(catalog, bias), bias));
    scored.max_by(|a, b| a.0.total_cmp(&b.0)).map_or(DEFAULT_POSITION_BIAS, |(_, bias)| bias)
}

/// Returns the Poisson log-likelihood of the clicks plus the logarithm of the prior, up to a constant.
fn position_bias_log_posterior(catalog: &ExposureCounts, bias: f32) -> f64 {
    let examination = Examination::new(bias);
    let group_rates = examination.group_rates(catalog);
    let mut sum = f64::from(-DEFAULTS_STRENGTH * (bias - DEFAULT_POSITION_BIAS).powi(2));
    let needs_newcomers = ClicksByHistory::sum(catalog).established < MIN_ESTABLISHED_CLICKS;
    for (cell, sums) in catalog.cells.entries().iter().filter(|(cell, _)| needs_newcomers || !cell.group.is_newcomer())
    {
        let rate = examination.of(cell) * group_rates[&cell.group];
        sum += f64::from(from_count(sums.clicks) * rate.ln() - from_count(sums.shown) * rate);
    }
    sum
}

/// Returns the logarithm of the click rate of repeated showings over that of first ones. It is rounded to quarters, so
/// that merely serving lists does not change it all the time.
fn observed_ignored_weight(sums: &CatalogExposure) -> f32 {
    let first_rate = sums.first_showings.clicks as f32 / sums.first_showings.shown.max(1) as f32;
    let expected = from_count(sums.repeated_showings.shown) * first_rate + DEFAULTS_STRENGTH;
    let clicks = from_count(sums.repeated_showings.clicks) + DEFAULTS_STRENGTH * DEFAULT_IGNORED_WEIGHT.exp();
    ((4.0 * (clicks / expected).ln()).round() / 4.0).min(0.0)
}

/// Solves the normal equations within the weights' ranges, by projected coordinate descent. Days count by their distance
/// from the newest one, so a quiet site keeps its weights. A click counts `click_share`, and 1 if it has led to the
/// goal.
fn fit_weights(sums: &CatalogExposure, priors: &[WeightPrior; FEATURES], click_share: f32) -> ClickVector {
    let mut curvature = [[0.0; FEATURES]; FEATURES];
    let mut target = [0.0; FEATURES];
    let newest_day = sums.regression.entries().last().map_or(0, |(day, _)| *day);
    let of_clicks = sums.regression.entries().iter().map(|entry| (entry, click_share));
    let of_conversions = sums.goal_regression.entries().iter().map(|entry| (entry, 1.0 - click_share));
    for ((day, terms), share) in of_clicks.chain(of_conversions) {
        let weight = f64::from(share) * (f64::from(day - newest_day) / REGRESSION_HALF_LIFE_DAYS).exp2();
        let totals = curvature.as_flattened_mut().iter_mut().chain(&mut target);
        for (total, term) in totals.zip(terms.curvature.as_flattened().iter().chain(&terms.target)) {
            *total += weight * f64::from(from_count(*term));
        }
    }

    let mut weights = [0.0; FEATURES];
    for prior in priors {
        let index = prior.feature as usize;
        weights[index] = f64::from(prior.mean);
        curvature[index][index] += prior.precision;
        target[index] += prior.precision * weights[index];
    }
    for _ in 0..SOLVER_PASSES {
        for prior in priors {
            let index = prior.feature as usize;
            let predicted: f64 = curvature[index].iter().zip(&weights).map(|(a, b)| a * b).sum();
            let step = (target[index] - predicted) / curvature[index][index];
            weights[index] = (weights[index] + step).clamp(*prior.range.start(), *prior.range.end());
        }
    }
    ClickVector(weights.map(|weight| weight as f32))
}
