//! Checks that the cluster recovers after healing: leaders are elected in time, new writes succeed, joint memberships,
//! moves and splits finish, and all shards are fully replicated.

mod convergence;

use super::shard_sets::ObservedShardMaps;
use super::{CheckVerdict, ViolationCollector, format_seconds};
use crate::backend::RunPhase;
use crate::expectations::Expectations;
use crate::history::{CallOutcome, CallResponse, ClientCall, ClientOperation, History, Observation};
use crate::names::{GroupName, MemberName};
use std::collections::{BTreeMap, BTreeSet};

/// Time allowed for elections after healing, in maximum election time-outs. `ELECTION_SLACK_US` is added to it.
const ALLOWED_ELECTION_TIMEOUTS: u64 = 4;
const ELECTION_SLACK_US: u64 = 1_000_000;

pub(super) fn check(history: &History, expect: &Expectations) -> CheckVerdict {
    let Some(healed_us) = history.phase_start_us(RunPhase::Converge) else {
        return CheckVerdict::NotApplicable { reason: "the run has no phase `converge`".to_owned() };
    };
    let leader_deadline_us =
        healed_us + history.header.election_timeout_max_ms * 1_000 * ALLOWED_ELECTION_TIMEOUTS + ELECTION_SLACK_US;
    let write_deadline_us = leader_deadline_us + expect.writes_after_heal_ms * 1_000;
    let mut violations = ViolationCollector::default();
    let unobserved_groups = check_leaders_elected(history, healed_us, leader_deadline_us, &mut violations);
    let has_new_writes = check_writes_acked(history, healed_us, write_deadline_us, &mut violations);
    check_no_joint_membership(history, &mut violations);
    convergence::check(history, &mut violations);
    if expect.moves_must_finish {
        check_moves_finished(history, &mut violations);
        for shard in ObservedShardMaps::new(history).unfinished_splits() {
            violations.add("split not finished", format!("{shard} is still being split"), Vec::new(), None);
        }
    }
    match (violations.violation_count, unobserved_groups.first(), has_new_writes) {
        (0, Some(group), _) => CheckVerdict::Unknown {
            reason: format!(
                "the leaders of {} group(s), such as {group}, were not observed after healing",
                unobserved_groups.len()
            ),
        },
        (0, None, false) => CheckVerdict::Unknown { reason: "no event was sent after healing".to_owned() },
        _ => violations.into_verdict("nothing was observed after healing"),
    }
}

/// Returns every group for which the history records a leader.
fn observed_groups(history: &History) -> BTreeSet<GroupName> {
    let mut groups = BTreeSet::new();
    for observation in &history.observations {
        match &observation.fact {
            Observation::Leader { group, .. } => {
                groups.insert(*group);
            }
            Observation::Roles { roles } => {
                groups.extend(roles.members.iter().flat_map(|member| member.leads.iter().copied()))
            }
            _ => {}
        }
    }
    groups
}

/// Returns the time at which each group first had a leader after healing, in microseconds. The evidence is a replica's
/// report, a poll of the cluster or an acknowledged write.
fn first_leader_times(history: &History, healed_us: u64) -> BTreeMap<GroupName, u64> {
    let mut leader_times: BTreeMap<GroupName, u64> = BTreeMap::new();
    let mut record_leader = |group: GroupName, at_us: u64| {
        let first = leader_times.entry(group).or_insert(at_us);
        *first = at_us.min(*first);
    };
    for observation in history.observations.iter().filter(|observation| observation.at_us >= healed_us) {
        match &observation.fact {
            Observation::Leader { group, .. } => record_leader(*group, observation.at_us),
            Observation::Roles { roles } => {
                let running_members = roles.members.iter().filter(|member| member.is_up);
                for group in running_members.flat_map(|member| &member.leads) {
                    record_leader(*group, observation.at_us);
                }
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
    let last_roles = history.cluster_roles().filter(|(at_us, _)| *at_us <= deadline_us).max_by_key(|(at_us, _)| *at_us);
    let groups_led_at_deadline = last_roles.map(|(_, roles)| {
        let running_members = roles.members.iter().filter(|member| member.is_up);
        running_members.flat_map(|member| member.leads.iter().copied()).collect::<BTreeSet<GroupName>>()
    });
    let mut unobserved_groups = Vec::new();
    let shard_sets = ObservedShardMaps::new(history);
    let has_existed_since_healing =
        |group: &GroupName| shard_sets.exists_at(*group, healed_us) && shard_sets.exists_at_end(*group);
    for group in observed_groups(history).into_iter().filter(has_existed_since_healing) {
        match leader_times.get(&group) {
            Some(first) if *first <= deadline_us => violations.checked_count += 1,
            _ if groups_led_at_deadline.as_ref().is_some_and(|groups| groups.contains(&group)) => {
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

/// Checks that events sent after healing are acknowledged in time. Returns false if none was sent.
fn check_writes_acked(
    history: &History,
    healed_us: u64,
    deadline_us: u64,
    violations: &mut ViolationCollector,
) -> bool {
    let is_event = |operation: &&ClientOperation| matches!(operation.call, ClientCall::Event { .. });
    let shard_sets = ObservedShardMaps::new(history);
    let mut user_shards: BTreeMap<&str, GroupName> = history
        .operations
        .iter()
        .filter_map(|operation| Some((operation.call.user()?, position_group(operation)?)))
        .collect();
    user_shards.retain(|_, shard| shard_sets.exists_at_end(*shard));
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
        let (CallOutcome::Rejected(error) | CallOutcome::Unknown(error)) = &operation.outcome else {
            continue;
        };
        let is_finished = operation.returned_us.is_some_and(|returned| returned < audit_us);
        if is_finished && error.kind != "overloaded" && error.kind != "invalid" {
            let message = format!(
                "an event sent {} after healing was not acked: {}",
                format_seconds(operation.called_us - healed_us),
                error.kind
            );
            violations.add("write failed after healing", message, vec![operation.id], operation.returned_us);
        }
    }
    !new_events.is_empty()
}

fn check_no_joint_membership(history: &History, violations: &mut ViolationCollector) {
    let mut newest: BTreeMap<GroupName, (u64, bool, u64)> = BTreeMap::new();
    for observation in &history.observations {
        if let Observation::Membership { group, index, is_joint, .. } = &observation.fact {
            let is_newest = newest.get(group).is_none_or(|(newest_index, ..)| index >= newest_index);
            if is_newest {
                newest.insert(*group, (*index, *is_joint, observation.at_us));
            }
        }
    }
    let shard_sets = ObservedShardMaps::new(history);
    newest.retain(|group, _| shard_sets.exists_at_end(*group));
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
        if let Observation::Move { shard, to, is_finished, .. } = &observation.fact {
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
    use super::super::history_builder::{HistoryBuilder, event, violation_kinds};
    use super::*;
    use crate::history::RecordedEventOutcome;
    use crate::target::{ClusterRoles, MemberRole};

    const SECOND_US: u64 = 1_000_000;

    fn leader(group: GroupName) -> Observation {
        Observation::Leader { group, term: 1, member: MemberName::node(1) }
    }

    fn roles_with_leader_of(leads: &[GroupName]) -> Observation {
        let leads = leads.iter().copied().collect();
        let member = MemberRole { leads, ..MemberRole::idle(MemberName::node(1), true) };
        Observation::Roles { roles: ClusterRoles { members: vec![member], ..ClusterRoles::default() } }
    }

    /// Builds a history that is healed at 100 s, so that leaders are due by 105 s and writes by 110 s.
    fn healed_history() -> HistoryBuilder {
        let mut builder = HistoryBuilder::new();
        builder.phase(0, RunPhase::Baseline).phase(100 * SECOND_US, RunPhase::Converge);
        builder.observe(1, leader(GroupName::Users(0))).observe(1, leader(GroupName::Items(0)));
        builder.event((SECOND_US, 2 * SECOND_US), "a", RecordedEventOutcome::Accepted, "users/0@1");
        builder
    }

    fn check_history(build: impl FnOnce(&mut HistoryBuilder)) -> CheckVerdict {
        let mut builder = healed_history();
        build(&mut builder);
        check(&builder.history, &Expectations::default())
    }

    fn add_timely_recovery(builder: &mut HistoryBuilder) {
        builder
            .event((101 * SECOND_US, 102 * SECOND_US), "b", RecordedEventOutcome::Accepted, "users/0@2")
            .observe(103 * SECOND_US, roles_with_leader_of(&[GroupName::Users(0), GroupName::Items(0)]));
    }

    #[test]
    fn a_cluster_that_recovers_in_time_passes() {
        let membership = |index, is_joint| {
            let voters = [MemberName::node(1)].into();
            Observation::Membership { group: GroupName::Users(0), index, voters, learners: BTreeSet::new(), is_joint }
        };
        let verdict = check_history(|builder| {
            add_timely_recovery(builder);
            let to = MemberName::node(2);
            let moving = |is_finished| Observation::Move { shard: GroupName::Users(0), from: None, to, is_finished };
            builder
                .observe(SECOND_US, moving(false))
                .observe(104 * SECOND_US, moving(true))
                .observe(SECOND_US, membership(3, true))
                .observe(104 * SECOND_US, membership(4, false));
        });
        assert!(verdict.is_pass(), "{verdict}");
        let still_joint = check_history(|builder| {
            add_timely_recovery(builder);
            builder.observe(SECOND_US, membership(3, true));
        });
        assert_eq!(violation_kinds(&still_joint), ["joint membership left open"]);
    }

    #[test]
    fn a_group_that_stays_without_a_leader_or_gets_one_late_fails() {
        let leaderless = check_history(|builder| {
            add_timely_recovery(builder);
            builder
                .observe(SECOND_US, leader(GroupName::Users(1)))
                .observe(106 * SECOND_US, roles_with_leader_of(&[GroupName::Users(0), GroupName::Items(0)]));
        });
        assert_eq!(violation_kinds(&leaderless), ["no leader"]);
        let late = check_history(|builder| {
            add_timely_recovery(builder);
            builder.observe(SECOND_US, leader(GroupName::Users(1)));
            builder.observe(
                106 * SECOND_US,
                roles_with_leader_of(&[GroupName::Users(0), GroupName::Items(0), GroupName::Users(1)]),
            );
        });
        assert_eq!(violation_kinds(&late), ["late leader"]);
        let unobserved = check_history(|builder| {
            builder.event((101 * SECOND_US, 102 * SECOND_US), "b", RecordedEventOutcome::Accepted, "users/0@2");
        });
        assert!(
            matches!(unobserved, CheckVerdict::Unknown { .. }),
            "the verdict should be unknown, because items/0 was never observed: {unobserved}"
        );
        let unchanged_roles = check_history(|builder| {
            let groups = [GroupName::Users(0), GroupName::Items(0)];
            builder.observe(2 * SECOND_US, roles_with_leader_of(&groups));
            builder.event((101 * SECOND_US, 102 * SECOND_US), "b", RecordedEventOutcome::Accepted, "users/0@2");
        });
        assert!(
            unchanged_roles.is_pass(),
            "an earlier observation should still count if no role changed: {unchanged_roles}"
        );
    }

    #[test]
    fn writes_must_be_attempted_and_acked_after_healing() {
        let add_leaders = |builder: &mut HistoryBuilder| {
            builder.observe(103 * SECOND_US, roles_with_leader_of(&[GroupName::Users(0), GroupName::Items(0)]));
        };
        assert!(matches!(check_history(add_leaders), CheckVerdict::Unknown { .. }));
        let never_acked = check_history(|builder| {
            add_leaders(builder);
            builder.unknown((101 * SECOND_US, 104 * SECOND_US), event("b"));
        });
        assert_eq!(violation_kinds(&never_acked), ["no write"]);
        let late = check_history(|builder| {
            add_leaders(builder);
            builder.event((101 * SECOND_US, 111 * SECOND_US), "b", RecordedEventOutcome::Accepted, "users/0@2");
        });
        assert_eq!(violation_kinds(&late), ["late write"]);
        let rejected_late = check_history(|builder| {
            add_timely_recovery(builder);
            builder.rejected((120 * SECOND_US, 121 * SECOND_US), event("c"));
        });
        assert_eq!(violation_kinds(&rejected_late), ["write failed after healing"]);
    }

    #[test]
    fn a_split_must_finish_and_its_parent_needs_no_leader_afterwards() {
        let shards = |users: &[u16], splitting: &[u16]| Observation::Shards {
            shards: users.iter().copied().map(GroupName::Users).chain([GroupName::Items(0)]).collect(),
            splitting: splitting.iter().copied().map(GroupName::Users).collect(),
        };
        let start_split = |builder: &mut HistoryBuilder| {
            add_timely_recovery(builder);
            builder.observe(SECOND_US, leader(GroupName::Users(1))).observe(SECOND_US, shards(&[0, 1], &[1]));
        };
        assert_eq!(violation_kinds(&check_history(start_split)), ["no leader", "split not finished"]);
        let with_split_finished_at = |at_us: u64| {
            check_history(|builder| {
                start_split(builder);
                builder.observe(2 * SECOND_US, leader(GroupName::Users(2))).observe(at_us, shards(&[0, 2, 3], &[]));
            })
        };
        assert!(with_split_finished_at(107 * SECOND_US).is_pass());
        assert_eq!(violation_kinds(&with_split_finished_at(3 * SECOND_US)), ["no leader"], "users/2 needs one");
    }

    #[test]
    fn a_stuck_move_fails_unless_the_scenario_allows_it() {
        let add_stuck_move = |builder: &mut HistoryBuilder| {
            add_timely_recovery(builder);
            let to = MemberName::node(2);
            builder.observe(
                SECOND_US,
                Observation::Move { shard: GroupName::Users(0), from: None, to, is_finished: false },
            );
        };
        assert_eq!(violation_kinds(&check_history(add_stuck_move)), ["move not finished"]);
        let mut builder = healed_history();
        add_stuck_move(&mut builder);
        assert!(
            check(&builder.history, &Expectations { moves_must_finish: false, ..Expectations::default() }).is_pass()
        );
        assert!(matches!(
            check(&HistoryBuilder::new().history, &Expectations::default()),
            CheckVerdict::NotApplicable { .. }
        ));
    }
}
