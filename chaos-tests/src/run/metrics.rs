//! Computes a report's statistics from a history: duration of each fault's impact, failures and coverage, second by
//! second. It does no I/O.

use crate::percentiles::Percentiles;
use docent_checker::history::{
    CallOutcome, CallResponse, ClientCall, ClientOperation, FaultRecord, Observation, RecordedDegradationKind,
};
use docent_checker::{GroupName, History, InjectionResult, MemberName, RunPhase};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};

/// The summary metrics of a chaos run.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct RunMetrics {
    /// Duration of the run.
    pub seconds: f64,
    /// The number of distinct events that were acknowledged.
    pub events_acked: u64,
    /// The number of acknowledged events missing from the final export, or `None` if no export completed.
    pub events_lost: Option<u64>,
    /// The number of events that were never acknowledged but may have been applied.
    pub events_unknown: u64,
    /// The number of failed attempts to write an event through a healthy gateway.
    pub event_attempts_failed: u64,
    /// The number of successful queries.
    pub queries: u64,
    /// The number of queries that failed through a healthy gateway.
    pub queries_failed: u64,
    /// The number of queries that failed while their gateway was down, paused or partitioned.
    pub queries_interrupted: u64,
    /// The number of responses that reported incomplete coverage.
    pub degraded: u64,
    /// The number of degraded responses that were not personalized because the user's state could not be read.
    pub non_personalized: u64,
    /// Latencies of answered queries by phase.
    pub latencies: Vec<PhaseLatency>,
    /// The impact of each fault.
    pub faults: Vec<FaultImpact>,
    /// One entry for each second of the run.
    pub curve: Vec<PerSecondMetrics>,
    /// The free-text notes recorded during the run.
    pub notes: Vec<String>,
}

/// The query latencies of one phase, in milliseconds.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct PhaseLatency {
    pub phase: RunPhase,
    /// The median latency.
    pub p50_ms: f64,
    /// The 99th percentile of the latency.
    pub p99_ms: f64,
    pub max_ms: f64,
}

/// A fault and its effect on shard leadership.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct FaultImpact {
    /// The time at which the injection finished, in seconds since the start of the run.
    pub at_s: f64,
    /// The fault in its text form.
    pub fault: String,
    /// The outcome of injecting the fault.
    pub applied: String,
    /// Whether this entry undoes an earlier fault.
    pub is_end: bool,
    /// The number of shards whose leader the fault took down.
    pub leaders_lost: u64,
    /// The seconds until the first affected shard had a new leader. `None` if no shard was affected or none got a new
    /// leader.
    pub detected_s: Option<f64>,
    /// The seconds until all affected shards had a new leader and accepted writes again. `None` if no shard was
    /// affected or one never recovered.
    pub recovered_s: Option<f64>,
}

/// Statistics for one second of the run.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct PerSecondMetrics {
    /// The start of this second, in seconds since the start of the run.
    pub at_s: u64,
    /// The number of successful queries.
    pub queries: u64,
    /// The number of queries that failed through a healthy gateway.
    pub failed: u64,
    /// The fraction of queried shards that responded, or 1 if none was queried.
    pub coverage: f64,
    /// The fraction of recommendation responses for which the user's state was available, or 1 if there were none.
    pub personal: f64,
    /// The number of acknowledged event writes.
    pub acked: u64,
}

const SECOND_US: u64 = 1_000_000;

impl RunMetrics {
    /// Computes the metrics of a recorded history.
    pub fn from_history(history: &History) -> RunMetrics {
        let return_times = history.operations.iter().filter_map(|operation| operation.returned_us);
        let observation_times = history.observations.iter().map(|observation| observation.at_us);
        let end_us = return_times.chain(observation_times).max().unwrap_or(0);
        let mut metrics = RunMetrics { seconds: end_us as f64 / SECOND_US as f64, ..RunMetrics::default() };

        for observation in &history.observations {
            if let Observation::Note { text } = &observation.fact {
                metrics.notes.push(text.clone());
            }
        }
        metrics.count_events(history);
        for query in history.operations.iter().filter(|operation| operation.call.is_query()) {
            metrics.count_query(query);
        }
        metrics.latencies = latencies(history);
        metrics.faults = fault_impacts(history);
        metrics.curve = per_second_metrics(history);
        metrics
    }

    fn count_events(&mut self, history: &History) {
        let mut acked = BTreeSet::new();
        let mut unknown = BTreeSet::new();
        for operation in &history.operations {
            let ClientCall::Event { event_id, .. } = &operation.call else { continue };
            match &operation.outcome {
                CallOutcome::Ok(CallResponse::Event { outcome, .. }) => {
                    if outcome.is_stored() {
                        acked.insert(event_id.as_str());
                    }
                }
                CallOutcome::Ok(_) => {}
                CallOutcome::Rejected(error) => self.event_attempts_failed += u64::from(!error.is_gateway_down),
                CallOutcome::Unknown(error) => {
                    self.event_attempts_failed += u64::from(!error.is_gateway_down);
                    unknown.insert(event_id.as_str());
                }
            }
        }
        self.events_acked = acked.len() as u64;
        self.events_unknown = unknown.difference(&acked).count() as u64;
        let is_export_complete =
            history.observations.iter().any(|observation| matches!(observation.fact, Observation::ExportEnd { .. }));
        if is_export_complete {
            self.events_lost = Some(count_lost_events(history, &acked));
        }
    }

    fn count_query(&mut self, query: &ClientOperation) {
        match &query.outcome {
            CallOutcome::Ok(_) => self.queries += 1,
            CallOutcome::Rejected(error) | CallOutcome::Unknown(error) if error.is_gateway_down => {
                self.queries_interrupted += 1
            }
            CallOutcome::Rejected(_) | CallOutcome::Unknown(_) => self.queries_failed += 1,
        }
        if let Some(recommendation) = query.recommendation() {
            self.degraded += u64::from(recommendation.coverage.is_some() && !recommendation.has_full_coverage());
            self.non_personalized += u64::from(recommendation.has_degradation(RecordedDegradationKind::UserState));
        }
    }
}

/// Counts the acknowledged events that are missing from the export although no client tried to delete them.
fn count_lost_events(history: &History, acked_ids: &BTreeSet<&str>) -> u64 {
    let exported_ids: BTreeSet<&str> =
        history.observations.iter().filter_map(|observation| exported_event_id(&observation.fact)).collect();
    let erased_users = erased_users(history);
    let deleted_ids = deleted_event_ids(history);
    let user_by_event_id: BTreeMap<&str, &str> =
        history.operations.iter().filter_map(|operation| user_of_event(&operation.call)).collect();

    let mut lost_count = 0;
    for event_id in acked_ids {
        let is_user_erased = user_by_event_id.get(event_id).is_some_and(|user| erased_users.contains(user));
        if !exported_ids.contains(event_id) && !deleted_ids.contains(event_id) && !is_user_erased {
            lost_count += 1;
        }
    }
    lost_count
}

fn exported_event_id(observation: &Observation) -> Option<&str> {
    match observation {
        Observation::Exported { event_id, .. } => Some(event_id),
        _ => None,
    }
}

fn user_of_event(call: &ClientCall) -> Option<(&str, &str)> {
    match call {
        ClientCall::Event { event_id, user, .. } => Some((event_id, user)),
        _ => None,
    }
}

/// Returns the users whose erasure was attempted. Their events may legitimately be missing from the export.
fn erased_users(history: &History) -> BTreeSet<&str> {
    let calls = history.operations.iter().map(|operation| &operation.call);
    calls.filter(|call| matches!(call, ClientCall::EraseUser { .. })).filter_map(ClientCall::user).collect()
}

/// Returns the ids of events whose deletion was attempted. They may legitimately be missing from the export.
fn deleted_event_ids(history: &History) -> BTreeSet<&str> {
    let mut event_ids = BTreeSet::new();
    for operation in &history.operations {
        if let ClientCall::DeleteEvent { event_id, .. } = &operation.call {
            event_ids.insert(event_id.as_str());
        }
    }
    event_ids
}

fn latencies(history: &History) -> Vec<PhaseLatency> {
    let mut by_phase: BTreeMap<RunPhase, Vec<f64>> = BTreeMap::new();
    for query in
        history.operations.iter().filter(|operation| operation.call.is_query() && operation.response().is_some())
    {
        let latency_ms = query.latency_us().unwrap_or(0) as f64 / 1e3;
        by_phase.entry(history.phase_at(query.called_us)).or_default().push(latency_ms);
    }

    let mut latencies = Vec::new();
    for (phase, latencies_ms) in by_phase {
        let percentiles = Percentiles::new(latencies_ms);
        latencies.push(PhaseLatency {
            phase,
            p50_ms: percentiles.quantile(0.5),
            p99_ms: percentiles.quantile(0.99),
            max_ms: percentiles.quantile(1.0),
        });
    }
    latencies
}

/// An observation that a member was the leader in a term.
#[derive(Clone, Copy)]
struct ObservedLeader {
    at_us: u64,
    term: u64,
    member: MemberName,
}

fn fault_impacts(history: &History) -> Vec<FaultImpact> {
    let mut leaders: BTreeMap<GroupName, Vec<ObservedLeader>> = BTreeMap::new();
    for observation in &history.observations {
        if let Observation::Leader { group, term, member } = observation.fact {
            leaders.entry(group).or_default().push(ObservedLeader { at_us: observation.at_us, term, member });
        }
    }
    let mut acks: BTreeMap<GroupName, Vec<u64>> = BTreeMap::new();
    for operation in &history.operations {
        if let (Some(CallResponse::Event { position: Some(position), .. }), Some(acked_us)) =
            (operation.response(), operation.acked_us())
        {
            acks.entry(position.group).or_default().push(acked_us);
        }
    }
    history.faults.iter().map(|fault_record| fault_impact(fault_record, &leaders, &acks)).collect()
}

fn fault_impact(
    fault_record: &FaultRecord,
    leaders: &BTreeMap<GroupName, Vec<ObservedLeader>>,
    acks: &BTreeMap<GroupName, Vec<u64>>,
) -> FaultImpact {
    let affected = match &fault_record.result {
        InjectionResult::Injected { members, .. } if fault_record.fault.kind().takes_down() && !fault_record.is_end => {
            members.clone()
        }
        _ => BTreeSet::new(),
    };
    let seconds_since_fault = |at_us: u64| at_us.saturating_sub(fault_record.from_us) as f64 / 1e6;
    let mut lost_leader_count = 0;
    let mut detection_times = Vec::new();
    let mut recovery_times = Vec::new();
    for (group, observed) in leaders {
        let old_leader =
            observed.iter().filter(|leader| leader.at_us <= fault_record.from_us).max_by_key(|leader| leader.term);
        let Some(old_leader) = old_leader.filter(|leader| affected.contains(&leader.member)) else { continue };
        lost_leader_count += 1;

        let new_leader = observed
            .iter()
            .filter(|leader| leader.at_us > fault_record.from_us && leader.term > old_leader.term)
            .min_by_key(|leader| leader.at_us);
        let Some(new_leader) = new_leader else {
            recovery_times.push(None);
            continue;
        };
        detection_times.push(seconds_since_fault(new_leader.at_us));

        let recovered_us = match acks.get(group) {
            // A group that receives no events counts as recovered once it has a leader.
            None => Some(new_leader.at_us),
            // Leaders are observed by polling, so the new leader's first ack may precede the observation.
            Some(ack_times) => ack_times
                .iter()
                .find(|&&acked_us| acked_us > fault_record.at_us && acked_us + SECOND_US > new_leader.at_us)
                .map(|&acked_us| acked_us.max(new_leader.at_us)),
        };
        recovery_times.push(recovered_us.map(seconds_since_fault));
    }

    // This is `None` if any group never recovered.
    let recovery_times: Option<Vec<f64>> = recovery_times.into_iter().collect();
    FaultImpact {
        at_s: fault_record.at_us as f64 / 1e6,
        fault: fault_record.fault.to_string(),
        applied: fault_record.result.to_string(),
        is_end: fault_record.is_end,
        leaders_lost: lost_leader_count,
        detected_s: detection_times.into_iter().min_by(f64::total_cmp),
        recovered_s: recovery_times.and_then(|times| times.into_iter().max_by(f64::total_cmp)),
    }
}

fn per_second_metrics(history: &History) -> Vec<PerSecondMetrics> {
    #[derive(Default)]
    struct Sums {
        second: PerSecondMetrics,
        asked: u64,
        answered: u64,
        personal: u64,
        could_be_personal: u64,
    }
    let mut sums: BTreeMap<u64, Sums> = BTreeMap::new();
    for operation in &history.operations {
        let Some(at_us) = operation.returned_us else { continue };
        let sum = sums.entry(at_us / SECOND_US).or_default();
        let is_ack = matches!((&operation.call, &operation.outcome), (ClientCall::Event { .. }, CallOutcome::Ok(_)));
        sum.second.acked += u64::from(is_ack);
        sum.second.failed += u64::from(crate::workload::is_failed_query(operation));
        let Some(recommendation) = operation.recommendation() else { continue };
        sum.second.queries += 1;
        if let Some(coverage) = &recommendation.coverage {
            sum.asked += u64::from(coverage.asked);
            sum.answered += u64::from(coverage.answered);
        }
        if matches!(operation.call, ClientCall::Recommend { .. }) {
            sum.could_be_personal += 1;
            sum.personal += u64::from(!recommendation.has_degradation(RecordedDegradationKind::UserState));
        }
    }

    let fraction = |part: u64, total: u64| if total == 0 { 1.0 } else { part as f64 / total as f64 };
    let second_count = sums.keys().next_back().map_or(0, |last| last + 1);
    let mut curve = Vec::new();
    for at_s in 0..second_count {
        let sum = sums.remove(&at_s).unwrap_or_default();
        let coverage = fraction(sum.answered, sum.asked);
        let personal = fraction(sum.personal, sum.could_be_personal);
        curve.push(PerSecondMetrics { at_s, coverage, personal, ..sum.second });
    }
    curve
}
