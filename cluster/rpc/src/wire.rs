//! Between envelopes and the domain: errors, status codes, deadlines.

use bytes::Bytes;
use docent_proto::internal::ServiceId;
use docent_proto::transport::{Envelope, Reply, reply::Outcome};
use docent_runtime::Deadline;
use docent_types::{Error, ErrorKind, Result, codec};
use std::time::Duration;
use tonic::{Code, Status};

use crate::identity::ProcessIdentity;

/// Largest HTTP/2 frame: a chunk of a part takes two, instead of the 64 that 16 KiB would make.
pub(crate) const MAX_FRAME_BYTES: u32 = 512 << 10;
/// The flow-control window for bulk streams, in bytes. Small, because queries wait behind data in flight (decision
/// 0028). Enough for 2 Gbit/s per stream at a 1 ms round trip.
pub(crate) const BULK_WINDOW_BYTES: u32 = 256 << 10;
/// As [`BULK_WINDOW_BYTES`], of training. A server knows training's connections by it (decision 0029), so no other class may have it.
pub(crate) const TRAINING_WINDOW_BYTES: u32 = 257 << 10;
/// As [`BULK_WINDOW_BYTES`], of everything else.
pub(crate) const DEFAULT_WINDOW_BYTES: u32 = 4 << 20;

/// The format version that this process sends with every message.
pub(crate) const FORMAT_VERSION: u32 = codec::FORMAT_VERSION as u32;

/// The envelope of a request.
pub(crate) fn build_envelope(
    identity: &ProcessIdentity,
    service: ServiceId,
    body: Bytes,
    deadline: Deadline,
) -> Envelope {
    let deadline_ms = u32::try_from(deadline.remaining().as_millis()).unwrap_or(u32::MAX);
    Envelope {
        cluster_id: identity.cluster_id_bytes(),
        service: service as u32,
        deadline_ms,
        body,
        format: FORMAT_VERSION,
    }
}

/// The callee's view of the caller's deadline.
pub(crate) fn envelope_deadline(envelope: &Envelope) -> Deadline {
    Deadline::after(Duration::from_millis(u64::from(envelope.deadline_ms)))
}

/// A result as a reply.
pub(crate) fn result_to_reply(result: Result<Bytes>) -> Reply {
    let outcome = match result {
        Ok(body) => Outcome::Body(body),
        Err(error) => Outcome::Error(codec::encode(&error)),
    };
    Reply { outcome: Some(outcome) }
}

/// A reply as a result.
pub(crate) fn reply_to_result(reply: Reply) -> Result<Bytes> {
    match reply.outcome {
        Some(Outcome::Body(body)) => Ok(body),
        Some(Outcome::Error(bytes)) => {
            Err(codec::decode("another member's answer", &bytes).unwrap_or_else(|error| error))
        }
        None => Err(Error::new(ErrorKind::Corrupt, "a reply has neither body nor error")),
    }
}

/// Converts a failed call's status to an error: `Unavailable` only if nothing can have been sent.
pub(crate) fn status_to_error(to: impl std::fmt::Display, status: &Status) -> Error {
    let mut source = std::error::Error::source(status);
    let mut never_connected = false;
    while let Some(error) = source {
        never_connected |= error.is::<tonic::ConnectError>();
        source = error.source();
    }
    match status.code() {
        _ if never_connected => Error::new(ErrorKind::Unavailable, format!("node {to} is unreachable")),
        Code::DeadlineExceeded | Code::Cancelled => {
            Error::new(ErrorKind::DeadlineExceeded, format!("node {to} did not answer in time"))
        }
        Code::ResourceExhausted | Code::OutOfRange => {
            Error::new(ErrorKind::Invalid, format!("a message to node {to} is too large: {}", status.message()))
        }
        _ => Error::new(ErrorKind::Unknown, format!("the connection to node {to} broke: {}", status.message())),
    }
}
