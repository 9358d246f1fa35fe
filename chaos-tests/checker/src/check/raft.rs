//! Checks Raft's safety properties against the replicas' own reports (Ongaro and Ousterhout 2014, figure 3).

use super::{CheckVerdict, FaultSpan, ViolationCollector, fault_spans, format_seconds};
use crate::BackendKind;
use crate::fault::{FaultKind, FaultLayer};
use crate::history::{History, Observation};
use crate::names::{GroupName, MemberName};
use std::collections::BTreeMap;

/// Identifies a replica by group, member and replica id. The member is needed because a backend may not know the id.
type ReplicaKey = (GroupName, MemberName, u64);

pub(super) fn check(history: &History) -> CheckVerdict {
    let mut violations = ViolationCollector::default();
    let leaders = check_election_safety(history, &mut violations);
    let entries = check_state_machine_safety(history, &mut violations);
    check_log_terms_monotonic(&entries, &mut violations);
    check_leader_completeness(history, &leaders, &entries, &mut violations);
    check_term_and_commit_monotonic(history, &mut violations);
    check_snapshots_cover_purged_log(history, &mut violations);
    violations.into_verdict("no replica was observed")
}

/// The leader of one term.
struct TermLeader {
    member: MemberName,
    /// The time at which it was first seen leading.
    since_us: u64,
}

type LeadersByTerm = BTreeMap<(GroupName, u64), TermLeader>;

fn check_election_safety(history: &History, violations: &mut ViolationCollector) -> LeadersByTerm {
    let mut leaders = LeadersByTerm::new();
    for observation in &history.observations {
        let Observation::Leader { group, term, member } = &observation.fact else { continue };
        violations.checked_count += 1;
        let leader =
            leaders.entry((*group, *term)).or_insert(TermLeader { member: *member, since_us: observation.at_us });
        leader.since_us = leader.since_us.min(observation.at_us);
        let first = leader.member;
        // openraft orders leaders by term and replica id, so a higher id may succeed a leader within its term. Only the
        // simulation observes both, and encodes them as one term.
        if first != *member && history.header.backend == BackendKind::Sim {
            let message = format!("{group} has two leaders in term {term}: {first} and {member}");
            violations.add("two leaders", message, Vec::new(), Some(observation.at_us));
        }
    }
    leaders
}

/// A log entry, as reported by the first member that applied it.
#[derive(Clone, Copy)]
struct AppliedEntry<'a> {
    term: u64,
    hash: &'a str,
    member: MemberName,
    /// The time at which any member first applied it.
    applied_at_us: u64,
}

/// The applied entries, by group and log index.
type AppliedEntries<'a> = BTreeMap<(GroupName, u64), AppliedEntry<'a>>;

fn check_state_machine_safety<'a>(history: &'a History, violations: &mut ViolationCollector) -> AppliedEntries<'a> {
    let mut entries = AppliedEntries::new();
    for observation in &history.observations {
        let Observation::Applied { group, member, index, term, hash, .. } = &observation.fact else { continue };
        violations.checked_count += 1;
        let entry = AppliedEntry { term: *term, hash, member: *member, applied_at_us: observation.at_us };
        let known = entries.entry((*group, *index)).or_insert(entry);
        known.applied_at_us = known.applied_at_us.min(observation.at_us);
        let AppliedEntry { term: first_term, hash: first_hash, member: first, .. } = *known;
        if first_term != entry.term || first_hash != entry.hash {
            let message = format!(
                "{group}@{index}: {first} applied {first_hash} of term {first_term}, {member} applied {hash} of term {term}"
            );
            violations.add("different entries", message, Vec::new(), Some(observation.at_us));
        }
    }
    entries
}

fn check_log_terms_monotonic(entries: &AppliedEntries<'_>, violations: &mut ViolationCollector) {
    let successors = entries.iter().skip(1);
    for (((group, index), entry), ((next_group, next_index), next_entry)) in entries.iter().zip(successors) {
        let term = entry.term;
        let next_term = next_entry.term;
        if group == next_group && term > next_term {
            let message = format!("{group}@{index} is of term {term}, and @{next_index} after it of term {next_term}");
            violations.add("terms out of order", message, Vec::new(), None);
        }
    }
}

/// Checks that a leader's log contains every entry that was committed in an earlier term.
///
/// An entry of an earlier term may also be committed by a later leader, and the leaders in between need not have it
/// (figure 8 of the paper). An entry is therefore exempt if a later leader had taken over when it was first applied.
fn check_leader_completeness(
    history: &History,
    leaders: &LeadersByTerm,
    entries: &AppliedEntries<'_>,
    violations: &mut ViolationCollector,
) {
    for observation in &history.observations {
        let Observation::Replica { group, member, term, last, .. } = &observation.fact else { continue };
        if leaders.get(&(*group, *term)).is_none_or(|leader| leader.member != *member) {
            continue;
        }
        let later_leaders = leaders.range((*group, term.saturating_add(1))..=(*group, u64::MAX));
        let superseded_at_us = later_leaders.map(|(_, leader)| leader.since_us).min().unwrap_or(u64::MAX);
        // Terms never decrease along the log, so entries of older terms form a prefix. Search backwards for its end.
        let group_entries = entries.range((*group, 0)..=(*group, u64::MAX));
        let last_older_entry =
            group_entries.rev().find(|(_, entry)| entry.term < *term && entry.applied_at_us < superseded_at_us);
        if let Some(((_, index), AppliedEntry { term: entry_term, .. })) = last_older_entry
            && index > last
        {
            let message = format!(
                "{member} leads {group} in term {term} with a log up to {last}, but @{index} of term {entry_term} was committed"
            );
            violations.add("incomplete leader", message, Vec::new(), Some(observation.at_us));
        }
    }
}

/// Checks that a replica's term never decreases unless its data was lost, and that its commit index never decreases
/// unless it restarted.
fn check_term_and_commit_monotonic(history: &History, violations: &mut ViolationCollector) {
    let spans = fault_spans(history);
    let mut observations: Vec<_> = history.observations.iter().collect();
    observations.sort_by_key(|observation| observation.at_us);
    let mut last_reports: BTreeMap<ReplicaKey, (u64, u64, u64)> = BTreeMap::new();
    for observation in observations {
        let Observation::Replica { group, member, replica, term, committed, .. } = &observation.fact else { continue };
        violations.checked_count += 1;
        let before = last_reports.insert((*group, *member, *replica), (*term, *committed, observation.at_us));
        let Some((term_before, committed_before, before_us)) = before else { continue };
        let may_have_lost_data = was_affected(&spans, *member, before_us, observation.at_us, destroys_data);
        if *term < term_before && !may_have_lost_data {
            let message = format!("{group} on {member}: the term decreased from {term_before} to {term}");
            violations.add("term decreased", message, Vec::new(), Some(observation.at_us));
        }
        // A restarted process relearns the commit index from its leader. Healing can restart processes too.
        let may_have_restarted = was_affected(&spans, *member, before_us, observation.at_us, restarts_process);
        if *committed < committed_before && !may_have_restarted {
            let message = format!(
                "{group} on {member}: the commit index decreased from {committed_before} at {} to {committed} at {}",
                format_seconds(before_us),
                format_seconds(observation.at_us)
            );
            violations.add("commit index decreased", message, Vec::new(), Some(observation.at_us));
        }
    }
}

/// Returns true if a fault whose kind satisfies `is_relevant` affected the member during the interval.
fn was_affected(
    spans: &[FaultSpan],
    member: MemberName,
    from_us: u64,
    until_us: u64,
    is_relevant: fn(FaultKind) -> bool,
) -> bool {
    spans.iter().any(|span| {
        let targets_member = span.affected_members.is_empty() || span.affected_members.contains(&member);
        is_relevant(span.fault.kind()) && targets_member && span.overlaps(from_us, until_us)
    })
}

fn destroys_data(kind: FaultKind) -> bool {
    matches!(
        kind,
        FaultKind::Wipe | FaultKind::Replace | FaultKind::LosePermanently | FaultKind::BitRot | FaultKind::CopyDisk
    )
}

fn restarts_process(kind: FaultKind) -> bool {
    matches!(kind.layer(), FaultLayer::Process | FaultLayer::Disk | FaultLayer::Resource)
        || matches!(kind, FaultKind::RestartWith | FaultKind::Replace | FaultKind::LosePermanently)
}

/// Checks that there is no gap between a replica's snapshot and its log. With a gap, the replica could not bring a
/// lagging follower up to date when it is the leader.
fn check_snapshots_cover_purged_log(history: &History, violations: &mut ViolationCollector) {
    for observation in &history.observations {
        let Observation::Replica { group, member, purged: Some(purged), snapshot, .. } = &observation.fact else {
            continue;
        };
        if Some(*purged) > *snapshot {
            let end = snapshot.map_or("there is no snapshot".to_owned(), |end| format!("the snapshot ends at @{end}"));
            let message = format!("{group} on {member}: the log begins after @{purged}, {end}");
            violations.add("gap between snapshot and log", message, Vec::new(), Some(observation.at_us));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::{HistoryBuilder, violation_kinds};
    use super::*;

    const GROUP: GroupName = GroupName::Users(0);

    fn leader(node: u32, term: u64) -> Observation {
        Observation::Leader { group: GROUP, term, member: MemberName::node(node) }
    }

    fn applied(node: u32, index: u64, term: u64, hash: &str) -> Observation {
        Observation::Applied {
            group: GROUP,
            member: MemberName::node(node),
            replica: 0,
            index,
            term,
            hash: hash.to_owned(),
        }
    }

    fn replica(node: u32, term: u64, last: u64, committed: u64) -> Observation {
        let member = MemberName::node(node);
        let applied = committed;
        let purged = None;
        let snapshot = None;
        Observation::Replica { group: GROUP, member, replica: 0, term, last, committed, applied, purged, snapshot }
    }

    /// Builds a replica report with the given last purged index and snapshot index.
    fn compacted(purged: u64, snapshot: Option<u64>) -> Observation {
        let member = MemberName::node(1);
        let purged = Some(purged);
        Observation::Replica {
            group: GROUP,
            member,
            replica: 0,
            term: 1,
            last: 9,
            committed: 9,
            applied: 9,
            purged,
            snapshot,
        }
    }

    /// Returns the kinds of violation in a history of these observations, made one microsecond apart.
    fn violations_in(observations: Vec<Observation>) -> Vec<String> {
        let mut builder = HistoryBuilder::new();
        for (at_us, observation) in (1..).zip(observations) {
            builder.observe(at_us, observation);
        }
        violation_kinds(&check(&builder.history))
    }

    #[test]
    fn a_group_that_changes_its_leader_in_order_passes() {
        let mut builder = HistoryBuilder::new();
        builder
            .observe(1, leader(1, 1))
            .observe(2, applied(1, 1, 1, "a"))
            .observe(3, applied(2, 1, 1, "a"))
            .observe(4, replica(1, 1, 1, 1));
        builder
            .observe(5, leader(2, 2))
            .observe(6, replica(2, 2, 2, 1))
            .observe(7, applied(2, 2, 2, "b"))
            .observe(8, replica(1, 2, 2, 2));
        assert!(check(&builder.history).is_pass(), "{}", check(&builder.history));
    }

    #[test]
    fn a_leader_need_not_have_an_older_entry_that_only_its_successor_commits() {
        let observations =
            vec![leader(2, 2), replica(2, 2, 3, 0), leader(1, 3), replica(1, 3, 5, 5), applied(1, 4, 1, "a")];
        let verdict = violations_in(observations).concat();
        assert!(verdict.starts_with("pass"), "{verdict}");

        let without_successor = vec![leader(2, 2), replica(2, 2, 3, 0), applied(1, 4, 1, "a")];
        assert_eq!(violations_in(without_successor), ["incomplete leader"]);
    }

    #[test]
    fn every_kind_of_violation_is_found() {
        assert_eq!(violations_in(vec![leader(1, 3), leader(2, 3)]), ["two leaders"]);
        assert_eq!(violations_in(vec![applied(1, 4, 1, "a"), applied(2, 4, 1, "b")]), ["different entries"]);
        assert_eq!(violations_in(vec![applied(1, 4, 1, "a"), applied(2, 4, 2, "a")]), ["different entries"]);
        assert_eq!(violations_in(vec![applied(1, 4, 3, "a"), applied(2, 5, 2, "b")]), ["terms out of order"]);
        assert_eq!(
            violations_in(vec![applied(1, 4, 1, "a"), leader(2, 2), replica(2, 2, 3, 3)]),
            ["incomplete leader"]
        );
        assert_eq!(violations_in(vec![replica(1, 2, 5, 5), replica(1, 1, 5, 5)]), ["term decreased"]);
        assert_eq!(violations_in(vec![replica(1, 2, 5, 5), replica(1, 2, 5, 4)]), ["commit index decreased"]);
        assert_eq!(violations_in(vec![compacted(4, Some(4)), compacted(5, Some(4))]), ["gap between snapshot and log"]);
        assert_eq!(violations_in(vec![compacted(0, None)]), ["gap between snapshot and log"]);
    }

    #[test]
    fn a_restart_may_lower_the_commit_index_but_not_the_term() {
        let mut builder = HistoryBuilder::new();
        builder
            .observe(1, replica(1, 2, 5, 5))
            .fault(2, "kill node-1", &[MemberName::node(1)])
            .observe(3, replica(1, 2, 5, 3));
        assert!(check(&builder.history).is_pass());
        builder.observe(4, replica(1, 1, 5, 3));
        assert_eq!(violation_kinds(&check(&builder.history)), ["term decreased"]);
    }

    #[test]
    fn real_processes_may_change_their_leader_within_a_term() {
        let mut builder = HistoryBuilder::new();
        builder.history.header.backend = BackendKind::Local;
        builder.observe(1, leader(1, 3));
        builder.observe(2, leader(2, 3));
        assert!(!matches!(check(&builder.history), CheckVerdict::Fail { .. }));
    }
}
