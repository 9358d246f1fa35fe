//! Compares the new model with the live version on held-out positives that neither was trained on.
//!
//! Both rank for the same users from the same training histories. Held-out positives that the live version was trained
//! on are removed from both lists, so they count as neither hits nor misses. An item that the live version does not
//! contain counts as a miss for it, as it would in serving.
use super::{evaluation::EvaluationInput, session::TrainingSession};
use crate::{
    LiveComparison, TrainError,
    algorithm::{self, EvaluationRanker},
    plan::LiveBaseline,
};
use docent_model::{
    metrics::RankingMetrics,
    reduction_tree::{self, ReductionNode},
};
use futures::future::try_join_all;
use std::{ops::Range, sync::Arc};

/// The cutoff at which NDCG is compared.
const CUTOFF: usize = 20;
/// The maximum number of users to compare per virtual worker. The total of 4,096 is enough to detect a relative
/// difference of about 1 %, and folding them in takes a fraction of a second.
const MAX_COMPARED_USERS: usize = 64;

/// The NDCG of each compared user, grouped by virtual worker.
pub(super) type NdcgByVirtualWorker = Vec<(u16, Vec<f64>)>;

/// The bytes of a published version.
pub struct StoredModelParts {
    pub global: Vec<u8>,
    /// One part per item virtual worker.
    pub parts: Vec<Vec<u8>>,
}

impl TrainingSession {
    /// Evaluates the live version and returns the partial sums of its comparison with `candidate`.
    ///
    /// Returns no sums if the live version cannot be loaded, because that is no reason to fail the job.
    pub(super) async fn compare_with_live(
        &self,
        evaluation: Arc<EvaluationInput>,
        candidate: Arc<dyn EvaluationRanker>,
    ) -> Result<Vec<ReductionNode<Vec<f64>>>, TrainError> {
        let Some(live) = &self.request.live_baseline else { return Ok(Vec::new()) };
        let candidate_ndcg = self.ndcg_since_live(evaluation.clone(), candidate).await?;
        let compared = async {
            let algorithm = algorithm::find_algorithm(&self.context.dependencies.algorithms, &live.algorithm)?;
            let stored = self.fetch_live_parts(live).await?;
            let (evaluation, ranker) = self.compute(move || algorithm.load_ranker(stored, &evaluation)).await??;
            let baseline_ndcg = self.ndcg_since_live(Arc::new(evaluation), ranker).await?;
            Ok(reduction_tree::merge_siblings(comparison_leaves(candidate_ndcg, baseline_ndcg)))
        };
        match compared.await {
            Err(TrainError::Cancelled) => Err(TrainError::Cancelled),
            Err(error) => {
                tracing::warn!(version = live.version, %error, "cannot compare the new model with the live version");
                Ok(Vec::new())
            }
            sums => sums,
        }
    }

    /// Returns each compared user's NDCG under `ranker`.
    async fn ndcg_since_live(
        &self,
        evaluation: Arc<EvaluationInput>,
        ranker: Arc<dyn EvaluationRanker>,
    ) -> Result<NdcgByVirtualWorker, TrainError> {
        let side = &evaluation.users.side;
        let mut ndcg = Vec::new();
        for (virtual_worker, range) in &side.virtual_workers {
            let users = evaluation.compared_users(range.clone());
            // Fetch extra items, because older held-out positives are removed from the lists.
            let max_held_out = users.iter().map(|user| side.held_out.row(*user).0.len()).max().unwrap_or(0);
            let lists = ranker.clone().rank(self, evaluation.clone(), users.clone(), CUTOFF + max_held_out).await?;
            ndcg.push((*virtual_worker, evaluation.ndcg_since_live(&users, lists)));
        }
        Ok(ndcg)
    }

    async fn fetch_live_parts(&self, live: &LiveBaseline) -> Result<StoredModelParts, TrainError> {
        let source = &self.context.dependencies.source;
        let global = source.get(&live.global).await?;
        Ok(StoredModelParts { global, parts: try_join_all(live.parts.iter().map(|part| source.get(part))).await? })
    }
}

/// Returns the sums of the paired comparison as one leaf of the reduction tree per virtual worker.
fn comparison_leaves(candidate: NdcgByVirtualWorker, baseline: NdcgByVirtualWorker) -> Vec<ReductionNode<Vec<f64>>> {
    let mut leaves = Vec::with_capacity(candidate.len());
    for ((virtual_worker, candidate), (_, baseline)) in candidate.into_iter().zip(baseline) {
        let mut sums = [0.0; LiveComparison::SUM_COUNT];
        for (candidate_ndcg, baseline_ndcg) in candidate.into_iter().zip(baseline) {
            LiveComparison::add_user(&mut sums, candidate_ndcg, baseline_ndcg);
        }
        leaves.push(ReductionNode { level: 0, index: virtual_worker, value: sums.to_vec() });
    }
    leaves
}

impl EvaluationInput {
    /// Returns the NDCG of each user's list on the held-out positives that are newer than the live version.
    fn ndcg_since_live(&self, users: &[usize], lists: Vec<Vec<u32>>) -> Vec<f64> {
        let side = &self.users.side;
        let mut ndcg = Vec::with_capacity(users.len());
        for (user, list) in users.iter().zip(lists) {
            let since_live = side.held_out_since_live.row(*user).0;
            let relevant = self.to_item_numbers(since_live);
            let held_out = self.to_item_numbers(side.held_out.row(*user).0);
            let is_hit = |item: &u32| relevant.binary_search(item).is_ok();
            let filtered = list.iter().filter(|item| is_hit(item) || held_out.binary_search(item).is_err());
            ndcg.push(RankingMetrics::from_hits(filtered.take(CUTOFF).map(is_hit), since_live.len(), CUTOFF).ndcg);
        }
        ndcg
    }

    /// Samples the users to compare from one virtual worker's rows.
    pub fn compared_users(&self, range: Range<usize>) -> Vec<usize> {
        let side = &self.users.side;
        let mut users: Vec<usize> = range.filter(|user| !side.held_out_since_live.row(*user).0.is_empty()).collect();
        users.sort_unstable_by_key(|user| (side.user_hashes[*user], *user));
        users.truncate(MAX_COMPARED_USERS);
        users.sort_unstable();
        users
    }
}
