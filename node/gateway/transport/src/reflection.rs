//! gRPC server reflection (`v1` and `v1alpha`), for tools such as `grpcurl`.

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::middleware::{self, Next};
use axum::response::Response;
use docent_gateway::Gateway;
use docent_gateway::gateway::health::GatewayServingState;
use docent_proto::convert::error::to_status;
use docent_types::Error;
use futures::StreamExt;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tonic::service::Routes;
use tonic_reflection::pb::{v1, v1alpha};
use tonic_reflection::server::Builder;

/// Maximum number of concurrent streams. The library buffers two descriptors for each, outside the memory budget.
const MAX_STREAMS: usize = 64;
/// The maximum size of a request, which contains only the name of a symbol or a file.
const MAX_REFLECTION_REQUEST_BYTES: usize = 4 << 10;

const DESCRIPTORS: [&[u8]; 4] = [
    docent_proto::V1_DESCRIPTORS,
    tonic_health::pb::FILE_DESCRIPTOR_SET,
    v1::FILE_DESCRIPTOR_SET,
    v1alpha::FILE_DESCRIPTOR_SET,
];

fn reflection_builder() -> Builder<'static> {
    let mut builder = Builder::configure().include_reflection_service(false);
    for descriptors in DESCRIPTORS {
        builder = builder.register_encoded_file_descriptor_set(descriptors);
    }
    builder
}

pub(crate) fn router(gateway: Gateway) -> Router {
    let v1 = reflection_builder().build_v1().expect("generated descriptors are valid");
    let v1alpha = reflection_builder().build_v1alpha().expect("generated descriptors are valid");
    Routes::from(Router::new())
        .add_service(v1.max_decoding_message_size(MAX_REFLECTION_REQUEST_BYTES))
        .add_service(v1alpha.max_decoding_message_size(MAX_REFLECTION_REQUEST_BYTES))
        .into_axum_router()
        .route_layer(middleware::from_fn_with_state((gateway, Arc::new(Semaphore::new(MAX_STREAMS))), limit_streams))
}

/// Middleware that limits the number and the lifetime of reflection streams.
///
/// Tools often leave their stream open. That would block a shutdown, and after `stall_timeout_ms` it would count as a
/// stalled request body, which closes the whole connection.
async fn limit_streams(
    State((gateway, streams)): State<(Gateway, Arc<Semaphore>)>,
    request: Request,
    next: Next,
) -> Response {
    let Ok(permit) = streams.try_acquire_owned() else {
        let message = format!("this node already has {MAX_STREAMS} reflection streams; try again");
        return to_status(Error::overloaded(message, gateway.settings().retry_after_ms)).into_http();
    };
    let lifetime = Duration::from_millis(gateway.settings().stall_timeout_ms / 2);
    let mut serving_state = gateway.serving_state().subscribe();
    let end = async move {
        let stopped = serving_state.wait_for(|state| *state == GatewayServingState::Stopped);
        let _timed_out_or_stopped = tokio::time::timeout(lifetime, stopped).await;
        drop(permit);
    };
    next.run(request.map(|body| Body::from_stream(body.into_data_stream().take_until(end)))).await
}
