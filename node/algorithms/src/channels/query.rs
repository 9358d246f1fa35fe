//! The query that channels and ranking features read: a summary of a user's history and the request's context.

use super::content::ProfileLookup;
use super::graph::GraphQuery;
use super::imported::channel::ImportedChannelQuery;
use super::own_history::PastLikes;
use crate::windows::{TimedLike, WindowValues};
use docent_model::content::SparseVector;
use docent_model::ranker::QueryFeatures;
use docent_model::ratings::RatingVector;
use docent_types::anonymity::SimilarityEvidence;
use docent_types::context::ContextFeature;
use serde::{Deserialize, Serialize};
use std::sync::OnceLock;

/// The index of the short recency span, about two or three likes, in the arrays that have a value per span.
pub(crate) const SHORT_TERM: usize = 0;
/// The index of the long recency span, about a dozen likes.
pub(crate) const LONG_TERM: usize = 1;

/// Everything that a shard needs to compute a candidate's features.
///
/// Serving encodes it with `composite::query_encoding`. The derived encoding is only for the workers of one training job.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct CompositeQuery {
    /// The number of liked items that the version knows.
    pub(crate) history_len: u32,
    /// What a similar-items query may use. It is `None` for a user's recommendations.
    pub(crate) similarity_evidence: Option<SimilarityEvidence>,
    /// The number of training positives of the item to which the response should be similar.
    pub(crate) viewed_positives: u32,
    /// The date of that item, if it has one. A job's queries lack it.
    #[serde(skip)]
    pub(crate) viewed_available_from_ms: Option<i64>,
    /// True if similar items should be near that item. A job's queries lack it.
    #[serde(skip)]
    pub(crate) seeks_nearby_alternatives: bool,
    /// True if the response may have only items that were in an order with those of the history.
    pub(crate) is_bought_together: bool,
    /// True if the response must not show what a single user did. Jobs have no such queries.
    #[serde(skip)]
    pub(crate) is_public: bool,
    /// False if the history has only cold-start items.
    pub(crate) has_trained_item: bool,
    pub(crate) history: GraphQuery,
    /// The weight of each liked item, in the order of `history`. Empty if all weights are 1.
    pub(crate) history_weights: Vec<f32>,
    /// The user's likes of each item, in the order of `history`. Empty for a model that knows no repeats.
    pub(crate) past_likes: Vec<PastLikes>,
    /// The fingerprints of the newest items of the latest visit, with weights that sum to 1.
    pub(crate) last_visit: Vec<(u64, f32)>,
    /// For each span, the fingerprints of the most recent items with their recency weights.
    pub(crate) recent: [Vec<(u64, f32)>; 2],
    /// The user's iALS vector. Empty if there is no history.
    pub(crate) vector: Vec<f32>,
    /// The user's vector in the sequence model. Empty if there is none, or it knows none of the newest items.
    pub(crate) sequence_vector: Vec<f32>,
    /// The user's vector among the imported ones, if the version has any.
    pub(crate) imported: Option<ImportedChannelQuery>,
    /// The user's vector in the rating model, if the version has one.
    pub(crate) rating_vector: Option<RatingVector>,
    /// For each span, the unit vector of the recency-weighted mean of the items' normalized rows. They are empty in
    /// a blend's personal query, whose scores use no cosines.
    pub(crate) recent_directions: [Vec<f32>; 2],
    /// The TF-IDF profile of the whole history.
    pub(crate) profile: SparseVector,
    /// The TF-IDF profile of the last likes.
    pub(crate) recent_profile: SparseVector,
    /// Derived from the two profiles by the first search, after which they must not change.
    #[serde(skip)]
    pub(crate) profile_lookup: OnceLock<ProfileLookup>,
    /// The latitude and longitude of the most recent items that have a location.
    pub(crate) history_locations: Vec<[f32; 2]>,
    /// The number of likes in the latest visit.
    pub(crate) last_visit_len: u32,
    /// The share of the user's likes that were repeats.
    pub(crate) repeat_share: f32,
    /// The time of the newest like, in Unix milliseconds.
    pub(crate) last_like_ms: Option<i64>,
    /// The hours from that like to the request, or 0 if the visit continues.
    pub(crate) idle_hours: f32,
    /// The time for which live counts are read, or `None` to do without them.
    pub(crate) counts_time_ms: Option<i64>,
    /// The most recent likes, if the schema declares window features. A cached query holds them. Before the query is
    /// sent, `with_request_time` replaces them by `window_values`.
    pub(crate) likes: Vec<TimedLike>,
    pub(crate) window_values: WindowValues,
    pub(crate) attributes: Vec<ContextFeature>,
    pub(crate) preferred_terms: PreferredTerms,
    pub(crate) context: Vec<ContextFeature>,
    pub(crate) location: Option<[f32; 2]>,
}

impl CompositeQuery {
    /// Returns true for a user's recommendations, and false for the items that go with other items.
    pub(crate) fn is_personal(&self) -> bool {
        self.similarity_evidence.is_none() && !self.is_bought_together
    }

    /// Returns false if the scores do not depend on the cosines between vectors.
    pub(crate) fn needs_cosines(&self) -> bool {
        !self.recent_directions[SHORT_TERM].is_empty()
    }

    /// Returns the ascending fingerprints of the items that only the repeats channel may propose.
    pub(crate) fn own_fingerprints(&self) -> &[u64] {
        if self.past_likes.is_empty() { &[] } else { self.history.sources().liked }
    }

    /// Returns the factor of each dislike in the graph filter. Together they count as no more than there are likes, or
    /// a critical user's scores would all be 0. Versions without a rating model were fitted without this limit.
    pub(crate) fn dislike_factor(&self) -> f32 {
        let sources = self.history.sources();
        if self.rating_vector.is_none() || sources.disliked.len() <= sources.liked.len() {
            return 1.0;
        }
        sources.liked.len() as f32 / sources.disliked.len() as f32
    }

    /// Returns the content profiles, prepared for searching.
    pub(crate) fn profile_lookup(&self) -> &ProfileLookup {
        self.profile_lookup.get_or_init(|| ProfileLookup::new(&self.profile, &self.recent_profile))
    }

    /// Returns true if the user's last visit ended before the request.
    pub(crate) fn is_visit_start(&self) -> bool {
        self.idle_hours > 0.0
    }

    /// Returns the number of likes in the visit to which the request belongs.
    pub(crate) fn current_visit_len(&self) -> u32 {
        if self.is_visit_start() { 0 } else { self.last_visit_len }
    }

    /// Returns what the weights of a learned ranker depend on.
    pub(crate) fn features(&self) -> QueryFeatures {
        QueryFeatures { history_len: self.history_len, is_visit_start: self.is_visit_start() }
    }
}

/// The terms that a new user is expected to want, with their log odds.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct PreferredTerms {
    /// One list for each informative attribute of the user.
    pub(crate) by_attribute: Vec<SparseVector>,
    /// The terms that the liked items have in common.
    pub(crate) shared: SparseVector,
}

impl PreferredTerms {
    /// Returns the content profile that retrieves items for the user's attributes. It is empty if they say nothing.
    pub(crate) fn attribute_profile(&self) -> SparseVector {
        let mut terms: SparseVector = self.by_attribute.concat();
        terms.sort_by_key(|(term, _)| *term);
        let by_term = terms.chunk_by(|a, b| a.0 == b.0);
        by_term.map(|same| (same[0].0, same.iter().map(|(_, weight)| weight).sum::<f32>())).collect()
    }
}
