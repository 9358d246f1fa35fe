//! Creates the further collections of a run, and drives the temporary ones. See [`docent_checker::collections`].

use crate::run::gateway_tracker::GatewayTracker;
use crate::run::history_writer::{CheckedCollection, HistoryWriter};
use crate::test_cluster;
use anyhow::{Result, ensure};
use docent_checker::Workload;
use docent_checker::collections::{
    IDLE_COLLECTION, LifecycleRequest, MARKER_ITEM_PATH, SECOND_COLLECTION, TEMPORARY_COLLECTIONS,
};
use docent_checker::history::{HistoryHeader, HistoryRecord, Observation};
use std::collections::BTreeSet;
use std::thread::Scope;
use std::time::Duration;

/// Returns the workload of the idle collection, whose pauses are long enough for its Raft groups to fall asleep.
pub(super) fn idle_workload() -> Workload {
    Workload {
        writes_per_s: 0.4,
        reads_per_s: 1.0,
        users: 10,
        items: 20,
        n: 30,
        take_down_percent: 50,
        blocks_percent: 20,
        ..Workload::default()
    }
}

/// Creates the second and the idle collection, and returns the writers of their histories.
pub(super) fn create(addrs: &[String], header: &HistoryHeader, writer: &HistoryWriter) -> Result<Vec<HistoryWriter>> {
    let idle_header = HistoryHeader { user_shards: 1, item_shards: 1, ..header.clone() };
    let mut writers = Vec::new();
    for (name, header) in [(SECOND_COLLECTION, header.clone()), (IDLE_COLLECTION, idle_header)] {
        let id =
            test_cluster::create_collection(addrs, name, header.user_shards as usize, header.item_shards as usize)?;
        let writer = writer.in_collection(CheckedCollection { name, id });
        writer.write(HistoryRecord::Header(header));
        writers.push(writer);
    }
    Ok(writers)
}

/// Starts a thread for each temporary collection, which spreads its steps over `duration`.
pub(super) fn spawn_lifecycles<'scope>(
    scope: &'scope Scope<'scope, '_>,
    gateway_tracker: &'scope GatewayTracker,
    writer: &'scope HistoryWriter,
    duration: Duration,
) {
    for (number, (name, steps)) in TEMPORARY_COLLECTIONS.into_iter().enumerate() {
        scope.spawn(move || {
            for (position, step) in steps.iter().enumerate() {
                std::thread::sleep(duration / (steps.len() + number) as u32);
                let Ok((_, gateway)) = gateway_tracker.pick(number + position) else { return };
                let LifecycleRequest { method, path, body } = step.request(name);
                let response = match (method, body) {
                    ("PUT", Some(body)) => gateway.client.put(&path, &body),
                    (_, Some(body)) => gateway.client.post(&path, &body),
                    (_, None) => gateway.client.delete(&path),
                };
                let is_acked = matches!(response, Ok((200, _)));
                writer.record_observation(step.observation(name, is_acked));
                if !is_acked {
                    return;
                }
            }
        });
    }
}

/// Records the temporary collections whose marker each node serves.
pub(super) fn record_temporary_collections(gateway_tracker: &GatewayTracker, writer: &HistoryWriter) -> Result<()> {
    for (member, gateway) in gateway_tracker.usable() {
        let mut objects = BTreeSet::new();
        for (name, _) in TEMPORARY_COLLECTIONS {
            let (status, body) = gateway.client.with_collection(name).get(MARKER_ITEM_PATH)?;
            if status != 404 {
                ensure!(body["title"] == name, "{member} returned {status} in collection {name}: {body}");
                objects.insert(name.to_owned());
            }
        }
        writer.record_observation(Observation::MetadataListed { member, objects });
    }
    Ok(())
}
