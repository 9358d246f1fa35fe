//! Adapts the collector's routes to Segment's and RudderStack's SDKs, so that the other layers of the port treat their
//! requests like any other.
//!
//! - The key arrives as the user name of Basic authentication, or in the body. It is moved to `Authorization: Bearer`.
//! - JSON arrives under any `Content-Type`, so that header is removed. A page's request is still judged by its origin.
//! - Whatever may succeed later is refused with 429, because not every SDK obeys `Retry-After` on 503.
//! - An error has `code` and `message` at its top.

use crate::http::body::read_plain_body;
use crate::http::error::HttpError;
use axum::body::Body;
use axum::extract::{MatchedPath, Request, State};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use docent_api::collector::CollectorErrorResponse;
use docent_api::errors::ErrorResponse;
use docent_api::operations::{Operation, Route};
use docent_gateway::admission::decoded_size::MAX_INLINE_DECODE_BYTES;
use docent_handlers::collector::body::find_write_key;
use docent_runtime::threads::block_in_place_if;
use docent_security::api_key::{API_KEY_PREFIX, PUBLISHABLE_KEY_PREFIX, bearer_token};
use docent_security::user_token::SIGNING_KEY_PREFIX;
use docent_types::Error;
use docent_types::limits::MAX_REQUEST_BYTES;
use std::sync::Arc;

/// The wait that a refused SDK is asked for. RudderStack's SDK for Node.js gives up after four attempts, which must
/// span an election.
const RETRY_AFTER_SECONDS: u32 = 5;
/// The largest body that is read before its caller is known. The SDKs that send their key in the body send 500 kB.
const MAX_UNAUTHENTICATED_BODY_BYTES: usize = 1 << 20;
/// More than the body of any error.
const MAX_ERROR_BYTES: usize = 1 << 20;

/// What the collector needs to know about its port.
#[derive(Debug)]
pub(crate) struct CollectorPort {
    are_keys_required: bool,
    pub(crate) uses_tls: bool,
    /// The paths that accept messages.
    message_paths: Vec<&'static str>,
    /// The path template of the browser SDK's settings.
    settings_path: &'static str,
}

impl CollectorPort {
    pub(crate) fn new(are_keys_required: bool, uses_tls: bool) -> CollectorPort {
        let message_paths = Operation::Collect.routes().iter().map(|route| route.spec().path).collect();
        let settings_path = Route::GetBrowserSdkSettings.spec().path;
        CollectorPort { are_keys_required, uses_tls, message_paths, settings_path }
    }

    /// Moves the write key to `Authorization: Bearer`. One that is not a credential of Docent counts as no key, so a
    /// port that needs none accepts it.
    async fn move_write_key(&self, request: &mut Request) -> Result<(), HttpError> {
        let authorization = request.headers().get(header::AUTHORIZATION);
        if authorization.is_some_and(|value| bearer_token(value.as_bytes()).is_some()) {
            return Ok(());
        }
        let write_key = match basic_user_name(request.headers()) {
            Some(write_key) => Some(write_key),
            None => self.read_write_key_from_body(request).await?,
        };

        request.headers_mut().remove(header::AUTHORIZATION);
        if let Some(write_key) = write_key.filter(|write_key| has_credential_form(write_key)) {
            let value = HeaderValue::try_from(format!("Bearer {}", write_key.trim()));
            let value = value.map_err(|_| Error::invalid("writeKey", "the write key has control characters"))?;
            request.headers_mut().insert(header::AUTHORIZATION, value);
        }
        Ok(())
    }

    /// Reads the body, and puts it back decompressed.
    async fn read_write_key_from_body(&self, request: &mut Request) -> Result<Option<String>, HttpError> {
        let max_bytes = if self.are_keys_required { MAX_UNAUTHENTICATED_BODY_BYTES } else { MAX_REQUEST_BYTES };
        let body = match read_plain_body(request, max_bytes).await {
            Ok(body) => body,
            Err(error) if self.are_keys_required && error.status() == StatusCode::PAYLOAD_TOO_LARGE => {
                let message = format!(
                    "the body has more than {max_bytes} bytes; send the key by Basic authentication, or smaller batches"
                );
                return Err(HttpError::with_status(Error::invalid("body", message), error.status()));
            }
            Err(error) => return Err(error),
        };
        let write_key = block_in_place_if(body.len() > MAX_INLINE_DECODE_BYTES, || find_write_key(&body));
        request.headers_mut().remove(header::CONTENT_ENCODING);
        *request.body_mut() = Body::from(body);
        Ok(write_key)
    }
}

/// Middleware that adapts the collector's requests and errors. It passes the port on to the handler of the settings.
pub(crate) async fn adapt_to_sdks(
    State(port): State<Arc<CollectorPort>>,
    mut request: Request,
    next: Next,
) -> Response {
    if request.method() == Method::POST && port.message_paths.contains(&request.uri().path()) {
        // The future is boxed, so that it does not enlarge that of every other request.
        return Box::pin(serve_messages(port, request, next)).await;
    }
    if request.extensions().get::<MatchedPath>().is_some_and(|path| path.as_str() == port.settings_path) {
        request.extensions_mut().insert(port);
    }
    next.run(request).await
}

async fn serve_messages(port: Arc<CollectorPort>, mut request: Request, next: Next) -> Response {
    request.headers_mut().remove(header::CONTENT_TYPE);
    let moved = port.move_write_key(&mut request).await;
    let has_key = request.headers().contains_key(header::AUTHORIZATION);
    let response = match moved {
        Ok(()) => next.run(request).await,
        Err(error) => error.into_response(),
    };
    if response.status().is_success() { response } else { adapt_error(response, has_key).await }
}

async fn adapt_error(response: Response, has_key: bool) -> Response {
    let (mut head, body) = response.into_parts();
    head.headers.remove(header::CONTENT_LENGTH);
    let body = axum::body::to_bytes(body, MAX_ERROR_BYTES).await.unwrap_or_default();
    let Ok(ErrorResponse { mut error }) = serde_json::from_slice(&body) else {
        return Response::from_parts(head, Body::from(body));
    };

    let temporary = [StatusCode::TOO_MANY_REQUESTS, StatusCode::SERVICE_UNAVAILABLE, StatusCode::GATEWAY_TIMEOUT];
    if temporary.contains(&head.status) {
        head.status = StatusCode::TOO_MANY_REQUESTS;
        head.headers.insert(header::RETRY_AFTER, RETRY_AFTER_SECONDS.into());
        error.retry_after_ms = Some(RETRY_AFTER_SECONDS * 1_000);
    }
    if head.status == StatusCode::UNAUTHORIZED && !has_key {
        error.message =
            "the write key is missing or is not a key of Docent; use one from `docent keys create`".to_owned();
    }
    (head, axum::Json(CollectorErrorResponse::from(error))).into_response()
}

/// Returns the user name of Basic authentication (RFC 7617), unless it is empty.
pub(crate) fn basic_user_name(headers: &HeaderMap) -> Option<String> {
    let (scheme, encoded) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    if !scheme.eq_ignore_ascii_case("basic") {
        return None;
    }
    let credentials = String::from_utf8(STANDARD.decode(encoded.trim()).ok()?).ok()?;
    credentials.split(':').next().filter(|user_name| !user_name.is_empty()).map(str::to_owned)
}

/// Returns true if a text starts like one of Docent's keys, or like a JSON Web Token.
pub(crate) fn has_credential_form(write_key: &str) -> bool {
    let write_key = write_key.trim();
    let is_key =
        [API_KEY_PREFIX, PUBLISHABLE_KEY_PREFIX, SIGNING_KEY_PREFIX].iter().any(|prefix| write_key.starts_with(prefix));
    // A token has three parts, of which the first is a JSON object in base64.
    let is_token = write_key.starts_with("ey") && write_key.split('.').count() == 3;
    is_key || is_token
}
