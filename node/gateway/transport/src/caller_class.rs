//! Decides from a request's head whose memory and queues it uses. Whether it is served is decided in `super::access`.

use crate::collector::{basic_user_name, has_credential_form};
use axum::http::{HeaderMap, HeaderValue, header};
use docent_gateway::Gateway;
use docent_gateway::gateway::pool::CallerClass;
use docent_security::api_key::presented_kind;
use docent_types::api_key::ApiKeyKind;

/// Returns the class of a request's caller. A secret key is verified, because anybody can send what looks like one.
pub(crate) fn classify_caller(gateway: &Gateway, are_keys_required: bool, headers: &HeaderMap) -> CallerClass {
    // The collector treats a write key of another service as no key, even if a dot makes it resemble a token.
    let write_key = basic_user_name(headers).filter(|key| has_credential_form(key));
    let basic_as_bearer = write_key.map(|key| format!("Bearer {}", key.trim()));
    let authorization = match &basic_as_bearer {
        Some(bearer) => Some(bearer.as_bytes()),
        None => headers.get(header::AUTHORIZATION).map(HeaderValue::as_bytes),
    };
    let is_backend = match authorization.and_then(presented_kind) {
        Some(ApiKeyKind::Secret) => gateway.authenticator().authenticate(gateway.tenant(), authorization).is_ok(),
        Some(ApiKeyKind::Publishable | ApiKeyKind::Signing) => false,
        None => !are_keys_required,
    };
    if is_backend { CallerClass::Backend } else { CallerClass::Public }
}
