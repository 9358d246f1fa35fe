//! Decides from a request's head whose memory and queues it uses. Whether it is served is decided in `super::access`.

use crate::collection_name::peek_collection_name;
use crate::collector::{basic_user_name, has_credential_form};
use crate::forwarding::needs_key;
use axum::http::{HeaderMap, HeaderValue, Uri, header};
use docent_gateway::Gateway;
use docent_gateway::gateway::pool::CallerClass;
use docent_gateway::identity::person::charged_collection;
use docent_security::api_key::presented_kind;
use docent_types::CollectionId;
use docent_types::api_key::ApiKeyKind;

/// Returns the class of a request's caller, and the collection whose share it uses. Keys are verified, because anybody
/// can send what looks like one. Strangers use the share of the default collection.
pub(crate) fn classify_caller(
    gateway: &Gateway,
    are_keys_required: bool,
    uri: &Uri,
    headers: &HeaderMap,
) -> (CallerClass, CollectionId) {
    // The collector treats a write key of another service as no key, even if a dot makes it resemble a token.
    let write_key = basic_user_name(headers).filter(|key| has_credential_form(key));
    let basic_as_bearer = write_key.map(|key| format!("Bearer {}", key.trim()));
    let authorization = match &basic_as_bearer {
        Some(bearer) => Some(bearer.as_bytes()),
        None => headers.get(header::AUTHORIZATION).map(HeaderValue::as_bytes),
    };
    let principal = authorization.and_then(|_| gateway.authenticator().authenticate(authorization).ok());
    let is_backend = match authorization.and_then(presented_kind) {
        Some(ApiKeyKind::Secret) => principal.is_some(),
        Some(ApiKeyKind::Publishable | ApiKeyKind::Signing) => false,
        None => !needs_key(are_keys_required, headers),
    };
    let mut collection = principal.as_ref().and_then(|principal| principal.own_collection());
    if let Some(person) = principal.as_ref().and_then(|principal| principal.person()) {
        let named = peek_collection_name(uri, headers);
        collection = charged_collection(person, &gateway.newest_metadata().collections, named.as_ref());
    } else if is_backend
        && collection.is_none()
        && let Some(name) = peek_collection_name(uri, headers)
    {
        collection = gateway.newest_metadata().collections.require_named(&name).ok().map(|named| named.id);
    }
    let class = if is_backend { CallerClass::Backend } else { CallerClass::Public };
    (class, collection.unwrap_or(CollectionId::DEFAULT))
}
