//! What a user's attributes and first likes say about the terms of the items that they want.
//!
//! [`crate::priors`] relates attributes to single items, and so knows nothing of an item without likes. Terms carry over
//! to such items. Their weights are log odds ratios that are shrunk towards the likes of all users (Monroe, Colaresi and
//! Quinn, *Fightin' words*, 2008).

use crate::arithmetic::{exp, ln};
use crate::content::SparseVector;
use crate::priors::{ContextFeature, ContextLikeCounts};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, HashMap};

/// The number of standard errors by which a term's share among a feature's likes must exceed its share among all likes.
const MIN_Z_SCORE: f64 = 3.5;
/// A term needs as many of a feature's likes as this number of its users have on average.
const MIN_SUPPORTING_USERS: f64 = 4.0;
/// The number of average users that are added to those of each feature.
const PRIOR_USERS: f64 = 2.0;
/// The largest log odds ratio that is estimated from counts. Without a bound, a count near 0 would give a huge weight.
pub const MAX_LOG_ODDS_RATIO: f32 = 5.0;
const MAX_TERMS_PER_FEATURE: usize = 32;
/// The number of a user's attributes that are used, strongest first.
const MAX_FEATURES_PER_USER: usize = 4;

/// Rarer terms are treated as if they had this share of all likes, so that few shares have to be stored.
const MIN_LIKE_SHARE: f32 = 0.01;
/// The number of liked items that must have a term before it counts as a taste.
const MIN_SHARING_ITEMS: usize = 3;
/// The prior odds that a new user looks for one particular term.
const FOCUS_ODDS: f64 = 0.3;
/// The share of such a user's likes that are chosen regardless of the term.
const UNFOCUSED_SHARE: f64 = 0.1;
/// Less probable tastes are left out of a query.
const MIN_FOCUS_PROBABILITY: f64 = 0.05;

/// An item of the random sample on which [`TermPriors`] are fitted.
#[derive(Debug)]
pub struct LikedTerms {
    pub fingerprint: u64,
    pub positives: u32,
    /// The item's TF-IDF vector. The item has the terms whose weight is positive.
    pub terms: SparseVector,
}

fn present_terms(vector: &SparseVector, term_count: u32) -> impl Iterator<Item = u32> {
    vector.iter().filter(move |(term, weight)| *term < term_count && *weight > 0.0).map(|(term, _)| *term)
}

/// The likes of some items, summed by term. The sums are integers, so their order does not matter.
#[derive(Default)]
struct TermLikes {
    total: u64,
    by_term: HashMap<u32, u64>,
}

impl TermLikes {
    fn add(&mut self, item: &LikedTerms, likes: u32, term_count: u32) {
        self.total += u64::from(likes);
        for term in present_terms(&item.terms, term_count) {
            *self.by_term.entry(term).or_default() += u64::from(likes);
        }
    }

    fn share(&self, term: u32) -> f64 {
        self.by_term.get(&term).map_or(0.0, |likes| *likes as f64 / self.total.max(1) as f64)
    }
}

/// How much each term is liked, by all users and by those with each attribute.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct TermPriors {
    /// Only terms with a lower number are used.
    term_count: u32,
    /// The share of all likes whose item has the term, if it is above [`MIN_LIKE_SHARE`].
    like_shares: BTreeMap<u32, f32>,
    /// The terms that the users with a feature prefer, with their log odds ratios.
    preferred_terms: BTreeMap<ContextFeature, SparseVector>,
}

impl TermPriors {
    /// Fits the priors of the first `term_count` terms to the likes of a `sample` of the items. Features with fewer than
    /// `min_users` are left out.
    pub fn fit(counts: &ContextLikeCounts, sample: &[LikedTerms], term_count: u32, min_users: u32) -> TermPriors {
        let mut all_likes = TermLikes::default();
        for item in sample {
            all_likes.add(item, item.positives, term_count);
        }
        if all_likes.total == 0 {
            // Without likes, the most common word would pass for a rare taste.
            return TermPriors::default();
        }
        let shares = all_likes.by_term.keys().map(|term| (*term, all_likes.share(*term) as f32));
        let like_shares = shares.filter(|(_, share)| *share > MIN_LIKE_SHARE).collect();

        let items: HashMap<u64, &LikedTerms> = sample.iter().map(|item| (item.fingerprint, item)).collect();
        let mut preferred_terms = BTreeMap::new();
        for (feature, user_count, likes) in counts.features().filter(|(_, user_count, _)| *user_count >= min_users) {
            let mut feature_likes = TermLikes::default();
            for (fingerprint, count) in likes {
                if let Some(item) = items.get(fingerprint) {
                    feature_likes.add(item, *count, term_count);
                }
            }
            let terms = significant_terms(&feature_likes, user_count, &all_likes);
            if !terms.is_empty() {
                preferred_terms.insert(feature, terms);
            }
        }
        TermPriors { term_count, like_shares, preferred_terms }
    }

    /// Returns the number of features that go with any term.
    pub fn feature_count(&self) -> usize {
        self.preferred_terms.len()
    }

    /// Returns the preferred terms of each of a user's most informative attributes, with their log odds ratios.
    pub fn attribute_terms(&self, attributes: &[ContextFeature]) -> Vec<SparseVector> {
        let strength = |terms: &SparseVector| terms.iter().map(|(_, weight)| *weight).fold(0.0, f32::max);
        let mut lists: Vec<&SparseVector> =
            attributes.iter().filter_map(|feature| self.preferred_terms.get(feature)).collect();
        lists.sort_by(|a, b| strength(b).total_cmp(&strength(a)));
        lists.into_iter().take(MAX_FEATURES_PER_USER).cloned().collect()
    }

    /// Returns the terms that a few `liked` items have in common, each with the probability that the user chose the
    /// items for it. Three dramas are a likely coincidence, whereas three westerns are not.
    pub fn shared_terms(&self, liked: &[&SparseVector]) -> SparseVector {
        let mut occurrences: Vec<u32> = liked.iter().flat_map(|item| present_terms(item, self.term_count)).collect();
        occurrences.sort_unstable();
        let terms_per_item = (occurrences.len() as f64 / liked.len().max(1) as f64).max(1.0);

        let mut shared = SparseVector::new();
        for same_term in occurrences.chunk_by(|a, b| a == b).filter(|same| same.len() >= MIN_SHARING_ITEMS) {
            let term = same_term[0];
            let share = f64::from(self.like_shares.get(&term).copied().unwrap_or(MIN_LIKE_SHARE));
            let focused_share = 1.0 - UNFOCUSED_SHARE * (1.0 - share);
            // The prior odds are divided among all terms in proportion to their likes.
            let log_odds = ln(FOCUS_ODDS * share / terms_per_item)
                + same_term.len() as f64 * ln(focused_share / share)
                + liked.len().saturating_sub(same_term.len()) as f64 * ln(UNFOCUSED_SHARE);
            let probability = 1.0 / (1.0 + exp(-log_odds.clamp(-20.0, 20.0)));
            if probability >= MIN_FOCUS_PROBABILITY {
                shared.push((term, probability as f32));
            }
        }
        shared
    }

    /// Returns true if all shares and weights are within their ranges.
    pub fn is_valid(&self) -> bool {
        self.like_shares.values().all(|share| (MIN_LIKE_SHARE..=1.0).contains(share))
            && self.preferred_terms.values().flatten().all(|(_, weight)| (0.0..=MAX_LOG_ODDS_RATIO).contains(weight))
    }
}

/// Returns the terms that a feature's users like significantly more often than all users, with their log odds ratios.
fn significant_terms(feature_likes: &TermLikes, user_count: u32, all_likes: &TermLikes) -> SparseVector {
    // One user's likes resemble each other, so together they count as one observation.
    let observations = u64::from(user_count).min(feature_likes.total) as f64;
    let mut z_scores = Vec::new();
    for &term in feature_likes.by_term.keys() {
        let observed = feature_likes.share(term);
        let expected = all_likes.share(term);
        let variance = expected * (1.0 - expected) / observations;
        if variance > 0.0 && observed * observations >= MIN_SUPPORTING_USERS {
            z_scores.push((term, (observed - expected) / variance.sqrt()));
        }
    }
    z_scores.retain(|(_, z_score)| *z_score >= MIN_Z_SCORE);
    z_scores.sort_unstable_by(|a, b| b.1.total_cmp(&a.1).then(a.0.cmp(&b.0)));
    z_scores.truncate(MAX_TERMS_PER_FEATURE);
    z_scores.sort_unstable_by_key(|(term, _)| *term);

    let mut terms = SparseVector::with_capacity(z_scores.len());
    for (term, _) in z_scores {
        let expected = all_likes.share(term);
        let shrunk = (observations * feature_likes.share(term) + PRIOR_USERS * expected) / (observations + PRIOR_USERS);
        let odds_ratio = shrunk * (1.0 - expected) / (expected * (1.0 - shrunk).max(f64::EPSILON));
        terms.push((term, (ln(odds_ratio) as f32).clamp(0.0, MAX_LOG_ODDS_RATIO)));
    }
    terms
}

/// Returns the largest of the `weights` of the terms that an item has, or 0. They are not summed, because a category and
/// the same word in the title are one piece of evidence.
pub fn strongest_match(weights: &SparseVector, item: &SparseVector) -> f32 {
    let has_term = |term: u32| item.binary_search_by_key(&term, |(term, _)| *term).is_ok_and(|at| item[at].1 > 0.0);
    weights.iter().filter(|(term, _)| has_term(*term)).map(|(_, weight)| *weight).fold(0.0, f32::max)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::priors::ContextLikeCounter;

    const TRADE_KEY: u32 = 0;
    const UNRELATED_KEY: u32 = 1;
    const UNIVERSAL_TERM: u32 = 99;

    fn offer(trade: u32) -> SparseVector {
        vec![(trade, 1.0), (UNIVERSAL_TERM, 1.0)]
    }

    /// Each of 300 users in ten trades likes one offer of their trade, which nobody else likes.
    fn fit_job_board(min_users: u32) -> TermPriors {
        let mut counter = ContextLikeCounter::default();
        let mut sample = Vec::new();
        for user in 0..300u32 {
            counter.start_user();
            counter.add((TRADE_KEY, user % 10), user);
            counter.add((UNRELATED_KEY, user % 7), user);
            sample.push(LikedTerms { fingerprint: user.into(), positives: 1, terms: offer(user % 10) });
        }
        let fingerprints: Vec<u64> = (0..300).collect();
        TermPriors::fit(&counter.finish(&fingerprints), &sample, UNIVERSAL_TERM + 1, min_users)
    }

    #[test]
    fn only_an_informative_attribute_with_enough_users_leads_to_terms() {
        let priors = fit_job_board(1);
        let lists = priors.attribute_terms(&[(TRADE_KEY, 3), (UNRELATED_KEY, 3)]);
        assert_eq!(lists.len(), 1);
        assert!(strongest_match(&lists[0], &offer(3)) > 4.0);
        assert_eq!(strongest_match(&lists[0], &offer(4)), 0.0);
        assert!(priors.is_valid());
        assert_eq!(fit_job_board(31).feature_count(), 0);
    }

    #[test]
    fn three_likes_of_a_rare_term_are_a_taste_unless_most_likes_lack_it() {
        let priors = fit_job_board(1);
        let probability = |trades: &[u32]| {
            let liked: Vec<SparseVector> = trades.iter().copied().map(offer).collect();
            strongest_match(&priors.shared_terms(&Vec::from_iter(&liked)), &offer(3))
        };
        assert!(probability(&[3, 3, 3]) > 0.9);
        assert!(probability(&[3, 3, 3, 4, 5, 6, 7]) < 0.2);
        assert_eq!(probability(&[3, 3]), 0.0);
        assert_eq!(probability(&[]), 0.0);
    }
}
