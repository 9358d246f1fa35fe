//! Recent conditions that an operator should know of: limits reached, named by their settings, and undeclared event
//! types. Members report them, and `docent status` shows them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// The time for which a limit is reported after it was last reached.
const RECENT: Duration = Duration::from_secs(60);

/// The time for which an undeclared event type is reported after its last event.
const TYPE_RECENT: Duration = Duration::from_secs(24 * 3_600);
/// Types that are remembered: a client may make up a new one for each event.
const TYPES_MAX: usize = 50;

/// The last time each limit was reached and each undeclared type was seen. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Hits(Arc<Mutex<Met>>);

#[derive(Debug, Default)]
struct Met {
    settings: BTreeMap<&'static str, Instant>,
    types: BTreeMap<String, Instant>,
}

impl Hits {
    fn met(&self) -> MutexGuard<'_, Met> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Somebody had to wait, was refused or was cut off because of `setting`.
    pub fn note(&self, setting: &'static str) {
        self.met().settings.insert(setting, Instant::now());
    }

    /// The settings whose limits were reached within the last minute.
    pub fn recent(&self) -> Vec<&'static str> {
        let met = self.met();
        met.settings.iter().filter(|(_, at)| at.elapsed() < RECENT).map(|(setting, _)| *setting).collect()
    }

    /// Events of a type came that the schema does not declare. Beyond 50 types further ones are not remembered.
    pub fn note_type(&self, event_type: &str) {
        let (mut met, now) = (self.met(), Instant::now());
        if let Some(at) = met.types.get_mut(event_type) {
            *at = now;
            return;
        }
        met.types.retain(|_, at| at.elapsed() < TYPE_RECENT);
        if met.types.len() < TYPES_MAX {
            met.types.insert(event_type.to_owned(), now);
        }
    }

    /// The types that [`Hits::note_type`] was told within the last day.
    pub fn recent_types(&self) -> Vec<String> {
        let met = self.met();
        met.types.iter().filter(|(_, at)| at.elapsed() < TYPE_RECENT).map(|(name, _)| name.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_limit_is_told_for_a_minute_after_it_was_last_reached() {
        let hits = Hits::default();
        hits.clone().note("gateway.exports_max");
        tokio::time::advance(RECENT / 2).await;
        hits.note("gateway.in_flight_max");
        assert_eq!(hits.recent(), ["gateway.exports_max", "gateway.in_flight_max"]);
        tokio::time::advance(RECENT / 2).await;
        assert_eq!(hits.recent(), ["gateway.in_flight_max"]);
    }

    #[tokio::test(start_paused = true)]
    async fn undeclared_types_are_told_for_a_day_and_no_flood_of_them_is_kept() {
        let hits = Hits::default();
        (0..TYPES_MAX + 9).for_each(|n| hits.note_type(&n.to_string()));
        assert_eq!(hits.recent_types().len(), TYPES_MAX);
        tokio::time::advance(TYPE_RECENT).await;
        assert!(hits.recent_types().is_empty());
        hits.note_type("new");
        assert_eq!(hits.recent_types(), ["new"]);
    }
}
