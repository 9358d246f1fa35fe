//! gRPC server reflection, `v1` and `v1alpha`, for `grpcurl` and its kin.

use crate::gateway::Gateway;
use crate::transport::health::GatewayServingState;
use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::middleware::{self, Next};
use axum::response::Response;
use docent_proto::convert::error::to_status;
use docent_types::Error;
use futures::StreamExt;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tonic::service::Routes;
use tonic_reflection::pb::{v1, v1alpha};
use tonic_reflection::server::Builder;

/// Streams at once: the library buffers two descriptors for each, outside the memory budget.
const MAX_STREAMS: usize = 64;
/// A request holds the name of a symbol or a file.
const MAX_REFLECTION_REQUEST_BYTES: usize = 4 << 10;

const DESCRIPTORS: [&[u8]; 4] = [
    docent_proto::V1_DESCRIPTORS,
    tonic_health::pb::FILE_DESCRIPTOR_SET,
    v1::FILE_DESCRIPTOR_SET,
    v1alpha::FILE_DESCRIPTOR_SET,
];

pub(crate) fn router(gateway: Gateway) -> Router {
    let builder = || {
        let empty = Builder::configure().include_reflection_service(false);
        DESCRIPTORS.into_iter().fold(empty, Builder::register_encoded_file_descriptor_set)
    };
    let v1 = builder().build_v1().expect("the descriptors are a compiler's output");
    let v1alpha = builder().build_v1alpha().expect("the descriptors are a compiler's output");
    Routes::from(Router::new())
        .add_service(v1.max_decoding_message_size(MAX_REFLECTION_REQUEST_BYTES))
        .add_service(v1alpha.max_decoding_message_size(MAX_REFLECTION_REQUEST_BYTES))
        .into_axum_router()
        .route_layer(middleware::from_fn_with_state((gateway, Arc::new(Semaphore::new(MAX_STREAMS))), limit_streams))
}

/// Ends a stream that its client leaves open, as tools do. It would hold up a shutdown, and after `stall_timeout_ms` count as an unfinished body, for which the
/// whole connection is cut.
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
    let mut phases = gateway.inner.serving_state.subscribe();
    let end = async move {
        let _either =
            tokio::time::timeout(lifetime, phases.wait_for(|phase| *phase == GatewayServingState::Stopped)).await;
        drop(permit);
    };
    next.run(request.map(|body| Body::from_stream(body.into_data_stream().take_until(end)))).await
}
