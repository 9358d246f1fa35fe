//! Tests the recommendation store: its limits, expiry, erasure and consent.

use crate::support::*;
use docent_shard::InMemoryView;
use docent_shard::lifecycle::digest::compute_digest;
use docent_shard::lifecycle::restore;
use docent_shard::users::recommendation_store::users_due_for_expiry;
use docent_types::command::UserCommand;
use docent_types::recommendation_store::{Impression, StoredRecommendation};
use docent_types::user::Consent;

fn recommendation(timestamp_ms: i64) -> StoredRecommendation {
    let items = vec![Impression { item_id: item_id(0), position: 1, probability: Some(0.5) }];
    StoredRecommendation {
        recommendation_id: format!("r{timestamp_ms}"),
        timestamp_ms,
        version: 1,
        scenario: None,
        items,
        is_shown: true,
        prediction: None,
        context: Default::default(),
    }
}

fn store(timestamps: impl IntoIterator<Item = i64>) -> UserCommand {
    let recommendations = timestamps.into_iter().map(|ms| (user_id(0), recommendation(ms))).collect();
    UserCommand::StoreRecommendations { recommendations, schema_revision: 2, needs_train_consent: false }
}

fn consent(collect: bool, recommend: bool) -> UserCommand {
    let consent = Consent { collect, recommend, train: true };
    UserCommand::SetConsent { user_id: user_id(0), consent, changed_ms: None }
}

/// Returns the state after creating the user and applying `commands`.
fn state_after(commands: &[UserCommand]) -> InMemoryView {
    let mut state = InMemoryView::default();
    apply_users(&mut state, 1, &[&[consent(true, true)][..], commands].concat(), 2);
    state
}

fn stored_timestamps(state: &InMemoryView) -> Vec<i64> {
    let recommendations = user_shard().stored_recommendations(&user_id(0)).read_since(state, 0).unwrap();
    recommendations.iter().map(|recommendation| recommendation.timestamp_ms).collect()
}

#[test]
fn stored_recommendations_are_bounded_and_deduplicated_and_do_not_invalidate_caches() {
    let mut state = state_after(&[]);
    assert_eq!(apply_users(&mut state, 2, &[store(0..250)], 1)[0].effects.users_changed, []);
    assert_eq!((stored_timestamps(&state), state.len()), ((150..250).rev().collect(), 102));
    assert_eq!(stored_timestamps(&state_after(&[store([1, 2]), store([1, 2])])), [2, 1]);
}

#[test]
fn expired_recommendations_leave_no_record() {
    let expire = |before_ms| UserCommand::ExpireRecommendations { user_ids: vec![user_id(0)], before_ms };
    let state = state_after(&[store([9, 1, 5]), expire(5)]);
    assert_eq!(stored_timestamps(&state), [9, 5]);
    let count_users_due = |before_ms, schema| users_due_for_expiry(&state, ALL_SLOTS, before_ms, schema).unwrap().len();
    assert_eq!([count_users_due(5, 2), count_users_due(6, 2), count_users_due(6, 1)], [0, 1, 0]);
    assert_eq!(state_after(&[store([9, 1, 5]), expire(5), expire(10)]), state_after(&[]));
}

#[test]
fn a_recommendation_in_flight_is_dropped_after_an_erasure_or_opt_out() {
    let erase = || UserCommand::DeleteUser { user_id: user_id(0), erased_ms: 5, max_valid_time_ms: None };
    assert_eq!(state_after(&[store([1]), erase(), store([4, 6])]), state_after(&[erase()]));
    assert_eq!(stored_timestamps(&state_after(&[erase(), consent(true, true), store([4, 6])])), [6]);
    for opt_out in [consent(false, true), consent(true, false)] {
        assert_eq!(stored_timestamps(&state_after(&[store([1]), opt_out, store([2])])), [1]);
    }
}

#[test]
fn stored_recommendations_are_compared_between_replicas_but_not_backed_up() {
    let states = [state_after(&[]), state_after(&[store([1])])];
    let [without, with] = states.each_ref().map(|state| compute_digest(state, &|| false).unwrap().unwrap());
    assert!(with.content == without.content && with.state != without.state);
    let [without, with] =
        states.map(|state| restore::read_backup_page(&state, None, 1 << 20, &mut |_, _| Ok(())).unwrap());
    assert_eq!(with, without);
}

#[test]
fn a_list_that_is_stored_only_for_learning_needs_the_consent_to_training() {
    for (train, expected) in [(true, vec![2, 1]), (false, vec![1])] {
        let consent = Consent { collect: true, recommend: true, train };
        let set_consent = UserCommand::SetConsent { user_id: user_id(0), consent, changed_ms: None };
        let recommendations = vec![(user_id(0), recommendation(2))];
        let store_for_learning =
            UserCommand::StoreRecommendations { recommendations, schema_revision: 2, needs_train_consent: true };
        assert_eq!(stored_timestamps(&state_after(&[set_consent, store([1]), store_for_learning])), expected);
    }
}
