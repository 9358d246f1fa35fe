//! Offline evaluation on a user worker. The full catalog is ranked for each user with held-out positives; negatives are
//! not sampled.
use super::{
    exposure_comparison::ExposureEvaluator, item_numbering::ItemNumbering, session::TrainingSession, users::WorkerUsers,
};
use crate::{
    LiveComparison, TrainError, TrainResponse, VIRTUAL_WORKERS, algorithm::EvaluationRanker, message::BlobId, wire,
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

/// The cutoff at which the model's NDCG is compared with that of the popularity baseline.
const CUTOFF: usize = 20;

type EvaluationSums = Vec<reduction_tree::ReductionNode<Vec<f64>>>;

/// The evaluated users of one virtual worker, and the list that the model gave each of them.
struct RankedUsers {
    virtual_worker: u16,
    users: Vec<usize>,
    lists: Vec<Vec<u32>>,
}

/// Everything that the compute thread needs to evaluate a model on one worker's users.
pub struct EvaluationInput {
    pub users: Arc<WorkerUsers>,
    /// The number of positives of each item in the model, by item number.
    pub positives: Vec<u32>,
    /// The item number of each referenced item, or `u32::MAX` if it is not in the model.
    item_numbers: Arc<Vec<u32>>,
    /// The number of users on all workers.
    users_total: u64,
    cutoffs: Vec<u16>,
    /// The maximum number of users to evaluate per virtual worker.
    users_max: usize,
    pub kernel: TrainingKernel,
    pub threads: usize,
    stop: Arc<AtomicBool>,
}

impl TrainingSession {
    pub(super) async fn evaluate(
        &self,
        numbering: &ItemNumbering,
        users_total: u64,
        cutoffs: &[u16],
        users_max: u32,
        position_bias: f64,
    ) -> Result<TrainResponse, TrainError> {
        let ranker = self.trainer()?.build_ranker(numbering).await?;
        let evaluation = self.prepare_evaluation(numbering, users_max).await?.with_cutoffs(users_total, cutoffs)?;
        self.run_evaluation(numbering, evaluation, ranker, position_bias).await
    }

    /// Prepares an evaluation of about `users_max` users across all workers (0 for all), without cutoffs.
    pub async fn prepare_evaluation(
        &self,
        numbering: &ItemNumbering,
        users_max: u32,
    ) -> Result<EvaluationInput, TrainError> {
        let users = self.users()?;
        Ok(EvaluationInput {
            positives: self.fetch_positive_counts(numbering).await?,
            item_numbers: Arc::new(self.fetch_item_numbers(&users, numbering).await?),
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

    /// Evaluates the model, then compares it with the live version.
    async fn run_evaluation(
        &self,
        numbering: &ItemNumbering,
        evaluation: EvaluationInput,
        ranker: Arc<dyn EvaluationRanker>,
        position_bias: f64,
    ) -> Result<TrainResponse, TrainError> {
        let evaluation = Arc::new(evaluation);
        let max_cutoff = usize::from(evaluation.max_cutoff());
        let mut ranked = Vec::new();
        for (virtual_worker, range) in &evaluation.users.side.virtual_workers {
            let users = evaluation.evaluated_users(range.clone())?;
            let lists = ranker.clone().rank(self, evaluation.clone(), users.clone(), max_cutoff).await?;
            ranked.push(RankedUsers { virtual_worker: *virtual_worker, users, lists });
            self.finish_unit_of_work(evaluation.users.side.virtual_workers.len());
        }
        let input = evaluation.clone();
        let excluded = ranker.excluded_items();
        let (sums, exposure_counts) = self.compute(move || input.measure(ranked, &excluded)).await?;
        let exposure_bytes: Vec<u8> = exposure_counts.into_iter().flat_map(u32::to_le_bytes).collect();
        self.state().exposure_counts = Some(exposure_bytes.into());

        let evaluator = ExposureEvaluator { session: self, numbering, evaluation: evaluation.clone(), position_bias };
        let exposure = evaluator.compare(ranker.clone(), None).await?;

        let ranker = ranker.for_live_comparison().unwrap_or(ranker);
        let mut live_comparison = self.compare_with_live(numbering, evaluation, ranker.clone()).await?;
        let mut live_exposure = Vec::new();
        if let Some(live) = &self.request.live_baseline
            && !live_comparison.is_empty()
        {
            live_exposure = evaluator.compare(ranker, Some(live.version)).await?;
        }
        // Without its correction, the comparison would favour the live version.
        if live_exposure.is_empty() {
            live_comparison.clear();
        }
        Ok(TrainResponse::Evaluated {
            sums,
            live_comparison,
            exposure,
            live_exposure,
            bytes_pulled: self.take_bytes_pulled(),
        })
    }

    /// Pulls `blob`, a table of rows with `dim` values, from every owner and arranges all rows by item number.
    pub async fn fetch_all_item_rows(
        &self,
        dim: usize,
        blob: impl Into<BlobId>,
        numbering: &ItemNumbering,
    ) -> Result<Vec<f32>, TrainError> {
        let mut items = vec![0.0f32; numbering.item_count() * dim];
        for (node, rows) in self.pull_from_owners(blob).await? {
            let owned_items = numbering.numbers_for_owner(&self.request.assignment, node);
            if rows.len() != owned_items.len() * dim * 4 {
                return Err(TrainError::Malformed { node, reason: "wrong number of item rows".into() });
            }
            for (item, row) in owned_items.iter().zip(rows.chunks_exact(dim * 4)) {
                wire::read_floats(row, &mut items[*item as usize * dim..][..dim]);
            }
        }
        Ok(items)
    }

    /// Returns the number of positives of every item in the model, by item number.
    pub async fn fetch_positive_counts(&self, numbering: &ItemNumbering) -> Result<Vec<u32>, TrainError> {
        let pulled = self.pull_from_owners(BlobId::PositiveCounts).await?;
        let mut positives = vec![0; numbering.item_count()];
        for (node, list) in pulled {
            let owned_items = numbering.numbers_for_owner(&self.request.assignment, node);
            if list.len() != owned_items.len() * 4 {
                return Err(TrainError::Malformed { node, reason: "wrong number of positive counts".into() });
            }
            for (item, count) in owned_items.iter().zip(wire::unpack_u32s(&list)) {
                positives[*item as usize] = count;
            }
        }
        Ok(positives)
    }

    /// Returns the item number of each of this worker's referenced items, or `u32::MAX` if it is not in the model.
    pub async fn fetch_item_numbers(
        &self,
        users: &WorkerUsers,
        numbering: &ItemNumbering,
    ) -> Result<Vec<u32>, TrainError> {
        let pulled = self.pull_from_owners(BlobId::RowIndexes { reader: self.context.options.node }).await?;
        let mut item_numbers = vec![u32::MAX; users.side.referenced_items.len()];
        for (node, list) in pulled {
            let owned_items = numbering.numbers_for_owner(&self.request.assignment, node);
            let referenced =
                users.referenced_items_by_owner.get(&node).map_or(&[][..], |referenced| referenced.as_slice());
            if list.len() != referenced.len() * 4 {
                return Err(TrainError::Malformed { node, reason: "wrong number of row indexes".into() });
            }
            for (item, row_index) in referenced.iter().zip(wire::unpack_u32s(&list)) {
                if row_index == u32::MAX {
                    continue;
                }
                let Some(number) = owned_items.get(row_index as usize) else {
                    return Err(TrainError::Malformed { node, reason: "a row index is out of range".into() });
                };
                item_numbers[*item as usize] = *number;
            }
        }
        Ok(item_numbers)
    }

    /// Pulls the same blob from every item owner concurrently.
    pub async fn pull_from_owners(&self, blob: impl Into<BlobId>) -> Result<Vec<(u64, Bytes)>, TrainError> {
        let owners = self.request.assignment.item_nodes();
        let blob = &blob.into();
        try_join_all(owners.into_iter().map(|node| async move { Ok((node, self.pull(node, blob.clone()).await?)) }))
            .await
    }
}

impl EvaluationInput {
    /// Sets the cutoffs and the number of users on all workers.
    fn with_cutoffs(self, users_total: u64, cutoffs: &[u16]) -> Result<Self, TrainError> {
        match cutoffs.len() {
            1..=16 => Ok(Self { users_total, cutoffs: cutoffs.to_vec(), ..self }),
            _ => Err(TrainError::Invalid("an evaluation needs 1 to 16 cutoffs".into())),
        }
    }

    /// Returns the item number of a referenced item, or `None` if it is not in the model.
    pub fn item_number(&self, referenced: u32) -> Option<u32> {
        self.item_numbers.get(referenced as usize).copied().filter(|number| *number != u32::MAX)
    }

    /// Returns the number by which a user's list names an item that is not in the model, and whose id satisfies `is_item`.
    /// It follows the model's numbers if the user has a held-out like of the item, and is `u32::MAX` otherwise.
    pub fn untrained_item_number(&self, user: usize, is_item: impl Fn(&str) -> bool) -> u32 {
        let side = &self.users.side;
        let index = side.held_out.row(user).0.iter().position(|item| is_item(&side.referenced_items[*item as usize].1));
        index.map_or(u32::MAX, |index| (self.positives.len() + index) as u32)
    }

    /// Returns the numbers of all items, by descending number of positives.
    pub(super) fn items_by_popularity(&self) -> Vec<u32> {
        let mut items = Vec::from_iter(0..self.positives.len() as u32);
        items.sort_by_key(|item| Reverse(self.positives[*item as usize]));
        items
    }

    fn max_cutoff(&self) -> u16 {
        self.cutoffs.iter().copied().max().unwrap_or(1)
    }

    /// Returns the partial sums of the lists' metrics and, per cutoff, how many lists contain each item.
    fn measure(&self, ranked: Vec<RankedUsers>, excluded: &[u32]) -> (EvaluationSums, Vec<u32>) {
        let mut exposure_counts = vec![0; self.cutoffs.len() * self.positives.len()];
        let mut popular = self.items_by_popularity();
        popular.retain(|item| !excluded.contains(item));
        let mut leaves = Vec::new();
        for ranked in ranked {
            let value = self.measure_virtual_worker(&ranked, &popular, &mut exposure_counts);
            leaves.push(reduction_tree::ReductionNode { level: 0, index: ranked.virtual_worker, value });
        }
        (reduction_tree::merge_siblings(leaves), exposure_counts)
    }

    /// Samples the users to evaluate from one virtual worker's rows.
    pub fn evaluated_users(&self, range: Range<usize>) -> Result<Vec<usize>, TrainError> {
        if self.stop.load(Ordering::Relaxed) {
            return Err(TrainError::Cancelled);
        }
        let side = &self.users.side;
        let mut users: Vec<usize> = range.filter(|user| side.is_evaluated(*user)).collect();
        if users.len() > self.users_max {
            users.sort_unstable_by_key(|user| (side.user_hashes[*user], *user));
            users.truncate(self.users_max);
            users.sort_unstable();
        }
        Ok(users)
    }

    /// Returns the ascending numbers of the items that a user was trained on.
    pub fn trained_items(&self, user: usize) -> Vec<u32> {
        self.to_item_numbers(self.users.side.adjacency.row(user).0)
    }

    /// Converts referenced items to ascending item numbers, dropping those that are not in the model.
    fn to_item_numbers(&self, referenced: &[u32]) -> Vec<u32> {
        let mut numbers: Vec<u32> = referenced
            .iter()
            .map(|item| self.item_numbers[*item as usize])
            .filter(|number| *number != u32::MAX)
            .collect();
        numbers.sort_unstable();
        numbers
    }

    /// Returns one virtual worker's metric sums for each cutoff, followed by the sums of the comparison with `popular`,
    /// which lists all items by descending popularity.
    fn measure_virtual_worker(&self, ranked: &RankedUsers, popular: &[u32], exposure_counts: &mut [u32]) -> Vec<f64> {
        let side = &self.users.side;
        let max_cutoff = self.max_cutoff();
        let catalog = ItemCounts { positives: &self.positives, users: self.users_total };
        let mut sums = vec![MetricSums::default(); self.cutoffs.len()];
        let mut popularity_sums = [0.0; LiveComparison::SUM_COUNT];
        for (user, list) in ranked.users.iter().zip(&ranked.lists) {
            let seen = self.trained_items(*user);
            let mut relevant_items = self.to_item_numbers(side.held_out.row(*user).0);
            let untrained_hits = self.positives.len() as u32..u32::MAX;
            relevant_items.extend(list.iter().filter(|item| untrained_hits.contains(item)));
            relevant_items.sort_unstable();
            let evaluated = EvaluatedList {
                list,
                relevant_items: &relevant_items,
                relevant_count: side.held_out.row(*user).0.len(),
                positives: side.adjacency.row(*user).0.len() as u32,
                bootstrap_weights: &bootstrap_weights(side.user_hashes[*user]),
            };
            let exposure_counts = exposure_counts.chunks_exact_mut(self.positives.len().max(1));
            for ((sums, cutoff), exposure_counts) in sums.iter_mut().zip(&self.cutoffs).zip(exposure_counts) {
                sums.add(&evaluated, &catalog, usize::from(*cutoff));
                for item in list.iter().take(usize::from(*cutoff)) {
                    if let Some(count) = exposure_counts.get_mut(*item as usize) {
                        *count += 1;
                    }
                }
            }

            let k = CUTOFF.min(usize::from(max_cutoff));
            let is_hit = |item: &u32| evaluated.relevant_items.binary_search(item).is_ok();
            let popular_unseen = popular.iter().filter(|item| seen.binary_search(item).is_err());
            let model = RankingMetrics::from_hits(list.iter().take(k).map(is_hit), evaluated.relevant_count, k);
            let baseline = RankingMetrics::from_hits(popular_unseen.take(k).map(is_hit), evaluated.relevant_count, k);
            LiveComparison::add_user(&mut popularity_sums, model.ndcg, baseline.ndcg);
        }
        sums.iter().flat_map(MetricSums::to_vec).chain(popularity_sums).collect()
    }
}
