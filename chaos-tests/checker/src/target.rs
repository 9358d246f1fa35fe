//! Fault targets: members selected by name, or by their role at the moment of injection.

use crate::names::{GroupName, MemberKind, MemberName};
use crate::text::{TextParseError, as_text};
use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

/// Selects the members that a fault affects. Each variant's description begins with its text form.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultTarget {
    /// `node-2`, `coordinator-1`: a member by name.
    Member(MemberName),
    /// `leader-of-most-shards`: the running node that leads the most groups. Ties go to the lowest number.
    MostLeaders,
    /// `leader-of:users/3`: the leader of a group.
    LeaderOf(GroupName),
    /// `follower-of:users/3`: the lowest-numbered running follower of a group.
    FollowerOf(GroupName),
    /// `follower`: the running node that leads fewest groups.
    Follower,
    /// `coordinator-leader`: the leader of the coordinators.
    CoordinatorLeader,
    /// `coordinator-follower`: the lowest-numbered running coordinator that is not the leader.
    CoordinatorFollower,
    /// `coordinator-majority`: the leader and enough other coordinators to form a majority.
    CoordinatorMajority,
    /// `majority-of:users/3`: a group's leader and enough other replicas to form a majority.
    MajorityOf(GroupName),
    /// `move-source`: the source node of the replica move in progress.
    MoveSource,
    /// `move-target`: the destination node of the replica move in progress.
    MoveTarget,
    /// `training-driver`: the driver of the running training job.
    TrainingDriver,
    /// `random(2)`: the given number of running nodes, sampled with the schedule's seed.
    Random(u32),
    /// `all`: every member.
    All,
    /// `all-nodes`: every node.
    AllNodes,
    /// `all-coordinators`: every coordinator.
    AllCoordinators,
    /// `zone:a`: every member of a zone.
    Zone(String),
    /// `rest`: all members that the fault's other targets do not select.
    Rest,
    /// `node-1+node-3`: the union of several targets.
    Many(Vec<FaultTarget>),
}

/// A member's state and Raft roles at one point in time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MemberRole {
    pub member: MemberName,
    /// The member's failure domain; empty if the cluster has no zones.
    #[serde(default)]
    pub zone: String,
    /// True if the process is running and not paused.
    pub is_up: bool,
    /// The groups that it leads.
    #[serde(default)]
    pub leads: BTreeSet<GroupName>,
    /// The groups of which it has a voting replica.
    #[serde(default)]
    pub holds: BTreeSet<GroupName>,
}

impl MemberRole {
    /// Creates a member that has no zone and no replicas.
    pub fn idle(member: MemberName, is_up: bool) -> MemberRole {
        MemberRole { member, zone: String::new(), is_up, leads: BTreeSet::new(), holds: BTreeSet::new() }
    }
}

/// The roles of all members at one point in time, against which fault targets are resolved.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClusterRoles {
    /// Every member known to the backend, including those that are down.
    pub members: Vec<MemberRole>,
    /// The source and destination of the replica move in progress, if any.
    #[serde(default)]
    pub moving: Option<(Option<MemberName>, Option<MemberName>)>,
    /// The driver of the running training job.
    #[serde(default)]
    pub driver: Option<MemberName>,
}

impl ClusterRoles {
    fn running_members(&self, kind: MemberKind) -> impl Iterator<Item = &MemberRole> {
        let mut running: Vec<&MemberRole> =
            self.members.iter().filter(|role| role.is_up && role.member.role == kind).collect();
        running.sort_by_key(|role| role.member);
        running.into_iter()
    }

    fn leader(&self, group: GroupName) -> Option<MemberName> {
        self.members.iter().find(|role| role.is_up && role.leads.contains(&group)).map(|role| role.member)
    }

    /// Selects a majority of a group's replicas, preferring the leader and then running members.
    fn majority(&self, group: GroupName, kind: MemberKind) -> BTreeSet<MemberName> {
        let mut holders: Vec<&MemberRole> = self
            .members
            .iter()
            .filter(|role| role.member.role == kind)
            .filter(|role| group == GroupName::Metadata || role.holds.contains(&group))
            .collect();
        holders.sort_by_key(|role| (!role.leads.contains(&group), !role.is_up, role.member));

        let majority_size = holders.len() / 2 + 1;
        holders.iter().take(majority_size).map(|role| role.member).collect()
    }

    fn members_matching(&self, is_wanted: impl Fn(&MemberRole) -> bool) -> BTreeSet<MemberName> {
        self.members.iter().filter(|role| is_wanted(role)).map(|role| role.member).collect()
    }
}

impl FaultTarget {
    /// Returns the members that this target selects, which is empty if none has the role. On its own,
    /// [`FaultTarget::Rest`] selects all members.
    ///
    /// `seed` determines what `random(n)` selects. Pass [`crate::FaultSchedule::seed_for_step`], so that a replay
    /// selects the same members.
    pub fn resolve(&self, roles: &ClusterRoles, seed: u64) -> BTreeSet<MemberName> {
        match self {
            FaultTarget::Member(member) => roles.members_matching(|role| role.member == *member),
            FaultTarget::MostLeaders => {
                let nodes = roles.running_members(MemberKind::Node);
                let busiest = nodes.min_by_key(|role| std::cmp::Reverse(role.leads.len()));
                to_set(busiest.map(|role| role.member))
            }
            FaultTarget::Follower => {
                let nodes = roles.running_members(MemberKind::Node);
                let least_busy = nodes.min_by_key(|role| role.leads.len());
                to_set(least_busy.map(|role| role.member))
            }
            FaultTarget::LeaderOf(group) => to_set(roles.leader(*group)),
            FaultTarget::FollowerOf(group) => {
                let kind = if *group == GroupName::Metadata { MemberKind::Coordinator } else { MemberKind::Node };
                let mut members = roles.running_members(kind);
                let follower = members.find(|role| role.holds.contains(group) && !role.leads.contains(group));
                to_set(follower.map(|role| role.member))
            }
            FaultTarget::CoordinatorLeader => to_set(roles.leader(GroupName::Metadata)),
            FaultTarget::CoordinatorFollower => {
                let mut coordinators = roles.running_members(MemberKind::Coordinator);
                let follower = coordinators.find(|role| !role.leads.contains(&GroupName::Metadata));
                to_set(follower.map(|role| role.member))
            }
            FaultTarget::CoordinatorMajority | FaultTarget::MajorityOf(GroupName::Metadata) => {
                roles.majority(GroupName::Metadata, MemberKind::Coordinator)
            }
            FaultTarget::MajorityOf(group) => roles.majority(*group, MemberKind::Node),
            FaultTarget::MoveSource => to_set(roles.moving.and_then(|(source, _)| source)),
            FaultTarget::MoveTarget => to_set(roles.moving.and_then(|(_, target)| target)),
            FaultTarget::TrainingDriver => to_set(roles.driver),
            FaultTarget::Random(count) => {
                let candidates = roles.running_members(MemberKind::Node).map(|role| role.member).collect();
                sample_members(candidates, *count, seed)
            }
            FaultTarget::All | FaultTarget::Rest => roles.members_matching(|_| true),
            FaultTarget::AllNodes => roles.members_matching(|role| role.member.role == MemberKind::Node),
            FaultTarget::AllCoordinators => roles.members_matching(|role| role.member.role == MemberKind::Coordinator),
            FaultTarget::Zone(zone) => roles.members_matching(|role| role.zone == *zone),
            FaultTarget::Many(targets) => targets.iter().flat_map(|target| target.resolve(roles, seed)).collect(),
        }
    }

    /// Returns true if the target selects the same members in every run, regardless of their roles.
    pub fn is_fixed(&self) -> bool {
        match self {
            FaultTarget::Member(_)
            | FaultTarget::All
            | FaultTarget::AllNodes
            | FaultTarget::AllCoordinators
            | FaultTarget::Zone(_) => true,
            FaultTarget::Many(targets) => targets.iter().all(FaultTarget::is_fixed),
            _ => false,
        }
    }
}

fn to_set(member: Option<MemberName>) -> BTreeSet<MemberName> {
    member.into_iter().collect()
}

/// Samples up to `count` members without replacement, deterministically for `seed`.
fn sample_members(mut candidates: Vec<MemberName>, count: u32, seed: u64) -> BTreeSet<MemberName> {
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let mut sample = BTreeSet::new();
    while sample.len() < count as usize && !candidates.is_empty() {
        let index = (rng.next_u64() % candidates.len() as u64) as usize;
        sample.insert(candidates.swap_remove(index));
    }
    sample
}

impl From<MemberName> for FaultTarget {
    fn from(member: MemberName) -> FaultTarget {
        FaultTarget::Member(member)
    }
}

impl FromIterator<MemberName> for FaultTarget {
    /// Builds a target that selects exactly these members.
    fn from_iter<I: IntoIterator<Item = MemberName>>(members: I) -> FaultTarget {
        let mut targets: Vec<FaultTarget> = members.into_iter().map(FaultTarget::Member).collect();
        if targets.len() == 1 { targets.remove(0) } else { FaultTarget::Many(targets) }
    }
}

impl fmt::Display for FaultTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FaultTarget::Member(member) => write!(f, "{member}"),
            FaultTarget::LeaderOf(group) => write!(f, "leader-of:{group}"),
            FaultTarget::FollowerOf(group) => write!(f, "follower-of:{group}"),
            FaultTarget::MajorityOf(group) => write!(f, "majority-of:{group}"),
            FaultTarget::Random(count) => write!(f, "random({count})"),
            FaultTarget::Zone(zone) => write!(f, "zone:{zone}"),
            FaultTarget::Many(targets) if targets.is_empty() => f.write_str("nobody"),
            FaultTarget::Many(targets) => {
                for (index, target) in targets.iter().enumerate() {
                    let separator = if index == 0 { "" } else { "+" };
                    write!(f, "{separator}{target}")?;
                }
                Ok(())
            }
            keyword_target => {
                let entry = KEYWORD_TARGETS.iter().find(|(_, target)| target == keyword_target);
                f.write_str(entry.map_or("nobody", |(keyword, _)| keyword))
            }
        }
    }
}

/// The targets that are written as a single keyword.
const KEYWORD_TARGETS: &[(&str, FaultTarget)] = &[
    ("leader-of-most-shards", FaultTarget::MostLeaders),
    ("follower", FaultTarget::Follower),
    ("coordinator-leader", FaultTarget::CoordinatorLeader),
    ("coordinator-follower", FaultTarget::CoordinatorFollower),
    ("coordinator-majority", FaultTarget::CoordinatorMajority),
    ("move-source", FaultTarget::MoveSource),
    ("move-target", FaultTarget::MoveTarget),
    ("training-driver", FaultTarget::TrainingDriver),
    ("all", FaultTarget::All),
    ("all-nodes", FaultTarget::AllNodes),
    ("all-coordinators", FaultTarget::AllCoordinators),
    ("rest", FaultTarget::Rest),
    ("nobody", FaultTarget::Many(Vec::new())),
];

/// Returns true for 1 to 64 ASCII letters, digits, `-` and `_`. Other characters could clash with the target syntax.
pub(crate) fn is_valid_zone_name(zone: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_';
    (1..=64).contains(&zone.len()) && zone.bytes().all(is_allowed)
}

impl FromStr for FaultTarget {
    type Err = TextParseError;
    fn from_str(text: &str) -> Result<FaultTarget, TextParseError> {
        if text.contains('+') {
            let targets = text.split('+').map(str::parse).collect::<Result<_, _>>()?;
            return Ok(FaultTarget::Many(targets));
        }
        if let Some((_, target)) = KEYWORD_TARGETS.iter().find(|(name, _)| *name == text) {
            return Ok(target.clone());
        }
        match text.split_once(':') {
            Some(("leader-of", group)) => return Ok(FaultTarget::LeaderOf(group.parse()?)),
            Some(("follower-of", group)) => return Ok(FaultTarget::FollowerOf(group.parse()?)),
            Some(("majority-of", group)) => return Ok(FaultTarget::MajorityOf(group.parse()?)),
            Some(("zone", zone)) if is_valid_zone_name(zone) => return Ok(FaultTarget::Zone(zone.to_owned())),
            _ => {}
        }
        if let Some(count) = text.strip_prefix("random(").and_then(|rest| rest.strip_suffix(')')) {
            return count.parse().map(FaultTarget::Random).map_err(|_| invalid_target(text));
        }
        text.parse().map(FaultTarget::Member).map_err(|_| invalid_target(text))
    }
}

/// Returns the error for text that is not a target. It lists the valid forms.
fn invalid_target(text: &str) -> TextParseError {
    let keywords: Vec<&str> = KEYWORD_TARGETS.iter().map(|(keyword, _)| *keyword).collect();
    let reason = format!(
        "expected one of node-2, coordinator-1, leader-of:users/3, follower-of:users/3, majority-of:users/3, random(2), zone:a, {}, or a union such as node-1+node-3",
        keywords.join(", ")
    );
    TextParseError::new("target", text, reason)
}

as_text!(FaultTarget);

#[cfg(test)]
mod tests {
    use super::*;

    fn member_role(member: MemberName, zone: &str, is_up: bool, leads: &[GroupName]) -> MemberRole {
        let holds = [GroupName::Users(0)].into();
        MemberRole { member, zone: zone.to_owned(), is_up, leads: leads.iter().copied().collect(), holds }
    }

    fn cluster_roles() -> ClusterRoles {
        let members = vec![
            member_role(MemberName::node(1), "a", true, &[GroupName::Users(0)]),
            member_role(MemberName::node(2), "a", true, &[GroupName::Items(0), GroupName::Items(1)]),
            member_role(MemberName::node(3), "b", false, &[]),
            member_role(MemberName::coordinator(1), "a", true, &[]),
            member_role(MemberName::coordinator(2), "b", true, &[GroupName::Metadata]),
            member_role(MemberName::coordinator(3), "b", true, &[]),
        ];
        ClusterRoles { members, moving: Some((Some(MemberName::node(1)), None)), driver: Some(MemberName::node(2)) }
    }

    fn resolve_to_names(target: &str) -> Vec<String> {
        let target: FaultTarget = target.parse().unwrap();
        target.resolve(&cluster_roles(), 7).iter().map(MemberName::to_string).collect()
    }

    #[test]
    fn targets_resolve_against_the_current_roles() {
        let cases: [(&str, &[&str]); 19] = [
            ("node-2", &["node-2"]),
            ("node-9", &[]),
            ("leader-of-most-shards", &["node-2"]),
            ("follower", &["node-1"]),
            ("leader-of:users/0", &["node-1"]),
            ("leader-of:users/1", &[]),
            ("follower-of:users/0", &["node-2"]),
            ("coordinator-leader", &["coordinator-2"]),
            ("coordinator-follower", &["coordinator-1"]),
            ("coordinator-majority", &["coordinator-1", "coordinator-2"]),
            ("majority-of:users/0", &["node-1", "node-2"]),
            ("move-source", &["node-1"]),
            ("move-target", &[]),
            ("training-driver", &["node-2"]),
            ("all-nodes", &["node-1", "node-2", "node-3"]),
            ("zone:b", &["node-3", "coordinator-2", "coordinator-3"]),
            ("node-3+coordinator-leader", &["node-3", "coordinator-2"]),
            ("nobody", &[]),
            ("random(5)", &["node-1", "node-2"]),
        ];
        for (target, members) in cases {
            assert_eq!(resolve_to_names(target), members, "{target}");
        }
    }

    #[test]
    fn a_random_target_is_determined_by_the_seed() {
        let sample = |seed| FaultTarget::Random(1).resolve(&cluster_roles(), seed);
        assert!((0..20).all(|seed| sample(seed) == sample(seed) && sample(seed).len() == 1));
        assert!((0..20).any(|seed| sample(seed) != sample(0)));
    }
}
