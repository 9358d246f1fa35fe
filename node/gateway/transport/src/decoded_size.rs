//! Reserves the memory of a decoded request before it is decoded.
//!
//! A legal body can take fifteen times its length once it is decoded: an attribute `"a":1` has six bytes of JSON and
//! about a hundred in a map. Counting only the bytes that arrive would let a few small compressed requests take
//! gigabytes. The fuzz target `request` checks these estimates against what decoding really allocates.

use crate::connection_handler::{RequestResources, SMALL_BODY_BYTES};
use crate::gzip::messages::{PREFIX_BYTES, message_bytes};
use axum::body::Body;
use axum::extract::Request;
use axum::middleware::Next;
use axum::response::Response;
use bytes::BytesMut;
use docent_proto::convert::error::to_status;
use docent_proto::decoded_size::RequestLayout;
use docent_runtime::threads::block_in_place_if;
use docent_types::limits::MAX_REQUEST_BYTES;
use docent_types::{Error, Result};
use futures::{StreamExt, stream};
use std::sync::Arc;

/// The largest decoded gRPC request. 10,000 items with 64 attributes and 64 categories each take about 90 MiB. JSON
/// needs no such limit, because its lists are cut off while they are read.
const MAX_GRPC_DECODED_BYTES: usize = 128 << 20;
/// Messages above this size are scanned off the async threads, because scanning them would delay other requests.
const LONG_MESSAGE_BYTES: usize = 256 << 10;

/// Middleware that holds back a call of `docent.v1` until there is memory to decode its request.
pub(crate) async fn reserve_for_grpc(request: Request, next: Next) -> Response {
    let layout = RequestLayout::for_method(request.uri().path());
    let (Some(layout), Some(resources)) = (layout, request.extensions().get::<Arc<RequestResources>>().cloned()) else {
        return next.run(request).await;
    };
    let (head, body) = request.into_parts();
    let body = match read_messages(body).await {
        Ok(messages) => {
            if let Err(error) = reserve_for_messages(&resources, layout, &messages).await {
                return to_status(error).into_http();
            }
            Body::from(messages.freeze())
        }
        // The gRPC library turns the error into a status, as if it had read the body itself.
        Err(error) => Body::from_stream(stream::iter([Err::<BytesMut, _>(error.into_inner())])),
    };
    next.run(Request::from_parts(head, body)).await
}

/// Reads a body to its end: no method takes a stream. Reading stops early at a message that is announced as too large,
/// which the gRPC library then rejects.
async fn read_messages(body: Body) -> Result<BytesMut, axum::Error> {
    let max_bytes = PREFIX_BYTES + MAX_REQUEST_BYTES;
    let mut chunks = body.into_data_stream();
    let mut messages = BytesMut::new();
    while let Some(chunk) = chunks.next().await {
        messages.extend_from_slice(&chunk?);
        if message_bytes(&messages).is_some_and(|announced| announced > max_bytes) {
            break;
        }
        if messages.len() > max_bytes {
            return Err(axum::Error::new(to_status(Error::invalid("message", "this method takes one message"))));
        }
    }
    Ok(messages)
}

async fn reserve_for_messages(resources: &RequestResources, layout: RequestLayout, mut messages: &[u8]) -> Result<()> {
    if messages.len() > SMALL_BODY_BYTES {
        resources.start_decoding_turn().await?;
    }
    // The gRPC library decodes and drops any message after the first, so those count too.
    let decoded_bytes = block_in_place_if(messages.len() > LONG_MESSAGE_BYTES, || {
        let mut bytes = 0;
        while let Some(message) = message_bytes(messages).and_then(|length| messages.split_off(..length)) {
            bytes += layout.decoded_bytes(&message[PREFIX_BYTES..]);
        }
        bytes
    });
    if decoded_bytes > MAX_GRPC_DECODED_BYTES {
        let message = format!(
            "the message has so many entries that it would take more than {MAX_GRPC_DECODED_BYTES} bytes once decoded; \
             send smaller batches"
        );
        return Err(Error::invalid("message", message));
    }
    resources.reserve_for_decoding(decoded_bytes).await
}
