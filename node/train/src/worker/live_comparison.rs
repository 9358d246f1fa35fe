//! The live version beside the job's model, on what was held out and neither was trained on.
//!
//! Both rank for the same users from the same histories, those without anything held out. Held-out positives that the live version knows are neither
//! found nor missed: they are passed by in both lists. An item that the live version lacks is one that it misses, as it does in serving.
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

/// NDCG at this cut-off is compared.
const CUTOFF: usize = 20;
/// Users of a virtual worker that are compared, at most: 4,096 in all tell differences of a hundredth of the figure, and solving their vectors takes a
/// fraction of a second.
const MAX_COMPARED_USERS: usize = 64;

/// NDCG of the users of each virtual worker that are compared.
pub(super) type NdcgByVirtualWorker = Vec<(u16, Vec<f64>)>;

/// The bytes of a published version.
pub struct StoredModelParts {
    pub global: Vec<u8>,
    /// By virtual worker of items.
    pub parts: Vec<Vec<u8>>,
}

impl TrainingSession {
    /// The sums of the comparison, for which the job's model has `ours`; nothing where the live version cannot be read. A measurement is no reason for a
    /// job to fail.
    pub(super) async fn compare_with_live(
        &self,
        measure: Arc<EvaluationInput>,
        ours: NdcgByVirtualWorker,
    ) -> Result<Vec<ReductionNode<Vec<f64>>>, TrainError> {
        let Some(live) = &self.request.live_baseline else { return Ok(Vec::new()) };
        let compared = async {
            let family = algorithm::find_algorithm(&self.context.dependencies.algorithms, &live.algorithm)?;
            let stored = self.fetch_live_parts(live).await?;
            let work = move || {
                let (measure, ranking) = family.load_ranker(stored, &measure)?;
                Ok::<_, TrainError>(reduction_tree::merge_siblings(comparison_leaves(
                    ours,
                    measure.ndcg_since_live(&*ranking)?,
                )))
            };
            self.context.compute.run(work).await?
        };
        match compared.await {
            Err(TrainError::Cancelled) => Err(TrainError::Cancelled),
            Err(error) => {
                tracing::warn!(version = live.version, %error, "the live version was not measured beside the new one");
                Ok(Vec::new())
            }
            sums => sums,
        }
    }

    async fn fetch_live_parts(&self, live: &LiveBaseline) -> Result<StoredModelParts, TrainError> {
        let source = &self.context.dependencies.source;
        let global = source.get(&live.global).await?;
        Ok(StoredModelParts { global, parts: try_join_all(live.parts.iter().map(|part| source.get(part))).await? })
    }
}

/// By virtual worker: users, NDCG of both, squares of the differences.
fn comparison_leaves(ours: NdcgByVirtualWorker, theirs: NdcgByVirtualWorker) -> Vec<ReductionNode<Vec<f64>>> {
    let leaf = |((index, ours), (_, theirs)): ((u16, Vec<f64>), (u16, Vec<f64>))| {
        let mut value = vec![0.0; LiveComparison::SUM_COUNT];
        for (ours, theirs) in ours.into_iter().zip(theirs) {
            let of_user = [1.0, ours, theirs, (ours - theirs) * (ours - theirs)];
            value.iter_mut().zip(of_user).for_each(|(sum, number)| *sum += number);
        }
        ReductionNode { level: 0, index, value }
    };
    ours.into_iter().zip(theirs).map(leaf).collect()
}

impl EvaluationInput {
    /// NDCG of users with something newer than the live version held out, judged by that alone.
    pub(super) fn ndcg_since_live(&self, ranking: &dyn EvaluationRanker) -> Result<NdcgByVirtualWorker, TrainError> {
        let side = &self.users.side;
        side.virtual_workers
            .iter()
            .map(|(vworker, range)| Ok((*vworker, self.ndcg_since_live_for_users(ranking, range.clone())?)))
            .collect()
    }

    fn ndcg_since_live_for_users(
        &self,
        ranking: &dyn EvaluationRanker,
        range: Range<usize>,
    ) -> Result<Vec<f64>, TrainError> {
        let side = &self.users.side;
        let users = self.compared_users(range);
        let seen: Vec<Vec<u32>> = users.iter().map(|user| self.to_item_numbers(side.adjacency.row(*user).0)).collect();
        let seen: Vec<&[u32]> = seen.iter().map(Vec::as_slice).collect();
        let held_out = |user: &usize| side.held_out.row(*user).0.len();
        let deepest = CUTOFF + users.iter().map(held_out).max().unwrap_or(0);
        let lists = ranking.top_items(self, &users, &seen, deepest)?;
        let of_user = |(user, list): (&usize, Vec<u32>)| {
            let newer = side.held_out_since_live.row(*user).0;
            let (truth, known) = (self.to_item_numbers(newer), self.to_item_numbers(side.held_out.row(*user).0));
            let is_hit = |item: &u32| truth.binary_search(item).is_ok();
            let judged = list.iter().filter(|item| is_hit(item) || known.binary_search(item).is_err());
            RankingMetrics::from_hits(judged.take(CUTOFF).map(is_hit), newer.len(), CUTOFF).ndcg
        };
        Ok(users.iter().zip(lists).map(of_user).collect())
    }

    /// Users of a virtual worker that are compared.
    pub fn compared_users(&self, range: Range<usize>) -> Vec<usize> {
        let side = &self.users.side;
        let mut users: Vec<usize> = range.filter(|user| !side.held_out_since_live.row(*user).0.is_empty()).collect();
        users.sort_unstable_by_key(|user| (side.user_hashes[*user], *user));
        users.truncate(MAX_COMPARED_USERS);
        users.sort_unstable();
        users
    }
}
