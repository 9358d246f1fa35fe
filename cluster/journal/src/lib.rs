//! The write-ahead log that all Raft groups of a node share. It is segmented and checksummed, and uses group commit.
//!
//! When a [`CompletionCallback`] is called with `Ok`, its write and all earlier writes of the same group survive `kill
//! -9` and power loss. Each batch costs one write and one `fdatasync`, however many groups contribute to it.
//!
//! | module | contents |
//! |---|---|
//! | `journal` | the public handles, [`Journal`] and [`GroupLog`] |
//! | `types`, `options`, `error` | entries and log state, settings, and errors |
//! | `memory_index` | each group's log as callers see it, including unwritten entries, and the entry cache |
//! | `queue` | the bounded queue from callers to the writer |
//! | `writer` | the thread that writes and syncs batches |
//! | `stepped_writer` | the same writer driven by a task, for simulations |
//! | `record` | the encoding of records |
//! | `segment` | segment files: names, headers, preallocation and verified reads |
//! | `disk_index` | the location of every live record, shared by the writer and recovery |
//! | `chunked_map` | the compact map in which the disk index keeps a group's entries |
//! | `recovery` | rebuilding the disk index at startup, and distinguishing a torn tail from corruption |
//! | `gc` | deleting old segments and relocating their live records |
//! | `compaction` | removing all obsolete records on request |

mod chunked_map;
mod compaction;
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
mod types;
mod writer;

pub use error::{JournalError, JournalErrorKind};
pub use journal::{GroupLog, Journal};
pub use options::JournalOptions;
pub use stepped_writer::SteppedWriter;
pub use types::{GroupId, GroupLogState, JournalEntry, PurgePoint};
pub use writer::CompletionCallback;
