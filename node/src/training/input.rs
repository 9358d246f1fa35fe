//! Pinned views as the trainer's input, and the disk as its sink.

use super::item_cache::TrainingItemCache;
use super::snapshot::{PinnedShard, TrainingSnapshots};
use crate::part_store::PartStore;
use docent_placement::SlotHasher;
use docent_placement::initial::SLOTS_PER_VIRTUAL_WORKER;
use docent_rpc::PeerClient;
use docent_shard::UserShard;
use docent_shard::item::scan_item_records;
use docent_shard::record::ItemRecord;
use docent_shard::training::{PositivePair, TrainingUser, scan_training_users};
use docent_train::input::TrainingInputs;
use docent_train::{
    ItemInfo, ItemInput, ItemInterner, PartRef, PartSink, PartSource, Positive, PublishedPart, TrainError, UserHistory,
    UserInput,
};
use docent_types::context::UserSideFeatures;
use docent_types::item::Item;
use docent_types::recommendation_store::ClickedRecommendation;
use docent_types::schema::Schema;
use docent_types::{ErrorKind, Keyspace, NodeId, ShardId, SlotRange, TenantId, UserId};
use futures::FutureExt;
use futures::future::BoxFuture;
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

/// The inputs of this node.
pub struct NodeInputs {
    pub training_snapshots: Arc<TrainingSnapshots>,
    /// The cluster's slot hash.
    pub hasher: SlotHasher,
    /// Items as the last job read them.
    pub item_cache: Arc<TrainingItemCache>,
}

struct SnapshotInput {
    pinned_shards: BTreeMap<ShardId, PinnedShard>,
    hasher: SlotHasher,
    schema: Arc<Schema>,
    item_cache: Arc<TrainingItemCache>,
}

fn input_error(error: impl std::fmt::Display) -> TrainError {
    TrainError::Input(error.to_string())
}

impl NodeInputs {
    fn open(&self, job: u64, epoch: u64) -> Result<Arc<SnapshotInput>, TrainError> {
        let (pinned, schema) = self.training_snapshots.get(job, epoch).map_err(input_error)?;
        Ok(Arc::new(SnapshotInput {
            pinned_shards: pinned,
            hasher: self.hasher,
            schema,
            item_cache: self.item_cache.clone(),
        }))
    }
}

impl TrainingInputs for NodeInputs {
    fn users(&self, job: u64, epoch: u64) -> Result<Arc<dyn UserInput>, TrainError> {
        Ok(self.open(job, epoch)?)
    }

    fn items(&self, job: u64, epoch: u64) -> Result<Arc<dyn ItemInput>, TrainError> {
        Ok(self.open(job, epoch)?)
    }
}

impl SnapshotInput {
    /// The pinned shard that owns a virtual worker's slots.
    fn shard_for_virtual_worker(
        &self,
        keyspace: Keyspace,
        vworker: u16,
    ) -> Result<(&PinnedShard, SlotRange), TrainError> {
        let first = vworker * SLOTS_PER_VIRTUAL_WORKER;
        let slots = SlotRange { first, end: first + SLOTS_PER_VIRTUAL_WORKER };
        let owner = |(id, pin): &(&ShardId, &PinnedShard)| id.keyspace == keyspace && pin.slots.overlaps(slots);
        let found = self.pinned_shards.iter().find(owner).map(|(_, pin)| pin);
        let pin =
            found.ok_or_else(|| input_error(format!("slots {first}.. of {keyspace:?} are not pinned on this node")))?;
        Ok((pin, slots))
    }
}

/// As the trainer takes it.
fn to_user_history(user: TrainingUser) -> UserHistory {
    let positive = |pair: PositivePair| Positive {
        item: pair.item,
        confidence: pair.confidence,
        last_ts_ms: pair.last_ms,
        first_log_index: pair.first_log_index,
    };
    let positives = user.positives.into_iter().map(positive).collect();
    let circumstances = Some(user.side_features).filter(|known| *known != UserSideFeatures::default()).map(Arc::new);
    UserHistory { slot: user.slot.0, id: user.user_id.as_arc().clone(), positives, side_features: circumstances }
}

impl SnapshotInput {
    fn item_number(&self, items: &mut ItemInterner, item: &str) -> docent_types::Result<u32> {
        let number = items.intern(item, || self.hasher.slot(&TenantId::default(), item).0);
        number.map_err(|error| docent_types::Error::new(ErrorKind::Corrupt, error.to_string()))
    }
}

impl UserInput for SnapshotInput {
    fn users(&self, vworker: u16, items: &mut ItemInterner) -> Result<Vec<UserHistory>, TrainError> {
        let (pin, slots) = self.shard_for_virtual_worker(Keyspace::Users, vworker)?;
        let mut found = Vec::new();
        let number = &mut |item: &str| self.item_number(items, item);
        scan_training_users(&*pin.view, &TenantId::default(), slots, &self.schema, number, &mut |user| {
            found.push(to_user_history(user));
            Ok(ControlFlow::Continue(()))
        })
        .map_err(input_error)?;
        Ok(found)
    }

    fn user(&self, vworker: u16, id: &str, items: &mut ItemInterner) -> Result<Option<UserHistory>, TrainError> {
        let (pin, _) = self.shard_for_virtual_worker(Keyspace::Users, vworker)?;
        let user_id = UserId::new(id).map_err(input_error)?;
        let number = &mut |item: &str| self.item_number(items, item);
        let shard = UserShard::new(self.hasher);
        let found = shard.training_user(&*pin.view, &TenantId::default(), &user_id, &self.schema, number);
        Ok(found.map_err(input_error)?.map(to_user_history))
    }

    fn clicked_recommendations(&self, vworker: u16, id: &str) -> Result<Vec<ClickedRecommendation>, TrainError> {
        if self.schema.recommendations.is_none() {
            return Ok(Vec::new());
        }
        let ((pin, _), user_id) =
            (self.shard_for_virtual_worker(Keyspace::Users, vworker)?, UserId::new(id).map_err(input_error)?);
        let shard = UserShard::new(self.hasher);
        shard
            .stored_recommendations(&TenantId::default(), &user_id)
            .read_clicked(&*pin.view, &self.schema)
            .map_err(input_error)
    }

    fn schema_revision(&self) -> u64 {
        self.schema.revision
    }

    fn snapshot_position(&self, vworker: u16) -> Result<u64, TrainError> {
        Ok(self.shard_for_virtual_worker(Keyspace::Users, vworker)?.0.position.index)
    }

    fn changed_users(&self, vworker: u16, since: u64) -> Result<Option<Vec<Arc<str>>>, TrainError> {
        let (pin, slots) = self.shard_for_virtual_worker(Keyspace::Users, vworker)?;
        let is_here = |id: &Arc<str>| slots.contains(self.hasher.slot(&TenantId::default(), id));
        let changed = pin.changes.changed_between(since, pin.position.index);
        Ok(changed.map(|changed| changed.into_iter().filter(is_here).collect()))
    }
}

impl ItemInput for SnapshotInput {
    fn items(&self, vworker: u16) -> Result<Vec<ItemInfo>, TrainError> {
        let (pin, slots) = self.shard_for_virtual_worker(Keyspace::Items, vworker)?;
        let cut = pin.position.index;
        let is_unchanged =
            |since| since <= cut && pin.changes.changed_between(since, cut).is_some_and(|changed| changed.is_empty());
        if let Some(known) = self.item_cache.get(vworker, is_unchanged) {
            return Ok(known);
        }
        let tenant = TenantId::default();
        let mut found = Vec::new();
        scan_item_records(&*pin.view, &tenant, slots, &mut |slot, ItemRecord { item, is_taken_down }| {
            found.push(ItemInfo {
                slot: slot.0,
                id: item.item_id.as_arc().clone(),
                categories: item.categories.into_iter().map(Arc::from).collect(),
                is_visible: !is_taken_down,
            });
            Ok(ControlFlow::Continue(()))
        })
        .map_err(input_error)?;
        metrics::counter!("docent_train_items_read_total").increment(found.len() as u64);
        self.item_cache.put(vworker, cut, &found);
        Ok(found)
    }

    fn visit_items(&self, vworker: u16, visit: &mut dyn FnMut(&Item)) -> Result<(), TrainError> {
        let (pin, slots) = self.shard_for_virtual_worker(Keyspace::Items, vworker)?;
        let read = scan_item_records(&*pin.view, &TenantId::default(), slots, &mut |_, record| {
            visit(&record.item);
            Ok(ControlFlow::Continue(()))
        });
        read.map_err(input_error)
    }

    fn schema(&self) -> Arc<Schema> {
        self.schema.clone()
    }
}

/// Parts of earlier versions, pulled first where they are not here.
pub struct ModelPartFetcher {
    /// The local part store.
    pub part_store: Arc<PartStore>,
    pub peer_client: Arc<dyn PeerClient>,
}

impl PartSource for ModelPartFetcher {
    fn get<'a>(&'a self, part: &'a PartRef) -> BoxFuture<'a, Result<Vec<u8>, TrainError>> {
        let from: Vec<NodeId> = part.holders.iter().copied().map(NodeId).collect();
        async move {
            let found = self.part_store.fetch(&part.blake3, part.bytes, &from, &*self.peer_client).await;
            found.map_err(|error| input_error(format!("the version to go on from cannot be read: {}", error.message)))
        }
        .boxed()
    }
}

/// Finished parts go to this node's disk, under their hash.
pub struct DiskPartSink(pub Arc<PartStore>);

impl PartSink for DiskPartSink {
    fn put(&self, parts: &mut dyn Iterator<Item = (PublishedPart, Vec<u8>)>) -> Result<(), TrainError> {
        let put = self.0.put_all(parts.map(|(part, bytes)| (part.blake3, bytes)));
        put.map_err(|error| TrainError::Sink(error.message))
    }
}
