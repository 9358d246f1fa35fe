//! Tests user shards: deduplication, consent, blocks, erasure and counts, and that results do not depend on the log's
//! order.

use crate::model::{Model, ModelUser, any_command, erase};
use crate::support::{
    ALL_SLOTS, any_event, apply_users, event, event_counts_by_item, hasher, item_id, user_id, user_shard,
};
use docent_feedback::training::{EventSelection, ItemNaming, PositivePair, scan_training_users, training_user};
use docent_feedback::{EventInterpretation, Interaction, UserHistoryView};
use docent_placement::hash::{fingerprint, user_revision};
use docent_shard::layout::key;
use docent_shard::reads::export::{self, SequencedEvent};
use docent_shard::{InMemoryView, StateView};
use docent_types::append::{AppendPolicy, BatchAttempt, EventBatch};
use docent_types::command::{UserCommand, UserOutcome};
use docent_types::event::{Event, EventOutcome};
use docent_types::schema::Schema;
use docent_types::user::{Consent, User};
use docent_types::{ItemId, Keyspace, Slot, SlotRange, UserId};
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

/// The slot, id and positives of each user in the training input.
type Training = Vec<(Slot, UserId, Vec<Interaction>)>;

const ALL_EVENTS: EventSelection = EventSelection::until(i64::MAX);
/// At this time, purchases hide their items only if their timestamp is above 4 ms.
const NOW_MS: i64 = 90 * 86_400_000 + 4;

fn read_history(state: &InMemoryView, user_id: &UserId, schema: &Schema) -> Option<UserHistoryView> {
    docent_feedback::history::read_history(
        &user_shard(),
        state,
        user_id,
        EventInterpretation { schema, now_ms: NOW_MS, products: &fingerprint },
    )
    .unwrap()
}

/// Reads the training input. Items are numbered in order of appearance, so numbers are unrelated to the order of ids.
fn training(state: &InMemoryView) -> Training {
    let mut users = Vec::new();
    let mut items = Vec::new();
    let item_number = &mut |item: &str| {
        let item_id = ItemId::new(item).unwrap();
        if !items.contains(&item_id) {
            items.push(item_id.clone());
        }
        Ok(items.iter().position(|known| *known == item_id).unwrap() as u32)
    };
    let schema = Schema::default();
    let naming = ItemNaming { product_id: &|_| None, item_number };
    let visited = scan_training_users(&user_shard(), state, ALL_SLOTS, &schema, ALL_EVENTS, naming, &mut |user| {
        assert!(user.positives.is_sorted_by(|a, b| a.item < b.item));
        users.push(user);
        Ok(ControlFlow::Continue(()))
    });
    assert_eq!(visited, Ok(()));
    for id in (0..5).map(user_id) {
        let naming = ItemNaming { product_id: &|_| None, item_number };
        let read_individually = training_user(&user_shard(), state, &id, &schema, ALL_EVENTS, naming).unwrap();
        assert_eq!(read_individually.as_ref(), users.iter().find(|user| user.user_id == id));
    }
    let mut training = Vec::new();
    for user in users {
        let mut positives = Vec::new();
        for PositivePair { item, confidence, last_ms, .. } in user.positives {
            positives.push(Interaction::new(items[item as usize].clone(), confidence, last_ms));
        }
        positives.sort_by(|a, b| a.item_id.cmp(&b.item_id));
        training.push((user.slot, user.user_id, positives));
    }
    training
}

fn all_events(state: &InMemoryView, max_bytes: usize) -> Vec<SequencedEvent> {
    let mut stored = Vec::new();
    let mut after = None;
    loop {
        let page = export::export_events(state, ALL_SLOTS, after.as_ref(), max_bytes).unwrap();
        stored.extend(page.events);
        match page.next {
            None => return stored,
            next => after = next,
        }
    }
}

fn assert_matches_model(state: &InMemoryView, model: &Model) {
    let shard = user_shard();
    let mut known = BTreeSet::new();
    let visited = export::scan_users(state, ALL_SLOTS, &mut |user, consent| {
        assert_eq!(consent, model.users[&user].consent);
        known.insert(user);
        Ok(ControlFlow::Continue(()))
    });
    assert_eq!((visited, known), (Ok(()), model.users.keys().cloned().collect()));
    for user_id in (0..5).map(user_id) {
        let user = shard.user(state, &user_id).unwrap();
        let history = read_history(state, &user_id, &Schema::default());
        let Some(expected) = model.users.get(&user_id) else {
            assert_eq!((user, history), (None, None));
            continue;
        };
        let user = user.unwrap();
        let history = history.unwrap();
        let blocks: Vec<ItemId> = expected.blocks.iter().cloned().collect();
        assert_eq!((&user.attributes, user.consent), (&expected.attributes, expected.consent));
        assert_eq!((user.events, &user.blocks), (expected.events.len() as u64, &blocks));
        assert_eq!((history.consent, &history.blocks), (expected.consent, &blocks));
        assert_eq!(history.hidden, hidden(expected));
        assert_eq!(newest_only(&history.positives), positives(expected));
        let mut events: Vec<SequencedEvent> = expected.events.values().cloned().collect();
        events.sort_by_key(|stored| stored.sequence);
        assert_eq!(shard.user_events(state, &user_id).unwrap(), events);
        let mut paged = Vec::new();
        let mut after = None;
        loop {
            let (page, next) = shard.events_after(state, &user_id, after.as_ref(), (3, usize::MAX)).unwrap();
            paged.extend(page);
            after = next;
            if after.is_none() {
                break;
            }
        }
        let mut by_id: Vec<Event> = events.iter().map(|stored| stored.event.clone()).collect();
        by_id.sort_by(|a, b| a.event_id.cmp(&b.event_id));
        assert_eq!(paged, by_id);
        assert_eq!(shard.events(&user_id).is_empty(state).unwrap(), events.is_empty());
    }
    let training_users = model.users.iter().filter(|(_, user)| user.consent.train && !positives(user).is_empty());
    let slot = |user_id: &UserId| hasher().slot(user_id.as_str());
    let mut expected: Training = training_users.map(|(id, user)| (slot(id), id.clone(), positives(user))).collect();
    expected.sort_by(|a, b| (a.0, &a.1).cmp(&(b.0, &b.1)));
    assert_eq!(training(state), expected);
    assert_eq!(event_counts_by_item(state), model.event_counts_by_item());
}

/// Restates the default schema's rules for hiding: a rating with a value hides its item permanently, a purchase for 90
/// days, and a view not at all. A low rating stops hiding once the item is liked again.
fn hidden(user: &ModelUser) -> Vec<ItemId> {
    let liked = positives(user);
    let mut hidden = BTreeSet::new();
    for SequencedEvent { event, .. } in user.events.values() {
        let hides_item = match &*event.event_type {
            "rating" => {
                let is_liked = liked.iter().any(|like| like.item_id == event.item_id);
                event.value.is_some_and(|value| value >= 3.5 || !is_liked)
            }
            "purchase" => event.timestamp_ms > NOW_MS - 90 * 86_400_000 && !is_gift(user, event),
            _ => false,
        };
        if hides_item {
            hidden.insert(event.item_id.clone());
        }
    }
    hidden.into_iter().collect()
}

/// Returns true for a purchase at the price 0 if something was paid at the same time, but not for its item.
fn is_gift(user: &ModelUser, event: &Event) -> bool {
    let events = user.events.values().map(|stored| &stored.event);
    let mut paid = events
        .filter(|other| {
            &*other.event_type == "purchase" && other.timestamp_ms == event.timestamp_ms && other.value > Some(0.0)
        })
        .peekable();
    let is_free = &*event.event_type == "purchase" && event.value == Some(0.0);
    is_free && paid.peek().is_some() && paid.all(|other| other.item_id != event.item_id)
}

/// Returns true if the user gave the event's item a low rating at the time of the event or later.
fn is_overridden_by_low_rating(user: &ModelUser, event: &Event) -> bool {
    user.events.values().any(|SequencedEvent { event: other, .. }| {
        let is_low_rating = &*other.event_type == "rating" && other.value.is_some_and(|value| value < 3.5);
        is_low_rating && other.item_id == event.item_id && other.timestamp_ms >= event.timestamp_ms
    })
}

/// Drops the sessions, types and earlier likes of some interactions.
fn newest_only(likes: &[Interaction]) -> Vec<Interaction> {
    likes.iter().map(|like| Interaction::new(like.item_id.clone(), like.confidence, like.last_ms)).collect()
}

/// Restates the default schema's rules for positives: a view, a purchase or a rating of at least 3.5, with no lower
/// rating at the same time or later.
fn positives(user: &ModelUser) -> Vec<Interaction> {
    let mut newest: BTreeMap<ItemId, i64> = BTreeMap::new();
    for SequencedEvent { event, .. } in user.events.values() {
        let is_like = &*event.event_type != "rating" || event.value.is_some_and(|value| value >= 3.5);
        if is_like && !is_gift(user, event) && !is_overridden_by_low_rating(user, event) {
            let last_ms = newest.entry(event.item_id.clone()).or_insert(event.timestamp_ms);
            *last_ms = event.timestamp_ms.max(*last_ms);
        }
    }
    newest.into_iter().map(|(item_id, last_ms)| Interaction::new(item_id, 1.0, last_ms)).collect()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]

    #[test]
    fn a_user_shard_matches_the_reference_model(
        commands in proptest::collection::vec(any_command(), 1..25),
        batch_size in 1usize..6,
    ) {
        let mut model = Model::default();
        let expected: Vec<UserOutcome> =
            (1..).zip(&commands).map(|(index, command)| model.apply(index, command.clone())).collect();
        let mut state = InMemoryView::default();
        let outcomes: Vec<UserOutcome> =
            apply_users(&mut state, 1, &commands, batch_size).into_iter().map(|applied| applied.outcome).collect();
        prop_assert_eq!(outcomes, expected);
        assert_matches_model(&state, &model);
    }

    #[test]
    fn a_replay_from_any_snapshot_gives_the_same_bytes(
        commands in proptest::collection::vec(any_command(), 1..20),
        split in any::<prop::sample::Index>(),
        batch_size in 1usize..6,
    ) {
        let mut single_batch = InMemoryView::default();
        apply_users(&mut single_batch, 1, &commands, commands.len());
        let split = split.index(commands.len());
        let mut resumed = InMemoryView::default();
        apply_users(&mut resumed, 1, &commands[..split], batch_size);
        apply_users(&mut resumed, 1 + split as u64, &commands[split..], 1);
        prop_assert_eq!(resumed, single_batch);
    }

    #[test]
    fn training_input_does_not_depend_on_the_order_of_the_log(
        events in proptest::collection::vec(any_event(), 1..30), seed in any::<u64>(), batch_size in 1usize..9,
    ) {
        // Keep one event per id, because which of two duplicates is stored does depend on the order.
        let distinct: BTreeMap<_, _> = events.into_iter().map(|e| ((e.user_id.clone(), e.event_id.clone()), e)).collect();
        let distinct: Vec<Event> = distinct.into_values().collect();
        let mut shuffled = distinct.clone();
        shuffled.sort_by_key(|event| (event.timestamp_ms as u64).wrapping_mul(seed | 1) ^ event.event_id.as_str().len() as u64);
        let append = |events: &[Event]| UserCommand::Append { events: events.to_vec(), received_ms: 1 };
        let mut in_order = InMemoryView::default();
        apply_users(&mut in_order, 1, &[append(&distinct)], 1);
        let mut out_of_order = InMemoryView::default();
        apply_users(&mut out_of_order, 9, &shuffled.chunks(batch_size).map(append).collect::<Vec<_>>(), 1);
        prop_assert_eq!(training(&in_order), training(&out_of_order));
        prop_assert_eq!(event_counts_by_item(&in_order), event_counts_by_item(&out_of_order));
    }

    #[test]
    fn every_user_whose_training_input_changes_is_reported_as_changed(
        commands in proptest::collection::vec(any_command(), 1..25),
    ) {
        let mut state = InMemoryView::default();
        let mut before = Vec::new();
        for (index, command) in (1..).zip(commands) {
            let effects = &apply_users(&mut state, index, &[command], 1)[0].effects;
            let after = training(&state);
            let changed = before.iter().chain(&after).filter(|user| !before.contains(*user) || !after.contains(*user));
            for (_, user_id, _) in changed {
                prop_assert!(effects.users_changed.contains(user_id), "{user_id:?} is missing from {effects:?}");
            }
            before = after;
        }
    }

    #[test]
    fn an_export_is_the_same_for_any_page_size(
        events in proptest::collection::vec(any_event(), 0..40),
        max_bytes in 1usize..400,
    ) {
        let mut state = InMemoryView::default();
        apply_users(&mut state, 1, &[UserCommand::Append { events, received_ms: 1 }], 1);
        prop_assert_eq!(all_events(&state, max_bytes), all_events(&state, usize::MAX));
    }
}

fn append(events: Vec<Event>) -> UserCommand {
    UserCommand::Append { events, received_ms: 0 }
}

/// Returns a view of an item by user 0.
fn view(id: u8, item: u8, timestamp_ms: i64) -> Event {
    event(0, id, item, 0, None, timestamp_ms)
}

fn consent(user: u8, collect: bool, train: bool) -> UserCommand {
    let consent = Consent { collect, recommend: true, train };
    UserCommand::SetConsent { user_id: user_id(user), consent, changed_ms: None }
}

#[test]
fn an_event_repeated_in_a_batch_or_later_counts_once() {
    let mut state = InMemoryView::default();
    let one = view(1, 1, 1);
    let other_item = view(1, 2, 2);
    let results =
        apply_users(&mut state, 1, &[append(vec![one.clone(), one.clone()]), append(vec![one, other_item])], 2);
    use EventOutcome::{Accepted, Duplicate};
    assert_eq!(results[0].outcome, UserOutcome::Events(vec![Accepted, Duplicate]));
    assert_eq!(results[1].outcome, UserOutcome::Events(vec![Duplicate, Duplicate]));
    assert_eq!((results[0].effects.users_changed.len(), results[1].effects.users_changed.len()), (1, 0));
    assert_eq!(event_counts_by_item(&state), BTreeMap::from([(item_id(1).to_string(), 1)]));
}

#[test]
fn corrections_and_erasures_are_not_reported_as_added_events() {
    let commands = [
        append(vec![view(1, 1, 1)]),
        UserCommand::ReplaceEvents { events: vec![Event { value: Some(2.0), ..view(1, 1, 1) }] },
        UserCommand::DeleteUser { user_id: user_id(1), erased_ms: 10, max_valid_time_ms: None },
    ];
    let results = apply_users(&mut InMemoryView::default(), 1, &commands, 1);
    let has_only_added: Vec<bool> = results.iter().map(|result| result.effects.has_only_added_events).collect();
    assert_eq!(has_only_added, [true, false, false]);
}

#[test]
fn after_an_opt_out_nothing_is_collected_and_earlier_events_stay() {
    let mut state = InMemoryView::default();
    let events = |id| append(vec![view(id, id, 1)]);
    let results = apply_users(&mut state, 1, &[events(1), consent(0, false, true), events(2), events(1)], 3);
    assert_eq!(results[2].outcome, UserOutcome::Events(vec![EventOutcome::NotCollected]));
    assert_eq!(
        results[3].outcome,
        UserOutcome::Events(vec![EventOutcome::Duplicate]),
        "an event stored before the opt-out should be reported as a duplicate"
    );
    assert_eq!(user_shard().user(&state, &user_id(0)).unwrap().unwrap().events, 1);
}

#[test]
fn a_retried_opt_in_does_not_undo_a_later_opt_out() {
    let mut state = InMemoryView::default();
    let idempotent =
        |key, command| UserCommand::Idempotent { idempotency_key: key, command: Box::new(command), timing: None };
    let opt_in = idempotent(1, consent(0, true, true));
    let opt_out = idempotent(2, consent(0, false, true));
    let results = apply_users(&mut state, 1, &[opt_in.clone(), opt_out, opt_in], 3);
    assert_eq!((&results[2].outcome, results[2].effects.users_changed.len()), (&UserOutcome::Done, 0));
    assert!(!user_shard().user(&state, &user_id(0)).unwrap().unwrap().consent.collect);
}

#[test]
fn a_retry_that_is_divided_differently_reports_only_other_events_as_duplicates() {
    use EventOutcome::{Accepted, Duplicate};
    let mut state = InMemoryView::default();
    let mut log_index = 0;
    let mut send = |batch_key, attempt, numbers: &[_]| {
        let events: Vec<Event> =
            numbers.iter().map(|number| Event { import: Some(1), ..view(*number, 1, 1) }).collect();
        let mut events = EventBatch::new(&events);
        events.set_attempt(Some(BatchAttempt { batch_key, id: attempt }));
        let command = Box::new(UserCommand::AppendEvents { events, policy: AppendPolicy::Replace });
        log_index += 1;
        let command = UserCommand::Idempotent { idempotency_key: log_index, command, timing: None };
        match apply_users(&mut state, log_index, &[command], 1).remove(0).outcome {
            UserOutcome::Events(outcomes) => outcomes,
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(send(1, 1, &[1]), [Accepted]);
    assert_eq!(send(2, 2, &[1, 2, 2, 3]), [Duplicate, Accepted, Duplicate, Accepted]);
    assert_eq!(send(2, 2, &[3]), [Duplicate], "a second command of one attempt is no retry");
    assert_eq!(send(2, 3, &[1, 2, 2, 4]), [Duplicate, Accepted, Duplicate, Accepted]);
    assert_eq!(send(3, 4, &[2, 4]), [Duplicate, Duplicate]);
}

#[test]
fn a_user_who_opts_out_of_training_is_not_in_the_training_input() {
    let mut state = InMemoryView::default();
    let events = vec![view(1, 1, 1), event(1, 1, 1, 0, None, 1)];
    apply_users(&mut state, 1, &[append(events), consent(0, true, false)], 1);
    assert_eq!(training(&state).into_iter().map(|(_, user, _)| user).collect::<Vec<_>>(), [user_id(1)]);
    apply_users(&mut state, 3, &[consent(0, true, true)], 1);
    assert_eq!(training(&state).len(), 2);
}

#[test]
fn the_training_input_keeps_the_type_session_and_context_of_every_event() {
    let sent = [(1, 10, "view", "a", "phone"), (2, 20, "view", "a", "phone"), (1, 30, "purchase", "b", "desktop")];
    let mut events = Vec::new();
    for (id, (item, timestamp_ms, event_type, session, device)) in (0..).zip(sent) {
        events.push(Event {
            event_type: event_type.into(),
            session_id: Some(session.into()),
            context: [("device".to_owned(), device.to_owned())].into(),
            ..view(id, item, timestamp_ms)
        });
    }
    let mut state = InMemoryView::default();
    apply_users(&mut state, 1, &[append(events)], 1);

    let schema = Schema::default();
    let item_number = &mut |item: &str| Ok(u32::from(item != item_id(1).as_str()));
    let naming = ItemNaming { product_id: &|_| None, item_number };
    let user = training_user(&user_shard(), &state, &user_id(0), &schema, ALL_EVENTS, naming).unwrap().unwrap();
    let [purchase, second_view] = [0, 1].map(|item| user.positives[item].details);
    let [first_view] = user.side_features.repeated_events[..] else { panic!("{user:?}") };

    let type_name = |index: u8| schema.types.keys().nth(index.into()).unwrap().as_str();
    assert_eq!([purchase.event_type, second_view.event_type].map(type_name), ["purchase", "view"]);
    assert_eq!((first_view.timestamp_ms, first_view.details), (10, second_view));
    assert!(![0, second_view.session].contains(&purchase.session), "{user:?}");
    let context = user.side_features.context(purchase).unwrap();
    assert_eq!(context.features, [docent_feedback::context_features::context_feature("device", "desktop")]);
    assert_eq!(user.side_features.contexts.len(), 2, "equal contexts are stored once");
}

#[test]
fn the_training_scan_separates_users_of_one_slot() {
    let slot = |user: u32| hasher().slot(&format!("u{user}"));
    let same_slot: Vec<u32> = (0..100_000).filter(|user| slot(*user) == slot(0)).take(6).collect();
    let event_for = |user: &u32| Event { user_id: UserId::new(format!("u{user}")).unwrap(), ..view(1, 1, 1) };
    let mut commands = vec![append(same_slot.iter().map(event_for).collect())];
    for user in [&same_slot[1], &same_slot[2], &same_slot[5]] {
        let user_id = event_for(user).user_id;
        let consent = Consent { train: false, ..Consent::default() };
        commands.push(UserCommand::SetConsent { user_id, consent, changed_ms: None });
    }
    let mut state = InMemoryView::default();
    apply_users(&mut state, 1, &commands, 1);
    let seen: BTreeSet<UserId> = training(&state).into_iter().map(|(_, user, _)| user).collect();
    let expected = [&same_slot[0], &same_slot[3], &same_slot[4]].map(|user| event_for(user).user_id);
    assert_eq!(seen, BTreeSet::from(expected));
    assert_eq!(training(&state).len(), 3);
}

#[test]
fn nothing_readable_is_left_of_an_erased_user() {
    let mut state = InMemoryView::default();
    let events = vec![view(1, 1, 1), event(1, 1, 1, 0, None, 1)];
    let blocks = UserCommand::SetBlocks { user_id: user_id(0), blocks: vec![item_id(3)] };
    let results = apply_users(&mut state, 1, &[append(events), blocks, erase(0, 5), erase(0, 5)], 2);
    assert_eq!((&results[2].outcome, &results[3].outcome), (&UserOutcome::Done, &UserOutcome::NotFound));
    assert_eq!(read_history(&state, &user_id(0), &Schema::default()), None);
    assert_eq!(event_counts_by_item(&state), BTreeMap::from([(item_id(1).to_string(), 1)]));
    let slot = hasher().slot(user_id(0).as_str());
    let mut left = Vec::new();
    let (from, to) = key::slot_bounds(Keyspace::Users, SlotRange { first: slot.0, end: slot.0 + 1 });
    let visited = state.scan(&from, Some(&to), &mut |key, value| {
        left.push(key.len() + value.len());
        Ok(ControlFlow::Continue(()))
    });
    assert_eq!((visited, left.len()), (Ok(()), 1));
    assert!(left[0] <= 35, "{} bytes remain after erasing a user with one event", left[0]);
}

#[test]
fn old_events_of_an_erased_user_are_rejected_and_do_not_recreate_the_user() {
    use EventOutcome::{Accepted, Erased};
    let mut state = InMemoryView::default();
    let event_at = |id, timestamp_ms| view(id, id, timestamp_ms);
    // The erasure's time is earlier than the events because of a slow clock. They must be rejected nevertheless.
    apply_users(&mut state, 1, &[append(vec![event_at(1, 70), event_at(2, 80)]), erase(0, 50)], 1);
    let again = apply_users(&mut state, 3, &[append(vec![event_at(1, 70), event_at(2, 80), event_at(3, 10)])], 1);
    assert_eq!(again[0].outcome, UserOutcome::Events(vec![Erased; 3]));
    assert_eq!(user_shard().user(&state, &user_id(0)).unwrap(), None);
    assert_eq!(event_counts_by_item(&state), BTreeMap::new());
    // A new event starts a new history, which does not include the erased events.
    let new = apply_users(&mut state, 4, &[append(vec![event_at(4, 81)]), append(vec![event_at(1, 70)])], 1);
    assert_eq!(
        [&new[0].outcome, &new[1].outcome],
        [&UserOutcome::Events(vec![Accepted]), &UserOutcome::Events(vec![Erased])]
    );
    assert_eq!(user_shard().user(&state, &user_id(0)).unwrap().unwrap().events, 1);
}

#[test]
fn an_erased_event_is_rejected_even_if_its_client_sends_no_timestamp() {
    use EventOutcome::{Accepted, Erased};
    let mut state = InMemoryView::default();
    // The gateway fills in a missing timestamp from its clock, so the same event is later on each retry.
    let event_at = |id, timestamp_ms| view(id, id, timestamp_ms);
    let commands =
        [append(vec![event_at(1, 1)]), erase(0, 5), append(vec![event_at(1, 6), event_at(2, 7)]), erase(0, 8)];
    let results = apply_users(&mut state, 1, &commands, 1);
    assert_eq!(results[2].outcome, UserOutcome::Events(vec![Erased, Accepted]));
    let results =
        apply_users(&mut state, 5, &[append(vec![event_at(1, 9), event_at(2, 9), event_at(3, 9), event_at(2, 9)])], 1);
    assert_eq!(
        results[0].outcome,
        UserOutcome::Events(vec![Erased, Erased, Accepted, Erased]),
        "the events of both erasures should be rejected"
    );
}

#[test]
fn events_in_flight_are_rejected_even_if_the_erased_user_was_unknown() {
    let mut state = InMemoryView::default();
    let results = apply_users(&mut state, 1, &[erase(0, 50), append(vec![view(1, 1, 50)])], 1);
    assert_eq!(results[0].outcome, UserOutcome::NotFound);
    assert_eq!(results[1].outcome, UserOutcome::Events(vec![EventOutcome::Erased]));
}

#[test]
fn an_opt_out_outlives_the_erasure() {
    let mut state = InMemoryView::default();
    let event = |id, timestamp_ms| append(vec![view(id, 1, timestamp_ms)]);
    let results = apply_users(&mut state, 1, &[event(1, 1), consent(0, false, false), erase(0, 5), event(2, 6)], 2);
    assert_eq!(results[3].outcome, UserOutcome::Events(vec![EventOutcome::NotCollected]));
    assert_eq!(user_shard().user(&state, &user_id(0)).unwrap(), None);
    let results = apply_users(&mut state, 5, &[consent(0, true, false), event(2, 6), event(1, 1)], 1);
    assert_eq!(results[1].outcome, UserOutcome::Events(vec![EventOutcome::Accepted]));
    assert_eq!(results[2].outcome, UserOutcome::Events(vec![EventOutcome::Erased]));
}

#[test]
fn an_import_skips_erased_users_unless_it_is_told_to_restore_them() {
    let mut state = InMemoryView::default();
    let import = |restore_deleted| {
        let attributes = BTreeMap::new();
        let consent = Consent::default();
        let blocks = Vec::new();
        let user = |id| User {
            user_id: user_id(id),
            attributes: attributes.clone(),
            consent,
            blocks: blocks.clone(),
            events: 0,
            merged_into: None,
            merged: Vec::new(),
            last_erased_ms: None,
            opt_out_periods: Default::default(),
        };
        UserCommand::ImportUsers { users: vec![user(0), user(1)], restore_deleted }
    };
    let results =
        apply_users(&mut state, 1, &[import(false), erase(1, 5), import(false), import(true), import(false)], 1);
    let outcomes: Vec<&UserOutcome> = results.iter().map(|applied| &applied.outcome).collect();
    use UserOutcome::Done;
    let skipped = UserOutcome::Partial { erased: vec![1], redirected: Vec::new() };
    assert_eq!(outcomes, [&Done, &Done, &skipped, &Done, &Done]);
}

#[test]
fn the_strongest_event_sets_the_confidence_and_the_last_hiding_event_sets_the_expiry() {
    let mut state = InMemoryView::default();
    let events = (0..5).map(|id| event(0, id, 1, if id < 2 { 2 } else { 0 }, None, 10 + i64::from(id))).collect();
    apply_users(&mut state, 1, &[append(events)], 1);
    let mut schema = Schema::default();
    for (weight, confidence) in [(1.0, 1.0), (3.5, 3.5), (0.5, 1.0)] {
        schema.types.get_mut("purchase").unwrap().weight = weight;
        let history = read_history(&state, &user_id(0), &schema).unwrap();
        assert_eq!(newest_only(&history.positives), [Interaction::new(item_id(1), confidence, 14)]);
        assert_eq!((history.hidden, history.hidden_until_ms), (vec![item_id(1)], NOW_MS + 7));
    }
    schema.types.remove("view");
    assert_eq!(
        read_history(&state, &user_id(0), &schema).unwrap().positives[0].last_ms,
        11,
        "events of an undeclared type should be ignored"
    );
}

#[test]
fn a_conditional_write_applies_only_at_the_expected_revision() {
    let mut state = InMemoryView::default();
    let current_revision =
        |state: &InMemoryView| user_revision(user_shard().user(state, &user_id(0)).unwrap().unwrap());
    let if_revision = |revision, command| UserCommand::IfRevision {
        user_id: user_id(0),
        expected_revision: revision,
        command: Box::new(command),
    };
    apply_users(&mut state, 1, &[consent(0, true, true)], 1);
    let first = current_revision(&state);
    // Events do not change the revision.
    apply_users(&mut state, 2, &[append(vec![view(1, 1, 1)])], 1);
    assert_eq!(current_revision(&state), first);
    let results = apply_users(
        &mut state,
        3,
        &[if_revision(first, consent(0, true, false)), if_revision(first, consent(0, true, true))],
        1,
    );
    assert_eq!(results[0].outcome, UserOutcome::Done);
    assert!(
        matches!(&results[1].outcome, UserOutcome::Rejected(error) if error.kind == docent_types::ErrorKind::Conflict)
    );
    assert!(!user_shard().user(&state, &user_id(0)).unwrap().unwrap().consent.train);
}

#[test]
fn a_later_like_undoes_the_hiding_by_a_dislike() {
    let is_hidden = |history: &[(&str, i64)]| {
        let mut events = Vec::new();
        for (id, (event_type, timestamp_ms)) in (0..).zip(history) {
            events.push(Event { event_type: (*event_type).into(), ..event(0, id, 1, 0, None, *timestamp_ms) });
        }
        let mut state = InMemoryView::default();
        apply_users(&mut state, 1, &[append(events)], 1);
        !read_history(&state, &user_id(0), &Schema::default()).unwrap().hidden.is_empty()
    };
    assert!(!is_hidden(&[("play", 1), ("skip", 2), ("play", 3)]));
    assert!(
        !is_hidden(&[("add_to_cart", 3), ("remove_from_cart", 2)]),
        "events should be ordered by timestamp, not by arrival"
    );
    assert!(is_hidden(&[("skip", 1), ("play", 2), ("skip", 3)]));
    assert!(is_hidden(&[("skip", 2), ("play", 2)]), "a dislike should override a like with the same timestamp");
    assert!(is_hidden(&[("skip", 1), ("impression", 2)]));
    assert!(is_hidden(&[("skip", 1), ("like", 2)]), "a like of a type that hides its item should still hide it");
}

#[test]
fn without_a_leader_a_pending_block_applies_and_a_pending_unblock_does_not() {
    let set_blocks = |user, item| UserCommand::SetBlocks { user_id: user_id(user), blocks: vec![item_id(item)] };
    let mut state = InMemoryView::default();
    apply_users(&mut state, 1, &[set_blocks(0, 1)], 1);
    let erase = UserCommand::DeleteUser { user_id: user_id(0), erased_ms: 0, max_valid_time_ms: None };
    let pending = vec![(2, set_blocks(0, 2)), (3, set_blocks(1, 3)), (4, erase)];
    let possible = user_shard().possible_blocks(&state, &user_id(0), pending).unwrap();
    assert_eq!(possible.items, [item_id(1), item_id(2)].into());
}
