//! Reads a user's blocks from a quorum of replicas when the shard's leader cannot be reached (decision 0057).
//!
//! An acknowledged block is in the log of a majority of the voters. One follower may lack it, but a set of replicas that
//! meets every majority cannot, so the union of their answers has it.

use crate::catalog::CatalogView;
use crate::gateway::Gateway;
use crate::merge::protocol::{REDIRECTS_MAX, too_many_redirects};
use crate::users::unfitting;
use docent_proto::internal::Service;
use docent_proto::internal::shard::{ReplicaBlocks, Request, Response};
use docent_runtime::Deadline;
use docent_types::{Error, ItemId, Kind, NodeId, Result, ShardId, UserId, codec};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use std::collections::BTreeSet;

impl Gateway {
    /// Returns every item that the user may have blocked, under this id or one that it was merged into.
    ///
    /// # Errors
    /// `Unavailable` if too few replicas answer in time.
    pub(super) async fn blocks_from_quorum(
        &self,
        view: &CatalogView,
        user_id: &UserId,
        deadline: Deadline,
    ) -> Result<BTreeSet<ItemId>> {
        let mut blocks = BTreeSet::new();
        let mut visited = BTreeSet::from([user_id.clone()]);
        let mut unread = vec![user_id.clone()];
        let mut merges_followed = 0;
        while let Some(user_id) = unread.pop() {
            if merges_followed > REDIRECTS_MAX {
                return Err(too_many_redirects());
            }
            merges_followed += 1;
            for reply in self.ask_read_quorum(view, user_id, deadline).await? {
                blocks.extend(reply.items);
                unread.extend(reply.merged_into.into_iter().filter(|target| visited.insert(target.clone())));
            }
        }
        Ok(blocks)
    }

    /// Asks all replicas of the user's shard at once, and returns as soon as a read quorum has answered.
    async fn ask_read_quorum(
        &self,
        view: &CatalogView,
        user_id: UserId,
        deadline: Deadline,
    ) -> Result<Vec<ReplicaBlocks>> {
        let shard = view.user_shard(&self.tenant(), &user_id)?;
        let request = Request::ReplicaBlocks { shard, tenant: self.tenant(), user_id };
        let mut calls = FuturesUnordered::new();
        // A replica that is moving in may vote before this node's catalog shows it.
        for replica in view.catalog.shards.get(&shard).into_iter().flat_map(|shard| shard.hosts()) {
            calls.push(self.ask_replica(shard, replica.node, &request, deadline));
        }
        let mut replies = Vec::new();
        while let Some(outcome) = calls.next().await {
            match outcome {
                Ok(reply) => replies.push(reply),
                Err(error) => tracing::debug!(%shard, %error, "a replica did not tell a user's blocks"),
            }
            if is_read_quorum(&replies) {
                return Ok(replies);
            }
        }
        Err(Error::new(Kind::Unavailable, format!("too few replicas of shard {shard} answered in time")))
    }

    async fn ask_replica(
        &self,
        shard: ShardId,
        node: NodeId,
        request: &Request,
        deadline: Deadline,
    ) -> Result<ReplicaBlocks> {
        let call = self.shared.route.caller.call(node, Service::Shard, codec::encode(request), deadline);
        let bytes = deadline.bound("a replica's answer", call).await?;
        match codec::decode("a replica's answer", &bytes)? {
            Response::ReplicaBlocks(reply) => Ok(reply),
            _ => Err(unfitting(shard)),
        }
    }
}

/// Returns true if voters that agree on the membership have answered, and the others are no majority of it.
///
/// Then no later membership can be in force either: a majority would have logged the change, and one of these with it.
fn is_read_quorum(replies: &[ReplicaBlocks]) -> bool {
    replies.iter().any(|reply| {
        let voters = &reply.voters;
        let agreeing = replies.iter().filter(|other| other.voters == *voters && voters.contains(&other.replica));
        !voters.is_empty() && 2 * agreeing.count() >= voters.len()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::ReplicaId;

    fn reply(replica: u64, voters: &[u64]) -> ReplicaBlocks {
        let voters = voters.iter().copied().map(ReplicaId).collect();
        ReplicaBlocks { replica: ReplicaId(replica), voters, items: Vec::new(), merged_into: Vec::new() }
    }

    #[test]
    fn a_read_quorum_meets_every_majority_of_one_membership() {
        assert!(is_read_quorum(&[reply(1, &[1, 2, 3]), reply(3, &[1, 2, 3])]));
        assert!(is_read_quorum(&[reply(2, &[1, 2])]), "a write needs both of two voters");
        assert!(!is_read_quorum(&[reply(1, &[1, 2, 3])]));
        assert!(!is_read_quorum(&[reply(1, &[1, 2, 3]), reply(4, &[1, 2, 3])]), "a learner does not count");
        assert!(!is_read_quorum(&[reply(1, &[1, 2, 3]), reply(2, &[2, 3, 4])]), "replica 1 missed a change");
        assert!(!is_read_quorum(&[reply(1, &[])]));
    }
}
