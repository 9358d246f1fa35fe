//! Records the arrival of events, and the reports of connectors.

use super::{ApplyResult, CollectionEditor, CommandEffect, CommandOutput};
use docent_types::arrivals::{ArrivalDays, ConnectorUpdate, EVENTS_SOURCE_NAME, MAX_CONNECTORS};
use docent_types::{DAY_MS, Error, ErrorKind};

impl CollectionEditor<'_> {
    pub(super) fn record_event_arrival(&mut self, day: i64, event_count: u64) -> CommandEffect {
        let arrivals = self.collection_mut().event_arrivals.get_or_insert_default();
        arrivals.days.record(day);
        arrivals.event_count = event_count;
        CommandEffect::Changed(CommandOutput::Done)
    }

    pub(super) fn update_connector(&mut self, update: ConnectorUpdate, now_ms: i64) -> ApplyResult {
        if update.is_retired {
            return self.retire_connector(&update.name);
        }
        let connectors = &mut self.collection_mut().connectors;
        if connectors.len() >= MAX_CONNECTORS && !connectors.contains_key(&update.name) {
            let single_runs = connectors.iter().filter(|(_, connector)| !connector.is_regular());
            let oldest = single_runs.min_by_key(|(_, connector)| connector.reported_ms).map(|(name, _)| name.clone());
            let Some(oldest) = oldest else {
                let message = format!("a collection can watch at most {MAX_CONNECTORS} connectors and regular imports");
                return Err(Error::invalid("name", message));
            };
            connectors.remove(&oldest);
        }
        let connector = connectors.entry(update.name).or_default();
        connector.reported_ms = now_ms;
        connector.interval_s = update.interval_s;
        connector.is_failing = update.is_failing;
        connector.reason = update.reason;
        if update.interval_s == 0 {
            connector.runs.record(now_ms / DAY_MS);
        }
        Ok(CommandEffect::Changed(CommandOutput::Done))
    }

    fn retire_connector(&mut self, name: &str) -> ApplyResult {
        let collection = self.collection_mut();
        if name == EVENTS_SOURCE_NAME {
            collection.event_arrivals.get_or_insert_default().days = ArrivalDays::default();
        } else if collection.connectors.remove(name).is_none() {
            let names = Vec::from_iter(collection.connectors.keys());
            let message = format!("there is no connector {name:?}; this collection has {names:?}");
            return Err(Error::new(ErrorKind::NotFound, message));
        }
        Ok(CommandEffect::Changed(CommandOutput::Done))
    }
}
