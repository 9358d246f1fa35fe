//! Tests for generating, executing and shrinking schedules.

use super::*;
use crate::backend::{BackendKind, FaultBackend, InjectionResult};
use crate::fault::FaultKind;
use crate::names::{GroupName, MemberName};
use crate::target::{ClusterRoles, FaultTarget, MemberRole};
use proptest::prelude::*;
use std::collections::BTreeSet;

fn steps(lines: &[&str]) -> Vec<FaultStep> {
    lines.iter().map(|line| line.parse().unwrap()).collect()
}

/// A backend with three nodes that accepts every fault and records it.
#[derive(Default)]
struct FakeBackend {
    injected: Vec<String>,
    is_staged: bool,
}

impl FaultBackend for FakeBackend {
    fn kind(&self) -> BackendKind {
        BackendKind::Sim
    }

    fn check_support(&self, _kind: FaultKind) -> Result<(), String> {
        Ok(())
    }

    fn cluster_roles(&mut self) -> ClusterRoles {
        let member = |number| MemberRole::idle(MemberName::node(number), true);
        ClusterRoles { members: (1..=3).map(member).collect(), ..ClusterRoles::default() }
    }

    fn is_triggered(&mut self, trigger: &FaultTrigger) -> Result<bool, String> {
        match trigger {
            FaultTrigger::Staged => Ok(self.is_staged),
            other => Err(format!("cannot tell of {other}")),
        }
    }

    fn inject(&mut self, fault: &Fault, seed: u64) -> InjectionResult {
        self.injected.push(fault.to_string());
        let roles = self.cluster_roles();
        InjectionResult::injected("done", fault.target().map(|target| target.resolve(&roles, seed)).unwrap_or_default())
    }
}

#[test]
fn the_nemesis_injects_due_faults_and_undoes_expired_ones() {
    let mut backend = FakeBackend::default();
    let lines = ["10ms for 20ms kill node-1+node-2", "15ms pause node-3", "40ms for 5ms train"];
    let mut nemesis = Nemesis::new(FaultSchedule::new(1, steps(&lines)));
    assert_eq!(nemesis.next_due_ms(), Some(10));
    assert!(nemesis.advance(&mut backend, 9).is_empty());
    assert_eq!(nemesis.advance(&mut backend, 16).len(), 2);
    assert_eq!(nemesis.next_due_ms(), Some(36), "a fault's duration should count from the time of its injection");
    let ended = nemesis.advance(&mut backend, 50);
    assert!(ended[0].is_end && ended[0].step == 0 && !ended[1].is_end);
    assert_eq!(backend.injected, ["kill node-1+node-2", "pause node-3", "restart node-1+node-2", "train"]);
    assert!(nemesis.is_finished() && nemesis.finish().is_empty());
}

#[test]
fn a_step_waits_for_its_trigger_and_is_skipped_if_that_never_fires_or_is_unsupported() {
    let mut backend = FakeBackend::default();
    let lines = ["0ms when model staged kill node-1", "5ms when move joint kill node-2", "900ms kill node-3"];
    let mut nemesis = Nemesis::new(FaultSchedule::new(1, steps(&lines)));
    assert!(nemesis.advance(&mut backend, 1).is_empty() && nemesis.is_waiting());
    let skipped = nemesis.advance(&mut backend, 6);
    assert!(
        matches!(&skipped[..], [NemesisAction { step: 1, result: InjectionResult::Skipped { reason }, .. }] if reason.contains("move joint"))
    );
    backend.is_staged = true;
    assert!(nemesis.advance(&mut backend, 7)[0].result.is_injected());
    let unfinished = nemesis.finish();
    assert_eq!((unfinished.len(), unfinished[0].step, backend.injected.len()), (1, 2, 1));
}

#[test]
fn the_seed_of_a_step_does_not_depend_on_other_steps() {
    let all = FaultSchedule::new(9, steps(&["0ms kill random(1)", "5ms pause random(1)"]));
    let shrunk = FaultSchedule::new(9, steps(&["5ms pause random(1)"]));
    assert_eq!(all.seed_for_step(&all.steps[1]), shrunk.seed_for_step(&shrunk.steps[0]));
    assert_ne!(all.seed_for_step(&all.steps[0]), all.seed_for_step(&all.steps[1]));
}

fn every_kind() -> FaultSpace {
    FaultSpace {
        kinds: FaultKind::ALL.to_vec(),
        steps_min: 1,
        steps_max: 8,
        nodes: 5,
        concurrent_faults_max: 3,
        ..FaultSpace::default()
    }
}

proptest! {
    #[test]
    fn a_seed_gives_one_schedule_within_its_space(seed in any::<u64>()) {
        for space in [FaultSpace::default(), every_kind()] {
            let schedule = space.generate(seed).unwrap();
            prop_assert_eq!(&space.generate(seed).unwrap(), &schedule);
            prop_assert!(space.allows(&schedule));
            prop_assert!(!schedule.steps.is_empty() && schedule.steps.len() <= space.steps_max as usize);
            prop_assert!(schedule.length_ms() <= space.length_ms);
            prop_assert!(schedule.steps.is_sorted_by_key(|step| step.at_ms));
            prop_assert_eq!(schedule.to_string().parse::<FaultSchedule>(), Ok(schedule.clone()));
        }
    }
}

#[test]
fn different_seeds_give_different_schedules_and_cover_every_fault_kind() {
    let schedules: Vec<FaultSchedule> = (0..400).map(|seed| every_kind().generate(seed).unwrap()).collect();
    let kinds: BTreeSet<FaultKind> =
        schedules.iter().flat_map(|schedule| &schedule.steps).map(|step| step.fault.kind()).collect();
    let missing: Vec<&FaultKind> = FaultKind::ALL.iter().filter(|kind| !kinds.contains(kind)).collect();
    assert!(missing.is_empty(), "{missing:?}");
    let texts: BTreeSet<String> = schedules.iter().map(FaultSchedule::to_string).collect();
    assert_eq!(texts.len(), schedules.len());
}

#[test]
fn a_majority_is_never_down_at_once_unless_the_space_says_so() {
    let space = FaultSpace { concurrent_faults_max: 9, ..FaultSpace::default() };
    let allows = |lines: &[&str], may_lose_majority| {
        FaultSpace { may_lose_majority, ..space.clone() }.allows(&FaultSchedule::new(1, steps(lines)))
    };
    assert!(allows(&["0ms for 9ms kill node-1", "10ms for 9ms kill node-2"], false));
    assert!(allows(&["0ms for 9ms kill node-1", "5ms for 9ms delay node-2 5ms"], false));
    assert!(allows(&["0ms for 9ms kill node-1", "5ms for 9ms kill coordinator-1"], false));
    for lines in [
        &["0ms for 9ms kill node-1", "5ms for 9ms pause leader-of-most-shards"][..],
        &["0ms kill node-1", "500ms for 9ms kill node-2"],
        &["0ms for 9ms kill all"],
        &["0ms for 9ms kill random(2)"],
        &["0ms for 9ms kill majority-of:users/1"],
        &["0ms for 9ms kill coordinator-majority"],
        &["0ms for 9ms kill node-1+node-2"],
    ] {
        assert!(!allows(lines, false) && allows(lines, true), "{lines:?}");
    }
}

#[test]
fn an_invalid_fault_space_is_rejected_by_field() {
    let invalid_field = |space: FaultSpace| space.generate(1).unwrap_err().field;
    assert_eq!(invalid_field(FaultSpace { kinds: Vec::new(), ..FaultSpace::default() }), "kinds");
    assert_eq!(invalid_field(FaultSpace { steps_min: 9, steps_max: 3, ..FaultSpace::default() }), "steps_min");
    assert_eq!(invalid_field(FaultSpace { fault_ms_max: 99_999, ..FaultSpace::default() }), "fault_ms_max");
    assert_eq!(
        invalid_field(FaultSpace { concurrent_faults_max: 0, ..FaultSpace::default() }),
        "concurrent_faults_max"
    );
}

/// Returns true if packet loss begins on any member while node 2 is paused.
fn has_loss_while_node_2_is_paused(schedule: &FaultSchedule) -> bool {
    let roles = FakeBackend::default().cluster_roles();
    for pause in schedule.steps.iter().filter(|step| step.fault.kind() == FaultKind::Pause) {
        let pauses_node_2 =
            pause.fault.target().is_some_and(|target| target.resolve(&roles, 1).contains(&MemberName::node(2)));
        let paused_ms = pause.at_ms..pause.end_ms().unwrap_or(u64::MAX);
        let mut losses = schedule.steps.iter().filter(|step| step.fault.kind() == FaultKind::Loss);
        if pauses_node_2 && losses.any(|loss| paused_ms.contains(&loss.at_ms)) {
            return true;
        }
    }
    false
}

#[test]
fn a_failing_schedule_shrinks_to_the_steps_that_matter() {
    let space = FaultSpace {
        steps_min: 12,
        steps_max: 12,
        concurrent_faults_max: 12,
        may_lose_majority: true,
        ..FaultSpace::default()
    };
    let mut all_steps = space.generate(3).unwrap().steps;
    all_steps
        .extend(steps(&["8000ms for 4000ms pause node-1+node-2", "9000ms for 900ms when model staged loss all 40%"]));
    let large = FaultSchedule::new(5, all_steps);
    let mut tries = 0;
    let fails = |schedule: &FaultSchedule| {
        tries += 1;
        has_loss_while_node_2_is_paused(schedule)
    };
    let small = minimize(&large, fails, 10_000);
    assert!(small.is_minimal && small.tries == tries, "{small:?}");
    let steps: Vec<String> = small.schedule.steps.iter().map(FaultStep::to_string).collect();
    assert_eq!(steps, ["0ms for 100ms pause node-2", "0ms for 100ms loss all-coordinators 1%"]);
}

#[test]
fn shrinking_respects_its_budget_and_keeps_only_failing_schedules() {
    let large = every_kind().generate(8).unwrap();
    let mut tries = 0;
    let small = minimize(
        &large,
        |_| {
            tries += 1;
            false
        },
        7,
    );
    assert_eq!((small.schedule, small.is_minimal), (large.clone(), false));
    assert!(tries <= 7);
    let always_failing = minimize(&large, |_| true, 10_000);
    assert!(always_failing.schedule.steps.is_empty() && always_failing.is_minimal);
    let never_failing = minimize(&large, |_| false, 10_000);
    assert_eq!((never_failing.schedule, never_failing.is_minimal), (large, true));
}

#[test]
fn a_handwritten_schedule_is_parsed() {
    let text = "# a drill\nseed 7\n\n  2s for 500ms kill leader-of:users/3   # the leader\n1s when training 90% pause training-driver\n";
    let schedule: FaultSchedule = text.parse().unwrap();
    assert_eq!(schedule.seed, 7);
    assert_eq!(schedule.steps[0].to_string(), "1000ms when training 90% pause training-driver");
    assert_eq!(
        schedule.steps[1],
        FaultStep::with_duration(2_000, 500, Fault::Kill(FaultTarget::LeaderOf(GroupName::Users(3))))
    );
    for invalid_text in ["", "seed x", "seed 1\n5 kill node-1", "seed 1\n5ms", "seed 1\n5ms when night kill node-1"] {
        assert!(invalid_text.parse::<FaultSchedule>().is_err(), "{invalid_text}");
    }
}
