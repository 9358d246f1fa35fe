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

/// The console offers this many other nodes when its own fails.
const MAX_OTHER_NODES: usize = 3;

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
    let local_node_id = app.gateway.router().local_node_id;
    let other_nodes = metadata.nodes.values().filter(|node| node.is_alive && node.id != local_node_id);
    Ok(axum::Json(Caller {
        are_keys_required,
        key: principal.key().map(|key| CallerKey { id: key.id.to_string(), name: key.name.clone() }),
        person,
        collection: principal.own_collection().map(|_| app.gateway.collection_name().to_string()),
        roles: principal.roles.names(),
        operations: allowed_operations.map(|operation| operation.name().to_owned()).collect(),
        image_origins: app.gateway.settings().console_image_origins.clone(),
        other_nodes: other_nodes.take(MAX_OTHER_NODES).map(|node| node.query_addr.clone()).collect(),
    }))
}
