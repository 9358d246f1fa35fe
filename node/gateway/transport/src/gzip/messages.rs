//! gzip compression of individual gRPC messages.
//!
//! tonic's built-in compression is not used. It would decompress outside the memory budget, and would compress
//! responses of any size for every client that accepts gzip, which most do.

use super::{
    GZIP, MIN_COMPRESSED_RESPONSE_BYTES, RequestDecompressor, ResponseCompression, body_too_large_error, gzip_compress,
};
use axum::BoxError;
use axum::body::{Body, BodyDataStream, Bytes, HttpBody};
use axum::extract::Request;
use axum::http::HeaderName;
use axum::response::Response;
use bytes::BytesMut;
use docent_proto::convert::error::to_status;
use docent_types::limits::MAX_REQUEST_BYTES;
use futures::TryStreamExt;
use hyper::body::Frame;
use std::pin::Pin;
use std::task::{Context, Poll};

static ENCODING: HeaderName = HeaderName::from_static("grpc-encoding");

static ACCEPT_ENCODING: HeaderName = HeaderName::from_static("grpc-accept-encoding");

/// The size of a message's prefix: a one-byte compression flag and its length as a big-endian `u32`.
pub(crate) const PREFIX_BYTES: usize = 5;
const UNCOMPRESSED: u8 = 0;
const COMPRESSED: u8 = 1;

/// Installs decompression for a compressed call, and selects the same encoding for its response.
pub(super) fn negotiate(
    request: &mut Request,
    new_decompressor: impl FnOnce() -> RequestDecompressor,
) -> ResponseCompression {
    match request.headers().get(&ENCODING).map(|name| name.as_bytes()) {
        None | Some(b"identity") => ResponseCompression::Identity,
        Some(b"gzip") => {
            request.headers_mut().remove(&ENCODING);
            let chunks = std::mem::take(request.body_mut()).into_data_stream();
            let reader = GrpcMessageReader { chunks, buffer: BytesMut::new(), decompressor: new_decompressor() };
            *request.body_mut() = Body::from_stream(futures::stream::try_unfold(reader, GrpcMessageReader::next));
            ResponseCompression::GrpcMessages
        }
        Some(_) => ResponseCompression::Unsupported,
    }
}

pub(super) fn offer_gzip(mut response: Response) -> Response {
    response.headers_mut().insert(&ACCEPT_ENCODING, GZIP);
    response
}

pub(super) fn compress(mut response: Response) -> Response {
    response.headers_mut().insert(&ENCODING, GZIP);
    offer_gzip(response).map(|body| Body::new(CompressedGrpcBody(body)))
}

/// Returns the length of the first message including its prefix, or `None` if the prefix is incomplete.
pub(crate) fn message_bytes(bytes: &[u8]) -> Option<usize> {
    let [_flag, length @ ..] = *bytes.first_chunk::<PREFIX_BYTES>()?;
    Some(PREFIX_BYTES + u32::from_be_bytes(length) as usize)
}

fn with_prefix(flag: u8, mut payload: Vec<u8>) -> Vec<u8> {
    let length = (payload.len() as u32).to_be_bytes();
    payload.splice(..0, [flag].into_iter().chain(length));
    payload
}

/// Turns the body of a call into uncompressed messages.
struct GrpcMessageReader {
    chunks: BodyDataStream,
    buffer: BytesMut,
    decompressor: RequestDecompressor,
}

impl GrpcMessageReader {
    /// Reads and decompresses the next message. It takes and returns `self`, as `try_unfold` requires.
    async fn next(mut self) -> Result<Option<(Bytes, GrpcMessageReader)>, BoxError> {
        let message = loop {
            match message_bytes(&self.buffer) {
                Some(bytes) if bytes > PREFIX_BYTES + MAX_REQUEST_BYTES => {
                    return Err(to_status(body_too_large_error().into()).into());
                }
                Some(bytes) if bytes <= self.buffer.len() => break self.buffer.split_to(bytes),
                _ => {}
            }
            match self.chunks.try_next().await? {
                Some(chunk) => self.buffer.extend_from_slice(&chunk),
                None if self.buffer.is_empty() => return Ok(None),
                None => return Err(tonic::Status::invalid_argument("the message is truncated").into()),
            }
        };
        let plain = if message[0] == COMPRESSED {
            let payload = self
                .decompressor
                .decompress(&message[PREFIX_BYTES..])
                .await
                .map_err(|error| to_status(error.into()))?;
            with_prefix(UNCOMPRESSED, payload).into()
        } else {
            message.freeze()
        };
        Ok(Some((plain, self)))
    }
}

/// A response body that compresses its large messages.
struct CompressedGrpcBody(Body);

impl HttpBody for CompressedGrpcBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        Pin::new(&mut self.0).poll_frame(context).map_ok(|frame| frame.map_data(compress_large_messages))
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_end_stream()
    }
}

fn compress_large_messages(frame: Bytes) -> Bytes {
    if frame.len() < MIN_COMPRESSED_RESPONSE_BYTES {
        return frame;
    }
    let mut remaining = &frame[..];
    let mut output = Vec::new();
    while !remaining.is_empty() {
        let message = message_bytes(remaining).and_then(|length| remaining.split_off(..length));
        let message = message.expect("tonic's frames hold whole messages");
        let payload = &message[PREFIX_BYTES..];
        if payload.len() >= MIN_COMPRESSED_RESPONSE_BYTES {
            let compressed = with_prefix(COMPRESSED, gzip_compress(payload));
            // Some payloads, such as embedding vectors, grow when they are compressed.
            if compressed.len() < message.len() {
                output.extend_from_slice(&compressed);
                continue;
            }
        }
        output.extend_from_slice(message);
    }
    output.into()
}
