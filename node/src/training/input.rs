//! Pinned views as the trainer's input, and the disk as its sink.

use super::cut::{Cuts, Pinned};
use super::items::KnownItems;
use crate::parts::Parts;
use docent_placement::SlotHasher;
use docent_placement::initial::WORKER_SLOTS;
use docent_rpc::Caller;
use docent_shard::UserShard;
use docent_shard::item::records;
use docent_shard::record::ItemRecord;
use docent_shard::training::{Pair, TrainingUser, training_users};
use docent_train::input::Inputs;
use docent_train::{
    Earlier, Error, ItemInfo, ItemInput, ItemNumbers, PartInfo, PartSink, PartSource, Positive, UserHistory, UserInput,
};
use docent_types::context::Circumstances;
use docent_types::item::Item;
use docent_types::schema::Schema;
use docent_types::served::Clicked;
use docent_types::{Keyspace, Kind, NodeId, ShardId, SlotRange, TenantId, UserId};
use futures::FutureExt;
use futures::future::BoxFuture;
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

/// The inputs of this node.
pub struct NodeInputs {
    pub cuts: Arc<Cuts>,
    /// The cluster's slot hash.
    pub hasher: SlotHasher,
    /// Items as the last job read them.
    pub known: Arc<KnownItems>,
}

struct Input {
    pinned: BTreeMap<ShardId, Pinned>,
    hasher: SlotHasher,
    schema: Arc<Schema>,
    known: Arc<KnownItems>,
}

fn input_error(error: impl std::fmt::Display) -> Error {
    Error::Input(error.to_string())
}

impl NodeInputs {
    fn open(&self, job: u64, epoch: u64) -> Result<Arc<Input>, Error> {
        let (pinned, schema) = self.cuts.get(job, epoch).map_err(input_error)?;
        Ok(Arc::new(Input { pinned, hasher: self.hasher, schema, known: self.known.clone() }))
    }
}

impl Inputs for NodeInputs {
    fn users(&self, job: u64, epoch: u64) -> Result<Arc<dyn UserInput>, Error> {
        Ok(self.open(job, epoch)?)
    }

    fn items(&self, job: u64, epoch: u64) -> Result<Arc<dyn ItemInput>, Error> {
        Ok(self.open(job, epoch)?)
    }
}

impl Input {
    /// The pinned shard that owns a virtual worker's slots.
    fn of(&self, keyspace: Keyspace, vworker: u16) -> Result<(&Pinned, SlotRange), Error> {
        let first = vworker * WORKER_SLOTS;
        let slots = SlotRange { first, end: first + WORKER_SLOTS };
        let owner = |(id, pin): &(&ShardId, &Pinned)| id.keyspace == keyspace && pin.slots.overlaps(slots);
        let found = self.pinned.iter().find(owner).map(|(_, pin)| pin);
        let pin =
            found.ok_or_else(|| input_error(format!("slots {first}.. of {keyspace:?} are not pinned on this node")))?;
        Ok((pin, slots))
    }
}

/// As the trainer takes it.
fn history(user: TrainingUser) -> UserHistory {
    let positive = |pair: Pair| Positive {
        item: pair.item,
        confidence: pair.confidence,
        last_ts_ms: pair.last_ms,
        since: pair.since,
    };
    let positives = user.positives.into_iter().map(positive).collect();
    let circumstances = Some(user.circumstances).filter(|known| *known != Circumstances::default()).map(Arc::new);
    UserHistory { slot: user.slot.0, id: user.user_id.as_arc().clone(), positives, circumstances }
}

impl Input {
    fn number(&self, items: &mut ItemNumbers, item: &str) -> docent_types::Result<u32> {
        let number = items.number(item, || self.hasher.slot(&TenantId::default(), item).0);
        number.map_err(|error| docent_types::Error::new(Kind::Corrupt, error.to_string()))
    }
}

impl UserInput for Input {
    fn users(&self, vworker: u16, items: &mut ItemNumbers) -> Result<Vec<UserHistory>, Error> {
        let (pin, slots) = self.of(Keyspace::Users, vworker)?;
        let mut found = Vec::new();
        let number = &mut |item: &str| self.number(items, item);
        training_users(&*pin.view, &TenantId::default(), slots, &self.schema, number, &mut |user| {
            found.push(history(user));
            Ok(ControlFlow::Continue(()))
        })
        .map_err(input_error)?;
        Ok(found)
    }

    fn user(&self, vworker: u16, id: &str, items: &mut ItemNumbers) -> Result<Option<UserHistory>, Error> {
        let (pin, _) = self.of(Keyspace::Users, vworker)?;
        let user_id = UserId::new(id).map_err(input_error)?;
        let number = &mut |item: &str| self.number(items, item);
        let shard = UserShard::new(self.hasher);
        let found = shard.training_user(&*pin.view, &TenantId::default(), &user_id, &self.schema, number);
        Ok(found.map_err(input_error)?.map(history))
    }

    fn clicked(&self, vworker: u16, id: &str) -> Result<Vec<Clicked>, Error> {
        if self.schema.recommendations.is_none() {
            return Ok(Vec::new());
        }
        let ((pin, _), user_id) = (self.of(Keyspace::Users, vworker)?, UserId::new(id).map_err(input_error)?);
        let shard = UserShard::new(self.hasher);
        shard.answers(&TenantId::default(), &user_id).clicked(&*pin.view, &self.schema).map_err(input_error)
    }

    fn schema(&self) -> u64 {
        self.schema.revision
    }

    fn cut(&self, vworker: u16) -> Result<u64, Error> {
        Ok(self.of(Keyspace::Users, vworker)?.0.position.index)
    }

    fn changed(&self, vworker: u16, since: u64) -> Result<Option<Vec<Arc<str>>>, Error> {
        let (pin, slots) = self.of(Keyspace::Users, vworker)?;
        let is_here = |id: &Arc<str>| slots.contains(self.hasher.slot(&TenantId::default(), id));
        let changed = pin.changes.between(since, pin.position.index);
        Ok(changed.map(|changed| changed.into_iter().filter(is_here).collect()))
    }
}

impl ItemInput for Input {
    fn items(&self, vworker: u16) -> Result<Vec<ItemInfo>, Error> {
        let (pin, slots) = self.of(Keyspace::Items, vworker)?;
        let cut = pin.position.index;
        let is_unchanged =
            |since| since <= cut && pin.changes.between(since, cut).is_some_and(|changed| changed.is_empty());
        if let Some(known) = self.known.get(vworker, is_unchanged) {
            return Ok(known);
        }
        let tenant = TenantId::default();
        let mut found = Vec::new();
        records(&*pin.view, &tenant, slots, &mut |slot, ItemRecord { item, is_taken_down }| {
            found.push(ItemInfo {
                slot: slot.0,
                id: item.item_id.as_arc().clone(),
                categories: item.categories.into_iter().map(Arc::from).collect(),
                live: !is_taken_down,
            });
            Ok(ControlFlow::Continue(()))
        })
        .map_err(input_error)?;
        metrics::counter!("docent_train_items_read_total").increment(found.len() as u64);
        self.known.put(vworker, cut, &found);
        Ok(found)
    }

    fn visit(&self, vworker: u16, visit: &mut dyn FnMut(&Item)) -> Result<(), Error> {
        let (pin, slots) = self.of(Keyspace::Items, vworker)?;
        let read = records(&*pin.view, &TenantId::default(), slots, &mut |_, record| {
            visit(&record.item);
            Ok(ControlFlow::Continue(()))
        });
        read.map_err(input_error)
    }

    fn declared(&self) -> Arc<Schema> {
        self.schema.clone()
    }
}

/// Parts of earlier versions, pulled first where they are not here.
pub struct VersionParts {
    /// The local part store.
    pub parts: Arc<Parts>,
    pub caller: Arc<dyn Caller>,
}

impl PartSource for VersionParts {
    fn get<'a>(&'a self, part: &'a Earlier) -> BoxFuture<'a, Result<Vec<u8>, Error>> {
        let from: Vec<NodeId> = part.holders.iter().copied().map(NodeId).collect();
        async move {
            let found = self.parts.fetch(&part.blake3, part.bytes, &from, &*self.caller).await;
            found.map_err(|error| input_error(format!("the version to go on from cannot be read: {}", error.message)))
        }
        .boxed()
    }
}

/// Finished parts go to this node's disk, under their hash.
pub struct DiskSink(pub Arc<Parts>);

impl PartSink for DiskSink {
    fn put(&self, parts: &mut dyn Iterator<Item = (PartInfo, Vec<u8>)>) -> Result<(), Error> {
        let put = self.0.put_all(parts.map(|(part, bytes)| (part.blake3, bytes)));
        put.map_err(|error| Error::Sink(error.message))
    }
}
