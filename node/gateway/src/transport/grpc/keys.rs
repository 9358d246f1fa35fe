//! The gRPC methods for API keys.

use super::{GrpcResult, to_grpc_response};
use crate::gateway::Gateway;
use docent_api::keys::ApiKey;
use docent_proto::convert::absent_if_empty;
use docent_proto::convert::error::to_status;
use docent_proto::v1;
use docent_types::api_key::{ApiKeySpec, RoleSet};

pub(super) async fn create(gateway: &Gateway, request: v1::CreateKeyRequest) -> GrpcResult<v1::CreateKeyResponse> {
    let spec = ApiKeySpec {
        name: absent_if_empty(request.name),
        roles: RoleSet::parse(&request.roles).map_err(to_status)?,
        expires_in_ms: request.expires_in_ms,
        rate_limit: request.rate_limit,
    };
    to_grpc_response(gateway.create_key(spec).await, |created| v1::CreateKeyResponse {
        key: Some(encode_key(created.key)),
        secret: created.secret,
    })
}

pub(super) async fn list(gateway: &Gateway) -> GrpcResult<v1::ListKeysResponse> {
    to_grpc_response(gateway.list_keys().await, |list| v1::ListKeysResponse {
        keys: list.keys.into_iter().map(encode_key).collect(),
    })
}

pub(super) async fn revoke(gateway: &Gateway, request: v1::RevokeKeyRequest) -> GrpcResult<v1::RevokeKeyResponse> {
    let id = request.key_id.parse().map_err(to_status)?;
    to_grpc_response(gateway.revoke_key(id).await, |revoked| v1::RevokeKeyResponse {
        unreachable_nodes: revoked.unreachable_nodes,
    })
}

fn encode_key(key: ApiKey) -> v1::ApiKey {
    let ApiKey { id, name, roles, state, created_ms, expires_ms, revoked_ms, last_used_ms, rate_limit } = key;
    v1::ApiKey { id, name, roles, state, created_ms, expires_ms, revoked_ms, last_used_ms, rate_limit }
}
