//! One attempt at a split, on the parent's leader.
//!
//! The records are copied while the parent serves, and every key that changes in the meantime is copied again. Writes
//! pause only for the last of these changes. The progress is not replicated, so a new leader starts a new attempt; the
//! children then keep the records that are still correct.

use super::{STEP_TIMEOUT, SplitDriver, check_outcome, propose_command};
use crate::internal_error;
use crate::models::staging::required_versions;
use crate::replicas::local_replica::LocalReplica;
use docent_runtime::Deadline;
use docent_shard::lifecycle::split::{ChildRecordReader, SplitPhase};
use docent_types::collection::CollectionView;
use docent_types::metadata::ShardPlacement;
use docent_types::split::{
    CopiedRecords, ShardSplit, SplitChunk, SplitCommand, SplitCopyMilestone, SplitProgress, SplitProgressStep,
    SplitState,
};
use docent_types::{Error, ErrorKind, Keyspace, NodeId, Result, ShardId, codec};
use futures::future::{join_all, try_join_all};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The approximate size of one chunk. Each child has one chunk in flight, which bounds the memory of a split and the
/// time for which it delays the other shards' writes in the journal that they share.
const CHUNK_BYTES: usize = 256 << 10;
/// The longest time for which writes are paused. An attempt that cannot finish within it is given up.
const MAX_WRITE_PAUSE: Duration = Duration::from_secs(5);
/// The interval at which the children's replicas are asked whether they are ready.
const READINESS_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The timeout for asking one replica.
const READINESS_TIMEOUT: Duration = Duration::from_millis(500);
/// How long the remaining replicas on live nodes are waited for once a majority of each child is ready.
const MAX_STRAGGLER_WAIT: Duration = Duration::from_secs(10);

/// Fills the children of `split` and retires the parent, which `replica` must lead.
///
/// # Errors
/// Fails if the replica loses its leadership, the split is cancelled, or a child does not respond. Unless the
/// retirement was committed, the parent then continues to serve.
pub(super) async fn run(driver: &SplitDriver, replica: &LocalReplica, split: &ShardSplit) -> Result<()> {
    replica.split.start_tracking_changes();
    let result = async {
        let id = propose_command(replica, SplitCommand::Begin(split.id())).await?;
        SplitAttempt { driver, replica, split, id }.run().await
    };
    let result = result.await;
    replica.split.stop_tracking_changes();
    replica.split.set_progress(None);

    // If this fails too, whichever replica leads the shard next finds it sealed and lets it accept writes again.
    if matches!(replica.split.record().phase, SplitPhase::Sealed { .. })
        && let Err(error) = propose_command(replica, SplitCommand::Stop { cancelled: None }).await
    {
        tracing::debug!(shard = %replica.shard_id, %error, "could not resume writes after an interrupted split");
    }
    result
}

struct SplitAttempt<'a> {
    driver: &'a SplitDriver,
    replica: &'a LocalReplica,
    split: &'a ShardSplit,
    /// The log index of the attempt's `Begin` entry.
    id: u64,
}

/// The progress of filling one child.
struct ChildCopy {
    shard: ShardId,
    reader: ChildRecordReader,
    chunk_count: u64,
}

/// How many replicas of the children could serve.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ChildReadiness {
    TooFew,
    Majority,
    /// A majority, which includes every replica on a live node.
    AllAlive,
}

impl SplitAttempt<'_> {
    async fn run(&self) -> Result<()> {
        let shard = self.replica.shard_id;
        let [lower, upper] = self.split.children.each_ref().map(|child| child.id);
        let started_at = Instant::now();
        tracing::info!(%shard, %lower, %upper, "splitting a shard: copying its records to the new shards");

        let mut children = self.split.children.each_ref().map(|child| ChildCopy {
            shard: child.id,
            reader: ChildRecordReader::new(shard.keyspace, self.driver.hasher, self.replica.slots, child.slots),
            chunk_count: 0,
        });
        self.copy_all_records(&mut children).await?;
        self.report(SplitProgressStep::Loading, 100);
        self.wait_until_children_are_ready(&mut children).await?;

        self.report(SplitProgressStep::Switching, 100);
        let paused_at = Instant::now();
        self.retire_parent(&mut children).await?;
        // If this fails, the children's leaders activate them.
        let deadline = Deadline::after(STEP_TIMEOUT);
        join_all([lower, upper].map(|child| self.send_command(child, SplitCommand::Activate, deadline))).await;

        let write_pause = paused_at.elapsed();
        metrics::histogram!("docent_split_write_pause_seconds").record(write_pause.as_secs_f64());
        tracing::info!(%shard, %lower, %upper, elapsed = ?started_at.elapsed(), ?write_pause, "split a shard");
        Ok(())
    }

    async fn copy_all_records(&self, children: &mut [ChildCopy; 2]) -> Result<()> {
        let slot_count = u32::from(self.replica.slots.end - self.replica.slots.first);
        while children.iter().any(|child| !child.reader.is_finished()) {
            let copied_slots: u32 = children.iter().map(|child| u32::from(child.reader.finished_slot_count())).sum();
            self.report(SplitProgressStep::Copying, (100 * copied_slots / slot_count) as u8);
            self.ensure_still_wanted()?;
            self.copy_changes(children, None).await?;
            try_join_all(children.iter_mut().map(|child| self.copy_page(child))).await?;
        }
        Ok(())
    }

    /// Keeps the children up to date until they can take over without degrading any response.
    async fn wait_until_children_are_ready(&self, children: &mut [ChildCopy; 2]) -> Result<()> {
        let mut majority_since = None;
        loop {
            let metadata = self.driver.cluster_metadata.borrow().clone();
            let view = CollectionView::new(metadata, self.replica.shard_id.collection)?;
            let polls = self.split.children.iter().map(|child| self.child_readiness(&view, child));
            let readiness = join_all(polls).await.into_iter().min().unwrap_or(ChildReadiness::TooFew);
            self.ensure_still_wanted()?;
            self.copy_changes(children, None).await?;
            match readiness {
                _ if self.has_holder_outside_children(&view) => {}
                ChildReadiness::AllAlive => return Ok(()),
                ChildReadiness::Majority => {
                    if majority_since.get_or_insert_with(Instant::now).elapsed() >= MAX_STRAGGLER_WAIT {
                        return Ok(());
                    }
                }
                ChildReadiness::TooFew => majority_since = None,
            }
            tokio::time::sleep(READINESS_POLL_INTERVAL).await; // No event signals that a remote replica is ready.
        }
    }

    /// Returns true while a replica that has left an item shard may still serve, on a node that the children lack. A
    /// take-down in a child would not wait for it.
    fn has_holder_outside_children(&self, view: &CollectionView) -> bool {
        let Some(parent) = view.collection.shards.get(&self.replica.shard_id) else { return false };
        let has_left = |node: NodeId| !parent.is_on_node(node) && !self.split.children[0].is_on_node(node);
        parent.id.keyspace == Keyspace::Items && self.replica.item_holders().into_iter().any(has_left)
    }

    async fn child_readiness(&self, view: &CollectionView, child: &ShardPlacement) -> ChildReadiness {
        let versions = versions_to_load(view, self.replica.shard_id);
        let deadline = Deadline::after(READINESS_TIMEOUT);
        // The voters come first.
        let polls = child.all_replicas().map(|replica| {
            self.driver.gateway.is_child_replica_ready(child.id, replica.node, versions.clone(), deadline)
        });
        let responses = join_all(polls).await;

        let ready_count = responses[..child.replicas.len()].iter().filter(|is_ready| **is_ready).count();
        let mut unready = child.all_replicas().zip(responses).filter(|(_, is_ready)| !is_ready);
        if 2 * ready_count <= child.replicas.len() {
            ChildReadiness::TooFew
        } else if unready.any(|(replica, _)| view.cluster.is_node_alive(replica.node)) {
            ChildReadiness::Majority
        } else {
            ChildReadiness::AllAlive
        }
    }

    /// Pauses writes, copies the last changes, and commits the retirement.
    async fn retire_parent(&self, children: &mut [ChildCopy; 2]) -> Result<()> {
        let sealed_index = propose_command(self.replica, SplitCommand::Seal { attempt: self.id }).await?;
        let record = self.replica.split.record();
        let ring_position = record.ring_position(sealed_index);
        let complete = SplitCopyMilestone::Complete { generation: record.generation + 1, ring_position };
        let last_copy = self.copy_changes(children, Some(complete));
        Deadline::after(MAX_WRITE_PAUSE).run_with_timeout("copying the last changes of a split", last_copy).await?;
        propose_command(self.replica, SplitCommand::Retire { attempt: self.id, split: self.split.id() }).await.map(drop)
    }

    fn ensure_still_wanted(&self) -> Result<()> {
        let metadata = self.driver.cluster_metadata.borrow().clone();
        let current = metadata.shard_split(self.replica.shard_id);
        if !current.is_some_and(|split| split.id() == self.split.id() && split.state == SplitState::Running) {
            return Err(Error::new(ErrorKind::Conflict, "the split was cancelled"));
        }
        if !self.replica.group.is_leader() {
            return Err(Error::new(ErrorKind::NotLeader, "this node no longer leads the shard"));
        }
        Ok(())
    }

    fn report(&self, step: SplitProgressStep, copied_percent: u8) {
        let previous = self.replica.split.set_progress(Some(SplitProgress { step, copied_percent }));
        if previous.is_none_or(|previous| previous.step != step) {
            self.driver.replicas.trigger_heartbeat();
        }
    }

    /// Sends a child its next page, if it has not had all yet.
    async fn copy_page(&self, child: &mut ChildCopy) -> Result<()> {
        if child.reader.is_finished() {
            return Ok(());
        }
        let view = self.replica.view()?;
        let mut reader = child.reader.clone();
        let read = self.driver.threads.run_blocking(move || (reader.read_page(&*view, CHUNK_BYTES), reader));
        let (page, reader) = read.await.map_err(internal_error)?;
        child.reader = reader;
        let milestone = child.reader.is_finished().then_some(SplitCopyMilestone::Filled);
        self.send_chunk(child, page?, milestone).await
    }

    /// Sends both children the records that have changed since the last call, followed by `milestone`.
    async fn copy_changes(&self, children: &mut [ChildCopy; 2], milestone: Option<SplitCopyMilestone>) -> Result<()> {
        let keys: Arc<[Vec<u8>]> = self.replica.split.take_changes()?.into();
        try_join_all(children.iter_mut().map(|child| self.copy_keys(child, keys.clone(), milestone))).await.map(drop)
    }

    async fn copy_keys(
        &self,
        child: &mut ChildCopy,
        keys: Arc<[Vec<u8>]>,
        final_milestone: Option<SplitCopyMilestone>,
    ) -> Result<()> {
        let mut offset = 0;
        loop {
            let view = self.replica.view()?;
            let reader = child.reader.clone();
            let all_keys = keys.clone();
            let read = move || reader.read_changes(&*view, &all_keys[offset..], CHUNK_BYTES);
            let (records, key_count) = self.driver.threads.run_blocking(read).await.map_err(internal_error)??;
            offset += key_count;

            let is_last = offset == keys.len();
            let milestone = if is_last { final_milestone } else { None };
            if !records.writes.is_empty() || milestone.is_some() {
                self.send_chunk(child, records, milestone).await?;
            }
            if is_last {
                return Ok(());
            }
        }
    }

    async fn send_chunk(
        &self,
        child: &mut ChildCopy,
        records: CopiedRecords,
        milestone: Option<SplitCopyMilestone>,
    ) -> Result<()> {
        child.chunk_count += 1;
        let bytes = codec::encoded_len(&records);
        let command =
            SplitCommand::Copy(SplitChunk { attempt: self.id, number: child.chunk_count, records, milestone });
        // A new attempt would read everything again, so a child gets enough time for several elections.
        self.send_command(child.shard, command, Deadline::after(4 * STEP_TIMEOUT)).await?;
        metrics::counter!("docent_split_copied_bytes_total").increment(bytes as u64);
        Ok(())
    }

    async fn send_command(&self, child: ShardId, command: SplitCommand, deadline: Deadline) -> Result<()> {
        check_outcome(child, self.driver.gateway.send_split_command(child, command, deadline).await?)
    }
}

/// Returns the model versions that the children of `parent` must have loaded before they take over: those that serve
/// queries, and those that the parent could switch to.
fn versions_to_load(view: &CollectionView, parent: ShardId) -> Vec<u64> {
    let mut versions = required_versions(view);
    versions.retain(|version| {
        view.collection.models.get(version).is_some_and(|model| model.staged.iter().any(|(shard, _)| *shard == parent))
    });
    versions.extend(view.collection.serving_versions());
    versions.into_iter().collect()
}
