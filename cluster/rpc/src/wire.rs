//! Flow-control settings, and conversions between transport messages and Docent's results, errors and deadlines.

use bytes::Bytes;
use docent_proto::internal::ServiceId;
use docent_proto::transport::{Envelope, Reply, reply::Outcome};
use docent_runtime::Deadline;
use docent_types::{Error, ErrorKind, Result, codec};
use std::io;
use std::time::Duration;
use tonic::{Code, Status};

use crate::identity::{FORMAT_VERSION, ProcessIdentity};

/// The maximum HTTP/2 frame size. A 1 MiB chunk then takes two frames, instead of 64 at the default of 16 KiB.
pub(crate) const MAX_FRAME_BYTES: u32 = 512 << 10;
/// The HTTP/2 flow-control window for bulk streams and training. It is small, because queries queue behind data in
/// flight, but it still allows 2 Gbit/s per stream at a round trip of 1 ms.
pub(crate) const BULK_WINDOW_BYTES: u32 = 256 << 10;
/// The flow-control window for all other traffic.
pub(crate) const DEFAULT_WINDOW_BYTES: u32 = 4 << 20;

/// Wraps a request body with this process's cluster id and format version, the time left until the deadline, and
/// the `traceparent` of the call's span, which may be empty.
pub(crate) fn build_envelope(
    identity: &ProcessIdentity,
    service: ServiceId,
    body: Bytes,
    deadline: Deadline,
    traceparent: String,
) -> Envelope {
    let deadline_ms = u32::try_from(deadline.remaining().as_millis()).unwrap_or(u32::MAX);
    Envelope {
        cluster_id: identity.cluster_id_bytes(),
        service: service as u32,
        deadline_ms,
        body,
        traceparent,
        format: FORMAT_VERSION,
    }
}

/// Returns the caller's deadline on this process's clock. The time spent in transit is not subtracted.
pub(crate) fn envelope_deadline(envelope: &Envelope) -> Deadline {
    Deadline::after(Duration::from_millis(u64::from(envelope.deadline_ms)))
}

/// Encodes a handler's result as a reply.
pub(crate) fn result_to_reply(result: Result<Bytes>) -> Reply {
    let outcome = match result {
        Ok(body) => Outcome::Body(body),
        Err(error) => Outcome::Error(codec::encode(&error)),
    };
    Reply { outcome: Some(outcome) }
}

/// Decodes a reply into the handler's result.
pub(crate) fn reply_to_result(reply: Reply) -> Result<Bytes> {
    match reply.outcome {
        Some(Outcome::Body(body)) => Ok(body),
        Some(Outcome::Error(bytes)) => {
            Err(codec::decode("another member's error response", &bytes).unwrap_or_else(|error| error))
        }
        None => Err(Error::new(ErrorKind::Corrupt, "a reply has neither body nor error")),
    }
}

/// Converts the status of a failed call to an error. The kind is `Unavailable` only if the request cannot have been
/// sent.
pub(crate) fn status_to_error(to: impl std::fmt::Display, status: &Status) -> Error {
    if let Some(reason) = handshake_refusal(status) {
        return Error::new(ErrorKind::Unavailable, format!("node {to} is unreachable: {reason}"));
    }
    if is_connect_error(status) {
        return Error::new(ErrorKind::Unavailable, format!("node {to} is unreachable"));
    }
    match status.code() {
        Code::DeadlineExceeded | Code::Cancelled => {
            Error::new(ErrorKind::DeadlineExceeded, format!("node {to} did not respond in time"))
        }
        Code::ResourceExhausted | Code::OutOfRange => {
            Error::new(ErrorKind::Invalid, format!("a message to node {to} is too large: {}", status.message()))
        }
        _ => Error::new(ErrorKind::Unknown, format!("the connection to node {to} broke: {}", status.message())),
    }
}

/// Returns the reason if the call failed because one side of the TLS handshake did not accept the other.
pub(crate) fn handshake_refusal(status: &Status) -> Option<&io::Error> {
    let cause = io_cause(status)?;
    (cause.kind() == io::ErrorKind::PermissionDenied && is_connect_error(status)).then_some(cause)
}

/// Returns the I/O error that made a call fail, if there is one.
pub(crate) fn io_cause(status: &Status) -> Option<&io::Error> {
    let mut causes = std::iter::successors(std::error::Error::source(status), |error| error.source());
    causes.find_map(|error| error.downcast_ref::<io::Error>())
}

/// Returns true if the call failed because no connection could be made.
fn is_connect_error(status: &Status) -> bool {
    let mut causes = std::iter::successors(std::error::Error::source(status), |error| error.source());
    causes.any(|error| error.is::<tonic::ConnectError>())
}
