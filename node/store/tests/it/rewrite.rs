//! Tests that a rewrite removes deleted records from the store's files and loses nothing else.

use crate::support::{TestBackend, batch, open, shard, shard_state};
use docent_shard::{StateView, WriteBatch};
use docent_store::{ShardStore, file_decoder};
use std::cell::Cell;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

const SECRET: &[u8] = b"planted-planted-planted-planted-value";

fn key(number: u32) -> Vec<u8> {
    format!("key-{number:06}").into_bytes()
}

fn fill(shard: &ShardStore, count: u32) {
    for first in (0..count).step_by(100) {
        let mut records = WriteBatch::default();
        for number in first..first + 100 {
            records.put(key(number), vec![number as u8; 200].into());
        }
        shard.commit(records, b"filled").unwrap();
    }
}

fn delete(shard: &ShardStore, key: &[u8]) {
    let mut records = WriteBatch::default();
    records.delete(key.to_vec());
    shard.commit(records, b"deleted").unwrap();
}

/// Counts the files under `dir` that hold `text`, only the tables or all of them.
fn count_files_with(dir: &Path, text: &[u8], is_tables_only: bool) -> usize {
    let contains = |bytes: &[u8]| bytes.windows(text.len()).any(|window| window == text);
    let mut count = 0;
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        let mut is_found = false;
        if path.is_dir() {
            count += count_files_with(&path, text, is_tables_only);
        } else if dir.ends_with("tables") {
            file_decoder::visit_table(&path, &mut |bytes| is_found |= contains(bytes)).unwrap();
        } else if !is_tables_only {
            if path.extension().is_some_and(|extension| extension == "jnl") {
                file_decoder::ensure_journal_is_uncompressed(&path).unwrap();
            }
            // The journal's preallocated space is too large to search in an unoptimised build.
            let bytes = std::fs::read(&path).unwrap();
            is_found = contains(&bytes[..bytes.len().min(8 << 20)]);
        }
        count += usize::from(is_found);
    }
    count
}

#[test]
fn a_rewrite_leaves_a_deleted_record_in_no_file() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("state");
    let store = open(&dir);
    let users = store.shard(shard(0)).unwrap();
    users.commit(batch(&[(b"key-000001-erased", &SECRET.repeat(200))]), b"planted").unwrap();
    // A full write buffer is written to a table in the background, and writes stall until the first ones have been.
    fill(&users, 30_000);
    delete(&users, b"key-000001-erased");
    let expected = shard_state(&users);
    drop((users, store));
    assert!(count_files_with(root.path(), SECRET, true) > 0);
    assert!(count_files_with(root.path(), b"key-000001-erased", true) > 0);

    let store = open(&dir);
    store.rewrite(&|| Ok(())).unwrap();
    assert!(store.remove_replaced_files(false).unwrap());
    drop(store);
    assert_eq!(count_files_with(root.path(), SECRET, false), 0);
    assert_eq!(count_files_with(root.path(), b"-erased", false), 0);
    assert!(shard_state(&open(&dir).shard(shard(0)).unwrap()) == expected);
}

#[test]
fn commits_during_a_rewrite_are_kept() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("state");
    let store = open(&dir);
    let users = store.shard(shard(0)).unwrap();
    let reference = TestBackend::InMemory(Default::default()).open().shard(shard(0)).unwrap();
    fill(&users, 5_000);
    fill(&reference, 5_000);

    // Before each chunk, change records on both sides of the copy's position.
    let round = Cell::new(0);
    let write = || {
        round.set(round.get() + 1);
        for target in [&users, &reference] {
            for number in (round.get()..5_000).step_by(500) {
                target.commit(batch(&[(&key(number), b"changed")]), b"changed").unwrap();
                delete(target, &key(number + 100));
            }
        }
        Ok(())
    };
    store.rewrite(&write).unwrap();
    assert!(round.get() > 5);
    assert!(shard_state(&users) == shard_state(&reference));

    // The replaced files were not removed, as after a crash.
    drop((users, store));
    assert!(shard_state(&open(&dir).shard(shard(0)).unwrap()) == shard_state(&reference));
    assert!(!dir.exists());
}

#[test]
fn an_interrupted_rewrite_changes_nothing() {
    let root = tempfile::tempdir().unwrap();
    let store = open(&root.path().join("state"));
    let users = store.shard(shard(0)).unwrap();
    fill(&users, 5_000);
    let expected = shard_state(&users);

    let chunks = Cell::new(0);
    let check = || if chunks.replace(chunks.get() + 1) < 3 { Ok(()) } else { Err(io::Error::other("stopped")) };
    assert!(store.rewrite(&check).is_err());
    assert_eq!(std::fs::read_dir(root.path()).unwrap().count(), 1);
    assert!(store.failure().is_none());
    assert!(shard_state(&users) == expected);
}

#[test]
fn a_pinned_view_keeps_the_replaced_files_until_it_is_revoked() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("state");
    let store = open(&dir);
    let users = store.shard(shard(0)).unwrap();
    fill(&users, 30_000);
    let pinned = users.view().unwrap().pin();
    delete(&users, &key(7));

    store.rewrite(&|| Ok(())).unwrap();
    assert!(!store.remove_replaced_files(false).unwrap());
    assert!((0..30_000).step_by(7).all(|number| pinned.contains(&key(number)).unwrap()));

    assert!(store.remove_replaced_files(true).unwrap());
    assert!(!dir.exists());
    assert!(pinned.get(&key(7)).unwrap_err().message.contains("purge"));
    assert!(store.failure().is_none(), "a revoked view must not count as corruption");
}

/// Returns the space that the files under `dir` take, without the holes of sparse ones.
fn allocated_bytes(dir: &Path) -> u64 {
    let entries = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    entries
        .map(|path| if path.is_dir() { allocated_bytes(&path) } else { path.metadata().unwrap().blocks() * 512 })
        .sum()
}

#[test]
fn a_burst_calls_for_one_rewrite_once_it_has_ended_and_small_writes_for_none() {
    let root = tempfile::tempdir().unwrap();
    let store = open(&root.path().join("state"));
    let users = store.shard(shard(0)).unwrap();
    let rewrite_at_rest = || {
        assert!(!store.is_rewrite_due().unwrap(), "the burst may still be running");
        users.commit(batch(&[(b"small", b"write")]), b"small").unwrap();
        assert!(store.is_rewrite_due().unwrap());
        store.rewrite(&|| Ok(())).unwrap();
        assert!(store.remove_replaced_files(false).unwrap());
        assert!(!store.is_rewrite_due().unwrap());
    };
    for number in 0..3_000 {
        users.commit(batch(&[(&key(number), &[number as u8; 4_000])]), b"filled").unwrap();
    }
    rewrite_at_rest();
    assert!(allocated_bytes(root.path()) < 4 << 20, "only the compressed tables should remain");

    // These writes are tiny, unlike the records that they make obsolete.
    for number in 0..3_000 {
        delete(&users, &key(number));
    }
    assert!(users.commit_volume().replaced_bytes.abs_diff(12_000_000) < 1_000_000);
    rewrite_at_rest();
    assert_eq!(store.usage().unwrap().deleted_bytes, 0);

    for _ in 0..300 {
        users.commit(batch(&[(b"small", b"write")]), b"small").unwrap();
        assert!(!store.is_rewrite_due().unwrap());
    }
}
