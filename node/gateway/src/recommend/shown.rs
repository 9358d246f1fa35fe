//! A query's use of the recommendation store: its answer is recorded, and items shown too often step back.

use super::Detail;
use super::draft::Draft;
use crate::gateway::Gateway;
use crate::served::count_dropped;
use docent_steering::filter::Filter;
use docent_types::limits::STORED_ITEMS_MAX;
use docent_types::query::{Recommend, RecommendedItem, Subject};
use docent_types::served::{Impression, Served};
use docent_types::{Error, ItemId, Kind, Result, UserId};

fn impression((position, item): (u32, &RecommendedItem)) -> Impression {
    Impression { item_id: item.item_id.clone(), position, probability: item.probability }
}

impl Draft<'_> {
    /// Whether the store and fatigue apply. Exports are shown to nobody, and onboarding's questions recommend nothing.
    pub(super) fn is_recommendation(&self) -> bool {
        self.detail == Detail::Full && !matches!(self.request.subject, Subject::Onboarding(_))
    }

    /// The explanation for an item that has stepped back.
    pub(super) fn fatigue(&self, id: &ItemId) -> Option<String> {
        let count = self.user.as_ref()?.fatigued.get(id)?;
        Some(format!("it was shown {count} times without a positive event, so other items come first"))
    }
}

impl Gateway {
    /// Queues an answer for the store.
    pub(super) fn record(&self, draft: &mut Draft<'_>, id: &str, items: &[RecommendedItem]) {
        if draft.view.catalog.schema.recommendations.is_none() || !draft.is_recommendation() || items.is_empty() {
            return;
        }
        if draft.user.is_none() && draft.tally.lacks_user_shard() {
            return count_dropped("consent_unknown", 1);
        }
        let Some(user) = draft.user.as_ref().filter(|user| user.is_recorded) else { return };
        let positions = draft.cursor.delivered().len() as u32 + 1..;
        let answer = Served {
            recommendation_id: id.to_owned(),
            timestamp_ms: draft.now_ms,
            version: draft.view.version(),
            scenario: draft.request.scenario.clone(),
            items: positions.zip(items).take(STORED_ITEMS_MAX).map(impression).collect(),
        };
        if !self.shared.outbox.push((self.tenant(), user.shard), user.id.clone(), answer) {
            count_dropped("queue_full", 1);
            draft.warn("this answer was not stored: the queue of the recommendation store is full");
        } else if items.len() > STORED_ITEMS_MAX {
            draft.warn(format!("the recommendation store keeps only the first {STORED_ITEMS_MAX} items"));
        }
    }

    /// Makes a user's list without showing or recording it. Fails unless every shard did its part.
    pub(crate) async fn rehearse(&self, user_id: UserId) -> Result<()> {
        let request = Recommend::new(Subject::User(user_id));
        let mut draft = self.draft(&request, Detail::Full).await?;
        self.aim(&mut draft).await?;
        self.fill(&mut draft).await?;
        draft.tally.is_whole().then_some(()).ok_or_else(|| Error::new(Kind::Unavailable, "a shard did not answer"))
    }

    /// The best `depth` items that the draft and `filter` allow. Fatigued items follow all others, so they never make
    /// a list shorter.
    pub(super) async fn retrieve(
        &self,
        draft: &mut Draft<'_>,
        filter: Filter,
        without: &[ItemId],
        depth: u32,
    ) -> Result<Vec<RecommendedItem>> {
        let fatigued: Vec<ItemId> = draft.user.iter().flat_map(|user| user.fatigued.keys()).cloned().collect();
        if fatigued.is_empty() || !draft.is_recommendation() {
            return self.scan_channels(draft, filter, without, depth).await;
        }
        let mut found = self.scan_channels(draft, filter.clone(), &[without, &fatigued].concat(), depth).await?;
        if let lacking @ 1.. = depth.saturating_sub(found.len() as u32) {
            found.extend(self.scan_channels(draft, filter & Filter::among(&fatigued), without, lacking).await?);
        }
        Ok(found)
    }
}
