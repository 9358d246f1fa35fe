//! Keeps the events of erased and opted-out users out of a shard's log, where they would stay until the next purge.
//!
//! The state machine makes the same checks, for the events that are proposed just before an erasure is applied.

use crate::internal_error;
use crate::replicas::local_replica::{LocalReplica, UserReplicaState};
use bytes::Bytes;
use docent_runtime::Deadline;
use docent_runtime::threads::block_in_place_if;
use docent_shard::layout::event_view::AppendView;
use docent_types::command::{UserCommand, UserOutcome};
use docent_types::event::{Event, EventOutcome};
use docent_types::{Result, codec};
use std::collections::BTreeMap;

/// The number of events whose users may be looked up on the serving thread.
const MAX_INLINE_EVENTS: usize = 64;

/// The events of one append that the leader rejects, by their index in the append.
#[derive(Default)]
pub(crate) struct RejectedEvents(BTreeMap<usize, EventOutcome>);

impl RejectedEvents {
    /// Finds the events to reject.
    ///
    /// # Errors
    /// `NotLeader` if there are any and this replica is not the leader, or an error of the store.
    pub(crate) async fn find(
        replica: &LocalReplica,
        users: &UserReplicaState,
        append: &AppendView<'_>,
        deadline: Deadline,
    ) -> Result<RejectedEvents> {
        let is_long = append.event_count() > MAX_INLINE_EVENTS;
        if block_in_place_if(is_long, || users.machine.rejected_events(&*replica.view()?, append))?.is_empty() {
            return Ok(RejectedEvents::default());
        }
        // A rejection is final, so it must not rest on a state that lacks an acknowledged opt-in.
        let read = replica.read_at_leader(deadline, |view| {
            block_in_place_if(is_long, || users.machine.rejected_events(view, append))
        });
        Ok(RejectedEvents(read.await?.0))
    }

    /// Like [`RejectedEvents::find`] if the command replaces events, as every write of order lines does.
    pub(crate) async fn find_in_replacement(
        replica: &LocalReplica,
        users: &UserReplicaState,
        command: &UserCommand,
        deadline: Deadline,
    ) -> Result<RejectedEvents> {
        let UserCommand::ReplaceEvents { events } = command.innermost() else { return Ok(RejectedEvents::default()) };
        let append = AppendView::new(events);
        RejectedEvents::find(replica, users, &append, deadline).await
    }

    /// Returns the encoded append without the rejected events.
    pub(crate) fn remove_from(&self, command: Bytes) -> Result<Bytes> {
        if self.0.is_empty() {
            return Ok(command);
        }
        let mut command: UserCommand = codec::decode("an append", &command)?;
        let events = events_of(&mut command)?;
        let kept = std::mem::take(events).into_iter().enumerate().filter(|(index, _)| !self.0.contains_key(index));
        *events = kept.map(|(_, event)| event).collect();
        Ok(codec::encode(&command))
    }

    /// Turns the outcome of the shortened append into that of the original one.
    pub(crate) fn insert_into(self, outcome: UserOutcome) -> UserOutcome {
        let mut applied = match outcome {
            UserOutcome::Events(applied) if !self.0.is_empty() => applied.into_iter(),
            other => return other,
        };
        let mut outcomes = Vec::with_capacity(applied.len() + self.0.len());
        for (index, rejection) in self.0 {
            outcomes.extend(applied.by_ref().take(index - outcomes.len()));
            outcomes.push(rejection);
        }
        outcomes.extend(applied);
        UserOutcome::Events(outcomes)
    }
}

fn events_of(command: &mut UserCommand) -> Result<&mut Vec<Event>> {
    match command {
        UserCommand::Append { events, .. } | UserCommand::ReplaceEvents { events } => Ok(events),
        UserCommand::Idempotent { command, .. } | UserCommand::Forwarded { command, .. } => events_of(command),
        _ => Err(internal_error("events were rejected in a command that is not an append")),
    }
}
