//! Compares a shard that writes blocks with a plain map of events, under random commands.

use crate::support::{ALL_SLOTS, apply_users, hasher, user_id, user_shard};
use docent_placement::impressions::for_each_event_by_id;
use docent_placement::split::halves;
use docent_shard::layout::key;
use docent_shard::lifecycle::digest::compute_digest;
use docent_shard::lifecycle::restore::read_backup_page;
use docent_shard::lifecycle::split::ChildRecordReader;
use docent_shard::reads::export::{export_event_blocks, export_events, export_import};
use docent_shard::state::view::ScanVisitor;
use docent_shard::users::folding::{FoldCursor, find_fold, read_fold_state};
use docent_shard::{InMemoryView, StateView, Transaction, WriteBatch};
use docent_types::append::{AppendPolicy, FoldStep};
use docent_types::backup::RestoreId;
use docent_types::command::{EventSelector, RestoreChunk, RestoreEnd, RestoreOutcome, UserCommand, UserOutcome};
use docent_types::event::{Event, EventOutcome};
use docent_types::event_block::EventBlock;
use docent_types::event_record::EventRecord;
use docent_types::merge::{MergeLink, MergeStep};
use docent_types::retention::{EventRetention, ExpiryPass, ExpiryProgress};
use docent_types::{DAY_MS, EventId, ItemId, Keyspace, Result, UserId};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{ControlFlow, Range};
use std::sync::atomic::{AtomicUsize, Ordering};

/// Enough for a user to have many blocks, and more single events than a scan holds at once.
const ID_COUNT: u32 = 1_500;

#[derive(Clone, Debug)]
enum Step {
    Append {
        user: u8,
        ids: Range<u32>,
        item: u8,
        day: i64,
        import: Option<u32>,
        should_replace: bool,
    },
    /// Finalizes the upgrade, without migrating.
    Finalize,
    /// Runs so many steps of a pass.
    Fold(usize),
    DeleteItem {
        user: u8,
        item: u8,
    },
    Erase {
        user: u8,
    },
    Expire {
        user: u8,
        before_day: i64,
    },
    Undo {
        import: u32,
    },
    Merge {
        visitor: u8,
    },
    Split,
    Restore,
}

fn any_step() -> impl Strategy<Value = Step> {
    let user = || 0u8..4;
    let ids = (0..ID_COUNT, prop_oneof![4 => 1u32..4, 3 => 4u32..300, 1 => Just(ID_COUNT)]);
    let append = (user(), ids, 0u8..3, 1i64..9, proptest::option::of(1u32..4), any::<bool>()).prop_map(
        |(user, (first, count), item, day, import, should_replace)| Step::Append {
            user,
            ids: first..first + count,
            item,
            day,
            import,
            should_replace,
        },
    );
    prop_oneof![
        12 => append,
        3 => Just(Step::Finalize),
        3 => (0usize..3).prop_map(Step::Fold),
        2 => (user(), 0u8..3).prop_map(|(user, item)| Step::DeleteItem { user, item }),
        1 => user().prop_map(|user| Step::Erase { user }),
        2 => (user(), 1i64..9).prop_map(|(user, before_day)| Step::Expire { user, before_day }),
        2 => (1u32..4).prop_map(|import| Step::Undo { import }),
        1 => (1u8..4).prop_map(|visitor| Step::Merge { visitor }),
        1 => Just(Step::Split),
        1 => Just(Step::Restore),
    ]
}

/// Returns an event whose id has the form of a pseudonym, and no relation to the order of the numbers.
fn event(user: u8, number: u32, item: u8, day: i64) -> Event {
    let event_id = EventId::new(format!("~{:08x}", (number % ID_COUNT).wrapping_mul(0x9e37_79b1))).unwrap();
    Event::new(event_id, user_id(user), ItemId::new(format!("i{item}")).unwrap(), "view".into(), day * DAY_MS)
}

#[derive(Default)]
struct Harness {
    state: InMemoryView,
    log_index: u64,
    is_finalized: bool,
    events: BTreeMap<UserId, BTreeMap<EventId, Event>>,
    /// Erased users and aliases, who take no more events.
    closed: BTreeSet<UserId>,
}

impl Harness {
    fn apply(&mut self, command: UserCommand) -> UserOutcome {
        self.log_index += 1;
        apply_users(&mut self.state, self.log_index, &[command], 1).remove(0).outcome
    }

    fn append(&mut self, events: &[Event], policy: AppendPolicy) {
        let command = if self.is_finalized {
            UserCommand::append(events, policy)
        } else {
            docent_types::legacy::append_command(events, policy)
        };
        let expected = Vec::from_iter(events.iter().map(|event| self.expect_append(event, policy)));
        assert_eq!(self.apply(command), UserOutcome::Events(expected));
    }

    fn expect_append(&mut self, event: &Event, policy: AppendPolicy) -> EventOutcome {
        let events = self.events.entry(event.user_id.clone()).or_default();
        let Some(stored) = events.get_mut(&event.event_id) else {
            let mut stored = event.clone();
            // A command of format 35 lists the import of every event among the later ones.
            event.import.filter(|_| !self.is_finalized).inspect(|import| stored.origin.later_imports.add(*import));
            events.insert(event.event_id.clone(), stored);
            return EventOutcome::Accepted;
        };
        if let Some((_, import)) = stored.import.zip(event.import).filter(|(first, import)| first != import) {
            stored.origin.later_imports.add(import);
        }
        if policy == AppendPolicy::Keep
            || (&stored.item_id, stored.timestamp_ms) == (&event.item_id, event.timestamp_ms)
        {
            return EventOutcome::Duplicate;
        }
        *stored = Event { import: stored.import, origin: stored.origin, ..event.clone() };
        EventOutcome::Accepted
    }

    fn fold(&mut self, step_count: usize) {
        self.is_finalized = true;
        self.apply(UserCommand::FoldEvents(FoldStep::Begin));
        let mut cursor = FoldCursor::at_slot(0);
        for _ in 0..step_count {
            let (step, next) = find_fold(&self.state, ALL_SLOTS, &cursor).unwrap();
            assert!(matches!(self.apply(UserCommand::FoldEvents(step)), UserOutcome::Folded { is_complete: true, .. }));
            let Some(next) = next else { return };
            cursor = next;
        }
    }

    fn retain(&mut self, user_id: &UserId, mut is_kept: impl FnMut(&Event) -> bool) -> UserOutcome {
        let events = self.events.entry(user_id.clone()).or_default();
        let count = events.len();
        events.retain(|_, event| is_kept(event));
        UserOutcome::Deleted((count - events.len()) as u64)
    }

    fn expire(&mut self, user_id: UserId, before_day: i64) {
        let retention = EventRetention { default_days: Some(1), ..EventRetention::default() };
        let started_ms = before_day * DAY_MS + DAY_MS / 2;
        let ids = Vec::from_iter(self.events.get(&user_id).into_iter().flat_map(BTreeMap::keys).cloned());
        let expected = self.retain(&user_id, |event| !retention.is_expired("view", event.timestamp_ms, started_ms));
        let pass = ExpiryPass { retention, started_ms, schema_revision: 1, purge: 1, automatic: None };
        let progress = ExpiryProgress { pass, next_slot: 0, finished_purge: 0 };
        let command = UserCommand::ExpireEvents { events: vec![(user_id, ids)], progress, empty_users: Vec::new() };
        assert_eq!(self.apply(command), expected);
    }

    fn undo(&mut self, import: u32) {
        let mut found: BTreeMap<UserId, Vec<EventId>> = BTreeMap::new();
        let mut cursor = None;
        loop {
            let page = export_import(&self.state, ALL_SLOTS, import, cursor.as_ref(), 20_000).unwrap();
            for stored in page.events {
                found.entry(stored.event.user_id).or_default().push(stored.event.event_id);
            }
            cursor = page.next;
            if cursor.is_none() {
                break;
            }
        }
        self.apply(UserCommand::UndoEvents { events: Vec::from_iter(found) });
        for user in 0..4 {
            self.retain(&user_id(user), |event| event.imports().all(|other| other != import));
        }
    }

    fn merge(&mut self, visitor: UserId) {
        let link = MergeLink { visitor: visitor.clone(), account: user_id(0), merge_id: self.log_index };
        let merge = |step| UserCommand::Merge { link: link.clone(), step };
        self.apply(merge(MergeStep::Freeze));
        let profile = user_shard().user(&self.state, &visitor).unwrap().map(Box::new);
        self.apply(merge(MergeStep::AcceptVisitor { profile, enrollments: Vec::new(), backdates_enrollments: true }));
        let mut after = None;
        loop {
            let (events, next) =
                user_shard().events_after(&self.state, &visitor, after.as_ref(), (200, 1 << 20)).unwrap();
            self.apply(merge(MergeStep::CopyEvents { after, events, next: next.clone() }));
            after = next;
            if after.is_none() {
                break;
            }
        }
        self.apply(merge(MergeStep::Commit));
        for (id, event) in self.events.remove(&visitor).unwrap_or_default() {
            self.events.entry(user_id(0)).or_default().entry(id).or_insert(Event { user_id: user_id(0), ..event });
        }
        self.closed.insert(visitor);
    }

    /// Continues with what the two children get together.
    fn split(&mut self) {
        let mut batch = WriteBatch::default();
        for slots in halves(ALL_SLOTS).unwrap() {
            let mut reader = ChildRecordReader::new(Keyspace::Users, hasher(), ALL_SLOTS, slots);
            while !reader.is_finished() {
                for (key, value) in reader.read_page(&self.state, 5_000).unwrap().writes {
                    value.into_iter().for_each(|value| batch.put(key.clone(), value.into()));
                }
            }
        }
        self.state = InMemoryView::default();
        self.state.commit(batch);
    }

    /// Continues with a shard that is restored from a backup of this one.
    fn restore(&mut self) {
        let source = std::mem::take(&mut self.state);
        if self.is_finalized {
            self.fold(1);
        }
        let backup = RestoreId::default();
        let mut pages = vec![Vec::new()];
        let mut after = None;
        loop {
            let page = read_backup_page(&source, after.as_deref(), 9_000, &mut |_, _| Ok(())).unwrap();
            pages.push(page.records);
            after = page.last_key;
            if after.is_none() {
                break;
            }
        }
        let chunk_count = pages.len() as u64;
        for (chunk_number, records) in (0..).zip(pages) {
            self.apply(UserCommand::Restore(RestoreChunk { backup, chunk_number, records, unfiltered: None }));
        }
        let digest = compute_digest(&source, &|| false).unwrap().unwrap();
        let end = RestoreEnd {
            backup,
            chunk_count,
            max_sequence: 0,
            record_count: digest.record_count,
            content_digest: digest.content,
        };
        assert_eq!(self.apply(UserCommand::RestoreDone(end)), UserOutcome::Restore(RestoreOutcome::Complete));
        assert_eq!(compute_digest(&self.state, &|| false).unwrap().unwrap().content, digest.content);
    }

    fn run(&mut self, step: Step) {
        match step {
            Step::Append { user, .. }
            | Step::DeleteItem { user, .. }
            | Step::Erase { user }
            | Step::Merge { visitor: user }
                if self.closed.contains(&user_id(user)) => {}
            Step::Merge { .. } if self.closed.contains(&user_id(0)) => {}
            Step::Append { user, ids, item, day, import, should_replace } => {
                let events = Vec::from_iter(ids.map(|number| Event { import, ..event(user, number, item, day) }));
                self.append(&events, if should_replace { AppendPolicy::Replace } else { AppendPolicy::Keep });
            }
            Step::Finalize => self.is_finalized = true,
            Step::Fold(step_count) => self.fold(step_count),
            Step::DeleteItem { user, item } => {
                let item_id = event(user, 0, item, 0).item_id;
                let expected = self.retain(&user_id(user), |event| event.item_id != item_id);
                let events = EventSelector::Item(item_id);
                assert_eq!(
                    self.apply(UserCommand::DeleteEvents { user_id: user_id(user), events, reason: None }),
                    expected
                );
            }
            Step::Erase { user } => {
                let user_id = user_id(user);
                self.apply(UserCommand::DeleteUser { user_id: user_id.clone(), erased_ms: 0, max_valid_time_ms: None });
                self.events.remove(&user_id);
                self.closed.insert(user_id);
            }
            Step::Expire { user, before_day } => self.expire(user_id(user), before_day),
            Step::Undo { import } => self.undo(import),
            Step::Merge { visitor } => self.merge(user_id(visitor)),
            Step::Split => self.split(),
            Step::Restore => self.restore(),
        }
    }

    fn export_blocks(&self) -> BTreeMap<UserId, Vec<Event>> {
        let mut exported: BTreeMap<UserId, Vec<Event>> = BTreeMap::new();
        let mut cursor = None;
        loop {
            let page = export_event_blocks(&self.state, ALL_SLOTS, cursor.as_ref(), 3_000).unwrap();
            for (user_id, block) in page.blocks {
                let events = exported.entry(user_id.clone()).or_default();
                for record in EventBlock::decode(&block.0).unwrap().events() {
                    let add = |event: &EventRecord<'_>| event.to_event(user_id.clone()).map(|event| events.push(event));
                    for_each_event_by_id(&record.unwrap(), add).unwrap();
                }
            }
            cursor = page.next;
            if cursor.is_none() {
                return exported;
            }
        }
    }

    fn check(&self) {
        let shard = user_shard();
        let mut exported: BTreeMap<UserId, Vec<Event>> = BTreeMap::new();
        let mut cursor = None;
        loop {
            let page = export_events(&self.state, ALL_SLOTS, cursor.as_ref(), 40_000).unwrap();
            page.events
                .into_iter()
                .for_each(|row| exported.entry(row.event.user_id.clone()).or_default().push(row.event));
            cursor = page.next;
            if cursor.is_none() {
                break;
            }
        }
        assert_eq!(self.export_blocks(), exported);
        for user_id in (0..4).map(user_id) {
            let expected = self.events.get(&user_id).cloned().unwrap_or_default();
            assert!(exported.remove(&user_id).unwrap_or_default().iter().eq(expected.values()), "{user_id:?}");
            let events = shard.events(&user_id);
            assert_eq!(events.count(&self.state).unwrap(), expected.len() as u64);
            assert_eq!(
                events.is_empty(&self.state).unwrap(),
                expected.is_empty(),
                "no block outlasts its user's events"
            );
            for id in (0..ID_COUNT).step_by(97).map(|number| event(0, number, 0, 0).event_id) {
                assert_eq!(events.contains(&self.state, id.as_str()).unwrap(), expected.contains_key(&id));
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 40, rng_seed: RngSeed::Fixed(119), ..ProptestConfig::default() })]

    #[test]
    fn blocks_hold_the_same_events_as_a_map(steps in proptest::collection::vec(any_step(), 1..25)) {
        let mut harness = Harness::default();
        for step in steps {
            harness.run(step);
            harness.check();
        }
        let digest = compute_digest(&harness.state, &|| false).unwrap().unwrap();
        harness.fold(usize::MAX);
        harness.check();
        prop_assert_eq!(compute_digest(&harness.state, &|| false).unwrap().unwrap().content, digest.content);
        prop_assert!(read_fold_state(&harness.state).unwrap().unwrap().is_migrated);
        let (step, _) = find_fold(&harness.state, ALL_SLOTS, &FoldCursor::at_slot(0)).unwrap();
        let is_folded = matches!(step, FoldStep::Fold { user_ids, .. } if user_ids.is_empty());
        prop_assert!(is_folded);
    }
}

/// Counts the bytes that are read.
struct CountingView<'a>(&'a InMemoryView, AtomicUsize);

impl StateView for CountingView<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<bytes::Bytes>> {
        Ok(self.0.get(key)?.inspect(|value| _ = self.1.fetch_add(value.len(), Ordering::Relaxed)))
    }

    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: ScanVisitor<'_>) -> Result<()> {
        self.0.scan(from, to, &mut |key, value| {
            self.1.fetch_add(value.len(), Ordering::Relaxed);
            visit(key, value)
        })
    }
}

#[test]
fn a_write_by_id_reads_and_writes_only_a_few_blocks_of_a_long_history() {
    let long_event = |number: u32| {
        let event_id = EventId::new(format!("~{:08x}", number.wrapping_mul(0x9e37_79b1))).unwrap();
        Event { event_id, ..event(0, 0, 0, 1) }
    };
    let mut harness = Harness::default();
    for first in (0..50_000).step_by(10_000) {
        harness
            .apply(UserCommand::append(&Vec::from_iter((first..first + 10_000).map(long_event)), AppendPolicy::Keep));
    }
    harness.fold(usize::MAX);
    let mut stored_bytes = 0;
    let (from, to) = key::slot_bounds(Keyspace::Users, ALL_SLOTS);
    let mut add_bytes = |key: &[u8], value: &[u8]| {
        stored_bytes += key.len() + value.len();
        Ok(ControlFlow::Continue(()))
    };
    harness.state.scan(&from, Some(&to), &mut add_bytes).unwrap();
    assert!(stored_bytes < 50_000 * 12, "{stored_bytes} bytes");

    let outcome = |outcome| UserOutcome::Events(vec![outcome]);
    let corrected = Event { value: Some(2.0), ..long_event(7) };
    let events = EventSelector::Ids(vec![long_event(8).event_id]);
    for (command, expected) in [
        (UserCommand::append(&[long_event(6)], AppendPolicy::Keep), outcome(EventOutcome::Duplicate)),
        (UserCommand::append(&[long_event(60_000)], AppendPolicy::Keep), outcome(EventOutcome::Accepted)),
        (UserCommand::append(&[corrected], AppendPolicy::Replace), outcome(EventOutcome::Accepted)),
        (UserCommand::DeleteEvents { user_id: user_id(0), events, reason: None }, UserOutcome::Deleted(1)),
    ] {
        let view = CountingView(&harness.state, AtomicUsize::new(0));
        let mut tx = Transaction::new(&view);
        assert_eq!(user_shard().apply(&mut tx, 1_000, command).unwrap().0, expected);
        assert!(view.1.load(Ordering::Relaxed) + tx.batch().size_bytes() < 10_000, "{expected:?}");
    }
}
