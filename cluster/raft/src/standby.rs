//! Chooses the followers that a leader does not need for its majority, and whose entries may therefore wait.
//!
//! This is the "thrifty" optimization of Moraru, Andersen and Kaminsky 2013, "There Is More Consensus in Egalitarian
//! Parliaments". A wrong choice only delays a commit: openraft still counts the acknowledgements.

use crate::{GroupStatus, RaftMember};

/// Returns the replica ids of a leader's *standbys*: the voters beyond a majority that has every committed entry.
///
/// A follower that fails misses the next commit, and so swaps places with a standby. Among followers that keep up,
/// those on the next nodes after the leader's are preferred, so that a node's groups use the same peer and peers get
/// even loads.
pub(crate) fn choose_standbys(status: &GroupStatus) -> Vec<u64> {
    let Some(leader) = &status.leader else { return Vec::new() };
    if !status.is_leader() || status.is_joint || !status.voters.contains(&status.replica) {
        return Vec::new();
    }

    let mut followers: Vec<&RaftMember> = status
        .members
        .iter()
        .filter(|member| member.is_voter && member.member.replica != status.replica)
        .map(|member| &member.member)
        .collect();
    followers.sort_unstable_by_key(|follower| follower.node.wrapping_sub(leader.node));

    let mut needed_count = status.voters.len() / 2;
    let mut standbys = Vec::new();
    for follower in followers {
        let matched_index = status.matched_indexes.get(&follower.replica).copied().flatten();
        if needed_count > 0 && matched_index.is_some() && matched_index >= status.commit_index {
            needed_count -= 1;
        } else {
            standbys.push(follower.replica);
        }
    }
    if needed_count == 0 { standbys } else { Vec::new() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{RaftMemberStatus, RaftRole};

    fn member(replica: u64) -> RaftMember {
        RaftMember { replica, node: 100 + replica, addr: String::new() }
    }

    /// Returns the status of a leader that has committed index 9. Replicas are numbered from 1, voters first.
    fn leader_status(leader: u64, voter_count: u64, matched_indexes: &[u64]) -> GroupStatus {
        let members = (1..=matched_indexes.len() as u64)
            .map(|replica| RaftMemberStatus { member: member(replica), is_voter: replica <= voter_count });
        GroupStatus {
            replica: leader,
            role: RaftRole::Leader,
            leader: Some(member(leader)),
            commit_index: Some(9),
            members: members.collect(),
            voters: (1..=voter_count).collect(),
            matched_indexes: (1..).zip(matched_indexes.iter().copied().map(Some)).collect(),
            ..GroupStatus::default()
        }
    }

    #[test]
    fn each_leader_has_a_different_standby() {
        let standbys = [1, 2, 3].map(|leader| choose_standbys(&leader_status(leader, 3, &[9, 9, 9])));
        assert_eq!(standbys, [[3], [1], [2]]);
    }

    #[test]
    fn a_majority_of_voters_that_keep_up_is_never_on_standby() {
        assert_eq!(choose_standbys(&leader_status(1, 3, &[9, 8, 9])), [2]);
        assert_eq!(choose_standbys(&leader_status(1, 4, &[9, 9, 9, 9])), [4]);
        assert_eq!(choose_standbys(&leader_status(1, 5, &[9, 9, 8, 9, 9])), [3, 5]);
        assert!(choose_standbys(&leader_status(1, 2, &[9, 9, 9])).is_empty());
        assert!(choose_standbys(&leader_status(1, 3, &[9, 8, 8, 9])).is_empty());
        assert!(choose_standbys(&GroupStatus { is_joint: true, ..leader_status(1, 3, &[9, 9, 9]) }).is_empty());
    }
}
