//! Translates the errors of the `object_store` crate into messages that say what to do.
//!
//! The library's own messages quote the whole response. When a signature is wrong, that includes the signed request
//! with its session token, so only the response's error code and its sentence are passed on.

use object_store::client::HttpError;
use std::error::Error;
use std::io::{self, ErrorKind};

/// The library keeps a response's status in a private type, and shows it only after this text.
const STATUS_PREFIX: &str = "Server returned non-2xx status code: ";
/// The text that precedes an error which a server sends with status 200.
const BODY_PREFIX: &str = "Server returned error response: ";
const MAX_QUOTED_CHARS: usize = 200;

/// The parts of an error response that are safe to show.
struct ErrorResponse<'a> {
    status: u16,
    /// S3's name for the error, such as `NoSuchBucket`. It is empty if the response has no body.
    code: &'a str,
    message: &'a str,
}

impl<'a> ErrorResponse<'a> {
    fn find_in(text: &'a str) -> Option<ErrorResponse<'a>> {
        let (status, body) = match text.split_once(STATUS_PREFIX) {
            Some((_, response)) => (response.get(..3)?.parse().ok()?, response),
            None => (500, text.split_once(BODY_PREFIX)?.1),
        };
        Some(ErrorResponse { status, code: xml_element(body, "Code"), message: xml_element(body, "Message") })
    }

    fn describe(&self) -> String {
        let quote = |text: &str| text.chars().filter(|c| !c.is_control()).take(MAX_QUOTED_CHARS).collect::<String>();
        if self.code.is_empty() {
            return format!("status {}", self.status);
        }
        format!("{}: {}", quote(self.code), quote(self.message))
    }

    fn to_io_error(&self) -> io::Error {
        let (kind, summary, advice) = match (self.code, self.status) {
            ("NoSuchBucket", _) => {
                (ErrorKind::InvalidInput, "the bucket does not exist", "create it, or check AWS_ENDPOINT_URL")
            }
            ("InvalidAccessKeyId", _) => {
                (ErrorKind::InvalidInput, "the access key is unknown", "check AWS_ACCESS_KEY_ID and AWS_ENDPOINT_URL")
            }
            ("SignatureDoesNotMatch", _) => {
                (ErrorKind::InvalidInput, "the secret key is wrong", "check AWS_SECRET_ACCESS_KEY")
            }
            ("ExpiredToken" | "InvalidToken" | "InvalidTokenId", _) => {
                (ErrorKind::InvalidInput, "the session token is not valid", "renew or unset AWS_SESSION_TOKEN")
            }
            ("AuthorizationHeaderMalformed" | "InvalidRegion" | "IllegalLocationConstraintException", _) => {
                (ErrorKind::InvalidInput, "the bucket is in another region", "set AWS_REGION")
            }
            ("RequestTimeTooSkewed", _) => (ErrorKind::InvalidInput, "the clocks differ", "set this machine's clock"),
            ("InvalidObjectState", _) => (ErrorKind::Other, "the object is archived", "restore it in the bucket first"),
            (_, 401 | 403) => {
                (ErrorKind::PermissionDenied, "access is denied", "check the credentials and the bucket's policy")
            }
            (_, 404) => (ErrorKind::NotFound, "there is no such object", "check its name"),
            (_, 501) => (ErrorKind::Unsupported, "the server lacks a feature of S3", "see docs/object-storage.md"),
            (_, 408 | 429 | 500..) => (ErrorKind::NotConnected, "the server keeps failing", "try again later"),
            _ => (ErrorKind::Other, "the server refused the request", "check that AWS_ENDPOINT_URL is an S3 API"),
        };
        io::Error::new(kind, format!("{summary} ({}); {advice}", self.describe()))
    }
}

fn xml_element<'a>(xml: &'a str, name: &str) -> &'a str {
    let after_start_tag = xml.split_once(&format!("<{name}>")).map_or("", |(_, rest)| rest);
    after_start_tag.split('<').next().unwrap_or_default()
}

fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |&error| error.source())
}

/// Returns true if the error is a response of the server, and false if none was received.
pub(crate) fn is_error_response(error: &object_store::Error) -> bool {
    ErrorResponse::find_in(&error.to_string()).is_some()
}

/// Returns true if the server or the network has failed in a way that may pass.
pub(crate) fn is_transient(error: &object_store::Error) -> bool {
    match ErrorResponse::find_in(&error.to_string()) {
        Some(response) => response.to_io_error().kind() == ErrorKind::NotConnected,
        None => causes(error).any(|cause| cause.is::<HttpError>()),
    }
}

/// Returns true if the server may have refused a request because it does not take checksums, and false if it has found
/// one to be wrong. S3 has no error code for the former, so servers word it in their own ways.
pub(crate) fn is_checksum_refusal(error: &object_store::Error) -> bool {
    let text = error.to_string();
    let Some(response) = ErrorResponse::find_in(&text) else { return false };
    let is_mismatch = response.code == "BadDigest" || response.code.ends_with("Mismatch");
    response.status == 501 || (response.status == 400 && !is_mismatch && text.to_lowercase().contains("checksum"))
}

/// Describes the innermost cause of an error, without quoting a response.
pub(crate) fn root_cause(error: &object_store::Error) -> String {
    match ErrorResponse::find_in(&error.to_string()) {
        Some(response) => response.describe(),
        None => causes(error).last().map(ToString::to_string).unwrap_or_default(),
    }
}

pub(crate) fn translate_error(error: object_store::Error) -> io::Error {
    if matches!(error, object_store::Error::AlreadyExists { .. }) {
        return io::Error::new(ErrorKind::AlreadyExists, "it already exists");
    }
    let text = error.to_string();
    if let Some(response) = ErrorResponse::find_in(&text) {
        return response.to_io_error();
    }
    if text.contains("redirect without LOCATION") {
        return io::Error::new(ErrorKind::InvalidInput, "the bucket is in another region; set AWS_REGION");
    }
    let cause = root_cause(&error);
    if cause.contains("certificate") {
        let message = format!("{cause}; set AWS_CA_BUNDLE to a file with the CA of the server's certificate");
        return io::Error::new(ErrorKind::InvalidInput, message);
    }
    if causes(&error).any(|cause| cause.is::<HttpError>()) {
        return io::Error::new(ErrorKind::NotConnected, format!("the server is unreachable: {cause}"));
    }
    io::Error::other(cause)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_checksum_is_not_taken_for_a_server_without_checksums() {
        for (status, code, message, expected) in [
            (400, "InvalidArgument", "Unsupported header 'x-amz-checksum-sha256'", true),
            (501, "NotImplemented", "A header is not implemented", true),
            (400, "BadDigest", "The sha256 you specified did not match the calculated checksum", false),
            (400, "XAmzContentChecksumMismatch", "The checksum does not match", false),
            (400, "EntityTooLarge", "The upload is too large", false),
        ] {
            let response = format!("{STATUS_PREFIX}{status}: <Code>{code}</Code><Message>{message}</Message>");
            let error = object_store::Error::Generic { store: "S3", source: response.into() };
            assert_eq!((is_checksum_refusal(&error), is_transient(&error)), (expected, false), "{code}");
        }
    }

    #[test]
    fn the_signed_request_in_a_response_is_not_quoted() {
        let response = format!(
            "{STATUS_PREFIX}403 Forbidden: <Error><Code>SignatureDoesNotMatch</Code><Message>No match.</Message>\
             <CanonicalRequest>x-amz-security-token:hunter2</CanonicalRequest></Error>"
        );
        let error = translate_error(object_store::Error::Generic { store: "S3", source: response.into() });
        let expected = "the secret key is wrong (SignatureDoesNotMatch: No match.); check AWS_SECRET_ACCESS_KEY";
        assert_eq!(error.to_string(), expected);
    }
}
