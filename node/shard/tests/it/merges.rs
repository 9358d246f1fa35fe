//! Tests the limits of a merge, and imported erasure marks. The gateway's model check covers the order of the steps.

use crate::model::erase;
use crate::support::{apply_users, event, hasher, user_id, user_shard};
use docent_placement::SlotHasher;
use docent_shard::{InMemoryView, Transaction, UserShard};
use docent_types::command::{UserCommand, UserOutcome};
use docent_types::event::EventOutcome;
use docent_types::limits::{MAX_ATTRIBUTES, MAX_BLOCKS, MAX_IMPORTED_ERASURE_KEYS};
use docent_types::merge::{ErasureMark, MergeCounts, MergeLink, MergeStep};
use docent_types::user::{Consent, User, UserProfile};
use docent_types::{ErrorKind, ItemId};

const VISITOR: u8 = 0;
const ACCOUNT: u8 = 1;
const NO_COLLECTION: Consent = Consent { collect: false, recommend: true, train: true };

fn apply(state: &mut InMemoryView, command: UserCommand) -> UserOutcome {
    apply_users(state, 1, &[command], 1).remove(0).outcome
}

fn step(state: &mut InMemoryView, step: MergeStep) -> UserOutcome {
    let link = MergeLink { visitor: user_id(VISITOR), account: user_id(ACCOUNT), merge_id: 7 };
    apply(state, UserCommand::Merge { link, step })
}

fn user(state: &InMemoryView, user: u8) -> Option<User> {
    user_shard().user(state, &user_id(user)).unwrap()
}

fn freeze_and_accept(state: &mut InMemoryView) -> UserOutcome {
    assert_eq!(step(state, MergeStep::Freeze), UserOutcome::Done);
    let profile = user(state, VISITOR);
    step(
        state,
        MergeStep::AcceptVisitor {
            profile: profile.map(Box::new),
            enrollments: Vec::new(),
            backdates_enrollments: true,
        },
    )
}

/// Merges the visitor, who has one event with timestamp 5, and returns the counts of the copy.
fn merge(state: &mut InMemoryView) -> MergeCounts {
    assert_eq!(freeze_and_accept(state), UserOutcome::Done);
    let events = vec![event(ACCOUNT, 1, 1, 0, None, 5)];
    let UserOutcome::Copied(progress) = step(state, MergeStep::CopyEvents { after: None, events, next: None }) else {
        panic!("the account rejected the page of events");
    };
    progress.counts
}

#[test]
fn only_the_accounts_opt_out_or_erasure_drops_a_visitors_events() {
    let opt_out = |user| UserCommand::SetConsent { user_id: user_id(user), consent: NO_COLLECTION, changed_ms: None };
    for (before, copied) in
        [(opt_out(VISITOR), 1), (opt_out(ACCOUNT), 0), (erase(ACCOUNT, 5), 0), (erase(ACCOUNT, 4), 1)]
    {
        let mut state = InMemoryView::default();
        apply(&mut state, before.clone());
        let counts = merge(&mut state);
        assert_eq!((counts.events, counts.not_collected), (copied, 1 - copied), "after {before:?}");
        assert_eq!(user(&state, ACCOUNT).unwrap().events, copied);
    }
}

#[test]
fn attributes_that_do_not_fit_are_counted() {
    let profile = |user: u8, count: usize| {
        let attributes = (0..count).map(|number| (format!("{user}-{number}"), String::new())).collect();
        UserProfile { user_id: user_id(user), attributes }
    };
    let mut state = InMemoryView::default();
    let profiles = vec![profile(VISITOR, 3), profile(ACCOUNT, MAX_ATTRIBUTES - 1)];
    apply(&mut state, UserCommand::PutProfiles { profiles });
    assert_eq!(merge(&mut state).attributes_dropped, 2);
    assert_eq!(user(&state, ACCOUNT).unwrap().attributes.len(), MAX_ATTRIBUTES);
}

#[test]
fn a_merge_that_would_drop_a_block_is_rejected_and_changes_neither_user() {
    let mut state = InMemoryView::default();
    for (user, count) in [(VISITOR, 1), (ACCOUNT, MAX_BLOCKS)] {
        let blocks = (0..count).map(|number| ItemId::new(format!("{user}-{number}")).unwrap()).collect();
        apply(&mut state, UserCommand::SetBlocks { user_id: user_id(user), blocks });
    }
    let before = [user(&state, VISITOR), user(&state, ACCOUNT)];
    assert!(matches!(freeze_and_accept(&mut state), UserOutcome::Rejected(error) if error.kind == ErrorKind::Conflict));
    step(&mut state, MergeStep::Abort);
    assert_eq!([user(&state, VISITOR), user(&state, ACCOUNT)], before);
    assert!(docent_shard::users::merge::read_merge_activity(&state).unwrap().pending.is_empty());
}

fn exported_mark() -> ErasureMark {
    let mut state = InMemoryView::default();
    apply(&mut state, UserCommand::Append { events: vec![event(0, 1, 1, 0, None, 1)], received_ms: 1 });
    apply(&mut state, UserCommand::SetConsent { user_id: user_id(0), consent: NO_COLLECTION, changed_ms: None });
    apply(&mut state, erase(0, 5));
    let slot = hasher().slot(user_id(0).as_str());
    user_shard().own_erasure_marks(&state, slot).unwrap().remove(0)
}

#[test]
fn an_imported_mark_applies_under_another_placement_key() {
    let mark = exported_mark();
    assert_ne!(mark.hash_key, hasher().key(), "an export must not contain the placement key");

    let other_cluster = UserShard::new(SlotHasher::new(&[9; 16]));
    let empty = InMemoryView::default();
    let mut tx = Transaction::new(&empty);
    other_cluster
        .apply(&mut tx, 1, UserCommand::ImportErasures { marks: vec![mark], placement_keys: Vec::new() })
        .unwrap();
    let old = event(0, 2, 1, 0, None, 5);
    let repeated = event(0, 1, 1, 0, None, 6);
    let new = event(0, 3, 1, 0, None, 6);
    let of_another_user = event(1, 1, 1, 0, None, 1);
    let events = vec![old, repeated, new, of_another_user];
    let (outcome, _) = other_cluster.apply(&mut tx, 2, UserCommand::Append { events, received_ms: 6 }).unwrap();
    use EventOutcome::{Accepted, Erased, NotCollected};
    assert_eq!(outcome, UserOutcome::Events(vec![Erased, Erased, NotCollected, Accepted]));
}

#[test]
fn marks_from_too_many_clusters_are_all_rejected() {
    let mark = exported_mark();
    let marks = (0..=MAX_IMPORTED_ERASURE_KEYS as u8).map(|byte| ErasureMark { hash_key: [byte; 16], ..mark.clone() });
    let mut state = InMemoryView::default();
    let outcome = apply(&mut state, UserCommand::ImportErasures { marks: marks.collect(), placement_keys: Vec::new() });
    assert!(matches!(outcome, UserOutcome::Rejected(_)) && state.is_empty(), "{outcome:?}");
}
