//! Reads a user's blocks from a quorum of replicas when the shard's leader cannot be reached.
//!
//! An acknowledged block is in the log of a majority of the voters. A single follower may be missing it, but a set of
//! replicas that intersects every majority includes one that has it, so the union of their responses is complete.

use crate::RecommendHandlers;
use docent_gateway::routing::splits::retry_after_splits;
use docent_proto::internal::ServiceId;
use docent_proto::internal::shard::{ReplicaBlocks, ShardRequest, ShardResponse, unexpected_shard_response};
use docent_runtime::Deadline;
use docent_types::merge::{MAX_REDIRECTS, too_many_redirects};
use docent_types::metadata::ShardPlacement;
use docent_types::{Error, ErrorKind, ItemId, NodeId, Result, ShardId, UserId};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use std::collections::BTreeSet;

impl RecommendHandlers<'_> {
    /// Returns every item that the user may have blocked, under this id or one that it was merged into.
    ///
    /// # Errors
    /// `Unavailable` if too few replicas respond in time.
    pub(crate) async fn blocks_from_quorum(self, user_id: &UserId, deadline: Deadline) -> Result<BTreeSet<ItemId>> {
        let mut blocks = BTreeSet::new();
        let mut visited = BTreeSet::from([user_id.clone()]);
        let mut unread = vec![user_id.clone()];
        let mut merges_followed = 0;
        while let Some(user_id) = unread.pop() {
            if merges_followed > MAX_REDIRECTS {
                return Err(too_many_redirects());
            }
            merges_followed += 1;
            for reply in retry_after_splits(|| self.fetch_across_split(user_id.clone(), deadline)).await? {
                blocks.extend(reply.items);
                if self.gateway.principal().follows_merges() {
                    unread.extend(reply.merged_into.into_iter().filter(|target| visited.insert(target.clone())));
                }
            }
        }
        Ok(blocks)
    }

    /// Reads from a quorum of the user's shard. If that shard may have retired, also reads from the child for the user.
    async fn fetch_across_split(self, user_id: UserId, deadline: Deadline) -> Result<Vec<ReplicaBlocks>> {
        let view = self.gateway.metadata_view()?;
        let shard = view.user_shard(&user_id)?;
        let unknown_split = || Error::new(ErrorKind::Unavailable, format!("shard {shard} is being split"));
        let placement = view.collection.shards.get(&shard).ok_or_else(unknown_split)?;
        let mut replies = self.fetch_from_read_quorum(placement, &user_id, deadline).await?;
        let pending_splits: BTreeSet<_> =
            replies.iter().flat_map(|reply| reply.pending_splits.iter().copied()).collect();
        if pending_splits.is_empty() {
            return Ok(replies);
        }

        let split =
            view.collection.shard_splits.get(&shard).filter(|split| pending_splits == BTreeSet::from([split.id()]));
        let slot = view.slot(user_id.as_str());
        let child = split.and_then(|split| split.children.iter().find(|child| child.slots.contains(slot)));
        let child_replies = self.fetch_from_read_quorum(child.ok_or_else(unknown_split)?, &user_id, deadline).await?;
        if child_replies.iter().any(|reply| !reply.pending_splits.is_empty()) {
            return Err(unknown_split());
        }
        replies.extend(child_replies);
        Ok(replies)
    }

    /// Queries all replicas of a shard concurrently, and returns as soon as a read quorum has responded.
    async fn fetch_from_read_quorum(
        self,
        placement: &ShardPlacement,
        user_id: &UserId,
        deadline: Deadline,
    ) -> Result<Vec<ReplicaBlocks>> {
        let shard = placement.id;
        let request = ShardRequest::ReplicaBlocks { shard, user_id: user_id.clone() };
        let mut calls = FuturesUnordered::new();
        // A replica that is being added by a move may become a voter before this node's cluster metadata lists it as
        // one.
        for replica in placement.all_replicas() {
            calls.push(self.fetch_replica_blocks(shard, replica.node, &request, deadline));
        }
        let mut replies = Vec::new();
        while let Some(outcome) = calls.next().await {
            match outcome {
                Ok(reply) => replies.push(reply),
                Err(error) if error.is_shard_retired() => {
                    self.gateway.router().view_after_split(shard, deadline).await?;
                    return Err(error);
                }
                Err(error) => tracing::debug!(%shard, %error, "could not read a user's blocks from a replica"),
            }
            if is_read_quorum(&replies) {
                return Ok(replies);
            }
        }
        Err(Error::new(ErrorKind::Unavailable, format!("too few replicas of shard {shard} answered in time")))
    }

    async fn fetch_replica_blocks(
        self,
        shard: ShardId,
        node: NodeId,
        request: &ShardRequest,
        deadline: Deadline,
    ) -> Result<ReplicaBlocks> {
        let call = self.gateway.router().peer_client.call(node, ServiceId::Shard, request.encode(), deadline);
        let bytes = deadline.run_with_timeout("a replica's answer", call).await?;
        match ShardResponse::decode(&bytes)? {
            ShardResponse::ReplicaBlocks(reply) => Ok(reply),
            _ => Err(unexpected_shard_response(shard)),
        }
    }
}

/// Returns true if every acknowledged write must be known to one of the replicas that have responded.
fn is_read_quorum(replies: &[ReplicaBlocks]) -> bool {
    if intersects_every_majority(&replies.iter().collect::<Vec<_>>()) {
        return true;
    }
    // A replica that has missed a change of voters must not invalidate a quorum that the others form without it.
    replies.iter().any(|reply| {
        let agreeing: Vec<_> = replies.iter().filter(|other| other.voter_sets == reply.voter_sets).collect();
        intersects_every_majority(&agreeing)
    })
}

/// Returns true if these replicas include at least half of each set of voters that one of them names.
///
/// In that case no later membership can be in force either, because a majority of the voters would have logged the
/// change, and that majority would include one of these replicas.
fn intersects_every_majority(replies: &[&ReplicaBlocks]) -> bool {
    let voter_sets: Vec<_> = replies.iter().flat_map(|reply| &reply.voter_sets).collect();
    !voter_sets.is_empty()
        && voter_sets.into_iter().all(|voters| {
            let answered = replies.iter().filter(|reply| voters.contains(&reply.replica)).count();
            !voters.is_empty() && 2 * answered >= voters.len()
        })
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::ReplicaId;

    fn reply(replica: u64, voters: &[u64]) -> ReplicaBlocks {
        let voter_sets = vec![voters.iter().copied().map(ReplicaId).collect()];
        ReplicaBlocks {
            replica: ReplicaId(replica),
            voter_sets,
            items: Vec::new(),
            merged_into: Vec::new(),
            pending_splits: Vec::new(),
        }
    }

    #[test]
    fn a_move_has_a_read_quorum_at_every_stage_while_one_replica_is_dead() {
        let old = |replica| reply(replica, &[1, 2, 3]);
        let new = |replica| reply(replica, &[2, 3, 4]);
        let joint =
            |replica| ReplicaBlocks { voter_sets: [old(0).voter_sets, new(0).voter_sets].concat(), ..old(replica) };
        assert!(is_read_quorum(&[joint(2), joint(3)]));
        assert!(is_read_quorum(&[joint(1), joint(3), joint(4)]));
        assert!(is_read_quorum(&[old(2), joint(3)]));
        assert!(is_read_quorum(&[joint(1), joint(3), new(4)]));
        assert!(is_read_quorum(&[old(1), new(3), new(4)]));
        assert!(
            !is_read_quorum(&[joint(1), joint(3)]),
            "replicas 2 and 4 may have committed a write under the new membership"
        );
        assert!(!is_read_quorum(&[joint(3), joint(4)]), "replicas 1 and 2 may never have seen the change");
    }

    #[test]
    fn a_read_quorum_meets_every_majority_of_one_membership() {
        assert!(is_read_quorum(&[reply(1, &[1, 2, 3]), reply(3, &[1, 2, 3])]));
        assert!(
            is_read_quorum(&[reply(2, &[1, 2])]),
            "one of two voters should be a read quorum, because a write needs both"
        );
        assert!(!is_read_quorum(&[reply(1, &[1, 2, 3])]));
        assert!(
            !is_read_quorum(&[reply(1, &[1, 2, 3]), reply(4, &[1, 2, 3])]),
            "a learner should not count towards a read quorum"
        );
        assert!(
            !is_read_quorum(&[reply(1, &[1, 2, 3]), reply(2, &[2, 3, 4])]),
            "this should not be a quorum, because replica 1 missed a membership change"
        );
        assert!(!is_read_quorum(&[reply(1, &[])]));
    }
}
