//! The protocol between hosts and drivers. Messages are serde enums, encoded by the transport (the node's RPC).
//!
//! Anything large is a *blob*, a byte string that a host can make again at any time within a phase. It is read as a stream ([`Peers::read`]), which is sent
//! in pages of at most [`PAGE_BYTES_MAX`], and from any offset: a reader whose stream broke goes on where it got to. Rows are packed little-endian f32.
use crate::{
    Error, Hosts, PartInfo, packed,
    plan::{Counts, Earlier, HoldOut, Incumbent},
    wire,
};
use bytes::Bytes;
use docent_model::tree::Node;
use docent_types::training::Algorithm;
use futures::{future::BoxFuture, stream::BoxStream};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::{borrow::Cow, time::Duration};

/// Largest page in bytes: what is packed, sent and read in a fraction of a millisecond, because a query waits for it (decision 0022), and what the
/// operating system passes on in one piece, 64 KiB with all headers (decision 0028).
pub const PAGE_BYTES_MAX: usize = 60 << 10;

/// Identifies a session; ordered by age within a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Key {
    pub job: u64,
    pub epoch: u64,
    /// 0 while measuring, 1 on everything; with two models in a version 0 and 1, 2 and 3.
    pub run: u8,
}

/// Partial sums over virtual workers, as nodes of the fixed tree.
pub type Sums = Vec<Node<Vec<f64>>>;

/// A request, an answer or the name of a blob that only one family reads.
pub trait Message: Serialize + DeserializeOwned {
    /// Tells it from all other types of messages.
    const KIND: &'static str;

    /// Whether this phase may run beside those that say no. Phases that say the same run one after the other.
    fn is_concurrent(&self) -> bool {
        false
    }

    /// Encodes the message, tagged with its kind.
    fn opaque(&self) -> Opaque {
        Opaque { kind: Self::KIND.into(), body: wire::encode(self).into() }
    }

    /// The request for this phase in a session.
    fn request(&self, key: Key) -> TrainRequest {
        TrainRequest::Family { key, is_concurrent: self.is_concurrent(), phase: self.opaque() }
    }
}

/// An encoded [`Message`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Opaque {
    kind: Cow<'static, str>,
    #[serde(with = "crate::packed")]
    body: Bytes,
}

impl Opaque {
    /// Whether it is an `M`.
    pub fn is<M: Message>(&self) -> bool {
        self.kind == M::KIND
    }

    /// Decodes it; [`Error::Invalid`] unless it is an `M`.
    pub fn read<M: Message>(&self) -> Result<M, Error> {
        let read = self.is::<M>().then(|| packed::within(&self.body, |body| postcard::from_bytes(body).ok())).flatten();
        read.ok_or_else(|| Error::Invalid(format!("expected a well-formed {}, got a {:.64}", M::KIND, self.kind)))
    }
}

impl<M: Message> From<M> for Blob {
    fn from(message: M) -> Blob {
        Blob::Family(message.opaque())
    }
}

/// A moment of a job to which it can go back: nothing is under way, and every row is at the same step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Barrier {
    /// As in [`Key`].
    pub run: u8,
    /// Passes, rounds or steps of gradients that are done.
    pub step: u32,
    /// Identifies the job's input ([`crate::Checkpoints::input`]).
    pub input: [u8; 32],
}

/// The state of a job that a node holds at a barrier.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Checkpoint {
    pub barrier: Barrier,
    /// The driver's own notes, postcard.
    #[serde(with = "crate::packed")]
    pub memo: Bytes,
    /// Virtual workers of users whose state is here.
    pub users: Vec<u16>,
    /// Virtual workers of items whose state is here.
    pub items: Vec<u16>,
}

/// Opens a session on a host, ending older ones of the job.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Open {
    pub key: Key,
    /// The model's family and settings.
    pub algorithm: Algorithm,
    /// See [`crate::JobSettings::seed`].
    pub seed: u64,
    pub hosts: Hosts,
    /// See [`crate::JobSettings::history_max`].
    pub history_max: u32,
    /// Set while measuring.
    pub hold_out: Option<HoldOut>,
    /// The live version to compare with; `None` if nothing is being evaluated or no version is live.
    pub incumbent: Option<Incumbent>,
    /// By virtual worker of items, the parts that the first rows are from; none: they are drawn.
    pub base: Option<Vec<Earlier>>,
    /// Whether the session only counts what there is; the run of the same key takes its place.
    pub is_count: bool,
    /// Longest wait for one page from a peer.
    pub page_timeout_ms: u64,
}

/// A side of the model.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Side {
    Users,
    Items,
}

/// Identifies data that a host serves in pages.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Blob {
    /// From a user host: items of virtual worker `vworker` that its users touched, with the touching rows (`link`).
    Touched {
        /// Item virtual worker.
        vworker: u16,
    },
    /// From an owner: for each item that `reader` touched, its place among the owner's items (u32, `u32::MAX`: not in the model).
    Places {
        /// The host that asks.
        reader: u64,
    },
    /// From a host: what it needs of a virtual worker to go on from a step (`worker::checkpoint`).
    State {
        /// Of users or of items.
        side: Side,
        vworker: u16,
        /// Steps that are done.
        step: u32,
    },
    /// From an owner that has published: [`crate::worker::Published::summary`].
    Summary,
    /// A family's own.
    Family(Opaque),
    /// From an owner: the positives of each of its items (u32), in order.
    Positives,
    /// From a user host that has measured: in how many of its users' lists each item is (u32), cut-off by cut-off, in the order of everything.
    Shown,
}

/// A request to a worker.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum TrainRequest {
    /// Opens a session.
    Open(Box<Open>),
    /// Reads and sorts this host's users. Answer: [`TrainResponse::Loaded`].
    Load(Key),
    /// Counts what is liked of this owner's items, for [`TrainRequest::Admit`]. Answer: [`TrainResponse::Linked`], without sums.
    Tally(Key),
    /// Leaves out items with less than `least` positives on this user host. Answer: [`TrainResponse::Loaded`].
    Admit {
        key: Key,
        /// Items of each virtual worker.
        items: Vec<u32>,
        /// Minimum number of positives for an item to be admitted.
        least: u32,
    },
    /// Builds this owner's item table from all user hosts. Answer: [`TrainResponse::Linked`].
    Link(Key),
    /// Places this user host's touched items in the order of all items. Answer: [`TrainResponse::Exchanged`].
    Locate {
        key: Key,
        /// Items of each virtual worker.
        items: Vec<u32>,
    },
    /// Measures this host's held-out positives with the trained model. Answer: [`TrainResponse::Evaluated`].
    Evaluate {
        key: Key,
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
    Keep {
        key: Key,
        /// The step, and what it is of.
        barrier: Barrier,
        /// The node that keeps a second copy of each virtual worker's state.
        keepers: Hosts,
        /// The driver's own notes.
        #[serde(with = "crate::packed")]
        memo: Bytes,
    },
    /// Lists this node's checkpoints of a job, from any attempt. Answer: [`TrainResponse::Kept`].
    Kept { job: u64 },
    /// Takes up the state of this host's virtual workers. Answer: [`TrainResponse::Stepped`] with the sums that half a pass over items leaves.
    Restore {
        key: Key,
        /// The step, and what it is of.
        barrier: Barrier,
        /// The node that holds each virtual worker's state.
        holders: Hosts,
        /// Items of each virtual worker.
        items: Vec<u32>,
    },
    /// Writes this owner's parts. Answer: [`TrainResponse::Published`].
    Publish(Key),
    /// Ends a session and frees its memory. Answer: [`TrainResponse::Done`], also when there is none.
    Close(Key),
    /// A phase of the session's family.
    Family {
        key: Key,
        /// See [`Message::is_concurrent`].
        is_concurrent: bool,
        /// The family's message.
        phase: Opaque,
    },
}

/// A worker's answer.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum TrainResponse {
    /// Done, nothing to say.
    Done,
    /// After [`TrainRequest::Load`] and [`TrainRequest::Admit`].
    Loaded(Counts),
    /// After [`TrainRequest::Link`] and [`TrainRequest::Tally`].
    Linked {
        /// Items of each of this owner's virtual workers.
        items: Vec<(u16, u32)>,
        /// Partial sums of the first rows' packed Gramian; none for a model without rows. A session that only counts
        /// gives the numbers of items with content, if the family is provisional.
        sums: Sums,
        /// Bytes pulled from peers.
        bytes_pulled: u64,
    },
    /// After [`TrainRequest::Restore`], and after a family's phase that adds something up.
    Stepped {
        /// Partial sums over virtual workers.
        sums: Sums,
        /// Bytes pulled from peers.
        bytes_pulled: u64,
    },
    /// A family's own answer.
    Family(Opaque),
    /// After a phase that only moves data.
    Exchanged {
        /// Bytes pulled from peers.
        bytes_pulled: u64,
    },
    /// The answer to [`TrainRequest::Evaluate`].
    Evaluated {
        /// Partial sums of the measurement, cut-off by cut-off (`docent_model::evaluation::Sums::to_vec`).
        sums: Sums,
        /// Partial sums of the comparison with the live version (`Comparison`); none where there is none, or where it could not be read.
        beside: Sums,
        /// Bytes pulled from peers.
        bytes_pulled: u64,
    },
    /// The answer to [`TrainRequest::Publish`].
    Published { parts: Vec<PartInfo> },
    /// The answer to [`TrainRequest::Kept`].
    Kept(Vec<Checkpoint>),
}

/// Data that can be read from a worker. Repeated reads within a phase return the same bytes.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Source {
    /// A blob of a session.
    Blob { key: Key, blob: Blob },
    /// A state that the node keeps of a job, whichever attempt it is of.
    Kept {
        job: u64,
        barrier: Barrier,
        /// Of users or of items.
        side: Side,
        vworker: u16,
    },
}

/// A request for bytes.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ReadRequest {
    pub source: Source,
    /// The first byte.
    pub offset: u64,
}

/// Bytes on their way.
pub struct Reading {
    /// The total length of `pages`.
    pub bytes: u64,
    /// They, cut anywhere; an error that [may be repeated](Error::is_retryable) where the way broke.
    pub pages: BoxStream<'static, Result<Bytes, Error>>,
}

/// The transport from hosts and drivers to workers, including the local one.
pub trait Peers: Send + Sync {
    /// Sends `request` to `node`; fails with [`Error::Peer`] when there is no answer within `deadline`.
    fn call(&self, node: u64, request: TrainRequest, deadline: Duration)
    -> BoxFuture<'_, Result<TrainResponse, Error>>;

    /// Opens a stream of bytes from `node`; fails, and ends, with [`Error::Peer`] when nothing comes within `deadline`.
    fn read(&self, node: u64, request: ReadRequest, deadline: Duration) -> BoxFuture<'_, Result<Reading, Error>>;
}
