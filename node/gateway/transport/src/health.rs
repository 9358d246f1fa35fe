//! The `grpc.health.v1` service, which tells load-balancing clients whether to use this node.
//!
//! Unlike `/readyz`, it does not require every shard to have a leader. During an election all nodes would report
//! unhealthy at once, and a gRPC channel without a healthy node fails every call.

use crate::gateway::Gateway;
use crate::transport::connection_handler::SubscriptionMarker;
use docent_proto::convert::error::to_status;
use docent_proto::server::SERVICE_NAME;
use docent_types::Error;
use docent_types::placement::NodeState;
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use tokio::sync::watch;
use tonic::{Request, Response, Status};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_server::{Health, HealthServer};
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};

/// Concurrent watches are limited to this many times `connections_max`. A gRPC channel normally opens one.
const WATCHES_PER_CONNECTION: usize = 2;
/// The maximum size of a request, which contains only the name of a service.
const MAX_HEALTH_REQUEST_BYTES: usize = 4 << 10;

/// The node's health, as published to watches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum GatewayServingState {
    #[default]
    NotServing,
    Serving,
    /// The port is closing, and open-ended streams must end. This state is final.
    Stopped,
}

impl Gateway {
    /// Recomputes the node's health, and wakes the watches if it has changed.
    ///
    /// A change of the cluster metadata takes effect at the node's next call of
    /// [`Gateway::set_local_not_ready_reason`].
    pub(crate) fn refresh_health(&self) {
        self.inner.serving_state.send_if_modified(|state| {
            let new_state =
                if self.is_serving() { GatewayServingState::Serving } else { GatewayServingState::NotServing };
            if *state == GatewayServingState::Stopped || *state == new_state {
                return false;
            }
            *state = new_state;
            true
        });
    }

    fn is_serving(&self) -> bool {
        let Ok(view) = self.metadata_view() else { return false };
        let local_node = view.cluster_metadata.nodes.get(&self.inner.router.local_node_id);
        local_node.is_none_or(|node| node.state == NodeState::Active)
            && !self.is_draining()
            && self.local_not_ready_reason().is_none()
    }
}

pub(crate) fn service(gateway: Gateway) -> HealthServer<impl Health> {
    gateway.refresh_health();
    HealthServer::new(HealthService(gateway)).max_decoding_message_size(MAX_HEALTH_REQUEST_BYTES)
}

struct HealthService(Gateway);

#[tonic::async_trait]
impl Health for HealthService {
    async fn check(&self, request: Request<HealthCheckRequest>) -> Result<Response<HealthCheckResponse>, Status> {
        if !is_known_service(request.get_ref()) {
            return Err(Status::not_found(format!("no such service; ask for {SERVICE_NAME} or leave the name empty")));
        }
        Ok(Response::new(health_response(*self.0.inner.serving_state.borrow(), true)))
    }

    type WatchStream = BoxStream<'static, Result<HealthCheckResponse, Status>>;
    async fn watch(&self, request: Request<HealthCheckRequest>) -> Result<Response<Self::WatchStream>, Status> {
        let serving_state = &self.0.inner.serving_state;
        let settings = self.0.settings();
        if serving_state.receiver_count() >= settings.connections_max.saturating_mul(WATCHES_PER_CONNECTION) {
            let message = "this node has too many health watches (two for each of gateway.connections_max)";
            return Err(to_status(Error::overloaded(message, settings.retry_after_ms)));
        }
        let watch = HealthWatch {
            states: serving_state.subscribe(),
            is_known: is_known_service(request.get_ref()),
            last_sent: None,
        };
        let mut response = Response::new(stream::try_unfold(watch, HealthWatch::next).boxed());
        response.extensions_mut().insert(SubscriptionMarker);
        Ok(response)
    }
}

/// Returns whether the request names Docent's service, or the whole server by an empty name.
fn is_known_service(request: &HealthCheckRequest) -> bool {
    request.service.is_empty() || request.service == SERVICE_NAME
}

fn health_response(state: GatewayServingState, is_known: bool) -> HealthCheckResponse {
    let status = match state {
        _ if !is_known => ServingStatus::ServiceUnknown,
        GatewayServingState::Serving => ServingStatus::Serving,
        GatewayServingState::NotServing | GatewayServingState::Stopped => ServingStatus::NotServing,
    };
    HealthCheckResponse { status: status.into() }
}

struct HealthWatch {
    states: watch::Receiver<GatewayServingState>,
    is_known: bool,
    last_sent: Option<HealthCheckResponse>,
}

impl HealthWatch {
    /// Waits for a status other than the last one sent.
    async fn next(mut self) -> Result<Option<(HealthCheckResponse, HealthWatch)>, Status> {
        loop {
            let state = *self.states.borrow_and_update();
            let response = health_response(state, self.is_known);
            if self.last_sent.replace(response) != Some(response) {
                return Ok(Some((response, self)));
            }
            if state == GatewayServingState::Stopped || self.states.changed().await.is_err() {
                return Err(Status::unavailable("this node is stopping"));
            }
        }
    }
}
