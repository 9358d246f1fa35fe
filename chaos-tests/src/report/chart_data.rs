//! Extracts chart data from a history: faults by member, phases, leader changes and curves. It does no I/O, and the
//! size of its result is bounded.

use crate::percentiles::Percentiles;
use crate::run::ChaosRun;
use crate::run::metrics::PerSecondMetrics;
use docent_checker::history::{FaultRecord, Observation, PhaseRecord, RecordedDegradationKind};
use docent_checker::{FaultKind, FaultLayer, GroupName, History, InjectionResult, MemberName, RunPhase};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of points in a curve, which is about as many as can be distinguished on a screen.
pub(super) const MAX_POINTS: usize = 200;
/// The maximum number of fault bars, and separately of leader changes, that are drawn.
const MAX_MARKS: usize = 200;
/// The maximum number of members that get a row in the timeline.
const MAX_MEMBER_ROWS: usize = 24;
const SECOND_US: f64 = 1e6;

/// A fault on one member.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct FaultBar {
    pub(super) member: MemberName,
    pub(super) kind: &'static str,
    pub(super) layer: FaultLayer,
    /// The time at which the injection started, in seconds since the start of the run. Some, such as replacing a node,
    /// take a while.
    pub(super) from_s: f64,
    /// The time at which the fault ended, in seconds since the start of the run.
    pub(super) until_s: f64,
    /// The index of this fault among the member's overlapping faults, which are drawn one below the other.
    pub(super) lane: usize,
}

/// The time span of one phase.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct PhaseSpan {
    pub(super) phase: RunPhase,
    /// The start of the phase, in seconds since the start of the run.
    pub(super) from_s: f64,
    /// The end of the phase, in seconds since the start of the run.
    pub(super) until_s: f64,
}

/// A change of leader.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct LeaderChange {
    /// The time of the observation, in seconds since the start of the run.
    pub(super) at_s: f64,
    pub(super) group: GroupName,
    /// The new leader.
    pub(super) member: MemberName,
}

/// One point of the curves. It summarizes the `point_width_s` seconds that start at `at_s`.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct ChartPoint {
    /// The start of the interval, in seconds since the start of the run.
    pub(super) at_s: f64,
    /// Successful queries per second.
    pub(super) answered: f64,
    /// Queries per second that failed through a healthy gateway.
    pub(super) failed: f64,
    /// Responses per second that were not personalized because the user's state was unavailable.
    pub(super) non_personalized: f64,
    /// The percentage of queried shards that responded, in the interval's worst second.
    pub(super) coverage: f64,
    /// The percentage of responses that were personalized, in the interval's worst second.
    pub(super) personalized: f64,
    /// Acknowledged events per second.
    pub(super) acked: f64,
    /// The median query latency, or `None` if no query succeeded.
    pub(super) p50_ms: Option<f64>,
    /// The 99th percentile of the query latency, or `None` if no query succeeded.
    pub(super) p99_ms: Option<f64>,
}

/// The data for all charts of a report.
#[derive(Clone, Debug, Default)]
pub(super) struct ChartData {
    /// Duration of the run; never 0.
    pub(super) seconds: f64,
    /// The members that have a row, in order.
    pub(super) members: Vec<MemberName>,
    /// The members' faults.
    pub(super) bars: Vec<FaultBar>,
    pub(super) phases: Vec<PhaseSpan>,
    /// The leader changes to draw. The first leader of a group does not count as a change.
    pub(super) leader_changes: Vec<LeaderChange>,
    /// Total number of leader changes.
    pub(super) leader_change_count: usize,
    pub(super) points: Vec<ChartPoint>,
    /// The number of seconds that each point summarizes.
    pub(super) point_width_s: usize,
}

impl ChartData {
    /// Extracts the chart data from a finished run.
    pub(super) fn from_run(run: &ChaosRun) -> ChartData {
        let history = &run.history;
        let seconds = run.metrics.seconds.max(1.0);
        let (changes, change_count) = leader_changes(history);
        let bars = fault_bars(history, seconds);
        let width_s = run.metrics.curve.len().div_ceil(MAX_POINTS).max(1);
        ChartData {
            seconds,
            members: members(history, &bars),
            bars,
            phases: phases(history, seconds),
            leader_changes: changes,
            leader_change_count: change_count,
            points: points(run, width_s),
            point_width_s: width_s,
        }
    }
}

fn micros_to_seconds(at_us: u64) -> f64 {
    at_us as f64 / SECOND_US
}

/// Returns the members that get a row: the initial ones, and any later ones that a fault affected.
fn members(history: &History, bars: &[FaultBar]) -> Vec<MemberName> {
    let bounded = |count: u32| 1..=count.min(MAX_MEMBER_ROWS as u32);
    let nodes = bounded(history.header.nodes).map(MemberName::node);
    let coordinators = bounded(history.header.coordinators).map(MemberName::coordinator);
    let all: BTreeSet<MemberName> = nodes.chain(coordinators).chain(bars.iter().map(|bar| bar.member)).collect();
    all.into_iter().take(MAX_MEMBER_ROWS).collect()
}

fn phases(history: &History, seconds: f64) -> Vec<PhaseSpan> {
    let mut records = history.phases.clone();
    records.sort_by_key(|record| record.at_us);
    let ends = records.iter().skip(1).map(|record| micros_to_seconds(record.at_us)).chain([seconds]);
    let span = |(record, until_s): (&PhaseRecord, f64)| {
        let from_s = micros_to_seconds(record.at_us).min(seconds);
        PhaseSpan { phase: record.phase, from_s, until_s: until_s.max(from_s) }
    };
    records.iter().zip(ends).map(span).collect()
}

fn leader_changes(history: &History) -> (Vec<LeaderChange>, usize) {
    let mut last: BTreeMap<GroupName, (u64, MemberName)> = BTreeMap::new();
    let mut changes = Vec::new();
    let mut change_count = 0;
    for observation in &history.observations {
        let Observation::Leader { group, term, member } = observation.fact else { continue };
        let is_new_term = last.get(&group).is_none_or(|(last_term, _)| *last_term < term);
        if is_new_term && last.insert(group, (term, member)).is_some() {
            change_count += 1;
            if changes.len() < MAX_MARKS {
                changes.push(LeaderChange { at_s: micros_to_seconds(observation.at_us), group, member });
            }
        }
    }
    (changes, change_count)
}

/// Returns a fault's end time: its end mark, the next healing, or the end of the run. Operator actions have no
/// duration.
fn fault_end_s(history: &History, record: &FaultRecord, seconds: f64) -> f64 {
    let later = history.faults.iter().filter(|other| other.at_us > record.at_us);
    let end_record = later.clone().find(|other| other.is_end && other.step.is_some() && other.step == record.step);
    if end_record.is_none() && matches!(record.fault.kind().layer(), FaultLayer::Operator | FaultLayer::Everything) {
        return micros_to_seconds(record.at_us);
    }
    let healed = later.filter(|other| other.fault.kind() == FaultKind::Heal).map(|other| other.at_us).min();
    end_record.map(|end| end.at_us).or(healed).map_or(seconds, micros_to_seconds)
}

fn fault_bars(history: &History, seconds: f64) -> Vec<FaultBar> {
    let mut bars: Vec<FaultBar> = Vec::new();
    for record in history.faults.iter().filter(|record| !record.is_end && record.fault.kind() != FaultKind::Heal) {
        let InjectionResult::Injected { members, .. } = &record.result else { continue };
        let from_s = micros_to_seconds(record.from_us);
        let until_s = fault_end_s(history, record, seconds);
        for member in members.iter().copied().take(MAX_MARKS.saturating_sub(bars.len())) {
            let overlaps = |bar: &&FaultBar| bar.member == member && bar.until_s >= from_s;
            let used_lanes: BTreeSet<usize> = bars.iter().filter(overlaps).map(|bar| bar.lane).collect();
            let lane = (0..).find(|lane| !used_lanes.contains(lane)).unwrap_or(0);
            let kind = record.fault.kind().name();
            let layer = record.fault.kind().layer();
            bars.push(FaultBar { member, kind, layer, from_s, until_s, lane });
        }
    }
    bars
}

/// Query statistics that the per-second data of [`crate::run::metrics`] does not include.
#[derive(Default)]
struct ResponseStats {
    took_ms: Vec<f64>,
    non_personalized: u64,
}

fn response_stats(history: &History, width_s: usize) -> BTreeMap<usize, ResponseStats> {
    let mut responses: BTreeMap<usize, ResponseStats> = BTreeMap::new();
    for query in history.operations.iter().filter(|operation| operation.call.is_query()) {
        if let (Some(recommendation), Some(returned), Some(took_us)) =
            (query.recommendation(), query.returned_us, query.latency_us())
        {
            let stats = responses.entry(micros_to_seconds(returned) as usize / width_s).or_default();
            stats.took_ms.push(took_us as f64 / 1e3);
            stats.non_personalized += u64::from(recommendation.has_degradation(RecordedDegradationKind::UserState));
        }
    }
    responses
}

fn points(run: &ChaosRun, width_s: usize) -> Vec<ChartPoint> {
    let mut responses = response_stats(&run.history, width_s);
    let mut points = Vec::new();
    for (index, seconds) in run.metrics.curve.chunks(width_s).enumerate() {
        let length = seconds.len().max(1) as f64;
        let mean = |metric: fn(&PerSecondMetrics) -> u64| seconds.iter().map(metric).sum::<u64>() as f64 / length;
        let worst = |metric: fn(&PerSecondMetrics) -> f64| seconds.iter().map(metric).fold(1.0, f64::min) * 100.0;
        let responses = responses.remove(&index).unwrap_or_default();
        let percentiles = Percentiles::new(responses.took_ms);
        let has_latencies = percentiles.count() > 0;
        points.push(ChartPoint {
            at_s: (index * width_s) as f64,
            answered: mean(|second| second.queries),
            failed: mean(|second| second.failed),
            non_personalized: responses.non_personalized as f64 / length,
            coverage: worst(|second| second.coverage),
            personalized: worst(|second| second.personal),
            acked: mean(|second| second.acked),
            p50_ms: has_latencies.then(|| percentiles.quantile(0.5)),
            p99_ms: has_latencies.then(|| percentiles.quantile(0.99)),
        });
    }
    points
}
