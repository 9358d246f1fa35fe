//! The protocol between hosts and drivers. Messages are serde enums, encoded by the transport (the node's RPC).
//!
//! Anything large is a *blob*, a byte string that a host can make again at any time within a phase. It is read as a stream ([`WorkerTransport::read`]), which is sent
//! in pages of at most [`MAX_PAGE_BYTES`], and from any offset: a reader whose stream broke goes on where it got to. Rows are packed little-endian f32.
use crate::{
    PublishedPart, TrainError, WorkerAssignment, packed,
    plan::{DatasetCounts, HoldoutStrategy, LiveBaseline, PartRef},
    wire,
};
use bytes::Bytes;
use docent_model::reduction_tree::ReductionNode;
use docent_types::training::AlgorithmSettings;
use futures::{future::BoxFuture, stream::BoxStream};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::{borrow::Cow, time::Duration};

/// Largest page in bytes: what is packed, sent and read in a fraction of a millisecond, because a query waits for it (decision 0022), and what the
/// operating system passes on in one piece, 64 KiB with all headers (decision 0028).
pub const MAX_PAGE_BYTES: usize = 60 << 10;

/// Identifies a session; ordered by age within a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SessionKey {
    pub job: u64,
    pub job_epoch: u64,
    /// 0 while measuring, 1 on everything; with two models in a version 0 and 1, 2 and 3.
    pub run: u8,
}

/// Partial sums over virtual workers, as nodes of the fixed tree.
pub type PartialSums = Vec<ReductionNode<Vec<f64>>>;

/// A request, an answer or the name of a blob that only one family reads.
pub trait AlgorithmMessage: Serialize + DeserializeOwned {
    /// Tells it from all other types of messages.
    const KIND: &'static str;

    /// Whether this phase may run beside those that say no. Phases that say the same run one after the other.
    fn is_concurrent(&self) -> bool {
        false
    }

    /// Encodes the message, tagged with its kind.
    fn to_encoded(&self) -> EncodedMessage {
        EncodedMessage { kind: Self::KIND.into(), body: wire::encode(self).into() }
    }

    /// The request for this phase in a session.
    fn to_request(&self, key: SessionKey) -> TrainRequest {
        TrainRequest::Algorithm { key, is_concurrent: self.is_concurrent(), phase: self.to_encoded() }
    }
}

/// An encoded [`AlgorithmMessage`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EncodedMessage {
    kind: Cow<'static, str>,
    #[serde(with = "crate::packed")]
    body: Bytes,
}

impl EncodedMessage {
    /// Whether it is an `M`.
    pub fn is<M: AlgorithmMessage>(&self) -> bool {
        self.kind == M::KIND
    }

    /// Decodes it; [`TrainError::Invalid`] unless it is an `M`.
    pub fn decode<M: AlgorithmMessage>(&self) -> Result<M, TrainError> {
        let read = self
            .is::<M>()
            .then(|| packed::with_shared_buffer(&self.body, |body| postcard::from_bytes(body).ok()))
            .flatten();
        read.ok_or_else(|| TrainError::Invalid(format!("expected a well-formed {}, got a {:.64}", M::KIND, self.kind)))
    }
}

impl<M: AlgorithmMessage> From<M> for BlobId {
    fn from(message: M) -> BlobId {
        BlobId::Algorithm(message.to_encoded())
    }
}

/// A moment of a job to which it can go back: nothing is under way, and every row is at the same step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct CheckpointBarrier {
    /// As in [`SessionKey`].
    pub run: u8,
    /// Passes, rounds or steps of gradients that are done.
    pub step: u32,
    /// Identifies the job's input ([`crate::CheckpointPlan::input`]).
    pub input_hash: [u8; 32],
}

/// The state of a job that a node holds at a barrier.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct CheckpointInfo {
    pub barrier: CheckpointBarrier,
    /// The driver's own notes, postcard.
    #[serde(with = "crate::packed")]
    pub driver_state: Bytes,
    /// Virtual workers of users whose state is here.
    pub users: Vec<u16>,
    /// Virtual workers of items whose state is here.
    pub items: Vec<u16>,
}

/// Opens a session on a host, ending older ones of the job.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct OpenSessionRequest {
    pub key: SessionKey,
    /// The model's family and settings.
    pub algorithm: AlgorithmSettings,
    /// See [`crate::JobSettings::seed`].
    pub seed: u64,
    pub assignment: WorkerAssignment,
    /// See [`crate::JobSettings::history_max`].
    pub history_max: u32,
    /// Set while measuring.
    pub hold_out: Option<HoldoutStrategy>,
    /// The live version to compare with; `None` if nothing is being evaluated or no version is live.
    pub live_baseline: Option<LiveBaseline>,
    /// By virtual worker of items, the parts that the first rows are from; none: they are drawn.
    pub warm_start_parts: Option<Vec<PartRef>>,
    /// Whether the session only counts what there is; the run of the same key takes its place.
    pub is_count_only: bool,
    /// Longest wait for one page from a peer.
    pub page_timeout_ms: u64,
}

/// A side of the model.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum MatrixSide {
    Users,
    Items,
}

/// Identifies data that a host serves in pages.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum BlobId {
    /// From a user host: items of virtual worker `vworker` that its users touched, with the touching rows (`link`).
    ReferencedItems {
        /// Item virtual worker.
        virtual_worker: u16,
    },
    /// From an owner: for each item that `reader` touched, its place among the owner's items (u32, `u32::MAX`: not in the model).
    RowIndexes {
        /// The host that asks.
        reader: u64,
    },
    /// From a host: what it needs of a virtual worker to go on from a step (`worker::checkpoint`).
    State {
        /// Of users or of items.
        side: MatrixSide,
        virtual_worker: u16,
        /// Steps that are done.
        step: u32,
    },
    /// From an owner that has published: [`crate::worker::Published::summary`].
    Summary,
    /// A family's own.
    Algorithm(EncodedMessage),
    /// From an owner: the positives of each of its items (u32), in order.
    PositiveCounts,
    /// From a user host that has measured: in how many of its users' lists each item is (u32), cut-off by cut-off, in the order of everything.
    ExposureCounts,
}

/// A request to a worker.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum TrainRequest {
    /// Opens a session.
    Open(Box<OpenSessionRequest>),
    /// Reads and sorts this host's users. Answer: [`TrainResponse::Loaded`].
    Load(SessionKey),
    /// Counts what is liked of this owner's items, for [`TrainRequest::SelectItems`]. Answer: [`TrainResponse::Shuffled`], without sums.
    CountPositives(SessionKey),
    /// Leaves out items with less than `least` positives on this user host. Answer: [`TrainResponse::Loaded`].
    SelectItems {
        key: SessionKey,
        /// Items of each virtual worker.
        items: Vec<u32>,
        /// Minimum number of positives for an item to be admitted.
        min_positives: u32,
    },
    /// Builds this owner's item table from all user hosts. Answer: [`TrainResponse::Shuffled`].
    Shuffle(SessionKey),
    /// Places this user host's touched items in the order of all items. Answer: [`TrainResponse::Exchanged`].
    LocateItems {
        key: SessionKey,
        /// Items of each virtual worker.
        items: Vec<u32>,
    },
    /// Measures this host's held-out positives with the trained model. Answer: [`TrainResponse::Evaluated`].
    Evaluate {
        key: SessionKey,
        /// Items of each virtual worker.
        items: Vec<u32>,
        /// Users in the cluster.
        users: u64,
        /// The values of k for the top-k metrics.
        cutoffs: Vec<u16>,
        /// See [`crate::Evaluate::users_max`].
        users_max: u32,
    },
    /// Keeps the state of virtual workers on this node's disk: of its own, and of those that it keeps for others. Answer:
    /// [`TrainResponse::Exchanged`].
    SaveCheckpoint {
        key: SessionKey,
        /// The step, and what it is of.
        barrier: CheckpointBarrier,
        /// The node that keeps a second copy of each virtual worker's state.
        checkpoint_replicas: WorkerAssignment,
        /// The driver's own notes.
        #[serde(with = "crate::packed")]
        driver_state: Bytes,
    },
    /// Lists this node's checkpoints of a job, from any attempt. Answer: [`TrainResponse::Kept`].
    ListCheckpoints { job: u64 },
    /// Takes up the state of this host's virtual workers. Answer: [`TrainResponse::Summed`] with the sums that half a pass over items leaves.
    RestoreCheckpoint {
        key: SessionKey,
        /// The step, and what it is of.
        barrier: CheckpointBarrier,
        /// The node that holds each virtual worker's state.
        holders: WorkerAssignment,
        /// Items of each virtual worker.
        items: Vec<u32>,
    },
    /// Writes this owner's parts. Answer: [`TrainResponse::Published`].
    Publish(SessionKey),
    /// Ends a session and frees its memory. Answer: [`TrainResponse::Done`], also when there is none.
    Close(SessionKey),
    /// A phase of the session's family.
    Algorithm {
        key: SessionKey,
        /// See [`AlgorithmMessage::is_concurrent`].
        is_concurrent: bool,
        /// The family's message.
        phase: EncodedMessage,
    },
}

/// A worker's answer.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum TrainResponse {
    /// Done, nothing to say.
    Done,
    /// After [`TrainRequest::Load`] and [`TrainRequest::SelectItems`].
    Loaded(DatasetCounts),
    /// After [`TrainRequest::Shuffle`] and [`TrainRequest::CountPositives`].
    Shuffled {
        /// Items of each of this owner's virtual workers.
        items: Vec<(u16, u32)>,
        /// Partial sums of the first rows' packed Gramian; none for a model without rows. A session that only counts
        /// gives the numbers of items with content, if the family is provisional.
        sums: PartialSums,
        /// Bytes pulled from peers.
        bytes_pulled: u64,
    },
    /// After [`TrainRequest::RestoreCheckpoint`], and after a family's phase that adds something up.
    Summed {
        /// Partial sums over virtual workers.
        sums: PartialSums,
        /// Bytes pulled from peers.
        bytes_pulled: u64,
    },
    /// A family's own answer.
    Algorithm(EncodedMessage),
    /// After a phase that only moves data.
    Exchanged {
        /// Bytes pulled from peers.
        bytes_pulled: u64,
    },
    /// The answer to [`TrainRequest::Evaluate`].
    Evaluated {
        /// Partial sums of the measurement, cut-off by cut-off (`docent_model::evaluation::PartialSums::to_vec`).
        sums: PartialSums,
        /// Partial sums of the comparison with the live version (`LiveComparison`); none where there is none, or where it could not be read.
        live_comparison: PartialSums,
        /// Bytes pulled from peers.
        bytes_pulled: u64,
    },
    /// The answer to [`TrainRequest::Publish`].
    Published { parts: Vec<PublishedPart> },
    /// The answer to [`TrainRequest::Kept`].
    Checkpoints(Vec<CheckpointInfo>),
}

/// Data that can be read from a worker. Repeated reads within a phase return the same bytes.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum ReadSource {
    /// A blob of a session.
    Blob { key: SessionKey, blob: BlobId },
    /// A state that the node keeps of a job, whichever attempt it is of.
    Checkpoint {
        job: u64,
        barrier: CheckpointBarrier,
        /// Of users or of items.
        side: MatrixSide,
        virtual_worker: u16,
    },
}

/// A request for bytes.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ReadBlobRequest {
    pub source: ReadSource,
    /// The first byte.
    pub offset: u64,
}

/// Bytes on their way.
pub struct BlobStream {
    /// The total length of `pages`.
    pub size_bytes: u64,
    /// They, cut anywhere; an error that [may be repeated](Error::is_retryable) where the way broke.
    pub pages: BoxStream<'static, Result<Bytes, TrainError>>,
}

/// The transport from hosts and drivers to workers, including the local one.
pub trait WorkerTransport: Send + Sync {
    /// Sends `request` to `node`; fails with [`TrainError::Peer`] when there is no answer within `deadline`.
    fn call(
        &self,
        node: u64,
        request: TrainRequest,
        deadline: Duration,
    ) -> BoxFuture<'_, Result<TrainResponse, TrainError>>;

    /// Opens a stream of bytes from `node`; fails, and ends, with [`TrainError::Peer`] when nothing comes within `deadline`.
    fn read(
        &self,
        node: u64,
        request: ReadBlobRequest,
        deadline: Duration,
    ) -> BoxFuture<'_, Result<BlobStream, TrainError>>;
}
