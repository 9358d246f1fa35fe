//! Runs a shop for more than a year by moving the machines' wall clocks, and checks through the public API that its
//! model stays current, that its health is reported truly, and that nothing is deleted early.
//!
//! A step skips up to four weeks, and takes a few seconds on the monotonic clocks. The checks apply once the cluster
//! has had those seconds. Scheduled backups are not covered, because they bypass the simulated disk.

mod machines;
mod plan;
mod retention;

pub use retention::EarlyDeletionError;

use crate::rng::SimRng;
use anyhow::{Context, Result, bail, ensure};
use docent_checker::{GroupName, MemberName};
use machines::{CalendarCluster, MACHINES, elements, has_element, members_on};
use plan::{CalendarEpisode, between, generate_episodes};
use retention::RetentionAudit;
use serde_json::{Value, json};
use std::time::Duration;

const MIN_RUN_DAYS: i64 = 400;
/// After a longer step, the renewal of a certificate could be overdue.
const MAX_STEP_DAYS: i64 = 28;
/// A model that is this old must be replaced or reported, unless the operator has chosen to keep it.
const OUTDATED_DAYS: i64 = 4;
/// The Saturday and the Sunday of the first week.
const WEEKEND_DAYS: [i64; 2] = [2, 3];
const CLOCK_JUMP_DURATION: Duration = Duration::from_secs(4);
/// Enough for a heartbeat, and for the coordinators to act on it.
const REACTION_TIME: Duration = Duration::from_millis(1_200);
const ITEM_COUNT: u64 = 12;
const CUSTOMERS_PER_STEP: u64 = 6;
const LIKES_PER_CUSTOMER: u64 = 4;
const MAX_SEND_ATTEMPTS: u32 = 20;
const STATUS_PATH: &str = "/v1/cluster";
const JOBS_PATH: &str = "/v1/jobs";

/// Runs one seed in this process, and logs each step to standard error.
///
/// With `quiet_weeks`, there are no faults and no problem may be reported. That many weeks pass day by day, without
/// events at weekends, and the rest in long steps.
///
/// # Errors
/// Returns the first violation, which may be an [`EarlyDeletionError`].
pub fn run(seed: u64, quiet_weeks: Option<u8>, verbose: Option<tracing::Level>) -> Result<()> {
    let mut run = CalendarRun {
        machines: CalendarCluster::new(seed, verbose)?,
        rng: SimRng::for_purpose(seed, "calendar"),
        retention: RetentionAudit::default(),
        is_quiet: false,
    };
    let outcome = run.run_to_end(quiet_weeks);
    if outcome.is_err() {
        // The state only helps to explain the violation, and a broken cluster may not respond.
        let _ignored = run.log_final_state();
    }
    outcome.with_context(|| format!("day {}", run.machines.day()))
}

struct CalendarRun {
    machines: CalendarCluster,
    rng: SimRng,
    retention: RetentionAudit,
    /// Whether even a brief problem is a violation.
    is_quiet: bool,
}

impl CalendarRun {
    fn run_to_end(&mut self, quiet_weeks: Option<u8>) -> Result<()> {
        self.set_up()?;
        if let Some(weeks) = quiet_weeks {
            self.run_quiet_weeks(weeks)?;
        } else {
            for episode in generate_episodes(&mut self.rng) {
                self.run_episode(episode).with_context(|| format!("{episode:?}"))?;
            }
        }
        while self.machines.day() < MIN_RUN_DAYS {
            self.run_healthy_step(MAX_STEP_DAYS)?;
            // Real members have the skipped weeks to renew their certificates. These must get at least one check and
            // the heartbeat that reports it, and a step can be shorter than that.
            self.machines.run_for(REACTION_TIME)?;
        }
        // The deletion of a collection may take two steps.
        let previous_step_day = self.machines.day() - MAX_STEP_DAYS;
        self.retention.wait_for_deletions_before(&mut self.machines, previous_step_day)
    }

    fn set_up(&mut self) -> Result<()> {
        self.machines.start_all()?;
        RetentionAudit::declare_periods(&mut self.machines)?;
        let items: Vec<Value> = (0..ITEM_COUNT).map(|item| json!({ "item_id": format!("i{item}") })).collect();
        self.machines.call("PUT", "/v1/items", Some(json!({ "items": items })))?;
        self.send_events()?;
        self.train(true)?;
        self.expect_health()
    }

    fn run_quiet_weeks(&mut self, weeks: u8) -> Result<()> {
        self.is_quiet = true;
        for day in 1..=7 * i64::from(weeks) {
            let newest_version = self.wait_for_jobs()?;
            self.machines.pass_days(1);
            // The night before the first event is when a false alarm is most likely.
            self.wait_for_status("the status is read", |_| true)?;
            if WEEKEND_DAYS.contains(&(day % 7)) {
                self.machines.run_for(REACTION_TIME)?;
            } else {
                self.send_events()?;
                self.expect_version_after(newest_version)?;
            }
            self.expect_health()?;
        }
        Ok(())
    }

    fn run_episode(&mut self, episode: CalendarEpisode) -> Result<()> {
        self.machines.log(&format!("{episode:?}"));
        let mut next_step_days = between(&mut self.rng, MAX_STEP_DAYS - 7, MAX_STEP_DAYS);
        match episode {
            CalendarEpisode::ClockJump { group, offset_days } => self.run_clock_jump(group, offset_days)?,
            CalendarEpisode::LastingSkew { group, offset_days } => {
                self.run_lasting_skew(group, offset_days)?;
                // A long step would skip the days on which the recorded times are still in the future.
                next_step_days = OUTDATED_DAYS;
            }
            CalendarEpisode::MachineOutage { group, days } => self.run_machine_outage(group, days)?,
            CalendarEpisode::CoordinatorOutage { days } => self.run_outage(days, false)?,
            CalendarEpisode::ClusterOutage { days } => self.run_outage(days, true)?,
            CalendarEpisode::FailingJobs => self.run_failing_jobs()?,
            CalendarEpisode::Experiment { names_live_version } => self.run_experiment(names_live_version)?,
            CalendarEpisode::Rollback => self.run_rollback()?,
        }
        self.retention.check_nothing_is_deleted_early(&mut self.machines)?;
        self.run_healthy_step(next_step_days)
    }

    fn run_clock_jump(&mut self, group: GroupName, offset_days: i64) -> Result<()> {
        if group == GroupName::Metadata {
            self.retention.drop_new_collection(&mut self.machines)?;
        }
        let machine = self.machines.leading_machine(group)?;
        self.machines.route_around(machine);
        self.machines.move_clock(machine, offset_days);
        // A purge makes the nodes look for expired data at once. The coordinators' own jump starts one anyway.
        if machine != self.machines.leading_machine(GroupName::Metadata)? {
            self.machines.post("/v1/purges", json!({}))?;
        }
        self.machines.run_for(CLOCK_JUMP_DURATION)?;
        self.machines.move_clock(machine, -offset_days);
        self.machines.run_for(REACTION_TIME)
    }

    fn run_lasting_skew(&mut self, group: GroupName, offset_days: i64) -> Result<()> {
        let machine = self.machines.leading_machine(group)?;
        self.machines.route_around(machine);
        self.machines.move_clock(machine, offset_days);
        self.expect_problem("clock_skew")?;
        self.run_step(OUTDATED_DAYS)?;
        self.retention.drop_new_collection(&mut self.machines)?;
        self.machines.move_clock(machine, -offset_days);
        self.machines.run_for(REACTION_TIME)
    }

    fn run_machine_outage(&mut self, group: GroupName, days: i64) -> Result<()> {
        let machine = self.machines.leading_machine(group)?;
        self.machines.route_around(machine);
        self.machines.stop(&members_on(machine));
        self.expect_problem("member_down")?;
        self.run_step(days)?;
        self.machines.start_all()
    }

    fn run_outage(&mut self, days: i64, includes_nodes: bool) -> Result<()> {
        let newest_version = self.wait_for_jobs()?;
        self.machines.stop(&MACHINES.map(MemberName::coordinator));
        if includes_nodes {
            self.machines.stop(&MACHINES.map(MemberName::node));
        }
        self.machines.pass_days(days);
        if !includes_nodes {
            self.expect_problem("coordinators_unreachable")?;
        }
        self.machines.start_all()?;
        self.send_events()?;
        self.expect_version_after(newest_version)?;
        self.expect_health()
    }

    fn run_failing_jobs(&mut self) -> Result<()> {
        self.limit_model_bytes(Some(1))?;
        self.machines.pass_days(OUTDATED_DAYS);
        self.send_events()?;
        self.expect_problem("model_outdated")?;

        // The problem must not disappear while the job is retried.
        self.machines.pass_days(between(&mut self.rng, 1, MAX_STEP_DAYS));
        self.machines.run_for(REACTION_TIME)?;
        let status = self.machines.get(STATUS_PATH)?;
        ensure!(has_problem(&status, "model_outdated"), "a retry has hidden the outdated model");
        self.wait_for_jobs()?;
        self.limit_model_bytes(None)
    }

    fn limit_model_bytes(&mut self, limit: Option<u64>) -> Result<()> {
        let change = json!({ "limits": { "model_bytes": limit } });
        self.machines.call("PATCH", "/v1/collections/default", Some(change)).map(drop)
    }

    fn run_experiment(&mut self, names_live_version: bool) -> Result<()> {
        let candidate = self.train(false)?;
        let mut control = json!({ "name": "control" });
        if names_live_version {
            control["version"] = json!(live_version(&self.machines.get(STATUS_PATH)?));
        }
        let arms = [control, json!({ "name": "candidate", "version": candidate })];
        self.machines.post("/v1/experiments", json!({ "name": "trial", "arms": arms }))?;

        let days = between(&mut self.rng, OUTDATED_DAYS, MAX_STEP_DAYS);
        self.run_healthy_step(days)?;
        self.machines.post("/v1/experiments/trial/roll-out?arm=candidate", json!({}))?;
        self.wait_for_status("the candidate is rolled out", |status| live_version(status) == candidate)?;
        // The candidate is old enough to be retrained at once.
        self.machines.run_for(REACTION_TIME)
    }

    fn run_rollback(&mut self) -> Result<()> {
        if live_version(&self.machines.get(STATUS_PATH)?) == 1 {
            self.run_healthy_step(MAX_STEP_DAYS)?;
        }
        let rollback = self.machines.post("/v1/models:rollback", json!({}))?;
        self.machines.pass_days(between(&mut self.rng, OUTDATED_DAYS, MAX_STEP_DAYS));
        self.send_events()?;
        self.machines.run_for(REACTION_TIME)?;
        self.wait_for_jobs()?;
        self.expect_health()?;
        let status = self.machines.get(STATUS_PATH)?;
        ensure!(status["live_version"] == rollback["version"], "the rollback has not lasted: {rollback}");
        ensure!(status["model_updates"] == "paused", "the status does not name the rollback");
        self.train(true).map(drop)
    }

    /// Lets days pass and sends events, after which the model must be replaced.
    fn run_step(&mut self, days: i64) -> Result<()> {
        let newest_version = self.wait_for_jobs()?;
        self.machines.pass_days(days);
        self.send_events()?;
        // The skipped days had no events, which the cluster is right to report.
        self.machines
            .wait_until("the events are noticed", STATUS_PATH, |status| !has_problem(status, "events_stopped"))?;
        self.expect_version_after(newest_version)
    }

    fn run_healthy_step(&mut self, days: i64) -> Result<()> {
        self.run_step(days)?;
        self.expect_health()
    }

    fn send_events(&mut self) -> Result<()> {
        let now_ms = self.machines.now_ms();
        let mut events = vec![self.retention.new_event(&self.machines)];
        for customer in 0..CUSTOMERS_PER_STEP {
            let first_item = self.rng.below(ITEM_COUNT);
            for item in first_item..first_item + LIKES_PER_CUSTOMER {
                events.push(json!({
                    "event_id": format!("like-{now_ms}-{customer}-{item}"),
                    "user_id": format!("u{}-{customer}", self.machines.day()),
                    "item_id": format!("i{}", item % ITEM_COUNT),
                    "type": "like",
                    "timestamp": now_ms,
                }));
            }
        }
        for _ in 0..MAX_SEND_ATTEMPTS {
            let response = self.machines.post("/v1/events", json!({ "events": events }))?;
            let Some(failed) = elements(&response["results"]).iter().find(|result| !is_stored(result)) else {
                return Ok(());
            };
            self.machines.log(&format!("an event is not stored: {failed}"));
            self.machines.run_for(REACTION_TIME)?;
        }
        bail!("the cluster accepts no events")
    }

    /// Trains a version by hand, and returns it. Daily jobs repeat its settings, which are cheap and skip the
    /// evaluation: the likes are random, so versions would be held back.
    fn train(&mut self, should_activate: bool) -> Result<u64> {
        let settings = json!({ "algorithm": "graph", "holdout": 0.0, "activate": should_activate });
        let id = self.machines.post("/v1/jobs", settings)?["id"].clone();
        let job = self.machines.wait_until("the job has ended", &format!("/v1/jobs/{id}"), has_ended)?;
        let version = job["version"].as_u64().with_context(|| format!("job {id} has failed: {}", job["error"]))?;
        if should_activate {
            self.expect_version_after(version - 1)?;
        } else {
            self.machines.wait_until("the version is staged", "/v1/models", |response| {
                elements(&response["models"])
                    .iter()
                    .any(|model| model["version"] == version && model["state"] == "staged")
            })?;
        }
        Ok(version)
    }

    /// Waits until all jobs have ended, and returns the newest version. Any later one is trained after this call.
    fn wait_for_jobs(&mut self) -> Result<u64> {
        let page = self
            .machines
            .wait_until("the jobs have ended", JOBS_PATH, |page| elements(&page["jobs"]).iter().all(has_ended))?;
        elements(&page["jobs"]).iter().filter_map(|job| job["version"].as_u64()).max().context("no job has succeeded")
    }

    fn expect_version_after(&mut self, version: u64) -> Result<()> {
        let goal = format!("a version after {version} is live");
        self.wait_for_status(&goal, |status| live_version(status) > version).map(drop)
    }

    fn expect_problem(&mut self, kind: &str) -> Result<()> {
        let status = self.wait_for_status(&format!("{kind} is reported"), |status| has_problem(status, kind))?;
        self.machines.log(&describe_status(&status));
        Ok(())
    }

    /// Waits for health and for the day's purge, and then checks what that has left.
    fn expect_health(&mut self) -> Result<()> {
        let status = self.wait_for_status("the cluster is healthy and has purged", |status| {
            is_healthy(status) && elements(&status["purge"]["pending_nodes"]).is_empty()
        })?;
        self.machines.log(&describe_status(&status));
        self.retention.check_nothing_is_deleted_early(&mut self.machines)?;
        if !self.is_quiet {
            self.retention.store_list(&mut self.machines)?;
        }
        Ok(())
    }

    fn wait_for_status(&mut self, goal: &str, is_reached: impl Fn(&Value) -> bool) -> Result<Value> {
        let is_quiet = self.is_quiet;
        let status = self
            .machines
            .wait_until(goal, STATUS_PATH, |status| is_reached(status) || (is_quiet && !is_healthy(status)))?;
        ensure!(!is_quiet || is_healthy(&status), "false alarm: {}", describe_status(&status));
        Ok(status)
    }

    fn log_final_state(&mut self) -> Result<()> {
        let status = self.machines.get(STATUS_PATH)?;
        self.machines.log(&describe_status(&status));
        self.machines.log(&format!("model updates: {}; purge: {}", status["model_updates_reason"], status["purge"]));
        for job in elements(&self.machines.get(JOBS_PATH)?["jobs"]).iter().rev().take(3) {
            let fields = ["id", "state", "created_ms", "version", "error"].map(|name| format!("{name} {}", job[name]));
            self.machines.log(&format!("job: {}", fields.join(", ")));
        }
        Ok(())
    }
}

fn live_version(status: &Value) -> u64 {
    status["live_version"].as_u64().unwrap_or(0)
}

fn is_healthy(status: &Value) -> bool {
    status["problems"] == json!([])
}

fn has_problem(status: &Value, kind: &str) -> bool {
    has_element(&status["problems"], "kind", kind)
}

fn has_ended(job: &Value) -> bool {
    job["state"] != "queued" && job["state"] != "running"
}

fn is_stored(event_result: &Value) -> bool {
    event_result["outcome"] == "accepted" || event_result["outcome"] == "duplicate"
}

fn describe_status(status: &Value) -> String {
    let messages: Vec<&str> =
        elements(&status["problems"]).iter().filter_map(|problem| problem["message"].as_str()).collect();
    format!("version {} is live; problems: {messages:?}", live_version(status))
}
