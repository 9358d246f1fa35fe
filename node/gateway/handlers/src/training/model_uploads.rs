//! Receives item vectors, rankers and text encoders in chunks, and queues the jobs that import the first two.
//!
//! A chunk is stored on two nodes before the cluster metadata records it, so any gateway can continue an upload.

use super::TrainingHandlers;
use docent_api::model_uploads::{ModelUpload, StartModelUploadRequest};
use docent_api::operations::Operation;
use docent_gateway::gateway::metadata::{METADATA_PROPAGATION_TIMEOUT, unexpected_coordinator_response};
use docent_proto::convert::parse_item_ids;
use docent_proto::internal::ServiceId;
use docent_proto::internal::coordinator::{CoordinatorRequest, CoordinatorResponse};
use docent_proto::internal::parts::{FetchPartRequest, StorePartRequest};
use docent_runtime::threads::block_in_place_if;
use docent_runtime::{Deadline, entropy};
use docent_types::collection::CollectionState;
use docent_types::limits::MAX_BATCH_SIZE;
use docent_types::metadata::TrainingJob;
use docent_types::model_import::{
    self, MAX_IMPORTED_DIM, MAX_MODEL_CHUNK_BYTES, MAX_MODEL_CHUNKS, MAX_SOURCE_BYTES, ModelImport, ModelImportKind,
    ModelUploadChange, RankerSamples, UploadedChunk, encode_vector_chunk,
};
use docent_types::training::{RawSettings, TrainSettings};
use docent_types::upgrade::Feature;
use docent_types::{Error, ErrorKind, NodeId, Result, codec};
use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt};
use std::sync::Arc;

/// The number of nodes that must have a chunk, if that many are up.
const CHUNK_COPIES: usize = 2;
/// Ids stay within the integers that JavaScript reads exactly.
const MAX_UPLOAD_ID: u64 = (1 << 53) - 1;
/// The memory that is reserved for each byte of a ranker's file while it is parsed.
const MEMORY_PER_RANKER_BYTE: usize = 3;

impl<'a> TrainingHandlers<'a> {
    /// Opens an upload.
    ///
    /// # Errors
    /// `Invalid`, naming the field; `Conflict` if too many imports are queued.
    pub fn start_model_upload(self, request: StartModelUploadRequest) -> BoxFuture<'a, Result<ModelUpload>> {
        let work = async move {
            let kind = request.kind;
            if kind == ModelImportKind::Encoder {
                self.gateway.newest_metadata().require_format(Feature::TextEncoders.format(), "a text encoder")?;
            }
            let import = new_import(request, self.gateway.clock().now_ms())?;
            let id = import.id;
            let change = ModelUploadChange::Start { kind, import };
            self.gateway.change_cluster_metadata(CoordinatorRequest::ChangeModelUploads(change)).await?;
            Ok(ModelUpload { id, max_chunk_bytes: MAX_MODEL_CHUNK_BYTES as u32, max_chunk_rows: MAX_BATCH_SIZE as u32 })
        };
        self.gateway.admit(Operation::StartModelUpload, work)
    }

    /// Validates and stores one chunk. `data` is a piece of a file, or the vectors of `ids`.
    ///
    /// # Errors
    /// `Invalid`, naming the field; those of [`CollectionState::check_model_chunk`]; `Unavailable` if too few nodes
    /// have stored it.
    pub fn put_model_chunk(self, id: u64, index: u32, ids: Vec<String>, data: &'a [u8]) -> BoxFuture<'a, Result<()>> {
        let work = async move {
            check_chunk_limits(index, &ids, data)?;
            let ids = parse_item_ids("ids", ids)?;
            let collection = self.wait_for_upload(id, 0).await?;
            let upload = collection.model_upload(id)?;
            let view = self.gateway.metadata_view()?;
            let content = match upload.kind {
                ModelImportKind::Vectors => {
                    block_in_place_if(true, || encode_vector_chunk(&ids, data, upload.import.dim, |id| view.slot(id)))?
                }
                _ if ids.is_empty() => data.to_vec(),
                _ => return Err(Error::invalid("ids", "only the chunks of vectors have ids")),
            };
            let hash = blake3::hash(&content).into();
            let chunk = UploadedChunk { hash, bytes: content.len() as u64, rows: ids.len() as u32 };
            // The coordinator checks this again. Checking here keeps a refused chunk off the disks.
            collection.check_model_chunk(id, index, chunk)?;
            self.store_chunk(StorePartRequest { hash, part_bytes: chunk.bytes, offset: 0, content }).await?;
            let change = ModelUploadChange::AddChunk { upload: id, index, chunk };
            self.gateway.change_cluster_metadata(CoordinatorRequest::ChangeModelUploads(change)).await
        };
        self.gateway.admit(Operation::PutModelChunk, work)
    }

    /// Queues the job that imports an upload, or returns the one that it already has.
    ///
    /// # Errors
    /// `Invalid` for a setting, or a ranker that is unsupported or scores `samples` differently; `NotFound` for an
    /// unknown upload; `Conflict` if it does not have `chunk_count` chunks.
    pub fn import_model(
        self,
        id: u64,
        chunk_count: u32,
        raw_settings: RawSettings,
        samples: Option<RankerSamples>,
    ) -> BoxFuture<'a, Result<TrainingJob>> {
        let work = async move {
            if !(1..=MAX_MODEL_CHUNKS).contains(&chunk_count) {
                return Err(Error::invalid("chunks", format!("an upload must have 1 to {MAX_MODEL_CHUNKS} chunks")));
            }
            samples.iter().try_for_each(RankerSamples::check_shape)?;
            let kind = if samples.is_some() { ModelImportKind::Ranker } else { ModelImportKind::Vectors };
            let settings = self.gateway.algorithms().parse_import_settings(kind, raw_settings)?;

            let collection = self.wait_for_upload(id, chunk_count).await?;
            if let Some(job) = collection.job_for_upload(id) {
                return Ok(job.clone());
            }
            let upload = collection.model_upload(id)?;
            if upload.kind == ModelImportKind::Encoder {
                let message = format!("upload {id} is a text encoder, which no job imports; set it as the encoder");
                return Err(Error::new(ErrorKind::Conflict, message));
            }
            if upload.kind != kind {
                return Err(Error::invalid("samples", "a ranker requires samples, and vectors do not take them"));
            }
            upload.check_is_complete(chunk_count)?;
            self.check_import_sources(&settings)?;
            if let Some(samples) = &samples {
                let file = self.read_ranker_file(upload).await?;
                let algorithm = self.gateway.algorithms().importer(kind)?;
                block_in_place_if(true, || algorithm.check_ranker_file(&file, samples, &collection.schema))?;
            }
            let change = ModelUploadChange::QueueJob { upload: id, chunk_count, settings: Box::new(settings) };
            self.change_job(CoordinatorRequest::ChangeModelUploads(change)).await
        };
        self.gateway.admit(Operation::ImportModel, work)
    }

    /// Checks that jobs with these settings, which have no upload, have the imports that they need.
    pub(super) fn check_job_can_run(self, settings: &TrainSettings) -> Result<()> {
        let name = &settings.algorithm.name;
        if self.gateway.algorithms().importer(ModelImportKind::Vectors).is_ok_and(|importer| importer.name() == name) {
            let message = format!("the algorithm {name} needs an upload; use `docent models import-vectors`");
            return Err(Error::new(ErrorKind::Conflict, message));
        }
        self.check_import_sources(settings)
    }

    fn check_import_sources(self, settings: &TrainSettings) -> Result<()> {
        for kind in ModelImportKind::ALL {
            if let Some(version) = settings.algorithm.import_source(kind) {
                self.gateway.collection().import_carrier(kind, version)?;
            }
        }
        Ok(())
    }

    /// Returns the collection once this node has seen what the client has sent through others, if it has sent it.
    pub(super) async fn wait_for_upload(self, id: u64, chunk_count: u32) -> Result<Arc<CollectionState>> {
        let has_arrived = |collection: &CollectionState| match collection.model_uploads.get(&id) {
            Some(upload) => upload.chunks.len() >= chunk_count as usize,
            None => collection.job_for_upload(id).is_some(),
        };
        if !has_arrived(&self.gateway.collection()) {
            let request = CoordinatorRequest::GetMetadataIndex;
            let response = self.gateway.coordinators().call(request, self.gateway.write_deadline()).await?;
            let CoordinatorResponse::MetadataIndex(index) = response else {
                return Err(unexpected_coordinator_response());
            };
            if !self.gateway.wait_for_metadata(METADATA_PROPAGATION_TIMEOUT, |metadata| metadata.index >= index).await {
                return Err(Error::new(
                    ErrorKind::Unavailable,
                    "this node's cluster metadata is behind; ask another node",
                ));
            }
        }
        Ok(self.gateway.collection())
    }

    /// Returns the nodes that are up, in an order that spreads the chunks over them.
    fn nodes_for_chunk(self, hash: [u8; 32]) -> Vec<NodeId> {
        let metadata = self.gateway.newest_metadata();
        let mut nodes: Vec<NodeId> = metadata.nodes.values().filter(|node| node.is_alive).map(|node| node.id).collect();
        let first = usize::from(hash[0]) % nodes.len().max(1);
        nodes.rotate_left(first);
        nodes
    }

    async fn store_chunk(self, request: StorePartRequest) -> Result<()> {
        let nodes = self.nodes_for_chunk(request.hash);
        let mut missing_copies = CHUNK_COPIES.min(nodes.len());
        let body = block_in_place_if(true, || codec::encode(&request));
        let deadline = self.gateway.write_deadline();
        let peer_client = &self.gateway.router().peer_client;
        let calls =
            futures::stream::iter(nodes).map(|node| peer_client.call(node, ServiceId::Parts, body.clone(), deadline));
        // Each finished call starts the next, so one node that hangs does not hold up the upload.
        let mut results = calls.buffer_unordered(CHUNK_COPIES);
        let mut cause = "no node is up".to_owned();
        while let Some(result) = results.next().await {
            match result {
                Ok(_) if missing_copies == 1 => return Ok(()),
                Ok(_) => missing_copies -= 1,
                Err(error) => cause = error.message,
            }
        }
        Err(Error::new(ErrorKind::Unavailable, format!("too few nodes have stored the chunk: {cause}")))
    }

    async fn read_ranker_file(self, upload: &model_import::ModelUpload) -> Result<Vec<u8>> {
        let size_bytes = upload.size_bytes() as usize;
        let deadline = self.gateway.write_deadline();
        let reservation = self.gateway.memory_budget().reserve(MEMORY_PER_RANKER_BYTE * size_bytes, deadline).await?;
        reservation.hold_until_response_is_sent();
        let mut file = Vec::with_capacity(size_bytes);
        for chunk in upload.chunks.values() {
            file.extend(self.read_chunk(chunk.hash, self.gateway.write_deadline()).await?);
        }
        Ok(file)
    }

    async fn read_chunk(self, hash: [u8; 32], deadline: Deadline) -> Result<Vec<u8>> {
        let body = codec::encode(&FetchPartRequest { hash, offset: 0 });
        for node in self.nodes_for_chunk(hash) {
            // A node that hangs must leave time for the other copy.
            let deadline = deadline.at_most(deadline.remaining() / 2);
            let download = async {
                let stream =
                    self.gateway.router().peer_client.fetch(node, ServiceId::Parts, body.clone(), deadline).await?;
                stream.map_ok(Vec::from).try_concat().await
            };
            if let Ok(content) = deadline.run_with_timeout("reading a chunk of an upload", download).await
                && blake3::hash(&content) == hash
            {
                return Ok(content);
            }
        }
        Err(Error::new(ErrorKind::Unavailable, "no node has sent a chunk of the upload; try again, or upload it again"))
    }
}

/// Validates the description of an upload, and gives it an id.
fn new_import(request: StartModelUploadRequest, now_ms: i64) -> Result<ModelImport> {
    let dim = match (request.kind, request.dim.map(u16::try_from)) {
        (ModelImportKind::Vectors, Some(Ok(dim @ 1..=MAX_IMPORTED_DIM))) => dim,
        (ModelImportKind::Vectors, _) => {
            return Err(Error::invalid("dim", format!("a vector must have 1 to {MAX_IMPORTED_DIM} numbers")));
        }
        (_, None) => 0,
        (_, Some(_)) => return Err(Error::invalid("dim", "only vectors take dim")),
    };
    let source = request.source.unwrap_or_default();
    if source.len() > MAX_SOURCE_BYTES {
        return Err(Error::invalid("source", format!("source may have {MAX_SOURCE_BYTES} bytes at most")));
    }
    let trained_until_ms = request.trained_until.map_or(now_ms, |time| time.0.min(now_ms));
    if trained_until_ms < 0 {
        return Err(Error::invalid("trained_until", "trained_until must not be before 1970"));
    }
    let random = entropy::u128().map_err(|error| Error::new(ErrorKind::Internal, error.to_string()))?;
    let id = 1 + random as u64 % MAX_UPLOAD_ID;
    Ok(ModelImport { id, dim, rows: 0, source, trained_until_ms, uploaded_ms: now_ms })
}

fn check_chunk_limits(index: u32, ids: &[String], data: &[u8]) -> Result<()> {
    if index >= MAX_MODEL_CHUNKS {
        return Err(Error::invalid("index", format!("an upload may have {MAX_MODEL_CHUNKS} chunks at most")));
    }
    if ids.len() > MAX_BATCH_SIZE {
        return Err(Error::invalid("ids", format!("a chunk may have {MAX_BATCH_SIZE} vectors at most")));
    }
    let id_bytes: usize = ids.iter().map(String::len).sum();
    if data.is_empty() || data.len() + id_bytes > MAX_MODEL_CHUNK_BYTES {
        let message = format!("a chunk must have data, and at most {MAX_MODEL_CHUNK_BYTES} bytes of data and ids");
        return Err(Error::invalid("data", message));
    }
    Ok(())
}
