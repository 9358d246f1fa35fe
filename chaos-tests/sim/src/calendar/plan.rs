//! Derives from a seed what happens during a calendar run.

use crate::rng::SimRng;
use docent_checker::GroupName;

/// A fault or an operator's action. Each begins and ends with a healthy cluster whose model is current.
#[derive(Clone, Copy, Debug)]
pub(super) enum CalendarEpisode {
    /// The clock of the machine that leads `group` is wrong for some seconds.
    ClockJump {
        group: GroupName,
        offset_days: i64,
    },
    /// The clock of the machine that leads `group` is wrong for some days.
    LastingSkew {
        group: GroupName,
        offset_days: i64,
    },
    /// The machine that leads `group` is off.
    MachineOutage {
        group: GroupName,
        days: i64,
    },
    CoordinatorOutage {
        days: i64,
    },
    ClusterOutage {
        days: i64,
    },
    FailingJobs,
    /// A version is trained without activation, tried and rolled out.
    Experiment {
        names_live_version: bool,
    },
    Rollback,
}

/// Returns the episodes of a run in a random order. Every run has wrong clocks, outages, failing jobs, an experiment
/// and a rollback, so that a few seeds suffice to notice a regression.
pub(super) fn generate_episodes(rng: &mut SimRng) -> Vec<CalendarEpisode> {
    let groups = [GroupName::Metadata, GroupName::Users(0)];
    // The longer outages outlast the members' certificates.
    let days = between(rng, 20, 120);
    let mut episodes = vec![
        CalendarEpisode::ClockJump { group: GroupName::Metadata, offset_days: between(rng, 50, 400) },
        CalendarEpisode::ClockJump { group: GroupName::Users(0), offset_days: between(rng, 50, 400) },
        CalendarEpisode::ClockJump { group: *rng.pick(&groups), offset_days: -between(rng, 2, 400) },
        // This exceeds a dropped collection's period, but leaves the certificates valid.
        CalendarEpisode::LastingSkew { group: *rng.pick(&groups), offset_days: *rng.pick(&[-10, 10]) },
        CalendarEpisode::MachineOutage { group: *rng.pick(&groups), days: between(rng, 4, 28) },
        *rng.pick(&[CalendarEpisode::CoordinatorOutage { days }, CalendarEpisode::ClusterOutage { days }]),
        CalendarEpisode::FailingJobs,
        CalendarEpisode::Experiment { names_live_version: rng.with_probability_percent(50) },
        CalendarEpisode::Rollback,
    ];
    episodes.sort_by_cached_key(|_| rng.next_u64());
    episodes
}

/// Returns a random number in `min..=max`.
pub(super) fn between(rng: &mut SimRng, min: i64, max: i64) -> i64 {
    min + rng.below(min.abs_diff(max) + 1) as i64
}
