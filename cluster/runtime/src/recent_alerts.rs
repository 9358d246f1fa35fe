//! Recent conditions that an operator should know of: limits reached, named by their settings, undeclared event
//! types, a disk that is filling up, a certificate that expires, and maintenance that keeps failing. Members report
//! them, and `docent status` shows them.

use docent_types::ShardId;
use docent_types::health::{EXPIRY_NOTICE_MS, HealthProblem, HealthProblemKind, describe_expiry};
use docent_types::limits::MAX_TEXT_BYTES;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The time for which a limit is reported after it was last reached.
const LIMIT_RETENTION: Duration = Duration::from_secs(60);

/// The time for which an undeclared event type is reported after its last event.
const TYPE_RETENTION: Duration = Duration::from_secs(24 * 3_600);
/// The maximum number of undeclared types remembered. Without it, a client that invents a type for each event would
/// exhaust memory.
const MAX_TYPES: usize = 50;

/// Maintenance is a problem once its attempts have failed for this long, without a success between them.
const MIN_FAILING_TIME: Duration = Duration::from_secs(2 * 3_600);
/// A failure that no attempt has followed for this long is forgotten, because its task was turned off.
const FAILURE_RETENTION: Duration = Duration::from_secs(2 * 24 * 3_600);

/// The last time each limit was reached and each undeclared type was seen. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct RecentAlerts(Arc<Mutex<AlertTimes>>);

#[derive(Debug, Default)]
struct AlertTimes {
    settings: BTreeMap<&'static str, Instant>,
    types: BTreeMap<String, Instant>,
    days_until_disk_full: Option<u64>,
    certificate_expires_ms: Option<i64>,
    encoder_problems: Vec<HealthProblem>,
    /// The failures since the last success, by task and shard.
    failures: BTreeMap<&'static str, BTreeMap<ShardId, MaintenanceFailure>>,
}

#[derive(Debug)]
struct MaintenanceFailure {
    first_at: Instant,
    last_at: Instant,
    cause: String,
}

impl RecentAlerts {
    /// Records that a request had to wait, was rejected or was disconnected because of the limit in `setting`.
    pub fn record_limit_reached(&self, setting: &'static str) {
        self.0.lock().settings.insert(setting, Instant::now());
    }

    /// Returns the sorted names of the settings whose limits were reached within the last minute.
    pub fn reached_limits(&self) -> Vec<&'static str> {
        let times = self.0.lock();
        let recent = times.settings.iter().filter(|(_, reached_at)| reached_at.elapsed() < LIMIT_RETENTION);
        recent.map(|(setting, _)| *setting).collect()
    }

    /// Records the forecast for the disk, which is `None` if it is not filling up.
    pub fn set_days_until_disk_full(&self, days: Option<u64>) {
        self.0.lock().days_until_disk_full = days;
    }

    /// Returns the latest forecast for the disk.
    pub fn days_until_disk_full(&self) -> Option<u64> {
        self.0.lock().days_until_disk_full
    }

    /// Records when the operator's certificate for the query port expires, in milliseconds since 1970.
    pub fn set_certificate_expiry(&self, expires_ms: Option<i64>) {
        self.0.lock().certificate_expires_ms = expires_ms;
    }

    /// Records that a regular task of a shard's leader, such as "deleting expired events", has failed.
    pub fn record_maintenance_failure(&self, task: &'static str, shard: ShardId, cause: &str) {
        let mut times = self.0.lock();
        let failures = times.failures.entry(task).or_default();
        let last_at = Instant::now();
        let first_at = failures.get(&shard).map_or(last_at, |failure| failure.first_at);
        let cause = cause[..cause.floor_char_boundary(MAX_TEXT_BYTES / 2)].to_owned();
        failures.insert(shard, MaintenanceFailure { first_at, last_at, cause });
    }

    /// Records that a regular task has succeeded on a shard.
    pub fn record_maintenance_success(&self, task: &'static str, shard: ShardId) {
        self.0.lock().failures.entry(task).or_default().remove(&shard);
    }

    /// Replaces the problems of this node's text encoders.
    pub fn set_encoder_problems(&self, problems: Vec<HealthProblem>) {
        self.0.lock().encoder_problems = problems;
    }

    /// Returns the problems of text encoders, one for an expiring certificate, and one for each task that keeps
    /// failing. It forgets the failures on shards that this node no longer leads.
    pub fn problems(&self, now_ms: i64, is_leader: impl Fn(ShardId) -> bool) -> Vec<HealthProblem> {
        let mut times = self.0.lock();
        let mut problems = times.encoder_problems.clone();
        if let Some(expires_ms) = times.certificate_expires_ms
            && expires_ms.saturating_sub(now_ms) <= EXPIRY_NOTICE_MS
        {
            let expiry = describe_expiry(expires_ms, now_ms);
            let message = format!("a certificate in gateway.tls_certificate_file {expiry}; replace the files");
            problems.push(HealthProblem::new(HealthProblemKind::CertificateExpiring, message));
        }
        for (task, failures) in &mut times.failures {
            failures.retain(|shard, failure| is_leader(*shard) && failure.last_at.elapsed() < FAILURE_RETENTION);
            let lasting = failures.iter().find(|(_, failure)| failure.last_at - failure.first_at >= MIN_FAILING_TIME);
            if let Some((shard, failure)) = lasting {
                let hours = failure.first_at.elapsed().as_secs() / 3_600;
                let message = format!("{task} of shard {shard} has failed for {hours} hours: {}", failure.cause);
                problems.push(HealthProblem::new(HealthProblemKind::MaintenanceFailing, message));
            }
        }
        problems
    }

    /// Records an event whose type the schema does not declare. At most 50 types are remembered at a time.
    pub fn record_undeclared_type(&self, event_type: &str) {
        let mut times = self.0.lock();
        let now = Instant::now();
        if let Some(seen_at) = times.types.get_mut(event_type) {
            *seen_at = now;
            return;
        }

        times.types.retain(|_, seen_at| seen_at.elapsed() < TYPE_RETENTION);
        if times.types.len() < MAX_TYPES {
            times.types.insert(event_type.to_owned(), now);
        }
    }

    /// Returns the sorted names of the undeclared event types seen within the last day.
    pub fn undeclared_types(&self) -> Vec<String> {
        let times = self.0.lock();
        let recent = times.types.iter().filter(|(_, seen_at)| seen_at.elapsed() < TYPE_RETENTION);
        recent.map(|(event_type, _)| event_type.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn maintenance_that_keeps_failing_is_a_problem_until_it_succeeds_or_the_leader_changes() {
        let alerts = RecentAlerts::default();
        let shard: ShardId = "users/0".parse().unwrap();
        for _ in 0..2 {
            assert!(alerts.problems(0, |_| true).is_empty());
            alerts.record_maintenance_failure("expiry", shard, "timeout");
            alerts.record_maintenance_failure("comparison", shard, "timeout");
            tokio::time::advance(MIN_FAILING_TIME).await;
        }
        assert_eq!(alerts.problems(0, |_| true).len(), 2);
        alerts.record_maintenance_success("expiry", shard);
        assert_eq!(alerts.problems(0, |_| true).len(), 1);
        assert!(alerts.problems(0, |_| false).is_empty());
    }

    #[test]
    fn a_certificate_is_a_problem_from_two_weeks_before_its_expiry() {
        let alerts = RecentAlerts::default();
        alerts.set_certificate_expiry(Some(2 * EXPIRY_NOTICE_MS));
        assert!(alerts.problems(0, |_| true).is_empty());
        assert!(alerts.problems(EXPIRY_NOTICE_MS, |_| true)[0].message.contains("expires in 14 days"));
        assert!(alerts.problems(3 * EXPIRY_NOTICE_MS, |_| true)[0].message.contains("expired 14 days ago"));
    }

    #[tokio::test(start_paused = true)]
    async fn a_limit_is_reported_for_a_minute_after_it_was_last_reached() {
        let alerts = RecentAlerts::default();
        alerts.clone().record_limit_reached("gateway.exports_max");
        tokio::time::advance(LIMIT_RETENTION / 2).await;
        alerts.record_limit_reached("gateway.in_flight_max");
        assert_eq!(alerts.reached_limits(), ["gateway.exports_max", "gateway.in_flight_max"]);
        tokio::time::advance(LIMIT_RETENTION / 2).await;
        assert_eq!(alerts.reached_limits(), ["gateway.in_flight_max"]);
    }

    #[tokio::test(start_paused = true)]
    async fn undeclared_types_are_reported_for_a_day_and_their_number_is_capped() {
        let alerts = RecentAlerts::default();
        for n in 0..MAX_TYPES + 9 {
            alerts.record_undeclared_type(&n.to_string());
        }
        assert_eq!(alerts.undeclared_types().len(), MAX_TYPES);
        tokio::time::advance(TYPE_RETENTION).await;
        assert!(alerts.undeclared_types().is_empty());
        alerts.record_undeclared_type("new");
        assert_eq!(alerts.undeclared_types(), ["new"]);
    }
}
