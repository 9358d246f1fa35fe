//! The protocol between the driver and the workers. Messages are serde types that the transport encodes.
//!
//! Requests and responses are small. Bulk data is pulled as a *blob*: a byte string that its worker can reproduce at
//! any time during a phase. A blob is streamed ([`WorkerTransport::read`]) in pages of at most [`MAX_PAGE_BYTES`] and
//! from any offset, so a reader can resume a broken stream. Model rows are sent as little-endian `f32` values.
use crate::{
    PublishedPart, TrainError, WorkerAssignment,
    activity_cutoff::{ActivityCutoff, ActivitySample},
    packed,
    plan::{DatasetCounts, HoldoutStrategy, ImportedInputs, LiveBaseline, ParentVersion},
    time_split::{TimeCut, TimeSample},
    wire,
};
use bytes::Bytes;
use docent_model::reduction_tree::ReductionNode;
use docent_types::training::AlgorithmSettings;
use futures::{future::BoxFuture, stream::BoxStream};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::{borrow::Cow, time::Duration};

/// The maximum size of a page. It is small enough that a query never waits more than a fraction of a millisecond behind
/// a page, and it fits in one 64 KiB segment with all headers.
pub const MAX_PAGE_BYTES: usize = 60 << 10;

/// Identifies a session, which is a worker's state for one run (the training of one model) in one attempt of a job.
/// Within a job, later sessions compare greater.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SessionKey {
    pub job: u64,
    /// The attempt number, which fences off the drivers of earlier attempts.
    pub job_epoch: u64,
    /// How often the attempt has started over with fewer users. It fences off what is left of the earlier tries.
    pub restart: u8,
    /// The run within the attempt. With one model, 0 is the evaluation run and 1 the final run. With two models, 0 and
    /// 1 are evaluation runs and 2 and 3 are final runs.
    pub run: u8,
}

/// A worker's sums over its virtual workers, as nodes of the fixed reduction tree. Reducing them in that tree gives the
/// same floating-point result for every worker assignment.
pub type PartialSums = Vec<ReductionNode<Vec<f64>>>;

/// A request, response or blob id that is specific to one algorithm.
///
/// # Examples
///
/// ```
/// use docent_train::message::AlgorithmMessage;
///
/// #[derive(Debug, PartialEq, serde::Serialize, serde::Deserialize)]
/// struct RunEpoch(u32);
///
/// impl AlgorithmMessage for RunEpoch {
///     const KIND: &'static str = "example phase";
/// }
///
/// assert_eq!(RunEpoch(3).to_encoded().decode::<RunEpoch>(), Ok(RunEpoch(3)));
/// ```
pub trait AlgorithmMessage: Serialize + DeserializeOwned {
    /// A tag that distinguishes this type from all other message types.
    const KIND: &'static str;

    /// Selects which of a session's two queues runs this phase. Phases that return the same value run one at a time; a
    /// phase that returns true may overlap with one that returns false.
    fn is_concurrent(&self) -> bool {
        false
    }

    /// Encodes the message, tagged with its kind.
    fn to_encoded(&self) -> EncodedMessage {
        EncodedMessage { kind: Self::KIND.into(), body: wire::encode(self).into() }
    }

    /// Wraps this phase in a request to the session `key`.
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
    /// Returns true if the message is an `M`.
    pub fn is<M: AlgorithmMessage>(&self) -> bool {
        self.kind == M::KIND
    }

    /// Decodes the message. Fails with [`TrainError::Invalid`] unless it is a well-formed `M`.
    pub fn decode<M: AlgorithmMessage>(&self) -> Result<M, TrainError> {
        if self.is::<M>()
            && let Ok(message) = packed::with_shared_buffer(&self.body, |body| postcard::from_bytes(body))
        {
            return Ok(message);
        }
        Err(TrainError::Invalid(format!("expected a well-formed {}, got a {:.64}", M::KIND, self.kind)))
    }
}

impl<M: AlgorithmMessage> From<M> for BlobId {
    fn from(message: M) -> BlobId {
        BlobId::Algorithm(message.to_encoded())
    }
}

/// A point between two steps from which a job can resume: no request is in flight and every row is at the same step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct CheckpointBarrier {
    /// See [`SessionKey::run`].
    pub run: u8,
    /// The number of completed epochs, rounds or gradient steps.
    pub step: u32,
    /// Identifies the job's input ([`crate::CheckpointPlan::input_hash`]).
    pub input_hash: [u8; 32],
}

/// Describes what one node stores of a checkpoint.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct CheckpointInfo {
    pub barrier: CheckpointBarrier,
    /// The driver's own state, encoded with postcard.
    #[serde(with = "crate::packed")]
    pub driver_state: Bytes,
    /// The virtual workers (fixed slot ranges of users) whose checkpoint state this node stores.
    pub users: Vec<u16>,
    /// The virtual workers (fixed slot ranges of items) whose checkpoint state this node stores.
    pub items: Vec<u16>,
}

impl CheckpointInfo {
    /// Returns true if the node stores the state of this virtual worker.
    pub(crate) fn has_state(&self, side: MatrixSide, virtual_worker: u16) -> bool {
        match side {
            MatrixSide::Users => self.users.contains(&virtual_worker),
            MatrixSide::Items => self.items.contains(&virtual_worker),
        }
    }
}

/// Opens a session on a worker and closes the job's older sessions.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct OpenSessionRequest {
    pub key: SessionKey,
    /// The algorithm's name and settings.
    pub algorithm: AlgorithmSettings,
    /// See [`crate::JobPlan::cluster_format`].
    pub cluster_format: u8,
    /// See [`crate::JobSettings::seed`].
    pub seed: u64,
    pub assignment: WorkerAssignment,
    /// See [`crate::JobSettings::history_max`].
    pub history_max: u32,
    /// See [`crate::JobPlan::activity_cutoff`].
    pub activity_cutoff: Option<ActivityCutoff>,
    /// The holdout split. It is set only for evaluation runs.
    pub hold_out: Option<HoldoutStrategy>,
    /// The live version to compare with; `None` if nothing is being evaluated or no version is live.
    pub live_baseline: Option<LiveBaseline>,
    /// The version from which this run continues, if any.
    pub parent: Option<ParentVersion>,
    pub imports: ImportedInputs,
    /// True if the session only measures the dataset's size. The real run later replaces it under the same key.
    pub is_count_only: bool,
    /// The timeout for receiving one page from a peer.
    pub page_timeout_ms: u64,
}

impl OpenSessionRequest {
    /// Returns true if the run belongs to an incremental job; see [`HoldoutStrategy::SinceParent`].
    #[must_use]
    pub fn is_incremental(&self) -> bool {
        self.hold_out == Some(HoldoutStrategy::SinceParent)
    }
}

/// A side of the user-item matrix.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum MatrixSide {
    Users,
    Items,
}

/// Identifies a blob, which is a byte string of bulk data that other workers can stream from a worker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum BlobId {
    /// The input of the shuffle, served by a user worker: the items of one item virtual worker that its users
    /// interacted with, each with the rows of those users.
    ReferencedItems {
        /// The virtual worker whose items are requested.
        virtual_worker: u16,
    },
    /// Served by an owner: the owner's row index (`u32`) for each item that `reader` references, or `u32::MAX` if the
    /// item is not in the model.
    RowIndexes {
        /// The node id of the user worker.
        reader: u64,
    },
    /// Served by any worker: the checkpoint state of one of its virtual workers.
    State {
        side: MatrixSide,
        virtual_worker: u16,
        /// The number of completed steps.
        step: u32,
    },
    /// The summary of an owner's published model parts; see [`crate::worker::PublishedOutput::summary`].
    Summary,
    /// A blob that is specific to the algorithm.
    Algorithm(EncodedMessage),
    /// Served by an owner: the number of positives (`u32`) of each of its items, in row order.
    PositiveCounts,
    /// Served by a user worker after evaluation: for each cutoff and then each item number, how many of its users'
    /// lists contain the item (`u32`).
    ExposureCounts,
    /// Served by an owner for the comparison with the live version: a hash (`u64`) of the id of each of its items, in
    /// row order, and then of each item that item selection left out. An item that is taken down or deleted has 0.
    ComparableItems,
}

/// A request to a worker.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum TrainRequest {
    /// Opens a session, which holds the worker's state for one run.
    Open(Box<OpenSessionRequest>),
    /// Reads this worker's users ahead of [`TrainRequest::Load`]. The response is [`TrainResponse::TimesSampled`].
    SampleTimes(SessionKey),
    /// Tells a worker where [`HoldoutStrategy::Time`] splits the data in all runs of this attempt.
    SetTimeCut {
        key: SessionKey,
        /// `None` if the data has no usable times.
        cut: Option<TimeCut>,
    },
    /// Loads this worker's users. The response is [`TrainResponse::Loaded`].
    Load(SessionKey),
    /// Counts the positives of this owner's items, in preparation for [`TrainRequest::SelectItems`]. The response is
    /// [`TrainResponse::Shuffled`] without sums.
    CountPositives(SessionKey),
    /// Drops the items with fewer than `min_positives` positives from this worker's users. The response is
    /// [`TrainResponse::Loaded`].
    SelectItems {
        key: SessionKey,
        /// The number of items in each virtual worker.
        items: Vec<u32>,
        /// The number of positives that an item needs to stay in the model.
        min_positives: u32,
    },
    /// Builds this owner's item-user matrix from all user workers. The response is [`TrainResponse::Shuffled`].
    Shuffle(SessionKey),
    /// Looks up the global numbers and owners of this worker's referenced items. The response is
    /// [`TrainResponse::Exchanged`].
    LocateItems {
        key: SessionKey,
        /// The number of items in each virtual worker.
        items: Vec<u32>,
    },
    /// Evaluates the trained model on this worker's holdout. The response is [`TrainResponse::Evaluated`].
    Evaluate {
        key: SessionKey,
        /// The number of items in each virtual worker.
        items: Vec<u32>,
        /// The number of users on all workers.
        users: u64,
        /// The values of k for the top-k metrics.
        cutoffs: Vec<u16>,
        /// See [`crate::EvaluationSettings::users_max`].
        users_max: u32,
        /// Users are assumed to look at position p of a list in proportion to `p^-position_bias`.
        position_bias: f64,
    },
    /// Writes to this node's disk the states of its own virtual workers and of those that it replicates for other
    /// nodes. The response is [`TrainResponse::Exchanged`].
    SaveCheckpoint {
        key: SessionKey,
        barrier: CheckpointBarrier,
        /// The node that stores the second copy of each virtual worker's state.
        checkpoint_replicas: WorkerAssignment,
        /// The driver's own state, which the worker stores without decoding it.
        #[serde(with = "crate::packed")]
        driver_state: Bytes,
    },
    /// Lists this node's checkpoints of a job, from any attempt. The response is [`TrainResponse::Checkpoints`].
    ListCheckpoints { job: u64 },
    /// Restores the states of this worker's virtual workers. The response is [`TrainResponse::Summed`], with the sums
    /// over the restored item rows.
    RestoreCheckpoint {
        key: SessionKey,
        barrier: CheckpointBarrier,
        /// The node that holds each virtual worker's state.
        holders: WorkerAssignment,
        /// The number of items in each virtual worker.
        items: Vec<u32>,
    },
    /// Writes this owner's model parts. The response is [`TrainResponse::Published`].
    Publish(SessionKey),
    /// Closes a session and frees its memory. The response is [`TrainResponse::Done`], even if no session is open.
    Close(SessionKey),
    /// Runs a phase that is specific to the session's algorithm.
    Algorithm {
        key: SessionKey,
        /// See [`AlgorithmMessage::is_concurrent`].
        is_concurrent: bool,
        phase: EncodedMessage,
    },
    /// Asks how far the worker is with the phase that it started last. The response is [`TrainResponse::Progress`].
    GetProgress,
    /// Reads one virtual worker's users, without a session. The response is [`TrainResponse::ActivitySampled`].
    SampleActivity {
        job: u64,
        job_epoch: u64,
        virtual_worker: u16,
        /// A like after this time, in Unix milliseconds, is wrongly dated and does not count as activity.
        latest_time_ms: i64,
    },
}

/// A worker's response to a [`TrainRequest`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum TrainResponse {
    /// The request succeeded and has no result.
    Done,
    /// The response to [`TrainRequest::Load`] and [`TrainRequest::SelectItems`].
    Loaded(DatasetCounts),
    /// When the events of each of the worker's user virtual workers happened.
    TimesSampled(Vec<(u16, TimeSample)>),
    /// The response to [`TrainRequest::Shuffle`] and [`TrainRequest::CountPositives`].
    Shuffled {
        /// Pairs of (virtual worker, number of items) for this owner's virtual workers.
        items: Vec<(u16, u32)>,
        /// Partial sums of the initial rows' packed Gramian, or nothing if the model has no rows. If the session only
        /// measures the dataset and the algorithm is not final yet, they hold the number of items with content instead.
        sums: PartialSums,
        /// The number of bytes that the worker fetched from other workers.
        bytes_pulled: u64,
    },
    /// The response to [`TrainRequest::RestoreCheckpoint`] and to algorithm phases that compute a sum.
    Summed {
        /// Partial sums over virtual workers.
        sums: PartialSums,
        /// The number of bytes that the worker fetched from other workers.
        bytes_pulled: u64,
    },
    /// A response that is specific to the algorithm.
    Algorithm(EncodedMessage),
    /// The response to a phase that only moves data.
    Exchanged {
        /// The number of bytes that the worker fetched from other workers.
        bytes_pulled: u64,
    },
    /// The response to [`TrainRequest::Evaluate`].
    Evaluated {
        /// Partial sums of the metrics: one `MetricSums` per cutoff, followed by the comparison with popularity.
        sums: PartialSums,
        /// Partial sums for [`crate::LiveComparison`]. Empty if no version is live or it could not be queried.
        live_comparison: PartialSums,
        /// The sums of the comparison with popularity on shown lists.
        exposure: PartialSums,
        /// The same for the live version. They are empty if `live_comparison` is.
        live_exposure: PartialSums,
        /// The number of bytes that the worker fetched from other workers.
        bytes_pulled: u64,
    },
    /// The response to [`TrainRequest::Publish`].
    Published { parts: Vec<PublishedPart> },
    /// The response to [`TrainRequest::ListCheckpoints`].
    Checkpoints(Vec<CheckpointInfo>),
    /// The response to [`TrainRequest::GetProgress`]: the finished share of the phase, from 0 to 1.
    Progress(f64),
    /// The response to [`TrainRequest::SampleActivity`].
    ActivitySampled(ActivitySample),
}

/// Data that can be read from a worker. Repeated reads within a phase return the same bytes.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum ReadSource {
    /// Bulk data, such as model rows or gradients, that belongs to the open training session `key`.
    Blob { key: SessionKey, blob: BlobId },
    /// A checkpoint state that the node stores, from any attempt of the job.
    Checkpoint { job: u64, barrier: CheckpointBarrier, side: MatrixSide, virtual_worker: u16 },
}

/// A request to stream a blob (a byte string of bulk data) from a worker.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ReadBlobRequest {
    pub source: ReadSource,
    /// The offset of the first byte to send.
    pub offset: u64,
}

/// A blob (a byte string of bulk data) that is being received from a worker.
pub struct BlobStream {
    /// The total length of `pages`.
    pub size_bytes: u64,
    /// The bytes, split at arbitrary points. A broken connection yields a [retryable](TrainError::is_retryable) error.
    pub pages: BoxStream<'static, Result<Bytes, TrainError>>,
}

/// Carries calls from the driver and from workers to any worker, including the local one.
pub trait WorkerTransport: Send + Sync {
    /// Sends `request` to `node`. Fails with [`TrainError::Peer`] if no response arrives within `timeout`.
    fn call(
        &self,
        node: u64,
        request: TrainRequest,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<TrainResponse, TrainError>>;

    /// Opens a blob stream from `node`. The call, and later the stream, fails with [`TrainError::Peer`] if no data
    /// arrives within `timeout`.
    fn read(
        &self,
        node: u64,
        request: ReadBlobRequest,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<BlobStream, TrainError>>;
}
