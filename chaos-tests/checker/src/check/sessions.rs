//! Checks that a client's view is monotonic: its log positions, a gateway's cluster metadata, and model versions. Log
//! positions must also respect real time: an acknowledged write precedes every write that any client began afterwards.

use super::recoveries::ShardRecoveries;
use super::{CheckVerdict, FaultSpan, ViolationCollector, fault_spans, format_seconds};
use crate::backend::RunPhase;
use crate::fault::{FaultKind, FaultLayer};
use crate::history::{CallResponse, ClientCall, ClientOperation, History, RecordedEventOutcome};
use crate::names::{GroupName, MemberName};
use std::collections::BTreeMap;

pub(super) fn check(history: &History) -> CheckVerdict {
    let mut violations = ViolationCollector::default();
    let spans = fault_spans(history);
    check_log_positions_monotonic(history, &mut violations);
    check_metadata_monotonic(history, &spans, &mut violations);
    check_versions_monotonic(history, &spans, &mut violations);
    check_schemas_monotonic(history, &spans, &mut violations);
    violations.into_verdict("no response had a log position or a model version")
}

/// An accepted event and its log index. The derived order sorts by call time first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct AckedWrite {
    called_us: u64,
    returned_us: u64,
    index: u64,
    operation_id: u64,
}

/// Checks that a new event's log position is greater than every position of its shard that was acknowledged before it
/// was sent.
fn check_log_positions_monotonic(history: &History, violations: &mut ViolationCollector) {
    let recoveries = ShardRecoveries::from_history(history);
    let mut writes_by_group: BTreeMap<GroupName, Vec<AckedWrite>> = BTreeMap::new();
    for operation in &history.operations {
        let Some(CallResponse::Event { outcome: RecordedEventOutcome::Accepted, position: Some(position) }) =
            operation.response()
        else {
            continue;
        };
        let Some(returned_us) = operation.returned_us else { continue };
        if recoveries.has_lost(operation, *position) {
            continue;
        }
        let write = AckedWrite {
            called_us: operation.called_us,
            returned_us,
            index: position.index,
            operation_id: operation.id,
        };
        writes_by_group.entry(position.group).or_default().push(write);
    }

    for (group, mut writes) in writes_by_group {
        violations.checked_count += writes.len() as u64;
        let mut by_return = writes.clone();
        by_return.sort_by_key(|write| write.returned_us);
        writes.sort_unstable();

        let mut completed = by_return.iter().peekable();
        let mut newest = None::<(u64, u64)>;
        for write in &writes {
            while let Some(earlier) = completed.next_if(|earlier| earlier.returned_us < write.called_us) {
                newest = newest.max(Some((earlier.index, earlier.operation_id)));
            }
            if let Some((newest_index, newest_id)) = newest
                && newest_index >= write.index
            {
                let message = format!(
                    "{group}@{} was assigned to an event sent at {}, after @{newest_index} had been acked",
                    write.index,
                    format_seconds(write.called_us)
                );
                violations.add(
                    "log position decreased",
                    message,
                    vec![newest_id, write.operation_id],
                    Some(write.called_us),
                );
            }
        }
    }
}

/// Groups the successful operations by `key`, and sorts each group by call time.
fn group_acked_operations<K: Ord>(
    history: &History,
    key: impl Fn(&ClientOperation) -> Option<K>,
) -> BTreeMap<K, Vec<&ClientOperation>> {
    let mut groups: BTreeMap<K, Vec<&ClientOperation>> = BTreeMap::new();
    for operation in &history.operations {
        if let (Some(key), Some(_)) = (key(operation), operation.acked_us()) {
            groups.entry(key).or_default().push(operation);
        }
    }
    for operations in groups.values_mut() {
        operations.sort_by_key(|operation| operation.called_us);
    }
    groups
}

/// Invokes the callback for each operation whose value is lower than one that was returned before it was called.
fn for_each_regression<T: Ord + Copy>(
    operations: &[&ClientOperation],
    value: impl Fn(&ClientOperation) -> Option<T>,
    mut on_regression: impl FnMut(&ClientOperation, T, &ClientOperation, T),
) {
    let mut by_return = operations.to_vec();
    by_return.sort_by_key(|operation| operation.returned_us);
    let mut completed = by_return.into_iter().peekable();
    let mut newest = None::<(T, &ClientOperation)>;
    for operation in operations {
        while let Some(earlier) =
            completed.next_if(|earlier| earlier.returned_us.is_some_and(|end| end < operation.called_us))
        {
            if let Some(earlier_value) = value(earlier)
                && newest.is_none_or(|(newest, _)| newest < earlier_value)
            {
                newest = Some((earlier_value, earlier));
            }
        }
        if let (Some((newest, earlier)), Some(value_now)) = (newest, value(operation))
            && value_now < newest
        {
            on_regression(earlier, newest, operation, value_now);
        }
    }
}

/// Returns the index of the cluster metadata in an operation's response, if it has one.
fn metadata_index(operation: &ClientOperation) -> Option<u64> {
    match operation.response() {
        Some(CallResponse::Metadata { index, .. }) => Some(*index),
        _ => None,
    }
}

/// Returns the schema's revision and its weight of a like, if the operation's response has a schema.
fn schema_revision_and_weight(operation: &ClientOperation) -> Option<(u64, u32)> {
    match operation.response() {
        Some(CallResponse::Schema { revision, weight }) => Some((*revision, *weight)),
        _ => None,
    }
}

/// Returns the model version that a query's response names, if any.
fn model_version(operation: &ClientOperation) -> Option<u64> {
    operation.recommendation()?.version
}

/// Checks that a gateway's metadata index never decreases, unless the gateway may have restarted.
fn check_metadata_monotonic(history: &History, spans: &[FaultSpan], violations: &mut ViolationCollector) {
    let gateway_of_read = |operation: &ClientOperation| {
        matches!(operation.call, ClientCall::ReadMetadata {}).then_some(operation.gateway)
    };
    for (gateway, operations) in group_acked_operations(history, gateway_of_read) {
        violations.checked_count += operations.len() as u64;
        for_each_regression(&operations, metadata_index, |earlier, newest, later, value_now| {
            if !may_have_restarted(spans, gateway, earlier, later) {
                let message = format!("{gateway} returned cluster metadata at index {value_now} after index {newest}");
                violations.add("metadata index decreased", message, vec![earlier.id, later.id], later.returned_us);
            }
        });
    }
}

/// Maximum time for which a healthy gateway may serve a schema older than an acknowledged one.
const MAX_SCHEMA_PROPAGATION_US: u64 = 5_000_000;

/// Checks that all gateways agree on the content of each schema revision, that a gateway's revision never decreases
/// unless it lost its disk, and that every gateway learns the acknowledged revision after healing.
fn check_schemas_monotonic(history: &History, spans: &[FaultSpan], violations: &mut ViolationCollector) {
    let mut first_seen: BTreeMap<u64, (u32, u64)> = BTreeMap::new();
    let gateway_of_read =
        |operation: &ClientOperation| matches!(operation.call, ClientCall::ReadSchema {}).then_some(operation.gateway);
    let healed_us = history.phase_start_us(RunPhase::Converge).unwrap_or(u64::MAX);
    let writes = history.operations.iter().filter(|operation| matches!(operation.call, ClientCall::SetSchema { .. }));
    let writes: Vec<(u64, &ClientOperation)> =
        writes.filter_map(|operation| Some((schema_revision_and_weight(operation)?.0, operation))).collect();
    for operation in &history.operations {
        let Some((revision, weight)) = schema_revision_and_weight(operation) else { continue };
        violations.checked_count += 1;
        let (first, id) = *first_seen.entry(revision).or_insert((weight, operation.id));
        if first != weight {
            let message = format!("schema revision {revision} was returned with like weights {first} and {weight}");
            violations.add("conflicting schemas", message, vec![id, operation.id], operation.returned_us);
        }
        let started = operation.called_us.saturating_sub(MAX_SCHEMA_PROPAGATION_US);
        let acked = writes.iter().filter(|(_, write)| write.acked_us().is_some_and(|acked| acked < started));
        if let Some((newest, write)) = acked.max_by_key(|(newest, _)| *newest)
            && started >= healed_us
            && *newest > revision
        {
            let message =
                format!("{} has revision {revision} of the schema, and {newest} was acked", operation.gateway);
            violations.add("stale schema", message, vec![write.id, operation.id], operation.returned_us);
        }
    }
    for (gateway, operations) in group_acked_operations(history, gateway_of_read) {
        for_each_regression(
            &operations,
            |operation| schema_revision_and_weight(operation).map(|(revision, _)| revision),
            |earlier, newest, later, value_now| {
                let until = later.returned_us.unwrap_or(u64::MAX);
                if !spans.iter().any(|span| loses_disk(span, gateway) && span.overlaps(0, until)) {
                    let message = format!("{gateway} had revision {newest} of the schema and then {value_now}");
                    violations.add("schema revision decreased", message, vec![earlier.id, later.id], later.returned_us);
                }
            },
        );
    }
}

/// Returns true if the fault may have destroyed data on the member's disk.
fn loses_disk(span: &FaultSpan, member: MemberName) -> bool {
    let kind = span.fault.kind();
    let is_lost = matches!(
        kind,
        FaultKind::Wipe
            | FaultKind::PowerLoss
            | FaultKind::Replace
            | FaultKind::LosePermanently
            | FaultKind::KillPermanently
    );
    (kind.layer() == FaultLayer::Disk || is_lost)
        && (span.affected_members.is_empty() || span.affected_members.contains(&member))
}

/// Returns true if the member may have restarted between two calls.
fn may_have_restarted(
    spans: &[FaultSpan],
    member: MemberName,
    earlier: &ClientOperation,
    later: &ClientOperation,
) -> bool {
    let may_restart = |kind: FaultKind| {
        matches!(kind.layer(), FaultLayer::Process | FaultLayer::Disk | FaultLayer::Resource)
            || matches!(kind, FaultKind::RestartWith | FaultKind::Replace | FaultKind::LosePermanently)
    };
    let restarts_member = |span: &&FaultSpan| {
        may_restart(span.fault.kind()) && (span.affected_members.is_empty() || span.affected_members.contains(&member))
    };
    let until = later.returned_us.unwrap_or(u64::MAX);
    spans.iter().filter(restarts_member).any(|span| span.overlaps(earlier.called_us, until))
}

/// Checks that a client sees model versions in activation order. This must hold on one gateway unless it restarts.
/// Across gateways it must hold if the client sent its session token and no fault was active.
fn check_versions_monotonic(history: &History, spans: &[FaultSpan], violations: &mut ViolationCollector) {
    let Some(order) = ActivationOrder::from_history(history) else { return };
    let has_version = |operation: &ClientOperation| model_version(operation).is_some();
    let rank = |operation: &ClientOperation| order.rank(model_version(operation)?);
    let client_and_gateway =
        |operation: &ClientOperation| has_version(operation).then_some((operation.client, operation.gateway));
    for ((client, gateway), operations) in group_acked_operations(history, client_and_gateway) {
        violations.checked_count += operations.len() as u64;
        for_each_regression(&operations, rank, |earlier, _, later, _| {
            if !may_have_restarted(spans, gateway, earlier, later) {
                report_version_regression(violations, client, earlier, later);
            }
        });
    }
    let client_with_token = |operation: &ClientOperation| match &operation.call {
        ClientCall::Recommend { session: Some(_), .. } if has_version(operation) => Some(operation.client),
        _ => None,
    };
    for (client, operations) in group_acked_operations(history, client_with_token) {
        for_each_regression(&operations, rank, |earlier, _, later, _| {
            let until = later.returned_us.unwrap_or(u64::MAX);
            let is_fault_free = !spans.iter().any(|span| span.overlaps(earlier.called_us, until));
            if is_fault_free && earlier.gateway != later.gateway {
                report_version_regression(violations, client, earlier, later);
            }
        });
    }
}

fn report_version_regression(
    violations: &mut ViolationCollector,
    client: u32,
    earlier: &ClientOperation,
    later: &ClientOperation,
) {
    let message = format!(
        "client {client} got model version {} from {} after version {} from {}",
        model_version(later).unwrap_or_default(),
        later.gateway,
        model_version(earlier).unwrap_or_default(),
        earlier.gateway
    );
    violations.add("model version decreased", message, vec![earlier.id, later.id], later.returned_us);
}

/// The order in which model versions were activated.
enum ActivationOrder {
    /// No older version was ever reactivated, so version numbers give the order.
    ByVersion,
    /// Maps each version to the epoch of its activation, or to `None` if it was activated in several epochs.
    ByEpoch(BTreeMap<u64, Option<u64>>),
}

impl ActivationOrder {
    /// Returns `None` if the order is unknown: an older version may have been reactivated, and not every activation has
    /// a recorded response.
    fn from_history(history: &History) -> Option<ActivationOrder> {
        let is_changed_by_fault = history
            .faults
            .iter()
            .any(|record| matches!(record.fault.kind(), FaultKind::Activate | FaultKind::RollBack));
        let mut newest = 0;
        let mut calls: Vec<&ClientOperation> = history
            .operations
            .iter()
            .filter(|operation| matches!(operation.call, ClientCall::Activate { .. } | ClientCall::RollBack {}))
            .collect();
        calls.sort_by_key(|operation| operation.called_us);
        let is_ascending = calls.iter().all(|operation| match operation.call {
            ClientCall::Activate { version } => std::mem::replace(&mut newest, version) <= version,
            _ => false,
        });
        if is_ascending && !is_changed_by_fault {
            return Some(ActivationOrder::ByVersion);
        }
        if is_changed_by_fault || calls.iter().any(|operation| operation.acked_us().is_none()) {
            return None;
        }
        let mut epochs: BTreeMap<u64, Option<u64>> = BTreeMap::new();
        for operation in calls {
            if let Some(CallResponse::Activated { version, epoch }) = operation.response() {
                let rank = epochs.entry(*version).or_insert(Some(*epoch));
                *rank = rank.filter(|rank| rank == epoch);
            }
        }
        Some(ActivationOrder::ByEpoch(epochs))
    }

    fn rank(&self, version: u64) -> Option<u64> {
        match self {
            ActivationOrder::ByVersion => Some(version),
            ActivationOrder::ByEpoch(epochs) => epochs.get(&version).copied().flatten(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::{HistoryBuilder, recommend, recorded_recommendation, violation_kinds};
    use super::*;
    use crate::history::{CallOutcome, RecordedItemSource, RecordedRecommendation};

    fn with_version(version: u64) -> RecordedRecommendation {
        RecordedRecommendation {
            version: Some(version),
            ..recorded_recommendation(RecordedItemSource::Popular, &["i1"])
        }
    }

    fn check_history(build: impl FnOnce(&mut HistoryBuilder)) -> CheckVerdict {
        let mut builder = HistoryBuilder::new();
        build(&mut builder);
        check(&builder.history)
    }

    #[test]
    fn log_positions_must_rise_only_between_non_concurrent_writes() {
        let verdict = check_history(|builder| {
            builder.event((0, 5), "a", RecordedEventOutcome::Accepted, "users/0@3");
            builder.event((3, 9), "b", RecordedEventOutcome::Accepted, "users/0@2");
            builder.event((10, 12), "c", RecordedEventOutcome::Accepted, "users/0@4");
            builder.event((10, 12), "d", RecordedEventOutcome::Accepted, "users/1@1");
        });
        assert!(verdict.is_pass(), "{verdict}");
    }

    #[test]
    fn a_log_position_that_does_not_exceed_an_earlier_acked_one_fails() {
        let verdict = check_history(|builder| {
            builder.event((0, 5), "a", RecordedEventOutcome::Accepted, "users/0@3");
            builder.event((6, 9), "b", RecordedEventOutcome::Accepted, "users/0@3");
        });
        assert_eq!(violation_kinds(&verdict), ["log position decreased"]);
    }

    #[test]
    fn a_metadata_regression_fails_unless_the_gateway_restarted() {
        let metadata_response = |index| CallOutcome::Ok(CallResponse::Metadata { live_version: 1, index });
        let read = |builder: &mut HistoryBuilder| {
            builder.call((0, 1), ClientCall::ReadMetadata {}, metadata_response(7));
            builder.call((10, 11), ClientCall::ReadMetadata {}, metadata_response(6));
        };
        assert_eq!(violation_kinds(&check_history(read)), ["metadata index decreased"]);
        let after_restart = check_history(|builder| {
            read(builder);
            builder.fault(5, "restart node-1", &[MemberName::node(1)]);
        });
        assert!(after_restart.is_pass(), "{after_restart}");
    }

    #[test]
    fn a_version_regression_on_one_gateway_fails() {
        let regression = |builder: &mut HistoryBuilder| {
            builder.recommendation((0, 1), "u1", with_version(2)).recommendation((5, 6), "u1", with_version(1));
        };
        assert_eq!(violation_kinds(&check_history(regression)), ["model version decreased"]);
        let concurrent = check_history(|builder| {
            builder.recommendation((0, 9), "u1", with_version(2)).recommendation((5, 6), "u1", with_version(1));
        });
        assert!(concurrent.is_pass(), "{concurrent}");
        let other_gateway = check_history(|builder| {
            builder.recommendation((0, 1), "u1", with_version(2));
            builder.with_client(1, 2);
            builder.recommendation((5, 6), "u1", with_version(1));
        });
        assert!(
            other_gateway.is_pass(),
            "without a session token, another gateway may serve older state: {other_gateway}"
        );
    }

    #[test]
    fn a_session_token_applies_across_gateways_while_no_fault_is_active() {
        let query_with_token = |builder: &mut HistoryBuilder, times, version| {
            let mut call = recommend("u1");
            if let ClientCall::Recommend { session, .. } = &mut call {
                *session = Some("token".to_owned());
            }
            builder.call(times, call, CallOutcome::Ok(CallResponse::Recommendations(with_version(version))));
        };
        let regression = |builder: &mut HistoryBuilder| {
            query_with_token(builder, (0, 1), 2);
            builder.with_client(1, 2);
            query_with_token(builder, (5, 6), 1);
        };
        assert_eq!(violation_kinds(&check_history(regression)), ["model version decreased"]);
        let during_partition = check_history(|builder| {
            regression(builder);
            builder.fault(2, "partition node-2 from rest", &[MemberName::node(2)]);
        });
        assert!(during_partition.is_pass(), "{during_partition}");
    }

    #[test]
    fn a_rollback_orders_the_reactivated_version_last() {
        let verdict = check_history(|builder| {
            let activated = |version, epoch| CallOutcome::Ok(CallResponse::Activated { version, epoch });
            builder.call((0, 1), ClientCall::Activate { version: 2 }, activated(2, 2));
            builder.recommendation((2, 3), "u1", with_version(2));
            builder.call((4, 5), ClientCall::RollBack {}, activated(1, 3));
            builder.recommendation((6, 7), "u1", with_version(1));
            builder.recommendation((8, 9), "u1", with_version(2));
        });
        assert_eq!(violation_kinds(&verdict), ["model version decreased"]);
        let CheckVerdict::Fail { evidence, .. } = verdict else { panic!("checked above") };
        assert_eq!(
            evidence[0].operations,
            [3, 4],
            "the evidence should be the response after the rollback and the later one from version 2"
        );
    }

    #[test]
    fn gateways_must_agree_on_each_schema_revision_and_never_regress() {
        let schema = |revision, weight| CallOutcome::Ok(CallResponse::Schema { revision, weight });
        let set_schema = ClientCall::SetSchema { weight: 3 };
        let second_us = 1_000_000;
        let consistent = check_history(|builder| {
            builder.call((0, 5), set_schema.clone(), schema(2, 3));
            builder.call((6, 9), ClientCall::ReadSchema {}, schema(1, 1));
            builder.phase(10, RunPhase::Converge);
            builder.call((9 * second_us, 9 * second_us + 1), ClientCall::ReadSchema {}, schema(2, 3));
        });
        assert!(consistent.is_pass(), "{consistent}");
        let conflicting = check_history(|builder| {
            builder.call((0, 5), set_schema.clone(), schema(2, 3));
            builder.with_client(1, 2);
            builder.call((6, 9), ClientCall::ReadSchema {}, schema(2, 1));
        });
        assert_eq!(violation_kinds(&conflicting), ["conflicting schemas"]);
        let regression = check_history(|builder| {
            builder.call((0, 5), ClientCall::ReadSchema {}, schema(2, 3));
            builder.call((6, 9), ClientCall::ReadSchema {}, schema(1, 1));
        });
        assert_eq!(violation_kinds(&regression), ["schema revision decreased"]);
        let stale = check_history(|builder| {
            builder.call((0, 5), set_schema.clone(), schema(2, 3)).phase(6, RunPhase::Converge).with_client(1, 2);
            builder.call((9 * second_us, 9 * second_us + 1), ClientCall::ReadSchema {}, schema(1, 1));
        });
        assert_eq!(violation_kinds(&stale), ["stale schema"]);
    }
}
