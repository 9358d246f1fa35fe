//! Extracts chart data from a history: faults by member, phases, leader changes and curves. Pure, and bounded in size.

use crate::run::Trial;
use crate::run::figures::Second;
use crate::spread::Spread;
use docent_trial::history::{FaultMark, Missing, Observed, PhaseMark};
use docent_trial::{Applied, Group, History, Kind, Layer, Member, Phase};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of points in a curve, which is about as many as can be told apart on a screen.
pub(super) const POINTS_MAX: usize = 200;
/// The maximum number of fault bars, and separately of leader changes, that are drawn.
const MARKS_MAX: usize = 200;
/// The maximum number of members that get a row in the timeline.
const ROWS_MAX: usize = 24;
const SECOND_US: f64 = 1e6;

/// A fault on one member.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Bar {
    pub(super) member: Member,
    pub(super) kind: &'static str,
    pub(super) layer: Layer,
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
pub(super) struct Span {
    pub(super) phase: Phase,
    /// The start of the phase, in seconds since the start of the run.
    pub(super) from_s: f64,
    /// The end of the phase, in seconds since the start of the run.
    pub(super) until_s: f64,
}

/// A change of leader.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Change {
    /// The time of the observation, in seconds since the start of the run.
    pub(super) at_s: f64,
    pub(super) group: Group,
    /// The new leader.
    pub(super) member: Member,
}

/// One point of the curves. It summarizes the `point_width_s` seconds that start at `at_s`.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Point {
    /// The start of the interval, in seconds since the start of the run.
    pub(super) at_s: f64,
    /// Successful queries per second.
    pub(super) answered: f64,
    /// Queries per second that failed through a healthy gateway.
    pub(super) failed: f64,
    /// Responses per second that were not personalized because the user's state was unavailable.
    pub(super) impersonal: f64,
    /// The percentage of queried shards that responded, in the interval's worst second.
    pub(super) coverage: f64,
    /// The percentage of responses that were personalized, in the interval's worst second.
    pub(super) personal: f64,
    /// Acknowledged events per second.
    pub(super) acked: f64,
    /// The median query latency, or `None` if no query succeeded.
    pub(super) p50_ms: Option<f64>,
    /// The 99th percentile of the query latency, or `None` if no query succeeded.
    pub(super) p99_ms: Option<f64>,
}

/// The data for all charts of a report.
#[derive(Clone, Debug, Default)]
pub(super) struct Story {
    /// Duration of the run; never 0.
    pub(super) seconds: f64,
    /// The members that have a row, in order.
    pub(super) members: Vec<Member>,
    /// The members' faults.
    pub(super) bars: Vec<Bar>,
    pub(super) phases: Vec<Span>,
    /// The leader changes to draw. The first leader of a group does not count as a change.
    pub(super) changes: Vec<Change>,
    /// Total number of leader changes.
    pub(super) changed: usize,
    pub(super) points: Vec<Point>,
    /// The number of seconds that each point summarizes.
    pub(super) width_s: usize,
}

impl Story {
    /// Extracts the chart data from a finished run.
    pub(super) fn of(trial: &Trial) -> Story {
        let (history, seconds) = (&trial.history, trial.figures.seconds.max(1.0));
        let (changes, changed) = changes(history);
        let bars = bars(history, seconds);
        let width_s = trial.figures.curve.len().div_ceil(POINTS_MAX).max(1);
        Story {
            seconds,
            members: members(history, &bars),
            bars,
            phases: phases(history, seconds),
            changes,
            changed,
            points: points(trial, width_s),
            width_s,
        }
    }
}

fn at_s(at_us: u64) -> f64 {
    at_us as f64 / SECOND_US
}

/// Returns the members that get a row: the initial ones, and any later ones that a fault affected.
fn members(history: &History, bars: &[Bar]) -> Vec<Member> {
    let bounded = |count: u32| 1..=count.min(ROWS_MAX as u32);
    let nodes = bounded(history.header.nodes).map(Member::node);
    let coordinators = bounded(history.header.coordinators).map(Member::coordinator);
    let all: BTreeSet<Member> = nodes.chain(coordinators).chain(bars.iter().map(|bar| bar.member)).collect();
    all.into_iter().take(ROWS_MAX).collect()
}

fn phases(history: &History, seconds: f64) -> Vec<Span> {
    let mut marks = history.phases.clone();
    marks.sort_by_key(|mark| mark.at_us);
    let ends = marks.iter().skip(1).map(|mark| at_s(mark.at_us)).chain([seconds]);
    let span = |(mark, until_s): (&PhaseMark, f64)| {
        let from_s = at_s(mark.at_us).min(seconds);
        Span { phase: mark.phase, from_s, until_s: until_s.max(from_s) }
    };
    marks.iter().zip(ends).map(span).collect()
}

fn changes(history: &History) -> (Vec<Change>, usize) {
    let mut last: BTreeMap<Group, (u64, Member)> = BTreeMap::new();
    let (mut changes, mut changed) = (Vec::new(), 0);
    for sighting in &history.observed {
        let Observed::Leader { group, term, member } = sighting.what else { continue };
        let is_news = last.get(&group).is_none_or(|(before, _)| *before < term);
        if is_news && last.insert(group, (term, member)).is_some() {
            changed += 1;
            if changes.len() < MARKS_MAX {
                changes.push(Change { at_s: at_s(sighting.at_us), group, member });
            }
        }
    }
    (changes, changed)
}

/// Returns a fault's end time: its end mark, the next healing, or the end of the run. Operator actions have no
/// duration.
fn until_s(history: &History, mark: &FaultMark, seconds: f64) -> f64 {
    let later = history.faults.iter().filter(|other| other.at_us > mark.at_us);
    let own = later.clone().find(|other| other.is_end && other.step.is_some() && other.step == mark.step);
    if own.is_none() && matches!(mark.fault.kind().layer(), Layer::Operator | Layer::Everything) {
        return at_s(mark.at_us);
    }
    let healed = later.filter(|other| other.fault.kind() == Kind::Heal).map(|other| other.at_us).min();
    own.map(|end| end.at_us).or(healed).map_or(seconds, at_s)
}

fn bars(history: &History, seconds: f64) -> Vec<Bar> {
    let mut bars: Vec<Bar> = Vec::new();
    for mark in history.faults.iter().filter(|mark| !mark.is_end && mark.fault.kind() != Kind::Heal) {
        let Applied::Installed { on, .. } = &mark.applied else { continue };
        let (from_s, until_s) = (at_s(mark.from_us), until_s(history, mark, seconds));
        for member in on.iter().copied().take(MARKS_MAX.saturating_sub(bars.len())) {
            let meets = |bar: &&Bar| bar.member == member && bar.until_s >= from_s;
            let taken: BTreeSet<usize> = bars.iter().filter(meets).map(|bar| bar.lane).collect();
            let lane = (0..).find(|lane| !taken.contains(lane)).unwrap_or(0);
            let (kind, layer) = (mark.fault.kind().name(), mark.fault.kind().layer());
            bars.push(Bar { member, kind, layer, from_s, until_s, lane });
        }
    }
    bars
}

/// Query statistics that the per-second data of [`crate::run::metrics`] does not include.
#[derive(Default)]
struct Answers {
    took_ms: Vec<f64>,
    impersonal: u64,
}

fn answers(history: &History, width_s: usize) -> BTreeMap<usize, Answers> {
    let mut answers: BTreeMap<usize, Answers> = BTreeMap::new();
    for query in history.operations.iter().filter(|one| one.call.is_query()) {
        if let (Some(listing), Some(returned), Some(took_us)) = (query.listing(), query.returned_us, query.took_us()) {
            let at = answers.entry(at_s(returned) as usize / width_s).or_default();
            at.took_ms.push(took_us as f64 / 1e3);
            at.impersonal += u64::from(listing.misses(Missing::UserState));
        }
    }
    answers
}

fn points(trial: &Trial, width_s: usize) -> Vec<Point> {
    let mut answers = answers(&trial.history, width_s);
    let point = |(place, seconds): (usize, &[Second])| {
        let length = seconds.len().max(1) as f64;
        let mean = |of: fn(&Second) -> u64| seconds.iter().map(of).sum::<u64>() as f64 / length;
        let worst = |of: fn(&Second) -> f64| seconds.iter().map(of).fold(1.0, f64::min) * 100.0;
        let answers = answers.remove(&place).unwrap_or_default();
        let spread = Some(Spread::of(answers.took_ms)).filter(|spread| spread.count() > 0);
        Point {
            at_s: (place * width_s) as f64,
            answered: mean(|second| second.queries),
            failed: mean(|second| second.failed),
            impersonal: answers.impersonal as f64 / length,
            coverage: worst(|second| second.coverage),
            personal: worst(|second| second.personal),
            acked: mean(|second| second.acked),
            p50_ms: spread.as_ref().map(|spread| spread.at(0.5)),
            p99_ms: spread.as_ref().map(|spread| spread.at(0.99)),
        }
    };
    trial.figures.curve.chunks(width_s).enumerate().map(point).collect()
}
