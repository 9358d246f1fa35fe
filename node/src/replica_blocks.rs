//! Answers a gateway that needs a user's blocks and cannot reach the shard's leader (decision 0057).

use crate::backup::ensure_not_restoring;
use crate::local_replica::{LocalReplica, UserReplicaState};
use crate::state_machine::applied_index;
use docent_proto::internal::shard::ReplicaBlocks;
use docent_types::{Error, ErrorKind, ReplicaId, Result, TenantId, UserId, codec};

/// Reads what a user may have blocked, from this replica's state and the rest of its log.
///
/// # Errors
/// `Unavailable` if the replica cannot vouch for its log; the store's.
pub(crate) fn read(
    hosted: &LocalReplica,
    users: &UserReplicaState,
    tenant: &TenantId,
    user_id: &UserId,
) -> Result<ReplicaBlocks> {
    ensure_not_restoring(hosted)?;
    // The view is taken first, so that no entry is applied unseen between it and the tail.
    let view = hosted.store.view()?;
    let Some(tail) = hosted.group.log_tail(applied_index(view.applied()?)?) else {
        let message = format!("this replica of shard {} is catching up", hosted.shard_id);
        return Err(Error::new(ErrorKind::Unavailable, message));
    };
    let mut pending = Vec::new();
    for command in tail.commands {
        if let Some(payload) = command.payload {
            pending.push((command.index, codec::decode("a command of a user shard", &payload)?));
        }
    }
    let possible = users.machine.possible_blocks(&view, tenant, user_id, pending)?;
    Ok(ReplicaBlocks {
        replica: ReplicaId(hosted.group.replica_id()),
        voter_sets: tail.voter_sets.into_iter().map(|voters| voters.into_iter().map(ReplicaId).collect()).collect(),
        items: possible.items.into_iter().collect(),
        merged_into: possible.merged_into.into_iter().collect(),
    })
}
