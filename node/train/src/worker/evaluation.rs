//! Measuring on a user host: every item ranked for users with something held out.
use super::{item_numbering::ItemNumbering, session::TrainingSession, users::WorkerUsers};
use crate::{
    LiveComparison, TrainError, TrainResponse, VIRTUAL_WORKERS, algorithm::EvaluationRanker, message::BlobId,
    user_side::ItemKey, wire,
};
use bytes::Bytes;
use docent_model::{
    TrainingKernel,
    evaluation::{EvaluatedList, ItemCounts, MetricSums, bootstrap_weights},
    metrics::RankingMetrics,
    reduction_tree,
};
use futures::future::try_join_all;
use std::{
    cmp::Reverse,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

/// NDCG at this cut-off is compared with that of popular items.
const CUTOFF: usize = 20;

type EvaluationSums = Vec<reduction_tree::ReductionNode<Vec<f64>>>;

/// The inputs of an evaluation on the compute thread.
pub struct EvaluationInput {
    pub users: Arc<WorkerUsers>,
    /// Positives of all items in their order.
    pub positives: Vec<u32>,
    /// Per touched item its number, `u32::MAX` when it is not in the model.
    item_numbers: Arc<Vec<u32>>,
    /// Users in the cluster.
    users_total: u64,
    cutoffs: Vec<u16>,
    users_max: usize,
    pub kernel: TrainingKernel,
    pub threads: usize,
    stop: Arc<AtomicBool>,
}

impl TrainingSession {
    pub(super) async fn evaluate(
        &self,
        order: &ItemNumbering,
        users_total: u64,
        cutoffs: &[u16],
        users_max: u32,
    ) -> Result<TrainResponse, TrainError> {
        let ranking = self.trainer()?.build_ranker(order).await?;
        let measure = self.prepare_evaluation(order, users_max).await?.with_cutoffs(users_total, cutoffs)?;
        self.run_evaluation(measure, ranking).await
    }

    /// Prepares an evaluation of about `users_max` users (0 for all), with no cut-offs yet.
    pub async fn prepare_evaluation(
        &self,
        order: &ItemNumbering,
        users_max: u32,
    ) -> Result<EvaluationInput, TrainError> {
        let users = self.users()?;
        Ok(EvaluationInput {
            positives: self.fetch_positive_counts(order).await?,
            item_numbers: Arc::new(self.fetch_item_numbers(&users, order).await?),
            users,
            users_total: 0,
            cutoffs: Vec::new(),
            users_max: if users_max == 0 {
                usize::MAX
            } else {
                users_max.div_ceil(u32::from(VIRTUAL_WORKERS)) as usize
            },
            kernel: self.context.kernel,
            threads: self.context.options.threads,
            stop: self.stop.clone(),
        })
    }

    /// Measures on the compute thread, and after that the live version beside it.
    async fn run_evaluation(
        &self,
        measure: EvaluationInput,
        ranking: Arc<dyn EvaluationRanker>,
    ) -> Result<TrainResponse, TrainError> {
        let measure = Arc::new(measure);
        let (of_all, is_compared) = (measure.clone(), self.request.live_baseline.is_some());
        let work = move || {
            let (sums, shown) = of_all.run(&*ranking)?;
            let newer = if is_compared { of_all.ndcg_since_live(&*ranking)? } else { Vec::new() };
            Ok::<_, TrainError>((sums, shown, newer))
        };
        let (sums, shown, newer) = self.context.compute.run(work).await??;
        self.state().exposure_counts = Some(shown.into_iter().flat_map(u32::to_le_bytes).collect::<Vec<_>>().into());
        let beside = self.compare_with_live(measure, newer).await?;
        Ok(TrainResponse::Evaluated { sums, live_comparison: beside, bytes_pulled: self.take_bytes_pulled() })
    }

    /// All items' rows of `dim` values in their order, from what `blob` is of each owner.
    pub async fn fetch_all_item_rows(
        &self,
        dim: usize,
        blob: impl Into<BlobId>,
        order: &ItemNumbering,
    ) -> Result<Vec<f32>, TrainError> {
        let mut items = vec![0.0f32; order.item_count() * dim];
        for (node, rows) in self.pull_from_owners(blob).await? {
            let of_owner = order.numbers_for_owner(&self.request.assignment, node);
            if rows.len() != of_owner.len() * dim * 4 {
                return Err(TrainError::Malformed { node, reason: "a table of another size".into() });
            }
            for (at, row) in of_owner.iter().zip(rows.chunks_exact(dim * 4)) {
                let to = &mut items[*at as usize * dim..][..dim];
                wire::read_floats(row, to);
            }
        }
        Ok(items)
    }

    /// Positives of all items, in their order.
    pub async fn fetch_positive_counts(&self, order: &ItemNumbering) -> Result<Vec<u32>, TrainError> {
        let pulled = self.pull_from_owners(BlobId::PositiveCounts).await?;
        let mut positives = vec![0; order.item_count()];
        for (node, list) in pulled {
            let of_owner = order.numbers_for_owner(&self.request.assignment, node);
            if list.len() != of_owner.len() * 4 {
                return Err(TrainError::Malformed { node, reason: "positives of another number of items".into() });
            }
            of_owner.iter().zip(wire::unpack_u32s(&list)).for_each(|(at, count)| positives[*at as usize] = count);
        }
        Ok(positives)
    }

    /// For each item that this host's users touched its number in the order of all, `u32::MAX` for one that is not in the model.
    pub async fn fetch_item_numbers(&self, users: &WorkerUsers, order: &ItemNumbering) -> Result<Vec<u32>, TrainError> {
        let pulled = self.pull_from_owners(BlobId::RowIndexes { reader: self.context.options.node }).await?;
        let mut places = vec![u32::MAX; users.side.referenced_items.len()];
        for (node, list) in pulled {
            let of_owner = order.numbers_for_owner(&self.request.assignment, node);
            let touched = users.referenced_items_by_owner.get(&node).map_or(&[][..], |touched| touched.as_slice());
            if list.len() != touched.len() * 4 {
                return Err(TrainError::Malformed { node, reason: "places of another number of items".into() });
            }
            for (at, place) in touched.iter().zip(wire::unpack_u32s(&list)).filter(|(_, place)| *place != u32::MAX) {
                let number = of_owner.get(place as usize);
                let malformed = || TrainError::Malformed { node, reason: "a place beyond its items".into() };
                places[*at as usize] = *number.ok_or_else(malformed)?;
            }
        }
        Ok(places)
    }

    /// The same blob of every owner of items.
    pub async fn pull_from_owners(&self, blob: impl Into<BlobId>) -> Result<Vec<(u64, Bytes)>, TrainError> {
        let (owners, blob) = (self.request.assignment.item_nodes(), &blob.into());
        try_join_all(owners.into_iter().map(|node| async move { Ok((node, self.pull(node, blob.clone()).await?)) }))
            .await
    }
}

impl EvaluationInput {
    /// At these cut-offs, in a cluster of so many users.
    fn with_cutoffs(self, users_total: u64, cutoffs: &[u16]) -> Result<Self, TrainError> {
        match cutoffs.len() {
            1..=16 => Ok(Self { users_total, cutoffs: cutoffs.to_vec(), ..self }),
            _ => Err(TrainError::Invalid("evaluation needs 1 to 16 cut-offs".into())),
        }
    }

    /// The same users, with another version's items: their keys, sorted, and their positives.
    pub fn with_items(&self, keys: &[ItemKey], positives: Vec<u32>) -> Self {
        let place = |key: &ItemKey| keys.binary_search(key).map_or(u32::MAX, |place| place as u32);
        let places = self.users.side.referenced_items.iter().map(place).collect();
        let (users, cutoffs, stop) = (self.users.clone(), self.cutoffs.clone(), self.stop.clone());
        Self { users, positives, item_numbers: Arc::new(places), cutoffs, stop, ..*self }
    }

    /// The number of a touched item, if the model has it.
    pub fn item_number(&self, touched: u32) -> Option<u32> {
        self.item_numbers.get(touched as usize).copied().filter(|place| *place != u32::MAX)
    }

    /// Partial sums, and in how many lists each item is, cut-off by cut-off.
    fn run(&self, ranking: &dyn EvaluationRanker) -> Result<(EvaluationSums, Vec<u32>), TrainError> {
        let mut shown = vec![0; self.cutoffs.len() * self.positives.len()];
        let mut popular: Vec<u32> = (0..self.positives.len() as u32).collect();
        popular.sort_by_key(|item| Reverse(self.positives[*item as usize]));
        let mut leaves = Vec::new();
        for (vworker, range) in &self.users.side.virtual_workers {
            let value = self.evaluate_virtual_worker((ranking, &popular), range.clone(), &mut shown)?;
            leaves.push(reduction_tree::ReductionNode { level: 0, index: *vworker, value });
        }
        Ok((reduction_tree::merge_siblings(leaves), shown))
    }

    /// The users of a virtual worker that are measured, and what each has: numbers of items, ascending.
    pub fn evaluated_users(&self, range: Range<usize>) -> Result<(Vec<usize>, Vec<Vec<u32>>), TrainError> {
        if self.stop.load(Ordering::Relaxed) {
            return Err(TrainError::Cancelled);
        }
        let side = &self.users.side;
        let mut measured: Vec<usize> = range.filter(|user| !side.held_out.row(*user).0.is_empty()).collect();
        if measured.len() > self.users_max {
            measured.sort_unstable_by_key(|user| (side.user_hashes[*user], *user));
            measured.truncate(self.users_max);
            measured.sort_unstable();
        }
        let seen = measured.iter().map(|user| self.to_item_numbers(side.adjacency.row(*user).0)).collect();
        Ok((measured, seen))
    }

    /// Numbers of touched items, ascending; of those that the model has.
    pub fn to_item_numbers(&self, touched: &[u32]) -> Vec<u32> {
        let places = touched.iter().map(|at| self.item_numbers[*at as usize]);
        let mut list: Vec<u32> = places.filter(|row| *row != u32::MAX).collect();
        list.sort_unstable();
        list
    }

    /// Sums over the users of one virtual worker, cut-off by cut-off, and behind them those of the comparison with popular items (best first).
    fn evaluate_virtual_worker(
        &self,
        (ranking, popular): (&dyn EvaluationRanker, &[u32]),
        range: Range<usize>,
        shown: &mut [u32],
    ) -> Result<Vec<f64>, TrainError> {
        let side = &self.users.side;
        let (measured, seen) = self.evaluated_users(range)?;
        let seen: Vec<&[u32]> = seen.iter().map(Vec::as_slice).collect();
        let deepest = self.cutoffs.iter().copied().max().unwrap_or(1);
        let lists = ranking.top_items(self, &measured, &seen, usize::from(deepest))?;
        let catalogue = ItemCounts { positives: &self.positives, users: self.users_total };
        let mut sums = vec![MetricSums::default(); self.cutoffs.len()];
        let mut beside = [0.0; LiveComparison::SUM_COUNT];
        for ((user, list), seen) in measured.iter().zip(lists).zip(&seen) {
            let judged = EvaluatedList {
                list: &list,
                relevant_items: &self.to_item_numbers(side.held_out.row(*user).0),
                relevant_count: side.held_out.row(*user).0.len(),
                positives: side.adjacency.row(*user).0.len() as u32,
                bootstrap_weights: &bootstrap_weights(side.user_hashes[*user]),
            };
            let shown = shown.chunks_exact_mut(self.positives.len().max(1));
            for ((sums, cutoff), shown) in sums.iter_mut().zip(&self.cutoffs).zip(shown) {
                sums.add(&judged, &catalogue, usize::from(*cutoff));
                list.iter().take(usize::from(*cutoff)).for_each(|item| shown[*item as usize] += 1);
            }
            let k = CUTOFF.min(usize::from(deepest));
            let is_hit = |item: &u32| judged.relevant_items.binary_search(item).is_ok();
            let unseen = popular.iter().filter(|item| seen.binary_search(item).is_err());
            let ours = RankingMetrics::from_hits(list.iter().take(k).map(is_hit), judged.relevant_count, k).ndcg;
            let theirs = RankingMetrics::from_hits(unseen.take(k).map(is_hit), judged.relevant_count, k).ndcg;
            let of_user = [1.0, ours, theirs, (ours - theirs) * (ours - theirs)];
            beside.iter_mut().zip(of_user).for_each(|(sum, number)| *sum += number);
        }
        Ok(sums.iter().flat_map(MetricSums::to_vec).chain(beside).collect())
    }
}
