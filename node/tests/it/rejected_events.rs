//! The unit tests of `src/handlers/rejected_events.rs`.

use docent_node::handlers::rejected_events::RejectedEvents;
use docent_types::append::AppendPolicy;
use docent_types::command::UserCommand;
use docent_types::event::{Event, EventOutcome};
use docent_types::{EventId, ItemId, UserId};

/// Returns the key and the users of an append of one event for each of a, b and c.
fn shorten(rejected_indexes: &[usize]) -> (u64, Vec<String>) {
    let events = ["a", "b", "c"].map(|user| {
        let user_id = UserId::new(user).unwrap();
        Event::new(EventId::new("e").unwrap(), user_id, ItemId::new("i").unwrap(), "view".into(), 1)
    });
    let append = Box::new(UserCommand::append(&events, AppendPolicy::Replace));
    let mut command = UserCommand::Idempotent { idempotency_key: 7, command: append, timing: None };
    let rejected = RejectedEvents(rejected_indexes.iter().map(|index| (*index, EventOutcome::Erased)).collect());
    rejected.remove_from(&mut command).unwrap();
    let UserCommand::Idempotent { idempotency_key, command, .. } = command else { panic!("no key") };
    let UserCommand::AppendEvents { events, policy: AppendPolicy::Replace } = *command else { panic!("no append") };
    (idempotency_key, events.to_events().unwrap().iter().map(|event| event.user_id.to_string()).collect())
}

#[test]
fn attempts_share_their_key_only_if_they_keep_the_same_events() {
    assert_eq!(shorten(&[]).0, 7);
    assert_eq!(shorten(&[1]).1, ["a", "c"]);
    assert_eq!(shorten(&[1]), shorten(&[1]));
    assert_ne!(shorten(&[1]).0, 7);
    assert_ne!(shorten(&[1]).0, shorten(&[2]).0);
}
