//! The gateway's side of the recommendation store. An answer never waits for it: records are queued, written in
//! batches, and dropped and counted if the shards cannot keep up.

use crate::data::users::unexpected_shard_response;
use crate::gateway::Gateway;
use crate::routing::batch;
use crate::routing::router::RetryPolicy;
use docent_proto::internal::shard::{ShardRequest, ShardResponse};
use docent_runtime::Deadline;
use docent_types::command::UserCommand;
use docent_types::limits::MAX_STORED_RECOMMENDATIONS;
use docent_types::merge::MergeLink;
use docent_types::recommendation_store::{RecommendationWithEvents, StoredRecommendation};
use docent_types::{Error, ErrorKind, Result, ShardId, TenantId, UserId};
use futures::{StreamExt, stream};
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::Notify;

/// Items of the answers that are queued or being written: about 30 MB with the longest ids.
const MAX_QUEUED_ITEMS: usize = 100_000;
/// The part of that which one shard may take, so that a shard without a leader leaves room for the others.
const MAX_QUEUED_ITEMS_PER_SHARD: usize = MAX_QUEUED_ITEMS / 4;
/// Time for a batch to fill. It limits a node to ten batches a second for each shard.
const LINGER: Duration = Duration::from_millis(100);
/// Answers of a history, unless the request gives a number.
const DEFAULT_HISTORY_LENGTH: u32 = 20;

type OutboxDestination = (TenantId, ShardId);
type RecommendationBatch = Vec<(UserId, StoredRecommendation)>;

/// The bounded queue of answers on their way to their users' shards.
#[derive(Default)]
pub(crate) struct RecommendationOutbox {
    state: Mutex<OutboxState>,
    not_empty: Notify,
}

#[derive(Default)]
struct OutboxState {
    queued: BTreeMap<OutboxDestination, RecommendationBatch>,
    /// Includes the items of batches that are being written.
    item_counts: BTreeMap<OutboxDestination, usize>,
}

impl RecommendationOutbox {
    fn lock(&self) -> MutexGuard<'_, OutboxState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues an answer that has items; `false` if there is no room.
    pub(crate) fn push(&self, to: OutboxDestination, user_id: UserId, answer: StoredRecommendation) -> bool {
        let mut held = self.lock();
        let room = MAX_QUEUED_ITEMS - held.item_counts.values().sum::<usize>();
        let items = held.item_counts.entry(to.clone()).or_default();
        if answer.items.len() > room.min(MAX_QUEUED_ITEMS_PER_SHARD - *items) {
            return false;
        }
        *items += answer.items.len();
        held.queued.entry(to).or_default().push((user_id, answer));
        self.not_empty.notify_one();
        true
    }

    async fn take_batches(&self) -> BTreeMap<OutboxDestination, RecommendationBatch> {
        self.not_empty.notified().await;
        tokio::time::sleep(LINGER).await; // lets the batches fill
        std::mem::take(&mut self.lock().queued)
    }
}

pub(crate) fn count_dropped(reason: &'static str, answers: u64) {
    metrics::counter!("docent_recommendations_dropped_total", "reason" => reason).increment(answers);
}

pub(crate) fn store_disabled_error() -> Error {
    let advice = "add [recommendations] with keep_days to the schema";
    Error::new(ErrorKind::Conflict, format!("the recommendation store is off; {advice}"))
}

impl Gateway {
    /// Writes queued answers for the life of the node. Batches overlap, so a shard without a leader delays no other.
    pub async fn run_recommendation_writer(self) -> Result<()> {
        let batches =
            stream::repeat(()).then(|()| self.inner.recommendation_outbox.take_batches()).flat_map(stream::iter);
        batches.for_each_concurrent(None, |(to, answers)| self.write_recommendation_batch(to, answers)).await;
        Ok(())
    }

    async fn write_recommendation_batch(&self, to: OutboxDestination, answers: RecommendationBatch) {
        let count = answers.len() as u64;
        let items: usize = answers.iter().map(|(_, answer)| answer.items.len()).sum();
        match self.store_recommendations(to.clone(), answers, self.write_deadline()).await {
            Ok(()) => metrics::counter!("docent_recommendations_written_total").increment(count),
            Err(error) => {
                tracing::debug!(%error, "answers were not stored");
                count_dropped("write_failed", count);
            }
        }
        self.inner.recommendation_outbox.lock().item_counts.entry(to).and_modify(|held| *held -= items);
    }

    async fn store_recommendations(
        &self,
        (tenant, shard): OutboxDestination,
        answers: RecommendationBatch,
        deadline: Deadline,
    ) -> Result<()> {
        let schema = self.current_schema().revision;
        for answers in batch::split_into_proposals(answers) {
            let command = UserCommand::StoreRecommendations {
                tenant: tenant.clone(),
                recommendations: answers,
                schema_revision: schema,
            };
            let request = ShardRequest::WriteUsers { shard, command };
            self.inner.router.call_leader(shard, &request, RetryPolicy::Deduplicated, deadline).await?;
        }
        Ok(())
    }

    /// A user's newest stored answers with the events that followed. Follows merges; an unknown user has none.
    ///
    /// # Errors
    /// `Invalid` unless `n` is 1 to 100; `Conflict` if the store is off; the shard's.
    pub async fn recommendation_history(
        &self,
        user_id: UserId,
        n: Option<u32>,
    ) -> Result<Vec<RecommendationWithEvents>> {
        let work = async {
            let n @ 1..=MAX_STORED_RECOMMENDATIONS = n.unwrap_or(DEFAULT_HISTORY_LENGTH) else {
                return Err(Error::invalid("n", format!("n must be 1 to {MAX_STORED_RECOMMENDATIONS}")));
            };
            let (since_ms, deadline) =
                (self.retention_horizon_ms().ok_or_else(store_disabled_error)?, self.query_deadline(0));
            // The answers are read first. In the other order, a merge between the two reads would hide them.
            let answers = self.read_stored_recommendations(&user_id, since_ms, n, deadline).await?;
            if answers.is_empty()
                && let Some(account) = self.read_user(&user_id, deadline).await?.and_then(|user| user.merged_into)
            {
                return self.read_stored_recommendations(&account, since_ms, n, deadline).await;
            }
            Ok(answers)
        };
        self.admit_query("recommendation_history", work).await
    }

    /// The time before which answers have expired; `None` if the store is off.
    pub(crate) fn retention_horizon_ms(&self) -> Option<i64> {
        Some(self.current_schema().recommendations.as_ref()?.retention_start_ms(self.inner.clock.now_ms()))
    }

    async fn read_stored_recommendations(
        &self,
        user_id: &UserId,
        since_ms: i64,
        n: u32,
        deadline: Deadline,
    ) -> Result<Vec<RecommendationWithEvents>> {
        let shard = self.metadata_view()?.user_shard(&self.tenant(), user_id)?;
        let request = ShardRequest::ListStoredRecommendations {
            shard,
            tenant: self.tenant(),
            user_id: user_id.clone(),
            since_ms,
            n,
        };
        match self.inner.router.call_leader(shard, &request, RetryPolicy::Read, deadline).await? {
            ShardResponse::StoredRecommendations(answers) => Ok(answers),
            _ => Err(unexpected_shard_response(shard)),
        }
    }

    /// Copies a visitor's stored answers to the account, which has the events that name them. Safe to repeat.
    pub(crate) async fn copy_stored_recommendations(&self, link: &MergeLink, deadline: Deadline) -> Result<()> {
        let Some(since_ms) = self.retention_horizon_ms() else { return Ok(()) };
        let found =
            self.read_stored_recommendations(&link.visitor, since_ms, MAX_STORED_RECOMMENDATIONS, deadline).await?;
        let answers = found.into_iter().rev().map(|followed| (link.account.clone(), followed.recommendation)).collect();
        let shard = self.metadata_view()?.user_shard(&self.tenant(), &link.account)?;
        self.store_recommendations((self.tenant(), shard), answers, deadline).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::recommendation_store::Impression;
    use docent_types::{ItemId, Keyspace};

    #[tokio::test]
    async fn answers_hold_their_room_in_the_outbox_until_they_are_written_and_no_shard_takes_it_all() {
        let items = vec![Impression { item_id: ItemId::new("i").unwrap(), position: 1, probability: None }; 100];
        let answer =
            StoredRecommendation { recommendation_id: "r".into(), timestamp_ms: 0, version: 1, scenario: None, items };
        let (outbox, to) = (RecommendationOutbox::default(), |index| {
            (TenantId::default(), ShardId { keyspace: Keyspace::Users, index })
        });
        let push = |shard| outbox.push(to(shard), UserId::new("u").unwrap(), answer.clone());
        assert_eq!([0, 1, 2, 3, 4].map(|shard| (0..1_000).filter(|_| push(shard)).count()), [250, 250, 250, 250, 0]);
        assert_eq!(outbox.take_batches().await[&to(0)].len(), 250);
        assert!(!push(0));
    }
}
