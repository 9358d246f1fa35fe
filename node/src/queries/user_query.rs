//! The user shard's part of a query: consent, blocks, hidden items, the retrieval query, and reasons.

use crate::models::item_rows::ItemRowFetcher;
use crate::queries::histories::{HistoryReader, UserRestrictions};
use crate::queries::reasons::ReasonMeasurement;
use crate::queries::user_exposure::ExposureRead;
use crate::replicas::local_collection::{LocalCollection, LocalCollections};
use crate::replicas::local_replica::{LocalReplica, LocalReplicas, UserReplicaState};
use docent_feedback::experiments::earlier_outcome;
use docent_feedback::fatigue::IgnoredItems;
use docent_feedback::{EventInterpretation, Interaction, UserHistoryView};
use docent_placement::SlotHasher;
use docent_proto::internal::audience::AudienceCandidate;
use docent_proto::internal::query::EncodedQuery;
use docent_proto::internal::reasons::{MeasureReasonsRequest, MeasuredReasons};
use docent_proto::internal::shard::{FoldInRequest, FoldInResponse, ReasonOptions, UserState};
use docent_rpc::PeerClient;
use docent_runtime::{Clock, Deadline};
use docent_security::data_key::DataKey;
use docent_serving::active_users::{ActiveUser, ActiveUsers, CachedQuery, HistorySummary};
use docent_serving::algorithm::{Contributions, RowsByItem, UserFeedback};
use docent_serving::cache::CacheVersion;
use docent_serving::models::LoadedModel;
use docent_serving::scan_pool::ScanPool;
use docent_shard::users::recommendation_store::UserRecommendationStore;
use docent_types::context::{ContextFeature, RequestContext};
use docent_types::experiment::{EarlierOutcome, EnrollmentStatus, ExperimentId};
use docent_types::query::EventSignal;
use docent_types::schema::Schema;
use docent_types::user_vector::UserVector;
use docent_types::{CollectionId, ItemId, LogPosition, NodeId, Result, UserId};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Creates the [`UserQueryService`] of a collection from what all collections share.
pub struct UserQueryServiceFactory {
    pub node: NodeId,
    pub collections: Arc<LocalCollections>,
    pub replicas: Arc<LocalReplicas>,
    pub peer_client: Arc<dyn PeerClient>,
    pub hasher: SlotHasher,
    pub clock: Arc<dyn Clock>,
    pub data_key: Arc<DataKey>,
    /// The setting `serving.history_max`.
    pub history_max: usize,
    pub scan_pool: Arc<ScanPool>,
}

impl UserQueryServiceFactory {
    /// Returns a collection's service, or `WrongShard` if this node does not know the collection.
    pub fn in_collection(&self, id: CollectionId) -> Result<UserQueryService> {
        let collection = self.collections.get(id)?;
        let item_rows = ItemRowFetcher::new(
            self.node,
            self.replicas.clone(),
            self.peer_client.clone(),
            collection.clone(),
            self.hasher,
        );
        let histories = HistoryReader::new(
            item_rows.clone(),
            collection.clone(),
            self.clock.clone(),
            self.data_key.clone(),
            self.history_max,
            self.scan_pool.clone(),
        );
        Ok(UserQueryService { collection, item_rows, histories })
    }
}

/// Serves the requests that a gateway sends to the leader of a user's shard, in one collection.
#[derive(Clone)]
pub struct UserQueryService {
    pub(crate) collection: Arc<LocalCollection>,
    pub(crate) item_rows: ItemRowFetcher,
    pub(crate) histories: HistoryReader,
}

impl UserQueryService {
    /// Reads the user state that a query needs, and builds the user's retrieval query for `requested.model_version` (0
    /// for none).
    ///
    /// If the user opted out of recommendations, no personal data leaves the shard except blocks and the attributes
    /// in `attribute_names`, with which the user keeps items out of lists.
    ///
    /// If the history or the query cannot be computed in time, the state is returned with `has_fold_in_failed`
    /// set, so that consent and blocks still apply.
    pub async fn user_state(
        &self,
        replica: &LocalReplica,
        users: &Arc<UserReplicaState>,
        user_id: &UserId,
        max_history_sample: u32,
        attribute_names: &[String],
        requested: CacheVersion,
        request_vector: Option<UserVector>,
        pending_events: &[EventSignal],
        at_ms: Option<i64>,
        experiment: Option<ExperimentId>,
        deadline: Deadline,
    ) -> Result<UserState> {
        let schema = self.histories.wait_for_schema(requested.schema_revision, deadline).await;
        let version = requested.model_version;
        let (user, log_index) = self.histories.read(replica, users, user_id, &schema, deadline).await?;

        let is_known = user.is_some();
        let active = user.as_ref().and_then(|user| user.active.clone());
        let (restrictions, history) = match user {
            Some(user) => (user.restrictions, Some(user.history)),
            None if pending_events.is_empty() => (UserRestrictions::default(), None),
            None => {
                let consent = users.machine.consent_after_erasure(&*replica.view()?, user_id)?;
                (UserRestrictions { consent, ..UserRestrictions::default() }, None)
            }
        };
        let attributes = attribute_names.iter().filter_map(|name| restrictions.attributes.get_key_value(name));
        let mut state = UserState {
            is_known,
            consent: restrictions.consent,
            query: None,
            hidden: Vec::new(),
            history_sample: Vec::new(),
            blocks: restrictions.blocks,
            attributes: attributes.map(|(name, value)| (name.clone(), value.clone())).collect(),
            position: LogPosition { shard: replica.shard_id, index: log_index },
            merged_into: restrictions.merged_into,
            has_fold_in_failed: false,
            enrollment: Default::default(),
            ignored_context_keys: Vec::new(),
            fatigued: Default::default(),
            earlier_purchases: None,
            weighted_purchases: Vec::new(),
            earlier_outcome: Default::default(),
            exposure: None,
        };
        // This precedes the fold-in, whose time and failures depend on the model of the user's arm.
        if let Some(experiment) = experiment {
            let now_ms = self.event_interpretation(&schema).now_ms;
            state.enrollment = users.machine.enrollment_status(&*replica.view()?, user_id, experiment, now_ms)?;
            if let (EnrollmentStatus::Eligible, Some(user)) = (state.enrollment, &active) {
                state.earlier_outcome = self.earlier_outcome(users, user, experiment, &schema)?;
            }
        }
        // An alias has no events, so to a caller who may not follow merges it looks like an unknown user.
        if (state.merged_into.is_some() && pending_events.is_empty()) || !state.consent.recommend {
            return Ok(state);
        }
        let pending_events = if state.consent.collect { pending_events } else { &[] };
        let adds_to_history = request_vector.is_some() || !pending_events.is_empty();
        let history = match history {
            None if adds_to_history => Arc::default(),
            None => return Ok(state),
            Some(Ok(history)) => history,
            Some(Err(error)) => {
                tracing::debug!(%error, "could not read a user's history");
                return Ok(UserState { has_fold_in_failed: true, ..state });
            }
        };

        let user_store = users.machine.stored_recommendations(user_id);
        match fatigued_items(replica, user_store, &history, self.event_interpretation(&schema)) {
            Ok(fatigued) => state.fatigued = fatigued,
            // Fatigue only demotes items, so the query can proceed without it.
            Err(error) => tracing::debug!(%error, "could not read a user's fatigued items"),
        }
        let read = ExposureRead {
            replica,
            users,
            user_id,
            history: &history,
            active: active.as_ref(),
            now_ms: self.event_interpretation(&schema).now_ms,
            at_ms,
        };
        match read.run(&self.item_rows, deadline.at_most(deadline.remaining() / 4)).await {
            Ok(exposure) => state.exposure = exposure,
            // The search reports an item shard that does not respond.
            Err(error) => tracing::debug!(%error, "could not read what a user was shown"),
        }
        state.hidden = history.hidden.clone();
        state.weighted_purchases.clone_from(&history.weighted_purchases);
        if self.histories.limits_repeats(version) {
            state.earlier_purchases.clone_from(&history.earlier_purchases);
        }
        let feedback = with_pending_events(&history.feedback, pending_events);
        state.history_sample = sample_feedback(&feedback, max_history_sample);
        if version == 0 {
            return Ok(state);
        }

        let query_holder = active.filter(|_| !adds_to_history);
        if let Some(cached) = query_holder.as_ref().and_then(|user| user.query())
            && cached.model_version == version
            && cached.feedback_hash == history.feedback_hash
        {
            return Ok(UserState { query: cached.query, ..state });
        }
        let user_vector = match request_vector {
            Some(vector) => Some(vector),
            None => self.stored_vector(replica, users, user_id, version)?,
        };
        let feedback = with_user_vector(&feedback, user_vector);
        // Leave half of the remaining time to the gateway, so that it can still respond if fold-in times out.
        let fold_in_deadline = deadline.at_most(deadline.remaining() / 2);
        match self.build_query(&feedback, version, fold_in_deadline).await {
            Ok(query) => {
                if let Some(user) = &query_holder {
                    user.set_query(CachedQuery {
                        model_version: version,
                        feedback_hash: history.feedback_hash,
                        query: query.clone(),
                    });
                    users.services.get::<ActiveUsers>().record_size(user);
                }
                Ok(UserState { query, ..state })
            }
            Err(error) => {
                tracing::debug!(%error, "could not build a user's retrieval query");
                Ok(UserState { has_fold_in_failed: true, ..state })
            }
        }
    }

    /// Returns what a user who may be enrolled did before. It is empty for a history that has not been loaded.
    /// That does not depend on the user's arm, so comparisons stay valid.
    fn earlier_outcome(
        &self,
        users: &UserReplicaState,
        user: &Arc<ActiveUser>,
        experiment: ExperimentId,
        schema: &Schema,
    ) -> Result<EarlierOutcome> {
        let collection = self.collection.state();
        let activity = users.services.get::<ActiveUsers>().current_activity(user)?;
        let Some((experiment, activity)) = collection.experiment_by_id(experiment).zip(activity) else {
            return Ok(EarlierOutcome::default());
        };
        Ok(earlier_outcome(&activity, &experiment.definition.attribution, self.event_interpretation(schema)))
    }

    /// Returns the id of a version's imported vectors, if it has any.
    pub(crate) fn vector_set(&self, version: u64) -> Option<u64> {
        self.collection.state().vector_set_of_version(version).map(|set| set.id)
    }

    /// Reads the vector that was imported for a user and a version. The caller must have passed the read barrier.
    pub(crate) fn stored_vector(
        &self,
        replica: &LocalReplica,
        users: &UserReplicaState,
        user_id: &UserId,
        version: u64,
    ) -> Result<Option<UserVector>> {
        let Some(vector_set) = self.vector_set(version) else { return Ok(None) };
        users.machine.usable_vector(&*replica.view()?, user_id, vector_set)
    }

    /// Applies a request's context and time to the query in `state`, unless the user opted out of recommendations.
    pub fn with_context(
        &self,
        mut state: UserState,
        version: u64,
        context: &RequestContext,
        at_ms: Option<i64>,
    ) -> UserState {
        if version != 0 && state.consent.recommend && !state.has_fold_in_failed {
            // If the version is not loaded here yet, ignore the context rather than fail the request.
            let ignored_keys = self.apply_context(&mut state.query, version, context, at_ms);
            state.ignored_context_keys = ignored_keys.unwrap_or_else(|_| context.keys().cloned().collect());
        }
        state
    }

    /// Returns true if a version is loaded here and knows which of their own items users want again.
    pub fn ranks_repeats(&self, version: u64) -> bool {
        self.collection.models.get(version).is_ok_and(|loaded| loaded.model.ranks_repeats())
    }

    /// Applies `context` to `query` at `at_ms` or else now, and returns the context keys that the model does not use.
    fn apply_context(
        &self,
        query: &mut Option<EncodedQuery>,
        version: u64,
        context: &RequestContext,
        at_ms: Option<i64>,
    ) -> Result<Vec<String>> {
        let loaded = self.collection.models.get(version)?;
        let now_ms = self.event_interpretation(&self.schema()).now_ms;
        loaded.model.apply_context(query, context, at_ms.unwrap_or(now_ms))
    }

    /// Builds a version's retrieval query from a history.
    async fn build_query(
        &self,
        feedback: &UserFeedback,
        version: u64,
        deadline: Deadline,
    ) -> Result<Option<EncodedQuery>> {
        let loaded = self.collection.models.get(version)?;
        let rows = self.fetch_history_rows(feedback, &loaded, deadline).await?;
        loaded.model.build_query(feedback, &rows)
    }

    /// Builds a version's query for an offline evaluation at `now_ms`, from likes that are sorted by item id. Nothing
    /// is cached.
    pub async fn build_offline_query(
        &self,
        liked: Vec<Interaction>,
        attribute_features: Vec<ContextFeature>,
        now_ms: i64,
        version: u64,
        deadline: Deadline,
    ) -> Result<Option<EncodedQuery>> {
        let loaded = self.collection.models.get(version)?;
        let feedback = UserFeedback { attribute_features, ..self.histories.build_feedback(liked, Vec::new()) };
        let rows = self.fetch_history_rows(&feedback, &loaded, deadline).await?;
        loaded.model.build_offline_query(&feedback, &rows, now_ms)
    }

    /// Fetches the item rows that the model needs to fold in `feedback`.
    async fn fetch_history_rows(
        &self,
        feedback: &UserFeedback,
        loaded: &LoadedModel,
        deadline: Deadline,
    ) -> Result<RowsByItem> {
        let item_ids = loaded.model.required_rows(feedback);
        let payload_kind = loaded.model.row_payload_kind();
        self.item_rows.fetch(loaded.version, &item_ids, &payload_kind, deadline).await
    }

    /// Returns, for each candidate, the history items that contributed most to its score, strongest
    /// first. The lists are empty for a user who is unknown or opted out.
    pub async fn explain(
        &self,
        replica: &LocalReplica,
        users: &Arc<UserReplicaState>,
        user_id: &UserId,
        pending_events: &[EventSignal],
        version: u64,
        candidates: &[ItemId],
        options: ReasonOptions,
        deadline: Deadline,
    ) -> Result<Vec<Vec<(ItemId, f32)>>> {
        let Some(feedback) =
            self.feedback_for_reasons(replica, users, user_id, pending_events, version, deadline).await?
        else {
            return Ok(vec![Vec::new(); candidates.len()]);
        };
        self.compute_reasons(&feedback, version, candidates, options, deadline).await
    }

    /// Builds the retrieval query for a basket by treating it as a user's history, and explains the request's
    /// candidates if it has any.
    pub async fn fold_in(&self, basket: FoldInRequest, deadline: Deadline) -> Result<FoldInResponse> {
        let FoldInRequest {
            version,
            signals,
            context,
            candidates,
            reasons: options,
            is_bought_together,
            user_vector,
            at_ms,
        } = basket;
        let history = UserHistoryView::from_signals(&signals)?;
        let feedback =
            UserFeedback { user_vector, ..self.histories.build_feedback(history.positives, history.negatives) };
        if is_bought_together {
            let loaded = self.collection.models.get(version)?;
            let rows = self.fetch_history_rows(&feedback, &loaded, deadline).await?;
            let query = loaded.model.bought_together_query(&feedback, &rows)?;
            let mut response = FoldInResponse { query, ..FoldInResponse::default() };
            // Without a query, the model would build one from the context alone, which knows nothing of orders.
            if response.query.is_some() {
                response.ignored_context_keys = self.apply_context(&mut response.query, version, &context, at_ms)?;
            }
            return Ok(response);
        }
        let reasons = if candidates.is_empty() {
            Vec::new()
        } else {
            self.compute_reasons(&feedback, version, &candidates, options, deadline).await?
        };
        let mut query = self.build_query(&feedback, version, deadline).await?;
        let ignored_context_keys = self.apply_context(&mut query, version, &context, at_ms)?;
        Ok(FoldInResponse { query, ignored_context_keys, reasons })
    }

    /// Measures which of a user's likes raised the rows of a list, unless the user is unknown or has opted out.
    pub async fn measure_user_reasons(
        &self,
        replica: &LocalReplica,
        users: &Arc<UserReplicaState>,
        user_id: &UserId,
        request: &MeasureReasonsRequest,
        deadline: Deadline,
    ) -> Result<MeasuredReasons> {
        let read =
            self.feedback_for_reasons(replica, users, user_id, &request.pending_events, request.version, deadline);
        let Some(feedback) = read.await? else { return Ok(MeasuredReasons::default()) };
        self.measure_reasons(&feedback, request, deadline).await
    }

    /// Returns the feedback from which a user's list was computed, or `None` if the list was not personal.
    async fn feedback_for_reasons(
        &self,
        replica: &LocalReplica,
        users: &Arc<UserReplicaState>,
        user_id: &UserId,
        mut pending_events: &[EventSignal],
        version: u64,
        deadline: Deadline,
    ) -> Result<Option<UserFeedback>> {
        let (user, _) = self.histories.read(replica, users, user_id, &self.schema(), deadline).await?;
        let history = match user {
            None if pending_events.is_empty() => return Ok(None),
            None => Arc::default(),
            Some(user) if !user.restrictions.consent.recommend => return Ok(None),
            Some(user) => {
                if !user.restrictions.consent.collect {
                    pending_events = &[];
                }
                user.history?
            }
        };
        let user_vector = self.stored_vector(replica, users, user_id, version)?;
        Ok(Some(UserFeedback { user_vector, ..with_pending_events(&history.feedback, pending_events).into_owned() }))
    }

    /// Measures which items of a basket or a cart raised the rows of a list.
    pub async fn measure_basket_reasons(
        &self,
        basket: UserHistoryView,
        request: &MeasureReasonsRequest,
        deadline: Deadline,
    ) -> Result<MeasuredReasons> {
        let feedback = self.histories.build_feedback(basket.positives, basket.negatives);
        self.measure_reasons(&feedback, request, deadline).await
    }

    async fn measure_reasons(
        &self,
        feedback: &UserFeedback,
        request: &MeasureReasonsRequest,
        deadline: Deadline,
    ) -> Result<MeasuredReasons> {
        let loaded = self.collection.models.get(request.version)?;
        let history_rows = self.fetch_history_rows(feedback, &loaded, deadline).await?;
        let measurement = ReasonMeasurement {
            request,
            feedback,
            history_rows: &history_rows,
            model: &*loaded.model,
            item_rows: &self.item_rows,
            deadline,
        };
        measurement.run().await
    }

    async fn compute_reasons(
        &self,
        feedback: &UserFeedback,
        version: u64,
        candidates: &[ItemId],
        options: ReasonOptions,
        deadline: Deadline,
    ) -> Result<Vec<Vec<(ItemId, f32)>>> {
        let loaded = self.collection.models.get(version)?;
        let rows = self.fetch_history_rows(feedback, &loaded, deadline).await?;
        let mut candidate_payloads = Vec::new();
        for payload_kind in loaded.model.required_payloads(feedback) {
            candidate_payloads.push(self.item_rows.fetch(loaded.version, candidates, &payload_kind, deadline).await?);
        }
        let all_contributions =
            loaded.model.contributions(feedback, &rows, candidates, &candidate_payloads, options.evidence)?;

        let mut reasons = Vec::with_capacity(candidates.len());
        for (candidate, mut contributions) in candidates.iter().zip(all_contributions) {
            // A viewed item can be recommended again, but it is not a useful reason for itself.
            contributions.remove(candidate);
            reasons.push(top_contributions(contributions, options.max_per_item as usize));
        }
        Ok(reasons)
    }

    /// Computes the vectors of a page of users, for an export. Users for whom the model yields no vector are omitted.
    pub async fn user_vectors(
        &self,
        histories: Vec<(UserId, UserHistoryView, Option<UserVector>)>,
        version: u64,
        deadline: Deadline,
    ) -> Result<Vec<(String, Vec<f32>)>> {
        let loaded = self.collection.models.get(version)?;
        // Fail even for an empty page if the algorithm has no user vectors.
        loaded.model.user_vector(&UserFeedback::default(), &RowsByItem::new())?;
        let mut vectors = Vec::new();
        for (user_id, history, user_vector) in histories {
            let feedback =
                UserFeedback { user_vector, ..self.histories.build_feedback(history.positives, history.negatives) };
            let rows = self.fetch_history_rows(&feedback, &loaded, deadline).await?;
            if let Some(vector) = loaded.model.user_vector(&feedback, &rows)? {
                vectors.push((user_id.to_string(), vector));
            }
        }
        Ok(vectors)
    }

    /// Builds a user's query for an audience. It has no context, because nobody knows when and where the user will hear
    /// of the item. Returns `None` if the model can infer nothing, or if the user has neither likes nor a vector:
    /// scores that rest on attributes alone are not on the same scale.
    pub async fn audience_candidate(
        &self,
        user_id: UserId,
        history: UserHistoryView,
        user_vector: Option<UserVector>,
        version: u64,
        deadline: Deadline,
    ) -> Result<Option<AudienceCandidate>> {
        if history.positives.is_empty() && user_vector.is_none() {
            return Ok(None);
        }
        let mut summary = self.histories.summarize(history)?;
        summary.feedback.user_vector = user_vector;
        let loaded = self.collection.models.get(version)?;
        let rows = self.fetch_history_rows(&summary.feedback, &loaded, deadline).await?;
        let now_ms = self.event_interpretation(&self.schema()).now_ms;
        let query = loaded.model.build_offline_query(&summary.feedback, &rows, now_ms)?;
        Ok(query.map(|query| AudienceCandidate { user_id, query, hidden: summary.hidden }))
    }

    /// Returns a version's [default score](docent_serving::algorithm::ServingModel::default_score).
    pub fn default_score(&self, version: u64) -> Result<Option<f32>> {
        Ok(self.collection.models.get(version)?.model.default_score())
    }

    /// Returns the newest schema that this node knows.
    pub fn schema(&self) -> Arc<Schema> {
        self.histories.schema()
    }

    /// Returns the context for interpreting events under `schema` at the current time.
    pub fn event_interpretation<'a>(&'a self, schema: &'a Schema) -> EventInterpretation<'a> {
        self.histories.event_interpretation(schema)
    }
}

/// Adds pending events, which are ordered newest first, to a cached history. It is copied only if there are any.
fn with_pending_events<'f>(feedback: &'f UserFeedback, events: &[EventSignal]) -> Cow<'f, UserFeedback> {
    let mut feedback = Cow::Borrowed(feedback);
    for event in events.iter().rev() {
        feedback.to_mut().add_pending_event(event);
    }
    feedback
}

/// Adds a vector to a cached history, which is copied only if there is one.
fn with_user_vector(feedback: &UserFeedback, user_vector: Option<UserVector>) -> Cow<'_, UserFeedback> {
    if user_vector.is_none() {
        return Cow::Borrowed(feedback);
    }
    Cow::Owned(UserFeedback { user_vector, ..feedback.clone() })
}

/// Returns up to `limit` items of a history, each with whether it is liked. Likes are sampled at even intervals, and
/// dislikes fill any remaining space.
fn sample_feedback(feedback: &UserFeedback, limit: u32) -> Vec<(ItemId, bool)> {
    let limit = limit as usize;
    let like_count = feedback.liked.len().min(limit);
    let likes = (0..like_count).map(|i| (feedback.liked[i * feedback.liked.len() / like_count].item_id.clone(), true));
    let dislikes = feedback.disliked.iter().map(|dislike| (dislike.item_id.clone(), false));
    likes.chain(dislikes).take(limit).collect()
}

/// Returns the `limit` largest positive contributions, strongest first. Ties are broken by item id.
fn top_contributions(contributions: Contributions, limit: usize) -> Vec<(ItemId, f32)> {
    let mut ranked: Vec<(ItemId, f32)> = contributions.into_iter().collect();
    ranked.sort_by(|a, b| b.1.total_cmp(&a.1).then_with(|| a.0.cmp(&b.0)));
    ranked.retain(|(_, contribution)| *contribution > 0.0);
    ranked.truncate(limit);
    ranked
}

/// Returns the items to demote because the user keeps ignoring them, each with its number of visits. Reads the stored
/// recommendations only if the schema enables fatigue and the user has no recent impression events.
fn fatigued_items(
    replica: &LocalReplica,
    user_store: UserRecommendationStore<'_>,
    history: &HistorySummary,
    EventInterpretation { schema, now_ms, .. }: EventInterpretation<'_>,
) -> Result<BTreeMap<ItemId, u32>> {
    let (Some(settings), Some(threshold)) = (&schema.recommendations, schema.fatigue_threshold()) else {
        return Ok(BTreeMap::new());
    };
    if let Some(ignored_items) = &history.ignored_items {
        return Ok(ignored_items.fatigued_items(threshold, now_ms));
    }
    let recommendations = user_store.read_since(&*replica.view()?, settings.retention_start_ms(now_ms))?;
    let ignored_items = IgnoredItems::from_recommendations(&recommendations, &history.feedback.liked);
    Ok(ignored_items.fatigued_items(threshold, now_ms))
}
