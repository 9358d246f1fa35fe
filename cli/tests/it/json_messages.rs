//! Checks that the gRPC messages which `--output json` prints as they are have the fields of the HTTP API.

use docent_node::NodeSettings;
use docent_node::startup::algorithm_registry;
use docent_proto::v1;
use prost_types::FileDescriptorSet;
use serde_json::json;
use std::collections::BTreeSet;

/// Lists the name of each message with the JSON of its default value.
macro_rules! default_messages {
    ($($name:ident),*) => { [$((stringify!($name), json!(v1::$name::default()))),*] };
}

#[test]
fn a_message_that_is_printed_as_json_has_the_fields_of_its_openapi_schema() {
    let document = docent_api::document(&algorithm_registry(), NodeSettings::default().gateway.node_limits());
    let descriptors: FileDescriptorSet =
        docent_proto::from_bytes("descriptors", docent_proto::V1_DESCRIPTORS.into()).unwrap();
    for (name, printed) in default_messages![
        ListExperimentsResponse,
        Experiment,
        ExperimentConclusion,
        ExperimentPlan,
        ExperimentDuration,
        MetricForecast,
        SampleRatio,
        ExperimentArm,
        ArmMetric,
        ArmComparison,
        ConfidenceInterval,
        ExperimentHistoryPoint,
        ArmDifferences,
        MetricDifference,
        PurgeStatus,
        PendingPurge,
        ErasureListWriter,
        ErasureReceipt,
        ReceiptReplica,
        BackupStatus,
        CompletedBackup,
        BackupFailure,
        Collection,
        CollectionLimits,
        CollectionUsage,
        ListCollectionsResponse,
        ApiKey,
        CreateKeyResponse,
        ListKeysResponse,
        RevokeKeyResponse,
        AudienceMember,
        AudienceResponse,
        DataQualityReport,
        DataQualityWarning,
        DataSampleSize,
        ExposureDay,
        ResultsReport,
        ResultRow,
        ResultsWarning,
        JoinToken,
        ListJoinTokensResponse
    ] {
        let schema = &document["components"]["schemas"][name];
        let documented: BTreeSet<String> = schema["properties"].as_object().expect(name).keys().cloned().collect();
        for field in printed.as_object().unwrap().keys() {
            assert!(documented.contains(field), "{name}.{field} is printed, but is not in the HTTP API");
        }

        // The default value leaves out some fields, so the message's definition is compared too.
        let mut messages = descriptors.file.iter().flat_map(|file| &file.message_type);
        let fields = &messages.find(|message| message.name() == name).unwrap().field;
        assert_eq!(fields.len(), documented.len(), "{name} has other fields than {documented:?}");
        for property in &documented {
            let is_defined = fields.iter().any(|field| field.name() == property);
            assert!(is_defined || printed.get(property).is_some(), "{name}.{property} is never printed");
        }
    }
}
