//! Tracks open sessions and finished epochs.
use super::session::{Opened, Session, Shelf};
use crate::{
    Error,
    message::{Key, Open},
};
use std::{collections::BTreeMap, sync::Arc};

/// Jobs whose newest epoch is remembered, open or not.
const FENCES_MAX: usize = 1024;

/// The sessions that follow one another under one key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    ProvisionalCount,
    Count,
    Run,
}

impl Stage {
    pub(super) fn of(open: &Open) -> Stage {
        match (open.is_count, open.algorithm.is_provisional) {
            (true, true) => Stage::ProvisionalCount,
            (true, false) => Stage::Count,
            (false, _) => Stage::Run,
        }
    }
}

pub(super) struct Registry {
    sessions_max: usize,
    /// Oldest first.
    sessions: Vec<(Key, Opened)>,
    /// Per job, the newest (epoch, run) seen.
    fences: BTreeMap<u64, (u64, u8)>,
}

impl Registry {
    pub(super) fn new(sessions_max: usize) -> Self {
        Self { sessions_max: sessions_max.max(1), sessions: Vec::new(), fences: BTreeMap::new() }
    }

    /// Opens a session, or finds it open; ends the job's older ones, and those of an earlier stage.
    pub(super) fn open(
        &mut self,
        key: Key,
        stage: Stage,
        make: impl FnOnce(Arc<Shelf>) -> Result<Opened, Error>,
    ) -> Result<(), Error> {
        self.check(key)?;
        self.fences.insert(key.job, (key.epoch, key.run));
        if self.fences.len() > FENCES_MAX {
            self.fences.pop_first();
        }
        // A late copy of the request to count must not end the run that came after it.
        let is_open =
            |(open, Opened { session, .. }): &(Key, Opened)| *open == key && Stage::of(&session.open) >= stage;
        if self.sessions.iter().any(is_open) {
            return Ok(());
        }
        // What earlier runs of the attempt left for this one.
        let same = self.sessions.iter().find(|(open, _)| (open.job, open.epoch) == (key.job, key.epoch));
        let shelf = same.map(|(_, Opened { session, .. })| session.shelf.clone()).unwrap_or_default();
        let opened = make(shelf)?;
        self.end(|open| open.job == key.job);
        while self.sessions.len() >= self.sessions_max {
            let (oldest, Opened { session, .. }) = self.sessions.remove(0);
            tracing::warn!(job = oldest.job, "a training session is ended to make room for another");
            session.stop();
        }
        self.sessions.push((key, opened));
        Ok(())
    }

    pub(super) fn get(&self, key: Key) -> Result<Arc<Session>, Error> {
        self.check(key)?;
        let session = self.sessions.iter().find(|(open, _)| *open == key);
        session.map(|(_, Opened { session, .. })| session.clone()).ok_or(Error::NotOpen { job: key.job })
    }

    /// Ends the job's sessions up to `key`; a zombie's close leaves newer ones alone.
    pub(super) fn close(&mut self, key: Key) {
        self.end(|open| open.job == key.job && *open <= key);
    }

    fn end(&mut self, is_over: impl Fn(&Key) -> bool) {
        self.sessions.retain(|(open, Opened { session, .. })| {
            let is_over = is_over(open);
            if is_over {
                session.stop();
            }
            !is_over
        });
    }

    fn check(&self, key: Key) -> Result<(), Error> {
        match self.fences.get(&key.job) {
            Some(&(epoch, run)) if (epoch, run) > (key.epoch, key.run) => {
                Err(Error::Stale { job: key.job, epoch, run })
            }
            _ => Ok(()),
        }
    }
}
