//! Recent conditions that an operator should know of: limits reached, named by their settings, undeclared event
//! types, and a disk that is filling up. Members report them, and `docent status` shows them.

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

/// The last time each limit was reached and each undeclared type was seen. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct RecentAlerts(Arc<Mutex<AlertTimes>>);

#[derive(Debug, Default)]
struct AlertTimes {
    settings: BTreeMap<&'static str, Instant>,
    types: BTreeMap<String, Instant>,
    days_until_disk_full: Option<u64>,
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
