//! The distributed trainer, which trains models on the nodes that store the events.
//!
//! One [`TrainingDriver`] coordinates a job, and a [`TrainingWorker`] on each participating node does the computation.
//! They exchange [`TrainRequest`] and [`TrainResponse`] messages over a [`WorkerTransport`]. Workers read a training
//! snapshot of their own replicas through [`UserInput`] and [`ItemInput`]. This crate implements the phases that every
//! algorithm needs; the algorithms plug in through the traits in [`algorithm`].
//!
//! # Partitioning
//!
//! Users and items are each split into 64 *virtual workers* of 64 slots, and a [`WorkerAssignment`] maps the virtual
//! workers to nodes. A worker that has users is a *user worker*. A worker that has items is their *owner*: it holds
//! their rows of the model. Most workers are both. The items that a worker's users interacted with are its *referenced
//! items*.
//!
//! # Phases of a run
//!
//! A *run* trains one model. A job typically has an evaluation run on a holdout split, then a final run on all data.
//!
//! 1. **Load.** User workers read their users, split off the holdout and build a sparse user-item matrix.
//! 2. **Item selection**, if configured. Items with too few positives are dropped.
//! 3. **Shuffle.** Each owner receives the matrix columns of its items from every user worker.
//! 4. **Train.** The algorithm runs its own steps, with checkpoints between them.
//! 5. **Evaluate.** User workers rank all items for their held-out users, and the driver aggregates the metrics.
//! 6. **Publish.** Owners write one model part per virtual worker, and the driver builds the global part.
//!
//! # Invariants
//!
//! - The same input, settings and seed give byte-identical model parts for any number of nodes and any assignment. To
//!   ensure this, floating-point sums are computed per virtual worker and combined in a fixed reduction tree.
//! - User ids never leave their worker. Workers exchange only item ids, anonymous row indexes with their confidences,
//!   model rows and small matrices.
//! - Every request is idempotent, and a request from an older job epoch is rejected.
//!
//! | module | contents |
//! |---|---|
//! | [`plan`] | a job's settings, worker assignment, progress and result |
//! | [`algorithm`] | the traits that an algorithm implements |
//! | [`input`] | the traits that the node implements: users, items, the live version, and storage |
//! | [`driver`] | the driver, which takes a job through its phases |
//! | [`worker`] | the worker, which executes the phases on one node |
//! | [`message`] | the requests and responses between driver and workers |
//! | [`blob`] | resumable byte streams between workers |
//! | [`memory`] | the estimate of a job's memory, and its check against a node's budget (pure) |
//! | [`activity_cutoff`] | the choice of the users that are left out of a job that does not fit (pure) |
//! | [`user_side`] | a worker's user-item matrix and its holdout split (pure) |
//! | [`item_interner`] | interning of item ids while users are loaded (pure) |
//! | `bursts` | leaves out implausibly many new ids on one item (pure) |
//! | [`time_split`] | the choice of the time after which events are held out (pure) |
//! | [`timeline`] | users' positives in chronological order (pure) |
//! | [`shuffle`] | the shuffle's encoding and the owner's item-user matrix (pure) |
//! | [`variant_associations`] | learns which variants are bought with which items (pure) |
//! | [`wire`], [`packed`] | binary encoding of numbers and zero-copy decoding of byte fields (pure) |
//! | [`error`] | the error type |

pub mod activity_cutoff;
pub mod algorithm;
pub mod blob;
mod bursts;
pub mod driver;
pub mod error;
pub mod input;
pub mod item_interner;
pub mod memory;
pub mod message;
mod new_likes;
pub mod packed;
pub mod plan;
pub mod shuffle;
pub mod time_split;
pub mod timeline;
pub mod user_side;
pub mod variant_associations;
pub mod wire;
pub mod worker;

pub use driver::TrainingDriver;
pub use error::TrainError;
pub use input::{
    AnonymousHistory, CheckpointStore, DislikedItem, ItemInfo, ItemInput, LiveRecommender, NodeMemory, PartSink,
    PartSource, Positive, UserHistory, UserInput,
};
pub use item_interner::ItemInterner;
pub use message::{BlobStream, ReadBlobRequest, TrainRequest, TrainResponse, WorkerTransport};
pub use plan::{
    CheckpointPlan, EvaluationSettings, HoldoutStrategy, ImportedFiles, ImportedInput, ImportedInputs, JobPlan,
    JobResult, JobSettings, LiveBaseline, LiveComparison, ParentVersion, PartRef, PopularityBaseline, PublishedPart,
    TrainingProgress, WorkerAssignment,
};
pub use worker::TrainingWorker;

/// The number of virtual workers in each keyspace (users and items).
pub const VIRTUAL_WORKERS: u16 = 64;
/// The number of slots in each keyspace.
pub const SLOTS: u16 = 4096;
/// The number of consecutive slots that make up one virtual worker.
pub const SLOTS_PER_VIRTUAL_WORKER: u16 = SLOTS / VIRTUAL_WORKERS;
/// The maximum length of a user or item id in bytes.
pub const MAX_ID_BYTES: usize = 256;
