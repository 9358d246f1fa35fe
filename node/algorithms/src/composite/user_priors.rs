//! Log odds that are added to the ranker's scores, for what a user has shown about themselves (decision 0105).
//!
//! The ranker is fitted on items with likes, where co-occurrence already explains a user's trade, genre or town. It
//! therefore learns little about them that carries over to new users and new items. These priors apply to every
//! candidate alike, whether or not it has likes.

use super::parameters::ModelParameters;
use super::query::LikedItem;
use crate::channels::nearby::km_to_nearest;
use crate::channels::{CompositeQuery, PreferredTerms};
use crate::items::ItemEntry;
use crate::ranker::TravelRange;
use crate::ranker::features::BuiltInFeature;
use docent_model::arithmetic::dot;
use docent_model::content::SparseVector;
use docent_model::ranker::{FEATURE_COUNT, FeatureVector};
use docent_model::term_priors::strongest_match;
use docent_types::context::ContextFeature;
use docent_types::query::FeatureContribution;

/// From this number of likes on, the history alone describes a user's taste.
const ESTABLISHED_HISTORY_LEN: usize = 16;
/// The number of likes up to which a shared term has its full weight.
const NEW_HISTORY_LEN: usize = 5;
/// The log odds for an item with a term for which the user has certainly chosen their first likes.
const SHARED_TERM_LOG_ODDS: f32 = 0.9;
/// The factor of those log odds at the start of a visit, where the ranker leans towards best sellers.
const VISIT_START_FACTOR: f32 = 1.5;

/// The extra weight of the feature `orders` while a user is buying. The ranker does not know the types of the last likes.
const CART_ORDERS_WEIGHT: f32 = 0.6;
/// The share of the ranker's reward for content that is deducted. Below 1, more similar items still come first.
const RANKER_OVERLAP: f32 = 0.7;
/// The features by which the ranker itself rewards a shared term.
const CONTENT_FEATURES: [BuiltInFeature; 2] = [BuiltInFeature::Content, BuiltInFeature::ContentRecent];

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
}

/// The priors of one query.
pub(super) struct UserPriors<'a> {
    query: &'a CompositeQuery,
    /// The range, with the log odds that the ranker does not give by itself.
    travel_range: Option<TravelRange>,
    /// The ranker's weights of the [`CONTENT_FEATURES`].
    content_weights: [f32; CONTENT_FEATURES.len()],
    is_buying: bool,
}

impl<'a> UserPriors<'a> {
    /// Returns `None` if the query is scored by the ranker alone.
    pub(super) fn new(model: &ModelParameters, query: &'a CompositeQuery) -> Option<UserPriors<'a>> {
        if !query.uses_priors || model.ranker.imported_for(query).is_some() {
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
        let mut content_weights = [0.0; CONTENT_FEATURES.len()];
        if !query.preferred_terms.shared.is_empty() {
            content_weights = CONTENT_FEATURES.map(|feature| model.ranker.linear_weight(query, feature));
        }
        Some(UserPriors { query, travel_range, content_weights, is_buying: is_buying(model, query) })
    }

    /// Returns the penalty for an item that is far from both the history and the request, or `None` without locations.
    fn distance_log_odds(&self, item: &ItemEntry) -> Option<f32> {
        let range = self.travel_range?;
        let location = item.location?;
        let to_history = km_to_nearest(&self.query.history_locations, location)?;
        let to_request = km_to_nearest(self.query.location.as_slice(), location).unwrap_or(f32::INFINITY);
        Some(-range.log_odds * range.remoteness(to_history.min(to_request)))
    }

    /// Returns what an item gets for a term that the user's likes share, less what the ranker gives it for its content.
    fn shared_term_log_odds(&self, item: &ItemEntry, features: &FeatureVector) -> f32 {
        let visit_factor = if self.query.is_visit_start() { VISIT_START_FACTOR } else { 1.0 };
        let log_odds = visit_factor * strongest_match(&self.query.preferred_terms.shared, &item.terms);
        let from_ranker = dot(&self.content_weights, &CONTENT_FEATURES.map(|feature| features[feature as usize]));
        (log_odds - RANKER_OVERLAP * from_ranker.max(0.0)).max(0.0)
    }

    fn named_log_odds(&self, item: &ItemEntry, features: &FeatureVector) -> [(&'static str, f32); 4] {
        let by_attribute = &self.query.preferred_terms.by_attribute;
        [
            ("prior.attributes", by_attribute.iter().map(|terms| strongest_match(terms, &item.terms)).sum()),
            ("prior.shared_term", self.shared_term_log_odds(item, features)),
            ("prior.cart", f32::from(self.is_buying) * CART_ORDERS_WEIGHT * features[BuiltInFeature::Orders as usize]),
            ("prior.distance", self.distance_log_odds(item).unwrap_or(0.0)),
        ]
    }

    /// Returns what is added to an item's score.
    pub(super) fn log_odds(&self, item: &ItemEntry, features: &FeatureVector) -> f32 {
        self.named_log_odds(item, features).iter().map(|(_, log_odds)| log_odds).sum()
    }

    /// Returns the priors that change an item's score.
    pub(super) fn contributions(&self, item: &ItemEntry, features: &FeatureVector) -> Vec<FeatureContribution> {
        let nonzero = self.named_log_odds(item, features).into_iter().filter(|(_, log_odds)| *log_odds != 0.0);
        nonzero.map(|(name, value)| FeatureContribution { name: name.to_owned(), value, contribution: value }).collect()
    }
}

/// Returns true if the visit continues and its newest like is a purchase, or stands for one because the model knows no
/// other likes. It is false for a model of 0.1.0.
fn is_buying(model: &ModelParameters, query: &CompositeQuery) -> bool {
    let Some(similarity) = &model.similarity else { return false };
    let has_just_bought = query.past_likes.iter().any(|item| item.likes_since == 0 && item.is_purchased);
    !query.is_visit_start() && (has_just_bought || similarity.catalog.are_likes_purchases)
}
