//! The gRPC methods for API keys.

use super::to_grpc_response;
use crate::groups::HandlerGroups;
use docent_api::keys::ApiKey;
use docent_gateway::Gateway;
use docent_proto::convert::absent_if_empty;
use docent_proto::convert::error::to_status;
use docent_proto::server::GrpcResult;
use docent_proto::v1;
use docent_types::api_key::{ApiKeySpec, BrowserScope, RoleSet};

pub(super) async fn create(gateway: &Gateway, request: v1::CreateKeyRequest) -> GrpcResult<v1::CreateKeyResponse> {
    let kind = absent_if_empty(request.kind).map(|name| name.parse()).transpose().map_err(to_status)?;
    let spec = ApiKeySpec {
        name: absent_if_empty(request.name),
        roles: RoleSet::parse(&request.roles).map_err(to_status)?,
        kind: kind.unwrap_or_default(),
        scope: BrowserScope {
            origins: request.origins,
            scenarios: request.scenarios,
            attributes: request.attributes,
            event_types: request.event_types,
        },
        expires_in_ms: request.expires_in_ms,
        rate_limit: request.rate_limit,
        collection: None,
    };
    to_grpc_response(gateway.keys().create_key(spec).await, |created| v1::CreateKeyResponse {
        key: Some(encode_key(created.key)),
        secret: created.secret,
    })
}

pub(super) async fn list(gateway: &Gateway) -> GrpcResult<v1::ListKeysResponse> {
    to_grpc_response(gateway.keys().list_keys().await, |list| v1::ListKeysResponse {
        keys: list.keys.into_iter().map(encode_key).collect(),
    })
}

pub(super) async fn revoke(gateway: &Gateway, request: v1::RevokeKeyRequest) -> GrpcResult<v1::RevokeKeyResponse> {
    let id = request.key_id.parse().map_err(to_status)?;
    to_grpc_response(gateway.keys().revoke_key(id).await, |revoked| v1::RevokeKeyResponse {
        unreachable_nodes: revoked.unreachable_nodes,
    })
}

fn encode_key(key: ApiKey) -> v1::ApiKey {
    v1::ApiKey {
        id: key.id,
        name: key.name,
        kind: key.kind,
        roles: key.roles,
        collection: key.collection.unwrap_or_default(),
        state: key.state,
        created_ms: key.created_ms,
        expires_ms: key.expires_ms,
        revoked_ms: key.revoked_ms,
        last_used_ms: key.last_used_ms,
        rate_limit: key.rate_limit,
        origins: key.origins,
        scenarios: key.scenarios,
        attributes: key.attributes,
        event_types: key.event_types,
    }
}
