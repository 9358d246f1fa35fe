//! Extracts chart data from a history: faults by member, phases, leader changes and curves. Pure, and bounded in size.

use crate::percentiles::Percentiles;
use crate::run::ChaosRun;
use crate::run::metrics::PerSecondMetrics;
use docent_trial::history::{FaultRecord, Observation, PhaseRecord, RecordedDegradationKind};
use docent_trial::{FaultKind, FaultLayer, GroupName, History, InjectionResult, MemberName, RunPhase};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of points in a curve, which is about as many as can be told apart on a screen.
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
    /// Index among the member's overlapping faults, which are drawn one below the other.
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
    pub(super) fn from_run(trial: &ChaosRun) -> ChartData {
        let history = &trial.history;
        let seconds = trial.figures.seconds.max(1.0);
        let (changes, changed) = leader_changes(history);
        let bars = fault_bars(history, seconds);
        let width_s = trial.figures.curve.len().div_ceil(MAX_POINTS).max(1);
        ChartData {
            seconds,
            members: members(history, &bars),
            bars,
            phases: phases(history, seconds),
            leader_changes: changes,
            leader_change_count: changed,
            points: points(trial, width_s),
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
    let mut marks = history.phases.clone();
    marks.sort_by_key(|mark| mark.at_us);
    let ends = marks.iter().skip(1).map(|mark| micros_to_seconds(mark.at_us)).chain([seconds]);
    let span = |(mark, until_s): (&PhaseRecord, f64)| {
        let from_s = micros_to_seconds(mark.at_us).min(seconds);
        PhaseSpan { phase: mark.phase, from_s, until_s: until_s.max(from_s) }
    };
    marks.iter().zip(ends).map(span).collect()
}

fn leader_changes(history: &History) -> (Vec<LeaderChange>, usize) {
    let mut last: BTreeMap<GroupName, (u64, MemberName)> = BTreeMap::new();
    let mut changes = Vec::new();
    let mut changed = 0;
    for observation in &history.observations {
        let Observation::Leader { group, term, member } = observation.what else { continue };
        let is_news = last.get(&group).is_none_or(|(before, _)| *before < term);
        if is_news && last.insert(group, (term, member)).is_some() {
            changed += 1;
            if changes.len() < MAX_MARKS {
                changes.push(LeaderChange { at_s: micros_to_seconds(observation.at_us), group, member });
            }
        }
    }
    (changes, changed)
}

/// Returns a fault's end time: its end mark, the next healing, or the end of the run. Operator actions have no
/// duration.
fn fault_end_s(history: &History, mark: &FaultRecord, seconds: f64) -> f64 {
    let later = history.faults.iter().filter(|other| other.at_us > mark.at_us);
    let own = later.clone().find(|other| other.is_end && other.step.is_some() && other.step == mark.step);
    if own.is_none() && matches!(mark.fault.kind().layer(), FaultLayer::Operator | FaultLayer::Everything) {
        return micros_to_seconds(mark.at_us);
    }
    let healed = later.filter(|other| other.fault.kind() == FaultKind::Heal).map(|other| other.at_us).min();
    own.map(|end| end.at_us).or(healed).map_or(seconds, micros_to_seconds)
}

fn fault_bars(history: &History, seconds: f64) -> Vec<FaultBar> {
    let mut bars: Vec<FaultBar> = Vec::new();
    for mark in history.faults.iter().filter(|mark| !mark.is_end && mark.fault.kind() != FaultKind::Heal) {
        let InjectionResult::Installed { on, .. } = &mark.applied else { continue };
        let from_s = micros_to_seconds(mark.from_us);
        let until_s = fault_end_s(history, mark, seconds);
        for member in on.iter().copied().take(MAX_MARKS.saturating_sub(bars.len())) {
            let meets = |bar: &&FaultBar| bar.member == member && bar.until_s >= from_s;
            let taken: BTreeSet<usize> = bars.iter().filter(meets).map(|bar| bar.lane).collect();
            let lane = (0..).find(|lane| !taken.contains(lane)).unwrap_or(0);
            let kind = mark.fault.kind().name();
            let layer = mark.fault.kind().layer();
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
    for query in history.operations.iter().filter(|one| one.call.is_query()) {
        if let (Some(recommendation), Some(returned), Some(took_us)) =
            (query.recommendation(), query.returned_us, query.latency_us())
        {
            let at = responses.entry(micros_to_seconds(returned) as usize / width_s).or_default();
            at.took_ms.push(took_us as f64 / 1e3);
            at.non_personalized += u64::from(recommendation.has_degradation(RecordedDegradationKind::UserState));
        }
    }
    responses
}

fn points(trial: &ChaosRun, width_s: usize) -> Vec<ChartPoint> {
    let mut responses = response_stats(&trial.history, width_s);
    let point = |(place, seconds): (usize, &[PerSecondMetrics])| {
        let length = seconds.len().max(1) as f64;
        let mean = |of: fn(&PerSecondMetrics) -> u64| seconds.iter().map(of).sum::<u64>() as f64 / length;
        let worst = |of: fn(&PerSecondMetrics) -> f64| seconds.iter().map(of).fold(1.0, f64::min) * 100.0;
        let responses = responses.remove(&place).unwrap_or_default();
        let spread = Some(Percentiles::new(responses.took_ms)).filter(|spread| spread.count() > 0);
        ChartPoint {
            at_s: (place * width_s) as f64,
            answered: mean(|second| second.queries),
            failed: mean(|second| second.failed),
            non_personalized: responses.non_personalized as f64 / length,
            coverage: worst(|second| second.coverage),
            personalized: worst(|second| second.personal),
            acked: mean(|second| second.acked),
            p50_ms: spread.as_ref().map(|spread| spread.quantile(0.5)),
            p99_ms: spread.as_ref().map(|spread| spread.quantile(0.99)),
        }
    };
    trial.figures.curve.chunks(width_s).enumerate().map(point).collect()
}
