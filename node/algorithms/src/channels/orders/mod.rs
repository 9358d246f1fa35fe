//! The orders channel, which counts the items that are bought together.
//!
//! An order is a user's purchases with one session id or, without one, in one visit. The weights are those of the graph
//! filter, with orders in the place of users. Items that are only looked at together do not count, because they are
//! usually alternatives.

use super::graph::memory::estimate_neighbour_memory;
use super::graph::worker::{NeighbourWorker, PairCounting};
use super::graph::{
    GraphAlgorithm, GraphGlobal, NeighbourDriver, merge_neighbour_parts, neighbour_count, score_shared_pairs,
};
use super::{
    CandidateList, CandidateRequest, Channel, ChannelIndex, ChannelInput, ChannelScores, ChannelSearch, ChannelTrainer,
    CompositeQuery, EventTypeTable,
};
use crate::items::IndexedItems;
use docent_index::{PostingLists, SparseScores};
use docent_model::AdjacencyMatrix;
use docent_model::graph::{GraphFilterSettings, HistoryIndex, ItemNorm, PairWeights};
use docent_placement::hash::fingerprint;
use docent_train::TrainError;
use docent_train::algorithm::{DriverTrainer, EvaluationRanker, TrainableAlgorithm, WorkerTrainer};
use docent_train::memory::{MemoryEstimate, WorkerShare};
use docent_train::message::OpenSessionRequest;
use docent_train::plan::DatasetCounts;
use docent_train::timeline::TimelineEvent;
use docent_train::user_side::UserSide;
use docent_train::worker::TrainingSession;
use docent_types::Result;
use docent_types::anonymity::NO_ANONYMITY_THRESHOLD;
use docent_types::training::AlgorithmSettings;
use docent_types::visit::visit_numbers;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The number of neighbours of an item in a large catalog.
const MIN_NEIGHBOURS: u32 = 20;
/// A larger order is ignored. Its pairs say little, and their number grows with the square of its size.
const MAX_ORDER_ITEMS: usize = 512;
/// The number of other items in its order that the memory estimate assumes for a like.
const ESTIMATED_PAIRS_PER_LIKE: f64 = 1.0;

/// Proposes the items that are bought with those of the user's latest visit.
pub struct OrdersChannel;

impl Channel for OrdersChannel {
    fn name(&self) -> &'static str {
        "orders"
    }

    fn trainer(&self) -> Option<&dyn ChannelTrainer> {
        Some(self)
    }

    fn build_index(&self, input: &ChannelInput<'_>) -> Result<Box<dyn ChannelIndex>> {
        Ok(Box::new(OrdersIndex(merge_neighbour_parts(input)?)))
    }
}

/// Returns the weighting of pairs. It was chosen on the last month of the training part of online-retail, where the
/// result changed little over a wide range.
fn filter_settings(item_count: usize) -> GraphFilterSettings {
    GraphFilterSettings {
        user_exponent: 0.7,
        source_exponent: 0.7,
        target_exponent: 0.3,
        power: 1.0,
        neighbours: neighbour_count(0, MIN_NEIGHBOURS, item_count),
        item_norm: ItemNorm::Weights,
        ..GraphFilterSettings::default()
    }
}

impl ChannelTrainer for OrdersChannel {
    fn algorithm(&self, _: &AlgorithmSettings) -> Result<&'static dyn TrainableAlgorithm> {
        Ok(&GraphAlgorithm)
    }

    fn driver_trainer(&self, _: &OpenSessionRequest) -> Result<Box<dyn DriverTrainer>, TrainError> {
        let global_part = |DatasetCounts { users, items, positives, .. }| GraphGlobal {
            settings: filter_settings(items as usize),
            users,
            items,
            positives,
        };
        let activity = "counting items in the same order";
        Ok(Box::new(NeighbourDriver { name: "orders", activity, can_update: false, global_part }))
    }

    fn worker_trainer(&self, session: Arc<TrainingSession>) -> Result<Arc<dyn WorkerTrainer>, TrainError> {
        let schema = session.item_input()?.schema();
        let counts_users = schema.anonymity_threshold > NO_ANONYMITY_THRESHOLD;
        let counting = OrderCounting { event_types: EventTypeTable::new(&schema), counts_users };
        Ok(Arc::new(NeighbourWorker::new(Arc::new(counting), session, None)))
    }

    fn estimate_memory(&self, _: &AlgorithmSettings, share: &WorkerShare) -> Result<MemoryEstimate, TrainError> {
        let neighbours = filter_settings(share.total_items as usize).neighbours;
        Ok(estimate_neighbour_memory(share, neighbours, ESTIMATED_PAIRS_PER_LIKE))
    }
}

/// Groups one user's purchases by session and visit number. An order has the items for which `item` returns a number.
pub(crate) fn group_into_orders(
    mut purchases: Vec<TimelineEvent>,
    item: impl Fn(&TimelineEvent) -> Option<u32>,
) -> BTreeMap<(u16, u32), BTreeSet<u32>> {
    purchases.sort_by_key(|event| event.timestamp_ms);
    let mut orders = BTreeMap::<(u16, u32), BTreeSet<u32>>::new();
    for (event, visit) in purchases.iter().zip(visit_numbers(purchases.iter().map(TimelineEvent::moment))) {
        orders.entry((event.details.session, visit)).or_default().extend(item(event));
    }
    orders
}

/// Counts the pairs of items in one order.
struct OrderCounting {
    event_types: EventTypeTable,
    /// If true, only a user's newest purchase of each item counts. A pair's number of orders is then a number of
    /// different users, which the anonymity threshold requires.
    counts_users: bool,
}

impl OrderCounting {
    /// Returns a user's orders, as indexes into the referenced items.
    fn orders(&self, side: &UserSide, user: usize) -> Vec<Vec<u32>> {
        let timelines = &side.timelines;
        let Some(timeline) = timelines.users.get(user) else { return Vec::new() };
        let mut purchases: Vec<TimelineEvent> = Vec::new();
        for positive in &timeline.trained {
            let events = timeline.trained_item_events(positive, |positive| fingerprint(timelines.item_id(positive)));
            let item_purchases = events.filter(|event| self.event_types.of(event).is_purchase);
            if self.counts_users {
                purchases.extend(item_purchases.last());
            } else {
                purchases.extend(item_purchases);
            }
        }
        let orders = group_into_orders(purchases, |event| side.referenced_item(user, event.item));
        orders.into_values().filter(|order| order.len() <= MAX_ORDER_ITEMS).map(Vec::from_iter).collect()
    }
}

impl PairCounting for OrderCounting {
    fn settings(&self, item_count: usize) -> GraphFilterSettings {
        filter_settings(item_count)
    }

    fn index_histories(&self, side: &UserSide, item_numbers: &[u32], item_count: usize) -> HistoryIndex {
        let settings = filter_settings(item_count);
        let mut orders = Vec::new();
        let mut owners = Vec::new();
        for user in 0..side.adjacency.row_count() {
            orders.extend(self.orders(side, user));
            owners.resize(orders.len(), user as u32);
        }
        let weights = orders.iter().map(|order| settings.user_pair_weight(order.len(), item_count)).collect();
        let mut numbered = orders.iter().map(|order| order.iter().map(|item| item_numbers[*item as usize]).collect());
        HistoryIndex::new(&mut numbered, item_count, PairWeights::PerUser(weights)).with_owners(owners)
    }

    /// Returns zeros, because only an update needs these counts, and orders are always counted afresh.
    fn pair_counts(&self, side: &UserSide) -> Vec<u64> {
        vec![0; side.referenced_items.len()]
    }

    fn serves_public_lists(&self) -> bool {
        true
    }

    fn build_ranker(&self, by_source: AdjacencyMatrix) -> Arc<dyn EvaluationRanker> {
        Arc::new(super::graph::ranker::NeighbourRanker(by_source))
    }
}

#[derive(Debug)]
struct OrdersIndex(PostingLists);

impl ChannelIndex for OrdersIndex {
    fn search<'a>(&'a self, query: &'a CompositeQuery, items: &'a IndexedItems) -> Box<dyn ChannelSearch + 'a> {
        let scores = if query.is_public {
            score_shared_pairs(&self.0, &query.last_visit, items)
        } else {
            self.0.score_weighted_sources(&query.last_visit)
        };
        Box::new(OrdersSearch { scores, must_fill_response: query.is_bought_together })
    }
}

struct OrdersSearch {
    scores: SparseScores,
    /// True if only items with a score in this channel can be in the response.
    must_fill_response: bool,
}

impl ChannelSearch for OrdersSearch {
    fn propose(&self, request: &CandidateRequest<'_>) -> Result<Vec<CandidateList>> {
        let count = if self.must_fill_response { request.limit.max(2 * request.depth) } else { request.depth };
        Ok(vec![request.top_candidates(count, &self.scores)])
    }

    fn score(&self, number: u32, scores: &mut ChannelScores) {
        scores.orders = self.scores.get(number);
    }
}
