//! Fits the score of similar items, and measures their lists against recent best sellers and item-kNN.
//!
//! A list's *agreement* is the mean cosine between the fans of the viewed item and those of each listed item, in the
//! held-out likes. The baseline lists the items with the largest shrunk cosine in the training likes (Deshpande and
//! Karypis, *Item-based top-N recommendation algorithms*, 2004). Workers exchange only counts, so the result is the
//! same on any number of nodes.

use super::list_evaluation::score_item_pages;
use super::similarity_training::ComparedItems;
use super::{CompositeWorker, too_early};
use crate::channels::CompositeQuery;
use crate::composite::ModelParameters;
use crate::composite::similarity::LIST_LEN;
use crate::composite::similarity::fitting::{SimilarityFit, VisitExample, fit_similarity};
use crate::composite::training::message::{CompositeBlob, SimilarityReport};
use crate::composite::training::owner_index::ReplayQuery;
use crate::composite::training::owners::{KnownItems, RemoteOwners};
use crate::composite::training::timeline::into_batches;
use crate::ranker::best_sellers::compare_with_best_sellers;
use docent_model::AdjacencyMatrix;
use docent_placement::hash::fingerprint;
use docent_train::user_side::{ItemKey, UserSide};
use docent_train::{TrainError, wire};
use docent_types::anonymity::{NO_ANONYMITY_THRESHOLD, SimilarityEvidence};
use docent_types::quality::SIMILARITY_METRICS;
use docent_types::quality::lists::SIMILAR;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

/// Added to the denominator of the baseline's cosine, so that a single shared fan does not make a neighbour.
const KNN_SHRINKAGE: f32 = 10.0;

/// The number of users who like an item, in each part of the data.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
struct FanCount {
    trained: u32,
    held_out: u32,
}

/// Counts by item fingerprint.
type FanCounts = HashMap<u64, FanCount>;

impl CompositeWorker {
    /// Builds [`CompositeBlob::SimilaritySample`], from one held-out like of each virtual worker. Popular items are more
    /// likely to be chosen, as they are to be viewed.
    pub(super) async fn sample_viewed_items(&self) -> Result<Vec<u8>, TrainError> {
        let users = self.session.users()?;
        let work = move || {
            let side = &users.side;
            let mut sample: BTreeSet<ItemKey> = BTreeSet::new();
            for (_, rows) in &side.virtual_workers {
                let with_pairs = rows.clone().filter(|row| side.held_out.row(*row).0.len() > 1);
                let Some(row) = with_pairs.min_by_key(|row| side.user_hashes[*row]) else { continue };
                let keys = side.held_out.row(row).0.iter().map(|item| &side.referenced_items[*item as usize]);
                sample.extend(keys.min_by_key(|(_, id)| fingerprint(id) ^ side.user_hashes[row]).cloned());
            }
            wire::encode(&sample)
        };
        self.session.compute(work).await
    }

    /// Builds [`CompositeBlob::FanCounts`].
    pub(super) async fn count_fans(&self, shared_with: Option<(u16, u64)>) -> Result<Vec<u8>, TrainError> {
        let users = self.session.users()?;
        self.session.compute(move || wire::encode(&local_fan_counts(&users.side, shared_with))).await
    }

    async fn sum_fan_counts(&self, shared_with: Option<(u16, u64)>) -> Result<FanCounts, TrainError> {
        let mut sums = FanCounts::new();
        for node in self.session.request.assignment.user_nodes() {
            let counts: Vec<(u64, FanCount)> = self.pull(node, CompositeBlob::FanCounts { shared_with }).await?;
            let work = move || {
                sums.reserve(counts.len().saturating_sub(sums.len()));
                for (item, count) in counts {
                    let sum = sums.entry(item).or_default();
                    sum.trained = sum.trained.saturating_add(count.trained);
                    sum.held_out = sum.held_out.saturating_add(count.held_out);
                }
                sums
            };
            sums = self.session.compute(work).await?;
        }
        Ok(sums)
    }

    /// Fits the weights to a sample of the held-out visits, and returns them with the metrics of [`SIMILAR`].
    async fn fit_similar_items(
        &self,
        model: &ModelParameters,
        totals: &FanCounts,
    ) -> Result<(SimilarityFit, Vec<(String, f64)>), TrainError> {
        if !self.can_fit_similarity() {
            return Ok((SimilarityFit::default(), Vec::new()));
        }
        let visits = self.pull_compared_items().await?;
        let owners = RemoteOwners(&self.session);
        let mut examples: Vec<VisitExample> = Vec::new();
        let mut replayed: Vec<ComparedItems> = Vec::new();
        let batches = into_batches(visits, |_| 1);
        for batch in batches {
            let ids: BTreeSet<Arc<str>> = batch.iter().map(|visit| visit.viewed.clone()).collect();
            let known = owners.look_up(ids).await?;
            let mut queries = Vec::new();
            let mut compared: Vec<Vec<u64>> = Vec::new();
            for visit in batch {
                if let Some(query) = similar_items_query(model, &known, totals, &visit.viewed)? {
                    queries.push(query);
                    compared.push(visit.others.fingerprints.iter().copied().collect());
                    replayed.push(visit);
                }
            }
            let lists = owners.describe_pairs(queries, LIST_LEN).await?;
            let work = move || {
                for (pairs, others) in lists.into_iter().zip(compared) {
                    examples.push(VisitExample::new(pairs, &others));
                }
                examples
            };
            examples = self.session.compute(work).await?;
        }
        let is_ruled_out = model.similarity.as_ref().is_some_and(|scorer| scorer.chance.rules_out_fit());
        let work = move || if is_ruled_out { SimilarityFit::by_default(&examples) } else { fit_similarity(&examples) };
        let fit = self.session.compute(work).await?;

        let Some(sample) = self.pull_list_sample().await? else { return Ok((fit, Vec::new())) };
        let work = move || {
            let pages = replayed.iter().map(|visit| (&*visit.viewed, &visit.others));
            let scores = score_item_pages(&sample, pages, fit.served_ndcgs.clone());
            (fit, compare_with_best_sellers(SIMILAR, &scores))
        };
        self.session.compute(work).await
    }

    /// Returns the outcome of the fit, and the [`SIMILARITY_METRICS`] if a user has two held-out likes. It returns no
    /// metrics if the version will not serve these lists.
    pub(super) async fn evaluate_similar_items(&self) -> Result<SimilarityReport, TrainError> {
        let model = self.results.lock().model.clone().ok_or_else(too_early)?;
        let is_anonymous = self.session.item_input()?.schema().anonymity_threshold > NO_ANONYMITY_THRESHOLD;
        let Some(scorer) = model.similarity.as_ref().filter(|_| !is_anonymous) else {
            return Ok(SimilarityReport::default());
        };
        let totals = Arc::new(self.sum_fan_counts(None).await?);
        let (fit, comparison) = self.fit_similar_items(&model, &totals).await?;
        let weights = fit.weights.as_ref().map(|weights| weights.to_parameters(&scorer.fields)).unwrap_or_default();
        let mut metrics = fit_metrics(&fit);
        metrics.extend(comparison);

        let mut sample: BTreeSet<ItemKey> = BTreeSet::new();
        for node in self.session.request.assignment.user_nodes() {
            let mut on_node: BTreeSet<ItemKey> = self.pull(node, CompositeBlob::SimilaritySample).await?;
            sample.append(&mut on_node);
        }
        let owners = RemoteOwners(&self.session);
        let ids: BTreeSet<Arc<str>> = sample.iter().map(|(_, id)| id.clone()).collect();
        let known = owners.look_up(ids).await?;

        let mut viewed_items = Vec::new();
        let mut queries = Vec::new();
        for (slot, id) in sample {
            let Some(query) = similar_items_query(&model, &known, &totals, &id)? else { continue };
            queries.push(query);
            viewed_items.push((slot, fingerprint(&id)));
        }
        if queries.is_empty() {
            return Ok(SimilarityReport { metrics, weights });
        }

        let item_count = queries.len() as f64;
        let mut scored_lists: Vec<Vec<(u64, f32)>> = Vec::new();
        if let Some(weights) = &fit.weights {
            for pairs in owners.describe_pairs(queries, LIST_LEN).await? {
                scored_lists.push(pairs.iter().map(|pair| (pair.fingerprint, weights.score(pair).total())).collect());
            }
        } else {
            scored_lists = owners.score_candidates(queries, LIST_LEN).await?;
        }
        let mut model_sum = 0.0;
        let mut knn_sum = 0.0;
        // One item's counts can be as long as the catalog, so they are fetched one at a time.
        for ((slot, viewed), scored) in viewed_items.into_iter().zip(scored_lists) {
            let shared = self.sum_fan_counts(Some((slot, viewed))).await?;
            let fans = SharedFans { viewed, shared, totals: totals.clone() };
            let work = move || (fans.agreement(scored), fans.agreement(fans.knn_scores()));
            let (of_model, of_knn) = self.session.compute(work).await?;
            model_sum += of_model;
            knn_sum += of_knn;
        }
        let values = [item_count, model_sum / item_count, knn_sum / item_count];
        metrics.extend(SIMILARITY_METRICS.into_iter().map(str::to_owned).zip(values));
        Ok(SimilarityReport { metrics, weights })
    }
}

/// Builds the query for an item's page, or returns `None` if the version was not trained on the item.
fn similar_items_query(
    model: &ModelParameters,
    known: &KnownItems,
    totals: &FanCounts,
    id: &str,
) -> Result<Option<ReplayQuery>, TrainError> {
    let positives = fans_of(totals, fingerprint(id)).trained;
    let Some(item) = known.get(id).filter(|_| positives > 0) else { return Ok(None) };
    let query = CompositeQuery::for_similar_items(model, id, item.payload.clone(), positives, SimilarityEvidence::All)?;
    Ok(Some(ReplayQuery::without_repeats(query)))
}

fn fit_metrics(fit: &SimilarityFit) -> BTreeMap<String, f64> {
    let mut metrics = BTreeMap::from([("similar.fit.enabled".to_owned(), f64::from(fit.weights.is_some()))]);
    if fit.gain.user_count > 0.0 {
        metrics.insert("similar.fit.visits".to_owned(), fit.gain.user_count);
        metrics.insert("similar.fit.gain".to_owned(), fit.gain.mean());
        metrics.insert("similar.fit.standard_error".to_owned(), fit.gain.standard_error());
    }
    metrics
}

/// Counts each item's fans among a worker's users, or among those who like the item with this slot and fingerprint.
fn local_fan_counts(side: &UserSide, shared_with: Option<(u16, u64)>) -> Vec<(u64, FanCount)> {
    let items = &side.referenced_items;
    let mut required = None;
    if let Some((viewed_slot, viewed)) = shared_with {
        let index = items.iter().position(|(slot, id)| *slot == viewed_slot && fingerprint(id) == viewed);
        let Some(index) = index else { return Vec::new() };
        required = Some(index as u32);
    }
    let trained = count_columns(&side.adjacency, items.len(), required);
    let held_out = count_columns(&side.held_out, items.len(), required);
    let mut counts = Vec::new();
    for (((_, id), trained), held_out) in items.iter().zip(trained).zip(held_out) {
        if trained > 0 || held_out > 0 {
            counts.push((fingerprint(id), FanCount { trained, held_out }));
        }
    }
    counts
}

/// Counts the entries of each column, in the rows that have the `required` column.
fn count_columns(matrix: &AdjacencyMatrix, column_count: usize, required: Option<u32>) -> Vec<u32> {
    let mut counts = vec![0; column_count];
    for row in 0..matrix.row_count() {
        let (columns, _) = matrix.row(row);
        if required.is_none_or(|required| columns.contains(&required)) {
            for column in columns {
                counts[*column as usize] += 1;
            }
        }
    }
    counts
}

fn fans_of(counts: &FanCounts, item: u64) -> FanCount {
    counts.get(&item).copied().unwrap_or_default()
}

/// The fans that one viewed item shares with every other.
struct SharedFans {
    viewed: u64,
    shared: FanCounts,
    totals: Arc<FanCounts>,
}

impl SharedFans {
    /// Returns the baseline's score of each item that shares a fan, in any order.
    fn knn_scores(&self) -> Vec<(u64, f32)> {
        let viewed_fans = fans_of(&self.totals, self.viewed).trained as f32;
        let mut scored = Vec::new();
        for (&item, shared) in &self.shared {
            if item != self.viewed && shared.trained > 0 {
                let norm = (viewed_fans * fans_of(&self.totals, item).trained as f32).sqrt();
                scored.push((item, shared.trained as f32 / (norm + KNN_SHRINKAGE)));
            }
        }
        scored
    }

    /// Returns the agreement of the best of the `scored` items. An empty position counts as 0.
    fn agreement(&self, mut scored: Vec<(u64, f32)>) -> f64 {
        scored.sort_unstable_by(|a, b| b.1.total_cmp(&a.1).then(a.0.cmp(&b.0)));
        let viewed_fans = f64::from(fans_of(&self.totals, self.viewed).held_out);
        let mut sum = 0.0;
        for (item, _) in scored.into_iter().take(LIST_LEN) {
            let norm = (viewed_fans * f64::from(fans_of(&self.totals, item).held_out)).sqrt();
            sum += f64::from(fans_of(&self.shared, item).held_out) / norm.max(1.0);
        }
        sum / LIST_LEN as f64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_baseline_reads_training_likes_and_the_agreement_held_out_ones() {
        let viewed = FanCount { trained: 100, held_out: 4 };
        let totals = FanCounts::from([(1, viewed), (2, FanCount { trained: 25, held_out: 9 })]);
        let shared = FanCounts::from([(1, viewed), (2, FanCount { trained: 15, held_out: 3 })]);
        let fans = SharedFans { viewed: 1, shared, totals: Arc::new(totals) };
        assert_eq!(fans.knn_scores(), [(2, 0.25)]);
        assert!((fans.agreement(vec![(2, 1.0), (3, 2.0)]) - 0.05).abs() < 1e-12);
    }
}
