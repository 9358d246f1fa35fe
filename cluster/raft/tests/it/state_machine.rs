//! A state machine that records every payload in order, and can simulate losing its unflushed state.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use docent_raft::{AppliedState, CommittedCommand, SnapshotSource, StateChanges, StateMachine, StateMachineError};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::latch::Latch;

#[derive(Debug, Clone, Default)]
struct RecordedState {
    applied: AppliedState,
    payloads: Vec<Bytes>,
}

/// Responds to each payload with `"<its index among all payloads>:<payload>"`.
#[derive(Debug, Default)]
pub(crate) struct RecordingStateMachine {
    live: Mutex<RecordedState>,
    durable: Mutex<RecordedState>,
    /// While set, `flush` does nothing.
    pub(crate) never_flush: AtomicBool,
    /// While set, `apply` fails.
    pub(crate) fail: AtomicBool,
    pub(crate) can_followers_lag: AtomicBool,
    pub(crate) can_sleep: AtomicBool,
    /// The number of snapshots installed.
    pub(crate) installs: AtomicU64,
    /// What [`StateMachine::changes`] reports as overwritten or deleted.
    pub(crate) replaced_bytes: AtomicU64,
    /// Becomes true when the first chunk of a snapshot is requested.
    snapshot_started: watch::Sender<bool>,
    snapshot_latch: Latch,
}

impl RecordingStateMachine {
    pub(crate) fn payloads(&self) -> Vec<Bytes> {
        self.live.lock().payloads.clone()
    }

    /// Blocks the reading of snapshot chunks while `should_hold` is true.
    pub(crate) fn hold_snapshots(&self, should_hold: bool) {
        self.snapshot_latch.set_closed(should_hold);
    }

    pub(crate) async fn wait_for_snapshot_start(&self) {
        self.snapshot_started.subscribe().wait_for(|is_started| *is_started).await.unwrap();
    }

    /// Simulates a power loss by reverting to the last flushed state.
    pub(crate) fn lose_power(&self) {
        *self.live.lock() = self.durable.lock().clone();
    }
}

impl StateMachine for RecordingStateMachine {
    fn applied_state(&self) -> Result<AppliedState, StateMachineError> {
        Ok(self.live.lock().applied.clone())
    }

    fn apply(&self, batch: Vec<CommittedCommand>, applied: AppliedState) -> Result<Vec<Bytes>, StateMachineError> {
        if self.fail.load(Ordering::SeqCst) {
            return Err(StateMachineError::storage("injected failure"));
        }
        let mut state = self.live.lock();
        let mut responses = Vec::new();
        for command in batch {
            responses.push(match command.payload {
                Some(payload) => {
                    let response = format!("{}:{}", state.payloads.len(), String::from_utf8_lossy(&payload));
                    state.payloads.push(payload);
                    response.into()
                }
                None => Bytes::new(),
            });
        }
        state.applied = applied;
        Ok(responses)
    }

    fn changes(&self) -> StateChanges {
        StateChanges { written_bytes: 0, replaced_bytes: self.replaced_bytes.load(Ordering::SeqCst) }
    }

    fn snapshot(&self) -> Result<Box<dyn SnapshotSource>, StateMachineError> {
        Ok(Box::new(RecordedSnapshot {
            state: self.live.lock().clone(),
            next: 0,
            started: self.snapshot_started.clone(),
            latch: self.snapshot_latch.clone(),
        }))
    }

    fn install_snapshot(
        &self,
        applied: AppliedState,
        chunks: Box<dyn Iterator<Item = Result<Bytes, StateMachineError>> + Send>,
    ) -> Result<(), StateMachineError> {
        let mut payloads = Vec::new();
        for chunk in chunks {
            payloads.extend(split(&chunk?)?);
        }
        self.installs.fetch_add(1, Ordering::SeqCst);
        let state = RecordedState { applied, payloads };
        *self.durable.lock() = state.clone();
        *self.live.lock() = state;
        Ok(())
    }

    fn can_followers_lag(&self) -> bool {
        self.can_followers_lag.load(Ordering::SeqCst)
    }

    fn can_sleep(&self) -> bool {
        self.can_sleep.load(Ordering::SeqCst)
    }

    fn flushed_index(&self) -> Result<Option<u64>, StateMachineError> {
        Ok(self.durable.lock().applied.last_entry.map(|entry| entry.index))
    }

    fn flush(&self) -> Result<(), StateMachineError> {
        if !self.never_flush.load(Ordering::SeqCst) {
            *self.durable.lock() = self.live.lock().clone();
        }
        Ok(())
    }
}

struct RecordedSnapshot {
    state: RecordedState,
    next: usize,
    started: watch::Sender<bool>,
    latch: Latch,
}

impl SnapshotSource for RecordedSnapshot {
    fn applied_state(&self) -> &AppliedState {
        &self.state.applied
    }

    fn next_chunk(&mut self, max_bytes: usize) -> Result<Option<Bytes>, StateMachineError> {
        self.started.send_replace(true);
        self.latch.wait_until_open();
        let mut chunk = Vec::new();
        while let Some(payload) = self.state.payloads.get(self.next) {
            chunk.extend_from_slice(&(payload.len() as u32).to_le_bytes());
            chunk.extend_from_slice(payload);
            self.next += 1;
            if chunk.len() >= max_bytes {
                break;
            }
        }
        Ok(if chunk.is_empty() { None } else { Some(chunk.into()) })
    }

    fn should_compress(&self) -> bool {
        true
    }
}

/// Splits a snapshot chunk into its length-prefixed payloads.
fn split(mut chunk: &[u8]) -> Result<Vec<Bytes>, StateMachineError> {
    let mut payloads = Vec::new();
    while let Some((length, rest)) = chunk.split_first_chunk::<4>() {
        let length = u32::from_le_bytes(*length) as usize;
        let payload = rest.get(..length).ok_or_else(|| StateMachineError::corrupt("short payload"))?;
        payloads.push(Bytes::copy_from_slice(payload));
        chunk = &rest[length..];
    }
    Ok(payloads)
}

pub(crate) fn recorder() -> Arc<RecordingStateMachine> {
    Arc::new(RecordingStateMachine::default())
}
