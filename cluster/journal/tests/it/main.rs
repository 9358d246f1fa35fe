//! Tests of the journal's guarantees. Most use the fake disk, which can discard unsynced writes.

#![allow(clippy::unwrap_used, reason = "tests report failures by panicking")]

mod collection;
mod faults;
mod model;
mod promises;
mod stepped_writer;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use crossbeam::channel::{Receiver, bounded};
use docent_journal::{CompletionCallback, GroupLog, Journal, JournalEntry, JournalError, JournalOptions};
use docent_runtime::disk::{Disk, MemDisk};

pub(crate) const DIR: &str = "/journal";

/// Returns options with small segments, so that tests create many.
pub(crate) fn options() -> JournalOptions {
    JournalOptions { segment_bytes_max: 4096, cache_bytes_max: 2048, queue_records_max: 64, ..JournalOptions::new(DIR) }
}

pub(crate) fn open(disk: &MemDisk) -> Journal {
    Journal::open(options(), Arc::new(disk.process_handle())).unwrap()
}

pub(crate) fn entries(from: u64, through: u64, payload_bytes: usize) -> Vec<JournalEntry> {
    (from..=through).map(|index| entry(index, payload_bytes)).collect()
}

pub(crate) fn entry(index: u64, payload_bytes: usize) -> JournalEntry {
    JournalEntry { index, term: 1, payload: Bytes::from(vec![index as u8 | 1; payload_bytes]) }
}

pub(crate) fn completion_channel() -> (CompletionCallback, Receiver<Result<(), JournalError>>) {
    let (sender, receiver) = bounded(1);
    (Box::new(move |result| drop(sender.send(result))), receiver)
}

/// Makes a call with a completion callback and waits for its result.
pub(crate) fn wait(call: impl FnOnce(CompletionCallback)) -> Result<(), JournalError> {
    let (done, completion) = completion_channel();
    call(done);
    completion.recv().expect("the journal should call every callback")
}

pub(crate) fn append(log: &GroupLog, from: u64, through: u64) {
    wait(|done| log.append(entries(from, through, 100), done)).unwrap();
}

pub(crate) fn segments(disk: &MemDisk) -> Vec<PathBuf> {
    let names = disk.list(Path::new(DIR)).unwrap();
    names.into_iter().filter(|name| name.ends_with(".journal")).map(|name| Path::new(DIR).join(name)).collect()
}
