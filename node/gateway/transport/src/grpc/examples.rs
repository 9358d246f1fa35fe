//! The gRPC method for the export of the ranker's examples.

use super::to_grpc_response;
use crate::groups::HandlerGroups;
use docent_gateway::Gateway;
use docent_proto::convert::absent_if_empty;
use docent_proto::server::GrpcResult;
use docent_proto::v1;
use docent_types::ranker_examples::ExampleGroup;

pub(super) async fn export(gateway: &Gateway, request: v1::ExportExamplesRequest) -> GrpcResult<v1::ExamplePage> {
    let gateway = gateway.with_pseudonyms(request.pseudonymous);
    let result = gateway.exports().export_examples(request.job, absent_if_empty(request.cursor)).await;
    to_grpc_response(result, |exported| v1::ExamplePage {
        feature_names: exported.page.feature_names,
        groups: exported.page.groups.into_iter().map(encode_group).collect(),
        omitted_groups: exported.omitted_groups,
        progress: exported.page.progress,
        next_cursor: exported.next_cursor.unwrap_or_default(),
    })
}

fn encode_group(group: ExampleGroup) -> v1::ExampleGroup {
    v1::ExampleGroup {
        group: group.id,
        user_id: group.user_id.into(),
        timestamp_ms: group.timestamp_ms,
        split: group.split.name().to_owned(),
        kind: group.kind.name().to_owned(),
        item_ids: group.item_ids,
        labels: group.labels,
        positions: group.positions,
        features: group.features,
    }
}
