//! Checks that all replicas of a group have the same state at the same log index, by comparing their digests.

use super::{CheckVerdict, ViolationCollector};
use crate::history::{History, Observation};
use crate::names::{GroupName, MemberName};
use std::collections::{BTreeMap, BTreeSet};

/// One member's report of its digest.
struct DigestReport<'a> {
    digest: &'a str,
    member: MemberName,
    at_us: u64,
}

pub(super) fn check(history: &History) -> CheckVerdict {
    let mut digests: BTreeMap<(GroupName, u64), Vec<DigestReport<'_>>> = BTreeMap::new();
    for observation in &history.observations {
        if let Observation::Digest { group, member, index, digest, .. } = &observation.fact {
            let report = DigestReport { digest, member: *member, at_us: observation.at_us };
            digests.entry((*group, *index)).or_default().push(report);
        }
    }

    let mut violations = ViolationCollector::default();
    for ((group, index), reports) in &digests {
        let members: BTreeSet<MemberName> = reports.iter().map(|report| report.member).collect();
        violations.checked_count += u64::from(members.len() > 1);
        let mut by_digest: BTreeMap<&str, BTreeSet<MemberName>> = BTreeMap::new();
        for report in reports {
            by_digest.entry(report.digest).or_default().insert(report.member);
        }
        if by_digest.len() > 1 {
            let descriptions = by_digest.iter().map(|(digest, members)| {
                let members: Vec<String> = members.iter().map(MemberName::to_string).collect();
                format!("{} has {digest}", members.join(" and "))
            });
            let message = format!("{group}@{index}: {}", descriptions.collect::<Vec<_>>().join(", "));
            let at_us = reports.iter().map(|report| report.at_us).max();
            let kind = if members.len() == 1 { "unstable digest" } else { "different state" };
            violations.add(kind, message, Vec::new(), at_us);
        }
    }

    let is_unreplicated = history.header.replication == 1;
    match (violations.violation_count, violations.checked_count, digests.is_empty()) {
        (0, 0, false) if is_unreplicated => {
            CheckVerdict::NotApplicable { reason: "every shard has one replica".to_owned() }
        }
        (0, 0, false) => {
            CheckVerdict::Unknown { reason: "no two replicas reported a digest for the same index".to_owned() }
        }
        _ => violations.into_verdict("no replica reported a digest"),
    }
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::{HistoryBuilder, violation_kinds};
    use super::*;

    fn digest(member: u32, index: u64, digest: &str) -> Observation {
        let group = GroupName::Users(0);
        let member = MemberName::node(member);
        Observation::Digest { group, member, replica: 0, index, digest: digest.to_owned() }
    }

    #[test]
    fn replicas_that_agree_at_an_index_pass_and_others_fail() {
        let mut builder = HistoryBuilder::new();
        builder.observe(1, digest(1, 5, "x")).observe(2, digest(2, 5, "x")).observe(3, digest(3, 9, "y"));
        assert_eq!(check(&builder.history), CheckVerdict::Pass { checked: 1 });
        builder.observe(4, digest(2, 9, "z"));
        assert_eq!(violation_kinds(&check(&builder.history)), ["different state"]);
    }

    #[test]
    fn two_digests_from_one_replica_fail_and_a_single_digest_is_inconclusive() {
        let mut builder = HistoryBuilder::new();
        builder.observe(1, digest(1, 5, "x"));
        assert!(matches!(check(&builder.history), CheckVerdict::Unknown { .. }));
        builder.observe(2, digest(1, 5, "y"));
        assert_eq!(violation_kinds(&check(&builder.history)), ["unstable digest"]);
        assert!(matches!(check(&HistoryBuilder::new().history), CheckVerdict::NotApplicable { .. }));
    }
}
