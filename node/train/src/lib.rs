//! The distributed trainer: models over the nodes that hold the events (design.md section 5, study distributed.md 3).
//!
//! A [`TrainingDriver`] leads a job; a [`TrainingWorker`] on every host does the work. They speak [`TrainRequest`] and [`TrainResponse`]
//! through the [`WorkerTransport`] seam, and read users and items through [`UserInput`] and [`ItemInput`].
//!
//! **Invariants.** Work is split over 64 virtual workers (64 slots each) of users and of items, and hosts only *host*
//! them: the same input, settings and seed give the same parts, byte for byte, on any number of hosts and for any
//! assignment. A user's history never leaves its host: what travels is item ids that somebody touched, anonymous row numbers, rows
//! and small matrices. Every request may be repeated; one of an older job epoch is refused.
//!
//! | module | holds |
//! |---|---|
//! | [`plan`] | what a job is: settings, hosts; progress and outcome |
//! | [`input`] | the seams to the node: users, items, where parts go |
//! | [`numbers`] | numbers for item ids while users are read |
//! | [`timeline`] | pure: users' positives in the order of time |
//! | [`message`] | requests and responses between hosts |
//! | [`family`] | the seam to the families of models, none of which is named here |
//! | [`driver`] | the phases of a job |
//! | [`worker`] | one host's sessions |
//! | [`blob`] | streams of bytes between hosts: what they are read from, and how they are read |
//! | [`load`], [`link`], [`wire`] | pure: building sorted input, exchanging adjacency, numbers as bytes |

pub mod algorithm;
pub mod blob;
pub mod driver;
pub mod error;
pub mod input;
pub mod item_interner;
pub mod message;
pub mod packed;
pub mod plan;
pub mod shuffle;
pub mod timeline;
pub mod user_side;
pub mod wire;
pub mod worker;

pub use driver::TrainingDriver;
pub use error::TrainError;
pub use input::{CheckpointStore, ItemInfo, ItemInput, PartSink, PartSource, Positive, UserHistory, UserInput};
pub use item_interner::ItemInterner;
pub use message::{BlobStream, ReadBlobRequest, TrainRequest, TrainResponse, WorkerTransport};
pub use plan::{
    CheckpointPlan, EvaluationSettings, HoldoutStrategy, JobPlan, JobResult, JobSettings, LiveBaseline, LiveComparison,
    PartRef, PopularityBaseline, PublishedPart, TrainingProgress, WorkerAssignment,
};
pub use worker::TrainingWorker;

/// Virtual workers of each keyspace.
pub const VIRTUAL_WORKERS: u16 = 64;
/// Slots of each keyspace (design.md section 3).
pub const SLOTS: u16 = 4096;
/// Slots of one virtual worker, a contiguous range.
pub const SLOTS_PER_VIRTUAL_WORKER: u16 = SLOTS / VIRTUAL_WORKERS;
/// Longest external id in bytes.
pub const MAX_ID_BYTES: usize = 256;
