//! The server side of `docent.v1`: the trait that a node implements, and one dispatcher for all of its methods.
//!
//! Tonic frames the messages and enforces their sizes, but sees only bytes. Its generated server would compile that
//! code once for each of a hundred methods.

use crate::codec::{BytesCodec, check_field_count, nested_list_path};
use bytes::Bytes;
use docent_types::limits::MAX_REQUEST_BYTES;
use prost::Message;
use std::any::TypeId;
use std::pin::Pin;
use std::task::{Context, Poll};
use tonic::body::Body;
use tonic::codegen::tokio_stream::{Stream, StreamExt};
use tonic::codegen::{Service, http};
use tonic::server::Grpc;
use tonic::{Request, Response, Status};

include!("../generated/server_methods.rs");

/// The name of the service, with which the path of each method begins.
pub const SERVICE_NAME: &str = "docent.v1.Docent";

/// The maximum size of a response. Responses may be larger than requests, because a page of an export holds whatever a
/// shard sent.
const MAX_RESPONSE_BYTES: usize = 64 << 20;

/// The result of a method.
pub type GrpcResult<T> = Result<T, Status>;
/// The messages of a streaming method. An error ends the stream.
pub type GrpcStream<T> = Pin<Box<dyn Stream<Item = GrpcResult<T>> + Send>>;

type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;
type PendingResponse<'a, T> = BoxFuture<'a, GrpcResult<T>>;

/// Decodes a request and passes it to its method.
type StartMethod<T> = for<'a> fn(&'a dyn Docent, Bytes) -> GrpcResult<PendingResponse<'a, T>>;

enum GrpcMethod {
    Unary(StartMethod<Bytes>),
    Streaming(StartMethod<GrpcStream<Bytes>>),
}

/// Serves one call. An unknown method gets the status `Unimplemented`.
pub fn serve(service: &dyn Docent, request: http::Request<Body>) -> BoxFuture<'_, http::Response<Body>> {
    Box::pin(async move {
        let mut grpc = Grpc::new(BytesCodec)
            .max_decoding_message_size(MAX_REQUEST_BYTES)
            .max_encoding_message_size(MAX_RESPONSE_BYTES);
        // Without the boxes, the compiler cannot prove that this future is `Send`.
        let response: BoxFuture<'_, http::Response<Body>> = match find_method(request.uri().path()) {
            Some(GrpcMethod::Unary(start)) => Box::pin(grpc.unary(MethodService { service, start }, request)),
            Some(GrpcMethod::Streaming(start)) => {
                Box::pin(grpc.server_streaming(MethodService { service, start }, request))
            }
            None => return Status::unimplemented("").into_http(),
        };
        response.await
    })
}

/// One method, in the form in which tonic calls it.
struct MethodService<'a, T> {
    service: &'a dyn Docent,
    start: StartMethod<T>,
}

impl<'a, T: 'static> Service<Request<Bytes>> for MethodService<'a, T> {
    type Response = Response<T>;
    type Error = Status;
    type Future = PendingResponse<'a, Response<T>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<GrpcResult<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Bytes>) -> Self::Future {
        let started = (self.start)(self.service, request.into_inner());
        Box::pin(async move { Ok(Response::new(started?.await?)) })
    }
}

fn decode_request<T: Message + Default + 'static>(bytes: Bytes) -> GrpcResult<T> {
    check_field_count(&bytes, nested_list_path(TypeId::of::<T>()))?;
    let mut message = T::default();
    message.merge(bytes).map_err(undecodable_request)?;
    Ok(message)
}

/// Returns the status that gRPC prescribes for a message that cannot be parsed.
fn undecodable_request(error: prost::DecodeError) -> Status {
    Status::internal(error.to_string())
}

fn encode_response<T: Message + 'static>(response: PendingResponse<'_, T>) -> PendingResponse<'_, Bytes> {
    Box::pin(async move { encode_message(response.await) })
}

fn encode_stream<T: Message + 'static>(
    response: PendingResponse<'_, GrpcStream<T>>,
) -> PendingResponse<'_, GrpcStream<Bytes>> {
    Box::pin(async move {
        let messages: GrpcStream<Bytes> = Box::pin(response.await?.map(encode_message));
        Ok(messages)
    })
}

fn encode_message<T: Message>(result: GrpcResult<T>) -> GrpcResult<Bytes> {
    Ok(crate::to_bytes(&result?))
}
