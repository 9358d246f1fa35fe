//! Derives the time to detect a dead leader from timer settings, so that two systems can be compared at equal detection
//! time.
//!
//! An openraft follower starts an election once `max + random(min..max)` has passed since it last heard from its
//! leader: a lease of `max`, followed by a random timeout (see `RaftCore::handle_tick_election` and
//! `Leased::is_expired`). It checks this on every tick. An etcd follower starts an election after `random(T..2T)`,
//! counted in ticks of one heartbeat interval (see `raft.pastElectionTimeout`). With two survivors, the failure is
//! detected when the first of them starts an election.

use docent_chaos::percentiles::Percentiles;

/// The number of points that approximate each distribution, which gives millisecond accuracy.
const POINTS: u32 = 4_000;

/// openraft's timers, all in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct OpenraftTimers {
    /// The heartbeat interval.
    pub(crate) heartbeat: u32,
    /// The minimum random election timeout.
    pub(crate) election_min: u32,
    /// The maximum random election timeout, which is also the length of the lease that precedes it.
    pub(crate) election_max: u32,
    /// The interval at which the timeout is checked.
    pub(crate) tick: u32,
}

/// The defaults of `docent_raft::RaftOptions`. The tick is 13/64 of a heartbeat, aligned to a 25 ms grid.
pub(crate) const DOCENT_TIMERS: OpenraftTimers =
    OpenraftTimers { heartbeat: 250, election_min: 750, election_max: 1_500, tick: 50 };

/// etcd's timers.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct EtcdTimers {
    /// The heartbeat interval in milliseconds, which is also the length of a tick.
    pub(crate) heartbeat: u32,
    /// The election timeout in ticks.
    pub(crate) election_ticks: u32,
}

/// The distribution of the time from a leader's last message until a follower starts an election, in milliseconds.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct DetectionTime {
    /// Equally likely detection times for a single follower.
    single_follower: Percentiles,
}

impl DetectionTime {
    /// Returns the given quantile of the time until the first of two followers detects a dead leader.
    pub(crate) fn first_of_two(&self, share: f64) -> f64 {
        // Both followers detect the failure later than time t with probability (1 - F(t))^2, where F is the
        // distribution function of one follower.
        self.single_follower.quantile(1.0 - (1.0 - share).sqrt())
    }

    /// Returns the mean time until the first of two followers detects a dead leader.
    pub(crate) fn first_of_two_mean(&self) -> f64 {
        Percentiles::new((0..1_000).map(|point| self.first_of_two((f64::from(point) + 0.5) / 1_000.0))).mean()
    }

    /// Formats the range for a single follower, and the median and mean for the first of two.
    pub(crate) fn describe(&self) -> String {
        let from = self.single_follower.quantile(0.0);
        let to = self.single_follower.quantile(1.0);
        let p50 = self.first_of_two(0.5);
        let mean = self.first_of_two_mean();
        format!("{from:.0} to {to:.0} ms, the first of two survivors after {p50:.0} ms (p50), {mean:.0} ms (mean)")
    }
}

impl OpenraftTimers {
    /// Formats the timers as node settings, so that the cluster runs with the values that the benchmark prints.
    pub(crate) fn settings(&self) -> String {
        let OpenraftTimers { heartbeat, election_min, election_max, .. } = self;
        format!(
            "[raft]\nheartbeat_interval_ms = {heartbeat}\nelection_timeout_min_ms = {election_min}\nelection_timeout_max_ms = {election_max}\n"
        )
    }

    /// Returns the detection time: the lease, plus the random timeout, plus the wait for the next tick.
    pub(crate) fn detection(&self) -> DetectionTime {
        let random_range = f64::from(self.election_max - self.election_min);
        let times_ms = (0..POINTS).map(lattice_point).map(|(share, phase)| {
            f64::from(self.election_max + self.election_min) + random_range * share + f64::from(self.tick) * phase
        });
        DetectionTime { single_follower: Percentiles::new(times_ms) }
    }
}

impl EtcdTimers {
    /// Returns the detection time: a random number of ticks, of which the first has a random phase.
    pub(crate) fn detection(&self) -> DetectionTime {
        let ticks = f64::from(self.election_ticks);
        let times_ms = (0..POINTS)
            .map(lattice_point)
            .map(|(share, phase)| f64::from(self.heartbeat) * ((ticks * (1.0 + share)).floor() - phase));
        DetectionTime { single_follower: Percentiles::new(times_ms) }
    }

    /// Returns the timers whose median detection time is closest to that of `other`.
    pub(crate) fn matching_detection_time(other: &DetectionTime, heartbeat: u32) -> EtcdTimers {
        let target_ms = other.first_of_two(0.5);
        let with_ticks = |election_ticks: u32| EtcdTimers { heartbeat, election_ticks };
        // etcd requires an election timeout of at least five ticks and at most 50 s.
        let error_ms = |timers: &EtcdTimers| (timers.detection().first_of_two(0.5) - target_ms).abs();
        let ticks = 5..=(50_000 / heartbeat).min(400);
        ticks.map(with_ticks).min_by(|a, b| error_ms(a).total_cmp(&error_ms(b))).unwrap_or(with_ticks(5))
    }

    /// Returns the election timeout in milliseconds.
    pub(crate) fn election_ms(&self) -> u32 {
        self.heartbeat * self.election_ticks
    }
}

/// Returns one point of a rank-1 lattice based on the golden ratio. The points cover the unit square evenly.
fn lattice_point(point: u32) -> (f64, f64) {
    let share = (f64::from(point) + 0.5) / f64::from(POINTS);
    (share, (f64::from(point) * 0.618_033_988_749_895).fract())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_near(a: f64, b: f64) -> bool {
        (a - b).abs() < 3.0
    }

    #[test]
    fn openraft_waits_for_the_lease_and_then_for_the_random_timeout() {
        let exact = OpenraftTimers { tick: 0, ..DOCENT_TIMERS }.detection();
        // The smaller of two uniform draws from 750..1500 has the mean 1000 and the median 750 + 750 (1 - sqrt(1/2)).
        assert!(is_near(exact.first_of_two_mean(), 2_500.0), "{}", exact.describe());
        assert!(is_near(exact.first_of_two(0.5), 2_250.0 + 750.0 * 0.292_9), "{}", exact.describe());
        assert!(DOCENT_TIMERS.detection().first_of_two(0.5) > exact.first_of_two(0.5));
    }

    #[test]
    fn etcd_timers_match_docents_detection_time() {
        let ours = DOCENT_TIMERS.detection();
        let gap = |heartbeat| {
            let etcd = EtcdTimers::matching_detection_time(&ours, heartbeat);
            (etcd.detection().first_of_two(0.5) - ours.first_of_two(0.5), etcd)
        };
        let (apart, etcd) = gap(40);
        assert!(apart.abs() <= 1.0, "the median detection times of etcd and Docent are {apart} ms apart: {etcd:?}");
        assert!(gap(50).0.abs() <= 33.0, "the gap should be at most half a tick");
        assert_eq!(
            etcd.election_ms() % etcd.heartbeat,
            0,
            "etcd's election timeout should be a whole number of heartbeat intervals"
        );
    }
}
