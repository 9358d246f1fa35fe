//! Records which items had no likes at training time, so that lists of similar items can tell them from new ones.

use super::CompositeWorker;
use crate::channels::EventTypeTable;
use crate::composite::similarity::CatalogAtTraining;
use crate::composite::training::message::CompositeBlob;
use crate::composite::training::timeline::TimelineView;
use docent_placement::hash::fingerprint;
use docent_train::{TrainError, wire};
use docent_types::item::Item;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, HashSet};

/// The number of items without likes that a virtual worker lists, about two million in total.
const MAX_UNLIKED_PER_VIRTUAL_WORKER: usize = 1 << 15;

/// The training likes of some users.
#[derive(Default, Serialize, Deserialize)]
struct LikeSummary {
    last_ms: Option<i64>,
    events: u64,
    purchases: u64,
}

impl CompositeWorker {
    /// Builds [`CompositeBlob::UnlikedItems`].
    pub(super) async fn list_unliked_items(&self, virtual_worker: u16) -> Result<Vec<u8>, TrainError> {
        let side = self.session.items()?;
        let input = self.session.item_input()?;
        let work = move || {
            let owned = side.virtual_workers.iter().find(|(owned, _)| *owned == virtual_worker);
            let rows = owned.map_or(0..0, |(_, rows)| rows.clone());
            let trained: HashSet<&str> = side.items[rows].iter().map(|(_, id)| &**id).collect();
            let mut unliked: Vec<u32> = Vec::new();
            input.visit_items(virtual_worker, &mut |item| {
                let id = item.item_id.as_str();
                // The model must not depend on whether a stub had reached its shard when the snapshot was taken.
                if !trained.contains(id) && *item != Item::stub(item.item_id.clone()) {
                    unliked.push(fingerprint(id) as u32);
                }
            })?;
            unliked.sort_unstable();
            let is_within_limit = unliked.len() <= MAX_UNLIKED_PER_VIRTUAL_WORKER;
            Ok::<_, TrainError>(wire::encode(&is_within_limit.then_some(unliked)))
        };
        self.session.compute(work).await?
    }

    /// Builds [`CompositeBlob::LikeSummary`].
    pub(super) async fn summarize_likes(&self) -> Result<Vec<u8>, TrainError> {
        let users = self.session.users()?;
        let event_types = EventTypeTable::new(&self.session.item_input()?.schema());
        let work = move || {
            let mut summary = LikeSummary::default();
            for timeline in users.side.timelines.users.iter() {
                let user = TimelineView::from_decoded(&users.side, &timeline);
                for like in &user.timeline.trained {
                    summary.last_ms = summary.last_ms.max(Some(like.last_ts_ms));
                    for event in user.timeline.item_events(like, |like| fingerprint(user.item_id(like.item))) {
                        // Clicks on Docent's own lists do not show how users browse the catalog.
                        if event.details.is_recommended && !event_types.of(&event).is_purchase {
                            continue;
                        }
                        summary.events += 1;
                        summary.purchases += u64::from(event_types.of(&event).is_purchase);
                    }
                }
            }
            wire::encode(&summary)
        };
        self.session.compute(work).await
    }

    /// Returns the encoded [`CatalogAtTraining`]. A metric says so if the items without likes exceed the limit.
    pub(super) async fn encode_catalog_at_training(
        &self,
        metrics: &mut BTreeMap<String, f64>,
    ) -> Result<Vec<u8>, TrainError> {
        let assignment = &self.session.request.assignment;
        let mut likes = LikeSummary::default();
        for node in assignment.user_nodes() {
            let on_node: LikeSummary = self.pull(node, CompositeBlob::LikeSummary).await?;
            likes.last_ms = likes.last_ms.max(on_node.last_ms);
            likes.events += on_node.events;
            likes.purchases += on_node.purchases;
        }

        let lists: Vec<Option<Vec<u32>>> = self.gather(&assignment.items, CompositeBlob::UnlikedItems).await?;
        let lists: Option<Vec<Vec<u32>>> = lists.into_iter().collect();
        if lists.is_none() {
            metrics.insert("similar.new_items_need_dates".to_owned(), 1.0);
        }
        let work = move || {
            let mut unliked: Option<Vec<u32>> = lists.map(|lists| lists.concat());
            if let Some(unliked) = &mut unliked {
                unliked.sort_unstable();
            }
            let are_likes_purchases = 10 * likes.purchases > 9 * likes.events;
            wire::encode(&CatalogAtTraining { last_like_ms: likes.last_ms, unliked, are_likes_purchases })
        };
        self.session.compute(work).await
    }
}
