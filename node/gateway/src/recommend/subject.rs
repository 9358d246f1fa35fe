//! The search that a user, a basket or an item stands for, and the reasons for what it finds.

use super::query_context::{CandidateChannel, QueryContext, ResolvedUser};
use super::{ResponseDetail, basket, hydrate, partial_deadline};
use crate::data::merge::protocol::{MAX_REDIRECTS, too_many_redirects};
use crate::gateway::Gateway;
use crate::routing::metadata_view::MetadataView;
use crate::routing::router::RetryPolicy;
use crate::routing::router::scatter::{PerShardResults, ScatterRequest};
use crate::routing::router::unexpected_shard_response;
use docent_proto::internal::query::EncodedQuery;
use docent_proto::internal::shard::{
    FoldInRequest, FoldInResponse, ItemReadRequest, ReadKind, RetrievalSource, ShardRequest, ShardResponse, UserState,
};
use docent_runtime::Deadline;
use docent_steering::filter::{ItemFilter, Predicate};
use docent_types::query::{
    BasketEvent, ItemSource, PopularityScope, QuerySubject, RecommendationReason, RecommendedItem,
};
use docent_types::sabotage::{Bug, is_active};
use docent_types::{ItemId, Result, ShardId, UserId};
use std::collections::BTreeSet;
use std::time::Duration;

/// Pause before replicas that all refused are asked again.
const RETRY_DELAY: Duration = Duration::from_millis(25);

impl Gateway {
    /// Sets the draft's channels and exclusions.
    pub(super) async fn build_query(&self, draft: &mut QueryContext<'_>) -> Result<()> {
        let request = draft.request;
        draft.excluded.add(&draft.view, &self.tenant(), request.exclude_ids.iter().cloned())?;
        draft.excluded.add_fingerprints(draft.cursor.delivered());
        // The version is known only once the user has been read.
        let model = |query: Option<EncodedQuery>, draft: &QueryContext<'_>| {
            query.map(|query| RetrievalSource::Model { version: draft.view.model_version(), query })
        };
        let (wanted, source) = match &request.subject {
            QuerySubject::User(user_id) => {
                let state = self.apply_user_state(draft, user_id).await?;
                (
                    model(
                        state.and_then(|state| {
                            draft.warn_about_ignored_context(state.query, &state.ignored_context_keys)
                        }),
                        draft,
                    ),
                    ItemSource::Model,
                )
            }
            QuerySubject::Basket(events, user_id) => {
                (model(self.build_basket_query(draft, events, user_id.as_ref()).await?, draft), ItemSource::Model)
            }
            QuerySubject::Similar(item_id) => {
                (model(self.build_similar_items_query(draft, item_id).await?, draft), ItemSource::Similar)
            }
            QuerySubject::Popular(among) => (Some(RetrievalSource::Popular(among.clone())), ItemSource::Popular),
            QuerySubject::Onboarding(user_id) => {
                if let Some(user_id) = user_id {
                    self.apply_user_state(draft, user_id).await?;
                }
                (Some(all_items_source(&request.subject)), ItemSource::Popular)
            }
        };
        if wanted.is_none() && !request.context.is_empty() {
            draft.warn("context had no effect: no model ranked this list");
        }
        draft.channels.extend(wanted.map(|wanted| CandidateChannel {
            retrieval_source: wanted,
            item_source: source,
            is_backfill: false,
        }));
        if draft.rules.backfill.unwrap_or(source == ItemSource::Model) {
            draft.channels.push(CandidateChannel {
                retrieval_source: all_items_source(&request.subject),
                item_source: ItemSource::Popular,
                is_backfill: true,
            });
        }
        if request.rules.exclude_own.is_some() && draft.exclude_own_filter.is_empty() {
            draft.warn("exclude_own has no effect without a user");
        }
        Ok(())
    }

    /// Applies a user's blocks, seen items and own items. Gives the user's state if the answer may be personal.
    async fn apply_user_state(&self, draft: &mut QueryContext<'_>, user_id: &UserId) -> Result<Option<UserState>> {
        let mut user = (draft.view.user_shard(&self.tenant(), user_id)?, user_id.clone());
        let state = self.resolve_user_state(&mut user, draft).await;
        let (shard, id) = user;
        if let Some(owner) = &draft.rules.owner_attribute {
            draft.exclude_own_filter =
                !ItemFilter::new(owner.clone(), Predicate::TextIn([user_id.to_string(), id.to_string()].into()));
            draft.rules.scan_filter = draft.rules.scan_filter.with_additional_filter(draft.exclude_own_filter.clone());
        }
        let Ok(mut state) = state.inspect_err(|error| tracing::debug!(%shard, %error, "an answer is not personal"))
        else {
            // Consent cannot be read: nothing personal is used, and the answer says so. Blocks must hold all the same.
            draft.coverage.record_missing_user_state(shard);
            match self.blocks_from_quorum(&draft.view, user_id, partial_deadline(draft.deadline, 60)).await {
                Ok(blocks) => {
                    draft.excluded.add(&draft.view, &self.tenant(), blocks.iter().cloned())?;
                    draft.blocks = Some(blocks.into_iter().collect());
                }
                Err(error) => {
                    draft.blocks = None;
                    draft.warn(format!(
                        "the list is empty because the user's blocks could not be read: {}; try again",
                        error.message
                    ));
                }
            }
            return Ok(None);
        };
        if is_active(Bug::BlocksNotFiltered)
            && self.inner.router.leaders.get(shard) != Some(self.inner.router.local_node_id)
        {
            state.blocks.clear();
        }
        draft.excluded.add(&draft.view, &self.tenant(), state.blocks.iter().cloned())?;
        draft.blocks = Some(std::mem::take(&mut state.blocks));
        draft.user = Some(ResolvedUser {
            shard,
            id,
            log_position: state.position,
            should_store_recommendations: state.is_known && state.consent.collect && state.consent.recommend,
            fatigued_items: std::mem::take(&mut state.fatigued),
        });
        self.sample_history_from_interactions(draft, std::mem::take(&mut state.history_sample))?;
        if state.has_fold_in_failed {
            // What the user has seen and blocked is known all the same.
            draft.coverage.record_missing_user_state(shard);
        }
        if state.consent.recommend && draft.rules.include_seen != Some(true) {
            draft.excluded.set_seen(std::mem::take(&mut state.hidden));
        }
        Ok((state.consent.recommend && !state.has_fold_in_failed && draft.view.model_version() != 0).then_some(state))
    }

    /// Reads a user's state, following merges and updating `user` to the merge target.
    async fn resolve_user_state(
        &self,
        user: &mut (ShardId, UserId),
        draft: &mut QueryContext<'_>,
    ) -> Result<UserState> {
        let deadline = partial_deadline(draft.deadline, 50);
        for _ in 0..MAX_REDIRECTS {
            // An export is of the live version alone.
            if draft.detail == ResponseDetail::Full {
                draft.view.assign_version(&self.tenant(), &user.1);
            }
            let state = self.fetch_user_state(user.0, &user.1, draft, deadline).await?;
            let Some(into) = &state.merged_into else { return Ok(state) };
            *user = (draft.view.user_shard(&self.tenant(), into)?, into.clone());
        }
        Err(too_many_redirects())
    }

    async fn fetch_user_state(
        &self,
        shard: ShardId,
        user_id: &UserId,
        draft @ QueryContext { view, request, .. }: &QueryContext<'_>,
        deadline: Deadline,
    ) -> Result<UserState> {
        let (version, schema) = (view.model_version(), view.cluster_metadata.schema.revision);
        let (user_id, opinions, context) =
            (user_id.clone(), draft.required_interaction_count(), request.context.clone());
        let request = ShardRequest::UserState {
            shard,
            tenant: self.tenant(),
            user_id,
            max_history_sample: opinions,
            version,
            schema_revision: schema,
            context,
        };
        match self.inner.router.call_leader(shard, &request, RetryPolicy::Read, deadline).await? {
            ShardResponse::UserState(state) => Ok(state),
            _ => Err(unexpected_shard_response(shard)),
        }
    }

    async fn build_basket_query(
        &self,
        draft: &mut QueryContext<'_>,
        events: &[BasketEvent],
        user: Option<&UserId>,
    ) -> Result<Option<EncodedQuery>> {
        let is_personal = match user {
            Some(user_id) => self.apply_user_state(draft, user_id).await?.is_some(),
            None => draft.view.model_version() != 0,
        };
        let (schema, now_ms) = (draft.view.cluster_metadata.schema.clone(), draft.now_ms);
        let types: BTreeSet<&String> = events.iter().flat_map(|event| &event.event_type).collect();
        for name in types.into_iter().filter(|name| !schema.types.contains_key(*name)) {
            draft.warn(format!("events of the type {name} were ignored: the schema does not declare it"));
        }
        let hidden = basket::hidden_items(events, &schema, now_ms, draft.rules.include_seen == Some(true));
        draft.excluded.add(&draft.view, &self.tenant(), hidden)?;
        let Some(first) = events.first().filter(|_| is_personal) else { return Ok(None) };
        draft.sample_history_from_basket(events);
        match self.fold_in(draft, events, Vec::new()).await {
            Ok(folded) => Ok(draft.warn_about_ignored_context(folded.query, &folded.ignored_context_keys)),
            Err(error) => {
                draft.coverage.record_missing_user_state(draft.view.item_shard(&self.tenant(), &first.item_id)?);
                draft.warn(format!("the basket was not used: {error}"));
                Ok(None)
            }
        }
    }

    /// Has the live version read a basket.
    async fn fold_in(
        &self,
        draft: &QueryContext<'_>,
        events: &[BasketEvent],
        candidates: Vec<ItemId>,
    ) -> Result<FoldInResponse> {
        let Some(first) = events.first() else { return Ok(FoldInResponse::default()) };
        let (view, tenant) = (&draft.view, self.tenant());
        let shard = view.item_shard(&tenant, &first.item_id)?;
        let signals = basket::signals(events, &view.cluster_metadata.schema, draft.now_ms);
        let words = signals.map(|signal| (signal.event.item_id.clone(), signal.weight, signal.timestamp_ms)).collect();
        let (context, reasons) = (draft.request.context.clone(), self.settings().reasons_per_item);
        let basket =
            FoldInRequest { tenant, version: view.model_version(), signals: words, context, candidates, reasons };
        let parts = |response| if let ShardResponse::FoldIn(parts) = response { Some(parts) } else { None };
        self.call_replica_with_version(
            view,
            shard,
            &ShardRequest::FoldIn { shard, basket },
            parts,
            partial_deadline(draft.deadline, 50),
        )
        .await
    }

    /// The query for items like one. There is no partial answer without the item's shard, so it is asked until half of the
    /// deadline is over: its only replica refuses for a moment when it restarts or is recovered.
    async fn build_similar_items_query(
        &self,
        draft: &mut QueryContext<'_>,
        item_id: &ItemId,
    ) -> Result<Option<EncodedQuery>> {
        draft.excluded.add(&draft.view, &self.tenant(), [item_id.clone()])?;
        let patience = partial_deadline(draft.deadline, 50);
        loop {
            match self.fetch_similar_items_query(&draft.view, item_id, draft.deadline).await {
                Err(error) if error.kind.is_retryable() && !patience.has_passed() => {
                    tokio::time::sleep(RETRY_DELAY).await; // no event tells a gateway that a replica serves again
                }
                outcome => return outcome,
            }
        }
    }

    /// `None` if no version is live, or the version does not have the item.
    async fn fetch_similar_items_query(
        &self,
        view: &MetadataView,
        item_id: &ItemId,
        deadline: Deadline,
    ) -> Result<Option<EncodedQuery>> {
        self.find_item(view, item_id, partial_deadline(deadline, 40)).await?;
        let (tenant, version @ 1..) = (self.tenant(), view.model_version()) else { return Ok(None) };
        let shard = view.item_shard(&tenant, item_id)?;
        let read = ItemReadRequest {
            tenant,
            kind: ReadKind::SimilarItemsQuery { version },
            shards: vec![(shard, vec![item_id.clone()])],
        };
        let parts =
            |response| if let ShardResponse::SimilarItemsQueries(parts) = response { Some(parts) } else { None };
        Ok(self
            .call_replica_with_version(
                view,
                shard,
                &ShardRequest::ReadItems(read),
                parts,
                partial_deadline(deadline, 40),
            )
            .await?
            .pop()
            .flatten())
    }

    /// Asks any replica of a shard that has the live version.
    pub(super) async fn call_replica_with_version<T>(
        &self,
        view: &MetadataView,
        shard: ShardId,
        request: &ShardRequest,
        parts: fn(ShardResponse) -> Option<PerShardResults<T>>,
        deadline: Deadline,
    ) -> Result<T> {
        let prefers = &|shard, node| view.has_staged(view.model_version(), shard, node);
        let question = ScatterRequest {
            shards: vec![shard],
            build_request: &|_| request.clone(),
            extract_results: parts,
            is_preferred: prefers,
        };
        let mut gathered =
            self.inner.router.scatter_gather(view, &question, self.inner.id_generator.next_u64(), deadline).await;
        let part = gathered.by_shard.remove(&shard).map(|part| part.value);
        part.ok_or_else(|| gathered.missing.remove(&shard).unwrap_or_else(|| unexpected_shard_response(shard)))
    }

    /// Adds reasons to what the model chose; a failure leaves them out. A reason names only items that are known to be shown,
    /// and none that the user blocked.
    pub(super) async fn add_reasons(&self, draft: &QueryContext<'_>, items: &mut [RecommendedItem]) {
        let chosen: Vec<&mut RecommendedItem> =
            items.iter_mut().filter(|item| item.source == ItemSource::Model).collect();
        let shares = self.fetch_contributions(draft, chosen.iter().map(|item| item.item_id.clone()).collect()).await;
        let shares =
            shares.inspect_err(|error| tracing::debug!(%error, "an answer has no reasons")).unwrap_or_default();
        let ids = shares.iter().flatten().map(|(id, _)| id.clone()).filter(|id| !draft.is_blocked(id)).collect();
        let (found, _room) = hydrate::fetch_items(self, &draft.view, &ids, draft.deadline).await.unwrap_or_default();
        let reason = |(item_id, contribution)| {
            let state = found.get(&item_id)?.as_ref().filter(|state| hydrate::is_visible(state, draft.now_ms))?;
            Some(RecommendationReason { item_id, title: state.item.title.clone(), contribution })
        };
        for (item, shares) in chosen.into_iter().zip(shares) {
            item.reasons = shares.into_iter().filter_map(reason).collect();
        }
    }

    /// For each candidate, the history items that add most to its score.
    async fn fetch_contributions(
        &self,
        draft: &QueryContext<'_>,
        candidates: Vec<ItemId>,
    ) -> Result<Vec<Vec<(ItemId, f32)>>> {
        match (&draft.request.subject, &draft.user) {
            _ if candidates.is_empty() => Ok(Vec::new()),
            (QuerySubject::Basket(events, _), _) => Ok(self.fold_in(draft, events, candidates).await?.reasons),
            (_, None) => Ok(Vec::new()),
            (_, Some(ResolvedUser { shard, id, .. })) => {
                let (tenant, version, reasons) =
                    (self.tenant(), draft.view.model_version(), self.settings().reasons_per_item);
                let request =
                    ShardRequest::Explain { shard: *shard, tenant, user_id: id.clone(), version, candidates, reasons };
                match self
                    .inner
                    .router
                    .call_leader(*shard, &request, RetryPolicy::Read, partial_deadline(draft.deadline, 60))
                    .await?
                {
                    ShardResponse::Contributions(shares) => Ok(shares),
                    _ => Err(unexpected_shard_response(*shard)),
                }
            }
        }
    }
}

/// The one ranking that has every item that a list may have: popularity without a window.
pub(super) fn all_items_source(subject: &QuerySubject) -> RetrievalSource {
    let category = if let QuerySubject::Popular(among) = subject { among.category.clone() } else { None };
    RetrievalSource::Popular(PopularityScope { window_days: None, category })
}
