//! Compares personal lists, the items that are bought together, and a new visitor's list with recent best sellers. It
//! runs on the ranker worker, and nothing is fitted on its results.

mod popular_items;

use super::{CompositeWorker, too_early};
use crate::channels::CompositeQuery;
use crate::composite::ModelParameters;
use crate::composite::index::bought_together_score;
use crate::composite::training::list_sample::{HeldOutOrder, ListSample, WantedItems};
use crate::composite::training::message::CompositeBlob;
use crate::composite::training::owner_index::ReplayQuery;
use crate::composite::training::owners::{KnownItems, RemoteOwners, ScoredCandidates};
use crate::composite::training::reused_choices::ReusedChoices;
use crate::composite::training::timeline::into_batches;
use crate::ranker::best_sellers::{BestSellers, PairedNdcg, compare_with_best_sellers};
use crate::ranker::{ListKind, ModelRanker, RequestScorer};
use docent_feedback::Interaction;
use docent_model::blend::top_n;
use docent_model::metrics::RankingMetrics;
use docent_model::ranker::NDCG_CUTOFF;
use docent_placement::hash::fingerprint;
use docent_serving::algorithm::{RowsByItem, UserFeedback};
use docent_train::TrainError;
use docent_types::ItemId;
use docent_types::quality::lists::BOUGHT_TOGETHER;
use popular_items::PopularReplay;
use std::collections::BTreeSet;
use std::sync::Arc;

impl CompositeWorker {
    /// Returns `None` unless the data is split at one time.
    pub(super) async fn pull_list_sample(&self) -> Result<Option<Arc<ListSample>>, TrainError> {
        if self.session.time_cut().is_none() {
            return Ok(None);
        }
        let samples = self.gather(&self.session.request.assignment.users, CompositeBlob::ListSample).await?;
        self.session.compute(move || Some(Arc::new(ListSample::merge(samples)))).await
    }

    /// Returns the metrics of popular items, and those of [`BOUGHT_TOGETHER`] if the model learns from orders. They
    /// come with the half-life of popular items, in hours.
    pub(super) async fn evaluate_lists(
        &self,
        sample: Arc<ListSample>,
        rankers: [ModelRanker; 2],
        reused: Option<ReusedChoices>,
    ) -> Result<(Vec<(String, f64)>, Option<u16>), TrainError> {
        let mut order_ndcgs = None;
        if self.options.is_some() {
            order_ndcgs = Some(self.complete_orders(&sample.orders, Arc::new(rankers)).await?);
        }
        let schema = self.session.item_input()?.schema();
        let has_reported_orders = self.pull_recent_likes().await?.reported_purchases.is_some();
        // Popular items follow only a goal that the schema names, or purchases that a backend reports.
        let counts_goals = schema.goal.is_some() || has_reported_orders;
        let anonymity_threshold = schema.anonymity_threshold;
        let work = move || {
            let (mut metrics, half_life_hours) =
                PopularReplay { sample: &sample, counts_goals, anonymity_threshold }.evaluate(reused);
            if let Some(served) = order_ndcgs {
                let carts = sample.orders.iter().map(|order| (&*order.cart_item, &order.other_lines));
                metrics.extend(compare_with_best_sellers(BOUGHT_TOGETHER, &score_item_pages(&sample, carts, served)));
            }
            (metrics, half_life_hours)
        };
        self.session.compute(work).await
    }

    /// Returns the NDCG of the list that is served for the cart of each order.
    async fn complete_orders(
        &self,
        orders: &[HeldOutOrder],
        rankers: Arc<[ModelRanker; 2]>,
    ) -> Result<Vec<f64>, TrainError> {
        let model = self.results.lock().model.clone().ok_or_else(too_early)?;
        let ancillary_ids = self.pull_ancillary_items().await?;
        let ancillary_items = Vec::from_iter(ancillary_ids.iter().map(|id| fingerprint(id)));
        let owners = RemoteOwners(&self.session);
        let batches = into_batches(orders.to_vec(), |_| 1);
        let mut ndcgs = Vec::with_capacity(orders.len());
        for batch in batches {
            let ids = BTreeSet::from_iter(batch.iter().map(|order| order.cart_item.clone()));
            let known = owners.look_up(ids).await?;
            let build_queries = {
                let model = model.clone();
                let batch = batch.clone();
                move || batch.iter().map(|order| cart_query(&model, &known, order)).collect::<Result<Vec<_>, _>>()
            };
            let mut queries = self.session.compute(build_queries).await??;
            for query in &mut queries {
                query.exclude(&ancillary_items);
            }
            let candidates = owners.retrieve(queries.clone(), NDCG_CUTOFF).await?;

            let model = model.clone();
            let rankers = rankers.clone();
            let work = move || {
                for ((order, query), candidates) in batch.iter().zip(queries).zip(candidates) {
                    let list = cart_list(&model, &rankers[usize::from(order.half % 2)], &query.query, &candidates);
                    ndcgs.push(ndcg(list.into_iter(), &order.other_lines));
                }
                ndcgs
            };
            ndcgs = self.session.compute(work).await?;
        }
        Ok(ndcgs)
    }
}

fn cart_query(model: &ModelParameters, known: &KnownItems, order: &HeldOutOrder) -> Result<ReplayQuery, TrainError> {
    let now_ms = order.other_lines.time_ms;
    let item_id = ItemId::new(&order.cart_item)?;
    let rows = RowsByItem::from_iter(known.get(&order.cart_item).map(|item| (item_id.clone(), item.payload.clone())));
    let feedback = UserFeedback { liked: vec![Interaction::new(item_id, 1.0, now_ms)], ..UserFeedback::default() };
    let query = CompositeQuery { is_bought_together: true, ..CompositeQuery::new(model, &feedback, &rows)? };
    Ok(ReplayQuery::without_repeats(query.with_request_time(model, now_ms)))
}

/// Returns the fingerprints of the items that are served for a cart, best first.
fn cart_list(
    model: &ModelParameters,
    ranker: &ModelRanker,
    query: &CompositeQuery,
    candidates: &ScoredCandidates,
) -> Vec<u64> {
    let scorer = RequestScorer::new(ranker, ListKind::BoughtTogether, model.query_evidence(query));
    let mut scored = Vec::new();
    for (index, plan_score) in scorer.scores(&candidates.features, &candidates.evidence).into_iter().enumerate() {
        let score = bought_together_score(model, &candidates.features[index], plan_score);
        scored.extend(score.map(|score| (index as u32, score)));
    }
    top_n(scored, NDCG_CUTOFF).into_iter().map(|(index, _)| candidates.fingerprints[index as usize]).collect()
}

fn ndcg(list: impl Iterator<Item = u64>, wanted: &WantedItems) -> f64 {
    let hits = list.map(|item| wanted.fingerprints.contains(&item));
    RankingMetrics::from_hits(hits, wanted.fingerprints.len(), NDCG_CUTOFF).ndcg
}

/// Pairs the NDCG that was `served` on each item's page with that of the best sellers other than the item.
pub(super) fn score_item_pages<'a>(
    sample: &ListSample,
    pages: impl Iterator<Item = (&'a str, &'a WantedItems)>,
    served: Vec<f64>,
) -> Vec<PairedNdcg> {
    let mut pages = Vec::from_iter(pages.zip(served));
    pages.sort_by_key(|((_, wanted), _)| wanted.time_ms);
    let mut baseline = BestSellers::new(&sample.sales);
    let mut scores = Vec::new();
    for ((item_id, wanted), served) in pages {
        let own = fingerprint(item_id);
        let rankings = baseline.advance_to(wanted.time_ms);
        let best_sellers = rankings.map(|ranking| ndcg(ranking.items().filter(|item| *item != own), wanted));
        scores.push(PairedNdcg { served, best_sellers });
    }
    scores
}
