//! The gRPC methods for collections.

use super::to_grpc_response;
use crate::groups::HandlerGroups;
use docent_api::collections::{Collection, CollectionLimitsChange, CollectionUsage, CreateCollectionRequest};
use docent_gateway::Gateway;
use docent_proto::convert::error::to_status;
use docent_proto::server::GrpcResult;
use docent_proto::v1;
use docent_types::collection::CollectionLimits;

pub(super) async fn create(gateway: &Gateway, request: v1::CreateCollectionRequest) -> GrpcResult<v1::Collection> {
    let v1::CreateCollectionRequest { name, limits, user_shards, item_shards, pseudonym_scope } = request;
    let limits = CollectionLimits::from(limits.unwrap_or_default()).into();
    let request = CreateCollectionRequest { name, limits, user_shards, item_shards, pseudonym_scope };
    to_grpc_response(gateway.collections().create_collection(request).await, encode_collection)
}

pub(super) async fn list(gateway: &Gateway) -> GrpcResult<v1::ListCollectionsResponse> {
    to_grpc_response(gateway.collections().list_collections().await, |collections| v1::ListCollectionsResponse {
        collections: collections.into_iter().map(encode_collection).collect(),
    })
}

pub(super) async fn get(gateway: &Gateway, request: v1::GetCollectionRequest) -> GrpcResult<v1::Collection> {
    if request.name.is_empty() {
        gateway.principal().check_collection_is_unambiguous().map_err(to_status)?;
    }
    let name = if request.name.is_empty() { gateway.collection_name().as_str() } else { &request.name };
    to_grpc_response(gateway.collections().get_collection(name, !request.without_usage).await, encode_collection)
}

pub(super) async fn set_limits(
    gateway: &Gateway,
    request: v1::SetCollectionLimitsRequest,
) -> GrpcResult<v1::Collection> {
    let change = CollectionLimitsChange::replacing_all(request.limits.unwrap_or_default().into());
    to_grpc_response(gateway.collections().set_limits(&request.name, change).await, encode_collection)
}

pub(super) async fn drop(gateway: &Gateway, request: v1::DropCollectionRequest) -> GrpcResult<v1::Collection> {
    let result = gateway.collections().drop_collection(&request.name, &request.confirm, request.keep_ms).await;
    to_grpc_response(result, encode_collection)
}

pub(super) async fn undrop(gateway: &Gateway, request: v1::UndropCollectionRequest) -> GrpcResult<v1::Collection> {
    to_grpc_response(gateway.collections().undrop_collection(&request.name).await, encode_collection)
}

fn encode_collection(collection: Collection) -> v1::Collection {
    v1::Collection {
        name: collection.name,
        id: collection.id,
        state: collection.state,
        created_ms: collection.created_ms,
        delete_at_ms: collection.delete_at_ms,
        pseudonym_scope: collection.pseudonym_scope,
        limits: Some(CollectionLimits::from(collection.limits).into()),
        user_shards: collection.user_shards,
        item_shards: collection.item_shards,
        live_version: collection.live_version,
        usage: collection.usage.map(encode_usage),
    }
}

fn encode_usage(usage: CollectionUsage) -> v1::CollectionUsage {
    let CollectionUsage { users, items, events, stored_bytes, model_bytes, missing_shards } = usage;
    v1::CollectionUsage { users, items, events, stored_bytes, model_bytes, missing_shards }
}
