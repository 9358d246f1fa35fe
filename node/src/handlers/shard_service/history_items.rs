//! Serves the items of a user's history that filters name, and the event that an explanation names.

use super::ShardService;
use crate::queries::histories::MAX_INLINE_EVENTS;
use docent_feedback::history::find_hiding_event;
use docent_feedback::history_items::history_items;
use docent_proto::internal::shard::HistoryItemsRequest;
use docent_runtime::Deadline;
use docent_serving::products::ProductDirectory;
use docent_serving::scan_pool::ScanPriority;
use docent_shard::StateView;
use docent_types::history_items::HistoryItems;
use docent_types::query::HidingEvent;
use docent_types::{ItemId, Result, ShardId, UserId};
use std::collections::BTreeSet;

impl ShardService {
    /// Reads the items behind the leader's read barrier. They are not cached, so a long history is read at low
    /// priority, where it cannot delay other queries.
    pub(super) async fn read_history_items(
        &self,
        request: HistoryItemsRequest,
        deadline: Deadline,
    ) -> Result<Vec<HistoryItems>> {
        let HistoryItemsRequest { shard, user_id, selectors, product_attribute } = request;
        let (replica, users) = self.readable_user_replica(shard)?;
        let collection = self.collections.get(shard.collection)?;
        let user_queries = self.user_queries.in_collection(shard.collection)?;
        let schema = collection.state().schema.clone();
        let read_lists = move |view: &dyn StateView, max_events: usize| {
            history_items(
                &users.machine,
                view,
                &user_id,
                &selectors,
                user_queries.event_interpretation(&schema),
                max_events,
            )
        };

        let (mut lists, _) = replica.read_at_leader(deadline, |view| read_lists(view, MAX_INLINE_EVENTS)).await?;
        if lists.is_none() {
            let view = replica.view()?;
            let long_read =
                self.scan_pool.run(shard.collection, ScanPriority::Low, move || read_lists(&*view, usize::MAX));
            lists = deadline.run_with_timeout("reading a long history", long_read).await??;
        }
        let lists = lists.unwrap_or_default();

        let Some(attribute) = product_attribute else {
            return Ok(lists.into_iter().map(HistoryItems::bounded).collect());
        };
        let directory = collection.product_directories.wait_for(&attribute, deadline).await?;
        let add_variants = move || lists.iter().map(|list| with_variants(list, &directory)).collect::<Vec<_>>();
        self.scan_pool.run(shard.collection, ScanPriority::Normal, add_variants).await
    }

    /// Finds the event behind the leader's read barrier. That reads the whole history, and so has low priority.
    pub(super) async fn read_hiding_event(
        &self,
        shard: ShardId,
        user_id: UserId,
        item_id: ItemId,
        deadline: Deadline,
    ) -> Result<Option<HidingEvent>> {
        let (replica, users) = self.readable_user_replica(shard)?;
        let user_queries = self.user_queries.in_collection(shard.collection)?;
        let (view, _) = replica.read_at_leader(deadline, |_| replica.view()).await?;
        let read = self.scan_pool.run(shard.collection, ScanPriority::Low, move || {
            let schema = user_queries.schema();
            find_hiding_event(&users.machine, &*view, &user_id, &item_id, user_queries.event_interpretation(&schema))
        });
        deadline.run_with_timeout("reading a history", read).await?
    }
}

/// Returns the items and, as far as there is space after them, the other variants of their products.
fn with_variants(item_ids: &[ItemId], directory: &ProductDirectory) -> HistoryItems {
    let mut seen_products = BTreeSet::new();
    let variants = item_ids
        .iter()
        .map(|item_id| directory.product_id(item_id))
        .filter(|product_id| seen_products.insert(product_id.clone()))
        .flat_map(|product_id| directory.variant_ids(&product_id));
    HistoryItems::bounded(item_ids.iter().cloned().chain(variants))
}
