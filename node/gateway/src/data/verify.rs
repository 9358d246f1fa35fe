//! Verifies that the replicas of a shard have identical state.
//!
//! A `Digest` command goes through the shard's log, so every replica hashes its state at the same log index. The
//! gateway then fetches and compares those digests.

use crate::gateway::Gateway;
use crate::routing::concurrent::join_all;
use crate::routing::router::RetryPolicy;
use docent_proto::internal::ServiceId;
use docent_proto::internal::shard::{ShardRequest, ShardResponse, StateDigest, unexpected_shard_response};
use docent_runtime::Deadline;
use docent_types::command::{ItemCommand, UserCommand};
use docent_types::metadata::ReplicaPlacement;
use docent_types::{Error, ErrorKind, Keyspace, Result, ShardId};
use futures::future::BoxFuture;
use std::time::Duration;

/// The state digests of a shard's replicas at one log index.
#[derive(Clone, Debug, PartialEq)]
pub struct ShardVerification {
    pub shard: ShardId,
    /// The log index at which the digests were computed.
    pub log_index: u64,
    /// Every voter, with its digest or the reason why it has none, and the serving replicas that have a digest.
    pub replicas: Vec<(ReplicaPlacement, Result<StateDigest>)>,
    /// The serving replicas without a digest. They do not affect the verdict, because one may be new or just deleted,
    /// and no data depends on it.
    pub unverified_serving_replicas: Vec<(ReplicaPlacement, Error)>,
}

/// Replicas whose state differs from the majority's, and which should be quarantined.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Divergence {
    pub shard: ShardId,
    /// The log index at which the states differ.
    pub log_index: u64,
    /// The digest that a majority of the shard's replicas share. If `None`, it is unknown which replica is correct.
    pub majority: Option<StateDigest>,
    /// Replicas outside the majority.
    pub replicas: Vec<ReplicaPlacement>,
}

impl ShardVerification {
    /// Returns the digest that more than half of the shard's replicas have.
    pub fn majority_digest(&self) -> Option<StateDigest> {
        let is_majority = |digest: &&StateDigest| {
            let votes = self.reported_digests().filter(|other| other == digest).count();
            votes * 2 > self.replicas.len()
        };
        self.reported_digests().find(is_majority).copied()
    }

    /// Returns whether every replica reported a digest and all digests are equal.
    pub fn is_consistent(&self) -> bool {
        let mut digests = self.replicas.iter().map(|(_, digest)| digest.as_ref().ok());
        let first = digests.next().flatten();
        first.is_some() && digests.all(|digest| digest == first)
    }

    /// Returns the diverging replicas, or `None` if all reported digests are equal. Without a majority, every replica
    /// that reported a digest is listed.
    pub fn divergence(&self) -> Option<Divergence> {
        let first = self.reported_digests().next()?;
        if self.reported_digests().all(|digest| digest == first) {
            return None;
        }

        let majority = self.majority_digest();
        let mut replicas = Vec::new();
        for (replica, digest) in &self.replicas {
            if digest.as_ref().is_ok_and(|digest| Some(*digest) != majority) {
                replicas.push(*replica);
            }
        }
        Some(Divergence { shard: self.shard, log_index: self.log_index, majority, replicas })
    }

    fn reported_digests(&self) -> impl Iterator<Item = &StateDigest> {
        self.replicas.iter().filter_map(|(_, digest)| digest.as_ref().ok())
    }

    /// Returns whether any replica failed to report a digest.
    pub fn has_missing_digests(&self) -> bool {
        self.replicas.iter().any(|(_, digest)| digest.is_err())
    }
}

/// Compares the replicas of a shard.
#[derive(Clone, Copy)]
pub struct ShardVerifier<'a> {
    gateway: &'a Gateway,
}

impl<'a> ShardVerifier<'a> {
    /// Creates the handlers, which run with the permissions of the client that `gateway` was authenticated for.
    pub fn new(gateway: &'a Gateway) -> Self {
        Self { gateway }
    }

    /// Verifies one shard. A divergence is always logged and counted in the metrics.
    ///
    /// # Errors
    /// `Unavailable` if the shard has no leader.
    pub fn verify_shard(self, shard: ShardId, deadline: Deadline) -> BoxFuture<'a, Result<ShardVerification>> {
        Box::pin(async move {
            let mut verification = self.compare_replicas(shard, deadline).await?;
            if verification.has_missing_digests() && verification.divergence().is_none() && !deadline.has_passed() {
                // A replica that skipped the index by installing a Raft snapshot has no digest, but will compute the
                // next.
                verification = self.compare_replicas(shard, deadline).await?;
            }
            let outcome = match (verification.divergence(), verification.is_consistent()) {
                (Some(_), _) => "divergent",
                (None, true) => "consistent",
                (None, false) => "incomplete",
            };
            metrics::counter!("docent_digest_comparisons_total", "outcome" => outcome).increment(1);
            if let Some(divergence) = verification.divergence() {
                let nodes: Vec<u64> = divergence.replicas.iter().map(|replica| replica.node.0).collect();
                tracing::error!(
                    shard = %shard, index = divergence.log_index, ?nodes, has_majority = divergence.majority.is_some(),
                    "replicas have different states at the same log index: drain the named nodes' replicas of this shard and let them \
                     be rebuilt"
                );
            }
            Ok(verification)
        })
    }

    async fn compare_replicas(self, shard: ShardId, deadline: Deadline) -> Result<ShardVerification> {
        let request = match shard.keyspace {
            Keyspace::Users => ShardRequest::WriteUsers { shard, command: UserCommand::Digest },
            Keyspace::Items => ShardRequest::WriteItems { shard, command: ItemCommand::Digest },
        };
        let proposal_deadline = deadline.at_most(Duration::from_millis(self.gateway.settings().write_deadline_ms));
        let index =
            match self.gateway.router().call_leader(shard, &request, RetryPolicy::Read, proposal_deadline).await? {
                ShardResponse::WroteUsers { position, .. } | ShardResponse::WroteItems { position, .. } => {
                    position.index
                }
                _ => return Err(unexpected_shard_response(shard)),
            };
        let view = self.gateway.metadata_view()?;
        let placement = view.collection.hosted_shard(shard).ok_or_else(|| Error::shard_retired(shard))?;
        let mut replicas = placement.replicas.clone();
        let mut unverified_serving_replicas = Vec::new();
        for replica in &placement.serving_replicas {
            if view.is_alive(replica.node) {
                replicas.push(*replica);
            } else {
                unverified_serving_replicas.push((*replica, Error::new(ErrorKind::Unavailable, "the node is down")));
            }
        }
        let fetches = replicas.into_iter().map(|replica| async move {
            // A serving replica that hangs must leave time for another attempt.
            let deadline =
                if placement.has_replica(replica.id) { deadline } else { deadline.at_most(deadline.remaining() / 2) };
            let digest = self.fetch_digest(shard, replica, index, deadline).await;
            (replica, digest)
        });
        let mut digests = Vec::new();
        for (replica, digest) in join_all(fetches).await {
            match digest {
                Err(error) if !placement.has_replica(replica.id) => unverified_serving_replicas.push((replica, error)),
                digest => digests.push((replica, digest)),
            }
        }
        Ok(ShardVerification { shard, log_index: index, replicas: digests, unverified_serving_replicas })
    }

    async fn fetch_digest(
        self,
        shard: ShardId,
        replica: ReplicaPlacement,
        index: u64,
        deadline: Deadline,
    ) -> Result<StateDigest> {
        let body = ShardRequest::Digest { shard, index }.encode();
        let call = self.gateway.router().peer_client.call(replica.node, ServiceId::Shard, body, deadline);
        let response = deadline.run_with_timeout("the digest of a replica", call).await?;
        match ShardResponse::decode(&response)? {
            ShardResponse::Digest(digest) => Ok(digest),
            _ => Err(unexpected_shard_response(shard)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::{NodeId, ReplicaId};

    fn digest(byte: u8) -> Result<StateDigest> {
        Ok(StateDigest { records: 1, content: [byte; 32], state: [byte; 32] })
    }

    fn verdict(digests: Vec<Result<StateDigest>>) -> ShardVerification {
        let replica = |node| ReplicaPlacement { id: ReplicaId(node + 10), node: NodeId(node) };
        let replicas = (1..).map(replica).zip(digests).collect();
        ShardVerification {
            shard: ShardId::in_default_collection(Keyspace::Users, 0),
            log_index: 7,
            replicas,
            unverified_serving_replicas: Vec::new(),
        }
    }

    fn unreachable_replica() -> Result<StateDigest> {
        Err(Error::new(ErrorKind::Unavailable, "down"))
    }

    #[test]
    fn a_replica_that_differs_from_the_majority_is_named() {
        let divergent_nodes = |verdict: &ShardVerification| {
            let found = verdict.divergence()?;
            Some((found.majority.is_some(), found.replicas.iter().map(|replica| replica.node.0).collect::<Vec<_>>()))
        };
        let agreed = verdict(vec![digest(1), digest(1), digest(1)]);
        assert_eq!((agreed.is_consistent(), divergent_nodes(&agreed)), (true, None));
        let one = verdict(vec![digest(1), digest(2), digest(1)]);
        assert_eq!((one.is_consistent(), divergent_nodes(&one)), (false, Some((true, vec![2]))));
        let missing = verdict(vec![digest(1), unreachable_replica(), digest(1)]);
        assert_eq!(
            (missing.is_consistent(), missing.has_missing_digests(), divergent_nodes(&missing)),
            (false, true, None)
        );
        let tie = verdict(vec![digest(1), unreachable_replica(), digest(2)]);
        assert_eq!(divergent_nodes(&tie), Some((false, vec![1, 3])), "in a tie, both replicas should be reported");
        let nobody = verdict(vec![unreachable_replica(), unreachable_replica()]);
        assert_eq!((nobody.is_consistent(), divergent_nodes(&nobody)), (false, None));
        // A difference in the stored representation counts, even if the logical content is equal.
        let mut state_only = verdict(vec![digest(1), digest(1), digest(1)]);
        if let (_, Ok(third)) = &mut state_only.replicas[2] {
            third.state = [9; 32];
        }
        assert_eq!(divergent_nodes(&state_only), Some((true, vec![3])));
    }
}
