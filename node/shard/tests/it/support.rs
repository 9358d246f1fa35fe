//! Helpers that run shards on the in-memory view, and small sets of ids and events for random commands.

use docent_feedback::activity::scan_activities;
use docent_placement::SlotHasher;
use docent_shard::{ApplyEffects, InMemoryView, ItemShard, Transaction, UserShard, WriteBatch};
use docent_types::command::{ItemCommand, ItemOutcome, UserCommand, UserOutcome};
use docent_types::event::Event;
use docent_types::schema::Schema;
use docent_types::{EventId, ItemId, SLOTS, SlotRange, UserId};
use proptest::prelude::*;
use std::collections::BTreeMap;

pub(crate) const ALL_SLOTS: SlotRange = SlotRange { first: 0, end: SLOTS };

/// Returns the number of stored events on each item, as the popularity scan counts them.
pub(crate) fn event_counts_by_item(state: &InMemoryView) -> BTreeMap<String, u64> {
    let mut counts = BTreeMap::new();
    let scan = scan_activities(&user_shard(), state, ALL_SLOTS, &Schema::default(), &mut |_, activity| {
        for item_id in activity.items_of_events(0..=u64::MAX) {
            *counts.entry(item_id.to_owned()).or_default() += 1;
        }
        Ok(())
    });
    scan.unwrap();
    counts
}

pub(crate) fn user_id(i: u8) -> UserId {
    // Ids that are prefixes of each other, one with a zero byte.
    UserId::new(["u", "u1", "u11", "u\0", "\u{10ffff}"][usize::from(i) % 5]).unwrap()
}

pub(crate) fn item_id(i: u8) -> ItemId {
    ItemId::new(format!("i{}", i % 8)).unwrap()
}

/// Returns an event from small numbers. `kind` selects the type: 0 is a view, 1 a rating and 2 a purchase.
pub(crate) fn event(user: u8, id: u8, item: u8, kind: u8, value: Option<f32>, timestamp_ms: i64) -> Event {
    Event {
        event_id: EventId::new(format!("e{id}")).unwrap(),
        user_id: user_id(user),
        item_id: item_id(item),
        event_type: ["view", "rating", "purchase"][usize::from(kind) % 3].into(),
        value,
        timestamp_ms,
        session_id: None,
        recommendation_id: None,
        position: None,
        context: BTreeMap::new(),
        import: None,
        origin: Default::default(),
        kind: Default::default(),
    }
}

pub(crate) fn any_event() -> impl Strategy<Value = Event> {
    (any::<u8>(), 0u8..12, any::<u8>(), any::<u8>(), proptest::option::of(0u8..6), 0i64..9).prop_map(
        |(user, id, item, kind, value, ms)| Event {
            import: [None, Some(1), Some(2)][usize::from(user ^ item) % 3],
            ..event(user, id, item, kind, value.map(f32::from), ms)
        },
    )
}

pub(crate) fn hasher() -> SlotHasher {
    SlotHasher::new(&[7; 16])
}

pub(crate) fn user_shard() -> UserShard {
    UserShard::new(hasher())
}

pub(crate) fn item_shard() -> ItemShard {
    ItemShard::new(hasher())
}

/// The result of applying one command.
pub(crate) struct Applied<O> {
    pub(crate) outcome: O,
    pub(crate) effects: ApplyEffects,
}

/// Applies commands at consecutive log indexes from `first_index`, committing after every `batch_size` commands.
pub(crate) fn apply_users(
    state: &mut InMemoryView,
    first_index: u64,
    commands: &[UserCommand],
    batch_size: usize,
) -> Vec<Applied<UserOutcome>> {
    let mut results = Vec::new();
    let mut log_index = first_index;
    for commands in commands.chunks(batch_size) {
        let batch: WriteBatch = {
            let mut tx = Transaction::new(state);
            for command in commands {
                let logged = docent_types::codec::decode("a command", &docent_types::codec::encode(command)).unwrap();
                let (outcome, effects) = user_shard().apply(&mut tx, log_index, logged).unwrap();
                results.push(Applied { outcome, effects });
                log_index += 1;
            }
            tx.into_batch()
        };
        state.commit(batch);
    }
    results
}

/// Like [`apply_users`], for an item shard and starting at log index 1.
pub(crate) fn apply_items(
    state: &mut InMemoryView,
    commands: &[ItemCommand],
    batch_size: usize,
) -> Vec<Applied<ItemOutcome>> {
    let mut results = Vec::new();
    let mut log_index = 0;
    for commands in commands.chunks(batch_size) {
        let batch: WriteBatch = {
            let mut tx = Transaction::new(state);
            for command in commands {
                log_index += 1;
                let (outcome, effects) = item_shard().apply(&mut tx, log_index, command.clone()).unwrap();
                results.push(Applied { outcome, effects });
            }
            tx.into_batch()
        };
        state.commit(batch);
    }
    results
}
