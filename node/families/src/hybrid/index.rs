//! Retrieval and ranking on one item shard. Each channel proposes candidates, every candidate gets the full feature
//! vector, and the ranker orders them.

use super::content_index::{ContentEntry, ContentIndex, squared_km_from};
use super::features::{
    self, BUILT_IN_FEATURE_COUNT, BuiltInFeature, FACTORS_UNIT, FEATURE_NAMES, GRAPH_UNIT, NEXT_UNITS, nats,
};
use super::model::HybridParameters;
use super::query::{ContentPayload, HybridQuery, LAST, RECENT};
use crate::channels::graph::serving::{GraphQuery, build_retriever};
use crate::part::{HybridPart, ItemActivity, ItemContent};
use crate::channels::vectors::retriever::VectorRetriever;
use docent_index::{
    ExclusionSet, Exclusions, IndexSettings, NeighbourIndex, NeighbourScores, ScoredItem, SearchEngineKind,
};
use docent_model::arithmetic::{dot, inverse_norm, ln};
use docent_model::priors::ContextPrior;
use docent_model::ranker::FeatureVector;
use docent_proto::internal::query::EncodedQuery;
use docent_serving::algorithm::{
    ItemPayloadKind, RetrievalRequest, Retriever, ShardItems, UserFeedback, excluded_item_ids, to_index_exclusions,
};
use docent_shard::Interaction;
use docent_train::{SLOTS, wire};
use docent_types::context::ContextFeature;
use docent_types::item::{Item, ItemState};
use docent_types::{ItemId, Result, SlotRange, query};
use parking_lot::RwLock;
use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

/// The number of candidates per channel across all shards. The graph filter and iALS contribute twice as many.
///
/// Each shard retrieves its proportional share, so that the ranker sees the same distribution of candidates as in
/// training, where all items are in one index.
const CANDIDATES_PER_CHANNEL: usize = 32;
/// The length of each list of popular items. If a filter excludes them all, other channels and backfill take over.
const MAX_POPULAR_ITEMS: usize = 1_024;

/// The indexes of all channels for one model version on one shard.
#[derive(Debug)]
pub(super) struct HybridIndex {
    pub(super) version: Arc<HybridParameters>,
    graph: NeighbourIndex,
    transitions: NeighbourIndex,
    rows: VectorRetriever,
    content_index: RwLock<ContentIndex>,
    /// For each trained item, indexed by its item number in this shard, its index in the concatenated model parts.
    pub(super) trained: Vec<u32>,
    /// The numbers of the most popular items, best first, for each context feature and (under `None`) overall.
    popular: BTreeMap<Option<ContextFeature>, Vec<u32>>,
    /// This shard's share of [`CANDIDATES_PER_CHANNEL`].
    depth: usize,
}

/// A query's candidates in ascending order of item number, with their feature vectors.
pub(super) struct HybridCandidates {
    pub(super) numbers: Vec<u32>,
    pub(super) features: Vec<FeatureVector>,
}

impl HybridIndex {
    /// Builds the indexes. The items' content must be added afterwards.
    pub(super) fn build(
        version: Arc<HybridParameters>,
        mut parts: Vec<HybridPart>,
        items: &ShardItems<'_>,
    ) -> Result<HybridIndex> {
        let activity: Vec<ItemActivity> =
            parts.iter_mut().flat_map(|part| std::mem::take(&mut part.activity)).collect();
        let (graph, transitions, rows): (Vec<_>, Vec<_>, Vec<_>) =
            parts.into_iter().map(|part| (part.graph, part.transitions, part.rows)).collect();
        let slots = items.slots.first..items.slots.end;
        let mut content_index = ContentIndex::default();
        let in_shard =
            rows.iter().flat_map(|part| &part.items).zip(activity).filter(|(row, _)| slots.contains(&row.slot));
        let mut trained: Vec<_> = in_shard.zip(0..).collect();
        // Sort by id, so that an item's number is also its row in both neighbour indexes.
        trained.sort_unstable_by_key(|((row, _), _)| &row.id);
        for ((row, activity), _) in &mut trained {
            content_index.push(row.id.clone(), row.positives, std::mem::take(activity));
        }
        // The depth adds one standard deviation to the share, because the best items are not spread evenly over shards.
        let share = (CANDIDATES_PER_CHANNEL * slots.len()).div_ceil(usize::from(SLOTS));
        Ok(HybridIndex {
            graph: build_retriever::<GraphQuery>(&graph, items.slots)?.index,
            transitions: build_retriever::<GraphQuery>(&transitions, items.slots)?.index,
            rows: VectorRetriever::with_cold_start(&version.vectors, version.clone(), &rows, items)?,
            trained: trained.iter().map(|(_, index)| *index).collect(),
            popular: popular_items_by_context(&version.vocabulary.priors, &content_index.entries),
            content_index: RwLock::new(content_index),
            depth: (share + share.isqrt()).min(CANDIDATES_PER_CHANNEL),
            version,
        })
    }

    /// Builds one index of all trained items, with the content that they had in the training snapshot.
    pub(super) fn from_training_snapshot(
        version: Arc<HybridParameters>,
        mut parts: Vec<HybridPart>,
    ) -> Result<HybridIndex> {
        let contents: Vec<ItemContent> = parts.iter_mut().flat_map(|part| std::mem::take(&mut part.contents)).collect();
        let ids = parts.iter().flat_map(|part| &part.rows.items).map(|row| ItemId::new(&row.id));
        let ids: Vec<ItemId> = ids.collect::<Result<_>>()?;
        let for_each_item = &|visit: &mut dyn FnMut(&ItemState)| {
            for id in &ids {
                visit(&ItemState { item: Item::stub(id.clone()), is_taken_down: false, events: 0 });
            }
            Ok(())
        };
        let items = ShardItems {
            slots: SlotRange { first: 0, end: SLOTS },
            engine: SearchEngineKind::Exact,
            settings: &IndexSettings::default(),
            for_each_item,
        };
        let index = HybridIndex::build(version, parts, &items)?;
        for (id, content) in ids.iter().zip(contents) {
            index.set_content(id.as_str(), content, 0);
        }
        Ok(index)
    }

    fn set_content(&self, id: &str, content: ItemContent, digest: u64) {
        let terms = self.version.vocabulary.tf_idf_vector(&content);
        self.content_index.write().set_content(id, terms, content, digest);
    }

    pub(super) fn number(&self, id: &str) -> Option<u32> {
        self.content_index.read().number(id)
    }

    /// Builds a query from the items in this index. Liked items that are on other shards are ignored.
    pub(super) fn build_query(&self, feedback: &UserFeedback) -> Result<HybridQuery> {
        let rows = feedback
            .liked
            .iter()
            .filter_map(|like| Some((like.item_id.clone(), self.packed_content(like.item_id.as_str())?)));
        HybridQuery::new(&self.version, feedback, &rows.collect())
    }

    fn packed_content(&self, id: &str) -> Option<Vec<f32>> {
        let content_index = self.content_index.read();
        let number = content_index.number(id)? as usize;
        Some(ContentPayload::pack(self.rows.row(id)?, content_index.locations[number], &content_index.entries[number]))
    }

    /// Returns the most popular items for a context feature, or overall, best first.
    fn popular_items(&self, feature: Option<ContextFeature>) -> impl Iterator<Item = u32> {
        self.popular.get(&feature).into_iter().flatten().copied()
    }

    /// Returns this shard's candidates per channel for a list of `limit` items. It is constant up to a limit of 64.
    fn depth_for(&self, limit: usize) -> usize {
        self.depth.max(limit * self.depth / (2 * CANDIDATES_PER_CHANNEL))
    }

    /// Retrieves the candidates for a list of `limit` items and computes their features.
    pub(super) fn candidates(
        &self,
        query: &HybridQuery,
        exclude: Exclusions<'_>,
        limit: usize,
    ) -> Result<HybridCandidates> {
        let content_index = self.content_index.read();
        let channels = ChannelScores::new(self, &content_index, query);
        let mut numbers = channels.retrieve_candidates(exclude, limit);
        // Only iALS scores every item, so it is queried again if the channels found too few candidates.
        for k in [2 * self.depth_for(limit), limit] {
            let nearest = self.rows.nearest(&[&query.vector], &[exclude], k).swap_remove(0)?;
            numbers.extend(nearest.iter().filter_map(|hit| content_index.number(&hit.id)));
            numbers.sort_unstable();
            numbers.dedup();
            if numbers.len() >= limit || nearest.len() < k {
                break;
            }
        }
        Ok(HybridCandidates { features: channels.features(&numbers), numbers })
    }

    /// Computes the feature vectors of the items with these numbers.
    pub(super) fn compute_features(&self, query: &HybridQuery, numbers: &[u32]) -> Vec<FeatureVector> {
        ChannelScores::new(self, &self.content_index.read(), query).features(numbers)
    }

    fn top_items(&self, encoded: &EncodedQuery, exclude: Exclusions<'_>, limit: usize) -> Result<Vec<ScoredItem>> {
        let query: HybridQuery = encoded.decode()?;
        let HybridCandidates { numbers, features } = self.candidates(&query, exclude, limit)?;
        let scores = self.version.scoring(&query).scores(query.history_len, &features);
        let content_index = self.content_index.read();
        let mut scored: Vec<_> =
            numbers.iter().map(|number| &content_index.entries[*number as usize].id).zip(scores).collect();
        scored.sort_unstable_by(|a, b| b.1.total_cmp(&a.1).then_with(|| a.0.cmp(b.0)));
        Ok(scored.into_iter().take(limit).map(|(id, score)| ScoredItem { id: id.clone(), score }).collect())
    }
}

/// Returns the most popular items overall and, weighted by their lift, for each context feature.
fn popular_items_by_context(
    priors: &BTreeMap<ContextFeature, ContextPrior>,
    entries: &[ContentEntry],
) -> BTreeMap<Option<ContextFeature>, Vec<u32>> {
    let entries_by_fingerprint: BTreeMap<u64, (u32, u32)> =
        (0..).zip(entries).map(|(number, entry)| (entry.fingerprint, (number, entry.positives))).collect();

    let mut popular = BTreeMap::new();
    for (feature, prior) in priors {
        let mut scored = Vec::new();
        for (fingerprint, _) in &prior.likes {
            if let Some(&(number, positives)) = entries_by_fingerprint.get(fingerprint) {
                scored.push((number, positives as f32 * prior.lift(*fingerprint, positives)));
            }
        }
        popular.insert(Some(*feature), top_popular_items(scored));
    }
    let scored = entries_by_fingerprint.values().map(|&(number, positives)| (number, positives as f32)).collect();
    popular.insert(None, top_popular_items(scored));
    popular
}

fn top_popular_items(scored: Vec<(u32, f32)>) -> Vec<u32> {
    docent_model::blend::top_n(scored, MAX_POPULAR_ITEMS).into_iter().map(|(number, _)| number).collect()
}

/// Returns the sum of an item's log lifts under `priors`.
fn log_lift(priors: &[&ContextPrior], entry: &ContentEntry) -> f32 {
    priors.iter().fold(0.0, |sum, prior| sum + ln(prior.lift(entry.fingerprint, entry.positives).into()) as f32)
}

/// Returns how close `location` is to the nearest of some points, each given by its squared-distance function. The
/// value falls with the logarithm of the distance between 100 meters and 100 kilometers, and is 0 without a
/// location.
fn proximity(squared_distances: &[impl Fn([f32; 2]) -> f32], location: Option<[f32; 2]>) -> f32 {
    let Some(location) = location else { return 0.0 };
    let nearest = squared_distances.iter().map(|squared_km_to| squared_km_to(location)).reduce(f32::min);
    nearest.map_or(0.0, |squared_km| nats(100.0, 0.1 + squared_km.sqrt()))
}

/// One query's scores for all items in the graph, transitions and content channels.
struct ChannelScores<'a> {
    index: &'a HybridIndex,
    content_index: &'a ContentIndex,
    query: &'a HybridQuery,
    graph: NeighbourScores<'a>,
    /// The transition scores for the [`LAST`] and [`RECENT`] spans.
    next: [NeighbourScores<'a>; 2],
    /// The content similarity to the whole history and to the last likes.
    content: [Vec<f32>; 2],
}

impl<'a> ChannelScores<'a> {
    fn new(index: &'a HybridIndex, content_index: &'a ContentIndex, query: &'a HybridQuery) -> ChannelScores<'a> {
        ChannelScores {
            index,
            content_index,
            query,
            graph: index.graph.score_history(query.history.sources()),
            next: query.recent.each_ref().map(|recent| index.transitions.score_weighted_sources(recent)),
            content: query.profiles.each_ref().map(|profile| content_index.similarities(profile)),
        }
    }

    /// Returns the top items of every channel except iALS. An item may occur several times.
    fn retrieve_candidates(&self, exclude: Exclusions<'_>, limit: usize) -> Vec<u32> {
        let ChannelScores { index, content_index, query, .. } = self;
        let excluded = ExclusionSet::new(exclude);
        let allowed = index.graph.allowed_rows(&excluded);
        let trained_count = index.trained.len();
        let is_allowed = &|number: u32| {
            if allowed.contains(number) {
                return true;
            }
            // Cold-start items are not in the graph, so they are checked one by one.
            let entry = &content_index.entries[number as usize];
            number as usize >= trained_count && entry.is_visible && !excluded.contains(&entry.id, entry.fingerprint)
        };
        let depth = index.depth_for(limit);

        // Transitions and the graph filter.
        let transition_hits = self.next.iter().flat_map(|scores| scores.top_rows(depth, &allowed));
        let mut numbers: Vec<u32> =
            transition_hits.chain(self.graph.top_rows(2 * depth, &allowed)).map(|hit| hit.row_index).collect();

        // Content. Cold-start items get a list of their own, because few other channels can find them.
        let [to_history, to_last] = &self.content;
        let combined = (0..).zip(to_history.iter().zip(to_last).map(|(history, last)| history + last));
        numbers.extend(content_index.top_items(depth, combined.take(trained_count), is_allowed));
        let cold_start = (trained_count as u32..).zip(to_history.iter().skip(trained_count).copied());
        numbers.extend(content_index.top_items(limit.max(depth), cold_start, is_allowed));

        // Items near the request's location.
        if let Some(squared_km) = query.location.map(squared_km_from) {
            let nearby = (0..)
                .zip(&content_index.locations)
                .filter_map(|(number, location)| Some((number, 1.0 / (0.01 + squared_km((*location)?)))));
            numbers.extend(content_index.top_items(depth, nearby, is_allowed));
        }

        // Popular items, for each context feature and overall.
        let context_features = query.attributes.iter().chain(&query.context).chain(&query.trend);
        let depth_per_feature = depth.div_ceil(context_features.clone().count().isqrt().max(1));
        for feature in context_features {
            numbers.extend(
                index.popular_items(Some(*feature)).filter(|number| is_allowed(*number)).take(depth_per_feature),
            );
        }
        if !query.is_similar {
            let count = if query.history_len == 0 { limit.max(depth) } else { depth };
            numbers.extend(index.popular_items(None).filter(|number| is_allowed(*number)).take(count));
        }
        numbers
    }

    /// Computes the feature vectors of the items with these numbers.
    fn features(&self, numbers: &[u32]) -> Vec<FeatureVector> {
        let ChannelScores { index, content_index, query, .. } = self;
        let vocabulary = &index.version.vocabulary;
        let attribute_priors = vocabulary.priors_for(&query.attributes);
        let context_priors = vocabulary.priors_for(&query.context);
        let trend_priors = vocabulary.priors_for(query.trend.as_slice());
        let from_request: Vec<_> = query.location.into_iter().map(squared_km_from).collect();
        let from_history: Vec<_> = query.history_locations.iter().copied().map(squared_km_from).collect();
        let inverse_user_norm = inverse_norm(&query.vector);
        let history_len = nats(query.history_len as f32, 1.0);
        let session_len = nats(query.session_len as f32, 1.0);
        let gap = nats(query.gap_minutes, 1.0);

        let mut vectors = Vec::with_capacity(numbers.len());
        for &number in numbers {
            let entry = &content_index.entries[number as usize];
            let location = content_index.locations[number as usize];
            let row = index.rows.row(&entry.id).unwrap_or_default();
            let factors = dot(&query.vector, &row);
            let inverse_row_norm = inverse_norm(&row);
            let [content, content_last] =
                self.content.each_ref().map(|scores| scores.get(number as usize).copied().unwrap_or(0.0));
            let positives = query.window_values.positives(entry.positives, &entry.activity);

            let mut vector = features::feature_vector([
                (
                    BuiltInFeature::Graph,
                    nats(self.graph.row_score(number) / query.history_len.max(1) as f32, GRAPH_UNIT),
                ),
                (BuiltInFeature::NextLast, nats(self.next[LAST].row_score(number), NEXT_UNITS[LAST])),
                (BuiltInFeature::NextLately, nats(self.next[RECENT].row_score(number), NEXT_UNITS[RECENT])),
                (BuiltInFeature::Factors, factors),
                (BuiltInFeature::FactorsLog, nats(factors, FACTORS_UNIT)),
                (BuiltInFeature::FactorsCosine, factors * inverse_user_norm * inverse_row_norm),
                (BuiltInFeature::TasteLast, dot(&query.recent_directions[LAST], &row) * inverse_row_norm),
                (BuiltInFeature::TasteLately, dot(&query.recent_directions[RECENT], &row) * inverse_row_norm),
                (BuiltInFeature::Content, content),
                (BuiltInFeature::ContentLast, content_last),
                (BuiltInFeature::Popularity, nats(positives as f32, 1.0)),
                (BuiltInFeature::Attributes, log_lift(&attribute_priors, entry)),
                (BuiltInFeature::Context, log_lift(&context_priors, entry)),
                (BuiltInFeature::NearPlace, proximity(&from_request, location)),
                (BuiltInFeature::NearHistory, proximity(&from_history, location)),
                (BuiltInFeature::History, history_len),
                (BuiltInFeature::Session, session_len),
                (BuiltInFeature::Gap, gap),
                (BuiltInFeature::Trend, log_lift(&trend_priors, entry)),
            ]);
            let window_values =
                vocabulary.windows.candidate_values(&query.window_values, &entry.groups, &entry.activity);
            for (feature, value) in vector[BUILT_IN_FEATURE_COUNT..].iter_mut().zip(window_values) {
                *feature = value;
            }
            vectors.push(vector);
        }
        vectors
    }
}

impl Retriever for HybridIndex {
    fn search(&self, searches: &[RetrievalRequest<'_>], limit: usize) -> Vec<Result<Vec<ScoredItem>>> {
        let ids = excluded_item_ids(searches);
        searches
            .iter()
            .zip(to_index_exclusions(searches, &ids))
            .map(|(search, exclude)| self.top_items(search.query, exclude, limit))
            .collect()
    }

    /// Returns the query of a user whose history is this one item.
    fn similar_items_query(&self, id: &str) -> Option<EncodedQuery> {
        let liked = vec![Interaction { item_id: ItemId::new(id).ok()?, confidence: 1.0, last_ms: 0 }];
        let query = self.build_query(&UserFeedback { liked, ..UserFeedback::default() }).ok()?;
        HybridQuery { is_similar: true, ..query }.encode()
    }

    /// A `Weights` payload holds the graph's weights followed by the transition weights.
    fn item_payloads(&self, ids: &[&str], kind: &ItemPayloadKind) -> Result<Vec<Option<Vec<f32>>>> {
        match kind {
            ItemPayloadKind::Row => self.rows.item_payloads(ids, kind),
            ItemPayloadKind::Content => Ok(ids.iter().map(|id| self.packed_content(id)).collect()),
            ItemPayloadKind::Weights(sources) => {
                let both = self.graph.weights(ids, sources).into_iter().zip(self.transitions.weights(ids, sources));
                Ok(both.map(|(graph, next)| Some([graph?, next?].concat())).collect())
            }
        }
    }

    fn feature_contributions(&self, encoded: &EncodedQuery, id: &str) -> Result<Vec<query::FeatureContribution>> {
        let query: HybridQuery = encoded.decode()?;
        let Some(number) = self.rows.row(id).and(self.number(id)) else { return Ok(Vec::new()) };
        let values = self.compute_features(&query, &[number])[0];
        let contributions = self.version.scoring(&query).contributions(query.history_len, &values);
        let window_names = self.version.vocabulary.windows.features.keys().map(|name| format!("window.{name}"));
        let names = FEATURE_NAMES.map(str::to_owned).into_iter().chain(window_names);
        Ok(names
            .zip(values)
            .zip(contributions)
            .map(|((name, value), contribution)| query::FeatureContribution { name, value, contribution })
            .collect())
    }

    fn len(&self) -> usize {
        self.rows.len()
    }

    fn needs_rebuild(&self) -> bool {
        self.rows.needs_rebuild() || self.content_index.read().needs_rebuild()
    }

    fn probe_query(&self) -> EncodedQuery {
        EncodedQuery::new(&HybridQuery {
            history_len: 1,
            vector: self.version.vectors.means.all.clone(),
            ..HybridQuery::default()
        })
    }

    fn item_ids(&self) -> Vec<String> {
        self.content_index.read().entries.iter().map(|entry| entry.id.to_string()).collect()
    }

    fn upsert_item(&self, item: &Item) {
        // Staging upserts every item a second time while the log is paused. Hashing an item is much faster than
        // tokenizing it, so unchanged items are skipped.
        let id = item.item_id.as_str();
        let digest = BuildHasherDefault::<DefaultHasher>::new().hash_one(wire::encode(item));
        if self.content_index.read().get(id).is_none_or(|entry| entry.digest != digest) {
            self.set_content(id, self.version.vocabulary.extract_terms(item), digest);
            self.rows.upsert_item(item);
        }
    }

    fn unhide_item(&self, id: &str) {
        self.rows.unhide_item(id);
        self.graph.unhide(id);
        self.transitions.unhide(id);
        if self.content_index.read().get(id).is_some_and(|entry| !entry.is_visible) {
            self.content_index.write().set_visible(id, true);
        }
    }

    fn hide_item(&self, id: &str) {
        self.rows.hide_item(id);
        self.graph.hide(id);
        self.transitions.hide(id);
        self.content_index.write().set_visible(id, false);
    }

    fn delete_item(&self, id: &str) {
        self.hide_item(id);
        self.rows.delete_item(id);
        self.content_index.write().delete(id);
    }
}
