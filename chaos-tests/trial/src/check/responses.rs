//! Checks that every query gets a timely, well-formed and optimal response, which comes from the one model version that
//! it names and reports its coverage accurately.

mod latency_stats;
mod slowdown;
mod validity;

pub use latency_stats::{FaultQueryStats, query_stats_by_fault};

use super::{CheckVerdict, FaultSpan, ViolationCollector, fault_spans, format_seconds};
use crate::history::{CallOutcome, ClientCall, ClientOperation, History, Observation, RecordedDegradationKind};
use crate::names::GroupName;
use crate::scenario::Expectations;
use std::collections::{BTreeMap, BTreeSet};

pub(super) fn check(history: &History, expect: &Expectations) -> CheckVerdict {
    let spans = fault_spans(history);
    let unserved = GroupOutages::from_history(history);
    let homes = shards_by_user(history);
    let form = validity::ResponseValidator::from_history(history);
    let mut violations = ViolationCollector::default();
    let mut failed: Vec<&ClientOperation> = Vec::new();
    for operation in history.operations.iter().filter(|operation| operation.call.is_query()) {
        violations.checked_count += 1;
        match operation.recommendation() {
            Some(_) => {
                form.check(operation, &mut violations);
                check_coverage(history, operation, &unserved, &homes, &mut violations);
            }
            None if is_unexcused_failure(operation, &spans) => failed.push(operation),
            None => {}
        }
    }
    if failed.len() as u64 > expect.queries_fail_max {
        for operation in failed {
            let reason = match &operation.outcome {
                CallOutcome::Rejected(refusal) | CallOutcome::Unknown(refusal) => {
                    format!("{}: {}", refusal.kind, refusal.message)
                }
                CallOutcome::Ok(_) => "it was answered with something else".to_owned(),
            };
            let what = format!(
                "a query through {}, which lived, failed at {}: {reason}",
                operation.gateway,
                format_seconds(operation.called_us)
            );
            violations.add("query failed", what, vec![operation.id], operation.returned_us);
        }
    }
    if let Some(p99_ms_max) = expect.p99_ms_max {
        let calm = query_stats_by_fault(history).into_iter().find(|class| class.kind.is_none());
        if let Some(calm) = calm.filter(|calm| calm.p99_us > p99_ms_max * 1_000) {
            let what =
                format!("without a fault p99 is {} ms; at most {p99_ms_max} ms are allowed", calm.p99_us / 1_000);
            violations.add("slow", what, Vec::new(), None);
        }
    }
    if let Some(slower_max) = expect.slower_max {
        slowdown::check(history, slower_max, &mut violations);
    }
    violations.into_verdict("nobody asked for recommendations")
}

/// Returns true if a failed query counts against availability, which it does if its gateway was healthy throughout.
fn is_unexcused_failure(operation: &ClientOperation, spans: &[FaultSpan]) -> bool {
    let is_of_gateway = match &operation.outcome {
        CallOutcome::Rejected(refusal) | CallOutcome::Unknown(refusal) => refusal.is_of_gateway,
        CallOutcome::Ok(answer) => return !matches!(answer, crate::history::CallResponse::Absent {}),
    };
    let Some(returned) = operation.returned_us else { return false };
    // Only a fault on the gateway itself excuses a failure. The cluster must tolerate faults on other members.
    let suffers = |span: &FaultSpan| {
        let is_hit = span.affected_members.is_empty() || span.affected_members.contains(&operation.gateway);
        let kills = span.fault.kind().takes_down() || span.fault.kind().layer() == crate::fault::FaultLayer::Resource;
        is_hit && kills && span.overlaps(operation.called_us, returned)
    };
    !is_of_gateway && !spans.iter().any(suffers)
}

/// The intervals, in microseconds, in which no replica of a group could serve.
struct GroupOutages(BTreeMap<GroupName, Vec<(u64, u64)>>);

impl GroupOutages {
    fn from_history(history: &History) -> GroupOutages {
        let mut observations: Vec<(u64, GroupName, bool)> = Vec::new();
        for observation in &history.observations {
            if let Observation::Served { group, is_served } = &observation.what {
                observations.push((observation.at_us, *group, *is_served));
            }
        }
        observations.sort_by_key(|(at_us, ..)| *at_us);
        let mut times: BTreeMap<GroupName, Vec<(u64, u64)>> = BTreeMap::new();
        for (at_us, group, is_served) in observations {
            let times = times.entry(group).or_default();
            match times.last_mut().filter(|(_, until)| *until == u64::MAX) {
                Some(open) if is_served => open.1 = at_us,
                None if !is_served => times.push((at_us, u64::MAX)),
                _ => {}
            }
        }
        GroupOutages(times)
    }

    /// Returns the groups that were unavailable from before the call until after its return.
    fn unavailable_throughout(&self, operation: &ClientOperation) -> impl Iterator<Item = GroupName> {
        let called = operation.called_us;
        let returned = operation.returned_us.unwrap_or(u64::MAX);
        let covers =
            move |times: &Vec<(u64, u64)>| times.iter().any(|(from, until)| *from <= called && returned <= *until);
        self.0.iter().filter(move |(_, times)| covers(times)).map(|(group, _)| *group)
    }
}

/// Returns each user's shard, as far as the log positions of their events reveal it.
fn shards_by_user(history: &History) -> BTreeMap<&str, GroupName> {
    let place = |operation: &'_ ClientOperation| match operation.response() {
        Some(crate::history::CallResponse::Event { position, .. }) => position.map(|position| position.group),
        _ => None,
    };
    history.operations.iter().filter_map(|operation| Some((operation.call.user()?, place(operation)?))).collect()
}

fn check_coverage(
    history: &History,
    operation: &ClientOperation,
    unserved: &GroupOutages,
    homes: &BTreeMap<&str, GroupName>,
    violations: &mut ViolationCollector,
) {
    let Some(recommendation) = operation.recommendation() else { return };
    let mut tell = |kind: &str, what: String| violations.add(kind, what, vec![operation.id], operation.returned_us);
    let Some(coverage) = &recommendation.coverage else {
        tell("no coverage", format!("an answer of {} does not say what it saw", operation.gateway));
        return;
    };
    let missing: BTreeSet<GroupName> = coverage
        .degraded
        .iter()
        .filter(|one| one.what == RecordedDegradationKind::MissingShard)
        .map(|one| one.shard)
        .collect();
    let asked = u64::from(coverage.asked);
    let answered = u64::from(coverage.answered);
    if answered + missing.len() as u64 != asked {
        let what = format!("{answered} of {asked} shards answered and {} are told as missing", missing.len());
        tell("coverage does not add up", what);
    }
    // If the user's blocks cannot be read, the response is empty and no item shard is queried.
    let is_withheld =
        recommendation.items.is_empty() && recommendation.has_degradation(RecordedDegradationKind::UserState);
    let asks_all = matches!(operation.call, ClientCall::Recommend { .. } | ClientCall::Popular { .. }) && !is_withheld;
    if asks_all && asked < u64::from(history.header.item_shards) {
        tell("shard not asked", format!("{asked} of {} item shards were asked", history.header.item_shards));
    }
    for group in unserved.unavailable_throughout(operation) {
        match group {
            GroupName::Items(_) if asks_all && !missing.contains(&group) => {
                tell(
                    "coverage is false",
                    format!("nobody could serve {group} and an answer of {} does not say so", operation.gateway),
                );
            }
            GroupName::Users(_) => {
                let is_home = operation.call.user().and_then(|user| homes.get(user)) == Some(&group);
                let is_asked = matches!(operation.call, ClientCall::Recommend { .. });
                if is_home && is_asked && !recommendation.has_degradation(RecordedDegradationKind::UserState) {
                    tell(
                        "coverage is false",
                        format!("nobody could serve {group}, the user's home, and the answer does not say so"),
                    );
                }
            }
            _ => {}
        }
    }
    if recommendation.is_personalized() && recommendation.has_degradation(RecordedDegradationKind::UserState) {
        tell("coverage is false", "an answer is personal and says that it could not be".to_owned());
    }
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::{
        HistoryBuilder, degraded, discard, recommend, recorded_recommendation, violation_kinds,
    };
    use super::*;
    use crate::history::{
        CallError, RecordedCoverage, RecordedEventOutcome, RecordedItem, RecordedItemSource, RecordedRecommendation,
    };
    use crate::names::MemberName;

    fn judged(tell: impl FnOnce(&mut HistoryBuilder)) -> CheckVerdict {
        let mut builder = HistoryBuilder::new();
        tell(&mut builder);
        check(&builder.history, &Expectations::default())
    }

    fn of(recommendation: RecordedRecommendation) -> Vec<String> {
        violation_kinds(&judged(|builder| discard(builder.recommendation((5, 9), "u1", recommendation))))
    }

    fn personal() -> RecordedRecommendation {
        recorded_recommendation(RecordedItemSource::Model, &["i1", "i2"])
    }

    #[test]
    fn whole_and_honestly_partial_answers_pass() {
        for recommendation in [
            personal(),
            degraded(personal(), RecordedDegradationKind::MissingShard, "items/1"),
            degraded(personal(), RecordedDegradationKind::StaleItems, "items/1"),
        ] {
            let verdict = judged(|builder| discard(builder.recommendation((5, 9), "u1", recommendation)));
            assert!(verdict.is_pass(), "{verdict}");
        }
    }

    #[test]
    fn every_fault_of_form_is_found() {
        let covered = |asked, answered, items| Some(RecordedCoverage { asked, answered, items, degraded: Vec::new() });
        assert_eq!(of(RecordedRecommendation { version: None, ..personal() }), ["no version"]);
        assert_eq!(of(RecordedRecommendation { coverage: None, ..personal() }), ["no coverage"]);
        assert_eq!(
            of(RecordedRecommendation { coverage: covered(2, 1, 0), ..personal() }),
            ["coverage does not add up"]
        );
        assert_eq!(of(RecordedRecommendation { coverage: covered(1, 1, 0), ..personal() }), ["shard not asked"]);
        assert_eq!(of(RecordedRecommendation { coverage: covered(2, 2, 9), ..personal() }), ["too few items"]);
        assert_eq!(of(degraded(personal(), RecordedDegradationKind::UserState, "users/0")), ["coverage is false"]);
        assert_eq!(of(recorded_recommendation(RecordedItemSource::Model, &["i1", "i1"])), ["repeated item"]);
        assert_eq!(
            of(recorded_recommendation(RecordedItemSource::Model, &["i1", "i2", "i3", "i4"])),
            ["too many items"]
        );
        let mut problems = personal();
        problems.items.reverse();
        assert_eq!(of(problems), ["out of order"]);
        let mut tied = recorded_recommendation(RecordedItemSource::Model, &["i2", "i1"]);
        tied.items.iter_mut().for_each(|item| item.score = 1.0);
        assert_eq!(of(tied), ["out of order"]);
        let excluding = judged(|builder| {
            let mut call = recommend("u1");
            if let ClientCall::Recommend { exclude, .. } = &mut call {
                exclude.insert("i2".to_owned());
            }
            builder.call((5, 9), call, CallOutcome::Ok(crate::history::CallResponse::Listing(personal())));
        });
        assert_eq!(violation_kinds(&excluding), ["excluded item shown"]);
    }

    #[test]
    fn a_score_that_the_version_cannot_give_is_a_mixture() {
        let range = |version, min, max| Observation::ScoreRange { version, min, max };
        let told = |min, max| {
            judged(|builder| discard(builder.observe(0, range(1, min, max)).recommendation((5, 9), "u1", personal())))
        };
        assert!(told(5.0, 20.0).is_pass());
        assert_eq!(violation_kinds(&told(9.5, 20.0)), ["mixed versions"]);
    }

    #[test]
    fn a_whole_answer_is_the_best_there_is_to_the_bit() {
        let with = |change: fn(&mut Vec<RecordedItem>)| {
            let mut oracle = personal().items;
            change(&mut oracle);
            RecordedRecommendation { oracle: Some(oracle), ..personal() }
        };
        assert!(judged(|story| discard(story.recommendation((5, 9), "u1", with(|_| {})))).is_pass());
        assert_eq!(of(with(|oracle| oracle[1].id = "i7".to_owned())), ["not the best"]);
        assert_eq!(of(with(|oracle| oracle[0].score += 1e-6)), ["not the best"]);
        assert_eq!(of(with(|oracle| drop(oracle.pop()))), ["not the best"]);
        let partial = with(|oracle| drop(oracle.pop()));
        let partial = RecordedRecommendation {
            oracle: partial.oracle,
            ..degraded(personal(), RecordedDegradationKind::MissingShard, "items/0")
        };
        assert!(
            judged(|story| discard(story.recommendation((5, 9), "u1", partial))).is_pass(),
            "a partial answer is not the best, and says so"
        );
    }

    #[test]
    fn a_shard_that_nobody_could_serve_must_be_told() {
        let down = |group| Observation::Served { group, is_served: false };
        let up = |group| Observation::Served { group, is_served: true };
        let items = |until: u64| {
            judged(|builder| {
                builder.observe(1, down(GroupName::Items(1))).observe(until, up(GroupName::Items(1))).recommendation(
                    (5, 9),
                    "u1",
                    personal(),
                );
            })
        };
        assert_eq!(violation_kinds(&items(20)), ["coverage is false"]);
        assert!(items(7).is_pass(), "it came back meanwhile");
        let told = judged(|builder| {
            builder.observe(1, down(GroupName::Items(1))).recommendation(
                (5, 9),
                "u1",
                degraded(personal(), RecordedDegradationKind::MissingShard, "items/1"),
            );
        });
        assert!(told.is_pass(), "{told}");
        let home = |recommendation: RecordedRecommendation| {
            judged(|builder| {
                builder
                    .event((0, 1), "a", RecordedEventOutcome::Accepted, "users/1@3")
                    .observe(2, down(GroupName::Users(1)));
                builder.recommendation((5, 9), "u1", recommendation);
            })
        };
        assert_eq!(violation_kinds(&home(personal())), ["coverage is false"]);
        assert!(
            home(degraded(
                recorded_recommendation(RecordedItemSource::Popular, &["i1"]),
                RecordedDegradationKind::UserState,
                "users/1"
            ))
            .is_pass()
        );
    }

    #[test]
    fn a_query_fails_where_its_gateway_lived_and_only_there() {
        let failing = |builder: &mut HistoryBuilder| discard(builder.unknown((5, 9), recommend("u1")));
        assert_eq!(violation_kinds(&judged(failing)), ["query failed"]);
        let dead = judged(|builder| {
            failing(builder);
            builder.fault(4, "kill node-1", &[MemberName::node(1)]);
        });
        assert!(dead.is_pass(), "{dead}");
        let other = judged(|builder| {
            failing(builder);
            builder.fault(4, "kill node-2", &[MemberName::node(2)]);
        });
        assert_eq!(violation_kinds(&other), ["query failed"]);
        let told = judged(|builder| {
            let error_response = CallError { is_of_gateway: true, ..CallError::new("reset", "") };
            builder.call((5, 9), recommend("u1"), CallOutcome::Unknown(error_response));
        });
        assert!(told.is_pass(), "{told}");
        let mut builder = HistoryBuilder::new();
        failing(&mut builder);
        assert!(check(&builder.history, &Expectations { queries_fail_max: 1, ..Expectations::default() }).is_pass());
    }

    #[test]
    fn figures_are_told_for_each_kind_of_fault_and_slow_answers_fail() {
        let mut builder = HistoryBuilder::new();
        builder.recommendation((0, 1_000), "u1", personal()).recommendation(
            (10_000, 90_000),
            "u1",
            degraded(personal(), RecordedDegradationKind::MissingShard, "items/0"),
        );
        builder.fault(5_000, "kill node-2", &[MemberName::node(2)]).unknown((50_000, 60_000), recommend("u1"));
        let classes = query_stats_by_fault(&builder.history);
        let calm = FaultQueryStats {
            kind: None,
            queries: 1,
            failed: 0,
            degraded: 0,
            p50_us: 1_000,
            p99_us: 1_000,
            max_us: 1_000,
        };
        assert_eq!(classes[0], calm);
        let kill = classes[1];
        assert_eq!((kill.queries, kill.failed, kill.degraded, kill.max_us), (2, 1, 1, 80_000));
        let slow = |ms| {
            check(
                &builder.history,
                &Expectations { p99_ms_max: Some(ms), queries_fail_max: 1, ..Expectations::default() },
            )
        };
        assert!(slow(1).is_pass());
        assert_eq!(violation_kinds(&slow(0)), ["slow"]);
    }
}
