//! The task that gives items the embeddings of their texts, on the item shards that this node leads.
//!
//! The embeddings go through the log, so each is computed once and all replicas have the same. The task stores nothing
//! else: a new leader scans its shard for the items that lack one, and from then on looks only at those that change.
//! The shards take turns, one batch at a time.

use crate::internal_error;
use crate::models::text_encoders::LocalEncoders;
use crate::replicas::backup::ensure_not_restoring;
use crate::replicas::local_replica::{ItemReplicaState, LocalReplica, LocalReplicas, ReplicaState};
use docent_gateway::Gateway;
use docent_placement::hash::fingerprint;
use docent_proto::internal::text_encoders::EncodingProgress;
use docent_runtime::{BlockingExecutor, Deadline, RecentAlerts};
use docent_shard::items::state_machine::scan_items;
use docent_shard::{ItemShard, StateView};
use docent_types::collection::{CollectionPhase, CollectionState};
use docent_types::command::{ItemCommand, ItemOutcome};
use docent_types::item::Item;
use docent_types::text_encoder::runtime::{EncodingPriority, SentenceEncoder};
use docent_types::text_encoder::{EncoderId, ItemEmbedding, TextEmbedding, TextEncoder};
use docent_types::{Error, ErrorKind, ItemId, ReplicaId, Result, codec};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

/// What the status calls this task if it keeps failing.
const TASK_NAME: &str = "encoding the texts";
/// The interval between checks whether an item has changed. A check reads only memory.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The pause before a shard is tried again after a failure.
const RETRY_PAUSE: Duration = Duration::from_secs(2);
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of ids that a pass holds. If more items need work, another pass follows.
const MAX_QUEUED_ITEMS: usize = 1 << 15;
/// The most items in a log entry.
const MAX_BATCH_ITEMS: usize = 128;
/// A batch takes no further item once its items have this many bytes.
const FULL_BATCH_BYTES: usize = 1 << 20;
/// Embeddings are removed only if the coordinators have confirmed this node's metadata so recently. Otherwise they
/// could be those of an encoder that it does not know yet.
const MAX_METADATA_AGE_MS: u64 = 5_000;

/// What a pass does to the items of a shard.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum EmbeddingWork {
    Add(EncoderId),
    RemoveExcept(Vec<EncoderId>),
}

impl EmbeddingWork {
    fn is_needed_by(&self, item: &Item) -> bool {
        match self {
            EmbeddingWork::Add(encoder) => item.needs_embedding(*encoder),
            EmbeddingWork::RemoveExcept(kept) => {
                item.text_embeddings.iter().any(|embedding| !kept.contains(&embedding.encoder))
            }
        }
    }
}

/// One kind of work on one replica.
type WorkKey = (ReplicaId, EmbeddingWork);

/// The items that needed work at one point of the log.
#[derive(Default)]
struct ItemPass {
    log_index: u64,
    queue: Vec<ItemId>,
    /// The number of those items for which the queue had no room.
    left_out_count: u64,
}

#[derive(Default)]
struct WorkState {
    /// No item that was last changed up to this log index needs the work.
    done_index: Option<u64>,
    pass: Option<ItemPass>,
    /// The last failure, with the time until which nothing is tried.
    failure: Option<(String, Deadline)>,
}

/// The part of a [`WorkState`] that is reported.
#[derive(Clone, Default)]
struct WorkSummary {
    done_index: Option<u64>,
    waiting_items: u64,
    error: Option<String>,
}

/// The task that encodes items' texts.
pub(crate) struct TextEncoding {
    replicas: Arc<LocalReplicas>,
    encoders: Arc<LocalEncoders>,
    gateway: Gateway,
    recent_alerts: RecentAlerts,
    threads: BlockingExecutor,
    summaries: Mutex<BTreeMap<WorkKey, WorkSummary>>,
}

impl TextEncoding {
    pub(crate) fn new(
        replicas: Arc<LocalReplicas>,
        encoders: Arc<LocalEncoders>,
        gateway: Gateway,
        recent_alerts: RecentAlerts,
        threads: BlockingExecutor,
    ) -> TextEncoding {
        TextEncoding { replicas, encoders, gateway, recent_alerts, threads, summaries: Mutex::default() }
    }

    /// Returns how far an encoder has got with a replica that this node leads.
    pub(crate) fn progress(&self, replica: &LocalReplica, encoder: EncoderId) -> EncodingProgress {
        let summary = self.summaries.lock().get(&(replica.replica_id, EmbeddingWork::Add(encoder))).cloned();
        let WorkSummary { done_index, waiting_items, error } = summary.unwrap_or_default();
        let change_index = replica.state.changes().last_change_index();
        EncodingProgress { shard: replica.shard_id, change_index, encoded_index: done_index, waiting_items, error }
    }

    /// Runs for the life of the node.
    pub(crate) async fn run(self: Arc<Self>) -> Result<()> {
        let mut states: BTreeMap<WorkKey, WorkState> = BTreeMap::new();
        loop {
            let mut previous_states = std::mem::take(&mut states);
            let mut has_advanced = false;
            for replica in self.replicas.owning_slots() {
                let ReplicaState::Items(items) = &replica.state else { continue };
                let metadata = self.gateway.newest_metadata();
                let Some(collection) = metadata.collections.get(replica.shard_id.collection) else { continue };
                for work in required_work(collection, &replica) {
                    let key = (replica.replica_id, work);
                    let mut state = previous_states.remove(&key).unwrap_or_default();
                    let leader = LeadingReplica { task: &self, collection, replica: &replica, items, work: &key.1 };
                    has_advanced |= leader.advance(&mut state).await;
                    self.summaries.lock().insert(key.clone(), state.summary());
                    states.insert(key, state);
                }
            }
            self.summaries.lock().retain(|key, _| states.contains_key(key));
            if !has_advanced {
                tokio::time::sleep(CHECK_INTERVAL).await; // No notification tells this task of a new leadership.
            }
        }
    }
}

/// A restore brings the embeddings before their encoders, so nothing is done until it has ended.
fn required_work(collection: &CollectionState, replica: &LocalReplica) -> Vec<EmbeddingWork> {
    if collection.text_encoders.is_none() || collection.phase() != CollectionPhase::Active || !replica.group.is_leader()
    {
        return Vec::new();
    }
    let mut in_use: Vec<EncoderId> = collection.encoders_in_use().into_iter().map(TextEncoder::id).collect();
    let mut work: Vec<EmbeddingWork> = in_use.iter().copied().map(EmbeddingWork::Add).collect();
    in_use.sort_unstable();
    work.push(EmbeddingWork::RemoveExcept(in_use));
    work
}

impl WorkState {
    fn summary(&self) -> WorkSummary {
        WorkSummary {
            done_index: self.done_index,
            waiting_items: self.pass.as_ref().map_or(0, |pass| pass.queue.len() as u64 + pass.left_out_count),
            error: self.failure.as_ref().map(|(message, _)| message.clone()),
        }
    }
}

/// One kind of work on a replica that this node leads.
struct LeadingReplica<'a> {
    task: &'a TextEncoding,
    collection: &'a CollectionState,
    replica: &'a LocalReplica,
    items: &'a ItemReplicaState,
    work: &'a EmbeddingWork,
}

impl LeadingReplica<'_> {
    /// Takes the next step if one is due. Returns true if the next one should follow without a pause.
    async fn advance(&self, state: &mut WorkState) -> bool {
        let is_current = state.done_index.is_some_and(|index| self.items.changes.last_change_index() <= index);
        if is_current || state.failure.as_ref().is_some_and(|(_, retry_at)| !retry_at.has_passed()) {
            return false;
        }
        let shard = self.replica.shard_id;
        match self.step(state).await {
            Ok(has_advanced) => {
                if state.failure.take().is_some() {
                    self.task.recent_alerts.record_maintenance_success(TASK_NAME, shard);
                }
                has_advanced
            }
            Err(error) => {
                tracing::debug!(%shard, %error, "could not update the embeddings of items");
                self.task.recent_alerts.record_maintenance_failure(TASK_NAME, shard, &error.message);
                state.failure = Some((error.message, Deadline::after(RETRY_PAUSE)));
                false
            }
        }
    }

    async fn step(&self, state: &mut WorkState) -> Result<bool> {
        let mut has_advanced = false;
        if let Some(pass) = &mut state.pass {
            let done_count = self.write_batch(&pass.queue[pass.queue.len().saturating_sub(MAX_BATCH_ITEMS)..]).await?;
            pass.queue.truncate(pass.queue.len() - done_count);
            has_advanced = done_count > 0;
        } else {
            state.pass = Some(self.find_items(state.done_index).await?);
        }
        match state.pass.take_if(|pass| pass.queue.is_empty()) {
            Some(ended) if ended.left_out_count == 0 => state.done_index = Some(ended.log_index),
            // The next pass begins at once, so that the items which were left out are always counted as waiting.
            Some(_) => {
                state.pass = Some(self.find_items(state.done_index).await?).filter(|pass| !pass.queue.is_empty())
            }
            None => {}
        }
        Ok(has_advanced)
    }

    /// Finds the items that need work among those that have changed since `done_index`, or else among all.
    async fn find_items(&self, done_index: Option<u64>) -> Result<ItemPass> {
        ensure_not_restoring(self.replica)?;
        // The view is taken later, so it has every change up to this index.
        let log_index = self.items.changes.last_recorded_index();
        let changed_ids = done_index.and_then(|index| self.items.changes.changed_between(index, log_index));
        let view = self.replica.view()?;
        let machine = self.items.machine;
        let slots = self.replica.slots;
        let work = self.work.clone();
        let find = move || {
            let mut pass = ItemPass { log_index, ..ItemPass::default() };
            let mut consider = |item: Item| match work.is_needed_by(&item) {
                true if pass.queue.len() < MAX_QUEUED_ITEMS => pass.queue.push(item.item_id),
                true => pass.left_out_count += 1,
                false => {}
            };
            if let Some(ids) = changed_ids {
                for id in ids {
                    if let Some(state) = machine.item(&*view, &ItemId::new(&*id)?)? {
                        consider(state.item);
                    }
                }
            } else {
                scan_items(&*view, slots, &mut |state| {
                    consider(state.item);
                    Ok(ControlFlow::Continue(()))
                })?;
            }
            Ok(pass)
        };
        self.task.threads.run_blocking(find).await.map_err(internal_error)?
    }

    /// Does the work for some of the last `ids`, and returns how many. That is 0 if it has to wait.
    async fn write_batch(&self, ids: &[ItemId]) -> Result<usize> {
        let view = self.replica.view()?;
        let machine = self.items.machine;
        let ids = ids.to_vec();
        let work = self.work.clone();
        let read = move || read_batch(machine, &*view, &ids, &work);
        let (done_count, items) = self.task.threads.run_blocking(read).await.map_err(internal_error)??;
        if items.is_empty() {
            return Ok(done_count);
        }

        let command = match self.work {
            EmbeddingWork::Add(id) => {
                let Some(encoder) = self.collection.text_encoder(*id) else { return Ok(0) };
                let Some(model) = self.task.encoders.model(encoder)? else { return Ok(0) };
                let id = *id;
                let encode = move || encode_items(&*model, id, items);
                ItemCommand::PutEmbeddings(self.task.threads.run_blocking(encode).await.map_err(internal_error)?)
            }
            EmbeddingWork::RemoveExcept(kept) => {
                if self.task.gateway.metadata_age_ms().is_none_or(|age_ms| age_ms > MAX_METADATA_AGE_MS) {
                    return Ok(0);
                }
                let item_ids = items.into_iter().map(|item| item.item_id).collect();
                ItemCommand::RemoveEmbeddings { item_ids, kept: kept.clone() }
            }
        };
        let (_, outcome) = self.replica.propose(codec::encode(&command), Deadline::after(PROPOSAL_TIMEOUT)).await?;
        if codec::decode::<ItemOutcome>("a write's outcome", &outcome)? != ItemOutcome::Done {
            return Err(Error::new(
                ErrorKind::Unavailable,
                format!("shard {} accepts no writes", self.replica.shard_id),
            ));
        }
        if let ItemCommand::PutEmbeddings(embeddings) = command {
            metrics::counter!("docent_texts_encoded_total").increment(embeddings.len() as u64);
        }
        Ok(done_count)
    }
}

/// Reads items from the end of `ids` until the batch is full. Returns the number of ids that it has looked at, and the
/// items that still need the work.
fn read_batch(
    machine: ItemShard,
    view: &dyn StateView,
    ids: &[ItemId],
    work: &EmbeddingWork,
) -> Result<(usize, Vec<Item>)> {
    let mut items = Vec::new();
    let mut read_count = 0;
    let mut batch_bytes = 0;
    for id in ids.iter().rev() {
        read_count += 1;
        if let Some(state) = machine.item(view, id)?.filter(|state| work.is_needed_by(&state.item)) {
            batch_bytes += codec::encoded_len(&state.item);
            items.push(state.item);
        }
        if batch_bytes >= FULL_BATCH_BYTES {
            break;
        }
    }
    Ok((read_count, items))
}

fn encode_items(model: &dyn SentenceEncoder, encoder: EncoderId, items: Vec<Item>) -> Vec<ItemEmbedding> {
    let texts: Vec<String> = items.iter().map(|item| item.text_to_encode().unwrap_or_default()).collect();
    let vectors = model.encode(&texts, EncodingPriority::Background);
    let mut embeddings = Vec::with_capacity(items.len());
    for ((item, text), vector) in items.into_iter().zip(&texts).zip(&vectors) {
        let embedding = TextEmbedding::quantize(encoder, vector);
        embeddings.push(ItemEmbedding { item_id: item.item_id, text_fingerprint: fingerprint(text), embedding });
    }
    embeddings
}
