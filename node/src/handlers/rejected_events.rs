//! Keeps the events of erased and opted-out users out of a shard's log, where they would stay until the next purge.
//!
//! The state machine makes the same checks, for the events that are proposed just before an erasure is applied.

use crate::internal_error;
use crate::replicas::local_replica::{LocalReplica, UserReplicaState};
use docent_runtime::Deadline;
use docent_runtime::threads::block_in_place_if;
use docent_types::Result;
use docent_types::append::EventBatch;
use docent_types::command::{UserCommand, UserOutcome};
use docent_types::event::EventOutcome;
use docent_types::order::{Order, OrderOutcome};
use std::collections::BTreeMap;

/// The number of events whose users may be looked up on the serving thread.
const MAX_INLINE_EVENTS: usize = 64;

/// The events of one append that the leader rejects, by their index in the append.
#[derive(Default)]
pub struct RejectedEvents(pub BTreeMap<usize, EventOutcome>);

impl RejectedEvents {
    /// Finds the events to reject. A command that appends none has none.
    ///
    /// # Errors
    /// `NotLeader` if there are any and this replica is not the leader, or an error of the store.
    pub(crate) async fn find(
        replica: &LocalReplica,
        users: &UserReplicaState,
        command: &UserCommand,
        deadline: Deadline,
    ) -> Result<RejectedEvents> {
        let event_count = appended_event_count(command);
        let is_long = event_count > MAX_INLINE_EVENTS;
        if event_count == 0
            || block_in_place_if(is_long, || users.machine.rejected_events(&*replica.view()?, command))?.is_empty()
        {
            return Ok(RejectedEvents::default());
        }
        // A rejection is final, so it must not rest on a state that lacks an acknowledged opt-in.
        let read = replica.read_at_leader(deadline, |view| {
            block_in_place_if(is_long, || users.machine.rejected_events(view, command))
        });
        Ok(RejectedEvents(read.await?.0))
    }

    /// Removes the rejected events from the append in which they were found.
    pub fn remove_from(&self, command: &mut UserCommand) -> Result<()> {
        if self.0.is_empty() {
            return Ok(());
        }
        match command {
            UserCommand::AppendEvents { events: batch, .. } => {
                *batch = block_in_place_if(batch.event_count() > MAX_INLINE_EVENTS, || {
                    batch.to_events().map(|events| EventBatch::new(&self.without_rejected(events)))
                })?;
            }
            UserCommand::Append { events, .. }
            | UserCommand::ReplaceEvents { events }
            | UserCommand::ImportEvents { events } => *events = self.without_rejected(std::mem::take(events)),
            UserCommand::WriteOrders(orders) => *orders = self.without_rejected(std::mem::take(orders)),
            UserCommand::Idempotent { idempotency_key, command, .. } => {
                *idempotency_key = self.key_of_remainder(*idempotency_key);
                self.remove_from(command)?;
            }
            UserCommand::Forwarded { command, .. } | UserCommand::IfRevision { command, .. } => {
                self.remove_from(command)?;
            }
            _ => return Err(internal_error("events were rejected in a command that is not an append")),
        }
        Ok(())
    }

    fn without_rejected<T>(&self, events: Vec<T>) -> Vec<T> {
        let kept = events.into_iter().enumerate().filter(|(index, _)| !self.0.contains_key(index));
        kept.map(|(_, event)| event).collect()
    }

    /// Returns the idempotency key of the shortened append. A retry can lose other events than the first attempt did,
    /// and must then not get that attempt's outcomes, which belong to other positions.
    fn key_of_remainder(&self, key: u64) -> u64 {
        let mut hasher = blake3::Hasher::new();
        hasher.update(&key.to_le_bytes());
        for index in self.0.keys() {
            hasher.update(&(*index as u64).to_le_bytes());
        }
        let mut bytes = [0; 8];
        hasher.finalize_xof().fill(&mut bytes);
        u64::from_le_bytes(bytes)
    }

    /// Turns the outcome of the shortened append into that of the original one.
    /// `orders` is the result of [`Self::orders_in`].
    pub(crate) fn insert_into(self, outcome: UserOutcome, orders: &[Order]) -> UserOutcome {
        match outcome {
            outcome if self.0.is_empty() => outcome,
            UserOutcome::Events(applied) => UserOutcome::Events(self.interleave(applied, |_, rejection| rejection)),
            UserOutcome::Orders(applied) => UserOutcome::Orders(
                self.interleave(applied, |place, reason| OrderOutcome::refused(&orders[place], reason)),
            ),
            other => other,
        }
    }

    /// Returns the rejected readings of the command in which they were found, if it writes orders.
    pub(crate) fn orders_in(&self, command: &UserCommand) -> Vec<Order> {
        let UserCommand::WriteOrders(orders) = command.innermost() else { return Vec::new() };
        self.0.keys().filter_map(|&index| orders.get(index)).cloned().collect()
    }

    fn interleave<T>(self, applied: Vec<T>, reject: impl Fn(usize, EventOutcome) -> T) -> Vec<T> {
        let mut applied = applied.into_iter();
        let mut outcomes = Vec::with_capacity(applied.len() + self.0.len());
        for (place, (index, rejection)) in self.0.into_iter().enumerate() {
            outcomes.extend(applied.by_ref().take(index - outcomes.len()));
            outcomes.push(reject(place, rejection));
        }
        outcomes.extend(applied);
        outcomes
    }
}

fn appended_event_count(command: &UserCommand) -> usize {
    match command.innermost() {
        UserCommand::AppendEvents { events, .. } => events.event_count(),
        UserCommand::WriteOrders(orders) => orders.len(),
        UserCommand::Append { events, .. }
        | UserCommand::ReplaceEvents { events }
        | UserCommand::ImportEvents { events } => events.len(),
        _ => 0,
    }
}
