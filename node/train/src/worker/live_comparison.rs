//! Compares the new model with the live version on held-out positives that neither was trained on.
//!
//! Both rank for the same users from the same training histories. The live version is never loaded here: the nodes that
//! serve it are queried through [`crate::LiveRecommender`]. Two rules keep the comparison fair:
//!
//! - Held-out positives that the live version was trained on count as neither hits nor misses, and leave both lists.
//! - Only *comparable items* count, in both lists and among the positives. An item is comparable if it has a training
//!   positive and is neither taken down nor deleted. Serving omits hidden items, which the evaluation of the new model
//!   does not, and serving proposes items that nobody has liked, which that evaluation cannot.
use super::{evaluation::EvaluationInput, item_numbering::ItemNumbering, session::TrainingSession, users::WorkerUsers};
use crate::{
    AnonymousHistory, ItemInfo, ItemInput, LiveComparison, TrainError,
    algorithm::EvaluationRanker,
    message::{BlobId, PartialSums},
    shuffle::ItemSide,
    user_side::{ItemKey, UserSide},
};
use docent_model::{
    metrics::RankingMetrics,
    reduction_tree::{self, ReductionNode},
};
use docent_placement::hash::fingerprint;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering},
};

/// The cutoff at which NDCG is compared.
const CUTOFF: usize = 20;
/// The maximum number of users to compare per virtual worker. The total of 4,096 is enough to detect a relative
/// difference of about 1 %.
const MAX_COMPARED_USERS: usize = 64;
/// The lengths of the lists that a model is asked for. Long lists are expensive, so a user gets the next length only if
/// fewer than [`CUTOFF`] items of the previous list counted.
const LIST_LENGTHS: [usize; 3] = [40, 200, 1_000];
/// The maximum number of users whose lists are requested together. It bounds the memory of the lists.
const MAX_USERS_PER_BATCH: usize = 256;

/// A hash of an item's id. The two models number their items differently, so their lists are compared by hash.
pub(super) type ItemHash = u64;
/// Takes the place of the hash of an item that is taken down or deleted. No id has this hash.
const HIDDEN_ITEM: ItemHash = 0;

pub(super) fn item_hash(id: &str) -> ItemHash {
    let hash = blake3::hash(id.as_bytes());
    hash.as_bytes().first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes)) | 1
}

/// The items that count in the comparison.
pub(super) struct ComparableItems {
    /// The hash of each item of the new model, or [`HIDDEN_ITEM`], by item number.
    pub(super) by_number: Vec<ItemHash>,
    /// The hashes of all comparable items, ascending. They include those that item selection left out of the new model.
    sorted: Vec<ItemHash>,
}

impl ComparableItems {
    fn contains(&self, item: ItemHash) -> bool {
        self.sorted.binary_search(&item).is_ok()
    }
}

/// A user on whom the models are compared.
struct ComparedUser {
    virtual_worker: u16,
    row: usize,
    /// The comparable held-out positives that are newer than the live version, ascending. There is at least one.
    relevant: Vec<ItemHash>,
    /// All held-out positives, ascending.
    held_out: Vec<ItemHash>,
}

impl ComparedUser {
    fn add_to_sums(&self, sums: &mut [f64; LiveComparison::SUM_COUNT], candidate: &ScoredList, baseline: &ScoredList) {
        // If even the longest list had too few items that count, both models are scored at that smaller cutoff.
        let cutoff = candidate.hits.len().min(baseline.hits.len());
        if cutoff > 0 {
            LiveComparison::add_user(sums, candidate.ndcg(self, cutoff), baseline.ndcg(self, cutoff));
        }
    }

    /// Scores a list for which `requested_length` items were requested.
    fn score_list(&self, list: &[ItemHash], requested_length: usize, comparable: &ComparableItems) -> ScoredList {
        let mut hits = Vec::with_capacity(CUTOFF);
        for item in list {
            let is_hit = self.relevant.binary_search(item).is_ok();
            if is_hit || (comparable.contains(*item) && self.held_out.binary_search(item).is_err()) {
                hits.push(is_hit);
            }
        }
        // A model that returned fewer items than requested has no others, so the remaining positions are misses.
        if hits.len() > CUTOFF || list.len() < requested_length {
            hits.resize(CUTOFF, false);
        }
        ScoredList { hits }
    }
}

/// One model's result for one user.
#[derive(Clone, Default)]
struct ScoredList {
    /// Whether each position holds a relevant item. It is shorter than [`CUTOFF`] if the rest is not known.
    hits: Vec<bool>,
}

impl ScoredList {
    fn ndcg(&self, user: &ComparedUser, cutoff: usize) -> f64 {
        RankingMetrics::from_hits(self.hits.iter().copied(), user.relevant.len(), cutoff).ndcg
    }
}

/// A source of the lists that are compared.
enum ComparedModel {
    Candidate {
        ranker: Arc<dyn EvaluationRanker>,
        evaluation: Arc<EvaluationInput>,
    },
    Live {
        version: u64,
    },
    /// The numbers of all items, by descending number of training positives.
    Popularity {
        order: Vec<u32>,
        evaluation: Arc<EvaluationInput>,
    },
}

impl ComparedModel {
    fn popularity(evaluation: Arc<EvaluationInput>) -> Self {
        ComparedModel::Popularity { order: evaluation.items_by_popularity(), evaluation }
    }
}

/// One worker's share of a comparison.
struct WorkerComparison<'a> {
    session: &'a TrainingSession,
    /// The worker's users before item selection, so that the live version gets their whole training histories.
    side: &'a UserSide,
    comparable: ComparableItems,
    users: Vec<ComparedUser>,
}

impl TrainingSession {
    /// Returns the partial sums of the comparison of the model of `ranker` with the live version and with popularity.
    ///
    /// Returns no sums if the live version cannot be queried, because that is no reason to fail the job.
    pub(super) async fn compare_with_live(
        &self,
        numbering: &ItemNumbering,
        evaluation: Arc<EvaluationInput>,
        ranker: Arc<dyn EvaluationRanker>,
    ) -> Result<PartialSums, TrainError> {
        let Some(live) = &self.request.live_baseline else { return Ok(Vec::new()) };
        let loaded = self.users_before_item_selection()?;
        if loaded.side.held_out_since_live.entry_count() == 0 {
            return Ok(reduce_comparison_sums(zero_sums(&loaded.side)));
        }
        let comparison = self.prepare_comparison(numbering, &loaded, ranker.goal_weights()).await?;

        let baseline = match comparison.score_lists(&ComparedModel::Live { version: live.version }).await {
            Ok(lists) => lists,
            Err(TrainError::Cancelled) => return Err(TrainError::Cancelled),
            Err(error) => {
                tracing::warn!(version = live.version, %error, "cannot compare the new model with the live version");
                return Ok(Vec::new());
            }
        };
        let input = evaluation.clone();
        let popularity_model = self.compute(move || ComparedModel::popularity(input)).await?;
        let popularity = comparison.score_lists(&popularity_model).await?;
        let candidate = comparison.score_lists(&ComparedModel::Candidate { ranker, evaluation }).await?;

        let mut sums = zero_sums(&loaded.side);
        for (index, user) in comparison.users.iter().enumerate() {
            let sums = sums.entry(user.virtual_worker).or_default();
            user.add_to_sums(&mut sums.against_live, &candidate[index], &baseline[index]);
            user.add_to_sums(&mut sums.against_popularity, &candidate[index], &popularity[index]);
        }
        Ok(reduce_comparison_sums(sums))
    }

    /// Fetches the comparable items from their owners, and samples the users to compare.
    async fn prepare_comparison<'a>(
        &'a self,
        numbering: &ItemNumbering,
        loaded: &'a Arc<WorkerUsers>,
        goal_weights: Vec<f32>,
    ) -> Result<WorkerComparison<'a>, TrainError> {
        let comparable = self.fetch_comparable_items(numbering).await?;
        let worker_users = loaded.clone();
        let work = move || {
            let users = sample_users(&worker_users.side, &comparable, &goal_weights);
            (comparable, users)
        };
        let (comparable, users) = self.compute(work).await?;
        Ok(WorkerComparison { session: self, side: &loaded.side, comparable, users })
    }

    pub(super) async fn fetch_comparable_items(
        &self,
        numbering: &ItemNumbering,
    ) -> Result<ComparableItems, TrainError> {
        let mut by_number = vec![HIDDEN_ITEM; numbering.item_count()];
        let mut all_hashes = Vec::new();
        for (node, blob) in self.pull_from_owners(BlobId::ComparableItems).await? {
            let owned_items = numbering.numbers_for_owner(&self.request.assignment, node);
            let (hashes, remainder) = blob.as_chunks();
            if hashes.len() < owned_items.len() || !remainder.is_empty() {
                return Err(TrainError::Malformed { node, reason: "wrong number of item hashes".into() });
            }
            for (item, hash) in owned_items.iter().zip(hashes) {
                by_number[*item as usize] = ItemHash::from_le_bytes(*hash);
            }
            all_hashes.extend(hashes.iter().copied().map(ItemHash::from_le_bytes));
        }

        let work = move || {
            all_hashes.retain(|hash| *hash != HIDDEN_ITEM);
            all_hashes.sort_unstable();
            ComparableItems { by_number, sorted: all_hashes }
        };
        self.compute(work).await
    }
}

impl WorkerComparison<'_> {
    /// Returns the result of `model` for each of the compared users.
    async fn score_lists(&self, model: &ComparedModel) -> Result<Vec<ScoredList>, TrainError> {
        let mut scored = vec![ScoredList::default(); self.users.len()];
        let mut pending: Vec<usize> = (0..self.users.len()).collect();
        for length in LIST_LENGTHS {
            for batch in pending.chunks(MAX_USERS_PER_BATCH) {
                let rows = batch.iter().map(|index| self.users[*index].row).collect();
                for (index, list) in batch.iter().zip(self.top_items(model, rows, length).await?) {
                    scored[*index] = self.users[*index].score_list(&list, length, &self.comparable);
                }
            }
            pending.retain(|index| scored[*index].hits.len() < CUTOFF);
        }
        Ok(scored)
    }

    /// Returns the best `limit` items of `model` for the user in each of `rows`.
    async fn top_items(
        &self,
        model: &ComparedModel,
        rows: Vec<usize>,
        limit: usize,
    ) -> Result<Vec<Vec<ItemHash>>, TrainError> {
        let mut lists = Vec::with_capacity(rows.len());
        match model {
            ComparedModel::Candidate { ranker, evaluation } => {
                self.ensure_not_stopped()?;
                for numbers in ranker.clone().rank(self.session, evaluation.clone(), rows, limit).await? {
                    lists.push(numbers.iter().map(|number| self.comparable.by_number[*number as usize]).collect());
                }
            }
            ComparedModel::Popularity { order, evaluation } => {
                for row in rows {
                    let seen = evaluation.trained_items(row);
                    let numbers = order.iter().filter(|number| seen.binary_search(number).is_err()).take(limit);
                    lists.push(numbers.map(|number| self.comparable.by_number[*number as usize]).collect());
                }
            }
            ComparedModel::Live { version } => {
                let job = self.session.request.key.job;
                let recommender = &self.session.context.dependencies.live_recommender;
                // One query at a time loads the serving nodes no more than a single visitor does.
                for row in rows {
                    self.ensure_not_stopped()?;
                    let ids = recommender.top_items(job, *version, anonymous_history(self.side, row), limit).await?;
                    lists.push(ids.iter().map(|id| item_hash(id)).collect());
                }
            }
        }
        Ok(lists)
    }

    fn ensure_not_stopped(&self) -> Result<(), TrainError> {
        if self.session.stop.load(Ordering::Relaxed) { Err(TrainError::Cancelled) } else { Ok(()) }
    }
}

/// Samples, in each virtual worker, users who have a comparable held-out positive that is newer than the live version.
fn sample_users(side: &UserSide, comparable: &ComparableItems, goal_weights: &[f32]) -> Vec<ComparedUser> {
    let mut users = Vec::new();
    for (virtual_worker, range) in &side.virtual_workers {
        let mut rows: Vec<usize> =
            range.clone().filter(|row| !side.held_out_since_live.row(*row).0.is_empty()).collect();
        rows.sort_unstable_by_key(|row| (side.user_hashes[*row], *row));
        let eligible = rows.into_iter().filter_map(|row| {
            let likes = sample_by_goal(side, row, side.held_out_since_live.row(row).0, goal_weights);
            let mut relevant = sorted_hashes(side, &likes);
            relevant.retain(|item| comparable.contains(*item));
            let held_out = sorted_hashes(side, side.held_out.row(row).0);
            (!relevant.is_empty()).then_some(ComparedUser { virtual_worker: *virtual_worker, row, relevant, held_out })
        });
        users.extend(eligible.take(MAX_COMPARED_USERS));
    }
    users
}

/// Keeps each of a user's held-out `likes` with the highest of its events' [goal
/// weights](EvaluationRanker::goal_weights) as its probability. A comparison on the rest aims at the goal without
/// weights of its own.
pub(super) fn sample_by_goal(side: &UserSide, row: usize, likes: &[u32], goal_weights: &[f32]) -> Vec<u32> {
    let Some(timeline) = side.timelines.users.get(row) else { return likes.to_vec() };
    let mut dropped = BTreeSet::new();
    for like in &timeline.held_out {
        let item_fingerprint = fingerprint(&side.timelines.items[like.item as usize].1);
        let draw = f32::from((item_fingerprint ^ side.user_hashes[row]) as u16) / 65_536.0;
        let mut events = timeline.item_events(like, |_| item_fingerprint);
        if events
            .all(|event| goal_weights.get(usize::from(event.details.event_type)).is_some_and(|weight| *weight <= draw))
        {
            dropped.insert(like.item);
        }
    }
    likes.iter().copied().filter(|item| !dropped.contains(item)).collect()
}

fn sorted_hashes(side: &UserSide, referenced: &[u32]) -> Vec<ItemHash> {
    let mut hashes: Vec<ItemHash> =
        referenced.iter().map(|item| item_hash(&side.referenced_items[*item as usize].1)).collect();
    hashes.sort_unstable();
    hashes
}

/// Describes a user's training positives to the live version.
pub(super) fn anonymous_history(side: &UserSide, row: usize) -> AnonymousHistory {
    let item_id = |item: &u32| side.referenced_items[*item as usize].1.clone();
    let mut history = AnonymousHistory::default();
    if let Some(timeline) = side.timelines.users.get(row) {
        for positive in &timeline.trained {
            history.push_like(item_id(&positive.item), positive.confidence, positive.last_ts_ms);
        }
        history.now_ms = timeline.held_out.first().map_or(0, |next| next.last_ts_ms);
        if let Some(features) = &timeline.side_features {
            history.attribute_features.clone_from(&features.attribute_features);
        }
    } else {
        // Timelines are built whenever the live version's algorithm reads times or attributes.
        let (items, confidences) = side.adjacency.row(row);
        for (item, confidence) in items.iter().zip(confidences) {
            history.push_like(item_id(item), *confidence, 0);
        }
    }
    history.likes.sort_unstable_by(|a, b| a.item_id.cmp(&b.item_id));

    let since_live = side.held_out_since_live.row(row).0;
    let known_to_live = side.held_out.row(row).0.iter().filter(|item| since_live.binary_search(item).is_err());
    history.excluded = side.adjacency.row(row).0.iter().chain(known_to_live).map(item_id).collect();
    history
}

/// The sums of the new model's paired comparisons.
#[derive(Default)]
struct ComparisonSums {
    against_live: [f64; LiveComparison::SUM_COUNT],
    against_popularity: [f64; LiveComparison::SUM_COUNT],
}

type SumsByVirtualWorker = BTreeMap<u16, ComparisonSums>;

/// Returns sums for each of the worker's virtual workers. The driver makes no comparison if one of them is missing.
fn zero_sums(side: &UserSide) -> SumsByVirtualWorker {
    side.virtual_workers.iter().map(|(virtual_worker, _)| (*virtual_worker, Default::default())).collect()
}

fn reduce_comparison_sums(sums: SumsByVirtualWorker) -> PartialSums {
    let flattened =
        sums.into_iter().map(|(index, sums)| (index, [sums.against_live, sums.against_popularity].concat()));
    reduce_sums(flattened.collect())
}

pub(super) fn reduce_sums(sums: BTreeMap<u16, impl AsRef<[f64]>>) -> PartialSums {
    let leaves = sums.into_iter().map(|(index, sums)| ReductionNode { level: 0, index, value: sums.as_ref().to_vec() });
    reduction_tree::merge_siblings(leaves.collect())
}

/// Encodes [`BlobId::ComparableItems`] for an owner's items. `liked_items` are its sorted items before item selection,
/// or nothing if there was none.
pub(super) fn encode_comparable_items(
    side: &ItemSide,
    liked_items: &[ItemKey],
    input: &dyn ItemInput,
) -> Result<Vec<u8>, TrainError> {
    let mut in_model = Vec::with_capacity(side.items.len() * size_of::<ItemHash>());
    let mut left_out = Vec::new();
    for (virtual_worker, rows) in &side.virtual_workers {
        let model_items = &side.items[rows.clone()];
        let items = if liked_items.is_empty() { model_items } else { items_in(liked_items, *virtual_worker) };
        for (key, info) in items.iter().zip(ItemInfo::align_with_items(input.items(*virtual_worker)?, items)) {
            // An item without metadata has been deleted.
            let is_visible = info.is_some_and(|info| info.is_visible);
            let hash = if is_visible { item_hash(&key.1) } else { HIDDEN_ITEM };
            let bytes = if model_items.binary_search(key).is_ok() { &mut in_model } else { &mut left_out };
            bytes.extend(hash.to_le_bytes());
        }
    }
    in_model.append(&mut left_out);
    Ok(in_model)
}

/// Returns those of the sorted `items` that belong to a virtual worker.
fn items_in(items: &[ItemKey], virtual_worker: u16) -> &[ItemKey] {
    let start = items.partition_point(|(slot, _)| slot / crate::SLOTS_PER_VIRTUAL_WORKER < virtual_worker);
    let end = items.partition_point(|(slot, _)| slot / crate::SLOTS_PER_VIRTUAL_WORKER <= virtual_worker);
    &items[start..end]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_comparable_items_that_the_live_version_was_not_trained_on_take_a_position() {
        let comparable = ComparableItems { by_number: Vec::new(), sorted: (1..100).collect() };
        let user = ComparedUser { virtual_worker: 0, row: 0, relevant: vec![7], held_out: vec![5, 7] };
        let list = [HIDDEN_ITEM, 5, 500, 9, 7];
        assert_eq!(user.score_list(&list, 5, &comparable).hits, [false, true], "a longer list may have more hits");

        let exhausted = user.score_list(&list, 40, &comparable).hits;
        assert_eq!((exhausted.len(), &exhausted[..3]), (CUTOFF, &[false, true, false][..]));
        assert_eq!(user.score_list(&Vec::from_iter(10..50), 40, &comparable).hits, [false; CUTOFF]);
    }
}
