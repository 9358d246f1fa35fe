//! Handlers for API keys.

use super::body::{EmptyBody, StrictJson};
use super::{HttpState, JsonResult, PathSegment, decode_segment};
use crate::access::AreKeysRequired;
use crate::groups::HandlerGroups;
use axum::Extension;
use axum::extract::State;
use docent_api::keys::{
    Caller, CallerKey, CallerPerson, CreateKeyRequest, CreateKeyResponse, ListKeysResponse, RevokeKeyResponse,
};
use docent_api::operations::Operation;
use docent_gateway::identity::person::active_collections;

pub(super) async fn create(
    State(app): State<HttpState>,
    StrictJson(body): StrictJson<CreateKeyRequest>,
) -> JsonResult<CreateKeyResponse> {
    Ok(axum::Json(app.gateway.keys().create_key(body.into_spec()?).await?))
}

pub(super) async fn list(State(app): State<HttpState>) -> JsonResult<ListKeysResponse> {
    Ok(axum::Json(app.gateway.keys().list_keys().await?))
}

pub(super) async fn revoke(
    State(app): State<HttpState>,
    id: PathSegment,
    _: EmptyBody,
) -> JsonResult<RevokeKeyResponse> {
    Ok(axum::Json(app.gateway.keys().revoke_key(decode_segment(id)?.parse()?).await?))
}

pub(super) async fn caller(
    State(app): State<HttpState>,
    Extension(AreKeysRequired(are_keys_required)): Extension<AreKeysRequired>,
) -> JsonResult<Caller> {
    let principal = app.gateway.principal();
    principal.authorize(Operation::GetCaller)?;
    let allowed_operations = Operation::ALL.iter().filter(|operation| principal.check_roles(**operation).is_ok());
    let metadata = app.gateway.newest_metadata();
    let person = principal.person().map(|person| CallerPerson {
        subject: person.subject.clone(),
        name: person.name.clone(),
        collections: active_collections(person, &metadata.collections).iter().map(ToString::to_string).collect(),
    });
    Ok(axum::Json(Caller {
        are_keys_required,
        key: principal.key().map(|key| CallerKey { id: key.id.to_string(), name: key.name.clone() }),
        person,
        collection: principal.own_collection().map(|_| app.gateway.collection_name().to_string()),
        roles: principal.roles.names(),
        operations: allowed_operations.map(|operation| operation.name().to_owned()).collect(),
        image_origins: app.gateway.settings().console_image_origins.clone(),
    }))
}
