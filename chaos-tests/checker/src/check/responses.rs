//! Checks that every query gets a timely, well-formed and optimal response, which comes from the one model version that
//! it names and reports its coverage accurately.

mod latency_stats;
mod pages;
mod slowdown;
mod validity;

pub use latency_stats::{FaultQueryStats, query_stats_by_fault};

use super::{CheckVerdict, FaultSpan, ViolationCollector, fault_spans, format_seconds};
use crate::expectations::Expectations;
use crate::history::{
    CallOutcome, CallResponse, ClientCall, ClientOperation, History, Observation, RecordedDegradationKind,
    RecordedItemSource,
};
use crate::names::GroupName;
use std::collections::{BTreeMap, BTreeSet};

pub(super) fn check(history: &History, expect: &Expectations) -> CheckVerdict {
    let spans = fault_spans(history);
    let outages = GroupOutages::from_history(history);
    let user_shards = shards_by_user(history);
    let validator = validity::ResponseValidator::from_history(history);
    let mut violations = ViolationCollector::default();
    let mut failed: Vec<&ClientOperation> = Vec::new();
    for operation in history.operations.iter().filter(|operation| operation.call.is_query()) {
        violations.checked_count += 1;
        match operation.recommendation() {
            Some(_) => {
                validator.check(operation, &mut violations);
                check_coverage(history, operation, &outages, &user_shards, &mut violations);
            }
            None if is_unexcused_failure(operation, &spans) => failed.push(operation),
            None => {}
        }
    }
    pages::check(history, &mut violations);
    if failed.len() as u64 > expect.failed_queries_max {
        for operation in failed {
            let reason = match &operation.outcome {
                CallOutcome::Rejected(error) | CallOutcome::Unknown(error) => {
                    format!("{}: {}", error.kind, error.message)
                }
                CallOutcome::Ok(_) => "unexpected response type".to_owned(),
            };
            let message = format!(
                "a query through healthy gateway {} failed at {}: {reason}",
                operation.gateway,
                format_seconds(operation.called_us)
            );
            violations.add("query failed", message, vec![operation.id], operation.returned_us);
        }
    }
    if let Some(p99_ms_max) = expect.p99_ms_max {
        let fault_free = query_stats_by_fault(history).into_iter().find(|stats| stats.kind.is_none());
        if let Some(fault_free) = fault_free.filter(|fault_free| fault_free.p99_us > p99_ms_max * 1_000) {
            let message =
                format!("without a fault p99 is {} ms; at most {p99_ms_max} ms are allowed", fault_free.p99_us / 1_000);
            violations.add("slow", message, Vec::new(), None);
        }
    }
    if let Some(slowdown_max) = expect.slowdown_max {
        slowdown::check(history, slowdown_max, &mut violations);
    }
    violations.into_verdict("no recommendations were requested")
}

/// Returns true if a failed query counts against availability, which it does if its gateway was healthy throughout.
fn is_unexcused_failure(operation: &ClientOperation, spans: &[FaultSpan]) -> bool {
    // Where recommendations fall back to popular items, a list without backfill is documented to fail.
    if let CallOutcome::Rejected(error) = &operation.outcome
        && error.kind == "unavailable"
        && operation.call.user_list().is_some_and(|call| !call.list.is_backfilled())
    {
        return false;
    }
    let is_gateway_down = match &operation.outcome {
        CallOutcome::Rejected(error) | CallOutcome::Unknown(error) => error.is_gateway_down,
        CallOutcome::Ok(response) => return !matches!(response, CallResponse::Absent {}),
    };
    let Some(returned_us) = operation.returned_us else { return false };
    // Only a fault on the gateway itself excuses a failure. The cluster must tolerate faults on other members.
    let disables_gateway = |span: &FaultSpan| {
        let is_affected = span.affected_members.is_empty() || span.affected_members.contains(&operation.gateway);
        let is_disabling =
            span.fault.kind().takes_down() || span.fault.kind().layer() == crate::fault::FaultLayer::Resource;
        is_affected && is_disabling && span.overlaps(operation.called_us, returned_us)
    };
    !is_gateway_down && !spans.iter().any(disables_gateway)
}

/// The intervals, in microseconds, in which no replica of a group could serve.
struct GroupOutages(BTreeMap<GroupName, Vec<(u64, u64)>>);

impl GroupOutages {
    fn from_history(history: &History) -> GroupOutages {
        let mut observations: Vec<(u64, GroupName, bool)> = Vec::new();
        for observation in &history.observations {
            if let Observation::Served { group, is_served } = &observation.fact {
                observations.push((observation.at_us, *group, *is_served));
            }
        }
        observations.sort_by_key(|(at_us, ..)| *at_us);
        let mut intervals: BTreeMap<GroupName, Vec<(u64, u64)>> = BTreeMap::new();
        for (at_us, group, is_served) in observations {
            let intervals = intervals.entry(group).or_default();
            match intervals.last_mut().filter(|(_, until)| *until == u64::MAX) {
                Some(open) if is_served => open.1 = at_us,
                None if !is_served => intervals.push((at_us, u64::MAX)),
                _ => {}
            }
        }
        GroupOutages(intervals)
    }

    /// Returns the groups that were unavailable from before the call until after its return.
    fn unavailable_throughout(&self, operation: &ClientOperation) -> impl Iterator<Item = GroupName> {
        let called_us = operation.called_us;
        let returned_us = operation.returned_us.unwrap_or(u64::MAX);
        let spans_call = move |&(from_us, until_us): &(u64, u64)| from_us <= called_us && returned_us <= until_us;
        self.0.iter().filter(move |(_, intervals)| intervals.iter().any(spans_call)).map(|(group, _)| *group)
    }
}

/// Returns each user's shard, as far as the log positions of their events reveal it.
fn shards_by_user(history: &History) -> BTreeMap<&str, GroupName> {
    let mut shards = BTreeMap::new();
    for operation in &history.operations {
        if let Some(user) = operation.call.user()
            && let Some(CallResponse::Event { position: Some(position), .. }) = operation.response()
        {
            shards.insert(user, position.group);
        }
    }
    shards
}

fn check_coverage(
    history: &History,
    operation: &ClientOperation,
    outages: &GroupOutages,
    user_shards: &BTreeMap<&str, GroupName>,
    violations: &mut ViolationCollector,
) {
    let Some(recommendation) = operation.recommendation() else { return };
    let mut report =
        |kind: &str, message: String| violations.add(kind, message, vec![operation.id], operation.returned_us);
    let Some(coverage) = &recommendation.coverage else {
        report("no coverage", format!("a response from {} does not report its shard coverage", operation.gateway));
        return;
    };
    let missing: BTreeSet<GroupName> = coverage
        .degraded
        .iter()
        .filter(|degradation| degradation.kind == RecordedDegradationKind::MissingShard)
        .map(|degradation| degradation.shard)
        .collect();
    let asked = u64::from(coverage.asked);
    let answered = u64::from(coverage.answered);
    if answered + missing.len() as u64 != asked {
        let message = format!("{answered} of {asked} shards responded, but {} are reported missing", missing.len());
        report("inconsistent coverage", message);
    }
    // If the user's blocks cannot be read, the response is empty and no item shard is queried.
    let is_withheld =
        recommendation.items.is_empty() && recommendation.has_degradation(RecordedDegradationKind::UserState);
    let queries_all_shards = match &operation.call {
        ClientCall::Recommend { .. } | ClientCall::Popular { .. } | ClientCall::Trending { .. } => !is_withheld,
        ClientCall::UserList(call) if call.list.is_backfilled() => !is_withheld,
        // Without purchases or orders there is nothing to search for.
        ClientCall::UserList(_) => !recommendation.items.is_empty(),
        _ => false,
    };
    if queries_all_shards && asked < u64::from(history.header.item_shards) {
        report("shard not queried", format!("{asked} of {} item shards were queried", history.header.item_shards));
    }
    for group in outages.unavailable_throughout(operation) {
        match group {
            GroupName::Items(_) if queries_all_shards && !missing.contains(&group) => {
                report(
                    "incorrect coverage",
                    format!("{group} was unavailable, but a response from {} does not report it", operation.gateway),
                );
            }
            GroupName::Users(_) => {
                let is_user_shard = operation.call.user().and_then(|user| user_shards.get(user)) == Some(&group);
                if is_user_shard && !recommendation.has_degradation(RecordedDegradationKind::UserState) {
                    report(
                        "incorrect coverage",
                        format!("the user's shard {group} was unavailable, but the response does not report it"),
                    );
                }
            }
            _ => {}
        }
    }
    // Purchases can be listed even if the user's model query could not be built.
    if recommendation.has_source(RecordedItemSource::Model)
        && recommendation.has_degradation(RecordedDegradationKind::UserState)
    {
        report(
            "incorrect coverage",
            "a personalized response reports that the user's state was unavailable".to_owned(),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::{
        HistoryBuilder, degraded, discard, recommend, recorded_recommendation, violation_kinds,
    };
    use super::*;
    use crate::history::{
        CallError, RecordedCoverage, RecordedEventOutcome, RecordedItem, RecordedRecommendation, UserListCall,
        UserListKind,
    };
    use crate::names::MemberName;

    fn check_history(build: impl FnOnce(&mut HistoryBuilder)) -> CheckVerdict {
        let mut builder = HistoryBuilder::new();
        build(&mut builder);
        check(&builder.history, &Expectations::default())
    }

    #[test]
    fn the_rows_of_a_page_must_share_a_version_and_no_item() {
        let verdict_with = |second_row| {
            check_history(|builder| {
                let purchases = recorded_recommendation(RecordedItemSource::History, &["i1", "i2"]);
                builder.row((5, 9), UserListKind::BuyAgain {}, purchases);
                builder.row((5, 9), UserListKind::BoughtTogether { item: "i9".to_owned() }, second_row);
            })
        };
        let row = |item| recorded_recommendation(RecordedItemSource::BoughtTogether, &[item]);
        assert!(matches!(verdict_with(row("i3")), CheckVerdict::Pass { .. }));
        assert_eq!(violation_kinds(&verdict_with(row("i2"))), ["repeated item"]);
        let other_version = RecordedRecommendation { version: Some(77), ..row("i3") };
        assert_eq!(violation_kinds(&verdict_with(other_version)), ["mixed versions"]);
    }

    #[test]
    fn only_a_list_without_backfill_may_be_unavailable() {
        let verdict_for = |list| {
            let call = UserListCall { user: "u1".to_owned(), list, n: 3, page: None };
            check_history(|builder| discard(builder.rejected((5, 9), ClientCall::UserList(call))))
        };
        assert!(matches!(verdict_for(UserListKind::BuyAgain {}), CheckVerdict::Pass { .. }));
        let with_reserve = UserListKind::WithReserve { items: BTreeSet::new() };
        assert_eq!(violation_kinds(&verdict_for(with_reserve)), ["query failed"]);
    }

    fn violations_in(recommendation: RecordedRecommendation) -> Vec<String> {
        violation_kinds(&check_history(|builder| discard(builder.recommendation((5, 9), "u1", recommendation))))
    }

    fn personalized() -> RecordedRecommendation {
        recorded_recommendation(RecordedItemSource::Model, &["i1", "i2"])
    }

    #[test]
    fn complete_responses_and_correctly_reported_partial_responses_pass() {
        for recommendation in [
            personalized(),
            degraded(personalized(), RecordedDegradationKind::MissingShard, "items/1"),
            degraded(personalized(), RecordedDegradationKind::StaleItems, "items/1"),
        ] {
            let verdict = check_history(|builder| discard(builder.recommendation((5, 9), "u1", recommendation)));
            assert!(verdict.is_pass(), "{verdict}");
        }
    }

    #[test]
    fn every_kind_of_malformed_response_is_detected() {
        let coverage = |asked, answered, items| Some(RecordedCoverage { asked, answered, items, degraded: Vec::new() });
        assert_eq!(violations_in(RecordedRecommendation { version: None, ..personalized() }), ["no version"]);
        assert_eq!(violations_in(RecordedRecommendation { coverage: None, ..personalized() }), ["no coverage"]);
        assert_eq!(
            violations_in(RecordedRecommendation { coverage: coverage(2, 1, 0), ..personalized() }),
            ["inconsistent coverage"]
        );
        assert_eq!(
            violations_in(RecordedRecommendation { coverage: coverage(1, 1, 0), ..personalized() }),
            ["shard not queried"]
        );
        assert_eq!(
            violations_in(RecordedRecommendation { coverage: coverage(2, 2, 9), ..personalized() }),
            ["too few items"]
        );
        assert_eq!(
            violations_in(degraded(personalized(), RecordedDegradationKind::UserState, "users/0")),
            ["incorrect coverage"]
        );
        assert_eq!(violations_in(recorded_recommendation(RecordedItemSource::Model, &["i1", "i1"])), ["repeated item"]);
        assert_eq!(
            violations_in(recorded_recommendation(RecordedItemSource::Model, &["i1", "i2", "i3", "i4"])),
            ["too many items"]
        );
        let mut reversed = personalized();
        reversed.items.reverse();
        assert_eq!(violations_in(reversed), ["out of order"]);
        let mut tied = recorded_recommendation(RecordedItemSource::Model, &["i2", "i1"]);
        for item in &mut tied.items {
            item.score = 1.0;
        }
        assert_eq!(violations_in(tied), ["out of order"]);
        let excluding = check_history(|builder| {
            let mut call = recommend("u1");
            if let ClientCall::Recommend { exclude, .. } = &mut call {
                exclude.insert("i2".to_owned());
            }
            builder.call((5, 9), call, CallOutcome::Ok(CallResponse::Recommendations(personalized())));
        });
        assert_eq!(violation_kinds(&excluding), ["excluded item shown"]);
    }

    #[test]
    fn a_score_outside_the_range_of_its_version_fails() {
        let range = |version, min, max| Observation::ScoreRange { version, min, max };
        let verdict_for_range = |min, max| {
            check_history(|builder| {
                builder.observe(0, range(1, min, max)).recommendation((5, 9), "u1", personalized());
            })
        };
        assert!(verdict_for_range(5.0, 20.0).is_pass());
        assert_eq!(violation_kinds(&verdict_for_range(9.5, 20.0)), ["mixed versions"]);
    }

    #[test]
    fn a_complete_response_must_match_the_oracle_exactly() {
        let with_oracle = |change: fn(&mut Vec<RecordedItem>)| {
            let mut oracle = personalized().items;
            change(&mut oracle);
            RecordedRecommendation { oracle: Some(oracle), ..personalized() }
        };
        assert!(check_history(|builder| discard(builder.recommendation((5, 9), "u1", with_oracle(|_| {})))).is_pass());
        assert_eq!(violations_in(with_oracle(|oracle| oracle[1].id = "i7".to_owned())), ["differs from brute force"]);
        assert_eq!(violations_in(with_oracle(|oracle| oracle[0].score += 1e-6)), ["differs from brute force"]);
        assert_eq!(violations_in(with_oracle(|oracle| drop(oracle.pop()))), ["differs from brute force"]);
        let partial = with_oracle(|oracle| drop(oracle.pop()));
        let partial = RecordedRecommendation {
            oracle: partial.oracle,
            ..degraded(personalized(), RecordedDegradationKind::MissingShard, "items/0")
        };
        assert!(
            check_history(|builder| discard(builder.recommendation((5, 9), "u1", partial))).is_pass(),
            "a response that reports partial coverage need not contain the best items"
        );
    }

    #[test]
    fn an_unavailable_shard_must_be_reported() {
        let down = |group| Observation::Served { group, is_served: false };
        let up = |group| Observation::Served { group, is_served: true };
        let with_item_shard_down_until = |until_us: u64| {
            check_history(|builder| {
                builder.observe(1, down(GroupName::Items(1)));
                builder.observe(until_us, up(GroupName::Items(1)));
                builder.recommendation((5, 9), "u1", personalized());
            })
        };
        assert_eq!(violation_kinds(&with_item_shard_down_until(20)), ["incorrect coverage"]);
        assert!(
            with_item_shard_down_until(7).is_pass(),
            "the response should pass, because the shard recovered during the request"
        );
        let reported = check_history(|builder| {
            builder.observe(1, down(GroupName::Items(1)));
            builder.recommendation(
                (5, 9),
                "u1",
                degraded(personalized(), RecordedDegradationKind::MissingShard, "items/1"),
            );
        });
        assert!(reported.is_pass(), "{reported}");
        let with_user_shard_down = |recommendation: RecordedRecommendation| {
            check_history(|builder| {
                builder
                    .event((0, 1), "a", RecordedEventOutcome::Accepted, "users/1@3")
                    .observe(2, down(GroupName::Users(1)));
                builder.recommendation((5, 9), "u1", recommendation);
            })
        };
        assert_eq!(violation_kinds(&with_user_shard_down(personalized())), ["incorrect coverage"]);
        assert!(
            with_user_shard_down(degraded(
                recorded_recommendation(RecordedItemSource::Popular, &["i1"]),
                RecordedDegradationKind::UserState,
                "users/1"
            ))
            .is_pass()
        );
    }

    #[test]
    fn a_failed_query_is_a_violation_only_if_its_gateway_was_healthy() {
        let add_failed_query = |builder: &mut HistoryBuilder| discard(builder.unknown((5, 9), recommend("u1")));
        assert_eq!(violation_kinds(&check_history(add_failed_query)), ["query failed"]);
        let gateway_killed = check_history(|builder| {
            add_failed_query(builder);
            builder.fault(4, "kill node-1", &[MemberName::node(1)]);
        });
        assert!(gateway_killed.is_pass(), "{gateway_killed}");
        let other_node_killed = check_history(|builder| {
            add_failed_query(builder);
            builder.fault(4, "kill node-2", &[MemberName::node(2)]);
        });
        assert_eq!(violation_kinds(&other_node_killed), ["query failed"]);
        let gateway_error = check_history(|builder| {
            let error = CallError { is_gateway_down: true, ..CallError::new("reset", "") };
            builder.call((5, 9), recommend("u1"), CallOutcome::Unknown(error));
        });
        assert!(gateway_error.is_pass(), "{gateway_error}");
        let mut builder = HistoryBuilder::new();
        add_failed_query(&mut builder);
        assert!(check(&builder.history, &Expectations { failed_queries_max: 1, ..Expectations::default() }).is_pass());
    }

    #[test]
    fn latency_is_reported_by_fault_kind_and_slow_responses_fail() {
        let mut builder = HistoryBuilder::new();
        builder.recommendation((0, 1_000), "u1", personalized());
        builder.recommendation(
            (10_000, 90_000),
            "u1",
            degraded(personalized(), RecordedDegradationKind::MissingShard, "items/0"),
        );
        builder.fault(5_000, "kill node-2", &[MemberName::node(2)]).unknown((50_000, 60_000), recommend("u1"));
        let stats = query_stats_by_fault(&builder.history);
        let fault_free = FaultQueryStats {
            kind: None,
            queries: 1,
            failed: 0,
            degraded: 0,
            p50_us: 1_000,
            p99_us: 1_000,
            max_us: 1_000,
        };
        assert_eq!(stats[0], fault_free);
        let during_kill = stats[1];
        assert_eq!(
            (during_kill.queries, during_kill.failed, during_kill.degraded, during_kill.max_us),
            (2, 1, 1, 80_000)
        );
        let verdict_for_limit = |ms| {
            check(
                &builder.history,
                &Expectations { p99_ms_max: Some(ms), failed_queries_max: 1, ..Expectations::default() },
            )
        };
        assert!(verdict_for_limit(1).is_pass());
        assert_eq!(violation_kinds(&verdict_for_limit(0)), ["slow"]);
    }
}
