//! Tests that an active user's state gives the lists, counts and results of a full scan, and that it stays small.

use super::*;
use docent_feedback::activity::UserActivity;
use docent_feedback::history::read_history;
use docent_feedback::history_items::history_items;
use docent_feedback::results::{ResultCounter, ResultTable};
use docent_feedback::{EventInterpretation, UserHistoryView};
use docent_placement::OriginTag;
use docent_placement::hash::fingerprint;
use docent_types::history_items::HistorySelector;
use docent_types::merge::{MergeLink, MergeStep};
use docent_types::results::OriginId;
use proptest::prelude::*;

/// Something that happens to user 0.
#[derive(Clone, Debug)]
enum HistoryStep {
    /// Events of one type, of which the newest is this many hours late.
    Append {
        event_type: &'static str,
        count: u64,
        late_hours: i64,
    },
    Rate(u8),
    DeleteItem(u64),
    Merge,
    Erase,
    SwapViewsAndImpressions,
}

fn any_step() -> impl Strategy<Value = HistoryStep> {
    let appends = |types: &'static [&'static str], max_count: u64| {
        (prop::sample::select(types), 1..max_count, 0..50_i64)
            .prop_map(|(event_type, count, late_hours)| HistoryStep::Append { event_type, count, late_hours })
    };
    prop_oneof![
        12 => appends(&["view", "impression"], 900),
        12 => appends(&["click", "purchase", "return", "cancel", "dislike", "like"], 40),
        2 => (1..6_u8).prop_map(HistoryStep::Rate),
        1 => (0..50_u64).prop_map(HistoryStep::DeleteItem),
        1 => Just(HistoryStep::Merge),
        1 => Just(HistoryStep::Erase),
        1 => Just(HistoryStep::SwapViewsAndImpressions),
    ]
}

impl TestShard {
    /// Returns a shard in which user 0 has more views and impressions than count.
    fn with_regular_visitor() -> TestShard {
        let mut shard = TestShard::counted();
        for event_type in ["click", "view", "impression", "view", "impression", "view"] {
            shard.append(shard.generate(event_type, 800, 0));
            shard.now_ms += HOUR_MS;
        }
        shard.count();
        shard
    }

    /// Returns events of user 0. Each ten share a time and, unless they are views, a list.
    fn generate(&self, event_type: &str, count: u64, late_hours: i64) -> Vec<Event> {
        let mut events = Vec::new();
        for number in 0..count {
            let id = self.log_index * 10_000 + number;
            let timestamp_ms = self.now_ms - late_hours * HOUR_MS - (number / 10) as i64;
            // Items with low numbers are frequent, and others occur only once.
            let item_id = item(fingerprint(&id.to_string()) % (1 + number));
            let list_id = OriginTag::append(&Self::hasher(), &format!("{:036}", number / 10), OriginId(16));
            let recommendation_id = (event_type != "view").then(|| list_id.as_str().into());
            let value = Some((1 + number % 3) as f32);
            events.push(Event { recommendation_id, value, ..event(id, user(0), item_id, event_type, timestamp_ms) });
        }
        events
    }

    fn take_step(&mut self, step: &HistoryStep) {
        self.now_ms += 1_000;
        match *step {
            HistoryStep::Append { event_type, count, late_hours } => {
                self.append(self.generate(event_type, count, late_hours))
            }
            HistoryStep::Rate(stars) => {
                let rating = Event { value: Some(stars.into()), ..event(999, user(0), item(1), "rating", self.now_ms) };
                self.apply(UserCommand::append(&[rating], AppendPolicy::Replace));
            }
            HistoryStep::DeleteItem(number) => self.apply(UserCommand::DeleteEvents {
                reason: None,
                user_id: user(0),
                events: EventSelector::Item(item(number)),
            }),
            HistoryStep::Merge => self.merge_visitor(),
            HistoryStep::Erase => self.apply(UserCommand::DeleteUser {
                user_id: user(0),
                erased_ms: self.now_ms,
                max_valid_time_ms: None,
            }),
            HistoryStep::SwapViewsAndImpressions => {
                let schema = Arc::make_mut(&mut self.schema);
                let view = schema.types["view"].clone();
                let impression = schema.types.insert("impression".to_owned(), view).unwrap();
                schema.types.insert("view".to_owned(), impression);
                schema.revision += 1;
            }
        }
    }

    /// Applies the account's side of a merge.
    fn merge_visitor(&mut self) {
        let link = MergeLink { visitor: user(1), account: user(0), merge_id: self.log_index };
        let profile = UserShard::new(Self::hasher()).user(&self.view, &link.visitor).unwrap();
        let accept = MergeStep::AcceptVisitor {
            profile: profile.map(Box::new),
            enrollments: Vec::new(),
            backdates_enrollments: true,
        };
        let copy = MergeStep::CopyEvents { after: None, events: self.generate("click", 20, 0), next: None };
        for step in [accept, copy] {
            self.apply(UserCommand::Merge { link: link.clone(), step });
        }
    }

    fn positioned_view(&self) -> PositionedView<'_> {
        PositionedView { view: &self.view, applied_index: self.log_index, max_sequence: self.log_index }
    }

    /// Returns the activity of user 0 as a query gets it.
    fn served_activity(&self) -> Arc<UserActivity> {
        let state = self.active_users.register(&UserShard::new(Self::hasher()), &user(0), &self.schema);
        let current = self.active_users.current_activity(&state).unwrap();
        current.or_else(|| self.active_users.load(&state, self.positioned_view(), usize::MAX).unwrap()).unwrap()
    }

    fn check_lists(&self) {
        let served = self.served_activity();
        let scanned =
            UserActivity::read_all(&UserShard::new(Self::hasher()), &self.view, &user(0), &self.schema).unwrap();
        let interpretation = EventInterpretation { schema: &self.schema, now_ms: self.now_ms, products: &fingerprint };
        let views = HistorySelector { event_types: ["view".to_owned()].into() };
        let selectors = [views, HistorySelector { event_types: Default::default() }];
        let [served, scanned] = [&*served, &scanned].map(|activity| {
            let history = UserHistoryView::from_activity(activity, interpretation).unwrap();
            (history, history_items(activity, &selectors, interpretation).unwrap())
        });
        assert!(served == scanned, "at log index {}", self.log_index);
    }

    /// Counts the results. If the last entry was an append, checks that it turns the `earlier` ones into these.
    fn check_results(&self, earlier: Option<ResultTable>) -> ResultTable {
        let shard = UserShard::new(Self::hasher());
        let counter = ResultCounter { shard: &shard, schema: &self.schema, product_id: &|item_id| item_id };
        let scanned = counter.count_slots(&self.view, ALL_SLOTS).unwrap();
        if let Some(mut updated) = earlier {
            let activity = self.active_users.activity_for_count(
                &shard,
                &user(0),
                &self.schema,
                self.log_index - 1,
                self.positioned_view(),
            );
            counter.count_added(&activity.unwrap(), self.log_index..=self.log_index, &mut updated).unwrap();
            assert!(updated == scanned, "at log index {}", self.log_index);
        }
        scanned
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 8, max_shrink_iters: 20, ..ProptestConfig::default() })]

    #[test]
    fn an_updated_state_equals_a_full_scan(steps in prop::collection::vec((any_step(), any::<bool>()), 16)) {
        let mut shard = TestShard::with_regular_visitor();
        let mut results = shard.check_results(None);
        for (step, should_count) in steps {
            shard.take_step(&step);
            shard.check_lists();
            results = shard.check_results(matches!(step, HistoryStep::Append { .. }).then_some(results));
            if should_count {
                shard.count();
            }
        }
    }
}

#[test]
fn further_events_cause_no_scan_and_leave_the_state_small() {
    let mut shard = TestShard::with_regular_visitor();
    *shard.scan_count.lock() = 0;
    for event_type in ["view", "impression"].repeat(12) {
        shard.take_step(&HistoryStep::Append { event_type, count: 800, late_hours: 0 });
        assert_eq!(shard.count(), CountMethod::Update);
        let event_count = shard.served_activity().event_count();
        assert!(event_count < 8_000, "{event_count} events are in memory");
    }
    assert_eq!(*shard.scan_count.lock(), 0);
    shard.check_lists();
}

#[test]
fn events_that_arrive_while_a_state_is_loaded_count_once() {
    let mut shard = TestShard::counted();
    let state = shard.active_users.register(&UserShard::new(TestShard::hasher()), &user(0), &shard.schema);
    shard.like(user(0));
    let view = shard.view.clone();
    let snapshot = PositionedView { view: &view, applied_index: shard.log_index, max_sequence: shard.log_index };
    shard.like(user(0));
    shard.active_users.load(&state, snapshot, usize::MAX).unwrap();
    assert_eq!(shard.active_users.current_activity(&state).unwrap().unwrap().event_count(), 22);
}

#[test]
fn a_count_of_an_earlier_state_neither_loads_nor_reads_the_current_one() {
    let mut shard = TestShard::with_regular_visitor();
    let view = shard.view.clone();
    let earlier = PositionedView { view: &view, applied_index: shard.log_index, max_sequence: shard.log_index };
    shard.take_step(&HistoryStep::DeleteItem(0));
    for _ in 0..2 {
        let machine = UserShard::new(TestShard::hasher());
        let activity =
            shard.active_users.activity_for_count(&machine, &user(0), &shard.schema, earlier.max_sequence, earlier);
        assert!(activity.unwrap().items_of_events(0..=u64::MAX).any(|item_id| item_id == "i0"));
        shard.check_lists();
    }
}

#[test]
fn thousands_of_events_on_one_item_leave_a_user_their_other_likes() {
    let mut shard = TestShard::counted();
    shard.append([event(0, user(99), item(1), "view", START_MS - HOUR_MS)]);
    shard.append((1..3_000).map(|id| event(id, user(99), item(2), "view", START_MS)));
    let interpretation = EventInterpretation { schema: &shard.schema, now_ms: START_MS, products: &fingerprint };
    let history = read_history(&UserShard::new(TestShard::hasher()), &shard.view, &user(99), interpretation);
    assert_eq!(history.unwrap().unwrap().positives.len(), 2);
}
