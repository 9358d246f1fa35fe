//! Tests the linearizability search on handwritten histories, and compares it with stateright's tester.

use super::super::history_builder::{
    HistoryBuilder, blocks, consent, event, first_violation, recorded_recommendation, violation_kinds,
};
use super::objects::{RegisterAccess, RegisterSpec};
use super::search::{LinearizationResult, ObjectCall, search};
use super::*;
use crate::history::{CallOutcome, ClientCall, RecordedConsent, RecordedEventOutcome, RecordedItemSource};
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use stateright::semantics::register::{Register as StaterightRegister, RegisterOp, RegisterRet};
use stateright::semantics::{ConsistencyTester, LinearizabilityTester};
use std::collections::BTreeSet;

fn verdict_for(build: impl FnOnce(&mut HistoryBuilder)) -> CheckVerdict {
    let mut builder = HistoryBuilder::new();
    build(&mut builder);
    check(&builder.history)
}

fn read_consent(builder: &mut HistoryBuilder, times: (u64, u64), recommend: bool) -> &mut HistoryBuilder {
    let consent = RecordedConsent { recommend, ..RecordedConsent::default() };
    builder.call(
        times,
        ClientCall::ReadConsent { user: "u1".to_owned() },
        CallOutcome::Ok(CallResponse::Consent(consent)),
    )
}

fn read_event_count(builder: &mut HistoryBuilder, times: (u64, u64), events: u64) -> &mut HistoryBuilder {
    let response = CallResponse::User {
        consent: RecordedConsent::default(),
        blocks: BTreeSet::new(),
        attributes: BTreeMap::new(),
        events,
    };
    builder.call(times, ClientCall::ReadUser { user: "u1".to_owned() }, CallOutcome::Ok(response))
}

#[test]
fn linearizable_reads_pass() {
    let verdict = verdict_for(|builder| {
        read_consent(builder, (0, 1), true).done((2, 9), consent(false));
        read_consent(builder, (3, 4), true);
        read_consent(builder, (5, 6), false).unknown((10, 11), consent(true));
        read_consent(builder, (12, 13), false);
        read_consent(builder, (14, 15), true);
    });
    assert!(verdict.is_pass(), "{verdict}");
}

#[test]
fn a_stale_read_fails_and_the_evidence_is_the_read_and_its_writes() {
    let verdict = verdict_for(|builder| {
        for time in 0..20 {
            read_consent(builder, (time, time), true);
        }
        builder.done((20, 21), consent(false));
        read_consent(builder, (22, 23), false);
        read_consent(builder, (24, 25), true);
        read_consent(builder, (26, 27), false);
    });
    assert_eq!(violation_kinds(&verdict), ["not linearizable"]);
    assert_eq!(first_violation(&verdict).operations, [20, 22]);
}

#[test]
fn a_value_that_reverts_fails_with_both_reads_as_evidence() {
    let verdict = verdict_for(|builder| {
        builder.done((0, 100), consent(false));
        read_consent(builder, (1, 2), false);
        read_consent(builder, (3, 4), true);
    });
    assert_eq!(first_violation(&verdict).operations, [0, 1, 2]);
}

#[test]
fn an_unknown_write_applies_at_most_once_and_a_rejected_write_never() {
    let twice = verdict_for(|builder| {
        builder.unknown((0, 1), consent(false));
        read_consent(builder, (2, 3), false).done((4, 5), consent(true));
        read_consent(builder, (6, 7), false);
    });
    assert_eq!(violation_kinds(&twice), ["not linearizable"]);
    let rejected = verdict_for(|builder| {
        builder.rejected((0, 1), consent(false));
        read_consent(builder, (2, 3), false);
    });
    assert_eq!(violation_kinds(&rejected), ["not linearizable"]);
}

#[test]
fn a_block_list_that_is_lost_or_merged_fails() {
    let verdict_after_reading = |items: &[&str]| {
        let items: BTreeSet<String> = items.iter().map(|item| (*item).to_owned()).collect();
        verdict_for(|builder| {
            builder.done((0, 1), blocks(&["i1"])).done((2, 3), blocks(&["i2"]));
            builder.call(
                (4, 5),
                ClientCall::ReadBlocks { user: "u1".to_owned() },
                CallOutcome::Ok(CallResponse::Blocks(items)),
            );
        })
    };
    assert!(verdict_after_reading(&["i2"]).is_pass());
    for wrong_list in [&["i1"][..], &[], &["i1", "i2"]] {
        assert_eq!(violation_kinds(&verdict_after_reading(wrong_list)), ["not linearizable"], "{wrong_list:?}");
    }
}

#[test]
fn the_event_count_includes_every_acked_event_once() {
    let verdict_for_count = |events| {
        verdict_for(|builder| {
            builder.event((0, 1), "a", RecordedEventOutcome::Accepted, "").unknown((2, 3), event("b"));
            builder.event((4, 5), "b", RecordedEventOutcome::Duplicate, "").unknown((4, 5), event("c"));
            read_event_count(builder, (6, 7), events);
        })
    };
    assert!(verdict_for_count(2).is_pass() && verdict_for_count(3).is_pass());
    assert_eq!(
        violation_kinds(&verdict_for_count(1)),
        ["not linearizable"],
        "a count that misses an acknowledged event should be a violation"
    );
    assert_eq!(
        violation_kinds(&verdict_for_count(4)),
        ["not linearizable"],
        "a count that includes an event twice should be a violation"
    );
}

#[test]
fn calls_that_pile_up_during_an_outage_get_a_verdict() {
    let verdict_for_count = |events| {
        verdict_for(|builder| {
            for number in 0..25 {
                let retried = format!("retried-{number}");
                builder.unknown((number, 50), event(&retried));
                builder.event((60, 100 + number), &retried, RecordedEventOutcome::Duplicate, "");
                builder.event((number, 100 + number), &format!("slow-{number}"), RecordedEventOutcome::Accepted, "");
                read_event_count(builder, (number, 100 + number), number);
            }
            read_event_count(builder, (200, 201), events);
        })
    };
    assert!(verdict_for_count(50).is_pass());
    assert_eq!(violation_kinds(&verdict_for_count(49)), ["not linearizable"]);
}

#[test]
fn an_event_that_is_reported_as_new_after_it_was_acked_fails() {
    for first_outcome in [RecordedEventOutcome::Accepted, RecordedEventOutcome::Duplicate] {
        let verdict = verdict_for(|builder| {
            builder.event((0, 1), "a", first_outcome, "").event((2, 3), "a", RecordedEventOutcome::Accepted, "");
            read_event_count(builder, (4, 5), 1);
        });
        assert_eq!(violation_kinds(&verdict), ["not linearizable"]);
    }
}

#[test]
fn an_erasure_resets_the_event_count() {
    let erase = || ClientCall::EraseUser { user: "u1".to_owned() };
    let verdict_for_count = |events| {
        verdict_for(|builder| {
            builder.event((0, 1), "a", RecordedEventOutcome::Accepted, "").done((2, 3), erase());
            read_event_count(builder, (4, 5), events);
        })
    };
    assert!(verdict_for_count(0).is_pass());
    assert_eq!(violation_kinds(&verdict_for_count(1)), ["not linearizable"]);
}

#[test]
fn activation_epochs_must_be_unique_and_increasing() {
    let activate = |builder: &mut HistoryBuilder, times, version, epoch| {
        builder.call(
            times,
            ClientCall::Activate { version },
            CallOutcome::Ok(CallResponse::Activated { version, epoch }),
        );
    };
    let with_second_activation = |called_us: u64, version: u64, epoch: u64| {
        verdict_for(|builder| {
            activate(builder, (0, 5), 1, 4);
            activate(builder, (called_us, called_us + 5), version, epoch);
        })
    };
    assert!(with_second_activation(6, 2, 5).is_pass());
    assert!(with_second_activation(3, 2, 3).is_pass());
    assert_eq!(violation_kinds(&with_second_activation(6, 2, 3)), ["epoch decreased"]);
    assert_eq!(violation_kinds(&with_second_activation(3, 2, 4)), ["conflicting activations"]);
}

#[test]
fn an_item_of_an_acked_event_is_not_shown_again() {
    let verdict_after_event = |build: fn(&mut HistoryBuilder)| {
        verdict_for(|builder| {
            builder.event((0, 5), "a", RecordedEventOutcome::Accepted, "");
            build(builder);
        })
    };
    let verdict = verdict_after_event(|builder| {
        builder.with_client(2, 2);
        builder.recommendation((6, 9), "u1", recorded_recommendation(RecordedItemSource::Popular, &["item-of-a"]));
    });
    assert_eq!(violation_kinds(&verdict), ["seen item shown"]);
    let allowed_cases: [fn(&mut HistoryBuilder); 3] = [
        |builder| {
            builder.recommendation((4, 9), "u1", recorded_recommendation(RecordedItemSource::Popular, &["item-of-a"]));
        },
        |builder| {
            builder.recommendation((6, 9), "u2", recorded_recommendation(RecordedItemSource::Popular, &["item-of-a"]));
        },
        |builder| {
            builder.unknown((6, 7), consent(false));
            builder.recommendation((8, 9), "u1", recorded_recommendation(RecordedItemSource::Popular, &["item-of-a"]));
        },
    ];
    for build in allowed_cases {
        assert!(!verdict_after_event(build).is_fail(), "{}", verdict_after_event(build));
    }
}

#[test]
fn a_search_over_its_budget_is_undecided() {
    let write =
        |id: u64| ObjectCall { id, called_us: 0, returned_us: Some(100 + id), action: RegisterAccess::Write(id) };
    let mut object_calls: Vec<ObjectCall<RegisterAccess<u64>>> = (1..=12).map(write).collect();
    object_calls.push(ObjectCall { id: 99, called_us: 200, returned_us: Some(300), action: RegisterAccess::Read(77) });
    assert_eq!(search(&RegisterSpec::default(), &object_calls, &mut 1_000), LinearizationResult::BudgetExhausted);
}

/// A read or write by one thread, with its call and return times.
#[derive(Clone, Debug)]
struct ThreadCall {
    thread: usize,
    called: u64,
    /// `None` for a call that never returns. Its thread makes no further calls.
    returned: Option<u64>,
    access: RegisterAccess<u64>,
}

/// Generates calls of three threads on a register with three possible values. All times are distinct, so that both
/// testers see the same order of events.
fn thread_calls() -> impl Strategy<Value = Vec<ThreadCall>> {
    let call_parameters = (0..3usize, any::<bool>(), 0..3u64, 1..9u64, 1..9u64, 0..10u8);
    prop::collection::vec(call_parameters, 1..9).prop_map(|parameters| {
        let mut now = [0u64; 3];
        let mut is_finished = [false; 3];
        let mut calls = Vec::new();
        for (index, (thread, is_write, value, pause, duration, return_roll)) in parameters.into_iter().enumerate() {
            if is_finished[thread] {
                continue;
            }
            // Adding the call's index makes all times distinct.
            let called = (now[thread] + pause) * 100 + index as u64 * 2;
            let returned = (now[thread] + pause + duration) * 100 + index as u64 * 2 + 1;
            now[thread] += pause + duration + 1;
            is_finished[thread] = return_roll == 0;
            let access = if is_write { RegisterAccess::Write(value) } else { RegisterAccess::Read(value) };
            calls.push(ThreadCall { thread, called, returned: (return_roll > 0).then_some(returned), access });
        }
        calls
    })
}

fn is_linearizable_by_stateright(calls: &[ThreadCall]) -> bool {
    let mut events: Vec<(u64, bool, &ThreadCall)> = Vec::new();
    for call in calls {
        events.push((call.called, false, call));
        events.extend(call.returned.map(|returned| (returned, true, call)));
    }
    events.sort_by_key(|(time, ..)| *time);
    let mut tester = LinearizabilityTester::new(StaterightRegister(0u64));
    for (_, is_return, call) in events {
        let result = match (&call.access, is_return) {
            (RegisterAccess::Write(value), false) => tester.on_invoke(call.thread, RegisterOp::Write(*value)),
            (RegisterAccess::Read(_), false) => tester.on_invoke(call.thread, RegisterOp::Read),
            (RegisterAccess::Write(_), true) => tester.on_return(call.thread, RegisterRet::WriteOk),
            (RegisterAccess::Read(value), true) => tester.on_return(call.thread, RegisterRet::ReadOk(*value)),
        };
        assert!(result.is_ok(), "the threads take turns");
    }
    tester.is_consistent()
}

fn is_linearizable_by_search(calls: &[ThreadCall]) -> bool {
    let has_effect_or_result =
        |call: &&ThreadCall| call.returned.is_some() || matches!(call.access, RegisterAccess::Write(_));
    let to_object_call = |(id, call): (usize, &ThreadCall)| ObjectCall {
        id: id as u64,
        called_us: call.called,
        returned_us: call.returned,
        action: call.access.clone(),
    };
    let object_calls: Vec<ObjectCall<RegisterAccess<u64>>> =
        calls.iter().filter(has_effect_or_result).enumerate().map(to_object_call).collect();
    match search(&RegisterSpec::default(), &object_calls, &mut 1_000_000) {
        LinearizationResult::Linearizable => true,
        LinearizationResult::Violation(_) => false,
        LinearizationResult::BudgetExhausted => panic!("the search should reach a verdict on so few calls: {calls:?}"),
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(3_000))]

    #[test]
    fn the_search_agrees_with_stateright(calls in thread_calls()) {
        prop_assert_eq!(is_linearizable_by_search(&calls), is_linearizable_by_stateright(&calls));
    }
}

#[test]
fn the_generated_calls_include_both_linearizable_and_non_linearizable_cases() {
    let mut runner = proptest::test_runner::TestRunner::deterministic();
    let mut verdict_counts = [0; 2];
    for _ in 0..500 {
        let calls = thread_calls().new_tree(&mut runner).unwrap().current();
        verdict_counts[usize::from(is_linearizable_by_stateright(&calls))] += 1;
    }
    assert!(
        verdict_counts.iter().all(|count| *count > 50),
        "too few histories were linearizable, or too few were not: {verdict_counts:?}"
    );
}
