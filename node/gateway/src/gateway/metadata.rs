//! Reads this node's copy of the cluster metadata, and changes the metadata through the coordinators.

use super::Gateway;
use crate::routing::metadata_view::MetadataView;
use crate::state::metadata_age::LeaderReport;
use docent_proto::internal::coordinator::{CoordinatorRequest, CoordinatorResponse};
use docent_types::backup::BackupReport;
use docent_types::backup::schedule::{BackupActivityChange, KeptBackup};
use docent_types::collection::CollectionState;
use docent_types::metadata::{ClusterMetadata, ModelState};
use docent_types::rules::Scenario;
use docent_types::schema::Schema;
use docent_types::{Error, ErrorKind, Result};
use futures::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;

/// Maximum wait for a change to reach this node's copy of the cluster metadata, so that the next read reflects it.
pub const METADATA_PROPAGATION_TIMEOUT: Duration = Duration::from_millis(2_000);

impl Gateway {
    /// Sends a change to the coordinators, and waits until this node's copy of the cluster metadata reflects it.
    pub fn change_cluster_metadata(&self, request: CoordinatorRequest) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            match self.coordinators().call(request, self.write_deadline()).await? {
                CoordinatorResponse::MetadataIndex(index) => {
                    self.wait_for_metadata(METADATA_PROPAGATION_TIMEOUT, |metadata| metadata.index >= index).await;
                    Ok(())
                }
                _ => Err(unexpected_coordinator_response()),
            }
        })
    }

    /// Waits until this node's copy of the cluster metadata satisfies `condition`. Returns false after `timeout`.
    pub fn wait_for_metadata<'a>(
        &self,
        timeout: Duration,
        condition: impl Fn(&ClusterMetadata) -> bool + Send + 'a,
    ) -> BoxFuture<'a, bool> {
        self.wait_for_boxed_condition(timeout, Box::new(condition))
    }

    /// Like [`Gateway::wait_for_metadata`], for a condition on this handle's collection.
    pub fn wait_for_collection<'a>(
        &self,
        timeout: Duration,
        condition: impl Fn(&CollectionState) -> bool + Send + 'a,
    ) -> BoxFuture<'a, bool> {
        let id = self.collection_id();
        self.wait_for_metadata(timeout, move |metadata| {
            metadata.collections.get(id).is_some_and(|state| condition(state))
        })
    }

    fn wait_for_boxed_condition<'a>(
        &self,
        timeout: Duration,
        condition: Box<dyn Fn(&ClusterMetadata) -> bool + Send + 'a>,
    ) -> BoxFuture<'a, bool> {
        let mut updates = self.router().cluster_metadata.clone();
        Box::pin(async move {
            let result = tokio::time::timeout(timeout, updates.wait_for(move |metadata| condition(metadata))).await;
            matches!(result, Ok(Ok(_)))
        })
    }

    /// Records the metadata index with which the coordinators' leader has just responded to a heartbeat.
    pub fn record_leader_metadata_index(&self, index: u64) {
        let report = LeaderReport { index, received_at: self.inner.clock.monotonic() };
        let local_index = self.router().cluster_metadata.borrow().index;
        self.inner.metadata_confirmations.lock().record(report, local_index);
    }

    /// Returns the milliseconds since this node's copy was last known to be current, or `None` if it has not been since
    /// the node started.
    pub fn metadata_age_ms(&self) -> Option<u64> {
        let local_index = self.router().cluster_metadata.borrow().index;
        let confirmed_at = self.inner.metadata_confirmations.lock().confirm(local_index)?;
        Some(self.inner.clock.monotonic().saturating_sub(confirmed_at).as_millis() as u64)
    }

    pub fn current_schema(&self) -> Arc<Schema> {
        self.collection().schema.clone()
    }

    /// Ends this node's attempt at a scheduled backup, with what it has kept past the retention or why it has failed.
    ///
    /// # Errors
    /// `Unavailable` if the coordinators have no leader.
    pub fn finish_backup_attempt(&self, number: u64, outcome: Result<Vec<KeptBackup>>) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let now_ms = self.inner.clock.now_ms();
            let (kept, error) = match outcome {
                Ok(kept) => (kept, None),
                Err(error) => (Vec::new(), Some(error.message)),
            };
            self.report_backup_activity(BackupActivityChange::FinishAttempt { number, error, now_ms, kept }).await
        })
    }

    pub fn report_backup_activity(&self, change: BackupActivityChange) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            self.change_cluster_metadata(CoordinatorRequest::ReportBackups(BackupReport::Activity(change))).await
        })
    }

    pub fn live_version(&self) -> Result<u64> {
        match self.metadata_view()?.model_version() {
            0 => Err(Error::new(ErrorKind::NotFound, "no model is live; train one first")),
            version => Ok(version),
        }
    }

    pub fn metadata_view(&self) -> Result<MetadataView> {
        self.router().metadata_view()
    }

    /// Returns this node's copy of the cluster metadata.
    pub fn newest_metadata(&self) -> Arc<ClusterMetadata> {
        self.router().cluster_metadata.borrow().clone()
    }

    /// Returns the collection as this gateway routes by it. Unlike the coordinators' copy, it reflects every
    /// split that this gateway has met.
    pub fn routing_collection(&self) -> Arc<CollectionState> {
        self.router().retired_shards.apply_to(self.collection())
    }
}

pub fn unexpected_coordinator_response() -> Error {
    Error::new(ErrorKind::Internal, "the coordinator sent an unexpected response")
}

/// Checks that the nodes have loaded a version, as they do with the live one, its rollback target, staged ones and
/// those of experiments.
pub fn check_version_is_loaded(cluster: &ClusterMetadata, collection: &CollectionState, version: u64) -> Result<()> {
    let version_error = |kind, message| Error { field: Some("version".to_owned()), ..Error::new(kind, message) };
    let Some(model) = collection.models.get(&version) else {
        return Err(version_error(ErrorKind::NotFound, format!("the cluster does not know version {version}")));
    };
    let reason = match model.state {
        ModelState::Staged if !collection.is_version_loaded(cluster, version) => {
            "is being reloaded; try again in a minute"
        }
        ModelState::Live | ModelState::Staged => return Ok(()),
        ModelState::Retired if collection.is_version_loaded(cluster, version) => return Ok(()),
        ModelState::Retired => "is retired, and the nodes have unloaded it; choose a newer one",
        ModelState::Validated => "is still being loaded; try again when it is staged",
        ModelState::Failed => "could not be loaded; choose another one",
    };
    Err(version_error(ErrorKind::Conflict, format!("version {version} {reason}")))
}

/// Returns the scenario called `name`, or a `NotFound` error for the field `scenario`.
pub fn find_scenario<'a>(collection: &'a CollectionState, name: &str) -> Result<&'a Scenario> {
    let Some(scenario) = collection.scenarios.get(name) else {
        let message = format!("there is no scenario {name:.64}; `docent scenario show` lists them");
        return Err(Error::new(ErrorKind::NotFound, message).with_field_prefix("scenario"));
    };
    Ok(scenario)
}
