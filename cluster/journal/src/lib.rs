//! One segmented, checksummed, group-commit log per node, shared by all raft groups of that node.
//!
//! Promise: when a [`CompletionCallback`] fires `Ok`, the record and everything given to the same group before it survive `kill -9`
//! and power loss. A batch of the queue costs one write and one `fdatasync`, whatever the number of groups in it.
//!
//! The rooms:
//! - `options`, `error`: what can be set, what can go wrong.
//! - `record`: the bytes of a record and of a segment's header; pure.
//! - `written`: what the log holds, as written: where each live record lies; pure. Recovery and the writer share it.
//! - `segment`: the files: names, room ahead of the writer, checked reads.
//! - `recover`: from segments back to `written`; decides between a torn tail and corruption.
//! - `visible`: what callers see, ahead of the disk, and the cache of recent entries.
//! - `writer`, `collect`: the thread that writes, and how old segments go away.
//! - `queue`, `steps`: the way to the writer; the writer driven from a task instead of a thread.
//! - `journal`: the handles, [`Journal`] and [`GroupLog`].

mod disk_index;
mod error;
mod gc;
mod journal;
mod memory_index;
mod options;
mod queue;
mod record;
mod recovery;
mod segment;
mod stepped_writer;
mod writer;

pub use error::{JournalError, JournalErrorKind};
pub use journal::{CompletionCallback, GroupId, GroupLog, GroupLogState, Journal, JournalEntry, PurgePoint};
pub use options::JournalOptions;
pub use stepped_writer::SteppedWriter;
