//! Reads the variants of a training snapshot, and tells every worker their products before a job starts. The driver
//! then learns which variants are bought with which items.

use super::snapshot::TrainingSnapshots;
use docent_placement::SlotHasher;
use docent_placement::hash::fingerprint;
use docent_placement::initial::SLOTS_PER_VIRTUAL_WORKER;
use docent_proto::internal::ServiceId;
use docent_proto::internal::products::{TrainingItemPosition, TrainingVariants};
use docent_proto::internal::shard::{ShardRequest, ShardResponse};
use docent_rpc::PeerClient;
use docent_runtime::Deadline;
use docent_runtime::threads::block_in_place_if;
use docent_shard::items::state_machine::scan_item_records;
use docent_shard::layout::record::ItemRecord;
use docent_train::WorkerAssignment;
use docent_train::variant_associations::{CatalogVariant, HashedAttribute, learn_associations};
use docent_types::item::{Item, ItemState};
use docent_types::metadata::TrainingJob;
use docent_types::product::product_id;
use docent_types::variant_fit::VariantAssociations;
use docent_types::{Error, ErrorKind, Keyspace, NodeId, Result, SLOTS, Slot, SlotRange, codec};
use futures::future::try_join_all;
use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::time::Duration;

/// The approximate size of one page of variants.
const PAGE_BYTES: usize = 1 << 20;
/// Timeout for reading or delivering one page.
const PAGE_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for the orders of one virtual worker. Where few users are customers, all of its events are read.
const SAMPLE_TIMEOUT: Duration = Duration::from_secs(600);

/// Reads a page of the variants in an attempt's training snapshot. Returns it with the position of the next page, which
/// is the end of the virtual worker's slots at the latest.
///
/// # Errors
/// `NotFound` if this node has not pinned the slot for the attempt. Also fails if the store cannot be read.
pub(crate) fn read_variants(
    snapshots: &TrainingSnapshots,
    job: u64,
    job_epoch: u64,
    from: TrainingItemPosition,
) -> Result<(Vec<ItemState>, TrainingItemPosition)> {
    let (pinned_shards, schema) = snapshots.get(job, job_epoch)?;
    let pinned =
        pinned_shards.iter().find(|(id, shard)| id.keyspace == Keyspace::Items && shard.slots.contains(from.slot));
    let (Some((_, shard)), Some(attribute)) = (pinned, &schema.product_attribute) else {
        let message = format!("this node has no training snapshot of the variants in slot {}", from.slot.0);
        return Err(Error::new(ErrorKind::NotFound, message));
    };

    let end = (from.slot.0 + 1).next_multiple_of(SLOTS_PER_VIRTUAL_WORKER);
    let mut next_page = TrainingItemPosition { slot: Slot(end), offset: 0 };
    let mut position = TrainingItemPosition { slot: from.slot, offset: 0 };
    let mut variants = Vec::new();
    let mut page_bytes = 0;
    let slots = SlotRange { first: from.slot.0, end };
    scan_item_records(&*shard.view, slots, &mut |slot, ItemRecord { item, is_taken_down, .. }| {
        if slot != position.slot {
            position = TrainingItemPosition { slot, offset: 0 };
        }
        if page_bytes >= PAGE_BYTES {
            next_page = position;
            return Ok(ControlFlow::Break(()));
        }
        let is_on_earlier_page = slot == from.slot && position.offset < from.offset;
        if !is_on_earlier_page && product_id(&item, attribute).is_some() {
            page_bytes += codec::encode(&item).len();
            variants.push(ItemState::new(item, is_taken_down));
        }
        position.offset += 1;
        Ok(ControlFlow::Continue(()))
    })?;
    Ok((variants, next_page))
}

fn to_catalog_variant(item: &Item, product_attribute: &str) -> Option<CatalogVariant> {
    let product = fingerprint(product_id(item, product_attribute)?.as_str());
    let mut attributes = Vec::with_capacity(item.attributes.len());
    for (name, value) in &item.attributes {
        attributes.push(HashedAttribute { name: fingerprint(name) as u32, value: fingerprint(value) as u32 });
    }
    Some(CatalogVariant { item: fingerprint(item.item_id.as_str()), product, attributes })
}

/// Sends the variants of one attempt to its workers, on the job's driver.
pub(super) struct VariantDistributor<'a> {
    pub(super) peer_client: &'a dyn PeerClient,
    pub(super) hasher: SlotHasher,
    pub(super) job: &'a TrainingJob,
    pub(super) assignment: &'a WorkerAssignment,
    /// For each item virtual worker, a node that has pinned its items.
    pub(super) item_sources: &'a [u64],
    pub(super) attribute: &'a str,
}

impl VariantDistributor<'_> {
    /// Reads all variants page by page, delivers each page to every worker, and returns them all.
    pub(super) async fn run(&self) -> Result<Vec<CatalogVariant>> {
        let mut variants = Vec::new();
        let workers: BTreeSet<u64> = self.assignment.users.iter().chain(&self.assignment.items).copied().collect();
        let mut from = TrainingItemPosition { slot: Slot(0), offset: 0 };
        while from.slot.0 < SLOTS {
            let request = ShardRequest::ReadTrainingVariants { job: self.job.id, epoch: self.job.epoch, from };
            let source = self.item_sources[usize::from(from.slot.0 / SLOTS_PER_VIRTUAL_WORKER)];
            let ShardResponse::TrainingVariants(page, next_page) = self.call(source, request, PAGE_TIMEOUT).await?
            else {
                return Err(Error::new(ErrorKind::Internal, "a worker did not return the variants of its items"));
            };
            if !page.is_empty() {
                try_join_all(workers.iter().map(|worker| self.deliver(*worker, &page))).await?;
            }
            variants.extend(page.iter().filter_map(|state| to_catalog_variant(&state.item, self.attribute)));
            from = next_page;
        }
        Ok(variants)
    }

    /// Learns the associations of `variants` from a sample of the orders of every virtual worker.
    pub(super) async fn find_associations(
        &self,
        variants: Vec<CatalogVariant>,
        anonymity_threshold: u32,
    ) -> Result<VariantAssociations> {
        let mut customers = Vec::new();
        for (index, worker) in self.assignment.users.iter().enumerate() {
            let virtual_worker = index as u16;
            let request =
                ShardRequest::SampleTrainingOrders { job: self.job.id, epoch: self.job.epoch, virtual_worker };
            let ShardResponse::TrainingOrders(sample) = self.call(*worker, request, SAMPLE_TIMEOUT).await? else {
                return Err(Error::new(ErrorKind::Internal, "a worker did not return a sample of its orders"));
            };
            customers.extend(sample);
        }
        Ok(block_in_place_if(true, || learn_associations(variants, &customers, anonymity_threshold)))
    }

    /// Returns the worker that owns the items and products of a slot.
    fn owner(&self, slot: Slot) -> u64 {
        self.assignment.items[usize::from(slot.0 / SLOTS_PER_VIRTUAL_WORKER)]
    }

    async fn deliver(&self, worker: u64, page: &[ItemState]) -> Result<ShardResponse> {
        let mut variants = TrainingVariants::default();
        for state in page {
            let Some(product_id) = product_id(&state.item, self.attribute) else { continue };
            let slot = self.hasher.slot(product_id.as_str());
            if self.owner(slot) == worker {
                variants.owned.push((slot, state.clone()));
            }
            variants.assignments.push((state.item.item_id.clone(), product_id));
        }
        let request = ShardRequest::AddTrainingVariants { job: self.job.id, epoch: self.job.epoch, variants };
        self.call(worker, request, PAGE_TIMEOUT).await
    }

    async fn call(&self, worker: u64, request: ShardRequest, timeout: Duration) -> Result<ShardResponse> {
        let deadline = Deadline::after(timeout);
        let bytes = self.peer_client.call(NodeId(worker), ServiceId::Shard, request.encode(), deadline).await?;
        ShardResponse::decode(&bytes)
    }
}
