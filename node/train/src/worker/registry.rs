//! Tracks a worker's open sessions, and fences off requests from older attempts and runs.
use super::session::{JobScratchState, SessionHandle, TrainingSession};
use crate::{
    TrainError,
    message::{OpenSessionRequest, SessionKey},
};
use std::{collections::BTreeMap, sync::Arc};

/// The number of jobs whose newest epoch is remembered, whether or not they are still open.
const MAX_FENCES: usize = 1024;

/// Distinguishes the sessions that replace one another under the same key, in the order in which they are opened.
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

/// The job that was aborted last.
struct AbortedJob {
    job: u64,
    /// Later restarts have fewer users, and may run.
    restart: u8,
    reason: TrainError,
}

pub(super) struct SessionRegistry {
    sessions_max: usize,
    /// Oldest first.
    sessions: Vec<(SessionKey, SessionHandle)>,
    /// Per job, the newest key seen.
    fences: BTreeMap<u64, SessionKey>,
    aborted: Option<AbortedJob>,
}

impl SessionRegistry {
    pub(super) fn new(sessions_max: usize) -> Self {
        Self { sessions_max: sessions_max.max(1), sessions: Vec::new(), fences: BTreeMap::new(), aborted: None }
    }

    /// Opens a session unless it is already open. Closes the job's other sessions.
    pub(super) fn open(
        &mut self,
        key: SessionKey,
        stage: SessionStage,
        create_session: impl FnOnce(Arc<JobScratchState>) -> Result<SessionHandle, TrainError>,
    ) -> Result<(), TrainError> {
        self.check_fence(key)?;
        // Collections take turns, so the job that starts may have the lowest id.
        if self.fences.len() >= MAX_FENCES && !self.fences.contains_key(&key.job) {
            self.fences.pop_first();
        }
        self.fences.insert(key.job, key);
        // A delayed duplicate of a counting request must not close the run that followed it.
        let is_open = self
            .sessions
            .iter()
            .any(|(open_key, handle)| *open_key == key && SessionStage::from_request(&handle.session.request) >= stage);
        if is_open {
            return Ok(());
        }

        // The runs of one attempt share their job state, unless a restart has changed the users.
        let previous_run = self.sessions.iter().find(|(open_key, _)| SessionKey { run: key.run, ..*open_key } == key);
        let job_state = previous_run.map(|(_, handle)| handle.session.job_state.clone()).unwrap_or_default();
        let opened = create_session(job_state)?;
        self.stop_sessions(|open_key| open_key.job == key.job);
        while self.sessions.len() >= self.sessions_max {
            let (oldest, SessionHandle { session, .. }) = self.sessions.remove(0);
            tracing::warn!(job = oldest.job, "the limit of training sessions is reached; closing one to open another");
            session.stop();
        }
        self.sessions.push((key, opened));
        Ok(())
    }

    pub(super) fn get(&self, key: SessionKey) -> Result<Arc<TrainingSession>, TrainError> {
        self.check_fence(key)?;
        let session = self.sessions.iter().find(|(open_key, _)| *open_key == key);
        session.map(|(_, SessionHandle { session, .. })| session.clone()).ok_or(TrainError::NotOpen { job: key.job })
    }

    /// Closes the job's sessions up to and including `key`, so a superseded driver cannot close newer ones.
    pub(super) fn close(&mut self, key: SessionKey) {
        self.stop_sessions(|open_key| open_key.job == key.job && *open_key <= key);
    }

    /// Closes the sessions of finished jobs, which are still open if their driver died or could not reach this worker.
    pub(super) fn close_finished(&mut self, is_running: impl Fn(u64) -> bool) {
        self.stop_sessions(|open_key| !is_running(open_key.job));
    }

    /// Closes all of the job's sessions, and rejects its further requests with `reason` until it restarts.
    pub(super) fn abort(&mut self, job: u64, reason: TrainError) {
        let restart = self.fences.get(&job).map_or(0, |newest| newest.restart);
        self.aborted = Some(AbortedJob { job, restart, reason });
        self.stop_sessions(|open_key| open_key.job == job);
    }

    pub(super) fn check_not_aborted(&self, key: SessionKey) -> Result<(), TrainError> {
        match &self.aborted {
            Some(aborted) if aborted.job == key.job && key.restart <= aborted.restart => Err(aborted.reason.clone()),
            _ => Ok(()),
        }
    }

    fn stop_sessions(&mut self, should_stop: impl Fn(&SessionKey) -> bool) {
        self.sessions.retain(|(open_key, SessionHandle { session, .. })| {
            let should_stop = should_stop(open_key);
            if should_stop {
                session.stop();
            }
            !should_stop
        });
    }

    fn check_fence(&self, key: SessionKey) -> Result<(), TrainError> {
        self.check_not_aborted(key)?;
        match self.fences.get(&key.job) {
            Some(newest) if *newest > key => {
                Err(TrainError::Stale { job: key.job, epoch: newest.job_epoch, run: newest.run })
            }
            _ => Ok(()),
        }
    }
}
