//! Between envelopes and the domain: errors, status codes, deadlines.

use bytes::Bytes;
use docent_proto::internal::Service;
use docent_proto::transport::{Envelope, Reply, reply::Outcome};
use docent_runtime::Deadline;
use docent_types::{Error, Kind, Result, codec};
use std::time::Duration;
use tonic::{Code, Status};

use crate::identity::Identity;

/// Largest HTTP/2 frame: a chunk of a part takes two, instead of the 64 that 16 KiB would make.
pub(crate) const FRAME_BYTES_MAX: u32 = 512 << 10;
/// The flow-control window for bulk streams, in bytes. Small, because queries wait behind data in flight (decision
/// 0028). Enough for 2 Gbit/s per stream at a 1 ms round trip.
pub(crate) const WINDOW_BULK: u32 = 256 << 10;
/// As [`WINDOW_BULK`], of training. A server knows training's connections by it (decision 0029), so no other class may have it.
pub(crate) const WINDOW_TRAINING: u32 = 257 << 10;
/// As [`WINDOW_BULK`], of everything else.
pub(crate) const WINDOW: u32 = 4 << 20;

/// The format version that this process sends with every message.
pub(crate) const FORMAT: u32 = codec::VERSION as u32;

/// The envelope of a request.
pub(crate) fn envelope(identity: &Identity, service: Service, body: Bytes, deadline: Deadline) -> Envelope {
    let deadline_ms = u32::try_from(deadline.remaining().as_millis()).unwrap_or(u32::MAX);
    Envelope { cluster_id: identity.cluster_bytes(), service: service as u32, deadline_ms, body, format: FORMAT }
}

/// The callee's view of the caller's deadline.
pub(crate) fn deadline(envelope: &Envelope) -> Deadline {
    Deadline::after(Duration::from_millis(u64::from(envelope.deadline_ms)))
}

/// A result as a reply.
pub(crate) fn reply(result: Result<Bytes>) -> Reply {
    let outcome = match result {
        Ok(body) => Outcome::Body(body),
        Err(error) => Outcome::Error(codec::encode(&error)),
    };
    Reply { outcome: Some(outcome) }
}

/// A reply as a result.
pub(crate) fn result(reply: Reply) -> Result<Bytes> {
    match reply.outcome {
        Some(Outcome::Body(body)) => Ok(body),
        Some(Outcome::Error(bytes)) => {
            Err(codec::decode("another member's answer", &bytes).unwrap_or_else(|error| error))
        }
        None => Err(Error::new(Kind::Corrupt, "a reply has neither body nor error")),
    }
}

/// Converts a failed call's status to an error: `Unavailable` only if nothing can have been sent.
pub(crate) fn broken(to: impl std::fmt::Display, status: &Status) -> Error {
    let mut source = std::error::Error::source(status);
    let mut never_connected = false;
    while let Some(error) = source {
        never_connected |= error.is::<tonic::ConnectError>();
        source = error.source();
    }
    match status.code() {
        _ if never_connected => Error::new(Kind::Unavailable, format!("node {to} is unreachable")),
        Code::DeadlineExceeded | Code::Cancelled => {
            Error::new(Kind::DeadlineExceeded, format!("node {to} did not answer in time"))
        }
        Code::ResourceExhausted | Code::OutOfRange => {
            Error::new(Kind::Invalid, format!("a message to node {to} is too large: {}", status.message()))
        }
        _ => Error::new(Kind::Unknown, format!("the connection to node {to} broke: {}", status.message())),
    }
}
