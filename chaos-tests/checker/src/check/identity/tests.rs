//! Tests each rule of the identity checkers on a history that breaks the rule, and on a nearly identical one that does
//! not.

use super::*;
use crate::check::history_builder::{HistoryBuilder, violation_kinds};
use crate::history::{RecordedConsent, RecordedUserState, SnapshotEvent};
use crate::names::MemberName;
use IdentityOutcome::{Absent, Done, StoredRecommendations};

const NO_VIOLATIONS: [&str; 0] = [];

/// A history of calls that follow each other without overlap.
#[derive(Clone)]
struct IdentityHistoryBuilder {
    history: History,
    now_us: u64,
}

impl IdentityHistoryBuilder {
    fn new() -> IdentityHistoryBuilder {
        IdentityHistoryBuilder { history: HistoryBuilder::new().history, now_us: 0 }
    }

    fn call(&self, user: &str, call: IdentityCall, outcome: IdentityOutcome) -> IdentityHistoryBuilder {
        let operation = IdentityOperation {
            user: user.to_owned(),
            call,
            gateway: MemberName::node(1),
            called_us: self.now_us,
            returned_us: self.now_us + 5,
            outcome,
        };
        self.observe(Observation::IdentityOperation { operation })
    }

    fn observe(&self, observation: Observation) -> IdentityHistoryBuilder {
        let mut history = self.history.clone();
        history.observe(self.now_us, observation);
        IdentityHistoryBuilder { history, now_us: self.now_us + 10 }
    }

    /// Lets the next call overlap with the last one.
    fn concurrently(&self) -> IdentityHistoryBuilder {
        IdentityHistoryBuilder { history: self.history.clone(), now_us: self.now_us - 8 }
    }

    fn done(&self, user: &str, call: IdentityCall) -> IdentityHistoryBuilder {
        self.call(user, call, Done {})
    }

    fn read(&self, user: &str, state: RecordedUserState) -> IdentityHistoryBuilder {
        self.call(user, IdentityCall::ReadUser {}, IdentityOutcome::User(state))
    }

    fn read_recommendations(&self, user: &str, ids: &[&str]) -> IdentityHistoryBuilder {
        self.call(
            user,
            IdentityCall::ReadStoredRecommendations {},
            StoredRecommendations(ids.iter().map(|id| (*id).to_owned()).collect()),
        )
    }

    fn recommend(&self, user: &str) -> IdentityHistoryBuilder {
        let response = IdentityOutcome::Recommendations {
            recommendation_id: "r".to_owned(),
            items: vec!["i".to_owned()],
            is_personal: true,
            has_user_state: true,
        };
        self.call(user, IdentityCall::Recommend {}, response)
    }

    /// Adds a backup that contains these users, with the event stored under each of `owners`.
    fn backup(&self, users: &[(&str, RecordedUserState)], owners: &[&str]) -> IdentityHistoryBuilder {
        let events = owners.iter().map(|user| SnapshotEvent { sent_as: "e".to_owned(), user: (*user).to_owned() });
        let snapshot = RecordedUserSnapshot {
            source: UserSnapshotSource::Backup,
            started_us: self.now_us,
            finished_us: self.now_us + 5,
            users: users.iter().map(|(user, state)| ((*user).to_owned(), state.clone())).collect(),
            events: events.collect(),
        };
        self.observe(Observation::UserSnapshot { snapshot })
    }

    fn audit(&self) -> IdentityHistoryBuilder {
        let mut builder = self.clone();
        builder.history.phases.push(crate::history::PhaseRecord { at_us: self.now_us, phase: RunPhase::Audit });
        builder
    }

    fn violations(&self) -> Vec<String> {
        let verdicts = [check_merges(&self.history), check_backups(&self.history)];
        let mut kinds: Vec<String> =
            verdicts.iter().filter(|verdict| verdict.is_fail()).flat_map(violation_kinds).collect();
        kinds.dedup();
        kinds
    }
}

fn merge(account: &str) -> IdentityCall {
    IdentityCall::Merge { account: account.to_owned() }
}

fn event() -> IdentityCall {
    IdentityCall::Event { event_id: "e".to_owned() }
}

fn block() -> IdentityCall {
    IdentityCall::Block { item: "i".to_owned() }
}

fn opt_out(flag: ConsentFlag) -> IdentityCall {
    IdentityCall::OptOut { flag }
}

fn erase() -> IdentityCall {
    IdentityCall::Erase {}
}

fn conflict() -> IdentityOutcome {
    IdentityOutcome::Conflict { message: String::new() }
}

fn unknown() -> IdentityOutcome {
    IdentityOutcome::Unknown { message: String::new() }
}

fn default_state() -> RecordedUserState {
    RecordedUserState::default()
}

fn alias_of(account: &str) -> RecordedUserState {
    RecordedUserState { merged_into: Some(account.to_owned()), ..default_state() }
}

fn account_with(visitor: &str) -> RecordedUserState {
    RecordedUserState { merged: [visitor.to_owned()].into(), ..default_state() }
}

fn with_training_opt_out(state: RecordedUserState) -> RecordedUserState {
    RecordedUserState { consent: RecordedConsent { train: false, ..RecordedConsent::default() }, ..state }
}

fn with_block(state: RecordedUserState) -> RecordedUserState {
    RecordedUserState { blocks: ["i".to_owned()].into(), ..state }
}

fn linked_users() -> [(&'static str, RecordedUserState); 2] {
    [("v", alias_of("a")), ("a", account_with("v"))]
}

#[test]
fn an_opt_out_that_races_with_a_merge_must_reach_the_account() {
    let raced =
        IdentityHistoryBuilder::new().done("v", merge("a")).concurrently().done("v", opt_out(ConsentFlag::Train));
    assert_eq!(raced.read("a", with_training_opt_out(account_with("v"))).violations(), NO_VIOLATIONS);
    assert_eq!(raced.read("a", account_with("v")).violations(), ["opt-out lost"]);
    assert_eq!(raced.concurrently().read("a", account_with("v")).violations(), NO_VIOLATIONS);
    assert_eq!(raced.backup(&linked_users(), &[]).violations(), ["opt-out lost"]);
}

#[test]
fn an_erasure_leaves_opt_outs_on_every_id_and_ends_the_link() {
    let erased =
        IdentityHistoryBuilder::new().done("v", merge("a")).done("a", opt_out(ConsentFlag::Train)).done("a", erase());
    assert_eq!(erased.call("v", IdentityCall::ReadUser {}, Absent {}).violations(), NO_VIOLATIONS);
    assert_eq!(erased.read("v", with_training_opt_out(default_state())).violations(), NO_VIOLATIONS);
    assert_eq!(erased.read("v", default_state()).violations(), ["opt-out lost"]);
    assert_eq!(erased.read("v", with_training_opt_out(alias_of("a"))).violations(), ["erased link kept"]);
    assert_eq!(erased.done("v", merge("b")).read("b", account_with("v")).violations(), ["opt-out lost"]);
    let opted_out_after_erasure =
        IdentityHistoryBuilder::new().done("v", merge("a")).done("a", erase()).done("a", opt_out(ConsentFlag::Train));
    assert_eq!(opted_out_after_erasure.read("v", default_state()).violations(), NO_VIOLATIONS);
}

#[test]
fn blocks_follow_a_merge_until_the_person_is_erased() {
    let merged = IdentityHistoryBuilder::new().done("v", block()).done("v", merge("a"));
    assert_eq!(merged.read("a", with_block(account_with("v"))).violations(), NO_VIOLATIONS);
    assert_eq!(merged.read("a", account_with("v")).violations(), ["block lost"]);
    assert_eq!(merged.recommend("a").violations(), ["blocked item shown"]);
    assert_eq!(merged.read("a", with_block(default_state())).violations(), ["merge lost"]);
    assert_eq!(merged.done("v", erase()).read("a", with_block(default_state())).violations(), ["erased block kept"]);
    let possibly_erased = merged.call("v", erase(), unknown());
    assert_eq!(possibly_erased.read("a", default_state()).violations(), NO_VIOLATIONS);
    assert_eq!(possibly_erased.read("a", with_block(account_with("v"))).violations(), NO_VIOLATIONS);
}

#[test]
fn a_rejected_merge_has_no_effect_but_one_with_an_unknown_outcome_may() {
    let visitor =
        IdentityHistoryBuilder::new().done("v", block()).done("v", opt_out(ConsentFlag::Train)).done("w", merge("v"));
    let traces = with_block(with_training_opt_out(account_with("v")));
    let rejected = visitor.call("v", merge("a"), conflict());
    assert_eq!(rejected.read("a", default_state()).violations(), NO_VIOLATIONS);
    assert_eq!(
        rejected.read("a", traces.clone()).violations(),
        ["phantom opt-out", "phantom block", "link without merge"]
    );
    assert_eq!(visitor.call("v", merge("a"), unknown()).read("a", traces).violations(), NO_VIOLATIONS);
}

#[test]
fn only_a_conflicting_merge_may_be_rejected() {
    assert_eq!(IdentityHistoryBuilder::new().call("v", merge("a"), conflict()).violations(), ["valid call rejected"]);
    let cycle = IdentityHistoryBuilder::new().call("v", merge("a"), conflict()).concurrently().call(
        "a",
        merge("v"),
        conflict(),
    );
    assert_eq!(cycle.violations(), NO_VIOLATIONS);
    let merged = IdentityHistoryBuilder::new().done("v", merge("a"));
    assert_eq!(merged.call("v", opt_out(ConsentFlag::Train), conflict()).violations(), ["valid call rejected"]);
}

#[test]
fn an_opt_out_stops_collection_and_personalization_under_an_alias() {
    let merged = IdentityHistoryBuilder::new().done("v", event()).done("v", merge("a"));
    let not_collected = merged.done("a", opt_out(ConsentFlag::Collect));
    assert_eq!(
        not_collected.done("v", event()).violations(),
        NO_VIOLATIONS,
        "a repeated event should be accepted as a duplicate"
    );
    let new_event = IdentityCall::Event { event_id: "new".to_owned() };
    assert_eq!(not_collected.done("v", new_event).violations(), ["collected after opt-out"]);
    assert_eq!(
        not_collected.recommend("v").read_recommendations("a", &["r"]).violations(),
        ["recommendation stored after opt-out"]
    );
    let not_personalized = merged.done("a", opt_out(ConsentFlag::Recommend));
    assert_eq!(not_personalized.recommend("v").violations(), ["personalized after opt-out"]);
}

#[test]
fn stored_recommendations_follow_a_merge_and_are_removed_by_an_erasure() {
    let merged = IdentityHistoryBuilder::new().recommend("v").read_recommendations("v", &["r"]).done("v", merge("a"));
    assert_eq!(merged.read_recommendations("a", &["r"]).violations(), NO_VIOLATIONS);
    assert_eq!(merged.read_recommendations("a", &[]).violations(), ["stored recommendation lost"]);
    assert_eq!(merged.read_recommendations("b", &["r"]).violations(), ["phantom recommendation"]);
    assert_eq!(merged.done("a", erase()).read_recommendations("v", &[]).violations(), NO_VIOLATIONS);
    assert_eq!(
        merged.done("a", erase()).read_recommendations("v", &["r"]).violations(),
        ["erased recommendation kept"]
    );
}

#[test]
fn a_backup_during_a_merge_shows_it_done_or_not_begun() {
    let merging = IdentityHistoryBuilder::new().done("v", event()).done("v", merge("a")).concurrently();
    assert_eq!(merging.backup(&[("v", default_state())], &["v"]).violations(), NO_VIOLATIONS);
    assert_eq!(merging.backup(&linked_users(), &["a"]).violations(), NO_VIOLATIONS);
    assert_eq!(merging.backup(&linked_users(), &[]).violations(), ["event lost"]);
    assert_eq!(merging.backup(&linked_users(), &["a", "v"]).violations(), ["event duplicated"]);
    assert_eq!(merging.backup(&linked_users(), &["v"]).violations(), ["event misplaced"]);
    assert_eq!(
        merging.backup(&[("v", default_state()), ("a", account_with("v"))], &["v"]).violations(),
        ["one-sided link"]
    );
    assert_eq!(
        merging.backup(&[("v", alias_of("a")), ("a", default_state())], &["a"]).violations(),
        ["one-sided link"]
    );
    assert_eq!(IdentityHistoryBuilder::new().backup(&[], &["v"]).violations(), ["phantom event"]);
    let unreadable = Observation::UnreadableBackup { reason: String::new() };
    assert_eq!(merging.observe(unreadable).violations(), ["backup cannot be restored"]);
}

#[test]
fn a_backup_lacks_exactly_the_events_that_were_removed_or_rejected() {
    let merged = IdentityHistoryBuilder::new().done("v", event()).done("v", merge("a"));
    assert_eq!(merged.done("a", erase()).backup(&[], &[]).violations(), NO_VIOLATIONS);
    assert_eq!(merged.done("a", erase()).backup(&[], &["v"]).violations(), ["erased event kept"]);
    let deleted = merged.done("v", IdentityCall::DeleteEvent { event_id: "e".to_owned() });
    assert_eq!(deleted.backup(&linked_users(), &[]).violations(), NO_VIOLATIONS);
    assert_eq!(deleted.backup(&linked_users(), &["a"]).violations(), ["deleted event kept"]);
    let erased_before = IdentityHistoryBuilder::new().done("a", erase()).done("v", event()).done("v", merge("a"));
    assert_eq!(erased_before.backup(&linked_users(), &[]).violations(), ["event lost"]);

    let consent = RecordedConsent { collect: false, ..RecordedConsent::default() };
    let users = [("v", alias_of("a")), ("a", RecordedUserState { consent, ..account_with("v") })];
    let after_opt_out_of = |user: &str| {
        let merged = IdentityHistoryBuilder::new()
            .done("v", event())
            .done(user, opt_out(ConsentFlag::Collect))
            .done("v", merge("a"));
        merged.backup(&users, &[]).violations()
    };
    assert_eq!(after_opt_out_of("a"), NO_VIOLATIONS);
    assert_eq!(after_opt_out_of("v"), ["event lost"]);
}

#[test]
fn during_the_audit_every_id_accepts_writes_and_merges_form_no_cycle() {
    let write = IdentityCall::SetAttribute {};
    let audit = IdentityHistoryBuilder::new().call("v", merge("a"), unknown()).call("a", merge("v"), unknown()).audit();
    let written = audit.done("v", write.clone()).done("a", write.clone());
    assert_eq!(written.read("v", alias_of("a")).read("a", account_with("v")).violations(), NO_VIOLATIONS);
    let merged_both_ways =
        |other: &str| RecordedUserState { merged_into: Some(other.to_owned()), ..account_with(other) };
    assert_eq!(
        written.read("v", merged_both_ways("a")).read("a", merged_both_ways("v")).violations(),
        ["chain of merges"]
    );
    let frozen = audit.call("v", write.clone(), unknown()).done("a", write);
    assert_eq!(frozen.read("v", default_state()).read("a", default_state()).violations(), ["unavailable at the audit"]);
}

#[test]
fn identity_records_round_trip_through_a_history_file() {
    let builder = IdentityHistoryBuilder::new()
        .done("v", merge("a"))
        .recommend("v")
        .read("a", default_state())
        .backup(&linked_users(), &["a"]);
    let mut lines = Vec::new();
    builder.history.write(&mut lines).unwrap();
    assert_eq!(History::read(&lines[..]).unwrap(), builder.history);
}
