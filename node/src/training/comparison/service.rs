//! Answers a driver's reads of this node's training snapshot, and a gateway's reads of the lists that it has kept.

use super::snapshot_reads::SplitReader;
use super::store::ComparisonStore;
use crate::internal_error;
use crate::training::input::holdout_rule;
use crate::training::snapshot::{TrainingSnapshots, pinned_shard_for, virtual_worker_slots};
use bytes::Bytes;
use docent_placement::SlotHasher;
use docent_proto::internal::comparison::{ComparisonAction, ComparisonRequest};
use docent_rpc::RpcHandler;
use docent_runtime::{BlockingExecutor, Deadline};
use docent_shard::UserShard;
use docent_types::comparison::EventSplit;
use docent_types::schema::Schema;
use docent_types::{Error, ErrorKind, Keyspace, Result, codec};
use futures::future::BoxFuture;
use std::sync::Arc;

/// The handler of `ServiceId::Comparisons`.
#[derive(Clone)]
pub(crate) struct ComparisonService {
    pub(crate) snapshots: Arc<TrainingSnapshots>,
    pub(crate) store: Arc<ComparisonStore>,
    pub(crate) hasher: SlotHasher,
    /// The setting `serving.history_max`.
    pub(crate) history_max: usize,
    pub(crate) threads: BlockingExecutor,
}

impl RpcHandler for ComparisonService {
    fn call(&self, body: Bytes, _deadline: Deadline) -> BoxFuture<'static, Result<Bytes>> {
        let service = self.clone();
        let work = self.threads.run_blocking(move || service.handle(codec::decode("a comparison's request", &body)?));
        Box::pin(async move { work.await.map_err(internal_error)? })
    }
}

impl ComparisonService {
    fn handle(&self, request: ComparisonRequest) -> Result<Bytes> {
        let ComparisonRequest { job, epoch, action } = request;
        match action {
            ComparisonAction::SampleTimes { virtual_worker, schema, split } => {
                Ok(codec::encode(&self.open(job, epoch, virtual_worker, schema, &split)?.sample_times()?))
            }
            ComparisonAction::SampleUsers { virtual_worker, schema, split, ignored_items, limit } => {
                let reader = self.open(job, epoch, virtual_worker, schema, &split)?;
                Ok(codec::encode(&reader.sample_users(&ignored_items, limit as usize)?))
            }
            ComparisonAction::SetSplit(split) => Ok(codec::encode(&self.snapshots.set_split(job, epoch, split)?)),
            ComparisonAction::CountLikes { virtual_worker } => {
                Ok(codec::encode(&self.open_as_candidate(job, epoch, virtual_worker)?.count_likes()?))
            }
            ComparisonAction::ReadHistories { virtual_worker, histories } => {
                let reader = self.open_as_candidate(job, epoch, virtual_worker)?;
                let read = histories.iter().map(|request| reader.read_history(request, self.history_max));
                Ok(codec::encode(&read.collect::<Result<Vec<_>>>()?))
            }
            ComparisonAction::ReadUsers { start, budget } => {
                Ok(codec::encode(&self.store.read_users(job, epoch, start, budget)))
            }
        }
    }

    /// Opens a virtual worker's users with the schema and the split of the attempt's training.
    fn open_as_candidate(&self, job: u64, epoch: u64, virtual_worker: u16) -> Result<SplitReader> {
        let (_, schema) = self.snapshots.get(job, epoch)?;
        let split = self.snapshots.split(job, epoch)?;
        let split = split.ok_or_else(|| Error::new(ErrorKind::NotFound, format!("job {job} has no split here")))?;
        self.open(job, epoch, virtual_worker, schema, &split)
    }

    fn open(
        &self,
        job: u64,
        epoch: u64,
        virtual_worker: u16,
        schema: Arc<Schema>,
        split: &EventSplit,
    ) -> Result<SplitReader> {
        let (pinned_shards, _) = self.snapshots.get(job, epoch)?;
        let shard = pinned_shard_for(&pinned_shards, Keyspace::Users, virtual_worker_slots(virtual_worker))?.clone();
        Ok(SplitReader {
            user_shard: UserShard::new(self.hasher),
            rule: holdout_rule(split, &shard, virtual_worker)?,
            shard,
            virtual_worker,
            schema,
            products: self.snapshots.products(job, epoch)?,
            latest_event_ms: self.snapshots.latest_event_ms(job, epoch)?,
        })
    }
}
