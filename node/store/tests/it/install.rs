//! Tests that installing a snapshot gives the same state as applying the entire log, and an interrupted installation
//! changes nothing.

use crate::support::{TestBackend, apply, batch, open, sample_log, shard, shard_state};
use bytes::Bytes;
use docent_store::{ShardStore, StoreError};
use docent_types::ErrorKind;
use proptest::prelude::*;

fn chunks(state: &ShardStore, max_bytes: usize) -> Vec<docent_types::Result<Bytes>> {
    state.snapshot().unwrap().chunks(max_bytes).map(|chunk| chunk.map_err(Into::into)).collect()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 8, ..ProptestConfig::default() })]

    #[test]
    fn a_replica_installed_from_a_snapshot_equals_one_that_applied_the_entire_log(
        snapshot_index in 0usize..40, max_bytes in 1usize..20_000, commands_per_commit in 1usize..9,
    ) {
        for backend in TestBackend::all() {
            let store = backend.open();
            let [reference, leader, joined] = [0, 1, 2].map(|index| store.shard(shard(index)).unwrap());
            let log = sample_log(40);
            apply(&reference, &log, 0, 40, 40);
            apply(&leader, &log, 0, snapshot_index, commands_per_commit);
            joined.commit(batch(&[(b"\x01stale", b"goes away")]), b"old").unwrap();
            let mark = leader.snapshot().unwrap().applied().cloned().unwrap_or_default();
            joined.install(&mark, chunks(&leader, max_bytes)).unwrap();
            prop_assert_eq!(joined.applied(), Some(mark.clone()));
            prop_assert_eq!(joined.flushed_mark(), Some(mark), "an installed snapshot should be durable immediately");
            apply(&joined, &log, snapshot_index, 40, commands_per_commit);
            prop_assert_eq!(shard_state(&joined).1, shard_state(&reference).1);
        }
    }
}

#[test]
fn a_snapshot_does_not_see_later_commits() {
    for backend in TestBackend::all() {
        let store = backend.open();
        let a = store.shard(shard(0)).unwrap();
        let b = store.shard(shard(1)).unwrap();
        a.commit(batch(&[(b"\x01k", b"1")]), b"1").unwrap();
        let snapshot = a.snapshot().unwrap();
        a.commit(batch(&[(b"\x01k", b"2"), (b"\x01l", b"2")]), b"2").unwrap();
        assert_eq!(snapshot.applied().unwrap(), "1");
        b.install(b"1", snapshot.chunks(1).map(|chunk| chunk.map_err(Into::into))).unwrap();
        assert_eq!(shard_state(&b), (Some("1".into()), vec![(b"\x01k".to_vec(), "1".into())]));
    }
}

#[test]
fn a_bad_stream_leaves_the_old_state() {
    for backend in TestBackend::all() {
        let store = backend.open();
        let source = store.shard(shard(0)).unwrap();
        let state = store.shard(shard(1)).unwrap();
        apply(&source, &sample_log(9), 0, 9, 1);
        state.commit(batch(&[(b"\x01k", b"v")]), b"old").unwrap();
        let before = shard_state(&state);
        let good = chunks(&source, 500);
        assert!(good.len() > 5);
        let failing = Err(docent_types::Error::new(ErrorKind::Unavailable, "the sender went away"));
        let mut flipped = good.clone();
        let mut bytes = flipped[2].clone().unwrap().to_vec();
        bytes[20] ^= 1;
        flipped[2] = Ok(bytes.into());
        let swapped = [&good[..1], &good[2..3], &good[1..2], &good[3..]].concat();
        for (stream, kind) in [
            (good[..good.len() - 1].to_vec(), ErrorKind::Corrupt),
            ([&good[..3], &[failing]].concat(), ErrorKind::Unavailable),
            (flipped, ErrorKind::Corrupt),
            (swapped, ErrorKind::Corrupt),
            (Vec::new(), ErrorKind::Corrupt),
        ] {
            let error = state.install(b"new", stream).unwrap_err();
            assert_eq!(error.kind(), kind, "{error}");
            assert_eq!(shard_state(&state), before);
        }
        drop((store, source, state));
        let store = backend.open();
        assert_eq!(shard_state(&store.shard(shard(1)).unwrap()), before);
    }
}

/// The crash is simulated by copying the directory in the middle of the installation.
#[test]
fn a_crash_during_installation_keeps_the_old_state_and_removes_the_new_one() {
    let dir = tempfile::tempdir().unwrap();
    let crashed = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let source = store.shard(shard(0)).unwrap();
    let state = store.shard(shard(1)).unwrap();
    apply(&source, &sample_log(9), 0, 9, 1);
    state.commit(batch(&[(b"\x01k", b"v")]), b"old").unwrap();
    let before = shard_state(&state);
    let good = chunks(&source, 500);
    let middle = good.len() / 2;
    let stream = good.into_iter().enumerate().map(|(i, chunk)| {
        if i == middle {
            copy(dir.path(), &crashed.path().join("state"));
        }
        chunk
    });
    state.install(b"new", stream).unwrap();
    assert_eq!(state.applied().unwrap(), "new");
    assert_eq!(shard_state(&state).1, shard_state(&source).1);
    let source_state = shard_state(&source);
    drop((store, source, state));

    for (path, expected) in [
        (crashed.path().join("state"), before),
        (dir.path().to_owned(), {
            let (_, data) = source_state.clone();
            (Some("new".into()), data)
        }),
    ] {
        let store = open(&path);
        let states = [0, 1].map(|index| shard_state(&store.shard(shard(index)).unwrap()));
        assert_eq!(states, [source_state.clone(), expected], "in {path:?}");
        // No record of the discarded state may remain.
        let all: usize = states.iter().map(|(_, records)| records.len() + 1).sum();
        assert_eq!(store.verify_and_count_records().unwrap(), all);
    }
}

fn copy(from: &std::path::Path, to: &std::path::Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        if entry.file_type().unwrap().is_dir() {
            copy(&entry.path(), &to.join(entry.file_name()));
        } else {
            std::fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
        }
    }
}

#[test]
fn an_error_names_its_chunk() {
    let dir = tempfile::tempdir().unwrap();
    let state = open(dir.path()).shard(shard(0)).unwrap();
    let error = state.install(b"m", [Ok(Bytes::from_static(b"\x02rest of another chunk"))]).unwrap_err();
    assert!(matches!(error, StoreError::UnsupportedFormat { found: 2, .. }), "{error}");
    assert!(error.to_string().contains("snapshot chunk 0"), "{error}");
}
