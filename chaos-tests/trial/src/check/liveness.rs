//! Checks that the cluster recovers after healing: leaders are elected in time, new writes succeed, joint memberships
//! and moves finish, and all shards are fully replicated.

mod convergence;

use super::{CheckVerdict, ViolationCollector, format_seconds};
use crate::backend::RunPhase;
use crate::history::{CallOutcome, CallResponse, ClientCall, ClientOperation, History, Observation};
use crate::names::{GroupName, MemberName};
use crate::scenario::Expectations;
use std::collections::{BTreeMap, BTreeSet};

/// Time allowed for elections after healing, in maximum election time-outs. `ELECTION_SLACK_US` is added to it.
const ALLOWED_ELECTION_TIMEOUTS: u64 = 4;
const ELECTION_SLACK_US: u64 = 1_000_000;

pub(super) fn check(history: &History, expect: &Expectations) -> CheckVerdict {
    let Some(healed) = history.phase_start_us(RunPhase::Converge) else {
        return CheckVerdict::NotApplicable { why: "the run has no phase `converge`".to_owned() };
    };
    let leaders_until =
        healed + history.header.election_timeout_max_ms * 1_000 * ALLOWED_ELECTION_TIMEOUTS + ELECTION_SLACK_US;
    let writes_until = leaders_until + expect.writes_after_heal_ms * 1_000;
    let mut violations = ViolationCollector::default();
    let unseen = check_leaders_elected(history, healed, leaders_until, &mut violations);
    let is_fresh = check_writes_acked(history, healed, writes_until, &mut violations);
    check_no_joint_membership(history, &mut violations);
    convergence::check(history, &mut violations);
    if expect.moves_end {
        check_moves_finished(history, &mut violations);
    }
    match (violations.violation_count, unseen.first(), is_fresh) {
        (0, Some(group), _) => CheckVerdict::Unknown {
            why: format!(
                "nobody looked for leaders of {} groups, such as {group}, in the time after healing",
                unseen.len()
            ),
        },
        (0, None, false) => CheckVerdict::Unknown { why: "no event was sent after healing".to_owned() },
        _ => violations.into_verdict("nothing was seen after healing"),
    }
}

/// Returns every group for which the history records a leader.
fn observed_groups(history: &History) -> BTreeSet<GroupName> {
    let mut groups = BTreeSet::new();
    for observation in &history.observations {
        match &observation.what {
            Observation::Leader { group, .. } => drop(groups.insert(*group)),
            Observation::Scene { scene } => {
                groups.extend(scene.actors.iter().flat_map(|actor| actor.leads.iter().copied()))
            }
            _ => {}
        }
    }
    groups
}

/// Returns the time at which each group first had a leader after healing, in microseconds. The evidence is a replica's
/// report, a poll of the cluster or an acked write.
fn first_leader_times(history: &History, healed: u64) -> BTreeMap<GroupName, u64> {
    let mut led: BTreeMap<GroupName, u64> = BTreeMap::new();
    let mut note = |group: GroupName, at_us: u64| {
        let first = led.entry(group).or_insert(at_us);
        *first = at_us.min(*first);
    };
    for observation in history.observations.iter().filter(|observation| observation.at_us >= healed) {
        match &observation.what {
            Observation::Leader { group, .. } => note(*group, observation.at_us),
            Observation::Scene { scene } => {
                let up = scene.actors.iter().filter(|actor| actor.is_up);
                up.flat_map(|actor| &actor.leads).for_each(|group| note(*group, observation.at_us));
            }
            _ => {}
        }
    }
    for operation in history.operations.iter().filter(|operation| operation.called_us >= healed) {
        if let (Some(CallResponse::Event { position: Some(position), .. }), Some(acked)) =
            (operation.response(), operation.acked_us())
        {
            note(position.group, acked);
        }
    }
    led
}

/// Checks that every group has a leader by `until`, and returns the groups for which the history has no evidence.
fn check_leaders_elected(
    history: &History,
    healed: u64,
    until: u64,
    violations: &mut ViolationCollector,
) -> Vec<GroupName> {
    let led = first_leader_times(history, healed);
    // Backends record roles only when they change, so the last record before the deadline is still current.
    let last = history.cluster_roles().filter(|(at_us, _)| *at_us <= until).max_by_key(|(at_us, _)| *at_us);
    let standing = last.map(|(_, roles)| {
        let up = roles.actors.iter().filter(|actor| actor.is_up);
        up.flat_map(|actor| actor.leads.iter().copied()).collect::<BTreeSet<GroupName>>()
    });
    let mut unseen = Vec::new();
    for group in observed_groups(history) {
        match led.get(&group) {
            Some(first) if *first <= until => violations.checked_count += 1,
            _ if standing.as_ref().is_some_and(|led| led.contains(&group)) => violations.checked_count += 1,
            Some(first) => {
                let what = format!(
                    "{group} was first seen with a leader {} after healing; {} are allowed",
                    format_seconds(first - healed),
                    format_seconds(until - healed)
                );
                violations.add("late leader", what, Vec::new(), Some(*first));
            }
            None if standing.is_some() => {
                violations.add(
                    "no leader",
                    format!("{group} had no leader {} after healing", format_seconds(until - healed)),
                    Vec::new(),
                    Some(until),
                );
            }
            None => unseen.push(group),
        }
    }
    unseen
}

fn position_group(operation: &ClientOperation) -> Option<GroupName> {
    match operation.response() {
        Some(CallResponse::Event { position, .. }) => position.map(|position| position.group),
        _ => None,
    }
}

/// Checks that events sent after healing are acked in time. Returns false if none was sent.
fn check_writes_acked(history: &History, healed: u64, until: u64, violations: &mut ViolationCollector) -> bool {
    let is_event = |operation: &&ClientOperation| matches!(operation.call, ClientCall::Event { .. });
    let homes: BTreeMap<&str, GroupName> = history
        .operations
        .iter()
        .filter_map(|operation| Some((operation.call.user()?, position_group(operation)?)))
        .collect();
    let fresh: Vec<&ClientOperation> =
        history.operations.iter().filter(is_event).filter(|one| one.called_us >= healed).collect();
    // Find the time of the first ack for each shard that was sent an event.
    let mut acked: BTreeMap<GroupName, Option<u64>> = BTreeMap::new();
    for operation in &fresh {
        let Some(group) = operation.call.user().and_then(|user| homes.get(user)) else { continue };
        let first = acked.entry(*group).or_default();
        *first = [*first, operation.acked_us()].into_iter().flatten().min();
    }
    for (group, first) in acked {
        match first {
            Some(first) if first <= until => violations.checked_count += 1,
            Some(first) => {
                let what = format!(
                    "the first event of {group} was acked {} after healing; {} are allowed",
                    format_seconds(first - healed),
                    format_seconds(until - healed)
                );
                violations.add("late write", what, Vec::new(), Some(first));
            }
            None => {
                violations.add("no write", format!("no event of {group} was acked after healing"), Vec::new(), None)
            }
        }
    }
    let audit = history.phase_start_us(RunPhase::Audit).unwrap_or(u64::MAX);
    for operation in fresh.iter().filter(|operation| operation.called_us > until && operation.called_us < audit) {
        let (CallOutcome::Rejected(error_response) | CallOutcome::Unknown(error_response)) = &operation.outcome else {
            continue;
        };
        let is_finished = operation.returned_us.is_some_and(|returned| returned < audit);
        if is_finished && error_response.kind != "overloaded" && error_response.kind != "invalid" {
            let what = format!(
                "an event sent {} after healing was not acked: {}",
                format_seconds(operation.called_us - healed),
                error_response.kind
            );
            violations.add("write failed after healing", what, vec![operation.id], operation.returned_us);
        }
    }
    !fresh.is_empty()
}

fn check_no_joint_membership(history: &History, violations: &mut ViolationCollector) {
    let mut newest: BTreeMap<GroupName, (u64, bool, u64)> = BTreeMap::new();
    for observation in &history.observations {
        if let Observation::Membership { group, index, is_joint, .. } = &observation.what {
            let seen = (*index, *is_joint, observation.at_us);
            let kept = newest.entry(*group).or_insert(seen);
            if seen.0 >= kept.0 {
                *kept = seen;
            }
        }
    }
    for (group, (index, is_joint, at_us)) in newest {
        violations.checked_count += 1;
        if is_joint {
            let what = format!("the membership of {group} is still the joint one of @{index}");
            violations.add("joint membership left open", what, Vec::new(), Some(at_us));
        }
    }
}

fn check_moves_finished(history: &History, violations: &mut ViolationCollector) {
    let mut open: BTreeMap<(GroupName, MemberName), (bool, u64)> = BTreeMap::new();
    for observation in &history.observations {
        if let Observation::Move { shard, to, is_over: is_finished, .. } = &observation.what {
            open.insert((*shard, *to), (*is_finished, observation.at_us));
        }
    }
    for ((shard, to), (is_finished, at_us)) in open {
        violations.checked_count += 1;
        if !is_finished {
            violations.add(
                "move not finished",
                format!("{shard} is still on its way to {to}"),
                Vec::new(),
                Some(at_us),
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::{HistoryBuilder, discard, event, violation_kinds};
    use super::*;
    use crate::history::RecordedEventOutcome;
    use crate::target::{ClusterRoles, MemberRole};

    const S: u64 = 1_000_000;

    fn leader(group: GroupName) -> Observation {
        Observation::Leader { group, term: 1, member: MemberName::node(1) }
    }

    fn scene(leads: &[GroupName]) -> Observation {
        let leads = leads.iter().copied().collect();
        let actor = MemberRole { leads, ..MemberRole::idle(MemberName::node(1), true) };
        Observation::Scene { scene: ClusterRoles { actors: vec![actor], ..ClusterRoles::default() } }
    }

    /// Builds a history that is healed at 100 s, so that leaders are due by 105 s and writes by 110 s.
    fn healed() -> HistoryBuilder {
        let mut builder = HistoryBuilder::new();
        builder.phase(0, RunPhase::Baseline).phase(100 * S, RunPhase::Converge);
        builder.observe(1, leader(GroupName::Users(0))).observe(1, leader(GroupName::Items(0)));
        builder.event((S, 2 * S), "a", RecordedEventOutcome::Accepted, "users/0@1");
        builder
    }

    fn judged(tell: impl FnOnce(&mut HistoryBuilder)) -> CheckVerdict {
        let mut builder = healed();
        tell(&mut builder);
        check(&builder.history, &Expectations::default())
    }

    fn well(builder: &mut HistoryBuilder) {
        builder
            .event((101 * S, 102 * S), "b", RecordedEventOutcome::Accepted, "users/0@2")
            .observe(103 * S, scene(&[GroupName::Users(0), GroupName::Items(0)]));
    }

    #[test]
    fn a_cluster_that_comes_back_in_time_passes() {
        let membership = |index, is_joint| {
            let voters = [MemberName::node(1)].into();
            Observation::Membership { group: GroupName::Users(0), index, voters, learners: BTreeSet::new(), is_joint }
        };
        let verdict = judged(|builder| {
            well(builder);
            let to = MemberName::node(2);
            let moving =
                |is_finished| Observation::Move { shard: GroupName::Users(0), from: None, to, is_over: is_finished };
            builder
                .observe(S, moving(false))
                .observe(104 * S, moving(true))
                .observe(S, membership(3, true))
                .observe(104 * S, membership(4, false));
        });
        assert!(verdict.is_pass(), "{verdict}");
        let open = judged(|builder| {
            well(builder);
            builder.observe(S, membership(3, true));
        });
        assert_eq!(violation_kinds(&open), ["joint membership left open"]);
    }

    #[test]
    fn a_group_that_stays_without_a_leader_or_gets_one_late_fails() {
        let none = judged(|builder| {
            well(builder);
            builder
                .observe(S, leader(GroupName::Users(1)))
                .observe(106 * S, scene(&[GroupName::Users(0), GroupName::Items(0)]));
        });
        assert_eq!(violation_kinds(&none), ["no leader"]);
        let late = judged(|builder| {
            well(builder);
            builder
                .observe(S, leader(GroupName::Users(1)))
                .observe(106 * S, scene(&[GroupName::Users(0), GroupName::Items(0), GroupName::Users(1)]));
        });
        assert_eq!(violation_kinds(&late), ["late leader"]);
        let unseen = judged(|builder| {
            discard(builder.event((101 * S, 102 * S), "b", RecordedEventOutcome::Accepted, "users/0@2"))
        });
        assert!(matches!(unseen, CheckVerdict::Unknown { .. }), "nobody looked at items/0: {unseen}");
        let steady = judged(|builder| {
            let groups = [GroupName::Users(0), GroupName::Items(0)];
            builder.observe(2 * S, scene(&groups)).event(
                (101 * S, 102 * S),
                "b",
                RecordedEventOutcome::Accepted,
                "users/0@2",
            );
        });
        assert!(steady.is_pass(), "a scene that did not change still holds: {steady}");
    }

    #[test]
    fn fresh_writes_must_be_acked_and_must_be_tried() {
        let seen = |builder: &mut HistoryBuilder| {
            discard(builder.observe(103 * S, scene(&[GroupName::Users(0), GroupName::Items(0)])))
        };
        assert!(matches!(judged(seen), CheckVerdict::Unknown { .. }));
        let never = judged(|builder| {
            seen(builder);
            builder.unknown((101 * S, 104 * S), event("b"));
        });
        assert_eq!(violation_kinds(&never), ["no write"]);
        let late = judged(|builder| {
            seen(builder);
            builder.event((101 * S, 111 * S), "b", RecordedEventOutcome::Accepted, "users/0@2");
        });
        assert_eq!(violation_kinds(&late), ["late write"]);
        let still = judged(|builder| {
            well(builder);
            builder.rejected((120 * S, 121 * S), event("c"));
        });
        assert_eq!(violation_kinds(&still), ["write failed after healing"]);
    }

    #[test]
    fn a_move_that_hangs_fails_unless_the_scenario_lets_it() {
        let hang = |builder: &mut HistoryBuilder| {
            well(builder);
            let to = MemberName::node(2);
            builder.observe(S, Observation::Move { shard: GroupName::Users(0), from: None, to, is_over: false });
        };
        assert_eq!(violation_kinds(&judged(hang)), ["move not finished"]);
        let mut builder = healed();
        hang(&mut builder);
        assert!(check(&builder.history, &Expectations { moves_end: false, ..Expectations::default() }).is_pass());
        assert!(matches!(
            check(&HistoryBuilder::new().history, &Expectations::default()),
            CheckVerdict::NotApplicable { .. }
        ));
    }
}
