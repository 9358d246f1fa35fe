//! Asks the leaders of a collection's item shards how far they have got with encoding texts.

use crate::Gateway;
use crate::routing::concurrent::join_all;
use docent_proto::internal::ServiceId;
use docent_proto::internal::text_encoders::{EncoderRequest, EncodingProgress};
use docent_runtime::Deadline;
use docent_types::text_encoder::EncoderId;
use docent_types::{Keyspace, NodeId, Result, codec};
use std::collections::BTreeMap;
use std::time::Duration;

const PROGRESS_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the progress of every item shard. That of a shard whose leader has not responded has an error.
pub async fn fetch_progress(gateway: &Gateway, encoder: EncoderId) -> Vec<EncodingProgress> {
    let metadata = gateway.newest_metadata();
    let alive_nodes = metadata.nodes.values().filter(|node| node.is_alive);
    let responses = join_all(alive_nodes.map(|node| ask_node(gateway, node.id, encoder))).await;
    let mut reported = BTreeMap::new();
    for progress in responses.into_iter().flatten().flatten() {
        reported.insert(progress.shard, progress);
    }

    let collection = gateway.collection();
    let shards = collection.shards_in_keyspace(Keyspace::Items).map(|placement| placement.id);
    let unknown = |shard| EncodingProgress {
        shard,
        change_index: u64::MAX,
        encoded_index: None,
        waiting_items: 0,
        error: Some(format!("shard {shard} has no leader that responds")),
    };
    shards.map(|shard| reported.remove(&shard).unwrap_or_else(|| unknown(shard))).collect()
}

async fn ask_node(gateway: &Gateway, node: NodeId, encoder: EncoderId) -> Result<Vec<EncodingProgress>> {
    let body = codec::encode(&EncoderRequest::GetProgress { collection: gateway.collection_id(), encoder });
    let deadline = Deadline::after(PROGRESS_TIMEOUT);
    let call = gateway.router().peer_client.call(node, ServiceId::TextEncoders, body, deadline);
    codec::decode("the progress of a text encoder", &deadline.run_with_timeout("the node", call).await?)
}
