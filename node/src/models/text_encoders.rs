//! Keeps the text encoders loaded that this node's item shards need, and encodes the texts of requests.
//!
//! Every node with an item replica stores and loads its collection's encoders, so a new leader can go on at once, and
//! the files have as many copies as the items. Collections with the same files share one loaded model.

use crate::internal_error;
use crate::models::part_store::PartStore;
use crate::replicas::local_replica::LocalReplicas;
use docent_rpc::PeerClient;
use docent_runtime::{BlockingExecutor, Deadline, RecentAlerts};
use docent_types::collection::{CollectionPhase, CollectionState};
use docent_types::health::{HealthProblem, HealthProblemKind};
use docent_types::limits::MAX_TEXT_BYTES;
use docent_types::metadata::ClusterMetadata;
use docent_types::model_import::UploadedChunk;
use docent_types::text_encoder::runtime::{EncoderLimits, EncoderRuntime, EncodingPriority, SentenceEncoder};
use docent_types::text_encoder::{EncoderPackage, TextEmbedding, TextEncoder};
use docent_types::{Error, ErrorKind, Keyspace, NodeId, Result};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io::{self, Cursor, Read};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, watch};

/// The interval between checks whether the node's replicas need other encoders. A check reads only memory.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The pause before an encoder that has failed is tried again.
const RETRY_PAUSE: Duration = Duration::from_secs(10);
/// The interval at which a loaded encoder's files are verified, so that damage is repaired before a restart needs them.
const VERIFY_INTERVAL: Duration = Duration::from_secs(3_600);
/// The time for which a checked model stays loaded, so that it need not be loaded again once it has been set.
const CHECKED_RETENTION: Duration = Duration::from_secs(10);
/// The most problems that this node reports. A heartbeat has room for only a few.
const MAX_PROBLEMS: usize = 8;

/// What the encoders need of the node.
pub(crate) struct EncoderDependencies {
    pub(crate) node: NodeId,
    /// It is `None` in a build without the text encoder.
    pub(crate) runtime: Option<Arc<dyn EncoderRuntime>>,
    /// Its memory is that of all encoders together.
    pub(crate) limits: EncoderLimits,
    pub(crate) part_store: Arc<PartStore>,
    pub(crate) peer_client: Arc<dyn PeerClient>,
    pub(crate) cluster_metadata: watch::Receiver<Arc<ClusterMetadata>>,
    pub(crate) threads: BlockingExecutor,
}

/// The text encoders on this node.
pub(crate) struct LocalEncoders {
    dependencies: EncoderDependencies,
    /// By the hash of the package.
    entries: Mutex<BTreeMap<[u8; 32], EncoderLoadState>>,
    /// Held while a model is loaded, so that two loads cannot both count on the same free memory.
    load_lock: tokio::sync::Mutex<()>,
    /// Bounds the requests that are encoded at a time. The others wait where their deadline can end the wait.
    request_permits: Arc<Semaphore>,
}

#[derive(Clone)]
struct EncoderLoadState {
    model: Option<Arc<dyn SentenceEncoder>>,
    /// Why the last attempt to verify the files and load the model has failed.
    problem: Option<String>,
    next_attempt: Deadline,
    /// Until then, the entry stays even if no collection needs it.
    kept_until: Option<Deadline>,
}

impl EncoderLoadState {
    fn working(model: Arc<dyn SentenceEncoder>) -> EncoderLoadState {
        EncoderLoadState {
            model: Some(model),
            problem: None,
            next_attempt: Deadline::after(VERIFY_INTERVAL),
            kept_until: None,
        }
    }
}

impl LocalEncoders {
    pub(crate) fn new(dependencies: EncoderDependencies) -> LocalEncoders {
        LocalEncoders {
            request_permits: Arc::new(Semaphore::new(dependencies.limits.threads)),
            dependencies,
            entries: Mutex::default(),
            load_lock: tokio::sync::Mutex::default(),
        }
    }

    /// Returns an encoder's model, or `None` while it is being loaded for the first time.
    ///
    /// # Errors
    /// `Unavailable`, with the reason why it could not be loaded.
    pub(crate) fn model(&self, encoder: &TextEncoder) -> Result<Option<Arc<dyn SentenceEncoder>>> {
        match self.entries.lock().get(&encoder.package.hash) {
            Some(EncoderLoadState { model: None, problem: Some(problem), .. }) => {
                let node = self.dependencies.node;
                let message = format!("node {node} cannot load text encoder {}: {problem}", encoder.id());
                Err(Error::new(ErrorKind::Unavailable, message))
            }
            entry => Ok(entry.and_then(|entry| entry.model.clone())),
        }
    }

    /// Encodes the text of a request.
    ///
    /// # Errors
    /// `Unavailable` if the encoder is not loaded; `DeadlineExceeded` if other requests keep it busy.
    pub(crate) async fn encode(
        &self,
        encoder: &TextEncoder,
        text: String,
        deadline: Deadline,
    ) -> Result<TextEmbedding> {
        let model = self.model(encoder)?;
        let model =
            model.ok_or_else(|| Error::new(ErrorKind::Unavailable, "the text encoder is still being loaded"))?;
        let acquire = async { self.request_permits.clone().acquire_owned().await.map_err(internal_error) };
        let permit = deadline.run_with_timeout("the text encoder", acquire).await?;
        let encode = move || {
            let _permit = permit;
            model.encode(&[text], EncodingPriority::Request).pop().unwrap_or_default()
        };
        let vector = self.dependencies.threads.run_blocking(encode).await.map_err(internal_error)?;
        Ok(TextEmbedding::quantize(encoder.id(), &vector))
    }

    /// Loads a package to see whether it works here, and returns the number of values in its vectors. If it is one
    /// whose files were damaged, this repairs them.
    ///
    /// # Errors
    /// Those of [`EncoderRuntime::load`]; `Conflict` in a build without it; `Unavailable` if a chunk is missing.
    pub(crate) async fn check(&self, package: &EncoderPackage) -> Result<u16> {
        let _guard = self.load_lock.lock().await;
        let model = self.verify_and_load(package).await?;
        let dim = model.dim();
        let entry = EncoderLoadState {
            kept_until: Some(Deadline::after(CHECKED_RETENTION)),
            ..EncoderLoadState::working(model)
        };
        self.entries.lock().insert(package.hash, entry);
        Ok(dim)
    }

    /// Loads and unloads encoders and reports their problems, for the life of the node.
    pub(crate) async fn run(self: Arc<Self>, replicas: Arc<LocalReplicas>, recent_alerts: RecentAlerts) -> Result<()> {
        loop {
            let metadata = self.dependencies.cluster_metadata.borrow().clone();
            let needed = needed_encoders(&metadata, &replicas);
            self.entries.lock().retain(|hash, entry| {
                let is_needed = needed.iter().any(|(_, encoder)| encoder.package.hash == *hash);
                is_needed || entry.kept_until.is_some_and(|deadline| !deadline.has_passed())
            });

            let mut problems = Vec::new();
            for (collection, encoder) in needed {
                if let Some(problem) = self.maintain(&encoder.package).await {
                    let message = format!("text encoder {} does not work: {problem}", encoder.id());
                    let problem = HealthProblem::new(HealthProblemKind::EncoderFailing, message);
                    problems.push(HealthProblem { collection: Some(collection.id), ..problem });
                }
            }
            problems.truncate(MAX_PROBLEMS);
            recent_alerts.set_encoder_problems(problems);
            tokio::time::sleep(CHECK_INTERVAL).await; // No notification tells this task of a new replica.
        }
    }

    /// Verifies and loads a package if that is due, and returns its problem.
    async fn maintain(&self, package: &EncoderPackage) -> Option<String> {
        if let Some(entry) = self.entries.lock().get(&package.hash).filter(|entry| !entry.next_attempt.has_passed()) {
            return entry.problem.clone();
        }
        let _guard = self.load_lock.lock().await;
        let entry = match self.verify_and_load(package).await {
            Ok(model) => EncoderLoadState::working(model),
            Err(Error { mut message, .. }) => {
                message.truncate(message.floor_char_boundary(MAX_TEXT_BYTES / 2));
                tracing::warn!(error = message, "a text encoder does not work");
                let model = self.loaded_model(package);
                EncoderLoadState {
                    model,
                    problem: Some(message),
                    next_attempt: Deadline::after(RETRY_PAUSE),
                    kept_until: None,
                }
            }
        };
        self.entries.lock().insert(package.hash, entry.clone());
        entry.problem
    }

    fn loaded_model(&self, package: &EncoderPackage) -> Option<Arc<dyn SentenceEncoder>> {
        self.entries.lock().get(&package.hash)?.model.clone()
    }

    /// The caller must hold the `load_lock`.
    async fn verify_and_load(&self, package: &EncoderPackage) -> Result<Arc<dyn SentenceEncoder>> {
        self.collect_chunks(package).await?;
        if let Some(model) = self.loaded_model(package) {
            return Ok(model);
        }
        let EncoderDependencies { runtime, limits, part_store, threads, .. } = &self.dependencies;
        let Some(runtime) = runtime.clone() else {
            let message =
                "this node's build of docent has no text encoder; run one from a package or from `make build`";
            return Err(Error::new(ErrorKind::Conflict, message));
        };
        let used_bytes: u64 =
            self.entries.lock().values().flat_map(|entry| &entry.model).map(|model| model.memory_bytes()).sum();
        let limits = EncoderLimits { memory_bytes: limits.memory_bytes.saturating_sub(used_bytes), ..*limits };
        let mut reader = PackageReader {
            part_store: part_store.clone(),
            chunks: package.chunks.clone().into_iter(),
            chunk: Cursor::default(),
        };
        threads.run_blocking(move || runtime.load(&mut reader, limits)).await.map_err(internal_error)?
    }

    /// Verifies every chunk on this disk, and replaces those that are missing or damaged by other nodes' copies.
    async fn collect_chunks(&self, package: &EncoderPackage) -> Result<()> {
        let EncoderDependencies { node, part_store, peer_client, cluster_metadata, .. } = &self.dependencies;
        let metadata = cluster_metadata.borrow().clone();
        let others = metadata.nodes.values().filter(|other| other.is_alive && other.id != *node);
        let holders: Vec<NodeId> = others.map(|other| other.id).collect();
        let mut first_error = None;
        for chunk in &package.chunks {
            let fetch = || part_store.fetch(&chunk.hash, chunk.bytes, &holders, &**peer_client);
            let result = match fetch().await {
                // The damaged copy has been removed, so the second call downloads the chunk.
                Err(error) if error.kind == ErrorKind::Corrupt => fetch().await,
                result => result,
            };
            // The other chunks are still checked, because a new upload replaces only those that have been removed.
            match result {
                Err(error) if error.kind == ErrorKind::DeadlineExceeded => return Err(missing_chunk_error(&error)),
                result => first_error = first_error.or(result.err()),
            }
        }
        first_error.map_or(Ok(()), |error| Err(missing_chunk_error(&error)))
    }
}

fn missing_chunk_error(cause: &Error) -> Error {
    let message = format!("a file is missing or damaged, and no other node has sent it ({})", cause.message);
    Error::new(ErrorKind::Unavailable, message)
}

/// Returns the encoders of the collections of which this node has an item replica.
fn needed_encoders<'a>(
    metadata: &'a ClusterMetadata,
    replicas: &LocalReplicas,
) -> Vec<(&'a CollectionState, &'a TextEncoder)> {
    let mut needed = Vec::new();
    for collection in metadata.collections.iter().filter(|collection| collection.text_encoders.is_some()) {
        let is_serving = matches!(collection.phase(), CollectionPhase::Active | CollectionPhase::Restoring);
        let local_replicas = replicas.in_collection(collection.id);
        if is_serving && local_replicas.iter().any(|replica| replica.shard_id.keyspace == Keyspace::Items) {
            needed.extend(collection.encoders_in_use().into_iter().map(|encoder| (&**collection, encoder)));
        }
    }
    needed
}

/// Reads a package from its chunks, and holds one of them at a time.
struct PackageReader {
    part_store: Arc<PartStore>,
    chunks: std::vec::IntoIter<UploadedChunk>,
    chunk: Cursor<Vec<u8>>,
}

impl Read for PackageReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.chunk.position() == self.chunk.get_ref().len() as u64 {
            let Some(next) = self.chunks.next() else { return Ok(0) };
            self.chunk = Cursor::new(self.part_store.get(&next.hash).map_err(io::Error::other)?);
        }
        self.chunk.read(buffer)
    }
}
