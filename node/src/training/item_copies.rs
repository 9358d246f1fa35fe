//! Copies items from a training snapshot to the owners that have not pinned them, before an attempt starts.
//!
//! A copy has the stored records themselves, so an owner reads it with the same code, and the same results, as a
//! replica. It stays in memory for as long as the attempt's pins do.

use super::snapshot::{TrainingSnapshots, pinned_shard_for, virtual_worker_slots};
use bytes::Bytes;
use docent_proto::internal::ServiceId;
use docent_proto::internal::shard::{ShardRequest, ShardResponse};
use docent_rpc::PeerClient;
use docent_runtime::Deadline;
use docent_runtime::threads::block_in_place_if;
use docent_shard::items::state_machine::read_raw_item_page;
use docent_shard::{InMemoryView, WriteBatch};
use docent_types::metadata::TrainingJob;
use docent_types::{Error, ErrorKind, Keyspace, NodeId, Result};
use futures::future::try_join_all;
use std::collections::BTreeMap;
use std::time::Duration;

/// The approximate size of one page of records.
const PAGE_BYTES: usize = 256 << 10;
/// Timeout for copying the items of one virtual worker.
const COPY_TIMEOUT: Duration = Duration::from_secs(300);

/// The items of a virtual worker, and a node that has pinned them.
#[derive(Clone, Copy)]
pub(crate) struct PinnedItemsLocation {
    pub(crate) virtual_worker: u16,
    pub(crate) node: NodeId,
}

/// Has every owner copy the items that it lacks. It runs on the job's driver.
pub(super) async fn copy_items_to_owners(
    peer_client: &dyn PeerClient,
    job: &TrainingJob,
    missing_items: &BTreeMap<NodeId, Vec<PinnedItemsLocation>>,
) -> Result<()> {
    let mut copies = Vec::new();
    for (owner, sources) in missing_items {
        copies.push(copy_items_to_owner(peer_client, job, *owner, sources));
    }
    try_join_all(copies).await?;
    Ok(())
}

async fn copy_items_to_owner(
    peer_client: &dyn PeerClient,
    job: &TrainingJob,
    owner: NodeId,
    sources: &[PinnedItemsLocation],
) -> Result<()> {
    for &PinnedItemsLocation { virtual_worker, node } in sources {
        let request = ShardRequest::CopyTrainingItems { job: job.id, epoch: job.epoch, virtual_worker, source: node };
        peer_client.call(owner, ServiceId::Shard, request.encode(), Deadline::after(COPY_TIMEOUT)).await?;
    }
    Ok(())
}

/// Downloads the items of one virtual worker. It runs on their owner.
pub(crate) async fn download_items(
    peer_client: &dyn PeerClient,
    job: u64,
    epoch: u64,
    source: PinnedItemsLocation,
    deadline: Deadline,
) -> Result<InMemoryView> {
    let mut copy = InMemoryView::default();
    let mut after = Vec::new();
    loop {
        let request = ShardRequest::ReadTrainingItems { job, epoch, virtual_worker: source.virtual_worker, after };
        let bytes = peer_client.call(source.node, ServiceId::Shard, request.encode(), deadline).await?;
        let ShardResponse::TrainingItems(page) = ShardResponse::decode(&bytes)? else {
            let message = format!("node {} did not return the items of its training snapshot", source.node);
            return Err(Error::new(ErrorKind::Internal, message));
        };
        let Some(last_key) = block_in_place_if(true, || add_page(&mut copy, page)) else { return Ok(copy) };
        after = last_key;
    }
}

/// Adds a page of records to a copy. Returns its last key, or `None` if it is empty.
pub fn add_page(copy: &mut InMemoryView, page: Vec<(Vec<u8>, Vec<u8>)>) -> Option<Vec<u8>> {
    let last_key = page.last()?.0.clone();
    let mut batch = WriteBatch::default();
    for (key, value) in page {
        batch.put(key, Bytes::from(value));
    }
    copy.commit(batch);
    Some(last_key)
}

/// Reads the page of a virtual worker's items that follows the key `after`. It runs on their source, and may block.
pub(crate) fn read_item_page(
    snapshots: &TrainingSnapshots,
    job: u64,
    epoch: u64,
    virtual_worker: u16,
    after: &[u8],
) -> Result<Vec<(Vec<u8>, Vec<u8>)>> {
    let (pinned_shards, _) = snapshots.get(job, epoch)?;
    let slots = virtual_worker_slots(virtual_worker);
    let shard = pinned_shard_for(&pinned_shards, Keyspace::Items, slots)?;
    read_raw_item_page(&*shard.view, slots, after, PAGE_BYTES)
}
