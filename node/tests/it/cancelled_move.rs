//! Tests how long the new replica of a cancelled move is kept.

use docent_node::replicas::replica_manager::cancelled_move::{LEARNER_REMOVAL_TIMEOUT, may_be_needed};
use docent_raft::{GroupStatus, RaftMember, RaftMemberStatus};
use std::time::Duration;

fn member_since(index: u64, is_voter: bool) -> GroupStatus {
    let member = RaftMember { replica: 4, node: 104, addr: String::new() };
    let members = [RaftMemberStatus { member, is_voter }].into();
    GroupStatus { replica: 4, membership_index: Some(index), members, ..GroupStatus::default() }
}

#[test]
fn a_learner_stays_until_a_later_membership_is_observed_or_no_leader_contacts_it() {
    let learner = member_since(10, false);
    assert!(may_be_needed(&learner, 0, Duration::ZERO));
    assert!(may_be_needed(&learner, 10, Duration::ZERO));
    assert!(!may_be_needed(&learner, 11, Duration::ZERO));
    assert!(!may_be_needed(&learner, 0, LEARNER_REMOVAL_TIMEOUT));
}

#[test]
fn a_voter_stays_however_long_it_has_no_leader() {
    assert!(may_be_needed(&member_since(10, true), 0, Duration::MAX));
    assert!(!may_be_needed(&member_since(10, true), 11, Duration::ZERO));
}

#[test]
fn a_replica_that_was_never_added_is_deleted_at_once() {
    assert!(!may_be_needed(&GroupStatus::default(), 0, Duration::ZERO));
}
