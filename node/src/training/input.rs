//! Connects the training worker to this node's storage: it reads users and items from pinned training snapshots, and
//! reads and writes model parts through the part store.

use super::item_cache::TrainingItemCache;
use super::products::TrainingProducts;
use super::snapshot::{CopiedItems, PinnedShard, TrainingSnapshots, pinned_shard_for, virtual_worker_slots};
use crate::models::part_store::PartStore;
use docent_feedback::activity::{ActivityRead, UserActivity};
use docent_feedback::training::{
    EventSelection, HoldoutRule, ItemNaming, PositivePair, SplitPart, TrainingUser, scan_training_users,
    training_exposure, training_user,
};
use docent_feedback::{EventInterpretation, Interaction, UserHistoryView};
use docent_placement::SlotHasher;
use docent_placement::hash::fingerprint;
use docent_placement::initial::SLOTS_PER_VIRTUAL_WORKER;
use docent_rpc::PeerClient;
use docent_shard::items::deleted_labels::scan_deleted_labels;
use docent_shard::items::state_machine::{ItemShard, scan_item_records};
use docent_shard::layout::record::ItemRecord;
use docent_shard::lifecycle::restore::read_lineage;
use docent_shard::{StateView, UserShard};
use docent_train::input::TrainingInputs;
use docent_train::{
    DislikedItem, ItemInfo, ItemInput, ItemInterner, PartRef, PartSink, PartSource, Positive, PublishedPart,
    TrainError, UserHistory, UserInput,
};
use docent_types::clicked_lists::TrainingExposure;
use docent_types::comparison::EventSplit;
use docent_types::context::UserSideFeatures;
use docent_types::event_record::EventRecord;
use docent_types::item::Item;
use docent_types::schema::Schema;
use docent_types::variant_fit::VariantAssociations;
use docent_types::{CollectionId, ErrorKind, ItemId, Keyspace, NodeId, ShardId, Slot, SlotRange, UserId, codec};
use futures::FutureExt;
use futures::future::BoxFuture;
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

/// A user with more events than this is replayed without dislikes, which bounds the memory for a bot.
const MAX_EVENTS_FOR_DISLIKES: usize = 100_000;

/// Opens the training snapshots that are pinned on this node as a worker's input.
pub struct NodeInputs {
    pub training_snapshots: Arc<TrainingSnapshots>,
    pub hasher: SlotHasher,
    /// Items cached from the previous job.
    pub item_cache: Arc<TrainingItemCache>,
}

/// The input of one attempt.
struct SnapshotInput {
    collection: CollectionId,
    pinned_shards: BTreeMap<ShardId, PinnedShard>,
    copied_items: CopiedItems,
    hasher: SlotHasher,
    schema: Arc<Schema>,
    /// See [`TrainingSnapshots::latest_event_ms`].
    latest_event_ms: i64,
    /// The split whose held-out events are left out too, if the job is a comparison.
    split: Option<Arc<EventSplit>>,
    products: Arc<TrainingProducts>,
    item_cache: Arc<TrainingItemCache>,
}

fn input_error(error: impl std::fmt::Display) -> TrainError {
    TrainError::Input(error.to_string())
}

impl NodeInputs {
    fn open(&self, job: u64, job_epoch: u64) -> Result<Arc<SnapshotInput>, TrainError> {
        let (pinned_shards, schema) = self.training_snapshots.get(job, job_epoch).map_err(input_error)?;
        let products = self.training_snapshots.products(job, job_epoch).map_err(input_error)?;
        let copied_items = self.training_snapshots.copied_items(job, job_epoch).map_err(input_error)?;
        let item_cache = self.item_cache.clone();
        let collection = self.training_snapshots.collection(job).map_err(input_error)?;
        Ok(Arc::new(SnapshotInput {
            collection,
            pinned_shards,
            copied_items,
            hasher: self.hasher,
            schema,
            latest_event_ms: self.training_snapshots.latest_event_ms(job, job_epoch).map_err(input_error)?,
            split: self.training_snapshots.split(job, job_epoch).map_err(input_error)?,
            products,
            item_cache,
        }))
    }
}

impl TrainingInputs for NodeInputs {
    fn users(&self, job: u64, job_epoch: u64) -> Result<Arc<dyn UserInput>, TrainError> {
        Ok(self.open(job, job_epoch)?)
    }

    fn items(&self, job: u64, job_epoch: u64) -> Result<Arc<dyn ItemInput>, TrainError> {
        Ok(self.open(job, job_epoch)?)
    }
}

impl SnapshotInput {
    /// Returns the pinned shard that contains a virtual worker's slots, and those slots.
    fn shard_for_virtual_worker(
        &self,
        keyspace: Keyspace,
        virtual_worker: u16,
    ) -> Result<(&PinnedShard, SlotRange), TrainError> {
        let slots = virtual_worker_slots(virtual_worker);
        Ok((pinned_shard_for(&self.pinned_shards, keyspace, slots).map_err(input_error)?, slots))
    }

    /// Returns the events of a virtual worker's users that the job is trained on.
    fn selection(&self, shard: &PinnedShard, virtual_worker: u16) -> Result<EventSelection, TrainError> {
        let mut selection = EventSelection::until(self.latest_event_ms);
        if let Some(split) = &self.split {
            selection.part = SplitPart::Training(holdout_rule(split, shard, virtual_worker).map_err(input_error)?);
        }
        Ok(selection)
    }

    /// Returns the copy or the pinned shard that has a virtual worker's items.
    fn item_view(&self, virtual_worker: u16) -> Result<&dyn StateView, TrainError> {
        if let Some(copy) = self.copied_items.get(&virtual_worker) {
            return Ok(&**copy);
        }
        let (shard, _) = self.shard_for_virtual_worker(Keyspace::Items, virtual_worker)?;
        Ok(&*shard.view)
    }

    /// Visits the records of a virtual worker's items, with products in place of their variants.
    fn visit_records(&self, virtual_worker: u16, visit: &mut dyn FnMut(Slot, ItemRecord)) -> Result<(), TrainError> {
        let slots = virtual_worker_slots(virtual_worker);
        let read = scan_item_records(self.item_view(virtual_worker)?, slots, &mut |slot, record| {
            if self.products.product_id(record.item.item_id.as_str()).is_none() {
                visit(slot, record);
            }
            Ok(ControlFlow::Continue(()))
        });
        read.map_err(input_error)?;
        for (slot, record) in self.products.records(slots) {
            visit(slot, record);
        }
        Ok(())
    }

    /// Returns the id under which an item is trained, if that is not its own.
    fn product_id(&self, item_id: &str) -> Option<&str> {
        self.products.product_id(item_id).map(ItemId::as_str)
    }

    fn item_number(&self, items: &mut ItemInterner, item_id: &str) -> docent_types::Result<u32> {
        let number = items.intern(item_id, || self.hasher.slot(item_id).0);
        number.map_err(|error| docent_types::Error::new(ErrorKind::Corrupt, error.to_string()))
    }
}

/// Returns the amount by which the sequence numbers of a shard's events exceed the positions of its training snapshots.
/// It is zero unless the shard was restored from a backup.
fn restore_offset(shard: &PinnedShard) -> docent_types::Result<u64> {
    let lineage = read_lineage(&*shard.view, Keyspace::Users)?;
    Ok(lineage.map_or(0, |lineage| lineage.sequence_base))
}

/// Applies a comparison's split to a virtual worker, whose users are in `shard`.
pub(super) fn holdout_rule(
    split: &EventSplit,
    shard: &PinnedShard,
    virtual_worker: u16,
) -> docent_types::Result<HoldoutRule> {
    let restore_offset = restore_offset(shard)?;
    let read_position = split.read_positions.get(usize::from(virtual_worker));
    Ok(HoldoutRule { cut_ms: split.cut_ms, read_sequence: read_position.map(|position| position + restore_offset) })
}

fn to_positive(pair: PositivePair, restore_offset: u64) -> Positive {
    Positive {
        item: pair.item,
        confidence: pair.confidence,
        last_ts_ms: pair.last_ms,
        first_log_index: pair.first_log_index.saturating_sub(restore_offset),
        details: pair.details,
    }
}

pub(super) fn to_user_history(user: TrainingUser, restore_offset: u64) -> UserHistory {
    let positives = user.positives.into_iter().map(|pair| to_positive(pair, restore_offset)).collect();
    let has_side_features = user.side_features != UserSideFeatures::default();
    let side_features = has_side_features.then(|| Arc::new(user.side_features));
    UserHistory {
        slot: user.slot.0,
        id: user.user_id.as_arc().clone(),
        positives,
        side_features,
        depth: user.depth,
        is_customer: user.is_customer,
    }
}

impl UserInput for SnapshotInput {
    fn users(&self, virtual_worker: u16, items: &mut ItemInterner) -> Result<Vec<UserHistory>, TrainError> {
        let (shard, slots) = self.shard_for_virtual_worker(Keyspace::Users, virtual_worker)?;
        let restore_offset = restore_offset(shard).map_err(input_error)?;
        let mut histories = Vec::new();
        let naming = ItemNaming {
            product_id: &|item| self.product_id(item),
            item_number: &mut |item| self.item_number(items, item),
        };
        let user_shard = UserShard::new(self.hasher);
        scan_training_users(
            &user_shard,
            &*shard.view,
            slots,
            &self.schema,
            self.selection(shard, virtual_worker)?,
            naming,
            &mut |user| {
                histories.push(to_user_history(user, restore_offset));
                Ok(ControlFlow::Continue(()))
            },
        )
        .map_err(input_error)?;
        Ok(histories)
    }

    fn user(&self, virtual_worker: u16, id: &str, items: &mut ItemInterner) -> Result<Option<UserHistory>, TrainError> {
        let (shard, _) = self.shard_for_virtual_worker(Keyspace::Users, virtual_worker)?;
        let user_id = UserId::new(id).map_err(input_error)?;
        let naming = ItemNaming {
            product_id: &|item| self.product_id(item),
            item_number: &mut |item| self.item_number(items, item),
        };
        let user_shard = UserShard::new(self.hasher);
        let selection = self.selection(shard, virtual_worker)?;
        let user = training_user(&user_shard, &*shard.view, &user_id, &self.schema, selection, naming);
        let restore_offset = restore_offset(shard).map_err(input_error)?;
        Ok(user.map_err(input_error)?.map(|user| to_user_history(user, restore_offset)))
    }

    fn exposure(&self, virtual_worker: u16, id: &str) -> Result<TrainingExposure, TrainError> {
        let (shard, _) = self.shard_for_virtual_worker(Keyspace::Users, virtual_worker)?;
        let user_id = UserId::new(id).map_err(input_error)?;
        let training_id = |item_id: &str| Arc::<str>::from(self.product_id(item_id).unwrap_or(item_id));
        let mut exposure =
            training_exposure(&UserShard::new(self.hasher), &*shard.view, &user_id, &self.schema, &training_id)
                .map_err(input_error)?;
        let cut_ms = self.split.as_ref().and_then(|split| split.cut_ms).unwrap_or(i64::MAX);
        exposure.lists.retain(|list| list.time_ms <= self.latest_event_ms && list.time_ms < cut_ms);
        Ok(exposure)
    }

    fn dislikes(&self, virtual_worker: u16, id: &str) -> Result<Vec<DislikedItem>, TrainError> {
        let (shard, _) = self.shard_for_virtual_worker(Keyspace::Users, virtual_worker)?;
        let user_id = UserId::new(id).map_err(input_error)?;
        let products = &|item_id: &str| fingerprint(self.product_id(item_id).unwrap_or(item_id));
        // The time has no effect on likes and dislikes. At this one, no impression is recent enough to be aggregated.
        let interpretation = EventInterpretation { schema: &self.schema, now_ms: i64::MAX, products };
        let user_shard = UserShard::new(self.hasher);
        let selection = EventSelection { latest_event_ms: i64::MAX, ..self.selection(shard, virtual_worker)? };
        let is_selected = &|event: &EventRecord<'_>| selection.includes(id, event);
        let view = &*shard.view;
        let read = UserActivity::read_selected(
            &user_shard,
            view,
            &user_id,
            &self.schema,
            MAX_EVENTS_FOR_DISLIKES,
            is_selected,
        );
        let ActivityRead::Complete(activity) = read.map_err(input_error)? else { return Ok(Vec::new()) };
        let history = UserHistoryView::from_activity(&activity, interpretation).map_err(input_error)?;

        let training_id = |item_id: &ItemId| self.products.product_id(item_id.as_str()).unwrap_or(item_id).clone();
        let mut dislikes = BTreeMap::new();
        for Interaction { item_id, confidence, last_ms, .. } in history.negatives {
            let item_id = training_id(&item_id);
            let merged = dislikes.entry(item_id.clone()).or_insert(DislikedItem { item_id, confidence, last_ms });
            merged.confidence = merged.confidence.max(confidence);
            merged.last_ms = merged.last_ms.max(last_ms);
        }
        // Someone who returns one size and keeps another likes the product.
        for like in &history.positives {
            dislikes.remove(&training_id(&like.item_id));
        }
        Ok(dislikes.into_values().filter(|dislike| dislike.last_ms <= self.latest_event_ms).collect())
    }

    fn collection(&self) -> CollectionId {
        self.collection
    }

    fn schema_revision(&self) -> u64 {
        let revision =
            self.schema.revision.wrapping_add(self.products.digest()).wrapping_add_signed(self.latest_event_ms);
        let Some(split) = &self.split else { return revision };
        // A candidate's schema has the revision of the collection's.
        let hash = blake3::hash(&codec::encode(&(revision, split, &self.schema)));
        hash.as_bytes().first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes))
    }

    fn accepted_events(&self, virtual_worker: u16) -> Result<u64, TrainError> {
        let (shard, slots) = self.shard_for_virtual_worker(Keyspace::Users, virtual_worker)?;
        if slots.first != shard.slots.first {
            return Ok(0);
        }
        docent_shard::writes::ingest_count::read(&*shard.view).map_err(input_error)
    }

    fn snapshot_position(&self, virtual_worker: u16) -> Result<u64, TrainError> {
        let (shard, _) = self.shard_for_virtual_worker(Keyspace::Users, virtual_worker)?;
        Ok(shard.sequence())
    }

    fn changed_users(&self, virtual_worker: u16, since: u64) -> Result<Option<Vec<Arc<str>>>, TrainError> {
        let (shard, slots) = self.shard_for_virtual_worker(Keyspace::Users, virtual_worker)?;
        let is_in_slots = |id: &Arc<str>| slots.contains(self.hasher.slot(id));
        let changed = shard.changed_since(since);
        Ok(changed.map(|changed| changed.into_iter().filter(is_in_slots).collect()))
    }
}

impl ItemInput for SnapshotInput {
    fn items(&self, virtual_worker: u16) -> Result<Vec<ItemInfo>, TrainError> {
        let pinned = pinned_shard_for(&self.pinned_shards, Keyspace::Items, virtual_worker_slots(virtual_worker)).ok();
        // The cache cannot see the changes of copied items, nor those of the other shards on which products depend.
        let cacheable_shard = pinned.filter(|_| self.products.is_empty());
        if let Some(shard) = cacheable_shard
            && let Some(cached) =
                self.item_cache.get(self.collection, virtual_worker, |log_index| shard.is_unchanged_since(log_index))
        {
            return Ok(cached);
        }

        let mut items = Vec::new();
        self.visit_records(virtual_worker, &mut |slot, ItemRecord { item, is_taken_down, .. }| {
            items.push(ItemInfo {
                slot: slot.0,
                id: item.item_id.as_arc().clone(),
                categories: item.categories.into_iter().map(Arc::from).collect(),
                is_visible: !is_taken_down,
            });
        })?;
        metrics::counter!("docent_train_items_read_total").increment(items.len() as u64);
        if let Some(shard) = cacheable_shard {
            self.item_cache.put(self.collection, virtual_worker, shard.sequence(), &items);
        }
        Ok(items)
    }

    fn visit_items(&self, virtual_worker: u16, visit: &mut dyn FnMut(&Item)) -> Result<(), TrainError> {
        self.visit_records(virtual_worker, &mut |_, record| visit(&record.item))
    }

    fn item(&self, virtual_workers: &[u16], id: &str) -> Result<Option<Item>, TrainError> {
        let slot = self.hasher.slot(id);
        let virtual_worker = slot.0 / SLOTS_PER_VIRTUAL_WORKER;
        if !virtual_workers.contains(&virtual_worker) {
            return Ok(None);
        }
        let item_id = ItemId::new(id).map_err(input_error)?;
        if let Some(product) = self.products.item(slot, &item_id) {
            return Ok(Some(product));
        }
        let state = ItemShard::new(self.hasher).item(self.item_view(virtual_worker)?, &item_id).map_err(input_error)?;
        // The model must not depend on whether an item's stub had reached its shard when the snapshot was taken.
        Ok(Some(state.map_or_else(|| Item::stub(item_id), |state| state.item)))
    }

    fn visit_deleted_items(&self, virtual_worker: u16, visit: &mut dyn FnMut(&Item)) -> Result<(), TrainError> {
        let slots = virtual_worker_slots(virtual_worker);
        scan_deleted_labels(self.item_view(virtual_worker)?, slots, visit).map_err(input_error)
    }

    fn product_id(&self, item_id: &str) -> Option<Arc<str>> {
        Some(self.products.product_id(item_id)?.as_arc().clone())
    }

    fn schema(&self) -> Arc<Schema> {
        self.schema.clone()
    }
}

/// Reads the parts of earlier versions and the chunks of uploads, downloading those that are missing.
pub struct ModelPartFetcher {
    pub part_store: Arc<PartStore>,
    pub peer_client: Arc<dyn PeerClient>,
}

impl PartSource for ModelPartFetcher {
    fn get<'a>(&'a self, part: &'a PartRef) -> BoxFuture<'a, Result<Vec<u8>, TrainError>> {
        let holders: Vec<NodeId> = part.holders.iter().copied().map(NodeId).collect();
        async move {
            let result = self.part_store.fetch(&part.blake3, part.bytes, &holders, &*self.peer_client).await;
            let bytes = result.map_err(|error| {
                input_error(format!("an earlier version or an upload cannot be read: {}", error.message))
            })?;
            match VariantAssociations::split_part(&bytes) {
                Some((_, algorithm_part)) => Ok(algorithm_part.to_vec()),
                None => Ok(bytes),
            }
        }
        .boxed()
    }
}

/// Writes finished model parts to this node's part store.
pub struct DiskPartSink(pub Arc<PartStore>);

impl PartSink for DiskPartSink {
    fn put(&self, parts: &mut dyn Iterator<Item = (PublishedPart, Vec<u8>)>) -> Result<(), TrainError> {
        let result = self.0.put_all(parts.map(|(part, bytes)| (part.blake3, bytes)));
        result.map_err(|error| TrainError::Sink(error.message))
    }
}
