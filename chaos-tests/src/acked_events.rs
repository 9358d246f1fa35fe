//! The test's own record of acknowledged events, used to check that the cluster stores each of them exactly once.

use crate::client::NodeClient;
use crate::test_cluster::TestCluster;
use anyhow::{Result, ensure};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// The ids of the events that were sent, divided into acknowledged events and events with an unknown outcome.
#[derive(Clone, Debug, Default)]
pub struct AckedEvents {
    acked: BTreeSet<String>,
    unknown: BTreeSet<String>,
}

impl AckedEvents {
    /// Records the outcome of one event.
    pub fn record(&mut self, event_id: &str, outcome: &str) {
        if is_ack(outcome) {
            self.unknown.remove(event_id);
            self.acked.insert(event_id.to_owned());
        } else if !self.acked.contains(event_id) {
            self.unknown.insert(event_id.to_owned());
        }
    }

    /// Sends a batch and records the outcomes. Fails unless every event was acknowledged. If the request itself fails,
    /// all its events are recorded as unknown.
    pub fn send(&mut self, client: &NodeClient, events: &[Value]) -> Result<()> {
        let response = client.ingest(events);
        self.record_batch(events, response.as_ref().ok().map(Vec::as_slice));
        let outcomes = response?;
        let unacked = outcomes.iter().find(|outcome| !is_ack(outcome));
        ensure!(unacked.is_none(), "an event's outcome is {unacked:?}");
        Ok(())
    }

    /// Records the outcomes of a batch and returns whether every event was acknowledged. `outcomes` is `None` if the
    /// request failed.
    pub fn record_batch(&mut self, events: &[Value], outcomes: Option<&[String]>) -> bool {
        let event_ids = events.iter().map(|event| event["event_id"].as_str().unwrap_or_default());
        self.record_outcomes(event_ids, outcomes)
    }

    /// Works like [`AckedEvents::record_batch`], but takes only the events' ids.
    pub fn record_outcomes<'a>(
        &mut self,
        event_ids: impl Iterator<Item = &'a str>,
        outcomes: Option<&[String]>,
    ) -> bool {
        let mut are_all_acked = true;
        for (index, event_id) in event_ids.enumerate() {
            let outcome = outcomes.and_then(|outcomes| outcomes.get(index)).map_or("unknown", String::as_str);
            self.record(event_id, outcome);
            are_all_acked &= is_ack(outcome);
        }
        are_all_acked
    }

    /// Compares this record with an export of all the cluster's events.
    ///
    /// # Errors
    /// Fails with a list of the first events that were lost, duplicated or never sent.
    pub fn audit(&self, cluster: &TestCluster) -> Result<()> {
        let exported = cluster.run_cli(&["export", "events"])?;
        let mut malformed = 0;
        let events = exported.lines().filter_map(|line| {
            let event = serde_json::from_str::<Value>(line);
            malformed += usize::from(event.is_err());
            event.ok()
        });
        let violations = self.violations(events);
        ensure!(malformed == 0, "{malformed} lines of the export are not JSON");
        let first_violations = &violations[..violations.len().min(10)];
        ensure!(violations.is_empty(), "{} of {} acked: {first_violations:#?}", violations.len(), self.acked_count());
        Ok(())
    }

    /// Works like [`AckedEvents::audit`], but ignores events whose ids lack the given prefix, because other writers
    /// sent them.
    ///
    /// # Errors
    /// Fails in the same cases as [`AckedEvents::audit`].
    pub fn audit_with_prefix(&self, cluster: &TestCluster, prefix: &str) -> Result<()> {
        let exported = cluster.run_cli(&["export", "events"])?;
        let events = exported.lines().map(serde_json::from_str::<Value>).collect::<Result<Vec<_>, _>>()?;
        let is_ours = |event: &Value| event["event_id"].as_str().is_some_and(|id| id.starts_with(prefix));
        let violations = self.violations(events.into_iter().filter(is_ours));
        let first_violations = &violations[..violations.len().min(10)];
        ensure!(violations.is_empty(), "{} of {} acked: {first_violations:#?}", violations.len(), self.acked_count());
        Ok(())
    }

    /// Adds the events of another record to this one.
    pub fn merge(&mut self, other: AckedEvents) {
        self.acked.extend(other.acked);
        self.unknown.extend(other.unknown);
        self.unknown.retain(|id| !self.acked.contains(id));
    }

    /// Returns the number of acknowledged events.
    pub fn acked_count(&self) -> usize {
        self.acked.len()
    }

    /// Checks an export for missing acknowledged events, duplicates, and events that were never sent.
    pub fn violations(&self, exported: impl Iterator<Item = Value>) -> Vec<String> {
        let mut counts: BTreeMap<String, u32> = BTreeMap::new();
        for event in exported {
            *counts.entry(event["event_id"].as_str().unwrap_or_default().to_owned()).or_default() += 1;
        }
        let lost = self.acked.iter().filter(|id| !counts.contains_key(*id)).map(|id| format!("lost: {id}"));
        let duplicated =
            counts.iter().filter(|(_, count)| **count > 1).map(|(id, count)| format!("{count} times: {id}"));
        let phantom = counts.keys().filter(|id| !self.acked.contains(*id) && !self.unknown.contains(*id));
        lost.chain(duplicated).chain(phantom.map(|id| format!("never sent: {id}"))).collect()
    }
}

/// Returns true if the outcome means that the event is stored.
fn is_ack(outcome: &str) -> bool {
    matches!(outcome, "accepted" | "duplicate")
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn every_kind_of_violation_is_found() {
        let mut acked = AckedEvents::default();
        acked.record("a", "accepted");
        acked.record("b", "accepted");
        acked.record("c", "unknown");
        acked.record("b", "duplicate");
        let export = |ids: &[&str]| ids.iter().map(|id| json!({ "event_id": id })).collect::<Vec<_>>();
        assert!(acked.violations(export(&["a", "b"]).into_iter()).is_empty());
        assert!(acked.violations(export(&["a", "b", "c"]).into_iter()).is_empty());
        assert_eq!(acked.violations(export(&["a"]).into_iter()), ["lost: b"]);
        assert_eq!(acked.violations(export(&["a", "b", "b"]).into_iter()), ["2 times: b"]);
        assert_eq!(acked.violations(export(&["a", "b", "x"]).into_iter()), ["never sent: x"]);
    }
}
