//! Planted bugs that need more than a line of code. They are inactive in ordinary builds; see
//! [`docent_types::sabotage`].

use crate::histories::UserRestrictions;
use crate::local_replica::{LocalReplica, ReplicaState, UserReplicaState};
use docent_proto::internal::shard::ShardResponse;
use docent_raft::AppliedState;
use docent_runtime::Deadline;
use docent_types::command::{UserCommand, UserOutcome};
use docent_types::event::EventOutcome;
use docent_types::sabotage::{Bug, is_active};
use docent_types::user::User;
use docent_types::{LogPosition, UserId, codec};
use std::sync::Arc;
use std::time::Duration;

/// Delay before [`Bug::AckBeforeQuorum`] proposes a write that it has already acknowledged.
const WRITE_BEHIND_DELAY: Duration = Duration::from_millis(200);
/// Timeout for that delayed proposal.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the response with which a sabotaged leader acknowledges a write that it has not committed.
pub(crate) fn ack_early(replica: &Arc<LocalReplica>, command: &UserCommand) -> Option<ShardResponse> {
    let status = replica.group.status();
    if !status.is_leader() {
        return None;
    }
    let command = match command {
        UserCommand::Idempotent { command, .. } => command,
        command => command,
    };
    let position = LogPosition { shard: replica.shard_id, index: status.last_index.map_or(0, |last| last + 1) };
    match (command, &replica.state) {
        (UserCommand::Append { events, .. }, _) if is_active(Bug::AckBeforeQuorum) => {
            write_behind(replica.clone(), command);
            let outcome = UserOutcome::Events(vec![EventOutcome::Accepted; events.len()]);
            Some(ShardResponse::WroteUsers { position, outcome })
        }
        (UserCommand::SetConsent { user_id, consent, .. }, ReplicaState::Users(users))
            if is_active(Bug::OptOutOnlyInCache) =>
        {
            users.sabotaged_consents.put(user_id.clone(), *consent);
            Some(ShardResponse::WroteUsers { position, outcome: UserOutcome::Done })
        }
        _ => None,
    }
}

#[allow(clippy::disallowed_methods, reason = "a bug has no supervisor")]
fn write_behind(replica: Arc<LocalReplica>, command: &UserCommand) {
    let payload = codec::encode(command);
    tokio::spawn(async move {
        tokio::time::sleep(WRITE_BEHIND_DELAY).await;
        // Nobody waits for the outcome: that is the bug.
        replica.propose(payload, Deadline::after(PROPOSAL_TIMEOUT)).await.ok();
    });
}

/// Overrides a user's consent with the one that [`Bug::OptOutOnlyInCache`] holds in memory.
pub(crate) fn with_cached_consent(
    users: &UserReplicaState,
    user: &UserId,
    restrictions: Option<UserRestrictions>,
) -> Option<UserRestrictions> {
    let Some(consent) = users.sabotaged_consents.get(user) else { return restrictions };
    Some(UserRestrictions { consent, ..restrictions.unwrap_or_default() })
}

/// Like [`with_cached_consent`], for a user as the API shows it.
pub(crate) fn user_with_cached_consent(users: &UserReplicaState, user: Option<User>) -> Option<User> {
    user.map(|user| User { consent: users.sabotaged_consents.get(&user.user_id).unwrap_or(user.consent), ..user })
}

/// Returns the index at which an entry is applied. [`Bug::ApplySeesBatch`] uses the last index of the batch, which
/// differs between replicas.
pub(crate) fn sequence_number(index: u64, applied: &AppliedState) -> u64 {
    applied.last_entry.filter(|_| is_active(Bug::ApplySeesBatch)).map_or(index, |last| last.index)
}
