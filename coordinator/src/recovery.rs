//! Collects the nodes' copies of the cluster metadata for `docent recover --coordinator`.
//!
//! The command may know no node's address, so it listens on the coordinator's port, which the nodes keep calling,
//! and responds to their heartbeats with a request for their metadata.

mod choice;

use crate::metadata::CoordinatorState;
use bytes::Bytes;
use choice::{ChosenMetadata, choose_metadata};
use docent_proto::internal::coordinator::{CoordinatorRequest, CoordinatorResponse, METADATA_WANTED_FIELD};
use docent_proto::internal::metadata_stream::MetadataAssembler;
use docent_rpc::peer_client::ChunkStream;
use docent_rpc::{Caller, RpcHandler};
use docent_runtime::Deadline;
use docent_types::metadata::ClusterMetadata;
use docent_types::{Error, ErrorKind, NodeId, Result};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The shortest wait for offers. The first ones may be from nodes that do not know of all the others.
const MIN_COLLECTION_TIME: Duration = Duration::from_secs(3);
/// The wait for a missing offer, after which the recovery is refused.
const MAX_COLLECTION_TIME: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// What a recovery of the coordinators has done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecoveryReport {
    /// The new generation.
    pub generation: u64,
    /// The first index of that generation.
    pub index: u64,
    /// The node or coordinator whose copy was the newest.
    pub source: NodeId,
    /// The index of that copy.
    pub source_index: u64,
}

/// Stands in for a coordinator's services during a recovery, and keeps the latest offer of each node.
#[derive(Default)]
pub(crate) struct OfferCollector {
    offers: Mutex<BTreeMap<NodeId, ClusterMetadata>>,
    /// The chunks that each node has sent so far.
    assemblers: Mutex<BTreeMap<NodeId, MetadataAssembler>>,
}

impl OfferCollector {
    /// Waits for the nodes' offers, and returns the first state of the next generation. `local` is the state in the
    /// directory of `coordinator`.
    pub(crate) async fn recover_state(
        &self,
        coordinator: NodeId,
        local: &CoordinatorState,
        given_up: &BTreeSet<NodeId>,
        now_ms: i64,
    ) -> Result<(CoordinatorState, RecoveryReport)> {
        let chosen = self.wait_for_choice(local.metadata(), given_up).await?;
        chosen.metadata.check_format_is_supported()?;
        let generation = chosen.next_generation;
        let source = chosen.node.unwrap_or(coordinator);
        let source_index = chosen.metadata.index;
        let timeline = crate::proposer::draw_timeline_id()?;
        let state = CoordinatorState::recovered(chosen.metadata, generation, timeline, now_ms)?;
        let report = RecoveryReport { generation, index: state.metadata().index, source, source_index };
        Ok((state, report))
    }

    async fn wait_for_choice(&self, local: &ClusterMetadata, given_up: &BTreeSet<NodeId>) -> Result<ChosenMetadata> {
        let deadline = Deadline::after(MAX_COLLECTION_TIME);
        tokio::time::sleep(MIN_COLLECTION_TIME).await;
        loop {
            let chosen = choose_metadata(local, &self.offers.lock(), given_up);
            if chosen.is_ok() || deadline.has_passed() {
                return chosen;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn record_offer(&self, caller: Caller, body: &[u8]) -> Result<Bytes> {
        let Caller::Member(node) = caller else { return Err(metadata_wanted_error()) };
        let CoordinatorRequest::OfferMetadata { metadata, .. } = CoordinatorRequest::decode(body)? else {
            return Err(metadata_wanted_error());
        };
        let complete = self.assemblers.lock().entry(node).or_default().push(&metadata, &ClusterMetadata::default())?;
        let Some(metadata) = complete else { return Ok(CoordinatorResponse::MetadataIndex(0).encode()) };
        let response = CoordinatorResponse::MetadataIndex(metadata.index);
        self.offers.lock().insert(node, metadata);
        Ok(response.encode())
    }
}

impl RpcHandler for OfferCollector {
    fn call_from(&self, caller: Caller, body: Bytes, _deadline: Deadline) -> BoxFuture<'static, Result<Bytes>> {
        Box::pin(std::future::ready(self.record_offer(caller, &body)))
    }

    /// Refuses a metadata watch. The default error, `Unsupported`, would stop the node.
    fn fetch(&self, _body: Bytes, _deadline: Deadline) -> BoxFuture<'static, Result<ChunkStream>> {
        Box::pin(async { Err(metadata_wanted_error()) })
    }
}

fn metadata_wanted_error() -> Error {
    let error = Error::new(ErrorKind::Unavailable, "the coordinators are being recovered");
    Error { field: Some(METADATA_WANTED_FIELD.to_owned()), ..error }
}
