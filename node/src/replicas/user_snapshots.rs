//! Pauses merges and pins the state of a user shard's replica, for the snapshots that are taken for backups, exports
//! and training.
//!
//! Pauses and pins live in this replica's memory only and end by a timeout, so a gateway that dies leaves nothing
//! behind. Losing either is safe: the gateway compares merge versions, which are replicated.

use crate::replicas::backup::ensure_not_restoring;
use crate::replicas::local_replica::{LocalReplica, UserReplicaState};
use crate::replicas::service_state::ServiceState;
use docent_proto::internal::shard::{ShardSnapshot, SnapshotStep};
use docent_runtime::Deadline;
use docent_shard::users::merge;
use docent_store::ShardView;
use docent_types::command::UserCommand;
use docent_types::merge::{MergeActivity, MergeStep};
use docent_types::{Error, ErrorKind, Result};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// The maximum time for which one pause request delays merges and erasures. A snapshot normally needs a few
/// milliseconds.
const MAX_MERGE_PAUSE: Duration = Duration::from_secs(2);
/// The number of snapshots that one replica holds at a time. Each keeps old data on disk and a write buffer in memory.
const MAX_PINNED_SNAPSHOTS: usize = 8;

/// The snapshots that one replica takes part in.
#[derive(Default)]
pub struct ReplicaSnapshots {
    /// The end of each snapshot's pause, by snapshot id.
    pauses: watch::Sender<BTreeMap<u64, Instant>>,
    /// The open snapshots, oldest first.
    pinned: Mutex<Vec<PinnedSnapshot>>,
}

struct PinnedSnapshot {
    snapshot: ShardSnapshot,
    view: Arc<ShardView>,
    pinned_at: Instant,
    lifetime: Duration,
}

impl ServiceState for ReplicaSnapshots {}

impl ReplicaSnapshots {
    /// Waits until no snapshot is being taken, if `command` could begin a merge or an erasure that spans shards.
    /// Steps of those that have already begun never wait, because the snapshot needs them to finish.
    pub(crate) async fn wait_if_merges_paused(&self, command: &UserCommand) {
        let may_span_shards = matches!(
            command.innermost(),
            UserCommand::Merge { step: MergeStep::Freeze, .. } | UserCommand::DeleteUser { .. }
        );
        if !may_span_shards {
            return;
        }
        let mut pauses = self.pauses.subscribe();
        let have_all_ended = |pauses: &BTreeMap<u64, Instant>| pauses.values().all(|end| *end <= Instant::now());
        // The wait is bounded even if snapshots follow one another without a gap. They then have to try again.
        let _ = tokio::time::timeout(MAX_MERGE_PAUSE, pauses.wait_for(have_all_ended)).await;
    }

    /// Drops the pauses and pins that have expired.
    pub(crate) fn expire(&self) {
        self.pinned.lock().retain(|pin| pin.pinned_at.elapsed() < pin.lifetime);
        self.pauses.send_if_modified(|pauses| {
            let count = pauses.len();
            pauses.retain(|_, end| *end > Instant::now());
            pauses.len() != count
        });
    }

    fn pause(&self, snapshot_id: u64) {
        self.pauses.send_modify(|pauses| {
            pauses.insert(snapshot_id, Instant::now() + MAX_MERGE_PAUSE);
        });
    }

    fn resume(&self, snapshot_id: u64) {
        self.pauses.send_if_modified(|pauses| pauses.remove(&snapshot_id).is_some());
    }

    fn pin(&self, pin: PinnedSnapshot) {
        let mut pinned = self.pinned.lock();
        pinned.retain(|other| other.snapshot.id != pin.snapshot.id);
        if pinned.len() == MAX_PINNED_SNAPSHOTS {
            pinned.remove(0);
        }
        pinned.push(pin);
    }
}

/// Executes one step of a snapshot at the shard's leader, and returns the shard's merge activity after it.
pub(crate) async fn apply_step(
    replica: &LocalReplica,
    users: &UserReplicaState,
    snapshot_id: u64,
    step: SnapshotStep,
    deadline: Deadline,
) -> Result<MergeActivity> {
    // A purge reads the activity of every shard. One that is being restored has none.
    if !matches!(step, SnapshotStep::ReadActivity) {
        ensure_not_restoring(replica)?;
    }
    let snapshots = users.services.get::<ReplicaSnapshots>();
    match step {
        SnapshotStep::PauseMerges => snapshots.pause(snapshot_id),
        SnapshotStep::ReadActivity => {}
        SnapshotStep::ResumeMerges => snapshots.resume(snapshot_id),
        SnapshotStep::Pin { lifetime_ms } => {
            let view = current_view(replica, deadline).await?;
            let merge_version = merge::read_merge_activity(&*view)?.version;
            let snapshot = ShardSnapshot { id: snapshot_id, merge_version };
            let lifetime = Duration::from_millis(lifetime_ms);
            snapshots.pin(PinnedSnapshot { snapshot, view, pinned_at: Instant::now(), lifetime });
        }
        SnapshotStep::Release => {
            snapshots.resume(snapshot_id);
            snapshots.pinned.lock().retain(|pin| pin.snapshot.id != snapshot_id);
        }
    }
    let (activity, _) = replica.read_at_leader(deadline, merge::read_merge_activity).await?;
    Ok(activity)
}

/// Returns the state of a user shard as of a snapshot.
///
/// A leader without the pin can still serve if no merge has touched the shard since: its current state then fits the
/// other shards' pinned states just as well.
///
/// # Errors
/// `NotLeader` from a follower without the pin; `NotFound` from a leader that cannot serve the snapshot.
pub(crate) async fn snapshot_view(
    replica: &LocalReplica,
    users: &UserReplicaState,
    snapshot: ShardSnapshot,
    deadline: Deadline,
) -> Result<Arc<ShardView>> {
    let snapshots = users.services.get::<ReplicaSnapshots>();
    let pinned = snapshots.pinned.lock().iter().find(|pin| pin.snapshot == snapshot).map(|pin| pin.view.clone());
    if let Some(view) = pinned {
        return Ok(view);
    }
    let view = current_view(replica, deadline).await?;
    if merge::read_merge_activity(&*view)?.version == snapshot.merge_version {
        return Ok(view);
    }
    let message = format!(
        "the snapshot of shard {} is gone, because its node restarted or gateway.export_deadline_ms has passed, and \
         users were merged since; start again",
        replica.shard_id
    );
    Err(Error::new(ErrorKind::NotFound, message))
}

/// Returns the shard's newest state, read behind the leader's barrier, in a form that can be kept for a long time.
pub(crate) async fn current_view(replica: &LocalReplica, deadline: Deadline) -> Result<Arc<ShardView>> {
    let (view, _) = replica.read_at_leader(deadline, |_| Ok(replica.store.view()?.pin())).await?;
    ensure_not_restoring(replica)?;
    Ok(Arc::new(view))
}
