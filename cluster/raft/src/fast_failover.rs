//! Takes over from a leader whose process has ended, without waiting for timers.
//!
//! Each voter lifts its own lease on its own evidence and then stands with a pre-vote, which others grant only if they have evidence too and
//! no longer log. So a single follower that is deceived changes nothing, and a follower that lacks entries does not win. They stand one after
//! the other, in each group beginning with another one: leaders spread, and a try in vain costs one step.

use std::sync::Arc;
use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::TransferLeaderRequest;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use crate::{GroupTransport, RaftGroup, RaftMember};

/// A term and its leader; `None` while there is an election.
pub(crate) type LeaderTerm = (u64, Option<RaftMember>);

/// Watches the process of the group's leader until the group is closed.
pub(crate) async fn run(group: RaftGroup, transport: Arc<dyn GroupTransport>, mut reign: watch::Receiver<LeaderTerm>) {
    loop {
        let (term, leader) = reign.borrow_and_update().clone();
        let is_open = match leader.filter(|leader| leader.replica != group.replica_id()) {
            Some(leader) => tokio::select! {
                () = transport.wait_for_peer_exit(&leader) => campaign_after_leader_exit(&group, &leader, term, &mut reign).await,
                changed = reign.changed() => changed.is_ok(),
            },
            None => reign.changed().await.is_ok(),
        };
        if !is_open {
            return;
        }
    }
}

/// Stands until another replica leads, or until timers would find out as well. Returns whether the group is still open.
async fn campaign_after_leader_exit(
    group: &RaftGroup,
    dead: &RaftMember,
    term: u64,
    reign: &mut watch::Receiver<LeaderTerm>,
) -> bool {
    let Some((rank, voters)) = revoke_leader_lease(group, dead).await else { return true };
    let options = group.options();
    let step = Duration::from_millis(options.heartbeat_interval_ms / 4);
    let give_up = Instant::now() + Duration::from_millis(options.election_timeout_max_ms);
    let (mut next, mut has_waited) = (Instant::now() + step * rank, false);
    while next < give_up {
        let is_led = |(_, leader): &LeaderTerm| leader.as_ref().is_some_and(|leader| leader != dead);
        if let Ok(led) = timeout_at(next, reign.wait_for(is_led)).await {
            return led.is_ok();
        }
        // Somebody else stands already: one round for that.
        let is_late = std::mem::replace(&mut has_waited, true) || reign.borrow().0 == term;
        if is_late && group.campaign().await.is_err() {
            return false;
        }
        next += step * voters;
    }
    true
}

/// Takes back the promise to vote for nobody but `dead`. Returns this replica's place among those that may stand, and their number; `None`
/// where it has no vote or follows somebody else by now.
async fn revoke_leader_lease(group: &RaftGroup, dead: &RaftMember) -> Option<(u32, u32)> {
    let (vote, heirs) = {
        let metrics = group.raft().metrics();
        let metrics = metrics.borrow_watched();
        let is_following = metrics.state == ServerState::Follower && metrics.current_leader == Some(dead.replica);
        let mut heirs: Vec<u64> =
            metrics.membership_config.voter_ids().filter(|voter| *voter != dead.replica).collect();
        heirs.sort_unstable();
        (Some(metrics.vote).filter(|_| is_following)?, heirs)
    };
    let place = heirs.iter().position(|heir| *heir == group.replica_id())?;
    // What a leader that hands over tells its followers: openraft compares the vote, so that a newer leader keeps its lease.
    let told = TransferLeaderRequest::new(vote, dead.replica, None);
    group.raft().handle_transfer_leader(told).await.ok()?.ok()?;
    tracing::info!(group = group.id(), node = dead.node, "the process of the leader has ended");
    let voters = heirs.len();
    let rank = (place + group.id() as usize) % voters;
    Some((u32::try_from(rank).ok()?, u32::try_from(voters).ok()?))
}
