//! The final audit of a run, which exports all events through a gateway and compares the replicas of each shard.

use crate::cluster::{SimCluster, collection_of, group_name};
use crate::identity;
use crate::member::HostTask;
use crate::recorder::HistoryRecorder;
use crate::result_slot::ResultSlot;
use bytes::Bytes;
use docent_checker::history::Observation;
use docent_gateway::Gateway;
use docent_gateway::data::export::{ExportReadPoint, PageStream};
use docent_handlers::cluster::ClusterHandlers;
use docent_handlers::exports::ExportHandlers;
use docent_proto::v1;
use docent_types::event::Event;
use futures::{FutureExt, StreamExt, TryStreamExt};
use std::time::Duration;

/// The timeout of an export, which is longer than any export takes in a healthy cluster.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(5);
const VERIFY_TIMEOUT_MS: u32 = 5_000;

/// All exported events, or an error message.
pub type ExportResult = Result<Vec<Event>, String>;
/// A shard's Raft group id, the log index of the comparison, and each replica's id and digest.
pub type GroupDigests = (u64, u64, Vec<(u64, String)>);
/// The digests of every shard, or an error message.
pub type DigestsResult = Result<Vec<GroupDigests>, String>;

/// Returns a host task that exports all events.
pub fn export_task(slot: ResultSlot<ExportResult>) -> HostTask {
    Box::new(move |gateway| {
        async move {
            let result = tokio::time::timeout(EXPORT_TIMEOUT, export_all_events(gateway)).await;
            slot.fill(result.unwrap_or_else(|_| Err("the export timed out".to_owned())));
        }
        .boxed()
    })
}

async fn export_all_events(gateway: Gateway) -> ExportResult {
    let pages = ExportHandlers::new(&gateway)
        .export_events(None, ExportReadPoint::OwnSnapshot)
        .await
        .map_err(|error| error.to_string())?;
    collect_events(pages).await.map_err(|error| error.to_string())
}

/// Reads an export of events to its end.
pub(crate) async fn collect_events(mut pages: PageStream<Bytes>) -> docent_types::Result<Vec<Event>> {
    let mut events = Vec::new();
    while let Some(page) = pages.try_next().await? {
        for event in docent_proto::from_bytes::<v1::EventPage>("a page of events", page)?.events {
            events.push(Event::try_from(event)?);
        }
    }
    Ok(events)
}

/// Returns a host task that collects the replica digests of every shard.
pub fn compare_replicas_task(slot: ResultSlot<DigestsResult>) -> HostTask {
    Box::new(move |gateway| async move { slot.fill(collect_digests(gateway).await) }.boxed())
}

async fn collect_digests(gateway: Gateway) -> DigestsResult {
    let verdicts = ClusterHandlers::new(&gateway)
        .verify_shards(Vec::new(), VERIFY_TIMEOUT_MS)
        .await
        .map_err(|error| error.to_string())?;
    let verdicts: Vec<_> = verdicts.collect().await;
    let mut digests = Vec::new();
    for (shard, verdict) in verdicts {
        let verdict = verdict.map_err(|error| error.to_string())?;
        let mut replicas = Vec::new();
        for (replica, digest) in verdict.replicas {
            let digest = digest.map_err(|error| format!("node {} gave no digest of {shard}: {error}", replica.node))?;
            replicas.push((replica.id.0, format!("{digest:?}")));
        }
        digests.push((shard.group(), verdict.log_index, replicas));
    }
    Ok(digests)
}

impl SimCluster {
    /// Records the main workload's exported events as observations. The identity workload takes its own export.
    pub fn record_exported_events(&self, recorder: &HistoryRecorder, events: &[Event]) {
        let now = self.now();
        let events: Vec<&Event> =
            events.iter().filter(|event| !identity::is_identity_user(event.user_id.as_str())).collect();
        for event in &events {
            let event_id = event.event_id.to_string();
            let user = event.user_id.to_string();
            let item = event.item_id.to_string();
            recorder.observe(now, Observation::Exported { event_id, user, item });
        }
        recorder.observe(now, Observation::ExportEnd { events: events.len() as u64 });
    }

    /// Records each replica's digest as an observation.
    pub fn record_digests(&mut self, digests: &[GroupDigests]) {
        let now = self.now();
        let replica_hosts = self.replicas();
        for (group_id, index, replicas) in digests {
            for (replica, digest) in replicas {
                let Some(member) = replica_hosts.get(&(*group_id, *replica)).copied() else { continue };
                let group = group_name(*group_id);
                let index = *index;
                let digest = digest.clone();
                let observation = Observation::Digest { group, member, replica: *replica, index, digest };
                self.observations.push((now, collection_of(*group_id), observation));
            }
        }
    }
}
