//! Lists the state that backups and exports do not include, so that the operator knows before it is missed.

use crate::error::Result;
use docent_client::{ClusterClient, GrpcClient};
use docent_proto::v1;
use docent_types::schema::spec::SchemaSpec;

/// Returns one sentence for each omission of a backup that has the model versions `included_versions`.
pub async fn describe_backup(
    cluster: &ClusterClient,
    schema: &SchemaSpec,
    included_versions: &[u64],
) -> Result<Vec<String>> {
    let mut omissions = Vec::new();
    for model in cluster.call_idempotent(GrpcClient::list_models, v1::ListModelsRequest {}).await?.models {
        if model.state == "staged" && !included_versions.contains(&model.version) {
            omissions.push(format!("model version {} was staged and is not included", model.version));
        }
    }
    omissions.extend(describe_common(cluster, schema).await?);
    Ok(omissions)
}

/// Returns one sentence for each omission of an export, including what to do about it.
pub async fn describe_export(cluster: &ClusterClient, schema: &SchemaSpec) -> Result<Vec<String>> {
    let mut omissions = Vec::new();
    for model in cluster.call_idempotent(GrpcClient::list_models, v1::ListModelsRequest {}).await?.models {
        let version = model.version;
        if model.state == "live" {
            omissions.push(format!(
                "model version {version} was live and is not included; run `docent train --wait` on the new cluster"
            ));
        } else if model.state == "staged" {
            omissions.push(format!("model version {version} was staged and is not included"));
        }
    }
    let experiments = cluster.call_idempotent(GrpcClient::list_experiments, v1::ListExperimentsRequest {}).await?;
    for v1::Experiment { name, .. } in experiments.experiments {
        omissions.push(format!(
            "experiment {name} is not included; `docent experiments show {name}` on the old cluster prints its results"
        ));
    }
    omissions.extend(describe_common(cluster, schema).await?);
    Ok(omissions)
}

/// Describes what neither a backup nor an export includes.
async fn describe_common(cluster: &ClusterClient, schema: &SchemaSpec) -> Result<Vec<String>> {
    let mut omissions = Vec::new();
    for study in cluster.call_idempotent(GrpcClient::list_studies, v1::ListStudiesRequest {}).await?.studies {
        omissions.push(format!(
            "study {} is not included; `docent tune show` on the old cluster prints its trials",
            study.name
        ));
    }
    if schema.recommendations.is_some() {
        omissions.push("stored recommendations are not included; fatigue starts from zero".to_owned());
    } else {
        omissions.push("served lists are not included; click rates start from impression events alone".to_owned());
    }
    Ok(omissions)
}
