//! Computes a report's statistics from a history: duration of each fault's impact, failures and coverage, second by
//! second. Pure.

use crate::percentiles::Percentiles;
use docent_trial::history::{
    CallOutcome, CallResponse, ClientCall, ClientOperation, FaultRecord, Observation, RecordedDegradationKind,
};
use docent_trial::{GroupName, History, InjectionResult, MemberName, RunPhase};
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
    pub tries_failed: u64,
    /// The number of successful queries.
    pub queries: u64,
    /// The number of queries that failed through a healthy gateway.
    pub queries_failed: u64,
    /// The number of queries that failed while their gateway was down, paused or partitioned.
    pub queries_cut_off: u64,
    /// The number of responses that reported incomplete coverage.
    pub degraded: u64,
    /// The number of degraded responses that were not personalized because the user's state could not be read.
    pub impersonal: u64,
    /// Latencies of answered queries by phase.
    pub latencies: Vec<PhaseLatency>,
    /// The impact of each fault.
    pub faults: Vec<FaultImpact>,
    /// One entry for each second of the run.
    pub curve: Vec<PerSecondMetrics>,
    /// The free-text notes recorded during the run.
    pub notes: Vec<String>,
}

/// Latencies of a phase, in milliseconds.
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
    /// The outcome of injecting it.
    pub applied: String,
    /// Whether this entry undoes an earlier fault.
    pub is_end: bool,
    /// The number of shards whose leader the fault took down.
    pub led: u64,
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
    /// Offset from the start of the run.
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
        let ends = history.operations.iter().filter_map(|operation| operation.returned_us);
        let last = ends.chain(history.observations.iter().map(|one| one.at_us)).max().unwrap_or(0);
        let notes = history.observations.iter().filter_map(|one| match &one.what {
            Observation::Note { text } => Some(text.clone()),
            _ => None,
        });
        let mut figures =
            RunMetrics { seconds: last as f64 / SECOND_US as f64, notes: notes.collect(), ..RunMetrics::default() };
        figures.count_events(history);
        history
            .operations
            .iter()
            .filter(|operation| operation.call.is_query())
            .for_each(|query| figures.count_query(query));
        figures.latencies = latencies(history);
        figures.faults = fault_impacts(history);
        figures.curve = per_second_metrics(history);
        figures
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
                CallOutcome::Rejected(refusal) => self.tries_failed += u64::from(!refusal.is_of_gateway),
                CallOutcome::Unknown(refusal) => {
                    self.tries_failed += u64::from(!refusal.is_of_gateway);
                    unknown.insert(event_id.as_str());
                }
            }
        }
        self.events_acked = acked.len() as u64;
        self.events_unknown = unknown.difference(&acked).count() as u64;
        let is_end = |what: &Observation| matches!(what, Observation::ExportEnd { .. });
        if history.observations.iter().any(|one| is_end(&one.what)) {
            let exported: BTreeSet<&str> =
                history.observations.iter().filter_map(|one| exported_event_id(&one.what)).collect();
            let erased = erased_users(history);
            let taken_back = deleted_event_ids(history);
            let users: BTreeMap<&str, &str> =
                history.operations.iter().filter_map(|one| user_of_event(&one.call)).collect();
            let is_lost = |id: &&&str| {
                !exported.contains(**id)
                    && !taken_back.contains(**id)
                    && users.get(**id).is_none_or(|user| !erased.contains(user))
            };
            self.events_lost = Some(acked.iter().filter(is_lost).count() as u64);
        }
    }

    fn count_query(&mut self, query: &ClientOperation) {
        match &query.outcome {
            CallOutcome::Ok(_) => self.queries += 1,
            CallOutcome::Rejected(refusal) | CallOutcome::Unknown(refusal) if refusal.is_of_gateway => {
                self.queries_cut_off += 1
            }
            CallOutcome::Rejected(_) | CallOutcome::Unknown(_) => self.queries_failed += 1,
        }
        if let Some(recommendation) = query.recommendation() {
            self.degraded += u64::from(recommendation.coverage.is_some() && !recommendation.has_full_coverage());
            self.impersonal += u64::from(recommendation.has_degradation(RecordedDegradationKind::UserState));
        }
    }
}

fn exported_event_id(what: &Observation) -> Option<&str> {
    match what {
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
    let user = |operation: &'_ ClientOperation| matches!(operation.call, ClientCall::EraseUser { .. });
    history.operations.iter().filter(|one| user(one)).filter_map(|one| one.call.user()).collect()
}

/// Returns the ids of events whose deletion was attempted. They may legitimately be missing from the export.
fn deleted_event_ids(history: &History) -> BTreeSet<&str> {
    fn id(call: &ClientCall) -> Option<&str> {
        match call {
            ClientCall::TakeBack { event_id, .. } => Some(event_id),
            _ => None,
        }
    }
    history.operations.iter().filter_map(|one| id(&one.call)).collect()
}

fn latencies(history: &History) -> Vec<PhaseLatency> {
    let mut by_phase: BTreeMap<RunPhase, Vec<f64>> = BTreeMap::new();
    for query in history.operations.iter().filter(|one| one.call.is_query() && one.response().is_some()) {
        let took = query.latency_us().unwrap_or(0) as f64 / 1e3;
        by_phase.entry(history.phase_at(query.called_us)).or_default().push(took);
    }
    let latency = |(phase, took): (RunPhase, Vec<f64>)| {
        let spread = Percentiles::new(took);
        PhaseLatency {
            phase,
            p50_ms: spread.quantile(0.5),
            p99_ms: spread.quantile(0.99),
            max_ms: spread.quantile(1.0),
        }
    };
    by_phase.into_iter().map(latency).collect()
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
        if let Observation::Leader { group, term, member } = observation.what {
            leaders.entry(group).or_default().push(ObservedLeader { at_us: observation.at_us, term, member });
        }
    }
    let mut acks: BTreeMap<GroupName, Vec<u64>> = BTreeMap::new();
    for operation in &history.operations {
        if let (Some(CallResponse::Event { position: Some(position), .. }), Some(at)) =
            (operation.response(), operation.acked_us())
        {
            acks.entry(position.group).or_default().push(at);
        }
    }
    history.faults.iter().map(|mark| fault_impact(mark, &leaders, &acks)).collect()
}

fn fault_impact(
    mark: &FaultRecord,
    leaders: &BTreeMap<GroupName, Vec<ObservedLeader>>,
    acks: &BTreeMap<GroupName, Vec<u64>>,
) -> FaultImpact {
    let hit = match &mark.applied {
        InjectionResult::Installed { on, .. } if mark.fault.kind().takes_down() && !mark.is_end => on.clone(),
        _ => BTreeSet::new(),
    };
    let since = |at_us: u64| at_us.saturating_sub(mark.from_us) as f64 / 1e6;
    let mut led = 0;
    let mut detected = Vec::new();
    let mut recovered = Vec::new();
    for (group, seen) in leaders {
        let before = seen.iter().filter(|one| one.at_us <= mark.from_us).max_by_key(|one| one.term);
        let Some(before) = before.filter(|one| hit.contains(&one.member)) else { continue };
        led += 1;
        let after =
            seen.iter().filter(|one| one.at_us > mark.from_us && one.term > before.term).min_by_key(|one| one.at_us);
        detected.extend(after.map(|one| since(one.at_us)));
        // Leaders are observed by polling, so the new leader's first ack may precede the observation.
        let first_ack = |led: &ObservedLeader| {
            acks.get(group)?.iter().copied().filter(|at| *at > mark.at_us).find(|at| *at + SECOND_US > led.at_us)
        };
        recovered.push(match (after, acks.contains_key(group)) {
            (None, _) => None,
            (Some(led), false) => Some(since(led.at_us)),
            (Some(led), true) => first_ack(led).map(|at| since(at.max(led.at_us))),
        });
    }
    let longest = recovered.iter().copied().collect::<Option<Vec<f64>>>();
    FaultImpact {
        at_s: mark.at_us as f64 / 1e6,
        fault: mark.fault.to_string(),
        applied: mark.applied.to_string(),
        is_end: mark.is_end,
        led,
        detected_s: detected.into_iter().min_by(f64::total_cmp),
        recovered_s: longest.and_then(|all| all.into_iter().max_by(f64::total_cmp)),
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
    let share = |part: u64, of: u64| if of == 0 { 1.0 } else { part as f64 / of as f64 };
    let last = sums.keys().next_back().map_or(0, |last| last + 1);
    let second = |at_s: u64| {
        let sum = sums.remove(&at_s).unwrap_or_default();
        let coverage = share(sum.answered, sum.asked);
        let personal = share(sum.personal, sum.could_be_personal);
        PerSecondMetrics { at_s, coverage, personal, ..sum.second }
    };
    (0..last).map(second).collect()
}
