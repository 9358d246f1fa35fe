//! Tests the store's views, commits, restarts and flushes, and the removal of shards.

use crate::support::{TestBackend, apply, batch, open, sample_log, shard, shard_state};
use docent_shard::state::conformance::{self, contents};
use docent_shard::{StateView, WriteBatch};
use docent_store::{ShardStore, StateStore, StoreError, StoreOptions};

struct Subject {
    state: ShardStore,
    /// Whether the views are pinned, as long-lived ones are.
    is_pinned: bool,
}

impl conformance::StoreUnderTest for Subject {
    fn commit(&mut self, batch: WriteBatch) {
        self.state.commit(batch, b"mark").unwrap();
    }
    fn view(&self) -> Box<dyn StateView + '_> {
        let view = self.state.view().unwrap();
        Box::new(if self.is_pinned { view.pin() } else { view })
    }
}

#[test]
fn plain_and_pinned_views_pass_the_conformance_suite() {
    for (backend, is_pinned) in
        TestBackend::all().into_iter().zip([false; 2]).chain(TestBackend::all().into_iter().zip([true; 2]))
    {
        let store = backend.open();
        // The records of the neighbouring ranges must not be visible.
        let [before, state, after] = [0, 1, 2].map(|index| store.shard(shard(index)).unwrap());
        for neighbour in [&before, &after] {
            neighbour.commit(batch(&[(b"\x00", b"n"), (b"\xff\xff", b"n")]), b"other").unwrap();
        }
        conformance::check(&mut Subject { state, is_pinned });
        assert_eq!(contents(&before.view().unwrap()).len(), 2);
    }
}

#[test]
fn a_view_does_not_change_while_it_lives() {
    for backend in TestBackend::all() {
        let state = backend.open().shard(shard(0)).unwrap();
        state.commit(batch(&[(b"a", b"1")]), b"1").unwrap();
        let view = state.view().unwrap();
        state.commit(batch(&[(b"a", b"2"), (b"b", b"2")]), b"2").unwrap();
        assert_eq!(contents(&view), [(b"a".to_vec(), "1".into())]);
        assert_eq!(view.applied().unwrap().unwrap(), "1");
        assert_eq!(state.applied().unwrap(), "2");
    }
}

#[test]
fn data_and_applied_mark_survive_a_restart() {
    for backend in TestBackend::all() {
        let log = sample_log(40);
        let before = {
            let store = backend.open();
            let state = store.shard(shard(3)).unwrap();
            apply(&state, &log, 0, 25, 4);
            // fjall needs no flush if only the process ends, but the in-memory fake does.
            if matches!(backend, TestBackend::InMemory(_)) {
                store.flush().unwrap();
            }
            shard_state(&state)
        };
        let store = backend.open();
        assert_eq!(store.shards().unwrap(), [shard(3)]);
        let state = store.shard(shard(3)).unwrap();
        assert_eq!(shard_state(&state), before);
        assert_eq!(state.applied().unwrap(), 25u64.to_be_bytes()[..]);
        assert_eq!(state.flushed_mark(), state.applied(), "opening the store should flush its contents");
        // Applying the rest of the log must give the state of a replica that never restarted.
        apply(&state, &log, 25, 40, 3);
        let reference = store.shard(shard(4)).unwrap();
        apply(&reference, &log, 0, 40, 40);
        assert_eq!(shard_state(&state), shard_state(&reference));
    }
}

#[test]
fn a_mark_is_flushed_only_after_a_flush() {
    for backend in TestBackend::all() {
        let store = backend.open();
        let [a, b] = [0, 1].map(|index| store.shard(shard(index)).unwrap());
        assert_eq!((a.applied(), a.flushed_mark()), (None, None));
        a.commit(batch(&[(b"k", b"v")]), b"1").unwrap();
        b.commit(batch(&[]), b"7").unwrap();
        assert_eq!((a.flushed_mark(), b.flushed_mark()), (None, None));
        a.flush().unwrap();
        assert_eq!((a.flushed_mark().unwrap(), b.flushed_mark()), ("1".into(), None));
        a.commit(batch(&[]), b"2").unwrap();
        assert_eq!(a.flushed_mark().unwrap(), "1");
        store.flush().unwrap();
        assert_eq!((a.flushed_mark().unwrap(), b.flushed_mark().unwrap()), ("2".into(), "7".into()));
    }
}

#[test]
fn a_removed_shard_is_gone_and_comes_back_empty() {
    for backend in TestBackend::all() {
        let store = backend.open();
        let state = store.shard(shard(0)).unwrap();
        let other = store.shard(shard(1)).unwrap();
        state.commit(batch(&[(b"k", b"v")]), b"1").unwrap();
        other.commit(batch(&[(b"k", b"other")]), b"1").unwrap();
        store.delete_shard(shard(0)).unwrap();
        store.delete_shard(shard(0)).unwrap();
        assert!(matches!(state.commit(batch(&[]), b"2"), Err(StoreError::ShardDeleted(_))));
        assert!(matches!(state.view(), Err(StoreError::ShardDeleted(_))));
        assert_eq!(store.shards().unwrap(), [shard(1)]);
        assert_eq!(shard_state(&store.shard(shard(0)).unwrap()), (None, Vec::new()));
        drop((store, state, other));
        let store = backend.open();
        assert_eq!(shard_state(&store.shard(shard(0)).unwrap()), (None, Vec::new()));
        assert_eq!(shard_state(&store.shard(shard(1)).unwrap()).1.len(), 1);
    }
}

#[test]
fn opening_a_store_that_is_in_use_fails() {
    let dir = tempfile::tempdir().unwrap();
    let _store = open(dir.path());
    let error = StateStore::open(dir.path(), &StoreOptions::default()).err().unwrap();
    assert!(matches!(error, StoreError::Locked { .. }), "{error}");
    assert!(error.to_string().contains("in use by another process"), "{error}");
}

#[test]
fn a_digest_is_of_the_state_at_its_entry_and_survives_later_writes() {
    let dir = tempfile::tempdir().unwrap();
    let log = sample_log(30);
    let [a, b] = [0, 1].map(|index| open(dir.path().join(index.to_string()).as_path()).shard(shard(index)).unwrap());
    apply(&a, &log, 0, 20, 7);
    apply(&b, &log, 0, 18, 1);
    let at_20 = docent_shard::lifecycle::digest::compute_digest(&a.view().unwrap(), &|| false).unwrap();
    // The pin includes two entries that are not committed yet.
    let view = b.view().unwrap();
    let batch = {
        let mut tx = docent_shard::Transaction::new(&view);
        let machine = docent_shard::UserShard::new(docent_placement::SlotHasher::new(&[1; 16]));
        for (index, command) in (19u64..).zip(&log[18..20]) {
            machine.apply(&mut tx, index, command.clone()).unwrap();
        }
        tx.into_batch()
    };
    b.digests().pin(20, &view, batch);
    drop(view);
    apply(&b, &log, 18, 30, 5);
    assert_eq!(
        b.digests().get_or_compute(19, &|| false).unwrap(),
        None,
        "an index that was never pinned should have no digest"
    );
    assert_eq!(
        b.digests().get_or_compute(20, &|| true).unwrap(),
        None,
        "a cancelled computation should return no digest"
    );
    assert_eq!(b.digests().get_or_compute(20, &|| false).unwrap(), at_20);
    b.digests().expire_pins();
    b.digests().expire_pins();
    assert_eq!(b.digests().get_or_compute(20, &|| true).unwrap(), at_20, "a computed digest should stay cached");
    let now = docent_shard::lifecycle::digest::compute_digest(&b.view().unwrap(), &|| false).unwrap();
    assert_ne!(now, at_20);
    b.digests().pin(30, &b.view().unwrap(), WriteBatch::default());
    b.digests().expire_pins();
    assert!(b.digests().pinned_state(30).is_some(), "a pin should survive the first expiry pass");
    b.digests().expire_pins();
    assert_eq!(b.digests().get_or_compute(30, &|| false).unwrap(), None, "an unused pin should expire");
}

/// Overwrites a few records with `mib` MiB in all, in commits of 64 KiB.
fn write(state: &ShardStore, mib: usize) {
    for commit in 0..mib * 16 {
        let keys = (0..64usize).map(|key| [b'k', (key + commit % 4) as u8]);
        let value = [commit as u8; 1_024];
        let records: Vec<([u8; 2], &[u8])> = keys.map(|key| (key, &value[..])).collect();
        let records: Vec<(&[u8], &[u8])> = records.iter().map(|(key, value)| (&key[..], *value)).collect();
        state.commit(batch(&records), b"mark").unwrap();
    }
}

/// The limit on the memtables' size. It allows for five memtables that are being or were just flushed, those that a pin
/// retains, and the overshoot of one commit.
const MAX_MEMTABLE_BYTES: u64 = 9 << 20;

#[test]
fn a_long_lived_pin_does_not_retain_later_memtables() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let state = store.shard(shard(0)).unwrap();
    write(&state, 1);
    let pinned_contents = contents(&state.view().unwrap());
    state.digests().pin(1, &state.view().unwrap(), WriteBatch::default());
    write(&state, 32);
    let memtable_bytes = store.usage().unwrap().memtable_bytes;
    assert!(
        memtable_bytes < MAX_MEMTABLE_BYTES,
        "the write buffers hold {memtable_bytes} bytes, which exceeds their limit"
    );
    assert_eq!(contents(&*state.digests().pinned_state(1).unwrap()), pinned_contents);
}

#[test]
fn a_changed_memtable_size_applies_to_an_existing_store() {
    let dir = tempfile::tempdir().unwrap();
    drop(StateStore::open(dir.path(), &StoreOptions::default()).unwrap().shard(shard(0)).unwrap());
    let store = open(dir.path());
    write(&store.shard(shard(0)).unwrap(), 24);
    let memtable_bytes = store.usage().unwrap().memtable_bytes;
    assert!(
        memtable_bytes < MAX_MEMTABLE_BYTES,
        "the write buffers hold {memtable_bytes} bytes, which exceeds their limit"
    );
}
