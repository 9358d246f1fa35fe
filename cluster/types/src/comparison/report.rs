//! Turns the NDCG that each candidate reached for each user into paired intervals and a winner.
//!
//! A report has many intervals, and one in twenty would exclude zero by chance. They are therefore widened until they
//! hold together with a probability of 95 % (Dunn, *Multiple comparisons among means*, 1961).

use super::Comparison;
use crate::quality::MIN_COMPARED_USERS;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The probability that any interval of a report misses the true difference.
const ERROR_PROBABILITY: f64 = 0.05;
/// The factor by which a standard error is widened for the chance in training. A job chooses its ranker and its terms
/// on about as many users as a comparison has, so equal settings give models that really differ by about one standard
/// error. Measuring that for each comparison would take several trainings for each candidate.
const TRAINING_NOISE_FACTOR: f64 = 1.5;

/// A kind of request on which candidates are compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ComparedList {
    /// A personal list from the events before the split, which should have all that the user liked after it.
    Recommendations,
    /// A personal list in the middle of a held-out visit, which should have the rest of that visit.
    WithinVisit,
    /// The similar items of the first item of a held-out visit, which should be the others.
    Similar,
    /// The list for the first item of a held-out order, which should have the other lines.
    BoughtTogether,
}

impl ComparedList {
    /// Returns the name in the API.
    pub fn name(self) -> &'static str {
        match self {
            ComparedList::Recommendations => "recommendations",
            ComparedList::WithinVisit => "within_visit",
            ComparedList::Similar => "similar",
            ComparedList::BoughtTogether => "bought_together",
        }
    }
}

/// Whether the user had liked an item before a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LikeKind {
    Discoveries,
    Repeats,
}

impl LikeKind {
    /// Returns the name in the API.
    pub fn name(self) -> &'static str {
        match self {
            LikeKind::Discoveries => "discoveries",
            LikeKind::Repeats => "repeats",
        }
    }
}

/// What a figure measures.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FigureKey {
    pub list: ComparedList,
    pub likes: LikeKind,
}

/// One candidate's NDCG for each user of each figure. All candidates have the same users in the same order, but one
/// that cannot make a kind of list lacks its figures.
pub type UserNdcgs = BTreeMap<FigureKey, Vec<f64>>;

/// How a candidate compares with another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CandidateVerdict {
    /// It is better in some figure, and worse in none.
    Better,
    Worse,
    /// It is better in some figures, and worse in others.
    Mixed,
    /// Every interval includes zero.
    Undecided,
}

impl CandidateVerdict {
    /// Returns the name in the API.
    pub fn name(self) -> &'static str {
        match self {
            CandidateVerdict::Better => "better",
            CandidateVerdict::Worse => "worse",
            CandidateVerdict::Mixed => "mixed",
            CandidateVerdict::Undecided => "undecided",
        }
    }

    fn from_differences(differences: impl Iterator<Item = PairedDifference> + Clone) -> CandidateVerdict {
        let mut clear = differences.filter(|difference| difference.excludes_zero());
        let has_gain = clear.clone().any(|difference| difference.mean > 0.0);
        let has_loss = clear.any(|difference| difference.mean < 0.0);
        match (has_gain, has_loss) {
            (true, false) => CandidateVerdict::Better,
            (false, true) => CandidateVerdict::Worse,
            (true, true) => CandidateVerdict::Mixed,
            (false, false) => CandidateVerdict::Undecided,
        }
    }
}

/// One candidate's result for one kind of list and of likes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ComparisonFigure {
    pub key: FigureKey,
    /// The candidate's index.
    pub candidate: u32,
    pub users: u64,
    /// The mean NDCG@20 of those users.
    pub ndcg: f64,
    /// The mean minus the baseline's. It is `None` for the baseline, and if that cannot make this list.
    pub difference: Option<f64>,
    /// Half the width of the interval of `difference`, or `None` if there are too few users for one.
    pub margin: Option<f64>,
}

/// The result of a comparison. It has only sums over users.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ComparisonReport {
    /// See [`super::EventSplit::cut_ms`].
    pub cut_ms: Option<i64>,
    /// In the order of their keys, and then of the candidates.
    pub figures: Vec<ComparisonFigure>,
    /// How each candidate after the first compares with the first.
    pub verdicts: Vec<CandidateVerdict>,
    /// The index of the candidate that is better than every other one, if there is one.
    pub winner: Option<u32>,
    pub warnings: Vec<String>,
}

/// The mean of the users' differences between two candidates.
#[derive(Clone, Copy)]
struct PairedDifference {
    mean: f64,
    margin: Option<f64>,
}

impl PairedDifference {
    fn new(own: &[f64], other: &[f64], standard_errors: f64) -> PairedDifference {
        let count = own.len() as f64;
        let difference = mean(own) - mean(other);
        let squares: f64 = own.iter().zip(other).map(|(own, other)| (own - other - difference).powi(2)).sum();
        let margin = has_interval(own).then(|| standard_errors * (squares / (count - 1.0) / count).sqrt());
        PairedDifference { mean: difference, margin }
    }

    fn excludes_zero(self) -> bool {
        self.margin.is_some_and(|margin| self.mean.abs() > margin)
    }
}

fn mean(values: &[f64]) -> f64 {
    values.iter().sum::<f64>() / values.len().max(1) as f64
}

fn has_interval(ndcgs: &[f64]) -> bool {
    ndcgs.len() as f64 >= MIN_COMPARED_USERS
}

/// Returns the value that a standard normal variable exceeds with a probability of `tail`, which is at most a half.
/// The error is below 0.0005 (Abramowitz and Stegun, *Handbook of mathematical functions*, 26.2.23).
fn normal_quantile(tail: f64) -> f64 {
    let t = (-2.0 * tail.ln()).sqrt();
    let numerator = 2.515_517 + t * (0.802_853 + t * 0.010_328);
    let denominator = 1.0 + t * (1.432_788 + t * (0.189_269 + t * 0.001_308));
    t - numerator / denominator
}

/// Counts the intervals between any two candidates, all of which can decide who wins.
fn count_intervals(candidates: &[UserNdcgs]) -> usize {
    let mut count = 0;
    for (index, own) in candidates.iter().enumerate() {
        for other in &candidates[..index] {
            count += own.iter().filter(|(key, ndcgs)| other.contains_key(key) && has_interval(ndcgs)).count();
        }
    }
    count
}

fn compare(own: &UserNdcgs, other: &UserNdcgs, standard_errors: f64) -> CandidateVerdict {
    let differences =
        own.iter().filter_map(|(key, ndcgs)| Some(PairedDifference::new(ndcgs, other.get(key)?, standard_errors)));
    CandidateVerdict::from_differences(differences)
}

impl ComparisonReport {
    /// Compares the candidates, of which the first is the baseline.
    ///
    /// # Panics
    /// If there is no candidate.
    pub fn new(candidates: &[UserNdcgs], cut_ms: Option<i64>, mut warnings: Vec<String>) -> ComparisonReport {
        let interval_count = count_intervals(candidates);
        if interval_count == 0 {
            warnings.push(format!("fewer than {MIN_COMPARED_USERS} users have held-out likes, so nothing is decided"));
        }
        let standard_errors =
            TRAINING_NOISE_FACTOR * normal_quantile(ERROR_PROBABILITY / 2.0 / interval_count.max(1) as f64);
        let baseline = &candidates[0];

        let mut figures = Vec::new();
        for key in BTreeSet::from_iter(candidates.iter().flat_map(BTreeMap::keys)) {
            for (candidate, own) in (0..).zip(candidates) {
                let Some(ndcgs) = own.get(key) else { continue };
                let baseline_ndcgs = baseline.get(key).filter(|_| candidate > 0);
                let difference = baseline_ndcgs.map(|other| PairedDifference::new(ndcgs, other, standard_errors));
                figures.push(ComparisonFigure {
                    key: *key,
                    candidate,
                    users: ndcgs.len() as u64,
                    ndcg: mean(ndcgs),
                    difference: difference.map(|difference| difference.mean),
                    margin: difference.and_then(|difference| difference.margin),
                });
            }
        }

        let verdicts = candidates[1..].iter().map(|own| compare(own, baseline, standard_errors)).collect();
        let winner = (0..candidates.len()).find(|&index| {
            let mut others = candidates.iter().enumerate().filter(|(other_index, _)| *other_index != index);
            others.all(|(_, other)| compare(&candidates[index], other, standard_errors) == CandidateVerdict::Better)
        });
        ComparisonReport { cut_ms, figures, verdicts, winner: winner.map(|index| index as u32), warnings }
    }

    /// Describes the verdicts and the winner in one sentence.
    pub fn summary(&self, comparison: &Comparison) -> String {
        let baseline = comparison.name_of(0);
        let mut clauses = Vec::new();
        for (index, verdict) in (1..).zip(&self.verdicts) {
            let name = comparison.name_of(index);
            clauses.push(match verdict {
                CandidateVerdict::Better => format!("{name} is better than {baseline}"),
                CandidateVerdict::Worse => format!("{name} is worse than {baseline}"),
                CandidateVerdict::Mixed => {
                    format!("{name} is better than {baseline} in some lists and worse in others")
                }
                CandidateVerdict::Undecided => format!("{name} is not clearly different from {baseline}"),
            });
        }
        clauses.push(match self.winner {
            Some(winner) => format!("the winner is {}", comparison.name_of(winner)),
            None => "there is no winner".to_owned(),
        });
        clauses.join("; ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand_xoshiro::SplitMix64;
    use rand_xoshiro::rand_core::{Rng, SeedableRng};

    const LISTS: [ComparedList; 4] =
        [ComparedList::Recommendations, ComparedList::WithinVisit, ComparedList::Similar, ComparedList::BoughtTogether];

    /// Returns the NDCGs of users who differ far more than a candidate's noise, with one gain for each kind of list.
    fn candidate(random: &mut SplitMix64, user_count: u32, gains: [f64; 4]) -> UserNdcgs {
        let mut ndcgs = UserNdcgs::new();
        for (list, gain) in LISTS.into_iter().zip(gains) {
            let users = (0..user_count).map(|user| f64::from(user % 9 + random.next_u32() % 2) / 10.0 + gain);
            ndcgs.insert(FigureKey { list, likes: LikeKind::Discoveries }, users.collect());
        }
        ndcgs
    }

    fn report(seed: u64, user_count: u32, gains: &[[f64; 4]]) -> ComparisonReport {
        let mut random = SplitMix64::seed_from_u64(seed);
        let candidates = Vec::from_iter(gains.iter().map(|gains| candidate(&mut random, user_count, *gains)));
        ComparisonReport::new(&candidates, None, Vec::new())
    }

    #[test]
    fn equal_settings_differ_in_about_one_report_in_twenty_despite_many_figures_and_chance_in_training() {
        // The standard error of a difference is 0.005, and chance in training adds a little more than that.
        let mut random = SplitMix64::seed_from_u64(u64::MAX);
        let mut chance_gains = || [(); 4].map(|()| 0.014 * f64::from(random.next_u32()) / f64::from(u32::MAX));
        let reports = (0..1_000).map(|seed| report(seed, 200, &[chance_gains(), chance_gains()]));
        let decided_count = reports.filter(|report| report.verdicts != [CandidateVerdict::Undecided]).count();
        assert!((20..=70).contains(&decided_count), "{decided_count}");
    }

    #[test]
    fn pairing_finds_a_gain_that_is_small_beside_the_differences_between_users() {
        let report = report(1, 400, &[[0.0; 4], [0.035, 0.0, 0.0, 0.0], [-0.035, 0.0, 0.0, 0.0]]);
        assert_eq!(report.verdicts, [CandidateVerdict::Better, CandidateVerdict::Worse]);
        assert_eq!(report.winner, Some(1));
        assert_eq!((report.figures[0].difference, report.figures.len()), (None, 12));
    }

    #[test]
    fn nobody_wins_with_a_loss_in_another_list_or_a_tie_with_a_third_candidate() {
        let mixed = report(1, 400, &[[0.0; 4], [0.1, -0.1, 0.0, 0.0]]);
        assert_eq!((mixed.verdicts, mixed.winner), (vec![CandidateVerdict::Mixed], None));
        let tied = report(1, 400, &[[0.0; 4], [0.1; 4], [0.1; 4]]);
        assert_eq!((tied.verdicts, tied.winner), (vec![CandidateVerdict::Better; 2], None));
    }

    #[test]
    fn a_few_users_decide_nothing() {
        let report = report(1, 29, &[[0.0; 4], [0.5; 4]]);
        assert_eq!((report.winner, report.figures[1].margin, report.warnings.len()), (None, None, 1));
    }

    #[test]
    fn the_quantiles_are_those_of_the_normal_distribution() {
        for (tail, expected) in [(0.025, 1.959_96), (0.000_5, 3.290_53)] {
            assert!((normal_quantile(tail) - expected).abs() < 5e-4);
        }
    }
}
