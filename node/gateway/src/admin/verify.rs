//! Comparing the replicas of a shard: one `Digest` command through its log, then the digest that each replica took at that index.

use crate::gateway::Gateway;
use crate::routing::router::RetryPolicy;
use docent_proto::internal::ServiceId;
use docent_proto::internal::shard::{ShardRequest, ShardResponse, StateDigest};
use docent_runtime::Deadline;
use docent_types::command::{ItemCommand, UserCommand};
use docent_types::metadata::ReplicaPlacement;
use docent_types::{Error, ErrorKind, Keyspace, Result, ShardId, codec};
use futures::future::join_all;
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt};
use std::time::Duration;

/// Default timeout for verifying one shard.
const DEFAULT_VERIFY_TIMEOUT: Duration = Duration::from_secs(60);
/// Shards compared at once: each replica reads one at a time anyway.
const MAX_CONCURRENT_SHARDS: usize = 2;

/// The state digests of a shard's replicas at one log index.
#[derive(Clone, Debug, PartialEq)]
pub struct ShardVerification {
    pub shard: ShardId,
    /// The log index.
    pub log_index: u64,
    /// Every replica of the catalog, each with its digest or why there is none.
    pub replicas: Vec<(ReplicaPlacement, Result<StateDigest>)>,
}

/// Replicas that have another state than most: what is to be quarantined.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Divergence {
    pub shard: ShardId,
    /// At which log index.
    pub log_index: u64,
    /// The digest shared by a majority of the replicas in the catalog. If `None`, there is no telling which replica is
    /// right.
    pub majority: Option<StateDigest>,
    /// Replicas outside the majority.
    pub replicas: Vec<ReplicaPlacement>,
}

impl ShardVerification {
    /// The digest that more than half of the catalog's replicas have.
    pub fn majority_digest(&self) -> Option<StateDigest> {
        let taken: Vec<StateDigest> =
            self.replicas.iter().filter_map(|(_, digest)| digest.as_ref().ok().copied()).collect();
        let votes = |digest: &StateDigest| taken.iter().filter(|other| *other == digest).count();
        taken.iter().find(|digest| votes(digest) * 2 > self.replicas.len()).copied()
    }

    /// Whether every replica answered, and all the same.
    pub fn is_consistent(&self) -> bool {
        let mut digests = self.replicas.iter().map(|(_, digest)| digest.as_ref().ok());
        let first = digests.next().flatten();
        first.is_some() && digests.all(|digest| digest == first)
    }

    /// Finds the diverging replicas; `None` if all that answered agree.
    pub fn divergence(&self) -> Option<Divergence> {
        let majority = self.majority_digest();
        let mut answered = self.replicas.iter().filter_map(|(_, digest)| digest.as_ref().ok());
        let first = answered.next()?;
        if answered.all(|digest| digest == first) {
            return None;
        }
        let differs = |digest: &StateDigest| majority.is_none_or(|majority| majority != *digest);
        let replicas = self.replicas.iter().filter(|(_, digest)| digest.as_ref().is_ok_and(differs));
        let replicas = replicas.map(|(replica, _)| *replica).collect();
        Some(Divergence { shard: self.shard, log_index: self.log_index, majority, replicas })
    }

    /// Whether some replica gave no digest.
    pub fn has_missing_digests(&self) -> bool {
        self.replicas.iter().any(|(_, digest)| digest.is_err())
    }
}

impl Gateway {
    /// Compares the replicas of `shards`, of all where none is named; a verdict a shard as it comes.
    ///
    /// # Errors
    /// `Invalid` for a shard that is not there; `Overloaded`. In the stream: as [`Gateway::verify_shard`].
    pub async fn verify_shards(
        &self,
        shards: Vec<ShardId>,
        deadline_ms: u32,
    ) -> Result<BoxStream<'static, (ShardId, Result<ShardVerification>)>> {
        let within = if deadline_ms == 0 { DEFAULT_VERIFY_TIMEOUT } else { Duration::from_millis(deadline_ms.into()) };
        let open = async {
            let view = self.metadata_view()?;
            if let Some(unknown) = shards.iter().find(|shard| !view.cluster_metadata.shards.contains_key(*shard)) {
                return Err(Error::invalid("shards", format!("there is no shard {unknown}")));
            }
            Ok(if shards.is_empty() { view.cluster_metadata.shards.keys().copied().collect() } else { shards })
        };
        let (shards, permit) = self.admit_export("verify_shards", open).await?;
        let gateway = self.clone();
        let verdicts = futures::stream::iter(shards).map(move |shard| {
            let gateway = gateway.clone();
            async move { (shard, gateway.verify_shard(shard, Deadline::after(within)).await) }.boxed()
        });
        let held = verdicts.buffered(MAX_CONCURRENT_SHARDS).map(move |verdict| {
            let _held = &permit;
            verdict
        });
        Ok(held.boxed())
    }

    /// Compares the replicas of one shard. What disagrees is logged and counted, whoever asks.
    ///
    /// # Errors
    /// `Unavailable` where the shard has no leader.
    pub async fn verify_shard(&self, shard: ShardId, deadline: Deadline) -> Result<ShardVerification> {
        let mut verdict = self.compare_replicas(shard, deadline).await?;
        if verdict.has_missing_digests() && verdict.divergence().is_none() && !deadline.has_passed() {
            // A replica that passed the index by a snapshot has the next one.
            verdict = self.compare_replicas(shard, deadline).await?;
        }
        let outcome = match (verdict.divergence(), verdict.is_consistent()) {
            (Some(_), _) => "divergent",
            (None, true) => "consistent",
            (None, false) => "incomplete",
        };
        metrics::counter!("docent_digest_comparisons_total", "outcome" => outcome).increment(1);
        if let Some(found) = verdict.divergence() {
            let nodes: Vec<u64> = found.replicas.iter().map(|replica| replica.node.0).collect();
            tracing::error!(
                shard = %shard, index = found.log_index, ?nodes, has_majority = found.majority.is_some(),
                "replicas have different states at the same log index: drain the named nodes' replicas of this shard and let them \
                 be rebuilt"
            );
        }
        Ok(verdict)
    }

    async fn compare_replicas(&self, shard: ShardId, deadline: Deadline) -> Result<ShardVerification> {
        let request = match shard.keyspace {
            Keyspace::Users => ShardRequest::WriteUsers { shard, command: UserCommand::Digest },
            Keyspace::Items => ShardRequest::WriteItems { shard, command: ItemCommand::Digest },
        };
        let finding = deadline.at_most(Duration::from_millis(self.settings().write_deadline_ms));
        let index = match self.inner.router.call_leader(shard, &request, RetryPolicy::Read, finding).await? {
            ShardResponse::WroteUsers { position, .. } | ShardResponse::WroteItems { position, .. } => position.index,
            _ => return Err(unexpected_shard_response(shard)),
        };
        let replicas = self
            .metadata_view()?
            .cluster_metadata
            .shards
            .get(&shard)
            .map(|shard| shard.replicas.clone())
            .unwrap_or_default();
        let asks = replicas.into_iter().map(|replica| async move {
            let digest = self.fetch_digest(shard, replica, index, deadline).await;
            (replica, digest)
        });
        Ok(ShardVerification { shard, log_index: index, replicas: join_all(asks).await })
    }

    async fn fetch_digest(
        &self,
        shard: ShardId,
        replica: ReplicaPlacement,
        index: u64,
        deadline: Deadline,
    ) -> Result<StateDigest> {
        let body = codec::encode(&ShardRequest::Digest { shard, index });
        let call = self.inner.router.peer_client.call(replica.node, ServiceId::Shard, body, deadline);
        let answer = deadline.run_with_timeout("the digest of a replica", call).await?;
        match codec::decode::<ShardResponse>("the shard's answer", &answer)? {
            ShardResponse::Digest(digest) => Ok(digest),
            _ => Err(unexpected_shard_response(shard)),
        }
    }
}

pub(crate) fn unexpected_shard_response(shard: ShardId) -> Error {
    Error::new(ErrorKind::Internal, format!("shard {shard} sent an unexpected response"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::{NodeId, ReplicaId};

    fn digest(of: u8) -> Result<StateDigest> {
        Ok(StateDigest { records: 1, content: [of; 32], state: [of; 32] })
    }

    fn verdict(digests: Vec<Result<StateDigest>>) -> ShardVerification {
        let replica = |node| ReplicaPlacement { id: ReplicaId(node + 10), node: NodeId(node) };
        let replicas = (1..).map(replica).zip(digests).collect();
        ShardVerification { shard: ShardId { keyspace: Keyspace::Users, index: 0 }, log_index: 7, replicas }
    }

    fn unreachable_replica() -> Result<StateDigest> {
        Err(Error::new(ErrorKind::Unavailable, "down"))
    }

    #[test]
    fn a_replica_that_differs_from_the_majority_is_named() {
        let nodes = |verdict: &ShardVerification| {
            let found = verdict.divergence()?;
            Some((found.majority.is_some(), found.replicas.iter().map(|replica| replica.node.0).collect::<Vec<_>>()))
        };
        let agreed = verdict(vec![digest(1), digest(1), digest(1)]);
        assert_eq!((agreed.is_consistent(), nodes(&agreed)), (true, None));
        let one = verdict(vec![digest(1), digest(2), digest(1)]);
        assert_eq!((one.is_consistent(), nodes(&one)), (false, Some((true, vec![2]))));
        let missing = verdict(vec![digest(1), unreachable_replica(), digest(1)]);
        assert_eq!((missing.is_consistent(), missing.has_missing_digests(), nodes(&missing)), (false, true, None));
        let tie = verdict(vec![digest(1), unreachable_replica(), digest(2)]);
        assert_eq!(nodes(&tie), Some((false, vec![1, 3])), "nobody can say who is right");
        let nobody = verdict(vec![unreachable_replica(), unreachable_replica()]);
        assert_eq!((nobody.is_consistent(), nodes(&nobody)), (false, None));
        // The state as it is stored counts, not the content alone.
        let mut state_only = verdict(vec![digest(1), digest(1), digest(1)]);
        if let (_, Ok(third)) = &mut state_only.replicas[2] {
            third.state = [9; 32];
        }
        assert_eq!(nodes(&state_only), Some((true, vec![3])));
    }
}
