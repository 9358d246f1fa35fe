//! A state machine that remembers every payload in order, and can lose what it did not flush.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, PoisonError};

use bytes::Bytes;
use docent_raft::{AppliedState, CommittedCommand, SnapshotSource, StateMachine, StateMachineError};
use tokio::sync::watch;

#[derive(Debug, Clone, Default)]
struct RecordedState {
    applied: AppliedState,
    payloads: Vec<Bytes>,
}

/// Answers each payload with `"<position in the list>:<payload>"`.
#[derive(Debug, Default)]
pub(crate) struct RecordingStateMachine {
    live: Mutex<RecordedState>,
    durable: Mutex<RecordedState>,
    /// While set, `flush` does nothing.
    pub(crate) never_flush: AtomicBool,
    /// While set, `apply` fails.
    pub(crate) fail: AtomicBool,
    /// Calls of `install`.
    pub(crate) installs: AtomicU64,
    /// Whether a snapshot is being read, and whether that waits.
    begun: watch::Sender<bool>,
    held: Arc<(Mutex<bool>, Condvar)>,
}

impl RecordingStateMachine {
    pub(crate) fn payloads(&self) -> Vec<Bytes> {
        self.live.lock().unwrap_or_else(PoisonError::into_inner).payloads.clone()
    }

    /// While held, the reading of snapshots begins and waits.
    pub(crate) fn hold_snapshots(&self, hold: bool) {
        *self.held.0.lock().unwrap() = hold;
        self.held.1.notify_all();
    }

    pub(crate) async fn wait_snapshot_begun(&self) {
        self.begun.subscribe().wait_for(|begun| *begun).await.unwrap();
    }

    /// Simulates a power loss by reverting to the last flushed state.
    pub(crate) fn lose_power(&self) {
        *self.live.lock().unwrap() = self.durable.lock().unwrap().clone();
    }
}

impl StateMachine for RecordingStateMachine {
    fn applied_state(&self) -> Result<AppliedState, StateMachineError> {
        Ok(self.live.lock().unwrap().applied.clone())
    }

    fn apply(&self, batch: Vec<CommittedCommand>, applied: AppliedState) -> Result<Vec<Bytes>, StateMachineError> {
        if self.fail.load(Ordering::SeqCst) {
            return Err(StateMachineError::storage("told to fail"));
        }
        let mut state = self.live.lock().unwrap();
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

    fn snapshot(&self) -> Result<Box<dyn SnapshotSource>, StateMachineError> {
        let (begun, held) = (self.begun.clone(), Arc::clone(&self.held));
        Ok(Box::new(RecordedSnapshot { state: self.live.lock().unwrap().clone(), next: 0, begun, held }))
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
        *self.durable.lock().unwrap() = state.clone();
        *self.live.lock().unwrap() = state;
        Ok(())
    }

    fn flushed_index(&self) -> Result<Option<u64>, StateMachineError> {
        Ok(self.durable.lock().unwrap().applied.last_entry.map(|mark| mark.index))
    }

    fn flush(&self) -> Result<(), StateMachineError> {
        if !self.never_flush.load(Ordering::SeqCst) {
            *self.durable.lock().unwrap() = self.live.lock().unwrap().clone();
        }
        Ok(())
    }
}

struct RecordedSnapshot {
    state: RecordedState,
    next: usize,
    begun: watch::Sender<bool>,
    held: Arc<(Mutex<bool>, Condvar)>,
}

impl SnapshotSource for RecordedSnapshot {
    fn applied_state(&self) -> &AppliedState {
        &self.state.applied
    }

    fn next_chunk(&mut self, bytes_max: usize) -> Result<Option<Bytes>, StateMachineError> {
        self.begun.send_replace(true);
        drop(self.held.1.wait_while(self.held.0.lock().unwrap(), |held| *held).unwrap());
        let mut chunk = Vec::new();
        while let Some(payload) = self.state.payloads.get(self.next) {
            chunk.extend_from_slice(&(payload.len() as u32).to_le_bytes());
            chunk.extend_from_slice(payload);
            self.next += 1;
            if chunk.len() >= bytes_max {
                break;
            }
        }
        Ok(if chunk.is_empty() { None } else { Some(chunk.into()) })
    }
}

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
