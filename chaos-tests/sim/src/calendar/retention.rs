//! Writes data that is deleted by age, and compares what the cluster keeps with the true age of each record.

use super::machines::{CalendarCluster, has_element};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fmt;

const USER: &str = "audited";

/// A kind of data with a retention period, and where the API lists it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct RetainedKind {
    path: &'static str,
    list_field: &'static str,
    id_field: &'static str,
    keep_days: i64,
}

const EVENTS: RetainedKind =
    RetainedKind { path: "/v1/users/audited/events?n=1000", list_field: "events", id_field: "event_id", keep_days: 45 };
const STORED_LISTS: RetainedKind = RetainedKind {
    path: "/v1/users/audited/recommendations/history?n=100",
    list_field: "recommendations",
    id_field: "recommendation_id",
    keep_days: 30,
};
const DROPPED_COLLECTIONS: RetainedKind =
    RetainedKind { path: "/v1/collections", list_field: "collections", id_field: "name", keep_days: 7 };

impl RetainedKind {
    fn is_listed(self, response: &Value, id: &str) -> bool {
        has_element(&response[self.list_field], self.id_field, id)
    }
}

/// The error for a record that was deleted before the end of its period.
#[derive(Debug)]
pub struct EarlyDeletionError(String);

impl fmt::Display for EarlyDeletionError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "deleted early: {}", self.0)
    }
}

/// The day on which each record's period ends, by kind and id.
#[derive(Default)]
pub(super) struct RetentionAudit(BTreeMap<RetainedKind, BTreeMap<String, i64>>);

impl RetentionAudit {
    pub(super) fn declare_periods(machines: &mut CalendarCluster) -> Result<()> {
        let mut schema = machines.get("/v1/schema")?;
        schema["types"]["view"]["keep_days"] = json!(EVENTS.keep_days);
        schema["recommendations"] = json!({ "keep_days": STORED_LISTS.keep_days });
        machines.call("PUT", "/v1/schema", Some(schema)).map(drop)
    }

    fn record(&mut self, kind: RetainedKind, id: &str, day: i64) {
        self.0.entry(kind).or_default().insert(id.to_owned(), day + kind.keep_days);
    }

    /// Returns an event that expires, which the caller must send.
    pub(super) fn new_event(&mut self, machines: &CalendarCluster) -> Value {
        let now_ms = machines.now_ms();
        let id = format!("view-{now_ms}");
        self.record(EVENTS, &id, machines.day());
        json!({ "event_id": id, "user_id": USER, "item_id": "i0", "type": "view", "timestamp": now_ms })
    }

    pub(super) fn store_list(&mut self, machines: &mut CalendarCluster) -> Result<()> {
        let list = machines.post("/v1/recommend", json!({ "user_id": USER, "n": 3, "deadline_ms": 10_000 }))?;
        let id = list["recommendation_id"].as_str().with_context(|| format!("a list has no id: {list}"))?;
        machines.wait_until("a list is stored", STORED_LISTS.path, |history| STORED_LISTS.is_listed(history, id))?;
        self.record(STORED_LISTS, id, machines.day());
        Ok(())
    }

    pub(super) fn drop_new_collection(&mut self, machines: &mut CalendarCluster) -> Result<()> {
        let name = format!("day{}", machines.day());
        machines.post("/v1/collections", json!({ "name": name, "user_shards": 1, "item_shards": 1 }))?;
        let path = format!("/v1/collections/{name}?confirm={name}&keep={}d", DROPPED_COLLECTIONS.keep_days);
        machines.call("DELETE", &path, None)?;
        machines.log(&format!("collection {name} is dropped"));
        self.record(DROPPED_COLLECTIONS, &name, machines.day());
        Ok(())
    }

    pub(super) fn check_nothing_is_deleted_early(&self, machines: &mut CalendarCluster) -> Result<()> {
        for (kind, end_days) in &self.0 {
            let response = machines.get(kind.path)?;
            for (id, end_day) in end_days {
                ensure!(
                    machines.day() >= *end_day || kind.is_listed(&response, id),
                    EarlyDeletionError(format!("{} lacks {id}, which must stay until day {end_day}", kind.path))
                );
            }
        }
        Ok(())
    }

    /// Waits for the deletions that were due before `day`. A cluster that never deletes would pass the other check.
    pub(super) fn wait_for_deletions_before(&self, machines: &mut CalendarCluster, day: i64) -> Result<()> {
        for (kind, end_days) in &self.0 {
            machines.wait_until(&format!("the expired {} are deleted", kind.list_field), kind.path, |response| {
                end_days.iter().all(|(id, end_day)| *end_day >= day || !kind.is_listed(response, id))
            })?;
        }
        Ok(())
    }
}
