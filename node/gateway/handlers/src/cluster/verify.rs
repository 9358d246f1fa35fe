//! Verifies the replicas of many shards, and streams the results.

use super::ClusterHandlers;
use docent_api::operations::Operation;
use docent_gateway::data::verify::{ShardVerification, ShardVerifier};
use docent_runtime::Deadline;
use docent_types::metadata::ShardPlacement;
use docent_types::{Error, Result, ShardId};
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use std::collections::BTreeSet;
use std::time::Duration;

/// Default timeout for verifying one shard.
const DEFAULT_VERIFY_TIMEOUT: Duration = Duration::from_secs(60);
/// Number of shards that are verified concurrently. More would not help, because a node hashes one replica at a time.
const MAX_CONCURRENT_SHARDS: usize = 2;

/// The outcome for each shard.
type VerificationStream = BoxStream<'static, (ShardId, Result<ShardVerification>)>;

impl<'a> ClusterHandlers<'a> {
    /// Verifies `shards`, or all that the request covers if the list is empty, and streams one result for each.
    /// `deadline_ms` applies to each shard, and 0 selects the default.
    ///
    /// # Errors
    /// `Invalid` for an unknown shard; `Overloaded` if too many exports are running. Each result in the stream can fail
    /// like [`ShardVerifier::verify_shard`].
    pub fn verify_shards(self, shards: Vec<ShardId>, deadline_ms: u32) -> BoxFuture<'a, Result<VerificationStream>> {
        Box::pin(async move {
            let timeout =
                if deadline_ms == 0 { DEFAULT_VERIFY_TIMEOUT } else { Duration::from_millis(deadline_ms.into()) };
            let open = async { self.choose_shards(shards) };
            let (shards, permit) = self.gateway.admit_export(Operation::VerifyShards, open).await?;
            let gateway = self.gateway.clone();
            let verifications = futures::stream::iter(shards).map(move |shard| {
                let gateway = gateway.clone();
                async move {
                    // A collection that has been deleted meanwhile has nothing left to verify.
                    let Ok(gateway) = gateway.in_collection(shard.collection) else { return Vec::new() };
                    ClusterHandlers::new(&gateway).verify_slots_of(shard, timeout).await
                }
            });
            let stream = verifications.buffered(MAX_CONCURRENT_SHARDS).flat_map(futures::stream::iter).map(
                move |verification| {
                    let _permit = &permit;
                    verification
                },
            );
            Ok(stream.boxed())
        })
    }

    fn choose_shards(self, mut named: Vec<ShardId>) -> Result<Vec<ShardId>> {
        let covered: BTreeSet<ShardId> = self.covered_shards()?.iter().map(|shard| shard.id).collect();
        if named.is_empty() {
            return Ok(covered.into_iter().collect());
        }
        for shard in &mut named {
            *shard = self.gateway.resolve_shard(*shard)?;
            if !covered.contains(shard) {
                return Err(Error::invalid("shards", format!("there is no shard {shard}")));
            }
        }
        Ok(named)
    }

    /// Returns the shards of the collections that the request covers.
    pub(super) fn covered_shards(self) -> Result<Vec<ShardPlacement>> {
        let view = self.gateway.metadata_view()?;
        let mut shards: Vec<ShardPlacement> = view.collection.shards.values().cloned().collect();
        if self.gateway.is_cluster_wide() {
            shards.extend(
                view.cluster_metadata.shards().filter(|shard| shard.id.collection != view.collection.id).cloned(),
            );
        }
        Ok(shards)
    }

    /// Verifies a shard or, if it has been split in the meantime, its children.
    async fn verify_slots_of(self, shard: ShardId, timeout: Duration) -> Vec<(ShardId, Result<ShardVerification>)> {
        let mut results = Vec::new();
        let mut unverified = vec![shard];
        while let Some(shard) = unverified.pop() {
            match ShardVerifier::new(self.gateway).verify_shard(shard, Deadline::after(timeout)).await {
                Err(error) if error.is_shard_retired() => {
                    unverified.extend(self.gateway.routing_collection().successors(shard))
                }
                result => results.push((shard, result)),
            }
        }
        results
    }
}
