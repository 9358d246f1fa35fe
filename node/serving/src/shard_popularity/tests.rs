//! Tests that updates give the same counts as full scans, and when each is due.

mod long_histories;

use super::*;
use crate::cache::CachePool;
use crate::change_tracker::ChangeTracker;
use docent_feedback::popularity_counts::{decode_segments, encode_segment, period_number, sum_by_item};
use docent_placement::SlotHasher;
use docent_shard::state::view::ScanVisitor;
use docent_shard::{InMemoryView, Transaction, UserShard};
use docent_types::append::AppendPolicy;
use docent_types::command::{EventSelector, UserCommand};
use docent_types::event::Event;
use docent_types::recommendation_store::{Impression, StoredRecommendation};
use docent_types::schema::Schema;
use docent_types::schema::attribute::AttributeType;
use docent_types::user::Consent;
use docent_types::{EventId, ItemId, SLOTS};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

const ALL_SLOTS: SlotRange = SlotRange { first: 0, end: SLOTS };
const HOUR_MS: i64 = 3_600_000;
const START_MS: i64 = 480_000 * HOUR_MS;

fn user(number: u64) -> UserId {
    UserId::new(format!("u{number}")).unwrap()
}

fn item(number: u64) -> ItemId {
    ItemId::new(format!("i{number}")).unwrap()
}

fn event(id: u64, user_id: UserId, item_id: ItemId, event_type: &str, timestamp_ms: i64) -> Event {
    Event::new(EventId::new(format!("e{id}")).unwrap(), user_id, item_id, event_type.into(), timestamp_ms)
}

struct TestShard {
    view: InMemoryView,
    log_index: u64,
    now_ms: i64,
    popularity: ShardPopularity,
    changes: Arc<ChangeTracker>,
    active_users: ActiveUsers,
    schema: Arc<Schema>,
    roles: EventTypeRoles,
    /// The range scans of all counts, in any state.
    scan_count: Arc<Mutex<usize>>,
}

impl TestShard {
    /// Returns a shard that has counted 30 users with 20 likes each.
    fn counted() -> TestShard {
        let changes = Arc::new(ChangeTracker::new(100));
        let mut shard = TestShard {
            view: InMemoryView::default(),
            log_index: 0,
            now_ms: START_MS,
            popularity: Default::default(),
            active_users: ActiveUsers::new(&CachePool::new(64 << 20), ALL_SLOTS, changes.clone()),
            changes,
            schema: Arc::default(),
            roles: EventTypeRoles::default(),
            scan_count: Arc::default(),
        };
        shard.append((0..600).map(|id| event(id, user(id % 30), item(id % 23), "like", START_MS - id as i64 * 60_000)));
        assert_eq!(shard.count(), CountMethod::FullScan);
        shard
    }

    fn hasher() -> SlotHasher {
        SlotHasher::new(&[7; 16])
    }

    fn apply(&mut self, command: UserCommand) {
        self.log_index += 1;
        let mut tx = Transaction::new(&self.view);
        let (_, effects) = UserShard::new(Self::hasher()).apply(&mut tx, self.log_index, command).unwrap();
        let batch = tx.into_batch();
        self.view.commit(batch);
        self.changes.record(self.log_index, []);
        if effects.has_only_added_events {
            for (user_id, block) in &effects.added_events {
                self.active_users.add_events(user_id, block);
            }
            self.popularity.record_added_events(self.log_index, &effects.users_changed);
        } else {
            self.active_users.invalidate(&effects.users_changed);
            self.popularity.record_changes(self.log_index, &effects.users_changed);
        }
        self.popularity.record_changed_lists(self.log_index, &effects.users_with_changed_lists);
    }

    fn append(&mut self, events: impl IntoIterator<Item = Event>) {
        self.apply(UserCommand::append(&Vec::from_iter(events), AppendPolicy::Keep));
    }

    fn like(&mut self, user_id: UserId) {
        self.append([event(1_000 + self.log_index, user_id, item(0), "like", self.now_ms)]);
    }

    fn serve(&mut self, user_id: UserId) {
        let list = StoredRecommendation {
            recommendation_id: format!("r{}", self.log_index),
            timestamp_ms: self.now_ms,
            version: 0,
            scenario: None,
            items: vec![Impression { item_id: item(0), position: 1, probability: None }],
            is_shown: true,
            prediction: None,
            context: Default::default(),
        };
        let recommendations = vec![(user_id, list)];
        self.apply(UserCommand::StoreRecommendations {
            needs_train_consent: false,
            recommendations,
            schema_revision: 1,
        });
    }

    /// Counts the shard by the expected method, and returns the number of showings of item 0.
    fn count_showings(&self, expected: CountMethod) -> i64 {
        assert_eq!(self.count(), expected);
        let bytes = sums(&self.popularity.latest.lock().counts);
        let (_, counts) = decode_segments([&bytes[..]]).unwrap().into_iter().find(|(id, _)| *id == "i0").unwrap();
        let exposure = counts.exposure.unwrap_or_default();
        exposure.days.entries().iter().map(|(_, day)| day.shown).sum()
    }

    fn input(&self) -> CountInput {
        CountInput {
            roles_hash: BuildHasherDefault::<DefaultHasher>::new().hash_one(&self.roles),
            change_index: self.log_index,
            schema_hash: hash_counted_schema(&self.schema),
            products_generation: 0,
            layout: BucketLayout::at(self.now_ms),
        }
    }

    /// Counts the shard, and checks the result against a full scan.
    fn count(&self) -> CountMethod {
        self.popularity.start_tracking_changes();
        self.popularity.adopt_equivalent_roles(self.input(), &self.roles, &self.schema);
        let current = CountBaseline {
            view: Box::new(ScanCountingView { view: self.view.clone(), scan_count: self.scan_count.clone() }),
            applied_index: self.log_index,
            max_sequence: self.log_index,
            taken_at: Duration::ZERO,
        };
        let rules = CountRules {
            roles: &self.roles,
            hasher: Self::hasher(),
            schema: &self.schema,
            layout: self.input().layout,
            products: &CountedProducts::default(),
        };
        let method = self.popularity.count(current, self.input(), &rules, &self.active_users, ALL_SLOTS).unwrap();
        let (scanned, user_count) = rules.count_all(&self.view, ALL_SLOTS).unwrap();
        assert_eq!(self.popularity.latest.lock().user_count, user_count, "at log index {}", self.log_index);
        assert!(sums(&self.popularity.latest.lock().counts) == sums(&scanned), "at log index {}", self.log_index);
        method
    }

    fn reason_without_budget(&self, now_ms: u64) -> Option<CountReason> {
        self.popularity.reason_to_count(self.input(), Duration::from_millis(now_ms), false)
    }
}

/// Returns all chunks for a caller that has the counts `known`, or none at all.
fn chunks_since(counts: &EncodedCounts, known: &[PopularityCountsChunk]) -> Vec<PopularityCountsChunk> {
    let mut digests: BTreeMap<u16, u64> = (0..64).chain([u16::MAX]).map(|virtual_worker| (virtual_worker, 0)).collect();
    digests.extend(known.iter().map(|chunk| (chunk.virtual_worker, chunk.digest)));
    counts.changed_chunks(&digests.into_iter().collect::<Vec<_>>())
}

/// Returns the encoded sums of all items and of the catalog.
fn sums(counts: &EncodedCounts) -> bytes::Bytes {
    let chunks = chunks_since(counts, &[]);
    let segments = chunks.iter().flat_map(|chunk| &chunk.segments).map(Vec::as_slice);
    encode_segment(&sum_by_item(decode_segments(segments).unwrap()))
}

#[test]
fn updates_give_the_counts_of_a_full_scan() {
    let mut shard = TestShard::counted();
    for step in 0..120 {
        shard.now_ms += HOUR_MS / 3;
        let user_id = user(step * 7 % 33);
        let item_id = item(step % 25);
        match step % 6 {
            0 => shard.apply(UserCommand::DeleteUser { user_id, erased_ms: shard.now_ms, max_valid_time_ms: None }),
            1 => shard.apply(UserCommand::DeleteEvents { reason: None, user_id, events: EventSelector::Item(item_id) }),
            2 => shard.append([event(1_000 + step, user_id, item_id, "dislike", shard.now_ms)]),
            _ => shard.append([event(1_000 + step, user_id, item_id, "like", shard.now_ms)]),
        }
        assert_eq!(shard.count(), CountMethod::Update);
    }
}

#[test]
fn changed_users_beyond_their_memory_are_forgotten_and_still_counted() {
    let mut shard = TestShard::counted();
    for (max_bytes, method) in [(BYTES_PER_CHANGED_USER, CountMethod::Update), (0, CountMethod::FullScan)] {
        shard.like(user(0));
        shard.popularity.forget_uncounted_above(max_bytes);
        assert_eq!(shard.popularity.uncounted_bytes(), max_bytes);
        assert_eq!(shard.count(), method);
    }
}

#[test]
fn a_full_scan_follows_whenever_an_update_could_be_wrong_or_slower() {
    let mut shard = TestShard::counted();
    shard.like(user(0));
    shard.popularity.forget_changes(shard.log_index);
    assert_eq!(shard.count(), CountMethod::FullScan, "after a snapshot was installed");
    shard.popularity.release_unused_baseline(false, Duration::ZERO);
    shard.like(user(1));
    assert_eq!(shard.count(), CountMethod::FullScan, "after the leadership was lost");
    shard.now_ms -= 2 * HOUR_MS;
    assert_eq!(shard.count(), CountMethod::FullScan, "after the clock was set back");
    for number in 0..2 * MIN_UPDATED_USERS {
        shard.like(user(number));
    }
    assert_eq!(shard.count(), CountMethod::FullScan, "after most users changed");
}

#[test]
fn a_change_of_the_schema_costs_a_full_scan_only_if_events_mean_something_else() {
    let mut shard = TestShard::counted();
    let schema = Arc::make_mut(&mut shard.schema);
    schema.revision += 1;
    schema.attributes.items.insert("price".to_owned(), AttributeType::Number);
    shard.like(user(0));
    assert_eq!(shard.count(), CountMethod::Update);

    let schema = Arc::make_mut(&mut shard.schema);
    schema.revision += 1;
    schema.types.get_mut("like").unwrap().counts_as_popular = false;
    assert_eq!(shard.count(), CountMethod::FullScan);
}

#[test]
fn a_new_version_costs_a_full_scan_only_if_counted_events_get_another_role() {
    let mut shard = TestShard::counted();
    let roles =
        |recent_likes: &[(&str, u64)]| EventTypeRoles::new(&Schema::default(), &recent_likes.iter().copied().collect());
    shard.roles = roles(&[("like", 600)]);
    shard.roles.has_reported_orders = true;
    assert_eq!(shard.count(), CountMethod::Update, "no counted event reaches a goal or comes from a page");

    shard.append([event(700, user(0), item(22), "view", START_MS)]);
    assert_eq!(shard.count(), CountMethod::Update);
    shard.roles = roles(&[("like", 600), ("view", 600)]);
    assert_eq!(shard.count(), CountMethod::FullScan, "the view now makes a trend");

    shard.serve(user(0));
    assert_eq!(shard.count(), CountMethod::Update);
    shard.roles = roles(&[("like", 600), ("view", 600), ("purchase", 600)]);
    assert_eq!(shard.count(), CountMethod::FullScan, "a like after a click is no longer the goal");

    let mut claim = event(701, user(99), item(0), "view", START_MS);
    claim.origin.browser = Some(Default::default());
    shard.append([claim]);
    assert_eq!(shard.count(), CountMethod::Update);
    shard.roles.has_reported_orders = true;
    assert_eq!(shard.count(), CountMethod::FullScan, "a visitor of pages is now trusted less");
}

#[test]
fn a_baseline_is_released_once_no_update_can_use_it() {
    let mut shard = TestShard::counted();
    for (user_count, is_kept) in [(1, true), (2 * MIN_UPDATED_USERS, false)] {
        for number in 0..user_count {
            shard.like(user(number));
        }
        shard.popularity.release_unused_baseline(true, Duration::ZERO);
        assert_eq!(shard.popularity.latest.lock().baseline.is_some(), is_kept);
    }
    assert_eq!(shard.count(), CountMethod::FullScan);
}

#[test]
fn what_a_wrong_clock_has_dated_counts_only_once_its_time_is_near() {
    let mut shard = TestShard::counted();
    shard.now_ms = START_MS + 100 * HOUR_MS;
    shard.like(user(999));
    shard.serve(user(999));
    for (hours, method, is_counted) in [
        (0, CountMethod::Update, false),
        (75, CountMethod::Update, false),
        (76, CountMethod::FullScan, true),
        (0, CountMethod::FullScan, false),
    ] {
        shard.now_ms = START_MS + hours * HOUR_MS;
        assert_eq!(shard.count(), method, "after {hours} hours");
        let bytes = sums(&shard.popularity.latest.lock().counts);
        let (_, counts) = decode_segments([&bytes[..]]).unwrap().into_iter().find(|(id, _)| *id == "i0").unwrap();
        assert_eq!(counts.buckets.iter().any(|bucket| bucket.start > period_number(START_MS)), is_counted);
        assert!(is_counted || counts.exposure.is_none());
    }
}

#[test]
fn a_caller_receives_only_the_change_to_large_counts() {
    let mut shard = TestShard::counted();
    let minutes_ago = |id: u64| START_MS - id as i64 * 300_000;
    shard.append((0..200).map(|id| event(id, user(100 + id), item(0), "like", minutes_ago(id))));
    shard.count();
    let known = chunks_since(&shard.popularity.latest.lock().counts, &[]);
    shard.like(user(999));
    shard.count();
    let changed = chunks_since(&shard.popularity.latest.lock().counts, &known);
    assert_eq!(changed.len(), 2, "the item's virtual worker and the catalog");
    assert!(changed.iter().all(|chunk| chunk.extends.is_some() && chunk.segments.concat().len() < 30), "{changed:?}");
}

#[test]
fn without_budget_a_shard_is_counted_once_its_writes_have_stopped_or_its_counts_are_overdue() {
    let mut shard = TestShard::counted();
    shard.popularity.record_count_duration(CountMethod::FullScan, Duration::ZERO, Duration::from_secs(2), 1);
    shard.like(user(0));
    assert_eq!(shard.reason_without_budget(1_000), None);
    assert_eq!(shard.reason_without_budget(1_005), None, "two polls between two writes do not show an idle shard");
    assert_eq!(shard.reason_without_budget(9_000), Some(CountReason::Changed));
    shard.like(user(0));
    assert_eq!(shard.reason_without_budget(14_000), None);
    assert_eq!(shard.reason_without_budget(15_000), Some(CountReason::Overdue));
    shard.count();
    assert_eq!(shard.reason_without_budget(60_000), Some(CountReason::OldBaseline));
}

#[test]
fn a_full_scan_waits_during_an_import_but_not_under_the_few_writes_after_it() {
    let mut shard = TestShard::counted();
    shard.popularity.record_count_duration(CountMethod::FullScan, Duration::ZERO, Duration::from_secs(1), 4);
    for number in 0..2 * MIN_UPDATED_USERS {
        shard.like(user(number));
    }
    assert_eq!(shard.reason_without_budget(20_000), None);
    shard.like(user(0));
    assert_eq!(shard.reason_without_budget(35_000), Some(CountReason::Overdue));
}

#[test]
fn exposure_follows_impressions_lists_consent_and_days() {
    let mut shard = TestShard::counted();
    shard.append((0..2).map(|number| event(900, user(number), item(0), "impression", START_MS)));
    assert_eq!(shard.count_showings(CountMethod::Update), 2);

    shard.apply(UserCommand::SetConsent { user_id: user(99), consent: Consent::default(), changed_ms: None });
    shard.count();
    let input = shard.input();
    shard.serve(user(99));
    assert_eq!(shard.popularity.reason_to_count(input, Duration::from_secs(2), false), Some(CountReason::ListsChanged));
    assert_eq!(shard.count_showings(CountMethod::Update), 3, "a user with a list and no events");
    shard.apply(UserCommand::ExpireRecommendations { user_ids: vec![user(99)], before_ms: i64::MAX });
    assert_eq!(shard.count_showings(CountMethod::Update), 2);

    let consent = Consent { train: false, ..Consent::default() };
    shard.apply(UserCommand::SetConsent { user_id: user(0), consent, changed_ms: None });
    assert_eq!(shard.count_showings(CountMethod::Update), 1);

    shard.now_ms += 24 * HOUR_MS;
    assert_eq!(shard.count_showings(CountMethod::FullScan), 1);
    shard.now_ms += 30 * 24 * HOUR_MS;
    assert_eq!(shard.count_showings(CountMethod::FullScan), 0);
    shard.now_ms += 24 * HOUR_MS;
    assert_eq!(shard.count_showings(CountMethod::Update), 0);
}

/// A view that counts its range scans.
struct ScanCountingView {
    view: InMemoryView,
    scan_count: Arc<Mutex<usize>>,
}

impl StateView for ScanCountingView {
    fn get(&self, key: &[u8]) -> Result<Option<bytes::Bytes>> {
        self.view.get(key)
    }

    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: ScanVisitor<'_>) -> Result<()> {
        *self.scan_count.lock() += 1;
        self.view.scan(from, to, visit)
    }
}

#[test]
fn an_update_after_new_events_reads_the_events_and_the_lists_once() {
    let mut shard = TestShard::counted();
    shard.serve(user(0));
    shard.count();
    shard.append([900, 901, 901].map(|id| event(id, user(0), item(0), "impression", START_MS)));
    shard.like(user(0));
    *shard.scan_count.lock() = 0;
    assert_eq!(shard.count(), CountMethod::Update);
    assert_eq!(*shard.scan_count.lock(), 2);
}

#[test]
fn the_goals_of_stores_follow_new_sales_returns_and_the_day() {
    let mut shard = TestShard::counted();
    for (id, event_type, store) in
        [(1_000, "purchase", "north"), (1_001, "purchase", "south"), (1_002, "return", "south")]
    {
        let mut line = event(id, user(1), item(99), event_type, START_MS + id as i64);
        line.context.insert("store_code".to_owned(), store.to_owned());
        shard.append([line]);
        assert_eq!(shard.count(), CountMethod::Update);
        if event_type == "purchase" {
            shard.now_ms += 24 * HOUR_MS;
            assert_eq!(shard.count(), CountMethod::FullScan);
        }
    }
}
