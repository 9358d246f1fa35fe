//! Tracks open sessions and finished epochs.
use super::session::{JobScratchState, SessionHandle, TrainingSession};
use crate::{
    TrainError,
    message::{OpenSessionRequest, SessionKey},
};
use std::{collections::BTreeMap, sync::Arc};

/// Jobs whose newest epoch is remembered, open or not.
const MAX_FENCES: usize = 1024;

/// The sessions that follow one another under one key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SessionStage {
    ProvisionalCount,
    Count,
    Run,
}

impl SessionStage {
    pub(super) fn from_request(open: &OpenSessionRequest) -> SessionStage {
        match (open.is_count_only, open.algorithm.is_provisional) {
            (true, true) => SessionStage::ProvisionalCount,
            (true, false) => SessionStage::Count,
            (false, _) => SessionStage::Run,
        }
    }
}

pub(super) struct SessionRegistry {
    sessions_max: usize,
    /// Oldest first.
    sessions: Vec<(SessionKey, SessionHandle)>,
    /// Per job, the newest (epoch, run) seen.
    fences: BTreeMap<u64, (u64, u8)>,
}

impl SessionRegistry {
    pub(super) fn new(sessions_max: usize) -> Self {
        Self { sessions_max: sessions_max.max(1), sessions: Vec::new(), fences: BTreeMap::new() }
    }

    /// Opens a session, or finds it open; ends the job's older ones, and those of an earlier stage.
    pub(super) fn open(
        &mut self,
        key: SessionKey,
        stage: SessionStage,
        make: impl FnOnce(Arc<JobScratchState>) -> Result<SessionHandle, TrainError>,
    ) -> Result<(), TrainError> {
        self.check_fence(key)?;
        self.fences.insert(key.job, (key.job_epoch, key.run));
        if self.fences.len() > MAX_FENCES {
            self.fences.pop_first();
        }
        // A late copy of the request to count must not end the run that came after it.
        let is_open = |(open, SessionHandle { session, .. }): &(SessionKey, SessionHandle)| {
            *open == key && SessionStage::from_request(&session.request) >= stage
        };
        if self.sessions.iter().any(is_open) {
            return Ok(());
        }
        // What earlier runs of the attempt left for this one.
        let same = self.sessions.iter().find(|(open, _)| (open.job, open.job_epoch) == (key.job, key.job_epoch));
        let shelf = same.map(|(_, SessionHandle { session, .. })| session.job_state.clone()).unwrap_or_default();
        let opened = make(shelf)?;
        self.stop_sessions(|open| open.job == key.job);
        while self.sessions.len() >= self.sessions_max {
            let (oldest, SessionHandle { session, .. }) = self.sessions.remove(0);
            tracing::warn!(job = oldest.job, "a training session is ended to make room for another");
            session.stop();
        }
        self.sessions.push((key, opened));
        Ok(())
    }

    pub(super) fn get(&self, key: SessionKey) -> Result<Arc<TrainingSession>, TrainError> {
        self.check_fence(key)?;
        let session = self.sessions.iter().find(|(open, _)| *open == key);
        session.map(|(_, SessionHandle { session, .. })| session.clone()).ok_or(TrainError::NotOpen { job: key.job })
    }

    /// Ends the job's sessions up to `key`; a zombie's close leaves newer ones alone.
    pub(super) fn close(&mut self, key: SessionKey) {
        self.stop_sessions(|open| open.job == key.job && *open <= key);
    }

    fn stop_sessions(&mut self, is_over: impl Fn(&SessionKey) -> bool) {
        self.sessions.retain(|(open, SessionHandle { session, .. })| {
            let is_over = is_over(open);
            if is_over {
                session.stop();
            }
            !is_over
        });
    }

    fn check_fence(&self, key: SessionKey) -> Result<(), TrainError> {
        match self.fences.get(&key.job) {
            Some(&(epoch, run)) if (epoch, run) > (key.job_epoch, key.run) => {
                Err(TrainError::Stale { job: key.job, epoch, run })
            }
            _ => Ok(()),
        }
    }
}
