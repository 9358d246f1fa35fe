//! Extractors for request bodies. A body is strict JSON of at most 8 MiB, and errors name the field, line and column.

use super::error::HttpError;
use super::json_types::JsonSchemaAdapter;
use crate::connection_handler::{RequestResources, SMALL_BODY_BYTES, extract_rejection};
use crate::gzip::RequestDecompressor;
use axum::body::{Body, HttpBody};
use axum::extract::{FromRequest, Request};
use axum::http::StatusCode;
use docent_api::Empty;
use docent_gateway::admission::decoded_size::{MAX_INLINE_DECODE_BYTES, estimate_json};
use docent_runtime::threads::block_in_place_if;
use docent_types::limits::MAX_REQUEST_BYTES;
use docent_types::{Error, Result};
use futures::StreamExt;
use futures::future::BoxFuture;
use serde::de::DeserializeOwned;
use std::sync::Arc;

/// Extracts a JSON body, after decompressing it and reserving the memory for its decoded form.
pub(crate) struct StrictJson<T>(pub(crate) T);

impl<T: DeserializeOwned, S: Send + Sync> FromRequest<S> for StrictJson<T> {
    type Rejection = HttpError;

    async fn from_request(request: Request, _state: &S) -> Result<StrictJson<T>, HttpError> {
        let body = read_json_text(request).await?;
        Ok(StrictJson(block_in_place_if(body.len() > MAX_INLINE_DECODE_BYTES, || parse(&body))?))
    }
}

/// Reads a JSON body, and reserves the memory for its decoded form.
fn read_json_text(mut request: Request) -> BoxFuture<'static, Result<Vec<u8>, HttpError>> {
    Box::pin(async move {
        let resources = request.extensions().get::<Arc<RequestResources>>().cloned();
        let body = read_plain_body(&mut request, MAX_REQUEST_BYTES).await?;
        if let Some(resources) = resources {
            let is_long = body.len() > MAX_INLINE_DECODE_BYTES;
            let decoded_bytes = block_in_place_if(is_long, || estimate_json(&body));
            resources.reserve_for_decoding(decoded_bytes).await?;
        }
        Ok(body)
    })
}

/// Extracts the body of a request that takes none. It accepts no body or `{}`, and rejects any field, because the
/// client would expect that field to have an effect.
pub(crate) struct EmptyBody;

impl<S: Send + Sync> FromRequest<S> for EmptyBody {
    type Rejection = HttpError;

    async fn from_request(request: Request, state: &S) -> Result<EmptyBody, HttpError> {
        if request.body().is_end_stream() {
            return Ok(EmptyBody);
        }
        let StrictJson(Empty {}) = StrictJson::from_request(request, state).await?;
        Ok(EmptyBody)
    }
}

/// Once this many bytes have arrived, the announced length is trusted and allocated at once.
const PREALLOCATE_AFTER_BYTES: usize = 1 << 20;
/// Bytes that are read and discarded after a rejection, so that a client that is still sending gets to read the error.
const MAX_DISCARDED_BYTES: usize = 4 * MAX_REQUEST_BYTES;

/// Takes the body out of a request and decompresses it. It may have `max_bytes`, both before and after that.
///
/// # Errors
/// Those of [`read_body`] and of [`RequestDecompressor`].
pub(crate) async fn read_plain_body(request: &mut Request, max_bytes: usize) -> Result<Vec<u8>, HttpError> {
    let decompressor = RequestDecompressor::for_request(request);
    // The body is read even if its encoding is rejected, so that a client that is still sending gets the error.
    let body = read_body(std::mem::take(request.body_mut()), max_bytes).await?;
    if let Some(decompressor) = decompressor? {
        return decompressor.with_limit(max_bytes).decompress(&body).await;
    }
    if body.len() > SMALL_BODY_BYTES {
        let resources = request.extensions().get::<Arc<RequestResources>>().cloned();
        if let Some(resources) = resources {
            resources.start_decoding_turn().await?;
        }
    }
    Ok(body)
}

/// Reads and discards the body of a request that is rejected for its head. The connection would otherwise be closed
/// while the client is still sending, and the client would see that instead of the error.
pub(super) async fn discard_body(request: Request) {
    // A limit of 0 keeps nothing in memory. The request has failed already, so a further error does not matter.
    let _ = read_body(request.into_body(), 0).await;
}

/// Reads a whole body into memory.
///
/// # Errors
/// 413 if the body exceeds `max_bytes`, `Overloaded` if the memory budget is exhausted, and `Invalid` if the
/// body is truncated.
async fn read_body(body: Body, max_bytes: usize) -> Result<Vec<u8>, HttpError> {
    let announced_bytes = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX).min(max_bytes);
    let mut bytes = Vec::new();
    let mut received_bytes = 0usize;
    let mut rejection = None;
    let mut chunks = body.into_data_stream();
    while let Some(chunk) = chunks.next().await {
        let chunk = match chunk {
            Ok(chunk) => chunk,
            Err(error) => {
                let error = extract_rejection(error).ok_or_else(|| Error::invalid("body", "the body was cut short"))?;
                rejection = Some(HttpError::from(error));
                continue;
            }
        };

        received_bytes = received_bytes.saturating_add(chunk.len());
        if received_bytes > max_bytes && rejection.is_none() {
            let message = format!("the body has more than {max_bytes} bytes; send smaller batches");
            rejection = Some(HttpError::with_status(Error::invalid("body", message), StatusCode::PAYLOAD_TOO_LARGE));
        }

        if rejection.is_some() {
            bytes = Vec::new();
        } else {
            // Growing a buffer briefly needs twice its size, so it is allocated in full. That is deferred, because a
            // client could announce a large body and never send it.
            if bytes.len() >= PREALLOCATE_AFTER_BYTES && bytes.capacity() < announced_bytes {
                bytes.reserve_exact(announced_bytes - bytes.len());
            }
            bytes.extend_from_slice(&chunk);
        }
        if received_bytes > MAX_DISCARDED_BYTES {
            break;
        }
    }
    rejection.map_or(Ok(bytes), Err)
}

/// Decodes a request body as strict JSON.
///
/// # Errors
/// `Invalid`, naming the field, line and column.
pub fn parse<T: DeserializeOwned>(bytes: &[u8]) -> Result<T> {
    check_utf8(bytes)?;
    let mut deserializer = serde_json::Deserializer::from_slice(bytes);
    let value = serde_path_to_error::deserialize(JsonSchemaAdapter(&mut deserializer))
        .map_err(|error| to_field_error(truncate_middle(error.to_string())))?;
    deserializer.end().map_err(|error| Error::invalid("body", error.to_string()))?;
    Ok(value)
}

fn check_utf8(bytes: &[u8]) -> Result<()> {
    let Err(error) = std::str::from_utf8(bytes) else { return Ok(()) };
    let line = 1 + bytes[..error.valid_up_to()].iter().filter(|byte| **byte == b'\n').count();
    Err(Error::invalid("body", format!("the body is not UTF-8: line {line}, byte {}", error.valid_up_to())))
}

/// Converts the decoder's message into an error that names the field.
///
/// The message has the form `path.to[3].field: problem at line 1 column 2`. It has no path if the JSON is malformed
/// or the problem is at the top level.
fn to_field_error(text: String) -> Error {
    let path_and_message = text.split_once(": ").filter(|(path, _)| !path.contains(' '));
    match (path_and_message, unknown_field(&text)) {
        (Some((path, message)), Some(field)) => Error::invalid(join_field_path(path, field), message),
        (Some((path, message)), None) => Error::invalid(path, message),
        (None, Some(field)) => Error::invalid(field.to_owned(), text),
        (None, None) => Error::invalid(missing_field(&text).unwrap_or("body").to_owned(), text),
    }
}

/// Removes the middle of an error message that quotes a long key or value. The start is retained for the field's path,
/// and the end for the line and column.
fn truncate_middle(text: String) -> String {
    const END_BYTES: usize = 1_024;
    if text.len() <= 2 * END_BYTES {
        return text;
    }
    let start = &text[..text.floor_char_boundary(END_BYTES)];
    let end = &text[text.ceil_char_boundary(text.len() - END_BYTES)..];
    format!("{start}...{end}")
}

/// Returns the full path of an unknown field. serde's path ends either with the field itself or with its parent.
fn join_field_path(path: &str, field: &str) -> String {
    if path == field || path.ends_with(&format!(".{field}")) { path.to_owned() } else { format!("{path}.{field}") }
}

fn unknown_field(text: &str) -> Option<&str> {
    text.split_once("unknown field `")?.1.split('`').next()
}

fn missing_field(text: &str) -> Option<&str> {
    text.split_once("missing field `")?.1.split('`').next()
}
