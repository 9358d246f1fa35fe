//! Test helpers: a store in a temporary directory, and a sample log to apply to a shard.

use bytes::Bytes;
use docent_placement::SlotHasher;
use docent_runtime::disk::MemDisk;
use docent_shard::state::conformance::contents;
use docent_shard::{Transaction, UserShard, WriteBatch};
use docent_store::{ShardStore, StateStore, StoreOptions};
use docent_types::append::AppendPolicy;
use docent_types::command::UserCommand;
use docent_types::event::Event;
use docent_types::user::Consent;
use docent_types::{EventId, ItemId, Keyspace, ShardId, UserId};
use std::path::Path;
use std::sync::Arc;

pub(crate) fn shard(index: u16) -> ShardId {
    ShardId::in_default_collection(Keyspace::Users, index)
}

/// A store's backend: fjall on real files, or the in-memory fake on a simulated disk.
pub(crate) enum TestBackend {
    Fjall(tempfile::TempDir),
    InMemory(MemDisk),
}

impl TestBackend {
    /// Returns one backend of each kind, so that a test can run on both.
    pub(crate) fn all() -> [TestBackend; 2] {
        [TestBackend::Fjall(tempfile::tempdir().unwrap()), TestBackend::InMemory(MemDisk::default())]
    }

    /// Opens the store. It can be reopened once all handles to it have been dropped.
    pub(crate) fn open(&self) -> StateStore {
        match self {
            TestBackend::Fjall(dir) => open(dir.path()),
            TestBackend::InMemory(disk) => StateStore::open_in_memory(Arc::new(disk.clone()), "/data/state").unwrap(),
        }
    }
}

pub(crate) fn open(dir: &Path) -> StateStore {
    let options = StoreOptions { cache_bytes: 1 << 20, memtable_bytes: 1 << 20, ..StoreOptions::default() };
    StateStore::open(dir, &options).unwrap()
}

/// Returns the shard's applied mark and all its records, for comparing replicas.
pub(crate) fn shard_state(shard: &ShardStore) -> (Option<Bytes>, Vec<(Vec<u8>, Bytes)>) {
    let view = shard.view().unwrap();
    (view.applied().unwrap(), contents(&view))
}

pub(crate) fn batch(records: &[(&[u8], &[u8])]) -> WriteBatch {
    let mut batch = WriteBatch::default();
    for (key, value) in records.iter() {
        batch.put(key.to_vec(), Bytes::copy_from_slice(value));
    }
    batch
}

/// A log of appends, opt-outs and erasures.
pub(crate) fn sample_log(commands: u64) -> Vec<UserCommand> {
    let user_id = |i: u64| UserId::new(format!("u{}", i % 7)).unwrap();
    let event = |i: u64, j: u64| {
        let event_id = EventId::new(format!("e{}", (i * 31 + j * 7) % 300)).unwrap();
        let item_id = ItemId::new(format!("i{}", (i * j) % 40)).unwrap();
        Event::new(event_id, user_id(i + j), item_id, "view".into(), i as i64)
    };
    let command = |i: u64| match i % 9 {
        7 => UserCommand::DeleteUser { user_id: user_id(i), erased_ms: i as i64, max_valid_time_ms: None },
        8 => {
            let consent = Consent { collect: i.is_multiple_of(2), ..Consent::default() };
            UserCommand::SetConsent { user_id: user_id(i), consent, changed_ms: None }
        }
        _ => UserCommand::append(&Vec::from_iter((0..20).map(|j| event(i, j))), AppendPolicy::Keep),
    };
    (1..=commands).map(command).collect()
}

/// Applies `log[from..to]` with `commands_per_commit` commands in each commit. The mark is the log index.
pub(crate) fn apply(shard: &ShardStore, log: &[UserCommand], from: usize, to: usize, commands_per_commit: usize) {
    let machine = UserShard::new(SlotHasher::new(&[1; 16]));
    let mut index = from as u64;
    for commands in log[from..to].chunks(commands_per_commit) {
        let view = shard.view().unwrap();
        let mut tx = Transaction::new(&view);
        for command in commands {
            index += 1;
            machine.apply(&mut tx, index, command.clone()).unwrap();
        }
        shard.commit(tx.into_batch(), &index.to_be_bytes()).unwrap();
    }
}
