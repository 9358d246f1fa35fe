//! Tests that garbage collection deletes old segments without losing live records.

use std::sync::Arc;

use bytes::Bytes;
use docent_journal::{Journal, JournalOptions};
use docent_runtime::disk::{CrashKind, MemDisk};

use crate::{DIR, append, entries, open, segments, wait};

fn purge(log: &docent_journal::GroupLog, through: u64) {
    wait(|done| log.purge_to(through, Bytes::from(through.to_string()), done)).unwrap();
}

#[test]
fn segments_without_live_records_are_deleted() {
    let disk = MemDisk::new();
    let journal = open(&disk);
    let log = journal.group(1);
    for run in 0..15 {
        append(&log, 1 + run * 20, 20 + run * 20);
    }
    let full = segments(&disk).len();
    assert!(full >= 8, "{full}");
    purge(&log, 299);
    append(&log, 301, 301);
    assert!(segments(&disk).len() <= 2, "{:?}", segments(&disk));
    disk.crash(CrashKind::DropUnsynced);
    drop((log, journal));
    let log = open(&disk).group(1);
    assert_eq!(log.read(300..302).unwrap(), entries(300, 301, 100));
    assert!(log.state().quarantine_reason.is_none());
}

#[test]
fn an_idle_group_does_not_prevent_the_deletion_of_old_segments() {
    let disk = MemDisk::new();
    let journal = open(&disk);
    let idle = journal.group(1);
    let busy = journal.group(2);
    append(&idle, 5, 9);
    wait(|done| idle.save_vote(Bytes::from_static(b"vote"), done)).unwrap();
    wait(|done| idle.save_committed(Bytes::from_static(b"committed"), Some(done))).unwrap();
    purge(&idle, 6);
    let before = idle.state();
    for round in 0..60 {
        let from = 1 + round * 20;
        append(&busy, from, from + 19);
        purge(&busy, from + 18);
        assert!(
            segments(&disk).len() <= 7,
            "round {round}: {} segments remain, but at most 7 should",
            segments(&disk).len()
        );
    }
    assert!(!segments(&disk)[0].ends_with("0000000000000001.journal"));
    assert_eq!(idle.state(), before);
    assert_eq!(idle.read(7..10).unwrap(), entries(7, 9, 100));
    append(&idle, 10, 11);
    disk.crash(CrashKind::DropUnsynced);
    drop((idle, busy, journal));
    let idle = open(&disk).group(1);
    assert_eq!(
        (idle.state().vote, idle.state().purged, idle.state().first_index),
        (before.vote, before.purged, before.first_index)
    );
    assert_eq!(idle.read(7..12).unwrap(), entries(7, 11, 100));
}

#[test]
fn garbage_is_collected_without_further_writes() {
    let disk = MemDisk::new();
    let journal = open(&disk);
    let kept = journal.group(1);
    let purged = journal.group(2);
    for run in 0..20 {
        append(&kept, 1 + run, 1 + run);
        append(&purged, 1 + run * 20, 20 + run * 20);
    }
    assert!(segments(&disk).len() >= 9);
    purge(&purged, 400);
    for _ in 0..6_000 {
        if segments(&disk).len() <= 5 {
            break;
        }
        std::thread::sleep(std::time::Duration::from_millis(10));
    }
    assert!(segments(&disk).len() <= 6, "{:?}", segments(&disk));
    disk.crash(CrashKind::DropUnsynced);
    drop((kept, purged, journal));
    assert_eq!(open(&disk).group(1).read(1..21).unwrap(), entries(1, 20, 100));
}

#[test]
fn a_quarantined_group_keeps_its_segments_until_it_is_removed() {
    let disk = MemDisk::new();
    let journal = open(&disk);
    append(&journal.group(1), 1, 3);
    append(&journal.group(2), 1, 1);
    journal.close();
    disk.corrupt(&segments(&disk)[0], 64 + 48 + 48 + 20, 1);
    let journal = open(&disk);
    assert!(journal.group(1).state().quarantine_reason.is_some());
    let busy = journal.group(2);
    for round in 0..20 {
        append(&busy, 2 + round * 20, 21 + round * 20);
        purge(&busy, 20 + round * 20);
    }
    assert!(segments(&disk)[0].ends_with("0000000000000001.journal"));
    wait(|done| journal.remove_group(1, done)).unwrap();
    append(&busy, 402, 402);
    assert!(segments(&disk).len() <= 7);
    assert!(!segments(&disk)[0].ends_with("0000000000000001.journal"));
}

#[test]
fn a_compaction_removes_every_obsolete_record_from_an_idle_journal() {
    use docent_runtime::disk::atomic_file;

    let disk = MemDisk::new();
    let holds_purged_entry = || {
        segments(&disk).iter().any(|path| {
            let bytes = atomic_file::read(&disk, path, u64::MAX).unwrap().unwrap();
            bytes.windows(100).any(|window| window == [201; 100])
        })
    };
    let journal = open(&disk);
    let idle = journal.group(1);
    let purged = journal.group(2);
    for index in 1..=60 {
        append(&idle, index, index);
    }
    append(&purged, 201, 202);
    purge(&purged, 201);
    assert!(holds_purged_entry());

    wait(|done| journal.compact(done)).unwrap();
    disk.crash(CrashKind::DropUnsynced);
    drop((idle, purged, journal));
    assert!(!holds_purged_entry());
    let journal = open(&disk);
    assert_eq!(journal.group(1).read(1..61).unwrap(), entries(1, 60, 100));
    assert_eq!(journal.group(2).read(202..203).unwrap(), entries(202, 202, 100));
}

#[test]
fn an_idle_journal_releases_purged_entries_from_its_active_segment() {
    let disk = MemDisk::new();
    let open = || Journal::open_stepped(JournalOptions::new(DIR), Arc::new(disk.process_handle())).unwrap();
    let (journal, mut writer) = open();
    let mut run_writer = || {
        for _ in 0..10 {
            writer.write();
            writer.sync();
        }
    };
    journal.group(1).append(entries(1, 3, 100), Box::new(drop));
    journal.group(2).append(entries(1, 10, 1 << 20), Box::new(drop));
    run_writer();
    let before = segments(&disk);

    journal.group(2).purge_to(9, Bytes::from("9"), Box::new(drop));
    run_writer();
    let after = segments(&disk);
    assert!(after.len() == 1 && after != before, "{after:?}");
    run_writer();
    assert_eq!(segments(&disk), after, "one compaction should be enough");

    disk.crash(CrashKind::DropUnsynced);
    drop((journal, writer));
    let (journal, _writer) = open();
    assert_eq!(journal.group(1).read(1..4).unwrap(), entries(1, 3, 100));
    assert!(journal.group(2).read(10..11).unwrap() == entries(10, 10, 1 << 20));
}
