//! The nemesis, as Jepsen calls it: injects and undoes a schedule's faults at the right times.

use super::{Schedule, Step};
use crate::fault::Fault;
use crate::world::{Applied, World};
use std::collections::VecDeque;

/// An action of the nemesis, to be recorded in the history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Done {
    /// The step's index in the schedule.
    pub step: usize,
    /// The step's fault, or the one that undoes it.
    pub fault: Fault,
    /// True if this action undoes the step's fault.
    pub is_end: bool,
    pub applied: Applied,
}

/// Tracks the execution of a schedule. Pure: the caller owns the clock.
#[derive(Clone, Debug)]
pub struct Conductor {
    schedule: Schedule,
    /// The indexes of the steps that are not due yet, in chronological order.
    ahead: VecDeque<usize>,
    /// The indexes of the steps that are due and are waiting for their trigger.
    waiting: Vec<usize>,
    /// Pending undo actions: (due time in milliseconds, step index, fault).
    ends: Vec<(u64, usize, Fault)>,
}

impl Conductor {
    /// Creates a nemesis at the start of a schedule.
    pub fn new(schedule: Schedule) -> Conductor {
        let ahead = (0..schedule.steps.len()).collect();
        Conductor { schedule, ahead, waiting: Vec::new(), ends: Vec::new() }
    }

    /// Returns when the next action is due, in milliseconds since the phase began, or `None` if no timed action
    /// remains.
    pub fn next_ms(&self) -> Option<u64> {
        let step = self.ahead.front().and_then(|place| self.schedule.steps.get(*place)).map(|step| step.at_ms);
        let end = self.ends.iter().map(|(at_ms, ..)| *at_ms).min();
        [step, end].into_iter().flatten().min()
    }

    /// Returns true if a step is waiting for its trigger. The caller must then poll [`Nemesis::advance`].
    pub fn is_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Returns true if no step remains to be started or undone.
    pub fn is_over(&self) -> bool {
        self.ahead.is_empty() && self.waiting.is_empty() && self.ends.is_empty()
    }

    /// Performs all actions that are due at `now_ms`. Expired faults are undone before new ones are injected.
    pub fn advance(&mut self, world: &mut (impl World + ?Sized), now_ms: u64) -> Vec<Done> {
        let mut done = self.end_what_is_over(world, now_ms);
        while let Some(place) = self.ahead.front().copied() {
            if self.step(place).at_ms > now_ms {
                break;
            }
            self.ahead.pop_front();
            self.waiting.push(place);
        }
        for place in std::mem::take(&mut self.waiting) {
            match self.step(place).when.map_or(Ok(true), |trigger| world.holds(&trigger)) {
                Ok(true) => done.push(self.begin(world, place, now_ms)),
                Ok(false) => self.waiting.push(place),
                Err(why) => done.push(self.skipped(place, why)),
            }
        }
        done
    }

    /// Ends the schedule and returns the steps that never started, as skipped. Active faults are left for the heal
    /// phase to undo.
    pub fn finish(&mut self) -> Vec<Done> {
        let never: Vec<usize> = self.waiting.drain(..).chain(self.ahead.drain(..)).collect();
        self.ends.clear();
        never.into_iter().map(|place| self.skipped(place, "it was not due before the phase ended".to_owned())).collect()
    }

    fn step(&self, place: usize) -> &Step {
        &self.schedule.steps[place]
    }

    fn skipped(&self, place: usize, why: String) -> Done {
        let fault = self.step(place).fault.clone();
        Done { step: place, fault, is_end: false, applied: Applied::Skipped { why } }
    }

    fn begin(&mut self, world: &mut (impl World + ?Sized), place: usize, now_ms: u64) -> Done {
        let step = self.step(place);
        let (fault, length) = (step.fault.clone(), step.for_ms);
        let applied = world.apply(&fault, self.schedule.seed_of(step));
        if let (Applied::Installed { on, .. }, Some(length)) = (&applied, length)
            && let Some(end) = fault.undone(on)
        {
            self.ends.push((now_ms.saturating_add(length), place, end));
        }
        Done { step: place, fault, is_end: false, applied }
    }

    fn end_what_is_over(&mut self, world: &mut (impl World + ?Sized), now_ms: u64) -> Vec<Done> {
        let (mut over, open): (Vec<_>, Vec<_>) = self.ends.drain(..).partition(|(at_ms, ..)| *at_ms <= now_ms);
        self.ends = open;
        over.sort_by_key(|(at_ms, place, _)| (*at_ms, *place));
        let ended = over.into_iter().map(|(_, step, fault)| {
            let applied = world.apply(&fault, self.schedule.seed);
            Done { step, fault, is_end: true, applied }
        });
        ended.collect()
    }
}
