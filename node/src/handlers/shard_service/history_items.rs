//! Serves the items of a user's history that filters and lists need, and the event that an explanation names.

use super::ShardService;
use docent_feedback::history::find_hiding_event;
use docent_feedback::history_items::history_items;
use docent_feedback::history_items::recent::{RecentItemsQuery, recent_items};
use docent_feedback::purchases::purchased_items;
use docent_proto::internal::shard::{HistoryItemsRequest, PurchasesRequest, PurchasesResponse, RecentItemsRequest};
use docent_runtime::Deadline;
use docent_serving::products::ProductDirectory;
use docent_serving::scan_pool::ScanPriority;
use docent_types::history_items::HistoryItems;
use docent_types::history_list::RecentItem;
use docent_types::query::HidingEvent;
use docent_types::{ItemId, Result, ShardId, UserId};
use std::collections::BTreeSet;

impl ShardService {
    /// Reads the items behind the leader's read barrier.
    pub(super) async fn read_history_items(
        &self,
        request: HistoryItemsRequest,
        deadline: Deadline,
    ) -> Result<Vec<HistoryItems>> {
        let HistoryItemsRequest { shard, user_id, selectors, product_attribute } = request;
        let (replica, users) = self.readable_user_replica(shard)?;
        let collection = self.collections.get(shard.collection)?;
        let user_queries = self.user_queries.in_collection(shard.collection)?;
        let read =
            user_queries.histories.read_events(&replica, &users, &user_id, deadline, |activity, interpretation| {
                history_items(activity, &selectors, interpretation)
            });
        let lists = read.await?;

        let Some(attribute) = product_attribute else {
            return Ok(lists.into_iter().map(HistoryItems::bounded).collect());
        };
        let directory = collection.product_directories.wait_for(&attribute, deadline).await?;
        let add_variants = move || lists.iter().map(|list| with_variants(list, &directory)).collect::<Vec<_>>();
        self.scan_pool.run(shard.collection, ScanPriority::Normal, add_variants).await
    }

    /// Finds the event behind the leader's read barrier.
    pub(super) async fn read_hiding_event(
        &self,
        shard: ShardId,
        user_id: UserId,
        item_id: ItemId,
        deadline: Deadline,
    ) -> Result<Option<HidingEvent>> {
        let (replica, users) = self.readable_user_replica(shard)?;
        let user_queries = self.user_queries.in_collection(shard.collection)?;
        let read =
            user_queries.histories.read_events(&replica, &users, &user_id, deadline, |activity, interpretation| {
                find_hiding_event(activity, &item_id, interpretation)
            });
        read.await
    }

    /// Reads a user's recent items behind the leader's read barrier.
    pub(super) async fn read_recent_items(
        &self,
        request: RecentItemsRequest,
        deadline: Deadline,
    ) -> Result<Vec<RecentItem>> {
        let RecentItemsRequest { shard, user_id, list, event_types, pending_events } = request;
        let query = RecentItemsQuery { list, event_types: event_types.as_deref(), pending_events: &pending_events };
        let (replica, users) = self.readable_user_replica(shard)?;
        let user_queries = self.user_queries.in_collection(shard.collection)?;
        let read =
            user_queries.histories.read_events(&replica, &users, &user_id, deadline, |activity, interpretation| {
                recent_items(activity, query, interpretation)
            });
        read.await
    }

    /// Reads a user's purchases behind the leader's read barrier.
    pub(super) async fn read_purchases(
        &self,
        request: PurchasesRequest,
        deadline: Deadline,
    ) -> Result<PurchasesResponse> {
        let (replica, users) = self.readable_user_replica(request.shard)?;
        let user_queries = self.user_queries.in_collection(request.shard.collection)?;
        let read = user_queries.histories.read_events(
            &replica,
            &users,
            &request.user_id,
            deadline,
            |activity, interpretation| purchased_items(activity, request.event_types.as_deref(), interpretation),
        );
        let items = read.await?;
        Ok(PurchasesResponse { items, does_model_rank_repeats: user_queries.ranks_repeats(request.version) })
    }
}

/// Returns the items and, as far as there is space after them, the other variants of their products.
fn with_variants(item_ids: &[ItemId], directory: &ProductDirectory) -> HistoryItems {
    let mut seen_products = BTreeSet::new();
    let variants = item_ids
        .iter()
        .map(|item_id| directory.last_product_id(item_id))
        .filter(|product_id| seen_products.insert(product_id.clone()))
        .flat_map(|product_id| directory.variant_ids(&product_id));
    HistoryItems::bounded(item_ids.iter().cloned().chain(variants))
}
