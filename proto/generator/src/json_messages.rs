//! The messages of `docent.v1` that serialize as their JSON in the HTTP API.
//!
//! The gateway builds these from the JSON types of the same names, and the CLI prints them without converting them back.
//! `cli/tests/it/json_messages.rs` compares them with the OpenAPI document.

use tonic_prost_build::Builder;

const MESSAGES: &[&str] = &[
    "ListExperimentsResponse",
    "Experiment",
    "ExperimentConclusion",
    "ExperimentPlan",
    "ExperimentDuration",
    "MetricForecast",
    "SampleRatio",
    "ExperimentArm",
    "ArmMetric",
    "ArmRevenue",
    "ArmComparison",
    "ConfidenceInterval",
    "ExperimentHistoryPoint",
    "ArmDifferences",
    "MetricDifference",
    "PurgeStatus",
    "PendingPurge",
    "ErasureListWriter",
    "ErasureReceipt",
    "ReceiptReplica",
    "BackupStatus",
    "CompletedBackup",
    "BackupFailure",
    "Collection",
    "CollectionLimits",
    "CollectionUsage",
    "ListCollectionsResponse",
    "ApiKey",
    "CreateKeyResponse",
    "ListKeysResponse",
    "RevokeKeyResponse",
    "AudienceMember",
    "AudienceResponse",
    "DataQualityReport",
    "DataQualityWarning",
    "DataSampleSize",
    "ExposureDay",
    "ResultsReport",
    "ResultRow",
    "CurrencyRevenue",
    "ResultsWarning",
    "JoinToken",
    "ListJoinTokensResponse",
];

const SKIP_IF_NONE: &str = r#"skip_serializing_if = "Option::is_none""#;
const SKIP_IF_EMPTY: &str = r#"skip_serializing_if = "Vec::is_empty""#;

/// The fields that JSON names differently or may leave out, each with its serde attribute.
const FIELD_ATTRIBUTES: &[(&str, &str)] = &[
    ("PurgeStatus.started_ms", r#"rename = "started_at""#),
    ("ErasureReceipt.erased_ms", r#"rename = "erased_at""#),
    ("CompletedBackup.finished_ms", r#"rename = "finished_at""#),
    ("BackupFailure.failed_ms", r#"rename = "failed_at""#),
    ("BackupStatus.running_node", SKIP_IF_NONE),
    ("BackupStatus.last_success", SKIP_IF_NONE),
    ("BackupStatus.failure", SKIP_IF_NONE),
    ("Collection.delete_at_ms", SKIP_IF_NONE),
    ("Collection.usage", SKIP_IF_NONE),
    ("CollectionLimits.requests_per_second", SKIP_IF_NONE),
    ("CollectionLimits.stored_bytes", SKIP_IF_NONE),
    ("CollectionLimits.model_bytes", SKIP_IF_NONE),
    ("ApiKey.expires_ms", SKIP_IF_NONE),
    ("ApiKey.revoked_ms", SKIP_IF_NONE),
    ("ApiKey.last_used_ms", SKIP_IF_NONE),
    ("ApiKey.rate_limit", SKIP_IF_NONE),
    ("JoinToken.is_reusable", SKIP_IF_NONE),
    ("JoinToken.expires_ms", SKIP_IF_NONE),
    ("ApiKey.origins", SKIP_IF_EMPTY),
    ("ApiKey.scenarios", SKIP_IF_EMPTY),
    ("ApiKey.attributes", SKIP_IF_EMPTY),
    ("ApiKey.event_types", SKIP_IF_EMPTY),
    ("AudienceResponse.next_cursor", r#"skip_serializing_if = "String::is_empty""#),
];

/// Makes `builder` derive `Serialize` for these messages.
pub(crate) fn derive_serialize(mut builder: Builder) -> Builder {
    for message in MESSAGES {
        builder = builder.message_attribute(format!(".docent.v1.{message}"), "#[derive(serde::Serialize)]");
    }
    for (field, attribute) in FIELD_ATTRIBUTES {
        builder = builder.field_attribute(format!(".docent.v1.{field}"), format!("#[serde({attribute})]"));
    }
    builder
}
