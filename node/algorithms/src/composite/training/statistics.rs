//! Fits a model's [`CatalogStatistics`] without collecting the catalog in one place.
//!
//! Owners count the terms of their items, and user workers count likes by context. The chief worker merges the counts,
//! and fits everything else on a sample of the items.

use super::catalog_sample::TrainingAttributeTypes;
use super::timeline::TimelineView;
use super::untrained_items::{MAX_UNTRAINED_PER_VIRTUAL_WORKER, UntrainedSummary};
use crate::channels::content::text_width;
use crate::channels::{CatalogStatistics, SearchLimits};
use crate::part::{ItemActivity, ItemContent, PartItem, VectorPart};
use crate::ranker::learned::LearnedRankerOptions;
use crate::windows::FeatureWindows;
use docent_model::content::{
    FRAGMENT_BIT, SampledItem, TermCounts, TermFrequencies, UntrainedItems, Vocabulary, popularity_factor,
};
use docent_model::embedding::PcaProjection;
use docent_model::priors::{ContextLikeCounter, ContextLikeCounts};
use docent_model::term_priors::{LikedTerms, TermPriors};
use docent_placement::hash::fingerprint;
use docent_train::user_side::UserSide;
use docent_train::{ItemInput, TrainError};
use docent_types::ItemId;
use docent_types::anonymity::NO_ANONYMITY_THRESHOLD;
use docent_types::item::Item;
use docent_types::schema::Schema;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, HashMap, HashSet};

/// The metric with the number of items from which the vocabulary was built.
pub(super) const VOCABULARY_ITEMS_METRIC: &str = "vocabulary.items";
/// The number of items that each virtual worker contributes to the sample, 65,536 in total.
const SAMPLE_ITEMS_PER_VIRTUAL_WORKER: usize = 1_024;
/// The maximum number of (context feature, like) pairs that a virtual worker counts, about two million in total.
const MAX_CONTEXT_LIKES: usize = 1 << 15;
/// The maximum number of such pairs per user, newest first, so that a few users cannot exhaust the budget.
const MAX_CONTEXT_LIKES_PER_USER: usize = 1 << 10;

/// What the chief worker needs to know about the items of one virtual worker.
#[derive(Serialize, Deserialize)]
pub(super) struct ItemSummary {
    /// The counts of all terms except those of embeddings, which are not known yet.
    term_counts: TermCounts,
    /// The first items in the order of their slots, which is random.
    sample: Vec<SummarizedItem>,
    /// The fingerprint and the number of positives of every item.
    positives: Vec<(u64, u32)>,
    /// The last day on which any of the items was liked.
    last_day: Option<u32>,
    /// The other fields describe only trained items.
    untrained: UntrainedSummary,
}

#[derive(Serialize, Deserialize)]
struct SummarizedItem {
    content: ItemContent,
    row: Vec<f32>,
    popularity_factor: f32,
}

/// Visits the metadata of each of a virtual worker's trained `items`, in any order.
///
/// An item without metadata is visited as a stub, so that the model does not depend on whether its stub had reached the
/// item shard when the training snapshot was taken.
pub(super) fn visit_trained_items(
    input: &dyn ItemInput,
    virtual_worker: u16,
    items: &[&str],
    visit: &mut dyn FnMut(&Item),
) -> Result<(), TrainError> {
    let mut unvisited: HashSet<&str> = items.iter().copied().collect();
    input.visit_items(virtual_worker, &mut |item| {
        if unvisited.remove(item.item_id.as_str()) {
            visit(item);
        }
    })?;
    if !unvisited.is_empty() {
        input.visit_deleted_items(virtual_worker, &mut |labels| {
            if unvisited.remove(labels.item_id.as_str()) {
                visit(labels);
            }
        })?;
    }
    for id in items.iter().filter(|id| unvisited.contains(**id)) {
        visit(&Item::stub(ItemId::new(*id)?));
    }
    Ok(())
}

impl ItemSummary {
    /// Summarizes the items of one virtual worker, whose trained vectors are in `rows`.
    pub(super) fn new(
        input: &dyn ItemInput,
        virtual_worker: u16,
        rows: &VectorPart,
        activity: &[ItemActivity],
        types: &TrainingAttributeTypes,
    ) -> Result<ItemSummary, TrainError> {
        let schema = input.schema();
        let ids: Vec<&str> = rows.items.iter().map(|item| &*item.id).collect();
        let indexes: HashMap<&str, usize> = ids.iter().copied().zip(0..).collect();
        let mut contents = vec![ItemContent::default(); ids.len()];
        visit_trained_items(input, virtual_worker, &ids, &mut |item| {
            contents[indexes[item.item_id.as_str()]] = types.extract_content(item, &schema);
        })?;
        let term_counts = TermCounts::from_items(contents.iter().map(|content| &content.terms), 1.0);

        let positives: Vec<(u64, u32)> =
            rows.items.iter().map(|PartItem { id, positives, .. }| (fingerprint(id), *positives)).collect();
        let vectors = rows.vectors.chunks_exact(usize::from(rows.dim));
        let mut sample = Vec::new();
        for ((content, row), (fingerprint, positives)) in contents.into_iter().zip(vectors).zip(&positives) {
            if sample.len() == SAMPLE_ITEMS_PER_VIRTUAL_WORKER {
                break;
            }
            let popularity_factor = popularity_factor(*positives, *fingerprint);
            sample.push(SummarizedItem { content, row: row.to_vec(), popularity_factor });
        }
        let last_day = activity.iter().filter_map(|days| days.last()).map(|(day, _)| *day).max();
        let free_sample_size = SAMPLE_ITEMS_PER_VIRTUAL_WORKER - sample.len();
        let untrained = UntrainedSummary::read(input, virtual_worker, &ids, free_sample_size, types)?;
        Ok(ItemSummary { term_counts, sample, positives, last_day, untrained })
    }

    /// Iterates over the fingerprints of the sampled trained items, each with the hashes of its words and labels.
    pub(super) fn sampled_terms(&self) -> impl Iterator<Item = (u64, Vec<u64>)> {
        self.positives.iter().zip(&self.sample).map(|((fingerprint, _), item)| {
            let terms = item.content.terms.iter().map(|(term, _)| *term);
            (*fingerprint, terms.filter(|term| term & FRAGMENT_BIT == 0).collect())
        })
    }

    /// Returns the number of untrained items that a replay has no room for.
    pub(super) fn omitted_item_count(&self) -> usize {
        self.untrained.item_count.saturating_sub(MAX_UNTRAINED_PER_VIRTUAL_WORKER)
    }

    /// Returns the number of trained and untrained items.
    pub(super) fn item_count(&self) -> usize {
        self.positives.len() + self.untrained.item_count
    }
}

/// Some users' training likes by context feature.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct ContextLikes {
    pub(super) counts: ContextLikeCounts,
    /// The number of (context feature, like) pairs that were counted.
    pub(super) counted_pairs: u64,
    /// The number of pairs that exceeded the limits.
    pub(super) dropped_pairs: u64,
}

impl ContextLikes {
    /// Counts the likes of a worker's users.
    pub(super) fn count(side: &UserSide, options: &LearnedRankerOptions) -> ContextLikes {
        let mut likes = ContextLikes::default();
        let mut counter = ContextLikeCounter::default();
        let mut features = Vec::new();
        for (_, rows) in &side.virtual_workers {
            let mut budget = MAX_CONTEXT_LIKES;
            for timeline in side.timelines.users.range(rows.clone()) {
                let user = TimelineView::from_decoded(side, &timeline);
                let max_pairs = budget.min(MAX_CONTEXT_LIKES_PER_USER);
                let mut pair_count = 0;
                counter.start_user();
                for like in user.timeline.trained.iter().rev() {
                    features.clear();
                    if options.time_context {
                        features.extend(user.encoded_context(like.details, Some(like.last_ts_ms)).features);
                    } else if let Some(context) = user.recorded_context(like.details) {
                        features.extend(&context.features);
                    }
                    features.extend(user.attributes());
                    let counted = features.len().min(max_pairs - pair_count);
                    for feature in &features[..counted] {
                        counter.add(*feature, like.item);
                    }
                    pair_count += counted;
                    likes.dropped_pairs += (features.len() - counted) as u64;
                }
                budget -= pair_count;
                likes.counted_pairs += pair_count as u64;
            }
        }
        let fingerprints: Vec<u64> = side.timelines.items.iter().map(|(_, id)| fingerprint(id)).collect();
        likes.counts = counter.finish(&fingerprints);
        likes
    }

    /// Adds the counts of other users.
    pub(super) fn merge(self, other: ContextLikes) -> ContextLikes {
        ContextLikes {
            counts: self.counts.merge(other.counts),
            counted_pairs: self.counted_pairs + other.counted_pairs,
            dropped_pairs: self.dropped_pairs + other.dropped_pairs,
        }
    }
}

/// Fits the statistics and the term priors. Also returns metrics that say what the limits left out.
pub(super) fn fit_statistics(
    summaries: Vec<ItemSummary>,
    context_likes: ContextLikes,
    schema: &Schema,
    types: TrainingAttributeTypes,
    options: &LearnedRankerOptions,
    limits: SearchLimits,
) -> (CatalogStatistics, TermPriors, BTreeMap<String, f64>) {
    let mut term_counts = Vec::new();
    let mut sample = Vec::new();
    let mut positives = Vec::new();
    let mut last_day = None;
    let mut sampled_positives = Vec::new();
    let mut untrained_sample = Vec::new();
    let item_count: usize = summaries.iter().map(ItemSummary::item_count).sum();
    for summary in summaries {
        untrained_sample.extend(summary.untrained.sample);
        term_counts.push(summary.untrained.term_counts);
        sampled_positives.extend(summary.positives.iter().take(summary.sample.len()).copied());
        term_counts.push(summary.term_counts);
        sample.extend(summary.sample);
        positives.extend(summary.positives);
        last_day = last_day.max(summary.last_day);
    }

    let mut contents: Vec<&mut ItemContent> =
        sample.iter_mut().map(|item| &mut item.content).chain(&mut untrained_sample).collect();
    let projection =
        PcaProjection::fit(contents.iter().map(|content| &content.embedding), text_width(schema.text_encoder));
    let embedding_terms: Vec<TermFrequencies> =
        contents.iter().map(|content| projection.terms(&content.embedding)).collect();
    let items_per_sampled_item = item_count as f64 / contents.len().max(1) as f64;
    term_counts.push(TermCounts::from_items(embedding_terms.iter(), items_per_sampled_item));
    for (content, terms) in contents.iter_mut().zip(embedding_terms) {
        content.terms.extend(terms);
    }
    let sample: Vec<SampledItem<'_>> = sample
        .iter()
        .map(|item| SampledItem {
            terms: &item.content.terms,
            row: &item.row,
            popularity_factor: item.popularity_factor,
        })
        .collect();
    let term_counts = TermCounts::merge(term_counts.into_iter());
    let untrained_terms: Vec<TermFrequencies> = untrained_sample.into_iter().map(|content| content.terms).collect();
    let untrained = UntrainedItems { count: item_count - positives.len(), sample: &untrained_terms };
    let vocabulary = Vocabulary::fit(
        term_counts,
        positives.len(),
        &sample,
        untrained,
        projection.axis_count(),
        limits.max_champions(),
    );

    let mut liked_terms = Vec::with_capacity(sample.len());
    for (item, (fingerprint, positives)) in sample.iter().zip(sampled_positives) {
        liked_terms.push(LikedTerms { fingerprint, positives, terms: vocabulary.vector(item.terms) });
    }
    let term_count = vocabulary.whole_term_count();
    let term_priors = TermPriors::fit(&context_likes.counts, &liked_terms, term_count, schema.anonymity_threshold);

    let metrics = [
        (VOCABULARY_ITEMS_METRIC, item_count as f64),
        ("vocabulary.terms", vocabulary.term_count() as f64),
        ("vocabulary.dropped_terms", vocabulary.dropped_term_count() as f64),
        ("vocabulary.inferred_attributes", types.inferred.len() as f64),
        ("context.features_with_terms", term_priors.feature_count() as f64),
        ("context.pairs", context_likes.counted_pairs as f64),
        ("context.dropped_pairs", context_likes.dropped_pairs as f64),
    ];
    let statistics = CatalogStatistics {
        has_content: true,
        attribute_types: types.all,
        projection,
        vocabulary,
        priors: context_likes.counts.fit(positives),
        has_clock: options.time_context,
        has_anonymity_threshold: schema.anonymity_threshold > NO_ANONYMITY_THRESHOLD,
        windows: FeatureWindows { features: schema.features.clone(), end_day: last_day.unwrap_or(0) },
        text_encoder: schema.text_encoder,
    };
    (statistics, term_priors, metrics.map(|(name, value)| (name.to_owned(), value)).into())
}
