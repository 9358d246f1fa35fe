//! Activations and rollbacks, which may name the version that they are meant to replace.

use super::ClusterHandlers;
use docent_api::models::ActivateModelResponse;
use docent_api::operations::Operation;
use docent_gateway::gateway::metadata::{METADATA_PROPAGATION_TIMEOUT, unexpected_coordinator_response};
use docent_proto::internal::coordinator::{CoordinatorRequest, CoordinatorResponse};
use docent_types::upgrade::Feature;
use docent_types::{Error, ErrorKind, Result};
use futures::future::BoxFuture;

impl<'a> ClusterHandlers<'a> {
    /// Makes a staged or retired version live.
    ///
    /// # Errors
    /// `Conflict` if the version is not staged, if it is worse than the live one and `is_forced` is false, or if
    /// `if_live` is not live. `NotFound` for an unknown version; `Unavailable` if the coordinators have no leader.
    pub fn activate_model(
        self,
        version: u64,
        is_forced: bool,
        if_live: Option<u64>,
    ) -> BoxFuture<'a, Result<ActivateModelResponse>> {
        let work = async move {
            let request = match if_live {
                Some(if_live) => {
                    self.gateway.change_cluster_metadata(CoordinatorRequest::GetMetadataIndex).await?;
                    self.gateway.collection().check_live_version(if_live)?;
                    self.conditional_activation(version, if_live)
                }
                None => CoordinatorRequest::Activate(version),
            };
            let collection = self.gateway.collection();
            if !is_forced
                && let Some(model) = collection.models.get(&version)
                && let Some(reason) = collection.worse_than_live_reason(model)
            {
                let message = format!("version {version} is not made live: {reason}; use force to activate it anyway");
                return Err(Error::new(ErrorKind::Conflict, message));
            }
            self.change_live_version(request).await
        };
        self.gateway.admit(Operation::ActivateModel, work)
    }

    /// Makes the previous version live.
    ///
    /// # Errors
    /// `Conflict` if there is no previous version, if the nodes must load it again first, if `if_live` is not live, or
    /// if `to` is not the previous version.
    pub fn rollback_model(self, if_live: Option<u64>, to: Option<u64>) -> BoxFuture<'a, Result<ActivateModelResponse>> {
        let work = async move {
            if if_live.is_none() && to.is_none() {
                return self.change_live_version(CoordinatorRequest::Rollback).await;
            }
            // This node may not have heard of the version that the caller has seen on another one.
            self.gateway.change_cluster_metadata(CoordinatorRequest::GetMetadataIndex).await?;
            let collection = self.gateway.collection();
            let if_live = if_live.unwrap_or(collection.live.map_or(0, |live| live.version));
            collection.check_live_version(if_live)?;
            let target = collection.rollback_target()?;
            if let Some(expected) = to.filter(|expected| *expected != target) {
                let message = format!(
                    "version {if_live} is live, and a rollback returns to version {target}, not {expected}; nothing \
                     was changed"
                );
                return Err(Error::new(ErrorKind::Conflict, message));
            }
            self.change_live_version(self.conditional_activation(target, if_live)).await
        };
        self.gateway.admit(Operation::RollbackModel, work)
    }

    /// Has the coordinators repeat the caller's check of `if_live`, so that it is atomic. Until the upgrade is finalized
    /// they cannot, but the request still names its version, so two rollbacks at once do not undo each other.
    fn conditional_activation(self, version: u64, if_live: u64) -> CoordinatorRequest {
        if self.gateway.newest_metadata().supports(Feature::ActionPreconditions) {
            CoordinatorRequest::ActivateIfLive { version, if_live }
        } else {
            CoordinatorRequest::Activate(version)
        }
    }

    async fn change_live_version(self, request: CoordinatorRequest) -> Result<ActivateModelResponse> {
        let response = self.gateway.coordinators().call(request, self.gateway.write_deadline()).await?;
        let CoordinatorResponse::Activated(activation) = response else {
            return Err(unexpected_coordinator_response());
        };
        self.gateway
            .wait_for_collection(METADATA_PROPAGATION_TIMEOUT, |collection| {
                collection.live.is_some_and(|live| live.epoch >= activation.epoch)
            })
            .await;
        let pause_reason = self.gateway.collection().rollback_pause_reason();
        Ok(ActivateModelResponse { pause_reason, ..activation.into() })
    }
}
