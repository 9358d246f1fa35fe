//! The nemesis, as Jepsen calls it: injects and undoes a schedule's faults at the right times.

use super::{FaultSchedule, FaultStep};
use crate::backend::{FaultBackend, InjectionResult};
use crate::fault::Fault;
use std::collections::VecDeque;

/// An action of the nemesis, to be recorded in the history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NemesisAction {
    /// The step's index in the schedule.
    pub step: usize,
    /// The step's fault, or the one that undoes it.
    pub fault: Fault,
    /// True if this action undoes the step's fault.
    pub is_end: bool,
    pub result: InjectionResult,
}

/// Tracks the execution of a schedule. Pure: the caller owns the clock.
#[derive(Clone, Debug)]
pub struct Nemesis {
    schedule: FaultSchedule,
    /// The indexes of the steps that are not due yet, in chronological order.
    upcoming: VecDeque<usize>,
    /// The indexes of the steps that are due and are waiting for their trigger.
    waiting: Vec<usize>,
    /// Pending undo actions: (due time in milliseconds, step index, fault).
    pending_undos: Vec<(u64, usize, Fault)>,
}

impl Nemesis {
    /// Creates a nemesis at the start of a schedule.
    pub fn new(schedule: FaultSchedule) -> Nemesis {
        let ahead = (0..schedule.steps.len()).collect();
        Nemesis { schedule, upcoming: ahead, waiting: Vec::new(), pending_undos: Vec::new() }
    }

    /// Returns when the next action is due, in milliseconds since the phase began, or `None` if no timed action
    /// remains.
    pub fn next_due_ms(&self) -> Option<u64> {
        let step = self.upcoming.front().and_then(|place| self.schedule.steps.get(*place)).map(|step| step.at_ms);
        let end = self.pending_undos.iter().map(|(at_ms, ..)| *at_ms).min();
        [step, end].into_iter().flatten().min()
    }

    /// Returns true if a step is waiting for its trigger. The caller must then poll [`Nemesis::advance`].
    pub fn is_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Returns true if no step remains to be started or undone.
    pub fn is_finished(&self) -> bool {
        self.upcoming.is_empty() && self.waiting.is_empty() && self.pending_undos.is_empty()
    }

    /// Performs all actions that are due at `now_ms`. Expired faults are undone before new ones are injected.
    pub fn advance(&mut self, backend: &mut (impl FaultBackend + ?Sized), now_ms: u64) -> Vec<NemesisAction> {
        let mut done = self.undo_expired_faults(backend, now_ms);
        while let Some(place) = self.upcoming.front().copied() {
            if self.step(place).at_ms > now_ms {
                break;
            }
            self.upcoming.pop_front();
            self.waiting.push(place);
        }
        for place in std::mem::take(&mut self.waiting) {
            match self.step(place).trigger.map_or(Ok(true), |trigger| backend.is_triggered(&trigger)) {
                Ok(true) => done.push(self.start_step(backend, place, now_ms)),
                Ok(false) => self.waiting.push(place),
                Err(why) => done.push(self.skip_step(place, why)),
            }
        }
        done
    }

    /// Ends the schedule and returns the steps that never started, as skipped. Active faults are left for the heal
    /// phase to undo.
    pub fn finish(&mut self) -> Vec<NemesisAction> {
        let never: Vec<usize> = self.waiting.drain(..).chain(self.upcoming.drain(..)).collect();
        self.pending_undos.clear();
        never
            .into_iter()
            .map(|place| self.skip_step(place, "it was not due before the phase ended".to_owned()))
            .collect()
    }

    fn step(&self, place: usize) -> &FaultStep {
        &self.schedule.steps[place]
    }

    fn skip_step(&self, place: usize, reason: String) -> NemesisAction {
        let fault = self.step(place).fault.clone();
        NemesisAction { step: place, fault, is_end: false, result: InjectionResult::Skipped { why: reason } }
    }

    fn start_step(&mut self, backend: &mut (impl FaultBackend + ?Sized), place: usize, now_ms: u64) -> NemesisAction {
        let step = self.step(place);
        let fault = step.fault.clone();
        let length = step.duration_ms;
        let applied = backend.inject(&fault, self.schedule.seed_for_step(step));
        if let (InjectionResult::Installed { on, .. }, Some(length)) = (&applied, length)
            && let Some(end) = fault.inverse(on)
        {
            self.pending_undos.push((now_ms.saturating_add(length), place, end));
        }
        NemesisAction { step: place, fault, is_end: false, result: applied }
    }

    fn undo_expired_faults(&mut self, backend: &mut (impl FaultBackend + ?Sized), now_ms: u64) -> Vec<NemesisAction> {
        let (mut over, open): (Vec<_>, Vec<_>) = self.pending_undos.drain(..).partition(|(at_ms, ..)| *at_ms <= now_ms);
        self.pending_undos = open;
        over.sort_by_key(|(at_ms, place, _)| (*at_ms, *place));
        let ended = over.into_iter().map(|(_, step, fault)| {
            let applied = backend.inject(&fault, self.schedule.seed);
            NemesisAction { step, fault, is_end: true, result: applied }
        });
        ended.collect()
    }
}
