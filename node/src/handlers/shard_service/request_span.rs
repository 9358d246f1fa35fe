//! Describes a shard request in the span of its handler: its name, its shards and its model version.

use docent_proto::internal::shard::{ReadKind, ShardRequest};
use docent_runtime::traces::{self, Attribute};
use docent_types::ShardId;

/// Describes `request` in the current span. Requests of training and recovery keep the name of the service.
pub(super) fn describe(request: &ShardRequest) {
    if !traces::is_sampled() {
        return;
    }
    match request {
        ShardRequest::WriteUsers { shard, .. } => record("write_users", &[*shard]),
        ShardRequest::WriteItems { shard, .. } => record("write_items", &[*shard]),
        ShardRequest::GetUser { shard, .. } | ShardRequest::GetUserProfile { shard, .. } => {
            record("get_user", &[*shard])
        }
        ShardRequest::UserEvents { shard, .. } => record("user_events", &[*shard]),
        ShardRequest::UserState { shard, .. } => record("user_state", &[*shard]),
        ShardRequest::ReplicaBlocks { shard, .. } => record("replica_blocks", &[*shard]),
        ShardRequest::Explain { shard, .. } => record("explain", &[*shard]),
        ShardRequest::MeasureReasons(measure) => record("measure_reasons", &[measure.shard]),
        ShardRequest::FoldIn { shard, .. } => record("fold_in", &[*shard]),
        ShardRequest::MergeState { shard, .. } => record("merge_state", &[*shard]),
        ShardRequest::GetReceipt { shard, .. } => record("get_receipt", &[*shard]),
        ShardRequest::ExportUser { shard, .. } => record("export_user", &[*shard]),
        ShardRequest::ListStoredRecommendations { shard, .. } => record("list_stored_recommendations", &[*shard]),
        ShardRequest::SampleTraffic { shard, .. } => record("sample_traffic", &[*shard]),
        ShardRequest::CountExperiment { shard, .. } => record("count_experiment", &[*shard]),
        ShardRequest::ReadResults { shard, .. } => record("read_results", &[*shard]),
        ShardRequest::CheckAudience { shard, .. } => record("check_audience", &[*shard]),
        ShardRequest::ScanAudience(scan) => record("scan_audience", &[scan.page.shard]),
        ShardRequest::ReadHistoryItems(read) => record("read_history_items", &[read.shard]),
        ShardRequest::FindHidingEvent { shard, .. } => record("find_hiding_event", &[*shard]),
        ShardRequest::SearchOrders { shard, .. } => record("search_orders", &[*shard]),
        ShardRequest::ReadOrders { shard, .. } => record("read_orders", &[*shard]),
        ShardRequest::PreviewOrders { shard, .. } => record("preview_orders", &[*shard]),
        ShardRequest::ReadReplaced { shard, .. } => record("read_replaced", &[*shard]),
        ShardRequest::ListRecentItems(list) => record("list_recent_items", &[list.shard]),
        ShardRequest::ListPurchases(list) => record("list_purchases", &[list.shard]),
        ShardRequest::ListItems(list) => record("list_items", &[list.shard]),
        ShardRequest::ListUsers(list) => record("list_users", &[list.shard]),
        ShardRequest::SampleEvents(list) => record("sample_events", &[list.shard]),
        ShardRequest::SearchTitles(search) => record("search_titles", &[search.shard]),
        ShardRequest::FindItems(find) => record("find_items", &[find.shard]),
        ShardRequest::Search(search) => {
            let shards: Vec<ShardId> = search.shards.iter().map(|exclusions| exclusions.shard).collect();
            record("search", &shards);
        }
        ShardRequest::ReadItems(read) => {
            let shards: Vec<ShardId> = read.shards.iter().map(|(shard, _)| *shard).collect();
            record("read_items", &shards);
        }
        _ => {}
    }
    if let Some(version) = model_version(request) {
        traces::record(Attribute::ModelVersion(version));
    }
}

fn record(name: &'static str, shards: &[ShardId]) {
    traces::name_handler_span(name);
    traces::record(Attribute::Shards(shards.to_vec()));
}

fn model_version(request: &ShardRequest) -> Option<u64> {
    match request {
        ShardRequest::UserState { version, .. } | ShardRequest::Explain { version, .. } => Some(*version),
        ShardRequest::Search(search) => search.source.model_version(),
        ShardRequest::ReadItems(read) => match &read.kind {
            ReadKind::Features { version, .. }
            | ReadKind::Payload { version, .. }
            | ReadKind::SimilarItemsQuery { version, .. }
            | ReadKind::TextQuery { version, .. }
            | ReadKind::RerankFeatures { version } => Some(*version),
            ReadKind::Metadata
            | ReadKind::StoreMetadata { .. }
            | ReadKind::ClickPayload
            | ReadKind::TextEmbedding { .. }
            | ReadKind::FieldValues { .. } => None,
        },
        _ => None,
    }
}
