//! Derives each fault's time span and affected members from a history's fault records.

use crate::backend::{InjectionResult, RunPhase};
use crate::fault::{Fault, FaultKind, FaultLayer};
use crate::history::{FaultRecord, History};
use crate::names::MemberName;
use crate::target::FaultTarget;
use std::collections::BTreeSet;

/// The period during which a fault was active.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FaultSpan {
    pub fault: Fault,
    /// The affected members. The set is empty if the injection was indeterminate, and checkers then assume all members.
    pub affected_members: BTreeSet<MemberName>,
    /// The time at which injection began.
    pub from_us: u64,
    /// The time the fault was undone; `None` if not recorded.
    pub until_us: Option<u64>,
    /// True if the fault was definitely injected.
    pub is_certain: bool,
}

impl FaultSpan {
    /// Returns true if the fault was active at any time in the given closed interval.
    pub fn overlaps(&self, from_us: u64, until_us: u64) -> bool {
        self.from_us <= until_us && self.until_us.is_none_or(|until| from_us <= until)
    }
}

/// Returns the span of every fault that was or may have been injected, in recording order.
///
/// A span ends with its step's `is_end` record, with another fault that undoes it, or with the end of the heal phase.
pub fn fault_spans(history: &History) -> Vec<FaultSpan> {
    let healed_us = history.phase_start_us(RunPhase::Converge);
    let mut spans: Vec<(Option<usize>, FaultSpan)> = Vec::new();
    for record in &history.faults {
        let (members, is_certain) = match &record.result {
            InjectionResult::Injected { members, .. } => (members.clone(), true),
            InjectionResult::Indeterminate { .. } => (BTreeSet::new(), false),
            InjectionResult::Skipped { .. } => continue,
        };
        close_undone_spans(&mut spans, record, &members, is_certain);
        if !record.is_end && record.fault.kind() != FaultKind::Heal && record.fault.kind() != FaultKind::Continue {
            let fault = record.fault.clone();
            let is_finished = is_momentary(record.fault.kind());
            let until_us = is_finished.then_some(record.at_us);
            spans.push((
                record.step,
                FaultSpan { fault, affected_members: members, from_us: record.from_us, until_us, is_certain },
            ));
        }
    }
    for (_, span) in &mut spans {
        let healed_us =
            healed_us.filter(|healed_us| *healed_us >= span.from_us && span.fault.kind() != FaultKind::KillPermanently);
        span.until_us = span.until_us.or(healed_us);
    }
    spans.into_iter().map(|(_, span)| span).collect()
}

fn close_undone_spans(
    spans: &mut [(Option<usize>, FaultSpan)],
    record: &FaultRecord,
    members: &BTreeSet<MemberName>,
    is_certain: bool,
) {
    if !is_certain {
        return;
    }
    for (step, span) in spans.iter_mut().filter(|(_, span)| span.until_us.is_none()) {
        let is_same_step = record.is_end && record.step.is_some() && *step == record.step;
        let heals_all_members = matches!(&record.fault, Fault::Heal { on: FaultTarget::All, .. });
        let covers =
            heals_all_members || (!span.affected_members.is_empty() && span.affected_members.is_subset(members));
        let covers = covers && span.fault.kind() != FaultKind::KillPermanently;
        if is_same_step || (covers && undoes(&record.fault, span.fault.kind())) {
            span.until_us = Some(record.at_us);
        }
    }
}

/// Returns true if the fault ends as soon as it is injected, so that it excuses no later failure.
fn is_momentary(kind: FaultKind) -> bool {
    let is_one_off = matches!(
        kind,
        FaultKind::Reset | FaultKind::ClockJump | FaultKind::BitRot | FaultKind::TransferLeader | FaultKind::Activate
    );
    let is_start = matches!(
        kind,
        FaultKind::Restart | FaultKind::RestartWith | FaultKind::Wipe | FaultKind::Replace | FaultKind::Join
    );
    let is_recovery = matches!(kind, FaultKind::LosePermanently | FaultKind::RecoverCoordinators);
    is_one_off || is_start || is_recovery || matches!(kind, FaultKind::RollBack | FaultKind::RestoreDisk)
}

/// Returns true if `fault` ends an active fault of the given kind on the same members.
fn undoes(fault: &Fault, kind: FaultKind) -> bool {
    match fault {
        Fault::Heal { layer: FaultLayer::Everything, .. } => true,
        Fault::Heal { layer, .. } => *layer == kind.layer(),
        Fault::Continue(_) => kind == FaultKind::Pause,
        Fault::Restart(_) | Fault::RestartWith { .. } | Fault::RecoverCoordinators(_) => {
            matches!(kind, FaultKind::Kill | FaultKind::PowerLoss)
        }
        Fault::Resume(_) => kind == FaultKind::Drain,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::{HistoryBuilder, discard};
    use super::*;

    fn span_times(build: impl FnOnce(&mut HistoryBuilder)) -> Vec<(u64, Option<u64>)> {
        let mut builder = HistoryBuilder::new();
        build(&mut builder);
        fault_spans(&builder.history).into_iter().map(|span| (span.from_us, span.until_us)).collect()
    }

    #[test]
    fn a_fault_lasts_until_it_is_undone_on_its_members() {
        let node_1 = [MemberName::node(1)];
        let node_2 = [MemberName::node(2)];
        let pause_then = |undo: &str, members: &[MemberName]| {
            span_times(|builder| discard(builder.fault(3, "pause node-1", &node_1).fault(8, undo, members)))
        };
        assert_eq!(pause_then("continue node-1", &node_1), [(3, Some(8))]);
        assert_eq!(pause_then("continue node-2", &node_2), [(3, None)]);
        assert_eq!(pause_then("heal node-1 network", &node_1), [(3, None)]);
        assert_eq!(pause_then("heal node-1 process", &node_1), [(3, Some(8))]);
        assert_eq!(pause_then("heal all everything", &[]), [(3, Some(8))]);
    }

    #[test]
    fn a_restart_excuses_nothing_after_it_is_done() {
        let node_1 = [MemberName::node(1)];
        let spans =
            span_times(|builder| discard(builder.fault(3, "kill node-1", &node_1).fault(8, "restart node-1", &node_1)));
        assert_eq!(spans, [(3, Some(8)), (8, Some(8))]);
    }

    #[test]
    fn a_fault_that_is_never_undone_lasts_until_healing() {
        let spans = span_times(|builder| {
            builder.fault(3, "delay node-1 5ms", &[MemberName::node(1)]).phase(50, RunPhase::Converge);
        });
        assert_eq!(spans, [(3, Some(50))]);
    }

    #[test]
    fn indeterminate_faults_have_a_span_and_skipped_faults_do_not() {
        let mut builder = HistoryBuilder::new();
        builder.fault(3, "kill node-1", &[]).fault(4, "kill node-2", &[]);
        builder.history.faults[0].result = InjectionResult::indeterminate("no answer");
        builder.history.faults[1].result = InjectionResult::skipped("no such node");
        let spans = fault_spans(&builder.history);
        assert_eq!((spans.len(), spans[0].is_certain), (1, false));
    }
}
