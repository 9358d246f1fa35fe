//! Ranks with a composite model for the offline evaluation: by its scoring plan, without a request context.

use super::kept_candidates::{CandidatesByUser, MAX_KEPT_LIST_LEN};
use super::owner_index::ReplayQuery;
use super::owners::{ItemIds, KnownItems, RemoteOwners, ScoredCandidates};
use super::timeline::{TimelineView, into_batches};
use crate::channels::EventTypeTable;
use crate::composite::ModelParameters;
use crate::ranker::{ListKind, ModelRanker, RequestScorer};
use async_trait::async_trait;
use docent_feedback::Interaction;
use docent_model::blend::search::cross_fit_fold;
use docent_model::blend::top_n;
use docent_model::parallel;
use docent_placement::hash::fingerprint;
use docent_scoring::QueryEvidence;
use docent_serving::algorithm::UserFeedback;
use docent_train::TrainError;
use docent_train::algorithm::EvaluationRanker;
use docent_train::worker::{EvaluationInput, TrainingSession};
use std::borrow::Cow;
use std::sync::Arc;

/// Ranks by asking the item owners for candidates and their features.
#[derive(Clone)]
pub(super) struct CompositeRanker {
    pub(super) model: Arc<ModelParameters>,
    /// The ranker for each of the two cross-validation folds of the users, fitted on the other fold.
    pub(super) rankers: [ModelRanker; 2],
    pub(super) event_types: EventTypeTable,
    /// The ancillary items, which no list has.
    pub(super) ancillary_items: Arc<KnownItems>,
    pub(super) kept_candidates: Arc<CandidatesByUser>,
    /// If true, the model does without what the live version cannot be given: repeats, sessions and live counts.
    pub(super) is_for_live_comparison: bool,
}

impl CompositeRanker {
    /// Builds each user's query at the time of the first held-out like.
    async fn build_queries(
        &self,
        session: &TrainingSession,
        evaluation: Arc<EvaluationInput>,
        users: Vec<usize>,
    ) -> Result<Vec<ReplayQuery>, TrainError> {
        let mut ids = ItemIds::default();
        for row in &users {
            let user = TimelineView::new(&evaluation.users.side, *row);
            ids.extend(user.timeline.trained.iter().map(|like| user.item_id(like.item).clone()));
        }
        let known = RemoteOwners(session).look_up(ids).await?;

        let ranker = self.clone();
        let work = move || {
            parallel::map(evaluation.threads, users, |row| {
                let user = TimelineView::new(&evaluation.users.side, row);
                ranker.build_query(user, &known)
            })
        };
        session.compute(work).await?.into_iter().collect()
    }

    /// Returns the best `limit` candidates of each user of a batch.
    async fn top_candidates(
        &self,
        session: &TrainingSession,
        evaluation: Arc<EvaluationInput>,
        batch: Vec<usize>,
        candidates: Vec<(QueryEvidence, ScoredCandidates)>,
        limit: usize,
    ) -> Result<Vec<Vec<u32>>, TrainError> {
        let ranker = self.clone();
        let work = move || {
            let tasks = batch.into_iter().zip(candidates).collect();
            parallel::map(evaluation.threads, tasks, |(row, (evidence, candidates))| {
                let mut candidates = ScoredCandidates::available(&candidates);
                if ranker.is_for_live_comparison {
                    // That comparison skips untrained items in both lists.
                    candidates = Cow::Owned(candidates.filtered(|_, is_trained| is_trained));
                }
                let half = cross_fit_fold(evaluation.users.side.user_hashes[row]);
                let scorer = RequestScorer::new(&ranker.rankers[usize::from(half)], ListKind::Personal, evidence);
                let scores = scorer.scores(&candidates.features, &candidates.evidence);
                let top = top_n((0..).zip(scores).collect(), limit);
                Vec::from_iter(
                    top.into_iter().map(|(index, _)| listed_number(&evaluation, row, &candidates, index as usize)),
                )
            })
        };
        session.compute(work).await
    }

    /// Returns the candidates that the replay has retrieved, if they serve these lists of all `users`.
    fn reuse_candidates(&self, users: &[usize], limit: usize) -> Option<Vec<(QueryEvidence, ScoredCandidates)>> {
        if self.is_for_live_comparison || limit > MAX_KEPT_LIST_LEN {
            return None;
        }
        users.iter().map(|row| Some(self.kept_candidates.get(row)?.unpack())).collect()
    }

    fn with_evidence(
        &self,
        queries: &[ReplayQuery],
        candidates: Vec<ScoredCandidates>,
    ) -> Vec<(QueryEvidence, ScoredCandidates)> {
        queries.iter().map(|query| self.model.query_evidence(&query.query)).zip(candidates).collect()
    }

    fn build_query(&self, user: TimelineView<'_>, known: &KnownItems) -> Result<ReplayQuery, TrainError> {
        let events = user.events(0);
        let mut liked = user.interactions(events.trained(), &self.event_types)?;
        if self.is_for_live_comparison {
            liked =
                liked.into_iter().map(|like| Interaction::new(like.item_id, like.confidence, like.last_ms)).collect();
        }
        let feedback = UserFeedback { liked, ..UserFeedback::default() };
        let mut query = user.build_query(&self.model, known, feedback, events.holdout_start_ms())?;
        if self.is_for_live_comparison {
            query.counts_time_ms = None;
        }
        let mut query = ReplayQuery::without_repeats(query);
        if !self.is_for_live_comparison {
            query.exclude(&Vec::from_iter(self.ancillary_items.keys().map(|id| fingerprint(id))));
        }
        Ok(query)
    }
}

/// Returns the number by which the list of the user in `row` names the candidate with this index.
fn listed_number(evaluation: &EvaluationInput, row: usize, candidates: &ScoredCandidates, index: usize) -> u32 {
    let number = candidates.numbers[index];
    if (number as usize) < evaluation.positives.len() {
        return number;
    }
    evaluation.untrained_item_number(row, |id| fingerprint(id) == candidates.fingerprints[index])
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
        for batch in into_batches(users, |row| TimelineView::new(&evaluation.users.side, *row).liked_count()) {
            let candidates = if let Some(kept) = self.reuse_candidates(&batch, limit) {
                kept
            } else {
                let queries = self.build_queries(session, evaluation.clone(), batch.clone()).await?;
                self.with_evidence(&queries, owners.retrieve(queries.clone(), limit).await?)
            };
            lists.extend(self.top_candidates(session, evaluation.clone(), batch, candidates, limit).await?);
        }
        Ok(lists)
    }

    async fn order(
        self: Arc<Self>,
        session: &TrainingSession,
        evaluation: Arc<EvaluationInput>,
        users: Vec<usize>,
        items: Vec<Vec<u32>>,
    ) -> Result<Vec<Vec<u32>>, TrainError> {
        let mut lists = Vec::with_capacity(users.len());
        let mut items = items.into_iter();
        for batch in into_batches(users, |row| TimelineView::new(&evaluation.users.side, *row).liked_count()) {
            let queries = self.build_queries(session, evaluation.clone(), batch.clone()).await?;
            let to_score = queries.iter().map(|query| query.query.clone()).zip(&mut items).collect();
            let candidates = self.with_evidence(&queries, RemoteOwners(session).compute_features(to_score).await?);
            lists.extend(self.top_candidates(session, evaluation.clone(), batch, candidates, usize::MAX).await?);
        }
        Ok(lists)
    }

    fn goal_weights(&self) -> Vec<f32> {
        self.event_types.goal_weights()
    }

    fn excluded_items(&self) -> Vec<u32> {
        self.ancillary_items.values().filter_map(|item| item.number).collect()
    }

    fn for_live_comparison(&self) -> Option<Arc<dyn EvaluationRanker>> {
        Some(Arc::new(CompositeRanker { is_for_live_comparison: true, ..self.clone() }))
    }
}
