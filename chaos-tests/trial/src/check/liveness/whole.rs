//! Checks convergence after the faults end: every shard has all its replicas, and all have caught up. This applies at
//! the end of a run that had time to converge, if the backend reports replica progress.

use super::super::Findings;
use crate::fault::Kind;
use crate::history::{History, Observed};
use crate::name::{Group, Member, Role};
use crate::world::Phase;
use std::collections::{BTreeMap, BTreeSet};

/// A replica's progress when last observed.
#[derive(Clone, Copy)]
struct Place {
    at_us: u64,
    committed: u64,
    applied: u64,
}

/// The time allowed for a committed entry to reach every replica and for the backend to observe that.
const ON_ITS_WAY_US: u64 = 500_000;

pub(super) fn check(history: &History, findings: &mut Findings) {
    let audit = history.began_us(Phase::Audit).unwrap_or(u64::MAX);
    // Entries that were committed just before the audit may still be replicating.
    let (places, earlier) = (places(history, audit), places(history, audit.saturating_sub(ON_ITS_WAY_US)));
    let gone = gone(history);
    let living = (1..=history.header.nodes).map(Member::node).filter(|node| !gone.contains(node)).count();
    let wanted = living.min(history.header.replication as usize);
    for (group, voters) in voters(history) {
        let there: Vec<Member> = voters.iter().copied().filter(|voter| !gone.contains(voter)).collect();
        let known: Vec<(Member, Place)> =
            there.iter().filter_map(|member| Some((*member, *places.get(&(group, *member))?))).collect();
        // The local backend reports only planned memberships and no replica progress, so there only replicas on
        // permanently killed nodes can be detected as missing.
        if known.is_empty() && gone.is_empty() {
            continue;
        }
        findings.judged += 1;
        if group != Group::Catalog && there.len() < wanted {
            let what = format!("{group} has {} replicas on nodes that are there, {wanted} are possible", there.len());
            findings.add("replica not made anew", what, Vec::new(), None);
        }
        let committed = |member: &Member| earlier.get(&(group, *member)).map(|place| place.committed);
        let end = there.iter().filter_map(committed).max().unwrap_or(0);
        for (member, place) in known {
            if place.applied < end {
                let what = format!("{group} on {member} has applied {} of {end} entries", place.applied);
                findings.add("replica left behind", what, Vec::new(), Some(place.at_us));
            }
        }
    }
}

/// Returns each replica's last observed progress before `end`. The cut-off is needed because the audit's reads go
/// through the log too.
fn places(history: &History, end: u64) -> BTreeMap<(Group, Member), Place> {
    let mut places: BTreeMap<(Group, Member), Place> = BTreeMap::new();
    for sighting in history.observed.iter().filter(|sighting| sighting.at_us < end) {
        let Observed::Replica { group, member, committed, applied, .. } = sighting.what else {
            continue;
        };
        let place = Place { at_us: sighting.at_us, committed, applied };
        let kept = places.entry((group, member)).or_insert(place);
        if kept.at_us <= place.at_us {
            *kept = place;
        }
    }
    places
}

/// Returns the voters of each group's newest membership.
fn voters(history: &History) -> BTreeMap<Group, &BTreeSet<Member>> {
    let mut newest: BTreeMap<Group, ((u64, u64), &BTreeSet<Member>)> = BTreeMap::new();
    for sighting in &history.observed {
        if let Observed::Membership { group, index, voters, .. } = &sighting.what {
            let order = (*index, sighting.at_us);
            let kept = newest.entry(*group).or_insert((order, voters));
            if kept.0 <= order {
                *kept = (order, voters);
            }
        }
    }
    newest.into_iter().map(|(group, (_, voters))| (group, voters)).collect()
}

/// Returns the nodes that were killed permanently.
fn gone(history: &History) -> BTreeSet<Member> {
    let marks = history.faults.iter().filter(|mark| mark.fault.kind() == Kind::KillForGood);
    let hit = marks.filter_map(|mark| match &mark.applied {
        crate::world::Applied::Installed { on, .. } => Some(on),
        _ => None,
    });
    hit.flatten().copied().filter(|member| member.role == Role::Node).collect()
}

#[cfg(test)]
mod tests {
    use super::super::super::story::{Story, end};
    use super::*;

    const GROUP: Group = Group::Users(0);

    fn replica(node: u32, applied: u64) -> Observed {
        of(node, 9, applied)
    }

    fn of(node: u32, committed: u64, applied: u64) -> Observed {
        let (member, last, purged, snapshot) = (Member::node(node), committed, None, None);
        Observed::Replica { group: GROUP, member, replica: 0, term: 1, last, committed, applied, purged, snapshot }
    }

    fn found(tell: impl FnOnce(&mut Story)) -> Vec<String> {
        let mut story = Story::new();
        let voters = (1..=3).map(Member::node).collect();
        let learners = BTreeSet::new();
        story.see(1, Observed::Membership { group: GROUP, index: 1, voters, learners, is_joint: false });
        for node in 1..=3 {
            story.see(2, replica(node, 3)).see(3, replica(node, 9));
        }
        tell(&mut story);
        let mut findings = Findings::default();
        check(&story.history, &mut findings);
        assert!(findings.judged > 0);
        findings.evidence.into_iter().map(|one| one.kind).collect()
    }

    #[test]
    fn a_shard_whose_replicas_are_level_is_whole() {
        assert!(found(|_| {}).is_empty());
    }

    #[test]
    fn what_was_committed_just_before_the_audit_may_be_on_its_way() {
        let at = |at_us| found(|story| end(story.see(at_us, of(1, 12, 12)).phase(2_000_000, Phase::Audit)));
        assert_eq!(at(1_990_000), Vec::<String>::new());
        assert_eq!(at(1_000_000), ["replica left behind", "replica left behind"]);
    }

    #[test]
    fn a_replica_that_lags_or_is_not_made_anew_is_told() {
        assert_eq!(found(|story| end(story.see(4, replica(2, 7)))), ["replica left behind"]);
        let lost = |story: &mut Story| {
            story.history.header.nodes = 4;
            story.fault(4, "kill-for-good node-3", &[Member::node(3)]);
        };
        assert_eq!(found(lost), ["replica not made anew"]);
        assert!(found(|story| end(story.fault(4, "kill-for-good node-3", &[Member::node(3)]))).is_empty());
    }
}
