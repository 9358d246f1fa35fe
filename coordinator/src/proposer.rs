//! Proposes commands to the coordinators' Raft group and decodes their outcomes.

use crate::metadata::{CommandOutput, CoordinatorCommand, CoordinatorOutcome};
use docent_raft::{ProposeError, RaftGroup, RaftMember};
use docent_types::metadata::ClusterMetadata;
use docent_types::{Error, ErrorKind, NodeId, Result, codec};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// A handle for proposing commands. Clones use the same group.
#[derive(Clone, Debug)]
pub struct CommandProposer {
    group: RaftGroup,
    metadata: watch::Receiver<Arc<ClusterMetadata>>,
}

impl CommandProposer {
    /// Creates a proposer for `group`, whose applied state is `metadata`.
    pub fn new(group: RaftGroup, metadata: watch::Receiver<Arc<ClusterMetadata>>) -> CommandProposer {
        CommandProposer { group, metadata }
    }

    /// Proposes a command and waits until this coordinator has applied it.
    ///
    /// # Errors
    /// `ErrorKind::Unknown` means that the command may still be applied. After any other error it had no effect.
    pub async fn propose(&self, command: &CoordinatorCommand, timeout: Duration) -> Result<CommandOutput> {
        let payload = codec::encode(command);
        self.metadata.borrow().require_format_of(&payload)?;
        let outcome = match self.group.propose(payload, timeout).await {
            Ok(committed) => codec::decode::<CoordinatorOutcome>("a command outcome", &committed.response)
                .and_then(|outcome| outcome),
            Err(error) => Err(from_propose_error(error)),
        };
        let kind = outcome.as_ref().map_or_else(|error| error.kind.name(), |_| "ok");
        metrics::counter!("docent_coordinator_proposals_total", "outcome" => kind).increment(1);
        outcome
    }

    /// Fails with `NotLeader` and a leader hint unless this coordinator believes that it is the leader.
    pub fn check_leader(&self) -> Result<()> {
        let status = self.group.status();
        if status.is_leader() { Ok(()) } else { Err(not_leader(status.leader)) }
    }

    /// Returns true if this coordinator has heard from a leader or, as the leader, from a majority within `max_age`.
    pub(crate) fn has_contact_with_majority(&self, max_age: Duration) -> bool {
        self.group.millis_since_leader_contact().is_some_and(|age_ms| Duration::from_millis(age_ms) <= max_age)
    }

    /// Waits until this coordinator has confirmed that it leads, and has applied everything that is committed.
    pub(crate) async fn wait_until_current(&self, timeout: Duration) -> Result<()> {
        let confirmed = self.group.read_barrier(timeout).await;
        confirmed.map(drop).map_err(|error| {
            Error::new(ErrorKind::Unavailable, format!("this coordinator cannot confirm that it leads: {error}"))
        })
    }

    pub fn group(&self) -> &RaftGroup {
        &self.group
    }
}

fn not_leader(hint: Option<RaftMember>) -> Error {
    let message = match &hint {
        Some(leader) => format!("this coordinator is not the leader; coordinator {} is", leader.node),
        None => "the coordinators have no leader now; try again in a moment".to_owned(),
    };
    Error::new(ErrorKind::NotLeader, message).with_hint(hint.map(|leader| NodeId(leader.node)))
}

fn from_propose_error(error: ProposeError) -> Error {
    match error {
        ProposeError::NotLeader { hint, .. } => not_leader(hint),
        ProposeError::Overloaded { retry_after_ms, .. } => {
            let message = "the coordinator has too many changes in flight; try again in a moment";
            Error::overloaded(message, u32::try_from(retry_after_ms).unwrap_or(u32::MAX))
        }
        ProposeError::TooLarge { bytes, bytes_max, .. } => {
            Error::new(ErrorKind::Invalid, format!("the change has {bytes} bytes; at most {bytes_max} are allowed"))
        }
        // After any other error the command may have been committed, or may still be. Its outcome is therefore reported
        // as unknown and never as a failure.
        error => Error::new(ErrorKind::Unknown, format!("the change may or may not have been applied: {error}")),
    }
}
