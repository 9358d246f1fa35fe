//! The client's own errors, and how to distinguish a node's error response from a transport failure.

use docent_proto::convert;
use docent_types::{Error, ErrorKind};
use tonic::{Code, Status};

/// The value of [`Error::field`] that marks an error as made by [`unreachable_error`] rather than by a node.
const UNREACHABLE_MARKER_FIELD: &str = "node";
/// The value of [`Error::field`] for a mismatch in TLS. A node uses it too, when it rejects a plaintext request.
const TLS_FIELD: &str = "tls";

/// The reason why a list of node addresses was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AddressError {
    /// The list is empty.
    #[error("no node was specified")]
    NoNodes,
    /// The address has none of the forms that [`NodeAddress`](crate::NodeAddress) lists.
    #[error("{0:?} is not the address of a node")]
    Malformed(String),
}

/// Returns true if a call failed because no node responded, as opposed to a node responding with an error.
pub fn is_cluster_unreachable(error: &Error) -> bool {
    error.kind == ErrorKind::Unavailable && error.field.as_deref() == Some(UNREACHABLE_MARKER_FIELD)
}

/// Returns true if a call failed because the client and the nodes disagree about TLS, or the client does not accept
/// their certificates. Nothing was executed, and a retry will fail in the same way.
pub fn is_tls_misconfigured(error: &Error) -> bool {
    error.kind == ErrorKind::Invalid && error.field.as_deref() == Some(TLS_FIELD)
}

/// Builds the error for a call whose TLS handshake failed on every node. Each entry of `failures` names one.
pub(crate) fn tls_error(failures: &[String]) -> Error {
    Error::invalid(TLS_FIELD, format!("no node of the cluster is reachable over TLS: {}", failures.join(", ")))
}

/// Builds the error for a call that reached no node. Each entry of `failures` names a node and its failure.
pub(crate) fn unreachable_error(failures: &[String]) -> Error {
    let message = format!("no node of the cluster is reachable: {}", failures.join(", "));
    Error { field: Some(UNREACHABLE_MARKER_FIELD.to_owned()), ..Error::new(ErrorKind::Unavailable, message) }
}

/// Returns the error with which a node responded, or `None` if `status` describes a transport failure.
pub fn server_error(status: &Status) -> Option<Error> {
    // The gRPC library rejects some requests before Docent sees them. Such a status also comes from a live node, and
    // every other node would reject the request too.
    let is_rejected_by_grpc = matches!(
        status.code(),
        Code::Unimplemented | Code::InvalidArgument | Code::OutOfRange | Code::ResourceExhausted
    );
    let is_from_node = is_rejected_by_grpc || status.metadata().contains_key(convert::error::KIND_KEY);
    is_from_node.then(|| convert::error::from_status(status))
}

/// Returns the innermost error of a chain: "Connection refused" is more useful than "transport error".
pub(crate) fn root_cause<'a>(error: &'a (dyn std::error::Error + 'static)) -> &'a (dyn std::error::Error + 'static) {
    let mut innermost = error;
    while let Some(source) = innermost.source() {
        innermost = source;
    }
    innermost
}

/// Returns true if repeating an idempotent request later may succeed, as after an election or a timeout.
pub fn is_transient(error: &Error) -> bool {
    error.kind.is_retryable() || matches!(error.kind, ErrorKind::Unknown | ErrorKind::DeadlineExceeded)
}

/// Returns true if a node has refused the caller's key, or disagrees with it about TLS. Waiting does not change that.
pub fn is_refusal(error: &Error) -> bool {
    matches!(error.kind, ErrorKind::Unauthenticated | ErrorKind::PermissionDenied) || is_tls_misconfigured(error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_response_is_distinguished_from_a_broken_connection() {
        let mut status = Status::unavailable("users/3 has no leader");
        assert_eq!(server_error(&status), None);

        status.metadata_mut().insert("docent-error-kind", "unavailable".parse().unwrap());
        status.metadata_mut().insert("docent-retry-after-ms", "250".parse().unwrap());
        let error = server_error(&status).unwrap();
        assert_eq!((error.kind, error.retry_after_ms), (ErrorKind::Unavailable, Some(250)));
        assert!(!is_cluster_unreachable(&error));
    }
}
