//! Tests the stepped writer: a write that is not yet synced is not acknowledged, and a power loss discards it.

use std::sync::Arc;

use docent_journal::{Journal, JournalError, SteppedWriter};
use docent_runtime::disk::{CrashKind, MemDisk};

use crate::{completion_channel, entries, options};

fn open(disk: &MemDisk) -> (Journal, SteppedWriter) {
    Journal::open_stepped(options(), Arc::new(disk.process_handle())).unwrap()
}

#[test]
fn an_unsynced_write_is_not_acknowledged_and_a_power_loss_discards_it() {
    let disk = MemDisk::new();
    for (is_synced, left) in [(false, None), (true, Some((1, 1)))] {
        let (journal, mut writer) = open(&disk);
        assert_eq!(journal.group(1).state().last_entry, None);
        let (done, acks) = completion_channel();
        journal.group(1).append(entries(1, 1, 100), done);
        writer.write();
        assert!(disk.unsynced_bytes() > 0 && acks.try_recv().is_err());
        if is_synced {
            assert!(writer.sync());
            acks.try_recv().unwrap().unwrap();
        }
        disk.crash(CrashKind::DropUnsynced);
        drop(writer);
        if !is_synced {
            assert!(matches!(acks.try_recv(), Ok(Err(JournalError::Closed))));
        }
        assert_eq!(open(&disk).0.group(1).state().last_entry, left);
        disk.crash(CrashKind::KillProcess);
    }
}

#[test]
fn closing_completes_earlier_writes_and_ends_the_writer() {
    let disk = MemDisk::new();
    let (journal, mut writer) = open(&disk);
    let (done, acks) = completion_channel();
    journal.group(1).append(entries(1, 1, 100), done);
    journal.close();
    writer.write();
    assert!(!writer.sync());
    acks.try_recv().unwrap().unwrap();
    assert_eq!(disk.unsynced_bytes(), 0);
}
