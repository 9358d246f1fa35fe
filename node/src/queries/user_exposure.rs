//! Builds and caches what the click model needs to know about a user.

use crate::models::item_rows::ItemRowFetcher;
use crate::replicas::local_replica::{LocalReplica, UserReplicaState};
use docent_feedback::exposure::{day_number, window_start_ms};
use docent_proto::internal::query::EncodedQuery;
use docent_runtime::Deadline;
use docent_serving::active_users::{ActiveUser, ActiveUsers, CachedExposure, HistorySummary};
use docent_serving::click_rates::UserExposure;
use docent_types::limits::MAX_FUTURE_MS;
use docent_types::{ItemId, Result, UserId};
use std::sync::Arc;

/// A cached summary is used for this long. Neither a served list nor a change of the items' rates invalidates it.
const MAX_AGE_MS: u64 = 60_000;

/// A read of the exposure of a user who consents to recommendations.
pub(super) struct ExposureRead<'a> {
    pub(super) replica: &'a LocalReplica,
    pub(super) users: &'a UserReplicaState,
    pub(super) user_id: &'a UserId,
    pub(super) history: &'a HistorySummary,
    /// The state that holds `history`, if one does.
    pub(super) active: Option<&'a Arc<ActiveUser>>,
    pub(super) now_ms: i64,
    /// The time that the request states, in Unix milliseconds.
    pub(super) at_ms: Option<i64>,
}

impl ExposureRead<'_> {
    /// Returns the user's encoded [`UserExposure`], or `None` if they were shown nothing.
    pub(super) async fn run(self, item_rows: &ItemRowFetcher, deadline: Deadline) -> Result<Option<EncodedQuery>> {
        let now_ms = self.now_ms;
        let request_ms = self.at_ms.unwrap_or(now_ms).min(now_ms);
        let cached = self.history.encoded_exposure.lock().clone();
        if let Some(cached) = cached
            && cached.built_ms.abs_diff(now_ms) < MAX_AGE_MS
            && cached.request_ms.abs_diff(request_ms) < MAX_AGE_MS
        {
            return Ok(cached.encoded);
        }

        let mut lists = Vec::new();
        if !self.history.exposure.has_impressions() {
            let store = self.users.machine.stored_recommendations(self.user_id);
            lists = store.read_since(&*self.replica.view()?, window_start_ms(day_number(now_ms)))?;
            lists.retain(|list| list.timestamp_ms <= now_ms + MAX_FUTURE_MS);
        }
        let shown = self.history.exposure.shown_items(&lists, request_ms, &|id| self.last_like_ms(id));
        let mut encoded = None;
        if !shown.is_empty() {
            let ids: Vec<ItemId> = shown.iter().map(|item| item.item_id.clone()).collect();
            let payloads = item_rows.fetch_click_payloads(&ids, deadline).await?;
            encoded = Some(EncodedQuery::new(&UserExposure::new(&shown, &payloads)));
        }
        let cached = CachedExposure { encoded: encoded.clone(), built_ms: now_ms, request_ms };
        *self.history.encoded_exposure.lock() = Some(cached);
        if let Some(user) = self.active {
            self.users.services.get::<ActiveUsers>().record_size(user);
        }
        Ok(encoded)
    }

    fn last_like_ms(&self, id: &ItemId) -> Option<i64> {
        let liked = &self.history.feedback.liked;
        liked.binary_search_by(|like| like.item_id.cmp(id)).ok().map(|index| liked[index].last_ms)
    }
}
