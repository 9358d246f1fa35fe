//! The pipeline's side of the click model: which lists it ranks, and what the item shards said about their items.

use crate::backend::PipelineBackend;
use crate::context::QueryContext;
use crate::stages::build_query::CandidateChannel;
use docent_placement::hash::fingerprint;
use docent_proto::internal::clicks::{ClickResults, ClickSearch, TrialCandidate};
use docent_proto::internal::query::EncodedQuery;
use docent_proto::internal::shard::RetrievalSource;
use docent_scoring::terms::clicks::ClickEvidence;
use docent_types::ItemId;
use docent_types::click_model::{ClickPrediction, ClickVector};
use docent_types::query::{FeatureContribution, QuerySubject, RecommendedItem};

/// A user's random choices stay the same for this long, so that a reload shows the same items.
const SEED_SPAN_MS: i64 = 6 * 3_600_000;
/// The number of a list's first items whose features are stored. Few clicks fall on the others.
const MAX_PREDICTED_ITEMS: usize = 24;

/// Returns the search that takes the place of a personal list's first channel, without trials. Returns `None` for every
/// other kind of list.
pub(crate) fn click_search(
    context: &QueryContext<'_, impl PipelineBackend>,
    first_channel: &CandidateChannel,
    user_exposure: Option<EncodedQuery>,
) -> Option<ClickSearch> {
    let subject = match &context.request.subject {
        QuerySubject::User(user_id) | QuerySubject::Basket(_, Some(user_id)) => user_id.as_str(),
        QuerySubject::Basket(events, None) => events.last().map_or("", |event| event.item_id.as_str()),
        _ => return None,
    };
    let (model, store_code) = match &first_channel.retrieval_source {
        RetrievalSource::Model { version, query } => (Some((*version, query.clone())), None),
        RetrievalSource::Popular(search) => (None, search.store_code.clone()),
        _ => (None, None),
    };
    let span = context.at_ms().unwrap_or(context.now_ms) / SEED_SPAN_MS;
    let seed = fingerprint(&format!("{subject} {span} {}", context.model_version()));
    Some(ClickSearch { model, user_exposure, seed, trial_count: 0, store_code })
}

/// What the searches of one request have returned about the click model.
#[derive(Default)]
pub(crate) struct ExposureReport {
    is_requested: bool,
    wants_served_lists: bool,
    weights: Option<ClickVector>,
    /// Each with the fingerprint of its item. Few are ever looked up.
    features: Vec<(u64, ClickVector)>,
    /// The candidates for trials, best first.
    pub(crate) trials: Vec<TrialCandidate>,
}

impl ExposureReport {
    /// Records the merged results of a [`ClickSearch`].
    pub(crate) fn record(&mut self, results: Option<ClickResults>) {
        self.is_requested = true;
        let Some(results) = results else { return };
        self.wants_served_lists = true;
        self.weights = self.weights.or(results.weights);
        self.features.extend(results.features);
        self.trials.extend(results.trials);
    }

    /// Returns true for a list that the click model ranks once exposure is known.
    pub(crate) fn is_requested(&self) -> bool {
        self.is_requested
    }

    /// Returns true if the click model could learn from this list, because clients report impressions or clicks.
    pub(crate) fn wants_served_lists(&self) -> bool {
        self.wants_served_lists
    }

    fn features_of(&self, item_id: &ItemId) -> Option<ClickVector> {
        let wanted = fingerprint(item_id.as_str());
        self.features.iter().find(|(item, _)| *item == wanted).map(|(_, features)| *features)
    }

    /// Returns what to store with a list, or `None` if the click model did not rank it.
    pub(crate) fn prediction(&self, items: &[RecommendedItem]) -> Option<ClickPrediction> {
        let features = items.iter().take(MAX_PREDICTED_ITEMS).map(|item| self.features_of(&item.item_id));
        Some(ClickPrediction { weights: self.weights?, features: features.collect() })
    }

    /// Appends the click model's terms to the model's own, if it has scored the item.
    pub(crate) fn explain(&self, item_id: &ItemId, contributions: &mut Vec<FeatureContribution>) {
        let (Some(weights), Some(features)) = (self.weights, self.features_of(item_id)) else { return };
        ClickEvidence { weights: &weights, features: &features }.explain(contributions);
    }
}
