//! A shard's items under a hybrid: each channel proposes candidates, and every candidate gets all features.

use super::content_index::{ContentEntry, ContentIndex, squared_km_from};
use super::features::{self, BUILT_IN_FEATURE_COUNT, FACTORS_UNIT, Feature, GRAPH_UNIT, NAMES, NEXT_UNITS, nats};
use super::model::HybridParameters;
use super::query::{ContentPayload, HybridQuery, LAST, RECENT};
use crate::graph::serving::{GraphQuery, build_retriever};
use crate::part::{HybridPart, ItemActivity, ItemContent};
use crate::vectors::retriever::VectorRetriever;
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

/// Candidates of a channel over all shards; graph and factors give twice as many. A shard gives its share, so that the
/// ranker meets the same kind of candidates as in training, where all items are in one index.
const CANDIDATES_PER_CHANNEL: usize = 32;
/// Popular items that are looked at; a narrow filter leaves the rest to other channels and to back-fill.
const MAX_POPULAR_ITEMS: usize = 1_024;

#[derive(Debug)]
pub(super) struct HybridIndex {
    pub(super) version: Arc<HybridParameters>,
    graph: NeighbourIndex,
    transitions: NeighbourIndex,
    rows: VectorRetriever,
    content_index: RwLock<ContentIndex>,
    /// The place of each trained item in the order of the parts, by number.
    pub(super) trained: Vec<u32>,
    /// Numbers of the most liked items, best first: under each cue, and under `None` of all.
    popular: BTreeMap<Option<ContextFeature>, Vec<u32>>,
    depth: usize,
}

/// The candidates of a query, ascending by number.
pub(super) struct HybridCandidates {
    pub(super) numbers: Vec<u32>,
    pub(super) features: Vec<FeatureVector>,
}

impl HybridIndex {
    /// An index whose items have no content yet.
    pub(super) fn build(
        version: Arc<HybridParameters>,
        mut parts: Vec<HybridPart>,
        items: &ShardItems<'_>,
    ) -> Result<HybridIndex> {
        let activity: Vec<ItemActivity> =
            parts.iter_mut().flat_map(|part| std::mem::take(&mut part.activity)).collect();
        let (graph, transitions, rows): (Vec<_>, Vec<_>, Vec<_>) =
            parts.into_iter().map(|part| (part.graph, part.transitions, part.rows)).collect();
        let (slots, mut catalogue) = (items.slots.first..items.slots.end, ContentIndex::default());
        let own = rows.iter().flat_map(|part| &part.items).zip(activity).filter(|(row, _)| slots.contains(&row.slot));
        let mut trained: Vec<_> = own.zip(0..).collect();
        // By id, so that numbers are also positions in the two indexes of neighbours.
        trained.sort_unstable_by_key(|((row, _), _)| &row.id);
        for ((row, activity), _) in &mut trained {
            catalogue.push(row.id.clone(), row.positives, std::mem::take(activity));
        }
        // A standard deviation more, because the best are not spread evenly.
        let share = (CANDIDATES_PER_CHANNEL * slots.len()).div_ceil(usize::from(SLOTS));
        Ok(HybridIndex {
            graph: build_retriever::<GraphQuery>(&graph, items.slots)?.index,
            transitions: build_retriever::<GraphQuery>(&transitions, items.slots)?.index,
            rows: VectorRetriever::with_cold_start(&version.vectors, version.clone(), &rows, items)?,
            trained: trained.iter().map(|(_, place)| *place).collect(),
            popular: popular_items_by_context(&version.vocabulary.priors, &catalogue.entries),
            content_index: RwLock::new(catalogue),
            depth: (share + share.isqrt()).min(CANDIDATES_PER_CHANNEL),
            version,
        })
    }

    /// One index of all trained items as they were at the cut.
    pub(super) fn from_training_snapshot(
        version: Arc<HybridParameters>,
        mut parts: Vec<HybridPart>,
    ) -> Result<HybridIndex> {
        let descriptions: Vec<ItemContent> =
            parts.iter_mut().flat_map(|part| std::mem::take(&mut part.contents)).collect();
        let ids = parts.iter().flat_map(|part| &part.rows.items).map(|row| ItemId::new(&row.id));
        let ids: Vec<ItemId> = ids.collect::<Result<_>>()?;
        let items = &|visit: &mut dyn FnMut(&ItemState)| {
            ids.iter()
                .for_each(|id| visit(&ItemState { item: Item::stub(id.clone()), is_taken_down: false, events: 0 }));
            Ok(())
        };
        let (slots, settings) = (SlotRange { first: 0, end: SLOTS }, &IndexSettings::default());
        let index = HybridIndex::build(
            version,
            parts,
            &ShardItems { slots, engine: SearchEngineKind::Exact, settings, for_each_item: items },
        )?;
        for (id, description) in ids.iter().zip(descriptions) {
            index.set_content(id.as_str(), description, 0);
        }
        Ok(index)
    }

    fn set_content(&self, id: &str, description: ItemContent, digest: u64) {
        let terms = self.version.vocabulary.tf_idf_vector(&description);
        self.content_index.write().set_content(id, terms, description, digest);
    }

    pub(super) fn number(&self, id: &str) -> Option<u32> {
        self.content_index.read().number(id)
    }

    /// The query for a history whose items are all here.
    pub(super) fn build_query(&self, said: &UserFeedback) -> Result<HybridQuery> {
        let rows =
            said.liked.iter().filter_map(|one| Some((one.item_id.clone(), self.packed_content(one.item_id.as_str())?)));
        HybridQuery::new(&self.version, said, &rows.collect())
    }

    fn packed_content(&self, id: &str) -> Option<Vec<f32>> {
        let catalogue = self.content_index.read();
        let at = catalogue.number(id)? as usize;
        Some(ContentPayload::pack(self.rows.row(id)?, catalogue.locations[at], &catalogue.entries[at]))
    }

    /// Candidates of a channel in this shard; the same for all lists of up to 64 items.
    fn depth_for(&self, n: usize) -> usize {
        self.depth.max(n * self.depth / (2 * CANDIDATES_PER_CHANNEL))
    }

    /// Candidates for a list of `n`.
    pub(super) fn candidates(
        &self,
        asked: &HybridQuery,
        exclude: Exclusions<'_>,
        n: usize,
    ) -> Result<HybridCandidates> {
        let catalogue = self.content_index.read();
        let channels = ChannelScores::new(self, &catalogue, asked);
        let mut numbers = channels.retrieve_candidates(exclude, n);
        // Only the factors reach every item, so they make up for what the other channels lack.
        for k in [2 * self.depth_for(n), n] {
            let near = self.rows.nearest(&[&asked.vector], &[exclude], k).swap_remove(0)?;
            numbers.extend(near.iter().filter_map(|hit| catalogue.number(&hit.id)));
            numbers.sort_unstable();
            numbers.dedup();
            if numbers.len() >= n || near.len() < k {
                break;
            }
        }
        Ok(HybridCandidates { features: channels.features(&numbers), numbers })
    }

    /// The features of the items with these numbers.
    pub(super) fn compute_features(&self, asked: &HybridQuery, numbers: &[u32]) -> Vec<FeatureVector> {
        ChannelScores::new(self, &self.content_index.read(), asked).features(numbers)
    }

    fn top_items(&self, query: &EncodedQuery, exclude: Exclusions<'_>, n: usize) -> Result<Vec<ScoredItem>> {
        let asked: HybridQuery = query.decode()?;
        let HybridCandidates { numbers, features } = self.candidates(&asked, exclude, n)?;
        let (scores, catalogue) =
            (self.version.scoring(&asked).scores(asked.history_len, &features), self.content_index.read());
        let mut scored: Vec<_> = numbers.iter().map(|at| &catalogue.entries[*at as usize].id).zip(scores).collect();
        scored.sort_unstable_by(|a, b| b.1.total_cmp(&a.1).then_with(|| a.0.cmp(b.0)));
        Ok(scored.into_iter().take(n).map(|(id, score)| ScoredItem { id: id.clone(), score }).collect())
    }
}

fn popular_items_by_context(
    priors: &BTreeMap<ContextFeature, ContextPrior>,
    entries: &[ContentEntry],
) -> BTreeMap<Option<ContextFeature>, Vec<u32>> {
    let best = |scored| docent_model::blend::top_n(scored, MAX_POPULAR_ITEMS).into_iter().map(|(at, _)| at).collect();
    let by_print: BTreeMap<u64, (u32, u32)> =
        (0..).zip(entries).map(|(at, one)| (one.fingerprint, (at, one.positives))).collect();
    let under = |prior: &ContextPrior| {
        let here = prior.likes.iter().filter_map(|(print, _)| by_print.get_key_value(print));
        best(here.map(|(print, (at, positives))| (*at, *positives as f32 * prior.lift(*print, *positives))).collect())
    };
    let all = best(by_print.values().map(|(at, positives)| (*at, *positives as f32)).collect());
    priors.iter().map(|(cue, prior)| (Some(*cue), under(prior))).chain([(None, all)]).collect()
}

/// One query's scores of all items, channel by channel.
struct ChannelScores<'a> {
    index: &'a HybridIndex,
    content_index: &'a ContentIndex,
    query: &'a HybridQuery,
    graph: NeighbourScores<'a>,
    next: [NeighbourScores<'a>; 2],
    content: [Vec<f32>; 2],
}

impl<'a> ChannelScores<'a> {
    fn new(index: &'a HybridIndex, catalogue: &'a ContentIndex, asked: &'a HybridQuery) -> ChannelScores<'a> {
        ChannelScores {
            index,
            content_index: catalogue,
            query: asked,
            graph: index.graph.score_history(asked.history.sources()),
            next: asked.recent.each_ref().map(|recent| index.transitions.score_weighted_sources(recent)),
            content: asked.profiles.each_ref().map(|profile| catalogue.similarities(profile)),
        }
    }

    /// The best of each channel but the factors, with repeats.
    fn retrieve_candidates(&self, exclude: Exclusions<'_>, n: usize) -> Vec<u32> {
        let (ChannelScores { index, content_index: catalogue, query: asked, .. }, excluded) =
            (self, ExclusionSet::new(exclude));
        let (allowed, trained) = (index.graph.allowed_rows(&excluded), index.trained.len());
        let is_allowed = &|at: u32| {
            let is_open = |new: &ContentEntry| new.is_visible && !excluded.contains(&new.id, new.fingerprint);
            allowed.contains(at) || at as usize >= trained && is_open(&catalogue.entries[at as usize])
        };
        let depth = index.depth_for(n);
        let next = self.next.iter().flat_map(|next| next.top_rows(depth, &allowed));
        let mut numbers: Vec<u32> =
            next.chain(self.graph.top_rows(2 * depth, &allowed)).map(|hit| hit.row_index).collect();
        let [all, last] = &self.content;
        let both = (0..).zip(all.iter().zip(last).map(|(all, last)| all + last));
        numbers.extend(catalogue.top_items(depth, both.take(trained), is_allowed));
        let new = (trained as u32..).zip(all.iter().skip(trained).copied());
        numbers.extend(catalogue.top_items(n.max(depth), new, is_allowed));
        if let Some(squared_km) = asked.location.map(squared_km_from) {
            let near =
                (0..).zip(&catalogue.locations).filter_map(|(at, to)| Some((at, 1.0 / (0.01 + squared_km((*to)?)))));
            numbers.extend(catalogue.top_items(depth, near, is_allowed));
        }
        let cues = asked.attributes.iter().chain(&asked.context).chain(&asked.trend);
        let (each, of_all) = (
            depth.div_ceil(cues.clone().count().isqrt().max(1)),
            if asked.history_len == 0 { n.max(depth) } else { depth },
        );
        for (cue, k) in cues.map(|cue| (Some(*cue), each)).chain((!asked.is_similar).then_some((None, of_all))) {
            let liked = index.popular.get(&cue).into_iter().flatten();
            numbers.extend(liked.filter(|at| is_allowed(**at)).take(k));
        }
        numbers
    }

    fn features(&self, numbers: &[u32]) -> Vec<FeatureVector> {
        let ChannelScores { index, content_index: catalogue, query: asked, .. } = self;
        let priors = |cues: &[ContextFeature]| -> Vec<&ContextPrior> {
            cues.iter().filter_map(|cue| index.version.vocabulary.priors.get(cue)).collect()
        };
        let [attributes, context, trend] = [&asked.attributes, &asked.context, asked.trend.as_slice()].map(priors);
        let places = [asked.location.as_slice(), &asked.history_locations]
            .map(|of| of.iter().copied().map(squared_km_from).collect::<Vec<_>>());
        let per_user = inverse_norm(&asked.vector);
        let [history, session, gap] =
            [asked.history_len as f32, asked.session_len as f32, asked.gap_minutes].map(|count| nats(count, 1.0));
        let of = |&at: &u32| {
            let (number, entry) = (at as usize, &catalogue.entries[at as usize]);
            let row = index.rows.row(&entry.id).unwrap_or_default();
            let (factors, per_row) = (dot(&asked.vector, &row), inverse_norm(&row));
            let content = self.content.each_ref().map(|all| all.get(number).copied().unwrap_or(0.0));
            let lift = |priors: &[&ContextPrior]| {
                priors
                    .iter()
                    .fold(0.0, |sum, prior| sum + ln(prior.lift(entry.fingerprint, entry.positives).into()) as f32)
            };
            let near = places.each_ref().map(|from| {
                let nearest =
                    catalogue.locations[number].and_then(|to| from.iter().map(|from| from(to)).reduce(f32::min));
                // Falls with the logarithm of the distance between 100 metres and 100 kilometres.
                nearest.map_or(0.0, |squared_km| nats(100.0, 0.1 + squared_km.sqrt()))
            });
            let mut all = features::feature_vector([
                (Feature::Graph, nats(self.graph.row_score(at) / asked.history_len.max(1) as f32, GRAPH_UNIT)),
                (Feature::NextLast, nats(self.next[LAST].row_score(at), NEXT_UNITS[LAST])),
                (Feature::NextLately, nats(self.next[RECENT].row_score(at), NEXT_UNITS[RECENT])),
                (Feature::Factors, factors),
                (Feature::FactorsLog, nats(factors, FACTORS_UNIT)),
                (Feature::FactorsCosine, factors * per_user * per_row),
                (Feature::TasteLast, dot(&asked.recent_directions[LAST], &row) * per_row),
                (Feature::TasteLately, dot(&asked.recent_directions[RECENT], &row) * per_row),
                (Feature::Content, content[0]),
                (Feature::ContentLast, content[1]),
                (
                    Feature::Popularity,
                    nats(asked.window_values.positives(entry.positives, &entry.activity) as f32, 1.0),
                ),
                (Feature::Attributes, lift(&attributes)),
                (Feature::Context, lift(&context)),
                (Feature::NearPlace, near[0]),
                (Feature::NearHistory, near[1]),
                (Feature::History, history),
                (Feature::Session, session),
                (Feature::Gap, gap),
                (Feature::Trend, lift(&trend)),
            ]);
            let declared =
                index.version.vocabulary.windows.candidate_values(&asked.window_values, &entry.groups, &entry.activity);
            all[BUILT_IN_FEATURE_COUNT..].iter_mut().zip(declared).for_each(|(place, value)| *place = value);
            all
        };
        numbers.iter().map(of).collect()
    }
}

impl Retriever for HybridIndex {
    fn search(&self, searches: &[RetrievalRequest<'_>], n: usize) -> Vec<Result<Vec<ScoredItem>>> {
        let ids = excluded_item_ids(searches);
        searches
            .iter()
            .zip(to_index_exclusions(searches, &ids))
            .map(|(search, exclude)| self.top_items(search.query, exclude, n))
            .collect()
    }

    /// As for somebody who has this item alone.
    fn similar_items_query(&self, id: &str) -> Option<EncodedQuery> {
        let liked = vec![Interaction { item_id: ItemId::new(id).ok()?, confidence: 1.0, last_ms: 0 }];
        HybridQuery { is_similar: true, ..self.build_query(&UserFeedback { liked, ..UserFeedback::default() }).ok()? }
            .encode()
    }

    /// Weights are the graph's, followed by those of transitions.
    fn item_payloads(&self, ids: &[&str], kept: &ItemPayloadKind) -> Result<Vec<Option<Vec<f32>>>> {
        match kept {
            ItemPayloadKind::Row => self.rows.item_payloads(ids, kept),
            ItemPayloadKind::Content => Ok(ids.iter().map(|id| self.packed_content(id)).collect()),
            ItemPayloadKind::Weights(sources) => {
                let both = self.graph.weights(ids, sources).into_iter().zip(self.transitions.weights(ids, sources));
                Ok(both.map(|(graph, next)| Some([graph?, next?].concat())).collect())
            }
        }
    }

    fn feature_contributions(&self, query: &EncodedQuery, id: &str) -> Result<Vec<query::FeatureContribution>> {
        let asked: HybridQuery = query.decode()?;
        let Some(number) = self.rows.row(id).and(self.number(id)) else { return Ok(Vec::new()) };
        let values = self.compute_features(&asked, &[number])[0];
        let declared = self.version.vocabulary.windows.features.keys().map(|name| format!("window.{name}"));
        let named = NAMES
            .map(str::to_owned)
            .into_iter()
            .chain(declared)
            .zip(values)
            .zip(self.version.scoring(&asked).contributions(asked.history_len, &values));
        Ok(named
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
        // Staging enters every item again while the log is held back, and reading its text takes much longer than this.
        let (id, digest) =
            (item.item_id.as_str(), BuildHasherDefault::<DefaultHasher>::new().hash_one(wire::encode(item)));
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
