//! Streams the encrypted models, experiments and API keys for a backup, restores them, and records the outcomes of
//! backups.

use super::BackupHandlers;
use docent_api::operations::Operation;
use docent_gateway::admission::shares::CollectionPermit;
use docent_proto::internal::ServiceId;
use docent_proto::internal::coordinator::CoordinatorRequest;
use docent_proto::internal::parts::{FetchPartRequest, StorePartRequest};
use docent_rpc::peer_client::ChunkStream;
use docent_runtime::Deadline;
use docent_security::backup_key::{BackupKey, PageContext};
use docent_types::api_key::ApiKey;
use docent_types::backup::schedule::{BackupActivityChange, CompletedBackup};
use docent_types::backup::serving::ServingRecord;
use docent_types::collection::{CollectionId, CollectionState};
use docent_types::metadata::ClusterMetadata;
use docent_types::{Error, ErrorKind, NodeId, Result, codec};
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use std::time::Duration;

/// The timeout for one piece of a model part. After the last piece of a restore, a node reads and syncs the whole part.
const PIECE_TIMEOUT: Duration = Duration::from_secs(30);

/// A record of the serving state, with its encrypted form.
#[derive(Clone, Debug)]
pub struct SealedServingRecord {
    pub record: ServingRecord,
    pub sealed: Vec<u8>,
}

/// An encrypted page of a model part, and its place.
#[derive(Clone, Debug)]
pub struct ModelPartPage {
    /// The BLAKE3 hash of the whole part.
    pub hash: [u8; 32],
    /// The size of the whole part before encryption.
    pub part_bytes: u64,
    /// The position of the page's first byte in the part.
    pub offset: u64,
    pub sealed: Vec<u8>,
}

/// Encrypts the chunks of a model part as they arrive from a node, and checks its hash at the end.
struct ModelPartSealer {
    key: BackupKey,
    hash: [u8; 32],
    holder: NodeId,
    chunks: ChunkStream,
    hasher: blake3::Hasher,
    _permit: CollectionPermit,
}

impl ModelPartSealer {
    /// Returns the next sealed page, or `None` after the last.
    async fn next_page(&mut self) -> Result<Option<Vec<u8>>> {
        let deadline = Deadline::after(PIECE_TIMEOUT);
        let Some(chunk) = deadline.run_with_timeout("the next page of a model part", self.chunks.try_next()).await?
        else {
            if *self.hasher.finalize().as_bytes() != self.hash {
                let hash = blake3::Hash::from_bytes(self.hash);
                let message = format!("model part {hash} on node {} does not match its hash", self.holder);
                return Err(Error::new(ErrorKind::Corrupt, message));
            }
            return Ok(None);
        };
        let context = PageContext::ModelPart { hash: self.hash, offset: self.hasher.count() };
        self.hasher.update(&chunk);
        self.key.seal(context, &chunk).map(Some)
    }
}

impl<'a> BackupHandlers<'a> {
    /// Returns the serving state as this node knows it. The records can be restored only under `backup_id`.
    ///
    /// # Errors
    /// `Unavailable` while the cluster has no shards; `Overloaded` if too many requests are in flight.
    pub fn backup_serving_state(self, backup_id: u64) -> BoxFuture<'a, Result<Vec<SealedServingRecord>>> {
        let work = async move {
            let view = self.gateway.metadata_view()?;
            let mut records = view.collection.serving_records(&view.cluster_metadata, self.gateway.clock().now_ms());
            if self.gateway.principal().own_collection().is_some() {
                records.retain(|record| !matches!(record, ServingRecord::ApiKey(key) if key.collection.is_none()));
            }
            let key = self.gateway.backup_key();
            let mut pages = Vec::new();
            for (page, record) in (0..).zip(records) {
                let sealed = key.seal(PageContext::ServingState { backup_id, page }, &codec::encode(&record))?;
                pages.push(SealedServingRecord { record, sealed });
            }
            Ok(pages)
        };
        self.gateway.admit(Operation::BackupServingState, work)
    }

    /// Streams the encrypted pages of a model part, each with at most 1 MiB of it. `attempt` selects the node that is
    /// asked first.
    ///
    /// # Errors
    /// `NotFound` if no node that is up has the part, as after its version was retired. The stream ends with `Corrupt`
    /// if the node's copy does not match the hash.
    pub fn backup_model_part(
        self,
        hash: [u8; 32],
        attempt: u32,
    ) -> BoxFuture<'a, Result<BoxStream<'static, Result<Vec<u8>>>>> {
        Box::pin(async move {
            let open = self.open_model_part(hash, attempt);
            let ((holder, chunks), permit) = self.gateway.admit_export(Operation::BackupModelPart, open).await?;
            let hasher = blake3::Hasher::new();
            let sealer =
                ModelPartSealer { key: self.gateway.backup_key(), hash, holder, chunks, hasher, _permit: permit };
            let pages = futures::stream::try_unfold(sealer, |mut sealer| async move {
                let page = sealer.next_page().await?;
                Ok::<_, Error>(page.map(|page| (page, sealer)))
            });
            Ok(pages.boxed())
        })
    }

    /// Asks the nodes in turn for a part, and returns the first that has it with its stream.
    async fn open_model_part(self, hash: [u8; 32], attempt: u32) -> Result<(NodeId, ChunkStream)> {
        // The nodes store the parts of all collections together.
        if !has_model_part(&self.gateway.collection(), hash) {
            let message = format!("no model version has part {}", blake3::Hash::from_bytes(hash));
            return Err(Error::new(ErrorKind::NotFound, message));
        }
        let mut nodes: Vec<NodeId> = alive_nodes(&self.gateway.newest_metadata()).collect();
        let first = attempt as usize % nodes.len().max(1);
        nodes.rotate_left(first);

        let message = format!("no node that is up has model part {}", blake3::Hash::from_bytes(hash));
        let mut failure = Error::new(ErrorKind::NotFound, message);
        let body = codec::encode(&FetchPartRequest { hash, offset: 0 });
        for node in nodes {
            let deadline = self.gateway.write_deadline();
            match self.gateway.router().peer_client.fetch(node, ServiceId::Parts, body.clone(), deadline).await {
                Ok(chunks) => return Ok((node, chunks)),
                Err(error) if error.kind == ErrorKind::NotFound => {}
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    /// Decrypts a page of a model part and stores it on one node, from which the replicas later download the part.
    /// Returns the number of the part's bytes that this node has. It is 0 if the earlier pages went to another node.
    ///
    /// # Errors
    /// `Conflict` unless the cluster is being restored; `Corrupt` if the page is not authentic or not in its place, or
    /// if the complete part does not match its hash.
    pub fn restore_model_part(self, page: ModelPartPage) -> BoxFuture<'a, Result<u64>> {
        let work = async move {
            let metadata = self.gateway.newest_metadata();
            if !self.gateway.collection().restore.is_restoring {
                return Err(Error::new(ErrorKind::Conflict, "the cluster is not being restored"));
            }
            // Every gateway chooses the same node, so a client may change gateways between two pages.
            let node = alive_nodes(&metadata).next();
            let node = node.ok_or_else(|| Error::new(ErrorKind::Unavailable, "no node is up"))?;
            let ModelPartPage { hash, part_bytes, offset, sealed } = page;
            let content = self.gateway.backup_key().open(PageContext::ModelPart { hash, offset }, &sealed)?;
            let body = codec::encode(&StorePartRequest { hash, part_bytes, offset, content });
            let deadline = Deadline::after(PIECE_TIMEOUT);
            let response = self.gateway.router().peer_client.call(node, ServiceId::Parts, body, deadline).await?;
            codec::decode("the stored size of a model part", &response)
        };
        self.gateway.admit(Operation::RestoreModelPart, work)
    }

    /// Decrypts a record of the serving state and applies it. If the record has to wait for a version that the nodes
    /// are still loading, that version is returned instead. An API key is skipped unless `with_api_keys` is set.
    ///
    /// # Errors
    /// `Corrupt` if the record is not authentic; `Conflict` if a restored version has failed to load;
    /// `PermissionDenied` if `with_api_keys` is set by a caller who may not create keys.
    pub fn restore_serving_record(
        self,
        backup_id: u64,
        page: u64,
        sealed: &'a [u8],
        with_api_keys: bool,
    ) -> BoxFuture<'a, Result<Option<u64>>> {
        Box::pin(async move {
            if with_api_keys {
                self.gateway.principal().authorize(Operation::CreateKey)?;
            }
            let work = async {
                let plain = self.gateway.backup_key().open(PageContext::ServingState { backup_id, page }, sealed)?;
                let mut record: ServingRecord = codec::decode("a record of a backup's serving state", &plain)?;
                let loading_version = self.gateway.collection().loading_restored_model().map(|model| model.version);
                match &mut record {
                    ServingRecord::ApiKey(_) if !with_api_keys => return Ok(None),
                    ServingRecord::ApiKey(key) => move_key(key, self.gateway.collection_id())?,
                    ServingRecord::Experiment(_) | ServingRecord::Activation { .. } if loading_version.is_some() => {
                        return Ok(loading_version);
                    }
                    _ => {}
                }
                self.gateway.change_cluster_metadata(CoordinatorRequest::RestoreServingRecord(record)).await?;
                Ok(None)
            };
            self.gateway.admit(Operation::RestoreServingState, work).await
        })
    }

    /// Records that a backup of `bytes` bytes has just been completed at `location`.
    ///
    /// # Errors
    /// `Conflict` if it may have left out a collection; `Unavailable` if the coordinators have no leader.
    pub fn record_backup(
        self,
        location: String,
        bytes: u64,
        covers_all_collections: bool,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let work = async {
                if !covers_all_collections && self.gateway.newest_metadata().collections.active().count() > 1 {
                    return Err(Error::new(ErrorKind::Conflict, "it holds only one of the cluster's collections"));
                }
                let backup = CompletedBackup { location, bytes, finished_ms: self.gateway.clock().now_ms() };
                self.gateway.report_backup_activity(BackupActivityChange::RecordBackup(backup)).await
            };
            self.gateway.admit(Operation::RecordBackup, work).await
        })
    }
}

/// Gives a collection's key the id that its collection has after the restore. The keys in a backup of the default
/// collection, among them those of the cluster, are restored only into the default collection.
fn move_key(key: &mut ApiKey, target: CollectionId) -> Result<()> {
    if key.collection.is_none_or(CollectionId::is_default) != target.is_default() {
        return Err(Error::new(ErrorKind::PermissionDenied, "a copy of a collection cannot have the original's keys"));
    }
    key.collection = key.collection.map(|_| target);
    Ok(())
}

fn has_model_part(collection: &CollectionState, hash: [u8; 32]) -> bool {
    let mut parts = collection.models.values().flat_map(|model| model.parts.iter().chain([&model.global]));
    let mut chunks = collection.text_encoders.iter().flatten().flat_map(|encoder| &encoder.package.chunks);
    parts.any(|part| part.hash == hash) || chunks.any(|chunk| chunk.hash == hash)
}

fn alive_nodes(metadata: &ClusterMetadata) -> impl Iterator<Item = NodeId> + '_ {
    metadata.nodes.values().filter(|node| node.is_alive).map(|node| node.id)
}
