//! Tests that a restore which applies a later erasure list brings back no erased user and undoes no opt-out.

use crate::support::{apply_users, event, item_id, user_id, user_shard};
use docent_shard::lifecycle::digest::compute_digest;
use docent_shard::lifecycle::restore::read_backup_page;
use docent_shard::users::erasure_list::FilteredChunk;
use docent_shard::{InMemoryView, ShardDigest};
use docent_types::backup::{BackupRecords, ErasureListEntry, RestoreId, restore_id};
use docent_types::command::{RestoreEnd, RestoreOutcome, UserCommand, UserOutcome};
use docent_types::merge::{MergeLink, MergeStep};
use docent_types::user::{Consent, User};
use docent_types::user_vector::UserVectorRow;
use docent_types::{SLOTS, Slot};

const RESTORE: RestoreId = [1; 16];
const NO_TRAINING: Consent = Consent { collect: true, recommend: true, train: false };

/// A user shard and the index of its last command.
#[derive(Clone, Default)]
struct TestShard {
    state: InMemoryView,
    index: u64,
}

impl TestShard {
    fn apply(&mut self, command: UserCommand) -> UserOutcome {
        self.index += 1;
        apply_users(&mut self.state, self.index, &[command], 1).remove(0).outcome
    }

    /// Gives a user two events whose item is `item`.
    fn add_events(&mut self, user: u8, item: u8, timestamp_ms: i64) {
        let events = [2 * item, 2 * item + 1].map(|id| event(user, id, item, 0, None, timestamp_ms)).to_vec();
        self.apply(UserCommand::Append { events, received_ms: timestamp_ms });
    }

    fn erase(&mut self, user: u8, erased_ms: i64) {
        self.apply(UserCommand::DeleteUser { user_id: user_id(user), erased_ms, max_valid_time_ms: None });
    }

    fn set_consent(&mut self, user: u8, consent: Consent) {
        self.apply(UserCommand::SetConsent { user_id: user_id(user), consent, changed_ms: None });
    }

    fn merge(&mut self, visitor: u8, account: u8) {
        let link = MergeLink { visitor: user_id(visitor), account: user_id(account), merge_id: 1 };
        for step in [
            MergeStep::Freeze,
            MergeStep::AcceptVisitor {
                profile: self.user(visitor).map(Box::new),
                enrollments: Vec::new(),
                backdates_enrollments: true,
            },
            MergeStep::Commit,
        ] {
            assert_eq!(self.apply(UserCommand::Merge { link: link.clone(), step }), UserOutcome::Done);
        }
    }

    fn user(&self, user: u8) -> Option<User> {
        user_shard().user(&self.state, &user_id(user)).unwrap()
    }

    fn digest(&self) -> ShardDigest {
        compute_digest(&self.state, &|| false).unwrap().unwrap()
    }

    fn erasure_list(&self) -> Vec<ErasureListEntry> {
        let erasures = (0..SLOTS).flat_map(|slot| user_shard().erasure_list(&self.state, Slot(slot)).unwrap());
        erasures.chain(self.listed_blocks()).collect()
    }

    fn listed_blocks(&self) -> Vec<ErasureListEntry> {
        (0..SLOTS).flat_map(|slot| user_shard().list_blocks(&self.state, Slot(slot)).unwrap()).collect()
    }

    fn set_blocks(&mut self, user: u8, items: &[u8]) {
        let blocks = items.iter().copied().map(item_id).collect();
        self.apply(UserCommand::SetBlocks { user_id: user_id(user), blocks });
    }

    /// Filters and applies a page as a leader does, and appends the proposed records to `log`.
    fn restore_page(
        &mut self,
        restore: RestoreId,
        number: u64,
        page: &BackupRecords,
        log: &mut Vec<u8>,
    ) -> RestoreOutcome {
        match user_shard().filter_restore_chunk(&self.state, restore, number, page).unwrap() {
            FilteredChunk::Respond(outcome) => outcome,
            FilteredChunk::Propose(chunk) => {
                log.extend(&chunk.records);
                let UserOutcome::Restore(outcome) = self.apply(UserCommand::Restore(chunk)) else { panic!() };
                outcome
            }
        }
    }
}

/// Restores `backup`, one record per page, with the erasure list of `later`. Returns the shard and the proposed records.
fn restore(backup: &TestShard, later: &TestShard) -> (TestShard, Vec<u8>) {
    restore_with_entries(backup, later.erasure_list())
}

fn restore_with_entries(backup: &TestShard, entries: Vec<ErasureListEntry>) -> (TestShard, Vec<u8>) {
    let mut restored = TestShard::default();
    let mut log = Vec::new();
    restored.restore_page(RESTORE, 0, &BackupRecords::default(), &mut log);
    restored.apply(UserCommand::RestoreErasureList { restore: RESTORE, entries });

    let mut chunk_count = 1;
    let mut after = None;
    while chunk_count == 1 || after.is_some() {
        let page = read_backup_page(&backup.state, after.as_deref(), 1, &mut |_, _| Ok(())).unwrap();
        let erasure_times = user_shard().erasure_times(&backup.state, &page.records).unwrap();
        let records = BackupRecords { records: page.records, erasure_times };
        for _attempt in 0..2 {
            let outcome = restored.restore_page(RESTORE, chunk_count, &records, &mut log);
            assert_eq!(outcome, RestoreOutcome::NextChunk(chunk_count + 1));
        }
        chunk_count += 1;
        after = page.last_key;
    }
    let ShardDigest { record_count, content: content_digest, .. } = backup.digest();
    let end = RestoreEnd { backup: RESTORE, chunk_count, max_sequence: backup.index, record_count, content_digest };
    assert_eq!(restored.apply(UserCommand::RestoreDone(end)), UserOutcome::Restore(RestoreOutcome::Complete));
    (restored, log)
}

fn has_item(log: &[u8], item: u8) -> bool {
    log.windows(3).any(|window| window == [2, b'i', b'0' + item])
}

#[test]
fn later_blocks_are_added_under_every_id_unless_their_user_was_erased_after_them() {
    let mut backup = TestShard::default();
    for user in 0..5 {
        backup.add_events(user, user, 10);
    }
    backup.set_blocks(0, &[1]);
    backup.merge(1, 0);
    assert_eq!(restore(&backup, &backup).0.digest().content, backup.digest().content);

    let mut original = backup.clone();
    original.set_blocks(0, &[2]);
    original.merge(2, 0);
    for user in [3, 4] {
        original.set_blocks(user, &[3]);
    }
    let mut replacement = original.clone();
    replacement.erase(3, 20);
    replacement.erase(4, 20);
    replacement.set_blocks(4, &[4]);

    let (restored, _) = restore_with_entries(&backup, [replacement.erasure_list(), original.listed_blocks()].concat());
    let expected: [&[u8]; 5] = [&[1, 2], &[], &[2], &[], &[4]];
    for (user, items) in (0..).zip(expected) {
        let blocks = user_shard().blocks(&restored.state, &user_id(user)).unwrap();
        assert_eq!(blocks, Vec::from_iter(items.iter().copied().map(item_id)), "user {user}");
    }
    assert_eq!(restored.user(3), None);
}

#[test]
fn the_blocks_of_a_user_whom_the_backup_lacks_are_restored_for_that_user_alone() {
    let mut backup = TestShard::default();
    backup.add_events(0, 0, 10);
    let mut later = backup.clone();
    later.set_blocks(1, &[3]);

    let (restored, _) = restore(&backup, &later);
    let blocks = [0, 1].map(|user| user_shard().blocks(&restored.state, &user_id(user)).unwrap());
    assert_eq!(blocks, [vec![], vec![item_id(3)]]);
}

#[test]
fn a_user_is_dropped_exactly_if_erased_after_the_backup() {
    let mut backup = TestShard::default();
    // Users 1 and 2 have come back after an erasure.
    backup.erase(1, 5);
    backup.erase(2, 5);
    for user in 0..4 {
        backup.add_events(user, user, 10);
    }
    let mut later = backup.clone();
    later.erase(0, 20);
    // This clock is behind the one of the first erasure.
    later.erase(2, 1);
    later.add_events(2, 7, 30);

    let (mut restored, log) = restore(&backup, &later);
    assert_eq!([0, 1, 2, 3].map(|user| restored.user(user).map(|user| user.events)), [None, Some(2), None, Some(2)]);
    assert_eq!([0, 1, 2, 3].map(|item| has_item(&log, item)), [false, true, false, true]);
    restored.add_events(0, 0, 10);
    assert_eq!(restored.user(0), None, "the erased events were accepted again");
    assert_eq!(restored.erasure_list(), later.erasure_list());
}

#[test]
fn opt_outs_of_the_backup_and_of_the_list_both_hold_under_every_id() {
    let mut backup = TestShard::default();
    backup.set_consent(0, NO_TRAINING);
    backup.add_events(1, 1, 10);
    let mut later = backup.clone();
    later.set_consent(0, Consent::default());
    // User 2 is not in the backup, in which their visitor id 1 is still a separate user.
    later.merge(1, 2);
    later.set_consent(2, NO_TRAINING);

    let (restored, _) = restore(&backup, &later);
    assert_eq!([0, 1, 2].map(|user| restored.user(user).unwrap().consent), [NO_TRAINING; 3]);
    assert_eq!(restored.user(1).unwrap().events, 2);
}

#[test]
fn the_list_of_the_same_moment_changes_nothing() {
    let mut backup = TestShard::default();
    backup.set_consent(0, NO_TRAINING);
    backup.add_events(1, 1, 10);
    backup.merge(1, 0);
    backup.erase(2, 5);
    backup.set_consent(2, NO_TRAINING);
    backup.erase(3, 5);
    assert_eq!(restore(&backup, &backup).0.digest().content, backup.digest().content);
}

#[test]
fn a_stored_list_can_be_followed_by_a_newer_one_but_not_by_another_backup() {
    let mut shard = TestShard::default();
    let begin = |shard: &mut TestShard, id| shard.restore_page(id, 0, &BackupRecords::default(), &mut Vec::new());
    begin(&mut shard, restore_id(1, 1));
    shard.apply(UserCommand::RestoreErasureList { restore: restore_id(1, 1), entries: Vec::new() });
    assert_eq!(begin(&mut shard, restore_id(1, 2)), RestoreOutcome::NextChunk(1));
    assert_eq!(begin(&mut shard, restore_id(2, 2)), RestoreOutcome::OtherBackup);
}

#[test]
fn a_merge_deletes_the_visitors_vector_and_keeps_the_accounts() {
    let mut shard = TestShard::default();
    let rows = [0, 1].map(|user| UserVectorRow { user_id: user_id(user), vector: [0.5].into() });
    shard.apply(UserCommand::PutVectors { vector_set: 7, rows: rows.into() });
    shard.merge(0, 1);
    let stored = [0, 1].map(|user| user_shard().export_user(&shard.state, &user_id(user), None).unwrap());
    assert_eq!(stored.map(|page| page.records.vectors.len()), [0, 1]);
}
