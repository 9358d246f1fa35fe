//! Recent conditions that an operator should know of: limits reached, named by their settings, and undeclared event
//! types. Members report them, and `docent status` shows them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// The time for which a limit is reported after it was last reached.
const LIMIT_RETENTION: Duration = Duration::from_secs(60);

/// The time for which an undeclared event type is reported after its last event.
const TYPE_RETENTION: Duration = Duration::from_secs(24 * 3_600);
/// Types that are remembered: a client may make up a new one for each event.
const MAX_TYPES: usize = 50;

/// The last time each limit was reached and each undeclared type was seen. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct RecentAlerts(Arc<Mutex<AlertTimes>>);

#[derive(Debug, Default)]
struct AlertTimes {
    settings: BTreeMap<&'static str, Instant>,
    types: BTreeMap<String, Instant>,
}

impl RecentAlerts {
    fn times(&self) -> MutexGuard<'_, AlertTimes> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Somebody had to wait, was refused or was cut off because of `setting`.
    pub fn record_limit_reached(&self, setting: &'static str) {
        self.times().settings.insert(setting, Instant::now());
    }

    /// The settings whose limits were reached within the last minute.
    pub fn reached_limits(&self) -> Vec<&'static str> {
        let met = self.times();
        met.settings.iter().filter(|(_, at)| at.elapsed() < LIMIT_RETENTION).map(|(setting, _)| *setting).collect()
    }

    /// Events of a type came that the schema does not declare. Beyond 50 types further ones are not remembered.
    pub fn record_undeclared_type(&self, event_type: &str) {
        let (mut met, now) = (self.times(), Instant::now());
        if let Some(at) = met.types.get_mut(event_type) {
            *at = now;
            return;
        }
        met.types.retain(|_, at| at.elapsed() < TYPE_RETENTION);
        if met.types.len() < MAX_TYPES {
            met.types.insert(event_type.to_owned(), now);
        }
    }

    /// The types that [`RecentAlerts::note_type`] was told within the last day.
    pub fn undeclared_types(&self) -> Vec<String> {
        let met = self.times();
        met.types.iter().filter(|(_, at)| at.elapsed() < TYPE_RETENTION).map(|(name, _)| name.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_limit_is_told_for_a_minute_after_it_was_last_reached() {
        let hits = RecentAlerts::default();
        hits.clone().record_limit_reached("gateway.exports_max");
        tokio::time::advance(LIMIT_RETENTION / 2).await;
        hits.record_limit_reached("gateway.in_flight_max");
        assert_eq!(hits.reached_limits(), ["gateway.exports_max", "gateway.in_flight_max"]);
        tokio::time::advance(LIMIT_RETENTION / 2).await;
        assert_eq!(hits.reached_limits(), ["gateway.in_flight_max"]);
    }

    #[tokio::test(start_paused = true)]
    async fn undeclared_types_are_told_for_a_day_and_no_flood_of_them_is_kept() {
        let hits = RecentAlerts::default();
        (0..MAX_TYPES + 9).for_each(|n| hits.record_undeclared_type(&n.to_string()));
        assert_eq!(hits.undeclared_types().len(), MAX_TYPES);
        tokio::time::advance(TYPE_RETENTION).await;
        assert!(hits.undeclared_types().is_empty());
        hits.record_undeclared_type("new");
        assert_eq!(hits.undeclared_types(), ["new"]);
    }
}
