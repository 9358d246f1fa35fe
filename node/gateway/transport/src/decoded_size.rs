//! Reserves the memory of a decoded request before it is decoded.
//!
//! A legal body can take fifteen times its length once it is decoded: an attribute `"a":1` has six bytes of JSON and
//! about a hundred in a map. Counting only the bytes that arrive would let a few small compressed requests take
//! gigabytes. The fuzz target `request` checks these estimates against what decoding really allocates.

use crate::transport::connection_handler::RequestResources;
use crate::transport::gzip::messages::{PREFIX_BYTES, message_bytes};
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

/// The memory of a `String` and its smallest allocation.
const STRING_BYTES: usize = 32;
/// The memory of the value of a map entry, and the entry's share of half-empty B-tree nodes.
const ENTRY_BYTES: usize = 40;
/// The memory of a struct such as an event or a query, or of the first node of a map.
const OBJECT_BYTES: usize = 512;
/// The extra bytes that a number takes in a list of `f64`, compared with its text.
const COMMA_BYTES: usize = 6;
/// The decoder's error may quote one string in full, with up to six bytes for each byte of the string, and the message
/// is copied once.
const QUOTED_STRING_FACTOR: usize = 12;
/// The digits that a number such as `1e15` gains when it is stored as text.
const EXPONENT_BYTES: usize = 12;

/// The largest decoded gRPC request. 10,000 items with 64 attributes and 64 categories each take about 90 MiB. JSON
/// needs no such limit, because its lists are cut off while they are read.
const MAX_GRPC_DECODED_BYTES: usize = 128 << 20;
/// Messages above this size are scanned off the async threads, because scanning them would delay other requests.
const LONG_MESSAGE_BYTES: usize = 256 << 10;

/// Estimates the bytes that a JSON body takes once it is decoded, in one pass and without allocating.
pub fn estimate_json(body: &[u8]) -> usize {
    let mut bytes = body.len();
    let mut longest_string = 0;
    let mut rest = body;
    while let [byte, after @ ..] = rest {
        rest = after;
        match byte {
            b'"' => {
                let length = string_length(rest);
                rest = rest.get(length + 1..).unwrap_or_default();
                longest_string = longest_string.max(length);
                bytes += STRING_BYTES;
            }
            b'0'..=b'9' => {
                let length = rest.iter().take_while(|byte| b"0123456789.eE+-".contains(byte)).count();
                bytes += number_bytes(&rest[..length]);
                rest = &rest[length..];
            }
            b':' => bytes += ENTRY_BYTES,
            b',' => bytes += COMMA_BYTES,
            b'{' => bytes += OBJECT_BYTES,
            b'e' | b'E' => bytes += EXPONENT_BYTES,
            _ => {}
        }
    }
    bytes + QUOTED_STRING_FACTOR * longest_string
}

/// Returns the memory that a number adds to its text, given the text after its first digit.
fn number_bytes(text: &[u8]) -> usize {
    if text.iter().all(u8::is_ascii_digit) {
        // An integer may be an id, which is decoded into a string.
        STRING_BYTES
    } else if text.iter().any(|byte| matches!(byte, b'e' | b'E')) {
        EXPONENT_BYTES
    } else {
        0
    }
}

/// Returns the bytes before the quote that closes a JSON string, or all of them if there is none.
fn string_length(text: &[u8]) -> usize {
    let mut length = 0;
    while length < text.len() && text[length] != b'"' {
        length += if text[length] == b'\\' { 2 } else { 1 };
    }
    length.min(text.len())
}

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_integer_is_estimated_like_the_id_that_it_may_become() {
        assert_eq!(estimate_json(b"[123]"), 5 + STRING_BYTES);
        assert_eq!(estimate_json(b"[1.5]"), 5);
    }

    #[test]
    fn only_structure_outside_of_strings_adds_to_the_estimate() {
        let body = br#"{"a\":{e":1e9}"#;
        let structure = OBJECT_BYTES + STRING_BYTES + ENTRY_BYTES + EXPONENT_BYTES;
        assert_eq!(estimate_json(body), body.len() + structure + 6 * QUOTED_STRING_FACTOR);
    }
}
