//! Tests the journal's guarantees under disk faults.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use docent_journal::{Journal, JournalError, JournalErrorKind};
use docent_runtime::disk::{CrashKind, Disk, MemDisk};

use crate::{append, completion_channel, entries, open, options, segments, wait};

/// Returns the byte offset of `needle` in the file.
fn find(disk: &MemDisk, path: &Path, needle: &[u8]) -> u64 {
    let file = disk.open(path).unwrap();
    let mut bytes = vec![0; file.size().unwrap() as usize];
    file.read_at(&mut bytes, 0).unwrap();
    bytes
        .windows(needle.len())
        .position(|window| window == needle)
        .expect("the journal should contain the bytes to corrupt") as u64
}

fn vote(journal: &Journal, group: u64, vote: &'static [u8]) -> Result<(), JournalError> {
    wait(|done| journal.group(group).save_vote(Bytes::from_static(vote), done))
}

#[test]
fn a_torn_tail_is_discarded_and_acknowledged_writes_survive() {
    for seed in 0..50 {
        let disk = MemDisk::new();
        let journal = open(&disk);
        let log = journal.group(1);
        append(&log, 1, 5);
        disk.hold_syncs(true);
        let (done, completion) = completion_channel();
        let writes = disk.write_count();
        log.append(entries(6, 20, 300), done);
        while disk.write_count() == writes {
            std::thread::yield_now();
        }
        disk.crash(CrashKind::Tear(seed));
        assert!(completion.recv().unwrap().is_err());
        drop((log, journal));
        let journal = open(&disk);
        let log = journal.group(1);
        let (last, _) = log.state().last_entry.unwrap();
        assert!(last >= 5 && log.state().quarantine_reason.is_none(), "seed {seed}: {:?}", log.state());
        assert_eq!(log.read(1..6).unwrap(), entries(1, 5, 100));
        append(&log, last + 1, last + 3);
        disk.crash(CrashKind::DropUnsynced);
        drop((log, journal));
        assert_eq!(open(&disk).group(1).state().last_entry, Some((last + 3, 1)));
    }
}

#[test]
fn records_in_a_discarded_tail_never_reappear() {
    let mut aligned = 0;
    for seed in 0..100 {
        let disk = MemDisk::new();
        let journal = open(&disk);
        append(&journal.group(1), 1, 5);
        disk.hold_syncs(true);
        let (done, completion) = completion_channel();
        let writes = disk.write_count();
        journal.group(1).append(entries(6, 9, 300), done);
        while disk.write_count() == writes {
            std::thread::yield_now();
        }
        disk.crash(CrashKind::Tear(seed));
        completion.recv().unwrap().unwrap_err();
        drop(journal);
        let journal = open(&disk);
        if journal.group(1).state().last_entry != Some((5, 1)) {
            continue;
        }
        aligned += 1;
        // With the 48-byte sync-floor record before it, the new entry ends exactly where the torn entry 6 did. If
        // recovery had not zeroed the tail, the old entry 7 could reappear there.
        wait(|done| journal.group(1).append(entries(6, 6, 300 - 48), done)).unwrap();
        disk.crash(CrashKind::DropUnsynced);
        drop(journal);
        assert_eq!(open(&disk).group(1).state().last_entry, Some((6, 1)), "seed {seed}");
    }
    assert!(aligned > 10, "too few seeds reached the tested case: {aligned}");
}

#[test]
fn a_corrupt_payload_quarantines_only_its_own_group() {
    let disk = MemDisk::new();
    let journal = open(&disk);
    append(&journal.group(1), 1, 5);
    append(&journal.group(2), 1, 5);
    vote(&journal, 3, b"vote to corrupt").unwrap();
    journal.close();
    let path = segments(&disk).remove(0);
    disk.corrupt(&path, find(&disk, &path, b"vote to corrupt"), 0x40);
    let journal = open(&disk);
    assert!(journal.group(3).state().quarantine_reason.unwrap().contains("0000000000000001.journal"));
    assert!(matches!(vote(&journal, 3, b"v"), Err(JournalError::Quarantined { group: 3, .. })));
    for intact_group in [1, 2] {
        assert_eq!(journal.group(intact_group).state().quarantine_reason, None);
        append(&journal.group(intact_group), 6, 6);
    }
    wait(|done| journal.remove_group(3, done)).unwrap();
    vote(&journal, 3, b"fresh vote").unwrap();
    journal.close();
    let state = open(&disk).group(3).state();
    assert_eq!((state.quarantine_reason, state.vote), (None, Some(Bytes::from_static(b"fresh vote"))));
}

#[test]
fn a_corrupt_header_quarantines_every_group_that_may_have_lost_a_record() {
    let disk = MemDisk::new();
    let journal = open(&disk);
    append(&journal.group(1), 1, 3);
    append(&journal.group(4), 1, 1);
    vote(&journal, 2, b"the damaged one").unwrap();
    append(&journal.group(1), 4, 6);
    append(&journal.group(5), 1, 1);
    vote(&journal, 2, b"a later one").unwrap();
    journal.close();
    let path = segments(&disk).remove(0);
    // Corrupt the group id, which is 8 bytes into the 48-byte header.
    disk.corrupt(&path, find(&disk, &path, b"the damaged one") - 40, 1);
    let journal = open(&disk);
    let is_quarantined = |group| journal.group(group).state().quarantine_reason.is_some();
    assert!(!is_quarantined(1), "group 1 should not be quarantined: its next record has the expected sequence number");
    assert!(!is_quarantined(5), "group 5 should not be quarantined: its first record comes after the corruption");
    assert!(is_quarantined(2), "group 2 should be quarantined: its next record skips a sequence number");
    assert!(is_quarantined(4), "group 4 should be quarantined: the lost record could have belonged to it");
    assert_eq!(journal.group(1).read(1..7).unwrap(), entries(1, 6, 100));
}

#[test]
fn corruption_of_a_purged_entry_is_harmless() {
    let disk = MemDisk::new();
    let journal = open(&disk);
    let log = journal.group(1);
    append(&log, 1, 5);
    wait(|done| log.purge_to(3, Bytes::from_static(b"3"), done)).unwrap();
    drop(log);
    journal.close();
    let path = segments(&disk).remove(0);
    disk.corrupt(&path, find(&disk, &path, &[3; 100]) + 50, 2);
    let state = open(&disk).group(1).state();
    assert_eq!((state.quarantine_reason, state.first_index), (None, Some(4)));
}

#[test]
fn corruption_below_the_sync_floor_is_not_mistaken_for_a_torn_tail() {
    let disk = MemDisk::new();
    let journal = open(&disk);
    append(&journal.group(1), 1, 5);
    journal.close();
    let path = segments(&disk).remove(0);
    // Corrupt all of the last entry. Without the sync-floor record after it, this would look like a torn tail.
    let offset = find(&disk, &path, &[5; 100]);
    for byte in offset - 48..offset + 100 {
        disk.corrupt(&path, byte, 0xFF);
    }
    assert!(open(&disk).group(1).state().quarantine_reason.is_some());
}

#[test]
fn corruption_found_by_a_read_quarantines_the_group() {
    let disk = MemDisk::new();
    let journal = open(&disk);
    let log = journal.group(1);
    append(&log, 1, 60);
    let path = segments(&disk).remove(0);
    disk.corrupt(&path, find(&disk, &path, &[5; 100]) + 10, 1);
    assert!(matches!(log.read(1..9), Err(JournalError::Quarantined { .. })));
    assert!(log.state().quarantine_reason.is_some());
}

#[test]
fn a_missing_segment_quarantines_the_affected_groups() {
    let disk = MemDisk::new();
    let journal = open(&disk);
    for run in 0..10 {
        append(&journal.group(1), 1 + run * 20, 20 + run * 20);
    }
    append(&journal.group(2), 1, 2);
    journal.close();
    let paths = segments(&disk);
    assert!(paths.len() >= 3);
    disk.remove(&paths[1]).unwrap();
    let journal = open(&disk);
    assert!(journal.group(1).state().quarantine_reason.is_some());
    assert!(
        journal.group(2).state().quarantine_reason.is_none(),
        "group 2 should not be quarantined: its first record comes after the gap"
    );
}

#[test]
fn a_failed_sync_fails_every_waiting_and_later_call() {
    let disk = MemDisk::new();
    let journal = open(&disk);
    let log = journal.group(1);
    append(&log, 1, 2);
    disk.fail_syncs_after(0);
    let completions: Vec<_> = (3..10)
        .map(|index| {
            let (done, completion) = completion_channel();
            log.append(entries(index, index, 10), done);
            completion
        })
        .collect();
    assert!(
        completions.iter().all(|completion| completion.recv().unwrap().unwrap_err().kind() == JournalErrorKind::Fatal)
    );
    let error = vote(&journal, 2, b"v").unwrap_err();
    assert!(matches!(&error, JournalError::Poisoned { reason } if reason.contains("injected")), "{error}");
    assert!(journal.failure().is_some());
    assert_eq!(log.read(1..3).unwrap(), entries(1, 2, 100), "reads should still work");
    journal.close();
    disk.crash(CrashKind::DropUnsynced);
    drop(log);
    drop(journal);
    assert_eq!(open(&disk).group(1).state().last_entry, Some((2, 1)));
}

#[test]
fn a_full_disk_is_reported_before_writes_fail_with_disk_full() {
    let disk = MemDisk::new();
    let journal = open(&disk);
    let log = journal.group(1);
    append(&log, 1, 1);
    assert!(!journal.is_full());
    disk.set_capacity(Some(disk.used_bytes()));
    let mut index = 2;
    while !journal.is_full() {
        append(&log, index, index);
        index += 1;
    }
    vote(&journal, 1, b"still fits").unwrap();
    disk.set_capacity(None);
    append(&log, index, index);
    assert!(!journal.is_full(), "the journal should accept writes again after space was freed");
    disk.set_capacity(Some(disk.used_bytes()));
    let error =
        (index + 1..).find_map(|index| wait(|done| log.append(entries(index, index, 100), done)).err()).unwrap();
    assert!(matches!(&error, JournalError::DiskFull { path } if path.starts_with("/journal")), "{error}");
    let last = log.read(1..index + 1).unwrap();
    assert_eq!(last, entries(1, index, 100), "reads should still work");
    journal.close();
    disk.set_capacity(None);
    drop((log, journal));
    let state = open(&disk).group(1).state();
    assert!(state.last_entry.unwrap().0 >= index && state.quarantine_reason.is_none());
}

#[test]
fn a_segment_with_a_newer_format_is_named_in_the_error_and_not_modified() {
    let disk = MemDisk::new();
    let journal = open(&disk);
    append(&journal.group(1), 1, 100);
    append(&journal.group(1), 101, 110);
    journal.close();
    let path = segments(&disk).remove(1);
    disk.corrupt(&path, 8, 1 ^ 2);
    let writes = disk.write_count();
    let error = Journal::open(options(), Arc::new(disk.process_handle())).err().unwrap();
    assert!(
        matches!(&error, JournalError::UnsupportedFormat { file, found: 2, supported: 1 } if file == &path),
        "{error}"
    );
    assert!(error.to_string().contains("0000000000000002.journal"));
    assert_eq!(disk.write_count(), writes);
}

#[test]
fn an_interrupted_segment_creation_is_not_corruption() {
    let disk = MemDisk::new();
    let journal = open(&disk);
    append(&journal.group(1), 1, 3);
    journal.close();
    disk.create(&Path::new("/journal").join("0000000000000002.journal")).unwrap().write_at(&[0; 100], 0).unwrap();
    let journal = open(&disk);
    assert_eq!(journal.group(1).state().quarantine_reason, None);
    append(&journal.group(1), 4, 100);
}

/// Regression test. If the process was killed before syncing the directory, a later power loss removed the segment.
#[test]
fn a_segment_created_just_before_a_kill_survives_a_later_power_loss() {
    let disk = MemDisk::new();
    disk.fail_syncs_after(2);
    let error = Journal::open(options(), Arc::new(disk.process_handle())).err().unwrap();
    assert!(
        error.to_string().contains("sync /journal"),
        "the error should name the failed sync of the directory: {error}"
    );
    disk.crash(CrashKind::KillProcess);
    let journal = open(&disk);
    append(&journal.group(1), 1, 3);
    disk.crash(CrashKind::DropUnsynced);
    drop(journal);
    assert_eq!(open(&disk).group(1).state().last_entry, Some((3, 1)));
}

#[test]
fn random_corruption_never_causes_a_panic() {
    let disk = MemDisk::new();
    let journal = open(&disk);
    for run in 0..3 {
        append(&journal.group(1), 1 + run * 40, 40 + run * 40);
    }
    vote(&journal, 2, b"vote").unwrap();
    journal.close();
    let paths = segments(&disk);
    let mut seed = 1u64;
    for _ in 0..300 {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        let path = &paths[(seed >> 60) as usize % paths.len()];
        let size = disk.open(path).unwrap().size().unwrap();
        disk.corrupt(path, (seed >> 20) % size, (seed >> 8) as u8 | 1);
        if let Ok(journal) = Journal::open(options(), Arc::new(disk.process_handle())) {
            for group in journal.group_ids() {
                let state = journal.group(group).state();
                if let (Some(first), Some((last, _))) = (state.first_index, state.last_entry) {
                    let _ = journal.group(group).read(first..last + 1);
                }
            }
        }
    }
}
