//! Serves a user's blocks to a gateway that cannot reach the shard's leader.
//! See `docs/design/serving.md#blocks-without-a-leader`.

use crate::replicas::backup::ensure_not_restoring;
use crate::replicas::local_replica::{LocalReplica, UserReplicaState};
use crate::replicas::state_machine::applied_index;
use docent_proto::internal::shard::ReplicaBlocks;
use docent_shard::lifecycle::split::{SplitPhase, read_split_record};
use docent_types::command::UserCommand;
use docent_types::split::SplitCommand;
use docent_types::{Error, ErrorKind, Keyspace, ReplicaId, Result, UserId, codec};

/// Returns every item that a user may have blocked, from this replica's state and the unapplied tail of its log.
///
/// The child of a split responds even before it is activated, because its log has all of its parent's records by the
/// time the parent can retire.
///
/// # Errors
/// Returns `Unavailable` if the replica's log may be missing entries, for example while it is catching up. Also fails
/// if the store cannot be read.
pub(crate) fn read(replica: &LocalReplica, users: &UserReplicaState, user_id: &UserId) -> Result<ReplicaBlocks> {
    ensure_not_restoring(replica)?;

    // Take the view of the state before reading the end of the log, so that an entry that is applied in between appears
    // in at least one of them.
    let view = replica.store.view()?;
    let Some(tail) = replica.group.log_tail(applied_index(view.applied()?)?) else {
        let message = format!("this replica of shard {} is catching up", replica.shard_id);
        return Err(Error::new(ErrorKind::Unavailable, message));
    };
    let mut pending = Vec::new();
    for command in tail.commands {
        if let Some(payload) = command.payload {
            pending.push((command.index, codec::decode("a command of a user shard", &payload)?));
        }
    }
    // The phase is read from the same view, because the one in memory is updated a moment later.
    if matches!(read_split_record(&view, Keyspace::Users)?.unwrap_or_default().phase, SplitPhase::Retired(_)) {
        return Err(Error::shard_retired(replica.shard_id));
    }
    let retirements = pending.iter().filter_map(|(_, command)| match command {
        UserCommand::Split(SplitCommand::Retire { split, .. }) => Some(*split),
        _ => None,
    });
    let pending_splits = retirements.collect();
    let possible = users.machine.possible_blocks(&view, user_id, pending)?;
    Ok(ReplicaBlocks {
        replica: ReplicaId(replica.group.replica_id()),
        voter_sets: tail.voter_sets.into_iter().map(|voters| voters.into_iter().map(ReplicaId).collect()).collect(),
        items: possible.items.into_iter().collect(),
        merged_into: possible.merged_into.into_iter().collect(),
        pending_splits,
    })
}
