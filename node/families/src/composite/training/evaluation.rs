//! Ranks with a composite model for the offline evaluation, without a request context.

use super::owner_index::ReplayQuery;
use super::owners::{RemoteOwners, ScoredCandidates};
use super::timeline::{TimelineView, into_batches};
use crate::composite::ModelParameters;
use crate::ranker::ModelRanker;
use async_trait::async_trait;
use docent_model::blend::search::cross_fit_fold;
use docent_model::blend::top_n;
use docent_model::parallel;
use docent_train::TrainError;
use docent_train::algorithm::EvaluationRanker;
use docent_train::worker::{EvaluationInput, TrainingSession};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Ranks by asking the item owners for candidates and their features.
pub(super) struct CompositeRanker {
    pub(super) model: Arc<ModelParameters>,
    /// The ranker for each of the two cross-validation folds of the users, fitted on the other fold.
    pub(super) rankers: [ModelRanker; 2],
}

impl CompositeRanker {
    /// Builds each user's query at the time of the first held-out like.
    async fn build_queries(
        &self,
        session: &TrainingSession,
        evaluation: Arc<EvaluationInput>,
        users: Vec<usize>,
    ) -> Result<Vec<ReplayQuery>, TrainError> {
        let mut ids = BTreeSet::new();
        for row in &users {
            let user = TimelineView::new(&evaluation.users.side, *row);
            ids.extend(user.timeline.trained.iter().map(|like| user.item_id(like).clone()));
        }
        let known = RemoteOwners(session).look_up(ids).await?;

        let model = self.model.clone();
        let work = move || {
            parallel::map(evaluation.threads, users, |row| {
                let user = TimelineView::new(&evaluation.users.side, row);
                let now_ms = user.timeline.held_out.first().map_or(i64::MAX, |next| next.last_ts_ms);
                user.build_query(&model, &known, &user.timeline.trained, now_ms)
            })
        };
        session.compute(work).await?.into_iter().collect()
    }
}

#[async_trait]
impl EvaluationRanker for CompositeRanker {
    async fn rank(
        self: Arc<Self>,
        session: &TrainingSession,
        evaluation: Arc<EvaluationInput>,
        users: Vec<usize>,
        limit: usize,
    ) -> Result<Vec<Vec<u32>>, TrainError> {
        let owners = RemoteOwners(session);
        let mut lists = Vec::with_capacity(users.len());
        for batch in into_batches(&evaluation.users.side, users, |row| *row) {
            let queries = self.build_queries(session, evaluation.clone(), batch.clone()).await?;
            let candidates = owners.retrieve(queries.clone(), limit).await?;

            let ranker = self.clone();
            let evaluation = evaluation.clone();
            let work = move || {
                let tasks = batch.into_iter().zip(queries).zip(candidates).collect();
                parallel::map(evaluation.threads, tasks, |((row, query), ScoredCandidates { numbers, features })| {
                    let half = cross_fit_fold(evaluation.users.side.user_hashes[row]);
                    let scores = ranker.rankers[usize::from(half)].scores(&query.query, &features);
                    let top = top_n(numbers.into_iter().zip(scores).collect(), limit);
                    top.into_iter().map(|(number, _)| number).collect::<Vec<u32>>()
                })
            };
            lists.extend(session.compute(work).await?);
        }
        Ok(lists)
    }
}
