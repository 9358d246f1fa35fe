//! The gRPC methods for the audience of an item.

use super::convert::parse_item_id;
use super::to_grpc_response;
use crate::groups::HandlerGroups;
use docent_api::audience::{AudienceMember, AudienceParams, AudienceResponse};
use docent_gateway::Gateway;
use docent_proto::convert::absent_if_empty;
use docent_proto::server::GrpcResult;
use docent_proto::v1;

pub(super) async fn get(gateway: &Gateway, request: v1::GetAudienceRequest) -> GrpcResult<v1::AudienceResponse> {
    let params = AudienceParams {
        n: (request.n != 0).then_some(request.n),
        scan_ms: (request.scan_ms != 0).then_some(request.scan_ms),
        cursor: absent_if_empty(request.cursor),
        pseudonymous: request.pseudonymous,
    };
    to_grpc_response(gateway.recommendations().audience(parse_item_id(request.item_id)?, params).await, encode_audience)
}

pub(super) async fn check(
    gateway: &Gateway,
    request: v1::CheckAudienceRequest,
) -> GrpcResult<v1::CheckAudienceResponse> {
    let result = gateway.recommendations().check_audience(parse_item_id(request.item_id)?, request.user_ids).await;
    to_grpc_response(result, |user_ids| v1::CheckAudienceResponse { user_ids })
}

fn encode_audience(audience: AudienceResponse) -> v1::AudienceResponse {
    let users =
        audience.users.into_iter().map(|AudienceMember { user_id, score }| v1::AudienceMember { user_id, score });
    v1::AudienceResponse {
        users: users.collect(),
        version: audience.version,
        progress: audience.progress,
        scanned_users: audience.scanned_users,
        scored_users: audience.scored_users,
        next_cursor: audience.next_cursor.unwrap_or_default(),
        warnings: audience.warnings,
    }
}
