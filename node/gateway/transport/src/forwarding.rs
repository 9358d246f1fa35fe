//! Recognizes the requests that a proxy says it has forwarded.
//!
//! A loopback port without keys trusts its callers because they run on the same machine. That does not hold for the
//! callers of a proxy, so their requests need a key. A proxy need not add any header, which is why only a cluster for
//! development turns keys off.

use axum::http::HeaderMap;

/// Returns true if a request with these headers needs a key on a port with this setting.
pub(crate) fn needs_key(are_keys_required: bool, headers: &HeaderMap) -> bool {
    are_keys_required || headers.keys().any(|name| is_proxy_header(name.as_str()))
}

/// Returns true for `Forwarded` (RFC 7239), `Via` (RFC 9110), `CDN-Loop` (RFC 8586), and the customary headers such as
/// `X-Forwarded-For`, `X-Real-IP` and `CF-Connecting-IP`. `name` is in lower case.
fn is_proxy_header(name: &str) -> bool {
    name.contains("forwarded") || name.ends_with("-ip") || name == "via" || name == "cdn-loop"
}
