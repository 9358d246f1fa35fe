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
    let Some(healed_us) = history.phase_start_us(RunPhase::Converge) else {
        return CheckVerdict::NotApplicable { why: "the run has no phase `converge`".to_owned() };
    };
    let leaders_until =
        healed_us + history.header.election_timeout_max_ms * 1_000 * ALLOWED_ELECTION_TIMEOUTS + ELECTION_SLACK_US;
    let writes_until = leaders_until + expect.writes_after_heal_ms * 1_000;
    let mut violations = ViolationCollector::default();
    let unobserved_groups = check_leaders_elected(history, healed_us, leaders_until, &mut violations);
    let has_new_writes = check_writes_acked(history, healed_us, writes_until, &mut violations);
    check_no_joint_membership(history, &mut violations);
    convergence::check(history, &mut violations);
    if expect.moves_end {
        check_moves_finished(history, &mut violations);
    }
    match (violations.violation_count, unobserved_groups.first(), has_new_writes) {
        (0, Some(group), _) => CheckVerdict::Unknown {
            why: format!(
                "the leaders of {} group(s), such as {group}, were not observed after healing",
                unobserved_groups.len()
            ),
        },
        (0, None, false) => CheckVerdict::Unknown { why: "no event was sent after healing".to_owned() },
        _ => violations.into_verdict("nothing was observed after healing"),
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
fn first_leader_times(history: &History, healed_us: u64) -> BTreeMap<GroupName, u64> {
    let mut leader_times: BTreeMap<GroupName, u64> = BTreeMap::new();
    let mut record_leader = |group: GroupName, at_us: u64| {
        let first = leader_times.entry(group).or_insert(at_us);
        *first = at_us.min(*first);
    };
    for observation in history.observations.iter().filter(|observation| observation.at_us >= healed_us) {
        match &observation.what {
            Observation::Leader { group, .. } => record_leader(*group, observation.at_us),
            Observation::Scene { scene } => {
                let up = scene.actors.iter().filter(|actor| actor.is_up);
                up.flat_map(|actor| &actor.leads).for_each(|group| record_leader(*group, observation.at_us));
            }
            _ => {}
        }
    }
    for operation in history.operations.iter().filter(|operation| operation.called_us >= healed_us) {
        if let (Some(CallResponse::Event { position: Some(position), .. }), Some(acked)) =
            (operation.response(), operation.acked_us())
        {
            record_leader(position.group, acked);
        }
    }
    leader_times
}

/// Checks that every group has a leader by `deadline_us`, and returns the groups for which the history has no evidence.
fn check_leaders_elected(
    history: &History,
    healed_us: u64,
    deadline_us: u64,
    violations: &mut ViolationCollector,
) -> Vec<GroupName> {
    let leader_times = first_leader_times(history, healed_us);
    // Backends record roles only when they change, so the last record before the deadline is still current.
    let last = history.cluster_roles().filter(|(at_us, _)| *at_us <= deadline_us).max_by_key(|(at_us, _)| *at_us);
    let groups_led_at_deadline = last.map(|(_, roles)| {
        let up = roles.actors.iter().filter(|actor| actor.is_up);
        up.flat_map(|actor| actor.leads.iter().copied()).collect::<BTreeSet<GroupName>>()
    });
    let mut unobserved_groups = Vec::new();
    for group in observed_groups(history) {
        match leader_times.get(&group) {
            Some(first) if *first <= deadline_us => violations.checked_count += 1,
            _ if groups_led_at_deadline.as_ref().is_some_and(|leader_times| leader_times.contains(&group)) => {
                violations.checked_count += 1
            }
            Some(first) => {
                let message = format!(
                    "{group} was first seen with a leader {} after healing; {} are allowed",
                    format_seconds(first - healed_us),
                    format_seconds(deadline_us - healed_us)
                );
                violations.add("late leader", message, Vec::new(), Some(*first));
            }
            None if groups_led_at_deadline.is_some() => {
                violations.add(
                    "no leader",
                    format!("{group} had no leader {} after healing", format_seconds(deadline_us - healed_us)),
                    Vec::new(),
                    Some(deadline_us),
                );
            }
            None => unobserved_groups.push(group),
        }
    }
    unobserved_groups
}

fn position_group(operation: &ClientOperation) -> Option<GroupName> {
    match operation.response() {
        Some(CallResponse::Event { position, .. }) => position.map(|position| position.group),
        _ => None,
    }
}

/// Checks that events sent after healing are acked in time. Returns false if none was sent.
fn check_writes_acked(
    history: &History,
    healed_us: u64,
    deadline_us: u64,
    violations: &mut ViolationCollector,
) -> bool {
    let is_event = |operation: &&ClientOperation| matches!(operation.call, ClientCall::Event { .. });
    let user_shards: BTreeMap<&str, GroupName> = history
        .operations
        .iter()
        .filter_map(|operation| Some((operation.call.user()?, position_group(operation)?)))
        .collect();
    let new_events: Vec<&ClientOperation> =
        history.operations.iter().filter(is_event).filter(|operation| operation.called_us >= healed_us).collect();
    // Find the time of the first ack for each shard that was sent an event.
    let mut acked: BTreeMap<GroupName, Option<u64>> = BTreeMap::new();
    for operation in &new_events {
        let Some(group) = operation.call.user().and_then(|user| user_shards.get(user)) else { continue };
        let first = acked.entry(*group).or_default();
        if let Some(acked_us) = operation.acked_us() {
            *first = Some(first.map_or(acked_us, |first_us| first_us.min(acked_us)));
        }
    }
    for (group, first) in acked {
        match first {
            Some(first) if first <= deadline_us => violations.checked_count += 1,
            Some(first) => {
                let message = format!(
                    "the first event of {group} was acked {} after healing; {} are allowed",
                    format_seconds(first - healed_us),
                    format_seconds(deadline_us - healed_us)
                );
                violations.add("late write", message, Vec::new(), Some(first));
            }
            None => {
                violations.add("no write", format!("no event of {group} was acked after healing"), Vec::new(), None)
            }
        }
    }
    let audit_us = history.phase_start_us(RunPhase::Audit).unwrap_or(u64::MAX);
    for operation in
        new_events.iter().filter(|operation| operation.called_us > deadline_us && operation.called_us < audit_us)
    {
        let (CallOutcome::Rejected(error_response) | CallOutcome::Unknown(error_response)) = &operation.outcome else {
            continue;
        };
        let is_finished = operation.returned_us.is_some_and(|returned| returned < audit_us);
        if is_finished && error_response.kind != "overloaded" && error_response.kind != "invalid" {
            let message = format!(
                "an event sent {} after healing was not acked: {}",
                format_seconds(operation.called_us - healed_us),
                error_response.kind
            );
            violations.add("write failed after healing", message, vec![operation.id], operation.returned_us);
        }
    }
    !new_events.is_empty()
}

fn check_no_joint_membership(history: &History, violations: &mut ViolationCollector) {
    let mut newest: BTreeMap<GroupName, (u64, bool, u64)> = BTreeMap::new();
    for observation in &history.observations {
        if let Observation::Membership { group, index, is_joint, .. } = &observation.what {
            let is_newest = newest.get(group).is_none_or(|(newest_index, ..)| index >= newest_index);
            if is_newest {
                newest.insert(*group, (*index, *is_joint, observation.at_us));
            }
        }
    }
    for (group, (index, is_joint, at_us)) in newest {
        violations.checked_count += 1;
        if is_joint {
            let message = format!("{group} still has the joint membership from index {index}");
            violations.add("joint membership left open", message, Vec::new(), Some(at_us));
        }
    }
}

fn check_moves_finished(history: &History, violations: &mut ViolationCollector) {
    let mut moves: BTreeMap<(GroupName, MemberName), (bool, u64)> = BTreeMap::new();
    for observation in &history.observations {
        if let Observation::Move { shard, to, is_over: is_finished, .. } = &observation.what {
            moves.insert((*shard, *to), (*is_finished, observation.at_us));
        }
    }
    for ((shard, to), (is_finished, at_us)) in moves {
        violations.checked_count += 1;
        if !is_finished {
            violations.add("move not finished", format!("{shard} is still moving to {to}"), Vec::new(), Some(at_us));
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

    fn check_history(build: impl FnOnce(&mut HistoryBuilder)) -> CheckVerdict {
        let mut builder = healed();
        build(&mut builder);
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
        let verdict = check_history(|builder| {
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
        let open = check_history(|builder| {
            well(builder);
            builder.observe(S, membership(3, true));
        });
        assert_eq!(violation_kinds(&open), ["joint membership left open"]);
    }

    #[test]
    fn a_group_that_stays_without_a_leader_or_gets_one_late_fails() {
        let none = check_history(|builder| {
            well(builder);
            builder
                .observe(S, leader(GroupName::Users(1)))
                .observe(106 * S, scene(&[GroupName::Users(0), GroupName::Items(0)]));
        });
        assert_eq!(violation_kinds(&none), ["no leader"]);
        let late = check_history(|builder| {
            well(builder);
            builder
                .observe(S, leader(GroupName::Users(1)))
                .observe(106 * S, scene(&[GroupName::Users(0), GroupName::Items(0), GroupName::Users(1)]));
        });
        assert_eq!(violation_kinds(&late), ["late leader"]);
        let unseen = check_history(|builder| {
            discard(builder.event((101 * S, 102 * S), "b", RecordedEventOutcome::Accepted, "users/0@2"))
        });
        assert!(matches!(unseen, CheckVerdict::Unknown { .. }), "nobody looked at items/0: {unseen}");
        let steady = check_history(|builder| {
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
        assert!(matches!(check_history(seen), CheckVerdict::Unknown { .. }));
        let never = check_history(|builder| {
            seen(builder);
            builder.unknown((101 * S, 104 * S), event("b"));
        });
        assert_eq!(violation_kinds(&never), ["no write"]);
        let late = check_history(|builder| {
            seen(builder);
            builder.event((101 * S, 111 * S), "b", RecordedEventOutcome::Accepted, "users/0@2");
        });
        assert_eq!(violation_kinds(&late), ["late write"]);
        let still = check_history(|builder| {
            well(builder);
            builder.rejected((120 * S, 121 * S), event("c"));
        });
        assert_eq!(violation_kinds(&still), ["write failed after healing"]);
    }

    #[test]
    fn a_stuck_move_fails_unless_the_scenario_allows_it() {
        let hang = |builder: &mut HistoryBuilder| {
            well(builder);
            let to = MemberName::node(2);
            builder.observe(S, Observation::Move { shard: GroupName::Users(0), from: None, to, is_over: false });
        };
        assert_eq!(violation_kinds(&check_history(hang)), ["move not finished"]);
        let mut builder = healed();
        hang(&mut builder);
        assert!(check(&builder.history, &Expectations { moves_end: false, ..Expectations::default() }).is_pass());
        assert!(matches!(
            check(&HistoryBuilder::new().history, &Expectations::default()),
            CheckVerdict::NotApplicable { .. }
        ));
    }
}
