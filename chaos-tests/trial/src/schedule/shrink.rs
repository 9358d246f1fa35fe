//! Shrinks a failing schedule to a minimal one that still fails.

use super::{Schedule, Step};
use crate::fault::Fault;
use crate::target::Target;
use std::collections::BTreeSet;

/// The result of shrinking a schedule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Minimised {
    /// The smallest schedule found that still fails.
    pub schedule: Schedule,
    /// Number of runs tried.
    pub tries: u32,
    /// True if no further reduction fails; false if the budget ran out first.
    pub is_minimal: bool,
}

/// Searches for the smallest schedule that still fails.
///
/// It removes steps with ddmin (Zeller and Hildebrandt, "Simplifying and isolating failure-inducing input", 2002). It
/// then narrows targets, weakens and shortens faults, and moves steps earlier, and repeats until nothing changes.
///
/// `still_fails` runs a schedule and is called at most `budget` times. It should return false for an inconclusive run.
/// To stay within a fault space, check [`super::FaultSpace::allows`] inside it.
pub fn minimise(schedule: &Schedule, mut still_fails: impl FnMut(&Schedule) -> bool, budget: u32) -> Minimised {
    let mut search = Search { best: schedule.clone(), tried: BTreeSet::new(), tries: 0, budget };
    loop {
        let before = search.best.clone();
        search.drop_steps(&mut still_fails);
        search.simplify(&mut still_fails);
        if search.best == before || search.is_spent() {
            let is_minimal = search.best == before && !search.is_spent();
            return Minimised { schedule: search.best, tries: search.tries, is_minimal };
        }
    }
}

struct Search {
    best: Schedule,
    /// Schedules that ran without failing. Cached because runs are expensive and different reductions reach the same
    /// schedule.
    tried: BTreeSet<Schedule>,
    tries: u32,
    budget: u32,
}

impl Search {
    fn is_spent(&self) -> bool {
        self.tries >= self.budget
    }

    /// Runs a candidate that has not been tried yet. If it fails too, adopts it as the best schedule and returns true.
    fn accepts(&mut self, candidate: Schedule, still_fails: &mut impl FnMut(&Schedule) -> bool) -> bool {
        if self.is_spent() || candidate == self.best || self.tried.contains(&candidate) {
            return false;
        }
        self.tries += 1;
        let fails = still_fails(&candidate);
        if fails {
            self.best = candidate;
        } else {
            self.tried.insert(candidate);
        }
        fails
    }

    /// Tries to remove consecutive steps, halving the chunk size after each pass.
    fn drop_steps(&mut self, still_fails: &mut impl FnMut(&Schedule) -> bool) {
        let mut size = self.best.steps.len().max(1);
        while size > 0 && !self.is_spent() {
            let mut from = 0;
            while from < self.best.steps.len() {
                let mut candidate = self.best.clone();
                candidate.steps.drain(from..(from + size).min(candidate.steps.len()));
                if !self.accepts(candidate, still_fails) {
                    from += size;
                }
            }
            size /= 2;
        }
    }

    /// Replaces each step with a simpler one for as long as the schedule still fails, trying the largest change first.
    fn simplify(&mut self, still_fails: &mut impl FnMut(&Schedule) -> bool) {
        let mut place = 0;
        while place < self.best.steps.len() && !self.is_spent() {
            let replaced = smaller(&self.best.steps[place]).into_iter().map(|step| {
                let mut steps = self.best.steps.clone();
                steps[place] = step;
                steps
            });
            let candidates: Vec<Vec<Step>> = replaced.chain(closer(&self.best.steps, place)).collect();
            let taken = candidates.into_iter().any(|steps| {
                // Skip candidates that would change the order of the steps.
                let is_ordered = steps.is_sorted_by_key(|step| step.at_ms);
                is_ordered && self.accepts(Schedule { seed: self.best.seed, steps }, still_fails)
            });
            place += usize::from(!taken);
        }
    }
}

/// Shrunk times are rounded down to a multiple of this, because finer differences do not matter.
const GRAIN_MS: u64 = 100;

/// Returns candidate times in ascending order. All are strictly below `ms`, so that shrinking terminates.
fn halves(ms: u64) -> impl Iterator<Item = u64> {
    let coarse = |ms: u64| ms / GRAIN_MS * GRAIN_MS;
    [coarse(ms / 2), coarse(ms / 4 * 3), coarse(ms)].into_iter().filter(move |shorter| *shorter < ms)
}

/// Returns variants with a shorter gap before the given step. All later steps move with it, because the failure may
/// depend on their spacing.
fn closer(steps: &[Step], place: usize) -> Vec<Vec<Step>> {
    let before = place.checked_sub(1).map_or(0, |place| steps[place].at_ms);
    let gap = steps[place].at_ms - before;
    let moved = std::iter::once(0).filter(|_| gap > 0).chain(halves(gap)).map(|shorter| {
        let mut steps = steps.to_vec();
        steps[place..].iter_mut().for_each(|step| step.at_ms -= gap - shorter);
        steps
    });
    moved.collect()
}

/// Returns simpler variants of a step, simplest first. Each is strictly smaller, so shrinking cannot cycle.
fn smaller(step: &Step) -> Vec<Step> {
    let with = |fault: Fault| Step { fault, ..step.clone() };
    let mut found = Vec::new();
    if step.when.is_some() {
        found.push(Step { when: None, ..step.clone() });
    }
    let narrower = step.fault.target().map(narrower).unwrap_or_default();
    found.extend(narrower.into_iter().map(|target| with(step.fault.with_target(target))));
    found.extend(weaker(&step.fault).map(with));
    let lengths = step.for_ms.into_iter().flat_map(halves).filter(|length| *length > 0);
    found.extend(lengths.map(|length| Step { for_ms: Some(length), ..step.clone() }));
    found.extend(halves(step.at_ms).map(|at_ms| Step { at_ms, ..step.clone() }));
    found
}

/// Returns targets that select fewer members: the parts of a union, or smaller random samples.
fn narrower(target: &Target) -> Vec<Target> {
    match target {
        Target::Many(targets) if targets.len() > 1 => targets.clone(),
        Target::Random(count) if *count > 1 => vec![Target::Random(1), Target::Random(count - 1)],
        Target::All => vec![Target::AllCoordinators, Target::AllNodes],
        _ => Vec::new(),
    }
}

/// Returns the fault with half its amount, or `None` if its amount cannot be halved or would become zero.
fn weaker(fault: &Fault) -> Option<Fault> {
    let mut weaker = fault.clone();
    match &mut weaker {
        Fault::Loss { percent, .. } | Fault::Reorder { percent, .. } | Fault::Duplicate { percent, .. } => {
            *percent /= 2
        }
        Fault::Delay { ms, .. } | Fault::Jitter { ms, .. } | Fault::SlowSync { ms, .. } => *ms /= 2,
        Fault::BitRot { bits, .. } => *bits /= 2,
        Fault::ClockJump { ms, .. } => *ms /= 2,
        Fault::ClockDrift { ppm, .. } => *ppm /= 2,
        _ => return None,
    }
    let is_something = !matches!(
        weaker,
        Fault::Loss { percent: 0, .. }
            | Fault::Reorder { percent: 0, .. }
            | Fault::Duplicate { percent: 0, .. }
            | Fault::Delay { ms: 0, .. }
            | Fault::Jitter { ms: 0, .. }
            | Fault::SlowSync { ms: 0, .. }
            | Fault::BitRot { bits: 0, .. }
            | Fault::ClockJump { ms: 0, .. }
            | Fault::ClockDrift { ppm: 0, .. }
    );
    is_something.then_some(weaker)
}
