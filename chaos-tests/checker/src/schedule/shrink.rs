//! Shrinks a failing schedule to a minimal one that still fails.

use super::{FaultSchedule, FaultStep};
use crate::fault::Fault;
use crate::target::FaultTarget;
use std::collections::BTreeSet;

/// The result of shrinking a schedule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MinimizedSchedule {
    /// The smallest schedule found that still fails.
    pub schedule: FaultSchedule,
    /// Number of runs tried.
    pub tries: u32,
    /// True if no smaller schedule fails, and false if the budget of runs was used up first.
    pub is_minimal: bool,
}

/// Searches for the smallest schedule that still fails.
///
/// It removes steps with ddmin (Zeller and Hildebrandt, "Simplifying and isolating failure-inducing input", 2002). It
/// then narrows targets, weakens and shortens faults, and moves steps earlier, and repeats until nothing changes.
///
/// `still_fails` runs a schedule and is called at most `budget` times. It should return false for an inconclusive run.
/// To stay within a fault space, check [`super::FaultSpace::allows`] inside it.
pub fn minimize(
    schedule: &FaultSchedule,
    mut still_fails: impl FnMut(&FaultSchedule) -> bool,
    budget: u32,
) -> MinimizedSchedule {
    let mut shrinker = Shrinker { best: schedule.clone(), tried: BTreeSet::new(), tries: 0, budget };
    loop {
        let before = shrinker.best.clone();
        shrinker.drop_steps(&mut still_fails);
        shrinker.simplify(&mut still_fails);
        if shrinker.best == before || shrinker.is_budget_exhausted() {
            let is_minimal = shrinker.best == before && !shrinker.is_budget_exhausted();
            return MinimizedSchedule { schedule: shrinker.best, tries: shrinker.tries, is_minimal };
        }
    }
}

struct Shrinker {
    best: FaultSchedule,
    /// Schedules that ran without failing. Cached because runs are expensive and different reductions reach the same
    /// schedule.
    tried: BTreeSet<FaultSchedule>,
    tries: u32,
    budget: u32,
}

impl Shrinker {
    fn is_budget_exhausted(&self) -> bool {
        self.tries >= self.budget
    }

    /// Runs a candidate that has not been tried yet. If it fails too, adopts it as the best schedule and returns true.
    fn try_candidate(
        &mut self,
        candidate: FaultSchedule,
        still_fails: &mut impl FnMut(&FaultSchedule) -> bool,
    ) -> bool {
        if self.is_budget_exhausted() || candidate == self.best || self.tried.contains(&candidate) {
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
    fn drop_steps(&mut self, still_fails: &mut impl FnMut(&FaultSchedule) -> bool) {
        let mut chunk_size = self.best.steps.len().max(1);
        while chunk_size > 0 && !self.is_budget_exhausted() {
            let mut start = 0;
            while start < self.best.steps.len() {
                let mut candidate = self.best.clone();
                candidate.steps.drain(start..(start + chunk_size).min(candidate.steps.len()));
                if !self.try_candidate(candidate, still_fails) {
                    start += chunk_size;
                }
            }
            chunk_size /= 2;
        }
    }

    /// Replaces each step with a simpler one for as long as the schedule still fails, trying the largest change first.
    fn simplify(&mut self, still_fails: &mut impl FnMut(&FaultSchedule) -> bool) {
        let mut index = 0;
        while index < self.best.steps.len() && !self.is_budget_exhausted() {
            let replaced = simpler_steps(&self.best.steps[index]).into_iter().map(|step| {
                let mut steps = self.best.steps.clone();
                steps[index] = step;
                steps
            });
            let candidates: Vec<Vec<FaultStep>> = replaced.chain(with_shorter_gap(&self.best.steps, index)).collect();
            let is_simplified = candidates.into_iter().any(|steps| {
                // Skip candidates that would change the order of the steps.
                let is_ordered = steps.is_sorted_by_key(|step| step.at_ms);
                is_ordered && self.try_candidate(FaultSchedule { seed: self.best.seed, steps }, still_fails)
            });
            if !is_simplified {
                index += 1;
            }
        }
    }
}

/// Shrunk times are rounded down to a multiple of this, because finer differences do not matter.
const TIME_RESOLUTION_MS: u64 = 100;

/// Returns candidate times in ascending order. All are strictly below `ms`, so that shrinking terminates.
fn shorter_times(ms: u64) -> impl Iterator<Item = u64> {
    let coarse = |ms: u64| ms / TIME_RESOLUTION_MS * TIME_RESOLUTION_MS;
    [coarse(ms / 2), coarse(ms / 4 * 3), coarse(ms)].into_iter().filter(move |shorter| *shorter < ms)
}

/// Returns variants with a shorter gap before the given step. All later steps move with it, because the failure may
/// depend on their spacing.
fn with_shorter_gap(steps: &[FaultStep], index: usize) -> Vec<Vec<FaultStep>> {
    let before = index.checked_sub(1).map_or(0, |index| steps[index].at_ms);
    let gap = steps[index].at_ms - before;
    let moved = std::iter::once(0).filter(|_| gap > 0).chain(shorter_times(gap)).map(|shorter| {
        let mut steps = steps.to_vec();
        steps[index..].iter_mut().for_each(|step| step.at_ms -= gap - shorter);
        steps
    });
    moved.collect()
}

/// Returns simpler variants of a step, simplest first. Each is strictly smaller, so shrinking cannot cycle.
fn simpler_steps(step: &FaultStep) -> Vec<FaultStep> {
    let with_fault = |fault: Fault| FaultStep { fault, ..step.clone() };
    let mut variants = Vec::new();
    if step.trigger.is_some() {
        variants.push(FaultStep { trigger: None, ..step.clone() });
    }
    let narrower = step.fault.target().map(narrower_targets).unwrap_or_default();
    variants.extend(narrower.into_iter().map(|target| with_fault(step.fault.with_target(target))));
    variants.extend(weaker_fault(&step.fault).map(with_fault));
    let lengths = step.duration_ms.into_iter().flat_map(shorter_times).filter(|length| *length > 0);
    variants.extend(lengths.map(|length| FaultStep { duration_ms: Some(length), ..step.clone() }));
    variants.extend(shorter_times(step.at_ms).map(|at_ms| FaultStep { at_ms, ..step.clone() }));
    variants
}

/// Returns targets that select fewer members: the parts of a union, or smaller random samples.
fn narrower_targets(target: &FaultTarget) -> Vec<FaultTarget> {
    match target {
        FaultTarget::Many(targets) if targets.len() > 1 => targets.clone(),
        FaultTarget::Random(count) if *count > 1 => vec![FaultTarget::Random(1), FaultTarget::Random(count - 1)],
        FaultTarget::All => vec![FaultTarget::AllCoordinators, FaultTarget::AllNodes],
        _ => Vec::new(),
    }
}

/// Returns the fault with half its amount, or `None` if its amount cannot be halved or would become zero.
fn weaker_fault(fault: &Fault) -> Option<Fault> {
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
    let has_effect = !matches!(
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
    has_effect.then_some(weaker)
}
