//! Tests the journal's guarantees on a healthy disk, including across power loss.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use docent_journal::{Journal, JournalEntry, JournalError, JournalOptions, PurgePoint};
use docent_runtime::disk::{CrashKind, MemDisk, RealDisk};

use crate::{append, completion_channel, entries, entry, open, options, wait};

#[test]
fn acknowledged_writes_survive_reopening_on_the_real_disk() {
    let dir = tempfile::tempdir().unwrap();
    let options =
        JournalOptions { segment_bytes_max: 16 * 1024, ..JournalOptions::new(dir.path().join("deep/journal")) };
    let journal = Journal::open(options.clone(), Arc::new(RealDisk)).unwrap();
    for id in [1, 7] {
        let log = journal.group(id);
        wait(|done| log.append(entries(0, 99, 512), done)).unwrap();
        wait(|done| log.save_vote(Bytes::from_static(b"vote"), done)).unwrap();
        wait(|done| log.truncate_after(89, done)).unwrap();
        wait(|done| log.purge_to(9, Bytes::from_static(b"marker"), done)).unwrap();
        wait(|done| log.save_committed(Bytes::from_static(b"committed"), Some(done))).unwrap();
    }
    let before = journal.group(7).state();
    journal.close();
    let journal = Journal::open(options, Arc::new(RealDisk)).unwrap();
    assert_eq!(journal.group_ids(), [1, 7]);
    let log = journal.group(7);
    assert_eq!(log.state(), before);
    assert_eq!((before.first_index, before.last_entry), (Some(10), Some((89, 1))));
    assert_eq!(before.purged, Some(PurgePoint { index: 9, marker: Bytes::from_static(b"marker") }));
    assert_eq!(log.read(10..90).unwrap(), entries(10, 89, 512));
}

#[test]
fn a_write_is_acknowledged_only_after_the_sync() {
    let disk = MemDisk::new();
    let log = open(&disk).group(1);
    disk.hold_syncs(true);
    let syncs = disk.sync_count();
    let syncs_at_completion = Arc::new(AtomicU64::new(0));
    let (done, completion) = completion_channel();
    let callback_disk = disk.clone();
    let observed = Arc::clone(&syncs_at_completion);
    log.append(
        vec![entry(1, 10)],
        Box::new(move |result| {
            assert_eq!(callback_disk.unsynced_bytes(), 0);
            observed.store(callback_disk.sync_count(), Ordering::SeqCst);
            done(result);
        }),
    );
    assert_eq!(log.read(1..2).unwrap(), [entry(1, 10)], "an entry should be readable before it is durable");
    assert!(completion.is_empty());
    disk.hold_syncs(false);
    completion.recv().unwrap().unwrap();
    assert!(syncs_at_completion.load(Ordering::SeqCst) > syncs);
}

#[test]
fn queued_writes_share_a_sync_and_complete_in_order() {
    let disk = MemDisk::new();
    let journal = open(&disk);
    disk.hold_syncs(true);
    let before = disk.sync_count();
    let (sender, order) = crossbeam::channel::bounded(64);
    for number in 0..40u64 {
        let sender = sender.clone();
        let log = journal.group(number % 4);
        log.append(vec![entry(number / 4, 8)], Box::new(move |result| sender.send((number, result.is_ok())).unwrap()));
    }
    disk.hold_syncs(false);
    let completed: Vec<_> = order.iter().take(40).collect();
    assert_eq!(completed, (0..40).map(|number| (number, true)).collect::<Vec<_>>());
    // The size of the first batch depends on scheduling. The remaining calls form one batch, and a new segment adds a
    // few syncs.
    assert!(
        disk.sync_count() - before <= 8,
        "40 concurrent calls should share syncs, but needed {}",
        disk.sync_count() - before
    );
}

#[test]
fn writes_without_a_callback_become_durable_in_order_with_the_next_sync() {
    let disk = MemDisk::new();
    let journal = open(&disk);
    let log = journal.group(1);
    log.save_committed(Bytes::from_static(b"1"), None);
    log.save_committed(Bytes::from_static(b"2"), None);
    append(&log, 1, 1);
    disk.crash(CrashKind::DropUnsynced);
    drop((log, journal));
    assert_eq!(open(&disk).group(1).state().committed, Some(Bytes::from_static(b"2")));
}

#[test]
fn closing_completes_and_syncs_all_queued_writes() {
    let disk = MemDisk::new();
    let journal = open(&disk);
    let log = journal.group(3);
    let (done, completion) = completion_channel();
    log.append(entries(1, 30, 100), done);
    log.save_committed(Bytes::from_static(b"c"), None);
    journal.close();
    journal.close();
    completion.recv().unwrap().unwrap();
    assert!(matches!(wait(|done| log.append(entries(31, 31, 1), done)), Err(JournalError::Closed)));
    disk.crash(CrashKind::DropUnsynced);
    let state = open(&disk).group(3).state();
    assert_eq!((state.last_entry, state.committed), (Some((30, 1)), Some(Bytes::from_static(b"c"))));
}

#[test]
fn the_journal_closes_with_its_last_handle() {
    let disk = MemDisk::new();
    let journal = open(&disk);
    let log = journal.group(1);
    drop(journal);
    append(&log, 1, 3);
    drop(log);
    assert_eq!(open(&disk).group(1).state().last_entry, Some((3, 1)));
}

#[test]
fn a_second_open_fails_and_names_the_directory() {
    let disk = MemDisk::new();
    let journal = open(&disk);
    let error = Journal::open(options(), Arc::new(disk.process_handle())).err().unwrap();
    assert!(matches!(&error, JournalError::Locked { dir } if dir == &options().dir));
    assert!(error.to_string().contains("/journal"), "{error}");
    journal.close();
    open(&disk);
}

#[test]
fn a_removed_group_stays_removed_and_its_id_can_be_reused() {
    let disk = MemDisk::new();
    let journal = open(&disk);
    append(&journal.group(1), 1, 50);
    append(&journal.group(2), 1, 5);
    wait(|done| journal.remove_group(1, done)).unwrap();
    assert_eq!(journal.group_ids(), [2]);
    append(&journal.group(1), 9, 10);
    disk.crash(CrashKind::DropUnsynced);
    drop(journal);
    let journal = open(&disk);
    assert_eq!(journal.group_ids(), [1, 2]);
    assert_eq!((journal.group(1).state().first_index, journal.group(1).state().quarantine_reason), (Some(9), None));
}

#[test]
fn invalid_calls_are_rejected_and_change_nothing() {
    let disk = MemDisk::new();
    let log = open(&disk).group(1);
    append(&log, 1, 10);
    wait(|done| log.purge_to(4, Bytes::from_static(b"4"), done)).unwrap();
    let before = log.state();
    let rejected = [
        wait(|done| log.append(entries(12, 12, 1), done)),
        wait(|done| log.append(vec![entry(11, 1), entry(13, 1)], done)),
        wait(|done| log.append(vec![entry(11, 17 << 20)], done)),
        wait(|done| log.truncate_after(3, done)),
        wait(|done| log.purge_to(u64::MAX, Bytes::new(), done)),
        wait(|done| open(&MemDisk::new()).group(1).append(vec![JournalEntry { index: u64::MAX, ..entry(0, 1) }], done)),
    ];
    assert!(rejected.iter().all(|result| matches!(result, Err(JournalError::Rejected { .. }))), "{rejected:?}");
    wait(|done| log.purge_to(2, Bytes::from_static(b"2"), done)).unwrap();
    assert_eq!(log.state(), before);
    for absent in [4..6, 10..12, 11..12, 0..u64::MAX] {
        assert!(matches!(log.read(absent), Err(JournalError::MissingEntry { .. })));
    }
    assert_eq!(log.read(7..7).unwrap(), []);
}

#[test]
fn entries_appended_after_a_truncation_are_not_confused_with_the_old_ones() {
    let disk = MemDisk::new();
    let log = open(&disk).group(1);
    disk.hold_syncs(true);
    let mut completions = Vec::new();
    for term in 1..=5 {
        let (done, completion) = completion_channel();
        log.truncate_after(0, done);
        completions.push(completion);
        let (done, completion) = completion_channel();
        let run = entries(1, 3, 600).into_iter().map(|entry| JournalEntry { term, ..entry }).collect();
        log.append(run, done);
        completions.push(completion);
    }
    disk.hold_syncs(false);
    for completion in &completions {
        completion.recv().unwrap().unwrap();
    }
    // The cache is smaller than the log, so some entries are read from disk.
    assert!(log.read(1..4).unwrap().iter().all(|entry| entry.term == 5));
    wait(|done| log.truncate_all(done)).unwrap();
    assert_eq!(log.state().last_entry, None);
    append(&log, 0, 2);
}

#[test]
fn a_snapshot_may_purge_beyond_the_end() {
    let disk = MemDisk::new();
    let journal = open(&disk);
    let log = journal.group(1);
    append(&log, 1, 5);
    wait(|done| log.purge_to(100, Bytes::from_static(b"100"), done)).unwrap();
    assert_eq!((log.state().first_index, log.state().last_entry), (None, None));
    assert!(wait(|done| log.append(entries(6, 6, 1), done)).is_err());
    append(&log, 101, 102);
    disk.crash(CrashKind::DropUnsynced);
    drop((log, journal));
    assert_eq!(open(&disk).group(1).read(101..103).unwrap(), entries(101, 102, 100));
}

#[test]
fn first_index_within_bytes_counts_the_size_on_disk() {
    let disk = MemDisk::new();
    let journal = open(&disk);
    let log = journal.group(1);
    append(&log, 1, 10);
    // Each record has a 48-byte header and 100 bytes of payload, and is padded to 152 bytes.
    let first_indexes_by_byte_limit = |log: &docent_journal::GroupLog| {
        [0, 151, 152, 3 * 152, 9_999].map(|bytes| log.first_index_within_bytes(8, bytes))
    };
    assert_eq!(first_indexes_by_byte_limit(&log), [9, 9, 8, 6, 1]);
    assert_eq!((log.first_index_within_bytes(99, 152), journal.group(2).first_index_within_bytes(8, 9_999)), (10, 0));
    drop((log, journal));
    assert_eq!(first_indexes_by_byte_limit(&open(&disk).group(1)), [9, 9, 8, 6, 1]);
}
