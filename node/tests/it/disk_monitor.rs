//! Tests to whom a leader with a full disk hands its shard.

use docent_node::housekeeping::disk_monitor::choose_successor;
use docent_raft::{GroupStatus, RaftMember, RaftMemberStatus, RaftRole};

fn status(role: RaftRole) -> GroupStatus {
    let member = |replica| RaftMemberStatus {
        member: RaftMember { replica, node: replica, addr: String::new() },
        is_voter: replica < 4,
    };
    let matched_indexes = [(2, Some(9)), (3, Some(8)), (4, Some(10))].into_iter().collect();
    GroupStatus { replica: 1, role, members: (1..=4).map(member).collect(), matched_indexes, ..GroupStatus::default() }
}

#[test]
fn the_successor_is_the_voter_with_free_space_and_the_longest_log() {
    assert_eq!(choose_successor(&status(RaftRole::Leader), |_| true), Some(2));
    assert_eq!(choose_successor(&status(RaftRole::Leader), |replica| replica != 2), Some(3));
    assert_eq!(choose_successor(&status(RaftRole::Leader), |_| false), None);
    assert_eq!(choose_successor(&status(RaftRole::Follower), |_| true), None);
}
