//! gzip compression for HTTP and gRPC.
//!
//! Requests are size-limited and charged to the memory budget while they are decompressed. Responses are compressed
//! only if they are large.

pub(crate) mod messages;

use crate::connection_handler::RequestResources;
use crate::http::error::HttpError;
use crate::origin::is_grpc;
use axum::body::{Body, HttpBody};
use axum::extract::Request;
use axum::http::header::{ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_LENGTH, ETAG, VARY};
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use docent_runtime::threads::block_in_place_if;
use docent_types::limits::MAX_REQUEST_BYTES;
use docent_types::{Error, ErrorKind};
use flate2::Compression;
use flate2::bufread::MultiGzDecoder;
use flate2::write::GzEncoder;
use std::io::{Read, Write};
use std::sync::Arc;

/// Smaller responses, including a typical list of ten items, are not compressed. Most HTTP clients offer gzip by
/// default, and it would save at most two packets.
const MIN_COMPRESSED_RESPONSE_BYTES: usize = 4 << 10;
/// Bytes that are decompressed between two charges to the budget. Work on more than this is moved off the async
/// threads.
const CHUNK_BYTES: usize = 64 << 10;

const GZIP: HeaderValue = HeaderValue::from_static("gzip");

/// The compression that a client has requested for its response.
#[derive(Clone, Copy)]
pub(crate) enum ResponseCompression {
    Identity,
    /// The whole HTTP body is compressed.
    HttpBody,
    /// Each gRPC message is compressed separately.
    GrpcMessages,
    /// The gRPC call uses another compression algorithm, which tonic rejects.
    Unsupported,
}

impl ResponseCompression {
    /// Reads the client's choice, and arranges for a compressed request to be decompressed when a handler reads it.
    pub(crate) fn negotiate(request: &mut Request, resources: &Arc<RequestResources>) -> ResponseCompression {
        let new_decompressor = || RequestDecompressor { resources: resources.clone(), bytes_left: MAX_REQUEST_BYTES };
        if is_grpc(request.headers()) {
            return messages::negotiate(request, new_decompressor);
        }
        if request.headers().contains_key(CONTENT_ENCODING) {
            request.extensions_mut().insert(new_decompressor());
        }
        if accepts_gzip(request.headers()) { ResponseCompression::HttpBody } else { ResponseCompression::Identity }
    }

    /// Compresses the response if the client accepts that and the response is large enough.
    pub(crate) async fn apply(self, response: Response) -> Response {
        match self {
            ResponseCompression::HttpBody if is_worth_compressing(&response) => Box::pin(compress_body(response)).await,
            ResponseCompression::GrpcMessages if is_grpc(response.headers()) => messages::compress(response),
            ResponseCompression::Unsupported => messages::offer_gzip(response),
            _ => response,
        }
    }
}

pub(crate) fn accepts_gzip(headers: &HeaderMap) -> bool {
    let lists = headers.get_all(ACCEPT_ENCODING).into_iter().filter_map(|list| list.to_str().ok());
    lists.flat_map(|list| list.split(',')).any(|coding| {
        let (name, weight) = coding.split_once(';').unwrap_or((coding, ""));
        let is_declined = weight.split_once('=').is_some_and(|(_, weight)| weight.trim().parse() == Ok(0.0_f32));
        name.trim().eq_ignore_ascii_case("gzip") && !is_declined
    })
}

/// Returns whether the response is large and has no `ETag`, which identifies the exact uncompressed bytes.
fn is_worth_compressing(response: &Response) -> bool {
    let is_large =
        response.body().size_hint().exact().is_some_and(|bytes| bytes >= MIN_COMPRESSED_RESPONSE_BYTES as u64);
    is_large && !response.headers().contains_key(ETAG)
}

async fn compress_body(response: Response) -> Response {
    let (mut head, body) = response.into_parts();
    let Ok(plain) = axum::body::to_bytes(body, usize::MAX).await else {
        return HttpError::from(Error::new(ErrorKind::Internal, "the response body was interrupted")).into_response();
    };
    head.headers.remove(CONTENT_LENGTH);
    head.headers.insert(CONTENT_ENCODING, GZIP);
    head.headers.append(VARY, ACCEPT_ENCODING.into());
    Response::from_parts(head, Body::from(gzip_compress(&plain)))
}

fn gzip_compress(plain: &[u8]) -> Vec<u8> {
    block_in_place_if(plain.len() > CHUNK_BYTES, || {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(plain).and_then(|()| encoder.finish()).expect("writing to a vector cannot fail")
    })
}

/// Decompresses the bytes of one request and charges them to the memory budget.
#[derive(Clone)]
pub(crate) struct RequestDecompressor {
    resources: Arc<RequestResources>,
    /// The remaining size limit, which all messages of a gRPC call share.
    bytes_left: usize,
}

impl RequestDecompressor {
    /// Returns the decompressor for an HTTP request's body, or `None` if the body is not compressed.
    ///
    /// # Errors
    /// 415 for any encoding but gzip.
    pub(crate) fn for_request(request: &Request) -> Result<Option<RequestDecompressor>, HttpError> {
        let Some(name) = request.headers().get(CONTENT_ENCODING) else { return Ok(None) };
        match &name.as_bytes().to_ascii_lowercase()[..] {
            b"" | b"identity" => Ok(None),
            b"gzip" | b"x-gzip" => Ok(request.extensions().get().cloned()),
            _ => {
                let error = Error::invalid("content-encoding", "gzip is the only supported content encoding");
                Err(HttpError::with_status(error, StatusCode::UNSUPPORTED_MEDIA_TYPE))
            }
        }
    }

    /// Lowers the size limit to `max_bytes`.
    pub(crate) fn with_limit(self, max_bytes: usize) -> RequestDecompressor {
        RequestDecompressor { bytes_left: self.bytes_left.min(max_bytes), ..self }
    }

    /// Decompresses a request body or one gRPC message.
    ///
    /// # Errors
    /// `Invalid` for malformed gzip or more than [`MAX_REQUEST_BYTES`]; `Overloaded` if the budget is exhausted.
    pub(crate) async fn decompress(&mut self, compressed: &[u8]) -> Result<Vec<u8>, HttpError> {
        self.resources.start_decoding_turn().await?;
        let mut decoder = MultiGzDecoder::new(compressed);
        let mut plain = Vec::new();
        // A small input can expand enormously, so whether to leave the async threads is decided again after one chunk.
        let mut has_more =
            block_in_place_if(compressed.len() > CHUNK_BYTES, || self.read_chunk(&mut decoder, &mut plain))?;
        block_in_place_if(has_more, || {
            while has_more {
                has_more = self.read_chunk(&mut decoder, &mut plain)?;
            }
            Ok::<_, HttpError>(())
        })?;
        Ok(plain)
    }

    /// Appends one decompressed chunk to `plain`, and returns whether more may follow.
    fn read_chunk(&mut self, decoder: impl Read, plain: &mut Vec<u8>) -> Result<bool, HttpError> {
        let read = decoder.take(CHUNK_BYTES as u64).read_to_end(plain);
        let bytes = read.map_err(|error| Error::invalid("body", format!("the body is not valid gzip: {error}")))?;
        self.bytes_left = self.bytes_left.checked_sub(bytes).ok_or_else(body_too_large_error)?;
        self.resources.reservation.grow(bytes)?;
        Ok(bytes == CHUNK_BYTES)
    }
}

fn body_too_large_error() -> HttpError {
    let message = format!("the body has more than {MAX_REQUEST_BYTES} bytes once decompressed; send smaller batches");
    HttpError::with_status(Error::invalid("body", message), StatusCode::PAYLOAD_TOO_LARGE)
}
