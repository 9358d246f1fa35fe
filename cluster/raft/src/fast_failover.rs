//! Elects a new leader as soon as the old leader's process has exited, without waiting for the election timeout.
//!
//! Each voter that detects the exit revokes its own promise to that leader and campaigns with a pre-vote. Others grant
//! the pre-vote only if they have detected the exit too and their log is not more recent. So a single mistaken follower
//! changes nothing, and a follower that is missing entries cannot win.
//!
//! Voters campaign in turns, so that they do not split the vote and a failed attempt costs only one turn. The order
//! depends on the group id, which spreads the new leaders over the nodes.

use std::sync::Arc;
use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::TransferLeaderRequest;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use crate::{GroupTransport, RaftGroup, RaftMember};

/// A term and its leader.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct LeaderTerm {
    pub(crate) term: u64,
    /// `None` during an election.
    pub(crate) leader: Option<RaftMember>,
}

/// This replica's place in the order in which the surviving voters campaign.
struct CampaignTurn {
    /// The number of voters that campaign before this one.
    rank: u32,
    candidate_count: u32,
}

/// Watches the process of the group's leader, and campaigns when it exits. It returns when the group is closed.
pub(crate) async fn run(
    group: RaftGroup,
    transport: Arc<dyn GroupTransport>,
    mut leader_watch: watch::Receiver<LeaderTerm>,
) {
    loop {
        let LeaderTerm { term, leader } = leader_watch.borrow_and_update().clone();
        let remote_leader = leader.filter(|leader| leader.replica != group.replica_id());
        let is_open = match remote_leader {
            Some(leader) => tokio::select! {
                () = transport.wait_for_peer_exit(&leader) => {
                    campaign_after_leader_exit(&group, &leader, term, &mut leader_watch).await
                }
                changed = leader_watch.changed() => changed.is_ok(),
            },
            None => leader_watch.changed().await.is_ok(),
        };
        if !is_open {
            return;
        }
    }
}

/// Campaigns once per round until a new term begins or the normal election timeout takes over. Returns false if the
/// group has been closed.
async fn campaign_after_leader_exit(
    group: &RaftGroup,
    old_leader: &RaftMember,
    old_term: u64,
    leader_watch: &mut watch::Receiver<LeaderTerm>,
) -> bool {
    let Some(turn) = revoke_leader_lease(group, old_leader).await else { return true };
    let options = group.options();
    let turn_duration = Duration::from_millis(options.heartbeat_interval_ms / 4);
    let deadline = Instant::now() + Duration::from_millis(options.election_timeout_max_ms);

    let mut next_turn_at = Instant::now() + turn_duration * turn.rank;
    while next_turn_at < deadline {
        // A voter that has passed its pre-vote is left to win. When many groups fail over together, that takes several
        // rounds, and each further campaign would start its election again.
        let election =
            leader_watch.wait_for(|current| current.term != old_term || current.leader.as_ref() != Some(old_leader));
        if let Ok(result) = timeout_at(next_turn_at, election).await {
            return result.is_ok();
        }

        if group.campaign().await.is_err() {
            return false;
        }
        next_turn_at = Instant::now() + turn_duration * turn.candidate_count;
    }
    true
}

/// Revokes this replica's promise not to vote while `old_leader` holds its lease, and returns its turn to campaign.
/// Returns `None` if it is not a voter or no longer follows that leader.
async fn revoke_leader_lease(group: &RaftGroup, old_leader: &RaftMember) -> Option<CampaignTurn> {
    let (vote, candidates) = {
        let metrics = group.raft().metrics();
        let metrics = metrics.borrow_watched();
        if metrics.state != ServerState::Follower || metrics.current_leader != Some(old_leader.replica) {
            return None;
        }
        let mut candidates: Vec<u64> =
            metrics.membership_config.voter_ids().filter(|voter| *voter != old_leader.replica).collect();
        candidates.sort_unstable();
        (metrics.vote, candidates)
    };
    let position = candidates.iter().position(|candidate| *candidate == group.replica_id())?;

    // Pretend that the old leader announced a leadership transfer, which ends its lease here. openraft compares the
    // vote, so the lease of a newer leader is unaffected.
    group.sleep().revoke_leader_lease(vote.leader_id.term);
    let request = TransferLeaderRequest::new(vote, old_leader.replica, None);
    group.raft().handle_transfer_leader(request).await.ok()?.ok()?;
    tracing::info!(group = group.id(), node = old_leader.node, "the leader's process has exited; starting an election");

    // Groups may differ in either half of their ids alone.
    let rotation = (group.id() ^ (group.id() >> 32)) as u32;
    let rank = (position + rotation as usize) % candidates.len();
    Some(CampaignTurn { rank: u32::try_from(rank).ok()?, candidate_count: u32::try_from(candidates.len()).ok()? })
}
