//! Checks that restrictions apply immediately and persist.
//!
//! Once an opt-out, block, take-down, deletion or erasure is acknowledged, no response from any node may contradict it.
//! Only the opposite call lifts a restriction. For example, an event does not restore a deleted item, an erasure does
//! not lift an opt-out, and a deletion does not lift a take-down.

use super::register_writes::{RegisterWrite, RegisterWrites};
use super::{CheckVerdict, ViolationCollector, format_seconds};
use crate::history::{CallOutcome, CallResponse, ClientCall, ClientOperation, History, RecordedRecommendation};
use std::collections::{BTreeMap, BTreeSet};

/// The writes that restrict responses, by user id or item id.
#[derive(Default)]
struct RestrictionWrites<'a> {
    recommend: BTreeMap<&'a str, Vec<RegisterWrite<bool>>>,
    blocks: BTreeMap<&'a str, Vec<RegisterWrite<&'a BTreeSet<String>>>>,
    /// The value is `true` for a take-down and `false` for a restore.
    taken_down: BTreeMap<&'a str, Vec<RegisterWrite<bool>>>,
    /// The value is `true` for a deletion and `false` for a put.
    deleted: BTreeMap<&'a str, Vec<RegisterWrite<bool>>>,
    /// The value is `true` for an erasure and `false` for an event, after which responses may be personalized again.
    erased: BTreeMap<&'a str, Vec<RegisterWrite<bool>>>,
}

static NO_BLOCKS: BTreeSet<String> = BTreeSet::new();

impl<'a> RestrictionWrites<'a> {
    fn from_history(history: &'a History) -> RestrictionWrites<'a> {
        let mut writes = RestrictionWrites::default();
        for operation in
            history.operations.iter().filter(|operation| !matches!(operation.outcome, CallOutcome::Rejected(_)))
        {
            writes.record(operation);
        }
        // Events only matter for users who were erased at some point.
        writes.erased.retain(|_, user_writes| user_writes.iter().any(|write| write.value));
        writes
    }

    fn record(&mut self, operation: &'a ClientOperation) {
        let id = operation.id;
        let called_us = operation.called_us;
        let acked_us = operation.acked_us();
        macro_rules! write {
            ($map:ident, $key:expr, $value:expr) => {
                self.$map.entry($key.as_str()).or_default().push(RegisterWrite {
                    id,
                    called_us,
                    acked_us,
                    value: $value,
                })
            };
        }
        // The user or item did not exist, so the write had no effect.
        if matches!(operation.response(), Some(CallResponse::Absent {})) {
            return;
        }
        match &operation.call {
            ClientCall::SetConsent { user, consent } => write!(recommend, user, consent.recommend),
            ClientCall::SetBlocks { user, items } => write!(blocks, user, items),
            ClientCall::TakeDown { item } => write!(taken_down, item, true),
            ClientCall::Restore { item } => write!(taken_down, item, false),
            ClientCall::DeleteItem { item } => write!(deleted, item, true),
            ClientCall::PutItem { item, .. } => write!(deleted, item, false),
            ClientCall::EraseUser { user } => {
                write!(blocks, user, &NO_BLOCKS);
                write!(erased, user, true);
            }
            ClientCall::Event { user, .. } => {
                let is_rejected =
                    matches!(operation.response(), Some(CallResponse::Event { outcome, .. }) if !outcome.is_stored());
                if !is_rejected {
                    write!(erased, user, false);
                }
            }
            _ => {}
        }
    }
}

fn index_by_key<T>(writes: BTreeMap<&str, Vec<RegisterWrite<T>>>) -> BTreeMap<&str, RegisterWrites<T>> {
    writes.into_iter().map(|(key, writes)| (key, RegisterWrites::new(writes))).collect()
}

pub(super) fn check(history: &History) -> CheckVerdict {
    let writes = RestrictionWrites::from_history(history);
    let checker = ConsentChecker {
        recommend: index_by_key(writes.recommend),
        blocks: index_by_key(writes.blocks),
        taken_down: index_by_key(writes.taken_down),
        deleted: index_by_key(writes.deleted),
        erased: index_by_key(writes.erased),
    };
    let mut violations = ViolationCollector::default();
    for operation in &history.operations {
        let user = operation.call.user().unwrap_or_default();
        match operation.response() {
            Some(CallResponse::Recommendations(recommendation)) => {
                checker.check_personalization(operation, user, recommendation, &mut violations);
                checker.check_blocks(operation, user, recommendation, &mut violations);
                for item in &recommendation.items {
                    checker.check_removed_item(operation, &item.id, true, &mut violations);
                }
            }
            Some(CallResponse::FoundItems(items)) => {
                for (item, is_taken_down) in items {
                    checker.check_removed_item(operation, item, !is_taken_down, &mut violations);
                }
            }
            Some(CallResponse::Item { is_taken_down, .. }) => {
                if let ClientCall::ReadItem { item } = &operation.call {
                    checker.check_removed_item(operation, item, !is_taken_down, &mut violations);
                }
            }
            _ => {}
        }
    }
    violations.into_verdict("no response followed an opt-out, a block, a take-down, a deletion or an erasure")
}

struct ConsentChecker<'a> {
    recommend: BTreeMap<&'a str, RegisterWrites<bool>>,
    blocks: BTreeMap<&'a str, RegisterWrites<&'a BTreeSet<String>>>,
    taken_down: BTreeMap<&'a str, RegisterWrites<bool>>,
    deleted: BTreeMap<&'a str, RegisterWrites<bool>>,
    erased: BTreeMap<&'a str, RegisterWrites<bool>>,
}

impl ConsentChecker<'_> {
    fn check_personalization(
        &self,
        operation: &ClientOperation,
        user: &str,
        recommendation: &RecordedRecommendation,
        violations: &mut ViolationCollector,
    ) {
        let returned_us = operation.returned_us.unwrap_or(u64::MAX);
        let rules = [
            (self.recommend.get(user), false, "personalized after opt-out", "opted out"),
            (self.erased.get(user), true, "personalized after erasure", "was erased"),
        ];
        for (register, forbidding_value, kind, reason) in rules {
            let Some(register) = register else { continue };
            let (candidates, may_be_unwritten) = register.visible_writes(operation.called_us, returned_us);
            let is_forbidden = !may_be_unwritten && candidates.iter().all(|write| write.value == forbidding_value);
            if !is_forbidden {
                continue;
            }
            let Some(write) = candidates.first() else { continue };

            violations.checked_count += 1;
            if recommendation.is_personalized() {
                let message = format!(
                    "{} returned a personalized response at {} for {user}, who {reason} at {}",
                    operation.gateway,
                    format_seconds(returned_us),
                    format_seconds(write.acked_us.unwrap_or_default())
                );
                violations.add(kind, message, vec![write.id, operation.id], Some(returned_us));
            }
        }
    }

    /// Checks that no blocked item is recommended, even if the leader of the user's shard was unreachable.
    fn check_blocks(
        &self,
        operation: &ClientOperation,
        user: &str,
        recommendation: &RecordedRecommendation,
        violations: &mut ViolationCollector,
    ) {
        let Some(register) = self.blocks.get(user) else { return };
        let returned_us = operation.returned_us.unwrap_or(u64::MAX);
        let (candidates, may_be_unwritten) = register.visible_writes(operation.called_us, returned_us);
        if may_be_unwritten || candidates.iter().all(|write| write.value.is_empty()) {
            return;
        }
        violations.checked_count += 1;
        let is_blocked = |id: &&String| candidates.iter().all(|write| write.value.contains(*id));
        for id in recommendation.items.iter().map(|item| &item.id).filter(is_blocked) {
            let message = format!("{} showed {id} to {user}, who blocks it", operation.gateway);
            let writes = candidates.iter().map(|write| write.id).chain([operation.id]).collect();
            violations.add("blocked item shown", message, writes, Some(returned_us));
        }
    }

    /// Checks that an item in a response is neither deleted nor taken down. `is_shown` is false if the response marks
    /// the item as taken down, in which case only deletion is checked.
    fn check_removed_item(
        &self,
        operation: &ClientOperation,
        id: &str,
        is_shown: bool,
        violations: &mut ViolationCollector,
    ) {
        let returned_us = operation.returned_us.unwrap_or(u64::MAX);
        let rules = [
            (self.deleted.get(id), "deleted item shown", "was deleted"),
            (self.taken_down.get(id).filter(|_| is_shown), "taken-down item shown", "is taken down"),
        ];
        for (register, kind, reason) in rules {
            let Some(register) = register else { continue };
            let (candidates, may_be_unwritten) = register.visible_writes(operation.called_us, returned_us);
            violations.checked_count += 1;
            if !may_be_unwritten && candidates.iter().all(|write| write.value) {
                let message =
                    format!("{} showed {id} at {}, which {reason}", operation.gateway, format_seconds(returned_us));
                let writes = candidates.iter().map(|write| write.id).chain([operation.id]).collect();
                violations.add(kind, message, writes, Some(returned_us));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::{
        HistoryBuilder, blocks, consent, degraded, discard, event, recorded_recommendation, violation_kinds,
    };
    use super::*;
    use crate::history::{RecordedEventOutcome, RecordedItemSource, UserListKind};

    fn check_history(build: impl FnOnce(&mut HistoryBuilder)) -> CheckVerdict {
        let mut builder = HistoryBuilder::new();
        build(&mut builder);
        check(&builder.history)
    }

    fn personalized() -> RecordedRecommendation {
        recorded_recommendation(RecordedItemSource::Model, &["i1", "i2"])
    }

    fn item(call: fn(String) -> ClientCall) -> ClientCall {
        call("i1".to_owned())
    }

    #[test]
    fn a_response_that_obeys_all_restrictions_passes() {
        let verdict = check_history(|builder| {
            builder
                .done((0, 5), consent(false))
                .done((0, 5), blocks(&["i9"]))
                .done((0, 5), item(|item| ClientCall::TakeDown { item }));
            builder.recommendation((6, 9), "u1", recorded_recommendation(RecordedItemSource::Popular, &["i2", "i3"]));
        });
        assert!(verdict.is_pass(), "{verdict}");
        assert!(matches!(
            check_history(|builder| discard(builder.recommendation((6, 9), "u1", personalized()))),
            CheckVerdict::NotApplicable { .. }
        ));
    }

    #[test]
    fn a_personalized_response_after_an_acked_opt_out_fails_on_any_gateway() {
        let verdict = check_history(|builder| {
            builder.done((0, 5), consent(false)).with_client(2, 3).recommendation((6, 9), "u1", personalized());
        });
        assert_eq!(violation_kinds(&verdict), ["personalized after opt-out"]);
    }

    #[test]
    fn personalization_is_allowed_during_an_opt_out_or_after_a_possible_opt_in() {
        let allowed_cases: [fn(&mut HistoryBuilder); 4] = [
            |builder| discard(builder.done((0, 5), consent(false)).recommendation((4, 9), "u1", personalized())),
            |builder| discard(builder.unknown((0, 5), consent(false)).recommendation((6, 9), "u1", personalized())),
            |builder| {
                builder.done((0, 5), consent(false));
                builder.unknown((6, 9), consent(true));
                builder.recommendation((10, 11), "u1", personalized());
            },
            |builder| {
                builder.done((0, 5), consent(false));
                builder.done((3, 9), consent(true));
                builder.recommendation((10, 11), "u1", personalized());
            },
        ];
        for build in allowed_cases {
            assert!(!check_history(build).is_fail(), "{}", check_history(build));
        }
        let rejected_opt_in: fn(&mut HistoryBuilder) = |builder| {
            builder.done((0, 5), consent(false));
            builder.rejected((6, 9), consent(true));
            builder.recommendation((10, 11), "u1", personalized());
        };
        assert_eq!(violation_kinds(&check_history(rejected_opt_in)), ["personalized after opt-out"]);
    }

    #[test]
    fn showing_a_blocked_item_fails_even_in_a_degraded_response() {
        let block = |builder: &mut HistoryBuilder| discard(builder.done((0, 5), blocks(&["i1"])));
        let shown = check_history(|builder| {
            block(builder);
            builder.with_client(2, 2);
            builder.recommendation((6, 9), "u1", recorded_recommendation(RecordedItemSource::Popular, &["i1", "i2"]));
        });
        assert_eq!(violation_kinds(&shown), ["blocked item shown"]);
        let degraded_response = check_history(|builder| {
            block(builder);
            builder.recommendation(
                (6, 9),
                "u1",
                degraded(
                    recorded_recommendation(RecordedItemSource::Popular, &["i1"]),
                    crate::history::RecordedDegradationKind::UserState,
                    "users/0",
                ),
            );
        });
        assert_eq!(violation_kinds(&degraded_response), ["blocked item shown"]);
        let unblocked = check_history(|builder| {
            block(builder);
            builder.unknown((6, 7), blocks(&[])).recommendation((8, 9), "u1", personalized());
        });
        assert!(!unblocked.is_fail(), "{unblocked}");
        let blocked_by_both = check_history(|builder| {
            block(builder);
            builder.unknown((6, 7), blocks(&["i1", "i2"])).recommendation((8, 9), "u1", personalized());
        });
        assert_eq!(
            violation_kinds(&blocked_by_both),
            ["blocked item shown"],
            "an item on both block lists should be reported when it is shown"
        );
    }

    #[test]
    fn showing_a_taken_down_item_fails_until_it_may_have_been_restored() {
        let take_down =
            |builder: &mut HistoryBuilder| discard(builder.done((0, 5), item(|item| ClientCall::TakeDown { item })));
        let shown = check_history(|builder| {
            take_down(builder);
            builder.with_client(2, 2);
            builder.recommendation((6, 9), "u2", recorded_recommendation(RecordedItemSource::Popular, &["i1"]));
        });
        assert_eq!(violation_kinds(&shown), ["taken-down item shown"]);
        let read = check_history(|builder| {
            take_down(builder);
            let response = CallResponse::Item { title: String::new(), is_taken_down: false, events: 0 };
            builder.call((6, 9), item(|item| ClientCall::ReadItem { item }), CallOutcome::Ok(response));
        });
        assert_eq!(violation_kinds(&read), ["taken-down item shown"]);
        let found = check_history(|builder| {
            take_down(builder);
            let response = CallResponse::FoundItems([("i1".to_owned(), false)].into());
            builder.call((6, 9), ClientCall::FindItems { title: "w".to_owned() }, CallOutcome::Ok(response));
        });
        assert_eq!(violation_kinds(&found), ["taken-down item shown"]);
        let verdict_after = |make_call: fn(String) -> ClientCall| {
            check_history(|builder| {
                take_down(builder);
                builder.unknown((6, 7), item(make_call));
                builder.recommendation((8, 9), "u2", recorded_recommendation(RecordedItemSource::Popular, &["i1"]));
            })
        };
        assert!(!verdict_after(|item| ClientCall::Restore { item }).is_fail());
        assert_eq!(
            violation_kinds(&verdict_after(|item| ClientCall::DeleteItem { item })),
            ["taken-down item shown"],
            "deleting an item should not end its take-down"
        );
    }

    #[test]
    fn showing_a_deleted_item_fails_until_it_is_put_again() {
        let delete =
            |builder: &mut HistoryBuilder| discard(builder.done((0, 5), item(|item| ClientCall::DeleteItem { item })));
        let after_event = check_history(|builder| {
            delete(builder);
            builder.call((6, 7), event("a"), CallOutcome::Ok(CallResponse::Done {}));
            builder.with_client(2, 2);
            builder.recommendation((8, 9), "u2", recorded_recommendation(RecordedItemSource::Popular, &["i1"]));
        });
        assert_eq!(
            violation_kinds(&after_event),
            ["deleted item shown"],
            "an event should not bring a deleted item back"
        );
        let read = check_history(|builder| {
            delete(builder);
            let response = CallResponse::Item { title: String::new(), is_taken_down: true, events: 0 };
            builder.call((6, 9), item(|item| ClientCall::ReadItem { item }), CallOutcome::Ok(response));
        });
        assert_eq!(violation_kinds(&read), ["deleted item shown"]);
        let put = check_history(|builder| {
            delete(builder);
            builder.unknown((6, 7), item(|item| ClientCall::PutItem { item, title: String::new() }));
            builder.recommendation((8, 9), "u2", recorded_recommendation(RecordedItemSource::Popular, &["i1"]));
        });
        assert!(!put.is_fail(), "{put}");
    }

    #[test]
    fn items_to_buy_again_must_obey_opt_outs_blocks_and_take_downs() {
        let verdict = check_history(|builder| {
            builder.done((0, 5), consent(false)).done((0, 5), blocks(&["i2"]));
            builder.done((0, 5), item(|item| ClientCall::TakeDown { item }));
            let purchases = recorded_recommendation(RecordedItemSource::History, &["i1", "i2"]);
            builder.row((6, 9), UserListKind::BuyAgain {}, purchases);
        });
        let mut kinds = violation_kinds(&verdict);
        kinds.sort();
        assert_eq!(kinds, ["blocked item shown", "personalized after opt-out", "taken-down item shown"]);
    }

    #[test]
    fn an_opt_out_outlives_the_erasure() {
        let verdict = check_history(|builder| {
            builder.done((0, 1), consent(false)).done((2, 3), ClientCall::EraseUser { user: "u1".to_owned() });
            builder.unknown((4, 5), event("b")).recommendation((6, 7), "u1", personalized());
        });
        assert_eq!(violation_kinds(&verdict), ["personalized after opt-out"]);
    }

    #[test]
    fn taking_down_a_missing_item_has_no_effect() {
        let verdict = check_history(|builder| {
            builder.call((0, 5), item(|item| ClientCall::TakeDown { item }), CallOutcome::Ok(CallResponse::Absent {}));
            builder.recommendation((6, 9), "u2", recorded_recommendation(RecordedItemSource::Popular, &["i1"]));
        });
        assert!(!verdict.is_fail(), "{verdict}");
    }

    #[test]
    fn an_erased_user_gets_no_personalization_until_the_next_event() {
        let erase = || ClientCall::EraseUser { user: "u1".to_owned() };
        let erased = check_history(|builder| {
            builder.event((0, 2), "a", RecordedEventOutcome::Accepted, "").done((5, 6), erase());
            builder.recommendation((7, 8), "u1", personalized());
        });
        assert_eq!(violation_kinds(&erased), ["personalized after erasure"]);
        let after_new_event = check_history(|builder| {
            builder.done((5, 6), erase()).unknown((6, 7), event("b")).recommendation((8, 9), "u1", personalized());
        });
        assert!(!after_new_event.is_fail(), "{after_new_event}");
    }
}
