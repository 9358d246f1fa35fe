//! The errors for a browser, which calls with a publishable key or a user token.

use docent_types::{Error, ErrorKind, Result};

/// Refuses a field that only a secret key may set.
pub fn refuse_server_field(field: &str, is_set: bool) -> Result<()> {
    if is_set {
        return Err(permission_denied(field, format!("a browser may not set {field}; leave it out")));
    }
    Ok(())
}

/// Checks a count or a length against its limit for browsers.
pub fn check_browser_limit(field: &str, size: usize, max: usize) -> Result<()> {
    if size > max {
        return Err(Error::invalid(field, format!("the size of {field} is {size}; a browser may send at most {max}")));
    }
    Ok(())
}

pub fn permission_denied(field: &str, message: impl Into<String>) -> Error {
    Error::new(ErrorKind::PermissionDenied, message).with_field_prefix(field)
}

/// Replaces the message of an error that is not about the browser's own request. It may name members and their
/// addresses, or quote a scenario's filter that no longer compiles.
pub fn redact_error(error: Error) -> Error {
    let field = error.field.as_deref().unwrap_or_default();
    let is_about_scenario = ["filter", "boost", "pins", "reserve", "caps"].iter().any(|rule| field.starts_with(rule));
    let message = match error.kind {
        ErrorKind::Invalid if is_about_scenario => "the scenario is invalid; request it with a secret key to see why",
        ErrorKind::Conflict if field == "event_types" => return error,
        ErrorKind::Invalid | ErrorKind::NotFound | ErrorKind::Unauthenticated | ErrorKind::PermissionDenied => {
            return error;
        }
        _ => "the request could not be completed; send it again",
    };
    Error { retry_after_ms: error.retry_after_ms, ..Error::new(error.kind, message) }
}
