//! Snapshots of all user shards, for backups, exports and training.
//!
//! A merge moves data from one shard to another. A reader that visits the shards at different times would miss that
//! data or see it twice. A snapshot pins every user shard's state at a moment when no merge or erasure is half done.
//! Taking one writes nothing, so it also works when the disks are full.

use crate::data::merge::ClusterUserShards;
use crate::data::merge::protocol::{self, UserShards};
use crate::gateway::Gateway;
use crate::routing::router::RetryPolicy;
use crate::routing::splits::retry_after_splits;
use docent_proto::internal::ServiceId;
use docent_proto::internal::shard::{ExportKind, ExportShardRequest, ShardRequest, ShardSnapshot, SnapshotStep};
use docent_rpc::peer_client::ChunkStream;
use docent_runtime::Deadline;
use docent_types::{Error, ErrorKind, Keyspace, Result, ShardId, codec};
use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt};
use std::collections::BTreeMap;
use std::time::Duration;

/// Timeout for releasing a snapshot or resuming merges. It is short, because a shard does both automatically later.
const CLEAN_UP_TIMEOUT: Duration = Duration::from_millis(500);
/// Timeout for taking a training snapshot at a moment when no merge is half done. It spans several elections.
const TRAINING_SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(60);

/// A handle to the pinned state of all user shards. Any gateway can read with it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UserSnapshot {
    pub id: u64,
    /// Each shard's [`MergeActivity::version`](docent_types::merge::MergeActivity::version) in the snapshot.
    pub merge_versions: BTreeMap<ShardId, u64>,
}

/// Takes, reads and releases snapshots of all user shards.
#[derive(Clone, Copy)]
pub struct SnapshotAccess<'a> {
    gateway: &'a Gateway,
}

impl<'a> SnapshotAccess<'a> {
    /// Creates the handlers, which run with the permissions of the client that `gateway` was authenticated for.
    pub fn new(gateway: &'a Gateway) -> Self {
        Self { gateway }
    }

    /// Runs `capture` at a time when no merge or erasure is half done. Training uses this to pin its own snapshot.
    /// `capture` is run again if a merge interferes.
    ///
    /// # Errors
    /// Any error of `capture`; `Unavailable` if a user shard has no leader.
    pub async fn between_merges<T, Capture: Future<Output = Result<T>>>(
        self,
        capture: impl Fn() -> Capture,
    ) -> Result<T> {
        let shards = ClusterUserShards::new(self.gateway, Deadline::after(TRAINING_SNAPSHOT_TIMEOUT));
        let snapshot_id = shards.unique_number();
        let result = retry_after_splits(|| protocol::between_merges(&shards, snapshot_id, &capture)).await;
        self.clean_up_snapshot(snapshot_id, SnapshotStep::ResumeMerges).await;
        let (captured, _) = result?;
        Ok(captured)
    }

    pub fn take_snapshot(self) -> BoxFuture<'a, Result<UserSnapshot>> {
        Box::pin(async move {
            let shards = ClusterUserShards::new(self.gateway, self.gateway.write_deadline());
            let id = shards.unique_number();
            let pin = SnapshotStep::Pin { lifetime_ms: self.gateway.settings().export_deadline_ms };
            let pin_all_shards = || protocol::on_all_shards(&shards, id, pin);
            match retry_after_splits(|| protocol::between_merges(&shards, id, pin_all_shards)).await {
                Ok((_, merge_versions)) => {
                    self.clean_up_snapshot(id, SnapshotStep::ResumeMerges).await;
                    Ok(UserSnapshot { id, merge_versions })
                }
                Err(error) => {
                    self.clean_up_snapshot(id, SnapshotStep::Release).await;
                    Err(error)
                }
            }
        })
    }

    pub fn clean_up_snapshot(self, snapshot_id: u64, step: SnapshotStep) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let shards = ClusterUserShards::new(self.gateway, Deadline::after(CLEAN_UP_TIMEOUT));
            if let Err(error) = protocol::on_all_shards(&shards, snapshot_id, step).await {
                tracing::debug!(%error, ?step, "could not release a shard's snapshot; it will be released when it times out");
            }
        })
    }

    /// Returns the merge version that a user shard must have to be read as of `snapshot`. The children of a shard that
    /// was split after the snapshot have inherited its version.
    async fn merge_version_in_snapshot(
        self,
        snapshot: &UserSnapshot,
        shard: ShardId,
        deadline: Deadline,
    ) -> Result<u64> {
        let mut lineage = self.gateway.routing_collection().ancestors(shard);
        lineage.push(shard);
        if let Some(version) = lineage.iter().find_map(|shard| snapshot.merge_versions.get(shard)) {
            return Ok(*version);
        }
        // The snapshot may have the shard's children instead. Any read then fails with the error that says so.
        let request = ShardRequest::GetRestoreStatus { shard };
        self.gateway.router().call_leader(shard, &request, RetryPolicy::Read, deadline).await?;
        Err(Error::invalid("snapshot", format!("the snapshot does not include shard {shard}")))
    }

    /// Opens the export stream of one shard. A user shard is read as of `snapshot`, if one is given.
    ///
    /// # Errors
    /// `NotFound` if no replica can provide the shard as of the snapshot any more; [`Error::shard_retired`] if
    /// the shard has been split.
    pub fn open_export(
        self,
        shard: ShardId,
        kind: ExportKind,
        snapshot: Option<&'a UserSnapshot>,
        deadline: Deadline,
    ) -> BoxFuture<'a, Result<ChunkStream>> {
        Box::pin(async move {
            let snapshot = match snapshot {
                Some(snapshot) if shard.keyspace == Keyspace::Users => {
                    let merge_version = self.merge_version_in_snapshot(snapshot, shard, deadline).await?;
                    Some(ShardSnapshot { id: snapshot.id, merge_version })
                }
                _ => None,
            };
            let body = codec::encode(&ExportShardRequest { shard, kind, snapshot });
            let router = self.gateway.router();
            let leader_error = match router.stream_from_leader(shard, ServiceId::Export, body.clone(), deadline).await {
                Err(error) if error.kind == ErrorKind::NotFound && snapshot.is_some() => error,
                result => return result,
            };

            // The leader has changed since the snapshot. The former leader may still be alive and hold it.
            let replicas = self.gateway.metadata_view()?.replica_nodes(shard);
            for node in &replicas {
                let timeout = deadline.at_most(deadline.remaining() / 2);
                let open = async {
                    let mut chunks = router.peer_client.fetch(*node, ServiceId::Export, body.clone(), timeout).await?;
                    let first = chunks.try_next().await?;
                    Ok(futures::stream::iter(first.map(Ok)).chain(chunks).boxed())
                };
                if let Ok(chunks) = timeout.run_with_timeout("opening a snapshot", open).await {
                    return Ok(chunks);
                }
            }
            Err(leader_error)
        })
    }
}
