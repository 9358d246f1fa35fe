//! Reads a user's earlier purchases, to which a list of items to buy again is limited.

use crate::backend::PipelineBackend;
use crate::context::QueryContext;
use crate::report::QueryReport;
use crate::stages::load_user::UserContext;
use docent_proto::internal::shard::{
    PurchasesRequest, PurchasesResponse, ShardRequest, ShardResponse, unexpected_shard_response,
};
use docent_types::Result;

/// Returns the user's purchases. There are none if the user's shard does not respond, which the coverage reports.
pub(super) async fn read_purchases(
    context: &QueryContext<'_, impl PipelineBackend>,
    user: &UserContext,
    event_types: Option<&[String]>,
    report: &mut QueryReport,
) -> Result<PurchasesResponse> {
    let Some(resolved) = &user.resolved else { return Ok(PurchasesResponse::default()) };

    let request = ShardRequest::ListPurchases(PurchasesRequest {
        shard: resolved.shard,
        user_id: resolved.id.clone(),
        event_types: event_types.map(<[String]>::to_vec),
        version: user.model_version,
    });
    match context.backend.read_from_leader(resolved.shard, &request, context.partial_deadline(50)).await {
        Ok(ShardResponse::Purchases(purchases)) => Ok(purchases),
        Ok(_) => Err(unexpected_shard_response(resolved.shard)),
        Err(error) => {
            tracing::debug!(shard = %resolved.shard, %error, "could not read a user's purchases");
            report.coverage.record_missing_user_state(resolved.shard);
            Ok(PurchasesResponse::default())
        }
    }
}
