//! Connects the recommendation pipeline to the gateway's router, memory budget and recommendation queue.

use crate::{RecommendHandlers, hydrate};
use docent_gateway::Gateway;
use docent_gateway::admission::memory_budget::MemoryReservation;
use docent_gateway::data::items::{ItemAccess, no_such_item};
use docent_gateway::data::products::find_products;
use docent_gateway::data::recommendation_store::count_dropped;
use docent_gateway::gateway::metadata::find_scenario;
use docent_gateway::gateway::pool::ShardWork;
use docent_gateway::routing::metadata_view::MetadataView;
use docent_gateway::routing::router::RetryPolicy;
use docent_gateway::routing::router::scatter::ScatterRequest;
use docent_pipeline::PipelineBackend;
use docent_pipeline::backend::{FetchedItems, ReplicaRead, ShardReplies, ShardReply};
use docent_proto::internal::shard::{BulkSearch, ShardRequest, ShardResponse};
use docent_runtime::{Clock, Deadline};
use docent_security::cursor_key::CursorKey;
use docent_security::pseudonym::IdKind;
use docent_types::collection::CollectionState;
use docent_types::command::UserCommand;
use docent_types::experiment::{Enrollment, ExperimentId, ExperimentState};
use docent_types::item::ItemState;
use docent_types::metadata::ClusterMetadata;
use docent_types::product::VariantsByProduct;
use docent_types::query::{RecommendRequest, RecommendedItem};
use docent_types::recommendation_store::StoredRecommendation;
use docent_types::results::{ListOrigin, OriginId};
use docent_types::rules::Scenario;
use docent_types::upgrade::Feature;
use docent_types::{ItemId, Result, ShardId, UserId};
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

/// A gateway with the snapshot of the cluster metadata for one request or batch.
pub(crate) struct GatewayBackend<'a> {
    gateway: &'a Gateway,
    view: MetadataView,
    /// Whether a read has found that an item shard of `view` has been split.
    has_met_split: AtomicBool,
    bulk_search: Option<BulkSearch>,
    /// Whether the list is made as for a browser, whoever the caller is.
    previews_browser: bool,
}

impl<'a> GatewayBackend<'a> {
    pub(crate) fn new(gateway: &'a Gateway, view: MetadataView) -> GatewayBackend<'a> {
        GatewayBackend {
            gateway,
            view,
            has_met_split: AtomicBool::new(false),
            bulk_search: None,
            previews_browser: false,
        }
    }

    /// Makes this the backend of a request that is one of many, for which no end user waits.
    pub(crate) fn in_bulk(self) -> GatewayBackend<'a> {
        let is_supported = self.view.cluster_metadata.supports(Feature::BulkSearches);
        GatewayBackend { bulk_search: is_supported.then(BulkSearch::default), ..self }
    }

    /// Makes this the backend of a preview, which may ask for the limits of a browser's list.
    pub(crate) fn for_preview(self, previews_browser: bool) -> GatewayBackend<'a> {
        GatewayBackend { previews_browser, ..self }
    }

    /// Returns true if a result from this backend may lack the items of a shard that was split under it. The request
    /// must then be run again with a new backend.
    pub(crate) fn has_met_split(&self) -> bool {
        self.has_met_split.load(Ordering::Relaxed)
    }
}

impl PipelineBackend for GatewayBackend<'_> {
    type Reservation = MemoryReservation;

    fn follows_merges(&self) -> bool {
        self.gateway.principal().follows_merges()
    }

    fn is_browser(&self) -> bool {
        self.previews_browser || self.gateway.principal().is_browser()
    }

    fn bulk_search(&self) -> Option<BulkSearch> {
        self.bulk_search
    }

    fn may_show_attribute(&self, name: &str) -> bool {
        self.gateway.principal().browser_key().is_none_or(|key| key.scope.allows_attribute(name))
    }

    fn clock(&self) -> &dyn Clock {
        self.gateway.clock()
    }

    fn reasons_per_item(&self) -> u32 {
        self.gateway.settings().reasons_per_item
    }

    fn next_recommendation_id(
        &self,
        user_id: Option<&UserId>,
        items: &[RecommendedItem],
        experiment: Option<ExperimentId>,
        is_held: bool,
        origin: Option<OriginId>,
    ) -> String {
        let mut id = self.gateway.id_generator().next_id();
        if is_held {
            self.view.set_list_holder(&mut id, self.gateway.router().local_node_id);
        }
        if let Some(user_id) = user_id {
            id = self.view.list_signer(user_id).sign(&id, items.iter().map(|item| &item.item_id));
        }
        if let Some(origin) = origin {
            id = self.view.tag_recommendation_id(&id, origin);
        }
        match experiment {
            Some(experiment) => self.view.mark_recommendation_id(experiment, id),
            None => id,
        }
    }

    fn count_served_list(&self, origin: ListOrigin, now_ms: i64) {
        // After a split this response is discarded, and the one that replaces it is counted instead.
        if !self.has_met_split() {
            self.gateway.served_lists().record(self.view.collection.id, origin, now_ms);
        }
    }

    fn next_seed(&self) -> u64 {
        self.gateway.id_generator().next_u64()
    }

    fn authorize_named_owner(&self, named: &str) -> Result<()> {
        self.gateway.principal().authorize_id_form(named)
    }

    fn authorize_reasons(&self, request: &RecommendRequest) -> Result<()> {
        RecommendHandlers::new(self.gateway).authorize_reasons(request)
    }

    fn pseudonymize_owner(&self, named: &str) -> Result<String> {
        let mut ids = self.gateway.id_translator();
        match ids.load_origin_pseudonym(named) {
            Some(stored) if self.view.collection.has_scenario_naming(named) => Ok(stored),
            _ => ids.pseudonymize_owner(named),
        }
    }

    fn reveal_user_id(&self, user_id: &UserId) -> Result<String> {
        self.gateway.id_translator().reveal(IdKind::User, user_id.as_str())
    }

    fn seal_cursor(&self, plain: &[u8]) -> Vec<u8> {
        CursorKey::new(self.gateway.data_key(), self.view.collection.id).seal(plain)
    }

    fn open_cursor(&self, sealed: &[u8]) -> Option<Vec<u8>> {
        CursorKey::new(self.gateway.data_key(), self.view.collection.id).open(sealed)
    }

    fn metadata(&self) -> &ClusterMetadata {
        &self.view.cluster_metadata
    }

    fn collection(&self) -> &CollectionState {
        &self.view.collection
    }

    fn find_scenario(&self, name: &str) -> Result<&Scenario> {
        find_scenario(&self.view.collection, name)
    }

    fn user_shard(&self, user_id: &UserId) -> Result<ShardId> {
        self.view.user_shard(user_id)
    }

    fn item_shard(&self, item_id: &ItemId) -> Result<ShardId> {
        self.view.item_shard(item_id)
    }

    fn hashed_arm(&self, experiment: &ExperimentState, user_id: &UserId) -> usize {
        experiment.definition.arm_for_hash(self.view.experiment_hasher(experiment.id).user_hash(user_id))
    }

    async fn read_from_leader(
        &self,
        shard: ShardId,
        request: &ShardRequest,
        deadline: Deadline,
    ) -> Result<ShardResponse> {
        let _permit = self.gateway.acquire_shard_permit(ShardWork::LeaderRead(shard), deadline).await?;
        self.gateway.router().call_leader(shard, request, RetryPolicy::Read, deadline).await
    }

    async fn read_from_replicas<T: Send>(&self, read: ReplicaRead<'_, T>, deadline: Deadline) -> ShardReplies<T> {
        let ReplicaRead { shards, build_request, extract_results, model_version } = read;
        let _permit = match self.gateway.acquire_shard_permit(ShardWork::ReplicaRead, deadline).await {
            Ok(permit) => permit,
            Err(error) => {
                let missing = shards.iter().map(|shard| (*shard, error.clone())).collect();
                return ShardReplies { replies: Vec::new(), missing };
            }
        };
        let request = ScatterRequest {
            shards,
            build_request,
            extract_results,
            is_preferred: &|shard, node| model_version.is_none_or(|version| self.view.has_staged(version, shard, node)),
        };
        let results = self.gateway.router().scatter_gather(&self.view, &request, self.next_seed(), deadline).await;
        if results.retired_error().is_some() {
            self.has_met_split.store(true, Ordering::Relaxed);
        }
        let replies = results
            .by_shard
            .into_iter()
            .map(|(shard, result)| ShardReply { shard, node: result.node, value: result.value })
            .collect();
        ShardReplies { replies, missing: results.missing }
    }

    async fn read_blocks_from_quorum(&self, user_id: &UserId, deadline: Deadline) -> Result<BTreeSet<ItemId>> {
        RecommendHandlers::new(self.gateway).blocks_from_quorum(user_id, deadline).await
    }

    async fn find_item(&self, item_id: &ItemId, store_code: Option<&str>, deadline: Deadline) -> Result<ItemState> {
        let state = ItemAccess::new(self.gateway).in_store(store_code).find_item(item_id, deadline).await?;
        if self.is_browser() && state.is_hidden_from_browsers(self.clock().now_ms()) {
            return Err(no_such_item());
        }
        Ok(state)
    }

    async fn find_products(&self, ids: &BTreeSet<ItemId>, deadline: Deadline) -> VariantsByProduct {
        Box::pin(find_products(self.gateway, ids, deadline)).await
    }

    fn fetch_items(
        &self,
        item_ids: &BTreeSet<ItemId>,
        store_code: Option<&str>,
        deadline: Deadline,
    ) -> impl Future<Output = Result<FetchedItems<MemoryReservation>>> + Send {
        hydrate::fetch_items(self.gateway, item_ids, store_code, deadline)
    }

    fn retain_reservation(&self, reservation: MemoryReservation, items: &[RecommendedItem]) {
        hydrate::retain_reservation_for(reservation, items);
    }

    async fn enroll(&self, shard: ShardId, user_id: UserId, enrollment: Enrollment, deadline: Deadline) -> Result<()> {
        let command = UserCommand::Enroll { user_id, enrollment };
        let request = ShardRequest::WriteUsers { shard, command };
        let result = self.gateway.router().call_leader(shard, &request, RetryPolicy::Deduplicated, deadline).await;
        let outcome = result.as_ref().map_or_else(|error| error.kind.name(), |_| "ok");
        metrics::counter!("docent_experiment_enrollments_total", "outcome" => outcome).increment(1);
        result.map(drop)
    }

    fn enqueue_recommendation(&self, shard: ShardId, user_id: UserId, recommendation: StoredRecommendation) -> bool {
        // This response will be discarded, and the one that replaces it is stored instead.
        if self.has_met_split() {
            return true;
        }
        self.gateway.enqueue_recommendation(shard, user_id, recommendation, self.is_browser())
    }

    fn hold_recommendation(&self, user_id: UserId, recommendation: StoredRecommendation) {
        let now = self.gateway.clock().monotonic();
        let evicted_count = self.gateway.held_lists().insert(self.view.collection.id, user_id, recommendation, now);
        if evicted_count > 0 {
            count_dropped("evicted", evicted_count);
        }
    }

    fn count_dropped_recommendation(&self, reason: &'static str) {
        count_dropped(reason, 1);
    }
}
