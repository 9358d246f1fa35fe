//! Sends one Raft proposal of events to a user shard.

use super::{EventIngester, legacy};
use crate::data::write_queue::{self, event_outcomes};
use crate::id_generator::scramble;
use crate::routing::router::RetryPolicy;
use docent_placement::hash::fingerprint;
use docent_proto::internal::shard::{ShardRequest, ShardResponse};
use docent_runtime::Deadline;
use docent_types::append::AppendPolicy;
use docent_types::command::UserCommand;
use docent_types::event::{Event, EventOutcome};
use docent_types::merge::MergeLink;
use docent_types::upgrade::Feature;
use docent_types::write_timing::late_write_error;
use docent_types::{LogPosition, Result, ShardId};

/// Events that fit into one log entry of a shard.
#[derive(Clone, Copy)]
pub(super) struct EventProposal<'a> {
    pub(super) shard: ShardId,
    pub(super) events: &'a [Event],
    pub(super) policy: AppendPolicy,
    /// Empty unless the events are forwarded from aliases.
    pub(super) links: &'a [MergeLink],
    /// The idempotency key that a client's retry would get too.
    pub(super) retry_key: Option<u64>,
    pub(super) deadline: Deadline,
}

/// What a shard has decided on a proposal.
pub(super) struct ProposalOutcomes {
    pub(super) position: LogPosition,
    /// One for each event.
    pub(super) outcomes: Vec<EventOutcome>,
    /// Returns true for an event that must be sent again in spite of its outcome.
    pub(super) is_provisional: fn(&Event, &EventOutcome) -> bool,
}

/// Returns the idempotency key of a proposal of the client's batch with `batch_key`. It is the same on every node, and
/// differs if the retry has other events for the shard, whose outcomes would not match the remembered ones.
pub(super) fn retry_key(batch_key: u64, events: &[Event]) -> u64 {
    let mut key = batch_key;
    for events_of_user in events.chunk_by(|a, b| a.user_id == b.user_id) {
        key = scramble(key ^ fingerprint(events_of_user[0].user_id.as_str()));
        for event in events_of_user {
            key = scramble(key ^ fingerprint(event.event_id.as_str()));
        }
    }
    key
}

impl EventIngester<'_> {
    /// Proposes events under their own user ids.
    pub(super) async fn propose_direct(
        self,
        proposal: EventProposal<'_>,
        is_first_round: bool,
    ) -> Result<ProposalOutcomes> {
        let EventProposal { shard, events, policy, deadline, .. } = proposal;
        let is_legacy = !self.gateway.newest_metadata().supports(Feature::EventBlocks);
        let mut is_provisional: fn(&Event, &EventOutcome) -> bool = |_, _| false;

        let can_share_entry = policy == AppendPolicy::Keep && proposal.retry_key.is_none();
        let (position, outcomes) = if is_first_round && can_share_entry && !self.may_be_postdated(events) {
            if is_legacy {
                is_provisional = legacy::needs_own_append;
            }
            write_queue::append(self.gateway, shard, events, self.can_defer, deadline).await?
        } else if is_first_round
            && is_legacy
            && let Some(command) = legacy::source_append(events, policy)
        {
            is_provisional = |_, outcome| legacy::may_replace(outcome);
            event_outcomes(shard, events, self.write_command(proposal, command).await?)?
        } else {
            Box::pin(self.propose_alone(proposal)).await?
        };
        Ok(ProposalOutcomes { position, outcomes, is_provisional })
    }

    async fn propose_alone(self, proposal: EventProposal<'_>) -> Result<(LogPosition, Vec<EventOutcome>)> {
        let EventProposal { shard, events, .. } = proposal;
        let result = self.propose(proposal).await.map(|response| event_outcomes(shard, events, response));
        // Under the client's key, the shard would give such a response to every retry.
        let is_remembered_failure = match &result {
            Ok(outcomes) => outcomes.is_err(),
            Err(error) => *error == late_write_error(),
        };
        if is_remembered_failure && proposal.retry_key.is_some() {
            return event_outcomes(shard, events, self.propose(EventProposal { retry_key: None, ..proposal }).await?);
        }
        result?
    }

    /// Writes a proposal as a log entry of its own.
    pub(super) async fn propose(self, proposal: EventProposal<'_>) -> Result<ShardResponse> {
        let command = self.gateway.newest_metadata().append_command(proposal.events, proposal.policy);
        self.write_command(proposal, command).await
    }

    /// It is safe to retry, because shards deduplicate events by id, and replacements by their idempotency key.
    async fn write_command(self, proposal: EventProposal<'_>, mut command: UserCommand) -> Result<ShardResponse> {
        let EventProposal { shard, events, policy, links, retry_key, deadline } = proposal;
        if let UserCommand::AppendEvents { events, .. } = &mut command {
            events.set_attempt(self.attempt);
        }
        if !links.is_empty() {
            command = UserCommand::Forwarded { links: links.to_vec(), command: Box::new(command) };
        }
        let is_replacement = policy == AppendPolicy::Replace;
        let needs_timing = (is_replacement && events.iter().any(Event::is_line_state)) || self.may_be_postdated(events);
        if is_replacement || needs_timing || self.attempt.is_some() {
            command = UserCommand::Idempotent {
                idempotency_key: retry_key.unwrap_or_else(|| self.gateway.id_generator().next_u64()),
                command: Box::new(command),
                timing: needs_timing.then(|| self.gateway.write_timing()),
            };
        }
        let request = ShardRequest::WriteUsers { shard, command };
        self.gateway.router().call_leader(shard, &request, RetryPolicy::Deduplicated, deadline).await
    }

    /// An event without a time has got that of its receipt, which after a pause may be later than an erasure that the
    /// client asked for afterwards. Only such appends pay for the shard's check.
    fn may_be_postdated(self, events: &[Event]) -> bool {
        self.gateway.request_timing().is_late() && events.iter().any(|event| event.origin.is_dated_on_arrival)
    }
}
