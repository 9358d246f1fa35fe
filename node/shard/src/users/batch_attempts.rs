//! Recognizes the events that an earlier attempt at the same batch has stored.
//!
//! An idempotency key covers a retry that brings a shard the same events. After a split, or when events are forwarded
//! from aliases, a retry is divided differently. The shard therefore remembers the log entries of each batch, and a
//! duplicate whose stored event came with an earlier attempt's entry is reported as accepted.

use crate::state::view::Transaction;
use crate::users::state_machine::UserShard;
use crate::writes::idempotency;
use docent_types::append::EventBatch;
use docent_types::command::{UserCommand, UserOutcome};
use docent_types::event::EventOutcome;
use docent_types::{Result, UserId};
use std::collections::{BTreeMap, BTreeSet};

/// The most log entries that are remembered for one batch. All replicas must use the same value.
const MAX_ENTRIES_PER_BATCH: usize = 64;

/// The events of a retry, and the log entries of the attempts before it.
pub(super) struct RetriedBatch {
    events: EventBatch,
    earlier_log_indexes: BTreeSet<u64>,
}

/// Remembers the entry at `log_index` if it belongs to a client's batch. Returns `None` unless it is a retry.
pub(super) fn record_attempt(
    tx: &mut Transaction<'_>,
    command: &UserCommand,
    ring_position: u64,
    log_index: u64,
) -> Result<Option<RetriedBatch>> {
    let UserCommand::AppendEvents { events, .. } = command.innermost() else { return Ok(None) };
    let Some(attempt) = events.attempt() else { return Ok(None) };
    let mut attempts_by_log_index = idempotency::stored_attempts(tx, attempt.batch_key)?;
    let earlier = attempts_by_log_index.iter().filter(|(_, id)| **id != attempt.id);
    let earlier_log_indexes: BTreeSet<u64> = earlier.map(|(log_index, _)| *log_index).collect();
    if attempts_by_log_index.len() < MAX_ENTRIES_PER_BATCH {
        attempts_by_log_index.insert(log_index, attempt.id);
        idempotency::store_attempts(tx, ring_position, attempt.batch_key, &attempts_by_log_index)?;
    }
    if earlier_log_indexes.is_empty() {
        return Ok(None);
    }
    Ok(Some(RetriedBatch { events: events.clone(), earlier_log_indexes }))
}

impl RetriedBatch {
    /// Changes the outcomes of the duplicates that the earlier attempts have stored.
    pub(super) fn accept_own_events(
        &self,
        shard: &UserShard,
        tx: &Transaction<'_>,
        outcome: &mut UserOutcome,
    ) -> Result<()> {
        let UserOutcome::Events(outcomes) = outcome else { return Ok(()) };
        let block = self.events.decode()?;
        // Only the first event with an id was stored. A second one is a duplicate in the batch itself.
        let mut first_offsets: BTreeMap<&UserId, BTreeMap<&str, usize>> = BTreeMap::new();
        for (offset, row) in self.events.records(&block).enumerate() {
            let (user_id, record) = row?;
            first_offsets.entry(user_id).or_default().entry(record.event_id).or_insert(offset);
        }
        for (user_id, mut offsets) in first_offsets {
            offsets.retain(|_, offset| outcomes.get(*offset) == Some(&EventOutcome::Duplicate));
            if offsets.is_empty() {
                continue;
            }
            shard.events(user_id).for_each_with_id(tx, offsets.keys().copied().collect(), |stored| {
                if self.earlier_log_indexes.contains(&stored.sequence.log_index)
                    && let Some(offset) = offsets.get(stored.event_id)
                {
                    outcomes[*offset] = EventOutcome::Accepted;
                }
                Ok(())
            })?;
        }
        Ok(())
    }
}
