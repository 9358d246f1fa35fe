//! The user shard's part of a query: consent, blocks, hidden items, the retrieval query, and reasons.

use crate::histories::HistoryReader;
use crate::item_rows::ItemRowFetcher;
use crate::local_replica::{LocalReplica, UserReplicaState};
use docent_proto::internal::query::EncodedQuery;
use docent_proto::internal::shard::{FoldInRequest, FoldInResponse, UserState};
use docent_runtime::Deadline;
use docent_serving::algorithm::{Contributions, RowsByItem, UserFeedback};
use docent_serving::cache::CacheVersion;
use docent_serving::models::{LoadedModel, LoadedModels};
use docent_shard::{EventInterpretation, UserHistoryView};
use docent_types::context::RequestContext;
use docent_types::sabotage::{Bug, is_active};
use docent_types::schema::Schema;
use docent_types::{ItemId, LogPosition, Result, TenantId, UserId};
use std::sync::Arc;

/// Answers about users from their leaders.
#[derive(Clone)]
pub struct UserQueryService {
    models: Arc<LoadedModels>,
    item_rows: ItemRowFetcher,
    histories: HistoryReader,
}

impl UserQueryService {
    /// Answers with these models, rows and histories.
    pub fn new(models: Arc<LoadedModels>, rows: ItemRowFetcher, histories: HistoryReader) -> UserQueryService {
        UserQueryService { models, item_rows: rows, histories }
    }

    /// Reads the user state that a query needs. If `recommend` is off, no personal data leaves the shard except blocks,
    /// which protect the user.
    pub async fn user_state(
        &self,
        hosted: &LocalReplica,
        users: &Arc<UserReplicaState>,
        tenant: &TenantId,
        user: &UserId,
        opinions: u32,
        by: CacheVersion,
        deadline: Deadline,
    ) -> Result<UserState> {
        let schema = self.histories.wait_for_schema(by.schema_revision, deadline).await;
        let by = CacheVersion { schema_revision: schema.revision, ..by };
        let begun = users.query_cache.start_read();
        // What is left after a long history was read must do for the rest.
        let (known, index) = self.histories.read(hosted, users, tenant, user, &schema, deadline).await?;
        let is_known = known.is_some();
        let (person, history) = known.map(|known| (known.restrictions, Some(known.history))).unwrap_or_default();
        let state = UserState {
            is_known,
            consent: person.consent,
            query: None,
            hidden: Vec::new(),
            history_sample: Vec::new(),
            blocks: person.blocks,
            position: LogPosition { shard: hosted.shard_id, index },
            merged_into: person.merged_into,
            has_fold_in_failed: false,
            ignored_context_keys: Vec::new(),
            fatigued: Default::default(),
        };
        if state.merged_into.is_some() || !state.consent.recommend {
            return Ok(state);
        }
        let history = match history {
            None => return Ok(state),
            Some(Ok(history)) => history,
            Some(Err(error)) => {
                tracing::debug!(%error, "a user's history is not known");
                return Ok(UserState { has_fold_in_failed: true, ..state });
            }
        };
        let answers = users.machine.stored_recommendations(tenant, user);
        let fatigued = crate::recommendation_store::fatigued_items(
            hosted,
            answers,
            &history.feedback.liked,
            self.event_interpretation(&schema),
        );
        // Blocks and hidden items hold all the same.
        let fatigued =
            fatigued.inspect_err(|error| tracing::debug!(%error, "fatigue is not known")).unwrap_or_default();
        let state = UserState {
            hidden: history.hidden.clone(),
            fatigued,
            history_sample: sample_feedback(&history.feedback, opinions),
            ..state
        };
        if by.model_version == 0 {
            return Ok(state);
        }
        let id = user.as_arc();
        let cached = if is_active(Bug::MixedVersions) {
            users.query_cache.get_ignoring_version(id)
        } else {
            users.query_cache.get(id, by)
        };
        if let Some(query) = cached {
            return Ok(UserState { query, ..state });
        }
        match self
            .build_query(&history.feedback, tenant, by.model_version, deadline.at_most(deadline.remaining() / 2))
            .await
        {
            Ok(query) => {
                users.query_cache.put(begun, id.clone(), by, query.clone());
                Ok(UserState { query, ..state })
            }
            // Consent, hidden items and blocks hold all the same.
            Err(error) => {
                tracing::debug!(%error, "what a user's query looks for is not known");
                Ok(UserState { has_fold_in_failed: true, ..state })
            }
        }
    }

    /// Adds a request's context to the query of a user who allows personal answers.
    pub fn with_context(&self, mut state: UserState, version: u64, context: &RequestContext) -> UserState {
        if version != 0 && state.consent.recommend && !state.has_fold_in_failed {
            // A version that is not here yet costs an unknown user the context, not the answer.
            let ignored = self.apply_context(&mut state.query, version, context);
            state.ignored_context_keys = ignored.unwrap_or_else(|_| context.keys().cloned().collect());
        }
        state
    }

    fn apply_context(
        &self,
        query: &mut Option<EncodedQuery>,
        version: u64,
        context: &RequestContext,
    ) -> Result<Vec<String>> {
        self.models.get(version)?.model.apply_context(query, context, self.event_interpretation(&self.schema()).now_ms)
    }

    /// Builds a version's retrieval query from a history.
    async fn build_query(
        &self,
        said: &UserFeedback,
        tenant: &TenantId,
        version: u64,
        deadline: Deadline,
    ) -> Result<Option<EncodedQuery>> {
        let version = self.models.get(version)?;
        version.model.build_query(said, &self.fetch_history_rows(said, tenant, &version, deadline).await?)
    }

    /// The rows that a version needs of a history's items.
    async fn fetch_history_rows(
        &self,
        said: &UserFeedback,
        tenant: &TenantId,
        version: &LoadedModel,
        deadline: Deadline,
    ) -> Result<RowsByItem> {
        self.item_rows
            .fetch(
                tenant,
                version.version,
                &version.model.required_rows(said),
                &version.model.row_payload_kind(),
                deadline,
            )
            .await
    }

    /// For each candidate the history items that contributed most to its score, strongest first.
    pub async fn explain(
        &self,
        hosted: &LocalReplica,
        users: &Arc<UserReplicaState>,
        tenant: &TenantId,
        user: &UserId,
        version: u64,
        candidates: &[ItemId],
        reasons: usize,
        deadline: Deadline,
    ) -> Result<Vec<Vec<(ItemId, f32)>>> {
        let schema = self.histories.schema();
        let (known, _) = self.histories.read(hosted, users, tenant, user, &schema, deadline).await?;
        let none = || Ok(vec![Vec::new(); candidates.len()]);
        let Some(known) = known.filter(|known| known.restrictions.consent.recommend) else { return none() };
        self.compute_reasons(&known.history?.feedback, tenant, version, candidates, reasons, deadline).await
    }

    /// Reads a basket as a user's history would be read.
    pub async fn fold_in(&self, basket: FoldInRequest, deadline: Deadline) -> Result<FoldInResponse> {
        let FoldInRequest { tenant, version, signals: words, context, candidates, reasons } = basket;
        let history = UserHistoryView::from_signals(&words)?;
        let said = self.histories.build_feedback(history.positives, history.negatives);
        let reasons = match candidates.is_empty() {
            true => Vec::new(),
            false => self.compute_reasons(&said, &tenant, version, &candidates, reasons as usize, deadline).await?,
        };
        let mut query = self.build_query(&said, &tenant, version, deadline).await?;
        let ignored = self.apply_context(&mut query, version, &context)?;
        Ok(FoldInResponse { query, ignored_context_keys: ignored, reasons })
    }

    async fn compute_reasons(
        &self,
        said: &UserFeedback,
        tenant: &TenantId,
        version: u64,
        candidates: &[ItemId],
        reasons: usize,
        deadline: Deadline,
    ) -> Result<Vec<Vec<(ItemId, f32)>>> {
        let version = self.models.get(version)?;
        let model = &version.model;
        let rows = self.fetch_history_rows(said, tenant, &version, deadline).await?;
        let mut kept = Vec::new();
        for question in model.required_payloads(said) {
            kept.push(self.item_rows.fetch(tenant, version.version, candidates, &question, deadline).await?);
        }
        let shares = model.contributions(said, &rows, candidates, &kept)?;
        // An item that was only viewed is shown again: that it was viewed explains nothing.
        let others = candidates.iter().zip(shares).map(|(candidate, mut shares)| {
            shares.remove(candidate);
            top_contributions(shares, reasons)
        });
        Ok(others.collect())
    }

    /// The vectors of a page of users, for exports.
    pub async fn user_vectors(
        &self,
        histories: Vec<(UserId, UserHistoryView)>,
        tenant: &TenantId,
        version: u64,
        deadline: Deadline,
    ) -> Result<Vec<(String, Vec<f32>)>> {
        let version = self.models.get(version)?;
        // Refused at once where the family has none, whoever the users are.
        version.model.user_vector(&UserFeedback::default(), &RowsByItem::new())?;
        let mut vectors = Vec::new();
        for (user, history) in histories {
            let said = self.histories.build_feedback(history.positives, history.negatives);
            let rows = self.fetch_history_rows(&said, tenant, &version, deadline).await?;
            vectors.extend(version.model.user_vector(&said, &rows)?.map(|vector| (user.to_string(), vector)));
        }
        Ok(vectors)
    }

    /// The newest schema that this node knows.
    pub fn schema(&self) -> Arc<Schema> {
        self.histories.schema()
    }

    /// The context for interpreting events at the current time.
    pub fn event_interpretation<'a>(&self, schema: &'a Schema) -> EventInterpretation<'a> {
        self.histories.event_interpretation(schema)
    }
}

/// At most `n` opinions: likes (true), evenly spaced, and dislikes as far as there is room.
fn sample_feedback(said: &UserFeedback, n: u32) -> Vec<(ItemId, bool)> {
    let likes = said.liked.len().min(n as usize);
    let likes = (0..likes).map(|k| (said.liked[k * said.liked.len() / likes].item_id.clone(), true));
    likes.chain(said.disliked.iter().map(|opinion| (opinion.item_id.clone(), false))).take(n as usize).collect()
}

/// Those that contribute, the strongest first.
fn top_contributions(shares: Contributions, reasons: usize) -> Vec<(ItemId, f32)> {
    let mut named: Vec<(ItemId, f32)> = shares.into_iter().collect();
    named.sort_by(|a, b| b.1.total_cmp(&a.1).then_with(|| a.0.cmp(&b.0)));
    named.retain(|(_, contribution)| *contribution > 0.0);
    named.truncate(reasons);
    named
}
