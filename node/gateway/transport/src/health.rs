//! The `grpc.health.v1` service, which tells load-balancing clients whether to use this node.
//!
//! Like `/readyz`, it does not require every shard to have a leader. During an election all nodes would report
//! unhealthy at once, and a gRPC channel without a healthy node fails every call.

use crate::connection_handler::SubscriptionMarker;
use docent_gateway::Gateway;
use docent_gateway::gateway::health::GatewayServingState;
use docent_proto::convert::error::to_status;
use docent_proto::server::SERVICE_NAME;
use docent_types::Error;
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

/// The start of the paths of the service's methods.
pub(crate) const HEALTH_PATH_PREFIX: &str = "/grpc.health.v1.Health/";

/// Marks the first call of this service on a connection, to which no shared limit applies. Probes and the channels of a
/// backend call without a key, and strangers could otherwise make the node look unhealthy to them.
#[derive(Clone)]
pub(crate) struct FirstHealthCall;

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
        Ok(Response::new(health_response(*self.0.serving_state().borrow(), true)))
    }

    type WatchStream = BoxStream<'static, Result<HealthCheckResponse, Status>>;
    async fn watch(&self, request: Request<HealthCheckRequest>) -> Result<Response<Self::WatchStream>, Status> {
        let serving_state = self.0.serving_state();
        let settings = self.0.settings();
        let max_watches = settings.connections_max.saturating_mul(WATCHES_PER_CONNECTION);
        if serving_state.receiver_count() >= max_watches && request.extensions().get::<FirstHealthCall>().is_none() {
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
