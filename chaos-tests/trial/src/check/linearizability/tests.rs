//! Tests the linearizability search on handwritten histories, and compares it with stateright's tester.

use super::super::history_builder::{
    HistoryBuilder, blocks, consent, discard, event, first_violation, recorded_recommendation, violation_kinds,
};
use super::objects::{RegisterAccess, RegisterSpec};
use super::search::{LinearizationResult, ObjectCall, search};
use super::*;
use crate::history::{CallOutcome, ClientCall, RecordedConsent, RecordedEventOutcome, RecordedItemSource};
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use stateright::semantics::register::{Register as TheirRegister, RegisterOp, RegisterRet};
use stateright::semantics::{ConsistencyTester, LinearizabilityTester};
use std::collections::BTreeSet;

fn verdict_for(tell: impl FnOnce(&mut HistoryBuilder)) -> CheckVerdict {
    let mut builder = HistoryBuilder::new();
    tell(&mut builder);
    check(&builder.history)
}

fn reads(builder: &mut HistoryBuilder, times: (u64, u64), recommend: bool) -> &mut HistoryBuilder {
    let said = RecordedConsent { recommend, ..RecordedConsent::default() };
    builder.call(times, ClientCall::ReadConsent { user: "u1".to_owned() }, CallOutcome::Ok(CallResponse::Consent(said)))
}

fn counts(builder: &mut HistoryBuilder, times: (u64, u64), events: u64) -> &mut HistoryBuilder {
    let said = CallResponse::User {
        consent: RecordedConsent::default(),
        blocks: BTreeSet::new(),
        attributes: BTreeMap::new(),
        events,
    };
    builder.call(times, ClientCall::ReadUser { user: "u1".to_owned() }, CallOutcome::Ok(said))
}

#[test]
fn reads_that_some_order_explains_pass() {
    let verdict = verdict_for(|builder| {
        reads(builder, (0, 1), true).done((2, 9), consent(false));
        reads(builder, (3, 4), true);
        reads(builder, (5, 6), false).unknown((10, 11), consent(true));
        reads(builder, (12, 13), false);
        reads(builder, (14, 15), true);
    });
    assert!(verdict.is_pass(), "{verdict}");
}

#[test]
fn a_stale_read_fails_and_the_evidence_is_the_read_and_its_writes() {
    let verdict = verdict_for(|builder| {
        (0..20).for_each(|time| discard(reads(builder, (time, time), true)));
        builder.done((20, 21), consent(false));
        reads(builder, (22, 23), false);
        reads(builder, (24, 25), true);
        reads(builder, (26, 27), false);
    });
    assert_eq!(violation_kinds(&verdict), ["not linearizable"]);
    assert_eq!(first_violation(&verdict).operations, [20, 22]);
}

#[test]
fn values_that_go_there_and_back_fail_with_both_reads_as_evidence() {
    let verdict = verdict_for(|builder| {
        builder.done((0, 100), consent(false));
        reads(builder, (1, 2), false);
        reads(builder, (3, 4), true);
    });
    assert_eq!(first_violation(&verdict).operations, [0, 1, 2]);
}

#[test]
fn an_unknown_write_happens_once_and_a_refused_one_never() {
    let twice = verdict_for(|builder| {
        builder.unknown((0, 1), consent(false));
        reads(builder, (2, 3), false).done((4, 5), consent(true));
        reads(builder, (6, 7), false);
    });
    assert_eq!(violation_kinds(&twice), ["not linearizable"]);
    let refused = verdict_for(|builder| {
        builder.rejected((0, 1), consent(false));
        reads(builder, (2, 3), false);
    });
    assert_eq!(violation_kinds(&refused), ["not linearizable"]);
}

#[test]
fn a_block_list_that_is_lost_or_merged_fails() {
    let told = |seen: &[&str]| {
        let seen: BTreeSet<String> = seen.iter().map(|item| (*item).to_owned()).collect();
        verdict_for(|builder| {
            builder.done((0, 1), blocks(&["i1"])).done((2, 3), blocks(&["i2"]));
            builder.call(
                (4, 5),
                ClientCall::ReadBlocks { user: "u1".to_owned() },
                CallOutcome::Ok(CallResponse::Blocks(seen)),
            );
        })
    };
    assert!(told(&["i2"]).is_pass());
    for problems in [&["i1"][..], &[], &["i1", "i2"]] {
        assert_eq!(violation_kinds(&told(problems)), ["not linearizable"], "{problems:?}");
    }
}

#[test]
fn a_count_has_every_acked_event_once() {
    let told = |events| {
        verdict_for(|builder| {
            builder.event((0, 1), "a", RecordedEventOutcome::Accepted, "").unknown((2, 3), event("b"));
            builder.event((4, 5), "b", RecordedEventOutcome::Duplicate, "").unknown((4, 5), event("c"));
            counts(builder, (6, 7), events);
        })
    };
    assert!(told(2).is_pass() && told(3).is_pass());
    assert_eq!(violation_kinds(&told(1)), ["not linearizable"], "an acked event is not counted");
    assert_eq!(violation_kinds(&told(4)), ["not linearizable"], "an event is counted twice");
}

#[test]
fn an_erasure_sets_everything_back() {
    let erase = || ClientCall::EraseUser { user: "u1".to_owned() };
    let told = |events| {
        verdict_for(|builder| {
            builder.event((0, 1), "a", RecordedEventOutcome::Accepted, "").done((2, 3), erase());
            counts(builder, (4, 5), events);
        })
    };
    assert!(told(0).is_pass());
    assert_eq!(violation_kinds(&told(1)), ["not linearizable"]);
}

#[test]
fn activations_are_entries_of_one_log() {
    let activate = |builder: &mut HistoryBuilder, times, version, epoch| {
        builder.call(
            times,
            ClientCall::Activate { version },
            CallOutcome::Ok(CallResponse::Activated { version, epoch }),
        );
    };
    let told = |second: (u64, u64, u64)| {
        verdict_for(|builder| {
            activate(builder, (0, 5), 1, 4);
            activate(builder, (second.0, second.0 + 5), second.1, second.2);
        })
    };
    assert!(told((6, 2, 5)).is_pass() && told((3, 2, 3)).is_pass());
    assert_eq!(violation_kinds(&told((6, 2, 3))), ["epoch went back"]);
    assert_eq!(violation_kinds(&told((3, 2, 4))), ["two versions of an epoch"]);
}

#[test]
fn an_item_of_an_acked_event_is_not_shown_again() {
    let ask = |tell: fn(&mut HistoryBuilder)| {
        verdict_for(|builder| {
            builder.event((0, 5), "a", RecordedEventOutcome::Accepted, "");
            tell(builder);
        })
    };
    let verdict = ask(|builder| {
        discard(builder.with_client(2, 2).recommendation(
            (6, 9),
            "u1",
            recorded_recommendation(RecordedItemSource::Popular, &["item-of-a"]),
        ))
    });
    assert_eq!(violation_kinds(&verdict), ["seen item shown"]);
    let free: [fn(&mut HistoryBuilder); 3] = [
        |builder| {
            discard(builder.recommendation(
                (4, 9),
                "u1",
                recorded_recommendation(RecordedItemSource::Popular, &["item-of-a"]),
            ))
        },
        |builder| {
            discard(builder.recommendation(
                (6, 9),
                "u2",
                recorded_recommendation(RecordedItemSource::Popular, &["item-of-a"]),
            ))
        },
        |builder| {
            discard(builder.unknown((6, 7), consent(false)).recommendation(
                (8, 9),
                "u1",
                recorded_recommendation(RecordedItemSource::Popular, &["item-of-a"]),
            ))
        },
    ];
    for tell in free {
        assert!(!ask(tell).is_fail(), "{}", ask(tell));
    }
}

#[test]
fn a_search_over_its_budget_is_undecided() {
    let write = |place: u64| ObjectCall {
        id: place,
        called_us: 0,
        returned_us: Some(100 + place),
        action: RegisterAccess::Write(place),
    };
    let mut entries: Vec<ObjectCall<RegisterAccess<u64>>> = (1..=12).map(write).collect();
    entries.push(ObjectCall { id: 99, called_us: 200, returned_us: Some(300), action: RegisterAccess::Read(77) });
    assert_eq!(search(&RegisterSpec::default(), &entries, &mut 1_000), LinearizationResult::BudgetExhausted);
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
    let one = (0..3usize, any::<bool>(), 0..3u64, 1..9u64, 1..9u64, 0..10u8);
    prop::collection::vec(one, 1..9).prop_map(|drawn| {
        let mut now = [0u64; 3];
        let mut is_finished = [false; 3];
        let mut turns = Vec::new();
        for (place, (thread, is_write, value, pause, length, fate)) in drawn.into_iter().enumerate() {
            if is_finished[thread] {
                continue;
            }
            // Adding the call's index makes all times distinct.
            let called = (now[thread] + pause) * 100 + place as u64 * 2;
            let returned = (now[thread] + pause + length) * 100 + place as u64 * 2 + 1;
            now[thread] += pause + length + 1;
            is_finished[thread] = fate == 0;
            let access = if is_write { RegisterAccess::Write(value) } else { RegisterAccess::Read(value) };
            turns.push(ThreadCall { thread, called, returned: (fate > 0).then_some(returned), access });
        }
        turns
    })
}

fn is_linearizable_by_stateright(turns: &[ThreadCall]) -> bool {
    let mut events: Vec<(u64, bool, &ThreadCall)> = Vec::new();
    for turn in turns {
        events.push((turn.called, false, turn));
        events.extend(turn.returned.map(|returned| (returned, true, turn)));
    }
    events.sort_by_key(|(at, ..)| *at);
    let mut tester = LinearizabilityTester::new(TheirRegister(0u64));
    for (_, is_return, turn) in events {
        let done = match (&turn.access, is_return) {
            (RegisterAccess::Write(value), false) => tester.on_invoke(turn.thread, RegisterOp::Write(*value)),
            (RegisterAccess::Read(_), false) => tester.on_invoke(turn.thread, RegisterOp::Read),
            (RegisterAccess::Write(_), true) => tester.on_return(turn.thread, RegisterRet::WriteOk),
            (RegisterAccess::Read(value), true) => tester.on_return(turn.thread, RegisterRet::ReadOk(*value)),
        };
        assert!(done.is_ok(), "the threads take turns");
    }
    tester.is_consistent()
}

fn is_linearizable_by_search(turns: &[ThreadCall]) -> bool {
    let is_told = |turn: &&ThreadCall| turn.returned.is_some() || matches!(turn.access, RegisterAccess::Write(_));
    let entry = |(id, turn): (usize, &ThreadCall)| ObjectCall {
        id: id as u64,
        called_us: turn.called,
        returned_us: turn.returned,
        action: turn.access.clone(),
    };
    let entries: Vec<ObjectCall<RegisterAccess<u64>>> = turns.iter().filter(is_told).enumerate().map(entry).collect();
    match search(&RegisterSpec::default(), &entries, &mut 1_000_000) {
        LinearizationResult::Linearizable => true,
        LinearizationResult::Violation(_) => false,
        LinearizationResult::BudgetExhausted => panic!("so few calls are decided: {turns:?}"),
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(3_000))]

    #[test]
    fn the_search_agrees_with_stateright(turns in thread_calls()) {
        prop_assert_eq!(is_linearizable_by_search(&turns), is_linearizable_by_stateright(&turns));
    }
}

#[test]
fn the_comparison_sees_both_verdicts() {
    let mut runner = proptest::test_runner::TestRunner::deterministic();
    let mut seen = [0; 2];
    for _ in 0..500 {
        let turns = thread_calls().new_tree(&mut runner).unwrap().current();
        seen[usize::from(is_linearizable_by_stateright(&turns))] += 1;
    }
    assert!(seen.iter().all(|count| *count > 50), "linear and not: {seen:?}");
}
