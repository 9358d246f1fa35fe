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

/// Tracks the execution of a schedule. It reads no clock: the caller passes in the time.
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
        let upcoming = (0..schedule.steps.len()).collect();
        Nemesis { schedule, upcoming, waiting: Vec::new(), pending_undos: Vec::new() }
    }

    /// Returns when the next action is due, in milliseconds since the phase began, or `None` if no timed action
    /// remains.
    pub fn next_due_ms(&self) -> Option<u64> {
        let step =
            self.upcoming.front().and_then(|step_index| self.schedule.steps.get(*step_index)).map(|step| step.at_ms);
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
        let mut actions = self.undo_expired_faults(backend, now_ms);
        while let Some(step_index) = self.upcoming.front().copied() {
            if self.step(step_index).at_ms > now_ms {
                break;
            }
            self.upcoming.pop_front();
            self.waiting.push(step_index);
        }
        for step_index in std::mem::take(&mut self.waiting) {
            match self.step(step_index).trigger.map_or(Ok(true), |trigger| backend.is_triggered(&trigger)) {
                Ok(true) => actions.push(self.start_step(backend, step_index, now_ms)),
                Ok(false) => self.waiting.push(step_index),
                Err(reason) => actions.push(self.skip_step(step_index, reason)),
            }
        }
        actions
    }

    /// Ends the schedule and returns the steps that never started, as skipped. Active faults are left for the heal
    /// phase to undo.
    pub fn finish(&mut self) -> Vec<NemesisAction> {
        let unstarted: Vec<usize> = self.waiting.drain(..).chain(self.upcoming.drain(..)).collect();
        self.pending_undos.clear();
        unstarted
            .into_iter()
            .map(|step_index| self.skip_step(step_index, "the phase ended before the step was due".to_owned()))
            .collect()
    }

    fn step(&self, step_index: usize) -> &FaultStep {
        &self.schedule.steps[step_index]
    }

    fn skip_step(&self, step_index: usize, reason: String) -> NemesisAction {
        let fault = self.step(step_index).fault.clone();
        NemesisAction { step: step_index, fault, is_end: false, result: InjectionResult::Skipped { reason } }
    }

    fn start_step(
        &mut self,
        backend: &mut (impl FaultBackend + ?Sized),
        step_index: usize,
        now_ms: u64,
    ) -> NemesisAction {
        let step = self.step(step_index);
        let fault = step.fault.clone();
        let duration_ms = step.duration_ms;
        let result = backend.inject(&fault, self.schedule.seed_for_step(step));
        if let (InjectionResult::Injected { members, .. }, Some(duration_ms)) = (&result, duration_ms)
            && let Some(end) = fault.inverse(members)
        {
            self.pending_undos.push((now_ms.saturating_add(duration_ms), step_index, end));
        }
        NemesisAction { step: step_index, fault, is_end: false, result }
    }

    fn undo_expired_faults(&mut self, backend: &mut (impl FaultBackend + ?Sized), now_ms: u64) -> Vec<NemesisAction> {
        let (mut expired, remaining): (Vec<_>, Vec<_>) =
            self.pending_undos.drain(..).partition(|(at_ms, ..)| *at_ms <= now_ms);
        self.pending_undos = remaining;
        expired.sort_by_key(|(at_ms, step_index, _)| (*at_ms, *step_index));
        let undo_actions = expired.into_iter().map(|(_, step, fault)| {
            let result = backend.inject(&fault, self.schedule.seed);
            NemesisAction { step, fault, is_end: true, result }
        });
        undo_actions.collect()
    }
}
