//! Derives the cluster's time from this coordinator's clock and those in heartbeats.
//!
//! The *accepted* time runs with the monotonic clock. It jumps when a majority of the nodes does or, where there is
//! only one node, once a jump of this coordinator's clock has lasted. Coordinators have no vote, because they may share
//! their machines with nodes.

use docent_types::NodeId;
use docent_types::cluster_time::{ClusterTime, MAX_CLOCK_SKEW_MS, reached_by_majority};
use docent_types::health::{HealthProblem, HealthProblemKind};
use std::collections::BTreeMap;
use std::time::Duration;

/// A member's time counts for this long after its heartbeat.
const READING_LIFETIME: Duration = Duration::from_secs(5);
/// The time within which every node that is up has sent a few heartbeats.
const SETTLING_TIME: Duration = Duration::from_secs(2);

/// What a coordinator knows about the clocks. Times are in milliseconds since 1970, as of the last `advance`.
pub(crate) struct ClockTracker {
    local_id: NodeId,
    jump_wait: Duration,
    now: Duration,
    own_ms: i64,
    accepted_ms: i64,
    /// When this process started, or its clock last jumped.
    steady_since: Duration,
    /// When the readings were last discarded.
    collecting_since: Duration,
    voters: Vec<NodeId>,
    readings: BTreeMap<NodeId, MemberClock>,
}

struct MemberClock {
    time_ms: i64,
    received_at: Duration,
    /// The arrival of the first of the consecutive heartbeats whose time was wrong.
    skewed_since: Option<Duration>,
}

/// A majority of some clocks has reached `from_ms`, and a majority has not passed `to_ms`.
#[derive(Clone, Copy)]
struct MajorityRange {
    from_ms: i64,
    to_ms: i64,
}

impl MajorityRange {
    fn new(mut times_ms: Vec<i64>, clock_count: usize) -> Option<MajorityRange> {
        times_ms.sort_unstable();
        let to_ms = *times_ms.get(clock_count / 2)?;
        Some(MajorityRange { from_ms: reached_by_majority(times_ms, clock_count)?, to_ms })
    }

    fn nearest_to(self, time_ms: i64) -> i64 {
        time_ms.max(self.from_ms).min(self.to_ms)
    }
}

impl ClockTracker {
    /// `accepted_ms` is the last time that this coordinator accepted before it started.
    pub(crate) fn new(local_id: NodeId, jump_wait: Duration, now: Duration, accepted_ms: i64) -> ClockTracker {
        ClockTracker {
            local_id,
            jump_wait,
            now,
            own_ms: accepted_ms,
            accepted_ms,
            steady_since: now,
            collecting_since: now,
            voters: Vec::new(),
            readings: BTreeMap::new(),
        }
    }

    /// Updates the accepted time from this coordinator's monotonic time `now` and its wall time `own_ms`. `voters` are
    /// the nodes whose majority can confirm a jump.
    pub(crate) fn advance(&mut self, now: Duration, own_ms: i64, voters: Vec<NodeId>) {
        let elapsed_ms = now.as_millis().saturating_sub(self.now.as_millis()) as i64;
        self.now = now;
        self.voters = voters;
        self.accepted_ms = self.accepted_ms.saturating_add(elapsed_ms);
        self.readings.retain(|_, reading| now.saturating_sub(reading.received_at) <= READING_LIFETIME);
        for reading in self.readings.values_mut() {
            reading.time_ms = reading.time_ms.saturating_add(elapsed_ms);
        }
        if !agree(own_ms, self.own_ms.saturating_add(elapsed_ms)) {
            // The other clocks may have jumped too, as after a suspension of all machines.
            self.discard_readings();
            self.steady_since = now;
        }
        self.own_ms = own_ms;

        let has_waited_alone = self.voters.len() < 2 && now.saturating_sub(self.steady_since) >= self.jump_wait;
        if has_waited_alone || agree(own_ms, self.accepted_ms) {
            self.accepted_ms = own_ms;
        }
        self.record(self.local_id, own_ms);
    }

    /// Confirms no time until the nodes have had the chance to report theirs again.
    pub(crate) fn discard_readings(&mut self) {
        self.readings.clear();
        self.collecting_since = self.now;
    }

    /// Records the time in a heartbeat that has just arrived.
    pub(crate) fn record(&mut self, member: NodeId, time_ms: i64) {
        let earlier_skew = self.readings.get(&member).and_then(|reading| reading.skewed_since);
        let is_skewed = self.reference_ms().is_some_and(|reference_ms| !agree(time_ms, reference_ms));
        let skewed_since = is_skewed.then_some(earlier_skew.unwrap_or(self.now));
        self.readings.insert(member, MemberClock { time_ms, received_at: self.now, skewed_since });
        if let Some(range) = self.independent_range() {
            self.accepted_ms = range.nearest_to(self.accepted_ms);
        }
    }

    /// Returns the time from which a restart must go on.
    pub(crate) fn accepted_ms(&self) -> i64 {
        self.accepted_ms
    }

    /// Returns the cluster's time, or `None` while the first heartbeats after an election or a jump are awaited.
    pub(crate) fn time(&self) -> Option<ClusterTime> {
        let mut confirmed_ms = self.own_ms.min(self.accepted_ms);
        if let Some(range) = self.voter_range() {
            confirmed_ms = confirmed_ms.min(range.from_ms);
        } else if !self.voters.is_empty() && self.now.saturating_sub(self.collecting_since) < SETTLING_TIME {
            return None;
        }
        Some(ClusterTime { confirmed_ms, latest_ms: self.latest_ms() })
    }

    /// Returns [`ClusterTime::latest_ms`], which is always known.
    pub(crate) fn latest_ms(&self) -> i64 {
        self.corrected_ms(self.own_ms.max(self.accepted_ms))
    }

    /// Returns what one member takes for the present, or the time of a majority of the nodes if that contradicts it.
    pub(crate) fn corrected_ms(&self, claimed_ms: i64) -> i64 {
        let nearest_ms = self.independent_range().map_or(claimed_ms, |range| range.nearest_to(claimed_ms));
        if agree(nearest_ms, claimed_ms) { claimed_ms } else { nearest_ms }
    }

    /// Reports the members whose time has been wrong in several heartbeats. A single one may have been delayed.
    pub(crate) fn problems(&self) -> Vec<HealthProblem> {
        let Some(reference_ms) = self.reference_ms() else { return Vec::new() };
        let mut problems = Vec::new();
        for (member, reading) in &self.readings {
            let has_lasted = reading.skewed_since.is_some_and(|since| reading.received_at >= since + SETTLING_TIME);
            if !has_lasted || agree(reading.time_ms, reference_ms) {
                continue;
            }
            let role = if member.is_coordinator() { "coordinator" } else { "node" };
            let direction = if reading.time_ms > reference_ms { "ahead of" } else { "behind" };
            let skew_s = reading.time_ms.abs_diff(reference_ms) / 1_000;
            problems.push(HealthProblem {
                kind: HealthProblemKind::ClockSkew,
                shard: None,
                member: Some(*member),
                message: format!("the clock of {role} {member} is {skew_s} s {direction} the cluster's; check its NTP"),
                collection: None,
            });
        }
        problems
    }

    /// Returns the time against which skew is measured. With a single node, the coordinators' clocks count too.
    fn reference_ms(&self) -> Option<i64> {
        let range = if self.voters.len() < 2 {
            MajorityRange::new(self.readings.values().map(|reading| reading.time_ms).collect(), self.readings.len())
        } else {
            self.voter_range()
        };
        Some(range?.nearest_to(self.accepted_ms))
    }

    /// Like `voter_range`, but a single node confirms nothing.
    fn independent_range(&self) -> Option<MajorityRange> {
        self.voter_range().filter(|_| self.voters.len() >= 2)
    }

    fn voter_range(&self) -> Option<MajorityRange> {
        let times_ms = self.voters.iter().filter_map(|node| self.readings.get(node)).map(|reading| reading.time_ms);
        // A clock that agrees with this one counts as equal to it, or delayed heartbeats would move the time back.
        let times_ms = times_ms.map(|time_ms| if agree(time_ms, self.own_ms) { self.own_ms } else { time_ms });
        MajorityRange::new(times_ms.collect(), self.voters.len())
    }
}

pub(crate) fn agree(first_ms: i64, second_ms: i64) -> bool {
    first_ms.abs_diff(second_ms) <= MAX_CLOCK_SKEW_MS
}

#[cfg(test)]
mod tests;
