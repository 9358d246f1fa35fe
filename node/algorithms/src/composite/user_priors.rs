//! Log odds that are added to the ranker's scores, for what a user has shown about themselves (decision 0105).
//!
//! The ranker is fitted on items with likes, where co-occurrence already explains a user's trade, genre or town. It
//! therefore learns little about them that carries over to new users and new items. These priors read only an item's
//! metadata, so they apply to every candidate alike.

use super::items::ItemEntry;
use super::parameters::ModelParameters;
use super::query::{CompositeQuery, LikedItem};
use crate::channels::nearby::{TravelRange, km_to_nearest};
use crate::ranker::features::BuiltInFeature;
use docent_model::content::SparseVector;
use docent_model::ranker::FEATURE_COUNT;
use docent_model::term_priors::strongest_match;
use docent_types::context::ContextFeature;
use docent_types::query::FeatureContribution;
use serde::{Deserialize, Serialize};

/// From this number of likes on, the history alone describes a user's taste.
const ESTABLISHED_HISTORY_LEN: usize = 16;
/// The number of likes up to which a shared term has its full weight.
const NEW_HISTORY_LEN: usize = 5;
/// The log odds for an item with a term for which the user has certainly chosen their first likes.
const SHARED_TERM_LOG_ODDS: f32 = 1.2;
/// The factor of those log odds at the start of a visit, where the ranker leans towards best sellers.
const VISIT_START_FACTOR: f32 = 1.5;

/// The terms that a new user is expected to want, with their log odds.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct PreferredTerms {
    /// One list for each informative attribute of the user.
    pub(super) by_attribute: Vec<SparseVector>,
    /// The terms that the liked items have in common.
    shared: SparseVector,
}

impl PreferredTerms {
    /// Finds a user's terms. Their weights fade as the history grows, but not with time.
    pub(super) fn new(model: &ModelParameters, attributes: &[ContextFeature], liked: &[LikedItem<'_>]) -> Self {
        let Some(priors) = model.term_priors.as_ref().filter(|_| liked.len() < ESTABLISHED_HISTORY_LEN) else {
            return PreferredTerms::default();
        };
        let mut by_attribute = priors.attribute_terms(attributes);
        for (_, weight) in by_attribute.iter_mut().flatten() {
            *weight /= (1 + liked.len()) as f32;
        }

        let liked_terms: Vec<&SparseVector> = liked.iter().map(|like| &like.content.terms).collect();
        let mut shared = priors.shared_terms(&liked_terms);
        let fade = (ESTABLISHED_HISTORY_LEN - liked.len()) as f32 / (ESTABLISHED_HISTORY_LEN - NEW_HISTORY_LEN) as f32;
        for (_, weight) in &mut shared {
            *weight *= SHARED_TERM_LOG_ODDS * fade.min(1.0);
        }
        PreferredTerms { by_attribute, shared }
    }

    /// Returns the content profile that retrieves items for the user's attributes. It is empty if they say nothing.
    pub(crate) fn attribute_profile(&self) -> SparseVector {
        let mut terms: SparseVector = self.by_attribute.concat();
        terms.sort_by_key(|(term, _)| *term);
        let by_term = terms.chunk_by(|a, b| a.0 == b.0);
        by_term.map(|same| (same[0].0, same.iter().map(|(_, weight)| weight).sum::<f32>())).collect()
    }
}

/// The priors of one query.
pub(super) struct UserPriors<'a> {
    query: &'a CompositeQuery,
    /// The range, with the log odds that the ranker does not give by itself.
    travel_range: Option<TravelRange>,
}

impl<'a> UserPriors<'a> {
    /// Returns `None` if the query is scored by the ranker alone.
    pub(super) fn new(model: &ModelParameters, query: &'a CompositeQuery) -> Option<UserPriors<'a>> {
        if !query.uses_priors {
            return None;
        }
        let mut travel_range = model.travel_range;
        if let Some(range) = &mut travel_range {
            // Distance must not count twice where the ranker has learned it, and a negative weight must be made up for.
            let proximity = BuiltInFeature::ProximityHistory as usize;
            let mut features = [0.0; FEATURE_COUNT];
            features[proximity] = range.proximity_gap();
            let from_ranker = model.ranker.contributions(query, &features).map_or(0.0, |parts| parts[proximity]);
            range.log_odds = (range.log_odds - from_ranker).max(0.0);
        }
        Some(UserPriors { query, travel_range })
    }

    /// Returns the penalty for an item that is far from both the history and the request, or `None` without locations.
    fn distance_log_odds(&self, item: &ItemEntry) -> Option<f32> {
        let range = self.travel_range?;
        let location = item.location?;
        let to_history = km_to_nearest(&self.query.history_locations, location)?;
        let to_request = km_to_nearest(self.query.location.as_slice(), location).unwrap_or(f32::INFINITY);
        Some(-range.log_odds * range.remoteness(to_history.min(to_request)))
    }

    fn named_log_odds(&self, item: &ItemEntry) -> [(&'static str, f32); 3] {
        let PreferredTerms { by_attribute, shared } = &self.query.preferred_terms;
        let visit_factor = if self.query.is_visit_start() { VISIT_START_FACTOR } else { 1.0 };
        [
            ("prior.attributes", by_attribute.iter().map(|terms| strongest_match(terms, &item.terms)).sum()),
            ("prior.shared_term", visit_factor * strongest_match(shared, &item.terms)),
            ("prior.distance", self.distance_log_odds(item).unwrap_or(0.0)),
        ]
    }

    /// Returns what is added to an item's score.
    pub(super) fn log_odds(&self, item: &ItemEntry) -> f32 {
        self.named_log_odds(item).iter().map(|(_, log_odds)| log_odds).sum()
    }

    /// Returns the priors that change an item's score.
    pub(super) fn contributions(&self, item: &ItemEntry) -> Vec<FeatureContribution> {
        let nonzero = self.named_log_odds(item).into_iter().filter(|(_, log_odds)| *log_odds != 0.0);
        nonzero.map(|(name, value)| FeatureContribution { name: name.to_owned(), value, contribution: value }).collect()
    }
}
