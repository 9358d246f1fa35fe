//! The gateway's side of the recommendation store. An answer never waits for it: records are queued, written in
//! batches, and dropped and counted if the shards cannot keep up.

use crate::batch;
use crate::gateway::Gateway;
use crate::route::Repeat;
use crate::users::unfitting;
use docent_proto::internal::shard::{Request, Response};
use docent_runtime::Deadline;
use docent_types::command::UserCommand;
use docent_types::limits::STORED_ANSWERS_MAX;
use docent_types::merge::MergeLink;
use docent_types::served::{Followed, Served};
use docent_types::{Error, Kind, Result, ShardId, TenantId, UserId};
use futures::{StreamExt, stream};
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::Notify;

/// Items of the answers that are queued or being written: about 30 MB with the longest ids.
const HELD_ITEMS_MAX: usize = 100_000;
/// The part of that which one shard may take, so that a shard without a leader leaves room for the others.
const SHARD_ITEMS_MAX: usize = HELD_ITEMS_MAX / 4;
/// Time for a batch to fill. It limits a node to ten batches a second for each shard.
const LINGER: Duration = Duration::from_millis(100);
/// Answers of a history, unless the request gives a number.
const HISTORY_DEFAULT: u32 = 20;

type Destination = (TenantId, ShardId);
type Batch = Vec<(UserId, Served)>;

/// The bounded queue of answers on their way to their users' shards.
#[derive(Default)]
pub(crate) struct Outbox {
    held: Mutex<Held>,
    filled: Notify,
}

#[derive(Default)]
struct Held {
    queued: BTreeMap<Destination, Batch>,
    /// Includes the items of batches that are being written.
    items: BTreeMap<Destination, usize>,
}

impl Outbox {
    fn held(&self) -> MutexGuard<'_, Held> {
        self.held.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues an answer that has items; `false` if there is no room.
    pub(crate) fn push(&self, to: Destination, user_id: UserId, answer: Served) -> bool {
        let mut held = self.held();
        let room = HELD_ITEMS_MAX - held.items.values().sum::<usize>();
        let items = held.items.entry(to.clone()).or_default();
        if answer.items.len() > room.min(SHARD_ITEMS_MAX - *items) {
            return false;
        }
        *items += answer.items.len();
        held.queued.entry(to).or_default().push((user_id, answer));
        self.filled.notify_one();
        true
    }

    async fn take(&self) -> BTreeMap<Destination, Batch> {
        self.filled.notified().await;
        tokio::time::sleep(LINGER).await; // lets the batches fill
        std::mem::take(&mut self.held().queued)
    }
}

pub(crate) fn count_dropped(reason: &'static str, answers: u64) {
    metrics::counter!("docent_recommendations_dropped_total", "reason" => reason).increment(answers);
}

pub(crate) fn store_is_off() -> Error {
    let advice = "add [recommendations] with keep_days to the schema";
    Error::new(Kind::Conflict, format!("the recommendation store is off; {advice}"))
}

impl Gateway {
    /// Writes queued answers for the life of the node. Batches overlap, so a shard without a leader delays no other.
    pub async fn write_answers(self) -> Result<()> {
        let batches = stream::repeat(()).then(|()| self.shared.outbox.take()).flat_map(stream::iter);
        batches.for_each_concurrent(None, |(to, answers)| self.deliver(to, answers)).await;
        Ok(())
    }

    async fn deliver(&self, to: Destination, answers: Batch) {
        let count = answers.len() as u64;
        let items: usize = answers.iter().map(|(_, answer)| answer.items.len()).sum();
        match self.store_answers(to.clone(), answers, self.write_deadline()).await {
            Ok(()) => metrics::counter!("docent_recommendations_written_total").increment(count),
            Err(error) => {
                tracing::debug!(%error, "answers were not stored");
                count_dropped("write_failed", count);
            }
        }
        self.shared.outbox.held().items.entry(to).and_modify(|held| *held -= items);
    }

    async fn store_answers(&self, (tenant, shard): Destination, answers: Batch, deadline: Deadline) -> Result<()> {
        let schema = self.known_schema().revision;
        for answers in batch::split(answers) {
            let command = UserCommand::StoreAnswers { tenant: tenant.clone(), answers, schema };
            let request = Request::WriteUsers { shard, command };
            self.shared.route.leader(shard, &request, Repeat::Deduplicated, deadline).await?;
        }
        Ok(())
    }

    /// A user's newest stored answers with the events that followed. Follows merges; an unknown user has none.
    ///
    /// # Errors
    /// `Invalid` unless `n` is 1 to 100; `Conflict` if the store is off; the shard's.
    pub async fn recommendation_history(&self, user_id: UserId, n: Option<u32>) -> Result<Vec<Followed>> {
        let work = async {
            let n @ 1..=STORED_ANSWERS_MAX = n.unwrap_or(HISTORY_DEFAULT) else {
                return Err(Error::invalid("n", format!("n must be 1 to {STORED_ANSWERS_MAX}")));
            };
            let (since_ms, deadline) = (self.horizon_ms().ok_or_else(store_is_off)?, self.deadline(0));
            // The answers are read first. In the other order, a merge between the two reads would hide them.
            let answers = self.read_answers(&user_id, since_ms, n, deadline).await?;
            if answers.is_empty()
                && let Some(account) = self.read_user(&user_id, deadline).await?.and_then(|user| user.merged_into)
            {
                return self.read_answers(&account, since_ms, n, deadline).await;
            }
            Ok(answers)
        };
        self.admit("recommendation_history", work).await
    }

    /// The time before which answers have expired; `None` if the store is off.
    pub(crate) fn horizon_ms(&self) -> Option<i64> {
        Some(self.known_schema().recommendations.as_ref()?.horizon_ms(self.shared.clock.now_ms()))
    }

    async fn read_answers(&self, user_id: &UserId, since_ms: i64, n: u32, deadline: Deadline) -> Result<Vec<Followed>> {
        let shard = self.view()?.user_shard(&self.tenant(), user_id)?;
        let request = Request::Served { shard, tenant: self.tenant(), user_id: user_id.clone(), since_ms, n };
        match self.shared.route.leader(shard, &request, Repeat::Read, deadline).await? {
            Response::Served(answers) => Ok(answers),
            _ => Err(unfitting(shard)),
        }
    }

    /// Copies a visitor's stored answers to the account, which has the events that name them. Safe to repeat.
    pub(crate) async fn copy_answers(&self, link: &MergeLink, deadline: Deadline) -> Result<()> {
        let Some(since_ms) = self.horizon_ms() else { return Ok(()) };
        let found = self.read_answers(&link.visitor, since_ms, STORED_ANSWERS_MAX, deadline).await?;
        let answers = found.into_iter().rev().map(|followed| (link.account.clone(), followed.answer)).collect();
        let shard = self.view()?.user_shard(&self.tenant(), &link.account)?;
        self.store_answers((self.tenant(), shard), answers, deadline).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::served::Impression;
    use docent_types::{ItemId, Keyspace};

    #[tokio::test]
    async fn answers_hold_their_room_in_the_outbox_until_they_are_written_and_no_shard_takes_it_all() {
        let items = vec![Impression { item_id: ItemId::new("i").unwrap(), position: 1, probability: None }; 100];
        let answer = Served { recommendation_id: "r".into(), timestamp_ms: 0, version: 1, scenario: None, items };
        let (outbox, to) =
            (Outbox::default(), |index| (TenantId::default(), ShardId { keyspace: Keyspace::Users, index }));
        let push = |shard| outbox.push(to(shard), UserId::new("u").unwrap(), answer.clone());
        assert_eq!([0, 1, 2, 3, 4].map(|shard| (0..1_000).filter(|_| push(shard)).count()), [250, 250, 250, 250, 0]);
        assert_eq!(outbox.take().await[&to(0)].len(), 250);
        assert!(!push(0));
    }
}
