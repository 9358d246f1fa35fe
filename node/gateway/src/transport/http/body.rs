//! Request bodies: at most 8 MiB, strict JSON (no unknown field), and errors that name field, line and column.

use super::error::HttpError;
use crate::transport::connection_handler::{RequestResources, extract_rejection};
use crate::transport::decoded_size;
use crate::transport::gzip::RequestDecompressor;
use axum::body::{Body, HttpBody};
use axum::extract::{FromRequest, Request};
use axum::http::StatusCode;
use docent_api::Empty;
use docent_runtime::threads::block_in_place_if;
use docent_types::limits::MAX_REQUEST_BYTES;
use docent_types::{Error, Result};
use futures::StreamExt;
use serde::de::DeserializeOwned;
use std::error::Error as _;
use std::sync::Arc;

/// A request's body, decoded.
pub(crate) struct StrictJson<T>(pub(crate) T);

impl<T: DeserializeOwned, S: Send + Sync> FromRequest<S> for StrictJson<T> {
    type Rejection = HttpError;

    async fn from_request(request: Request, _state: &S) -> Result<StrictJson<T>, HttpError> {
        let inflater = RequestDecompressor::for_request(&request);
        let turn = request.extensions().get::<Arc<RequestResources>>().cloned();
        // Read even if it is refused, so that a client that is still sending gets the answer.
        let mut body = read_body(request.into_body()).await?;
        if let Some(mut inflater) = inflater? {
            body = inflater.decompress(&body)?;
        }
        let is_long = body.len() > MAX_INLINE_DECODE_BYTES;
        if let Some(turn) = turn {
            let decoded_bytes = block_in_place_if(is_long, || decoded_size::estimate_json(&body));
            turn.reserve_for_decoding(decoded_bytes).await?;
        }
        Ok(StrictJson(block_in_place_if(is_long, || parse(&body))?))
    }
}

/// The body of a request that takes none: nothing, or `{}`. A field there was meant to change something.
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

/// Decoding more than this takes long enough for others to notice.
const MAX_INLINE_DECODE_BYTES: usize = 256 << 10;
/// From here on a body is believed to become as long as it says.
const PREALLOCATE_AFTER_BYTES: usize = 1 << 20;
/// Bytes that are read and dropped after a refusal, so that a client that is still sending comes to read the answer.
const MAX_DISCARDED_BYTES: usize = 4 * MAX_REQUEST_BYTES;

/// The whole body.
async fn read_body(body: Body) -> Result<Vec<u8>, HttpError> {
    let announced = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX).min(MAX_REQUEST_BYTES);
    let (mut bytes, mut length, mut refused) = (Vec::new(), 0usize, None);
    let mut chunks = body.into_data_stream();
    while let Some(chunk) = chunks.next().await {
        let chunk = match chunk {
            Ok(chunk) => chunk,
            Err(error) => {
                let refusal =
                    extract_rejection(error).ok_or_else(|| Error::invalid("body", "the body was cut short"))?;
                refused = Some(HttpError::from(refusal));
                continue;
            }
        };
        length = length.saturating_add(chunk.len());
        if length > MAX_REQUEST_BYTES {
            let message = format!("the body has more than {MAX_REQUEST_BYTES} bytes; send smaller batches");
            let too_large = || HttpError::with_status(Error::invalid("body", message), StatusCode::PAYLOAD_TOO_LARGE);
            refused = refused.or_else(|| Some(too_large()));
        }
        match refused {
            None => {
                // A buffer that grows is there twice while it is copied. Who has sent a little only may never send more.
                if bytes.len() >= PREALLOCATE_AFTER_BYTES && bytes.capacity() < announced {
                    bytes.reserve_exact(announced - bytes.len());
                }
                bytes.extend_from_slice(&chunk);
            }
            Some(_) => bytes = Vec::new(),
        }
        if length > MAX_DISCARDED_BYTES {
            break;
        }
    }
    refused.map_or(Ok(bytes), Err)
}

/// Decodes a request body as strict JSON.
///
/// # Errors
/// `Invalid`, naming the field, line and column.
pub fn parse<T: DeserializeOwned>(bytes: &[u8]) -> Result<T> {
    if let Err(error) = std::str::from_utf8(bytes) {
        let line = 1 + bytes[..error.valid_up_to()].iter().filter(|byte| **byte == b'\n').count();
        return Err(Error::invalid(
            "body",
            format!("the body is not UTF-8: line {line}, byte {}", error.valid_up_to()),
        ));
    }
    axum::Json::from_bytes(bytes).map(|axum::Json(value)| value).map_err(|rejection| {
        // The source says `path.to[3].field: what is wrong at line 1 column 2`, or no path where the JSON itself is broken.
        let text = rejection.source().map_or_else(|| rejection.body_text(), ToString::to_string);
        let text = truncate_middle(text);
        let named = text.split_once(": ").filter(|(path, _)| !path.contains(' '));
        match (named, unknown_field(&text)) {
            (Some((path, message)), unknown) => {
                Error::invalid(unknown.map_or(path.to_owned(), |field| join_field_path(path, field)), message)
            }
            (None, Some(field)) => Error::invalid(field.to_owned(), text),
            (None, None) => Error::invalid(missing_field(&text).unwrap_or("body").to_owned(), text),
        }
    })
}

/// Cuts the middle out of an error that quotes a long key or value. Its start has the path, and its end the position.
fn truncate_middle(text: String) -> String {
    const END_BYTES: usize = 1_024;
    if text.len() <= 2 * END_BYTES {
        return text;
    }
    let start = &text[..text.floor_char_boundary(END_BYTES)];
    let end = &text[text.ceil_char_boundary(text.len() - END_BYTES)..];
    format!("{start}...{end}")
}

/// serde's path of an unknown field ends with it, or with its parent: the field's own path either way.
fn join_field_path(path: &str, field: &str) -> String {
    if path == field || path.ends_with(&format!(".{field}")) { path.to_owned() } else { format!("{path}.{field}") }
}

fn unknown_field(text: &str) -> Option<&str> {
    text.split_once("unknown field `")?.1.split('`').next()
}

fn missing_field(text: &str) -> Option<&str> {
    text.split_once("missing field `")?.1.split('`').next()
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_api::events::IngestEventsRequest;
    use docent_types::limits::MAX_BATCH_SIZE;

    fn field_of(json: &str) -> String {
        parse::<IngestEventsRequest>(json.as_bytes()).map(|_| ()).unwrap_err().field.unwrap()
    }

    #[test]
    fn an_error_does_not_send_a_long_value_back() {
        let body = format!(r#"{{"events":"{}"}}"#, "\u{7f}".repeat(100_000));
        let error = parse::<IngestEventsRequest>(body.as_bytes()).map(|_| ()).unwrap_err();
        assert_eq!(error.field.as_deref(), Some("events"));
        assert!(error.message.len() < 3_000 && error.message.contains("line 1"), "{error}");
    }

    #[test]
    fn broken_bodies_are_refused_by_field_and_line() {
        assert_eq!(
            field_of(r#"{"events":[{"user_id":"u","item_id":"i"},{"user_id":5,"item_id":"i"}]}"#),
            "events[1].user_id"
        );
        assert_eq!(field_of(r#"{"events":[{"user_id":"u","item_id":"i","colour":1}]}"#), "events[0].colour");
        assert_eq!(field_of(r#"{"events":[{"user_id":"u"}]}"#), "events[0]");
        assert_eq!(field_of(r#"{"colour":1}"#), "colour");
        assert_eq!(field_of(r#"{}"#), "events");
        let many = vec![r#"{"user_id":"","item_id":""}"#; MAX_BATCH_SIZE + 1].join(",");
        assert_eq!(field_of(&format!(r#"{{"events":[{many}]}}"#)), "events");
        assert_eq!(
            field_of(r#"{"events":[{"user_id":"u","item_id":"i","timestamp":"yesterday"}]}"#),
            "events[0].timestamp"
        );
        let error = parse::<IngestEventsRequest>(b"{\"events\":\n[}").map(|_| ()).unwrap_err();
        assert!(error.message.contains("line 2"), "{error}");
        let error = parse::<IngestEventsRequest>(b"{\"events\":\n\"\xff\"}").map(|_| ()).unwrap_err();
        assert!(error.message.contains("not UTF-8: line 2"), "{error}");
    }
}
