//! Lists and activates the cluster's model versions, for the commands that share these calls.

use docent_client::{ClusterClient, GrpcClient};
use docent_proto::v1;
use docent_types::Result;

/// Fetches all model versions.
pub(crate) async fn fetch_all(cluster: &ClusterClient) -> Result<Vec<v1::Model>> {
    Ok(cluster.call_idempotent(GrpcClient::list_models, v1::ListModelsRequest {}).await?.models)
}

/// Makes a version live. With `force`, it does so even if the version was held back for its quality.
pub(crate) async fn activate(cluster: &ClusterClient, version: u64, force: bool) -> Result<v1::ActivateModelResponse> {
    let request = v1::ActivateModelRequest { version, force };
    cluster.call_idempotent(GrpcClient::activate_model, request).await
}
