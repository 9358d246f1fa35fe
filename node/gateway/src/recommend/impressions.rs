//! A query's use of the recommendation store: its answer is recorded, and items shown too often step back.

use super::ResponseDetail;
use super::query_context::QueryContext;
use crate::data::recommendation_store::count_dropped;
use crate::gateway::Gateway;
use docent_steering::filter::ItemFilter;
use docent_types::limits::MAX_STORED_ITEMS;
use docent_types::query::{QuerySubject, RecommendRequest, RecommendedItem};
use docent_types::recommendation_store::{Impression, StoredRecommendation};
use docent_types::{Error, ErrorKind, ItemId, Result, UserId};

fn to_impression((position, item): (u32, &RecommendedItem)) -> Impression {
    Impression { item_id: item.item_id.clone(), position, probability: item.probability }
}

impl QueryContext<'_> {
    /// Whether the store and fatigue apply. Exports are shown to nobody, and onboarding's questions recommend nothing.
    pub(super) fn is_recommendation(&self) -> bool {
        self.detail == ResponseDetail::Full && !matches!(self.request.subject, QuerySubject::Onboarding(_))
    }

    /// The explanation for an item that has stepped back.
    pub(super) fn fatigue_explanation(&self, id: &ItemId) -> Option<String> {
        let count = self.user.as_ref()?.fatigued_items.get(id)?;
        Some(format!("it was shown {count} times without a positive event, so other items come first"))
    }
}

impl Gateway {
    /// Queues an answer for the store.
    pub(super) fn enqueue_recommendation(&self, draft: &mut QueryContext<'_>, id: &str, items: &[RecommendedItem]) {
        if draft.view.cluster_metadata.schema.recommendations.is_none()
            || !draft.is_recommendation()
            || items.is_empty()
        {
            return;
        }
        if draft.user.is_none() && draft.coverage.is_user_shard_missing() {
            return count_dropped("consent_unknown", 1);
        }
        let Some(user) = draft.user.as_ref().filter(|user| user.should_store_recommendations) else { return };
        let positions = draft.cursor.delivered().len() as u32 + 1..;
        let answer = StoredRecommendation {
            recommendation_id: id.to_owned(),
            timestamp_ms: draft.now_ms,
            version: draft.view.model_version(),
            scenario: draft.request.scenario.clone(),
            items: positions.zip(items).take(MAX_STORED_ITEMS).map(to_impression).collect(),
        };
        if !self.inner.recommendation_outbox.push((self.tenant(), user.shard), user.id.clone(), answer) {
            count_dropped("queue_full", 1);
            draft.warn("this answer was not stored: the queue of the recommendation store is full");
        } else if items.len() > MAX_STORED_ITEMS {
            draft.warn(format!("the recommendation store keeps only the first {MAX_STORED_ITEMS} items"));
        }
    }

    /// Makes a user's list without showing or recording it. Fails unless every shard did its part.
    pub(crate) async fn run_probe_query(&self, user_id: UserId) -> Result<()> {
        let request = RecommendRequest::new(QuerySubject::User(user_id));
        let mut draft = self.new_query_context(&request, ResponseDetail::Full).await?;
        self.build_query(&mut draft).await?;
        self.fill_page(&mut draft).await?;
        draft
            .coverage
            .is_complete()
            .then_some(())
            .ok_or_else(|| Error::new(ErrorKind::Unavailable, "a shard did not answer"))
    }

    /// The best `depth` items that the draft and `filter` allow. Fatigued items follow all others, so they never make
    /// a list shorter.
    pub(super) async fn retrieve_candidates(
        &self,
        draft: &mut QueryContext<'_>,
        filter: ItemFilter,
        without: &[ItemId],
        depth: u32,
    ) -> Result<Vec<RecommendedItem>> {
        let fatigued: Vec<ItemId> = draft.user.iter().flat_map(|user| user.fatigued_items.keys()).cloned().collect();
        if fatigued.is_empty() || !draft.is_recommendation() {
            return self.scan_channels(draft, filter, without, depth).await;
        }
        let mut found = self.scan_channels(draft, filter.clone(), &[without, &fatigued].concat(), depth).await?;
        if let lacking @ 1.. = depth.saturating_sub(found.len() as u32) {
            found.extend(
                self.scan_channels(draft, filter & ItemFilter::from_item_ids(&fatigued), without, lacking).await?,
            );
        }
        Ok(found)
    }
}
