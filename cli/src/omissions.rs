//! Names what a cluster has that neither a backup nor an export carries, so that nobody finds out by its absence.
//!
//! All of it refers to model versions, which are trained again from the data.

use crate::client::{self, CallRetryPolicy, ClusterClient, GrpcClient};
use crate::commands::train;
use crate::error::Result;
use docent_proto::v1;
use docent_types::schema::spec::SchemaSpec;

/// Returns one sentence for each thing that is left out, with what to do about it.
pub async fn describe(cluster: &ClusterClient, schema: &SchemaSpec) -> Result<Vec<String>> {
    let mut omissions = Vec::new();
    for model in train::fetch_models(cluster).await.map_err(client::to_cli_error)? {
        let version = model.version;
        if model.state == "live" {
            omissions.push(format!(
                "model version {version} was live and is not included; run `docent train --wait` on the new cluster"
            ));
        } else if let Some(percent) = model.split_percent {
            omissions.push(format!("the split that gave version {version} to {percent} % of the users is not included; train and split again"));
        } else if model.state == "staged" {
            omissions.push(format!("model version {version} was staged and is not included"));
        }
    }
    let call = |mut client: GrpcClient| async move { client.list_studies(v1::ListStudiesRequest {}).await };
    for study in cluster.call(CallRetryPolicy::Idempotent, call).await.map_err(client::to_cli_error)?.studies {
        omissions.push(format!(
            "study {} is not included; `docent tune show` on the old cluster prints its trials",
            study.name
        ));
    }
    if schema.recommendations.is_some() {
        omissions.push("stored recommendations are not included; fatigue and outcomes start anew".to_owned());
    }
    Ok(omissions)
}
