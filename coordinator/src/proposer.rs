//! Proposes commands to the coordinators' Raft group and decodes their outcomes.

use crate::metadata::{CommandOutput, CoordinatorCommand, CoordinatorOutcome};
use docent_raft::{ProposeError, RaftGroup, RaftMember};
use docent_runtime::{Clock, Deadline, entropy};
use docent_types::metadata::{ClusterMetadata, MetadataPosition, outdated_metadata_error};
use docent_types::{Error, ErrorKind, NodeId, Result, codec};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// How long a leader refuses all work after a node has shown it newer metadata. Each heartbeat of that node renews it.
const OUTDATED_PERIOD: Duration = Duration::from_secs(10);

/// A handle for proposing commands. Clones use the same group.
#[derive(Clone)]
pub struct CommandProposer {
    group: RaftGroup,
    metadata: watch::Receiver<Arc<ClusterMetadata>>,
    clock: Arc<dyn Clock>,
    /// The last term in which this process has begun a timeline.
    timeline_term: Arc<Mutex<Option<u64>>>,
    /// The end of the current [`OUTDATED_PERIOD`].
    outdated_until: Arc<Mutex<Option<Deadline>>>,
}

impl CommandProposer {
    /// Creates a proposer for `group`, whose applied state is `metadata`.
    pub fn new(
        group: RaftGroup,
        metadata: watch::Receiver<Arc<ClusterMetadata>>,
        clock: Arc<dyn Clock>,
    ) -> CommandProposer {
        CommandProposer { group, metadata, clock, timeline_term: Arc::default(), outdated_until: Arc::default() }
    }

    /// Proposes a command and waits until this coordinator has applied it.
    ///
    /// # Errors
    /// `ErrorKind::Unknown` means that the command may still be applied. After any other error it had no effect.
    pub async fn propose(&self, command: &CoordinatorCommand, timeout: Duration) -> Result<CommandOutput> {
        if self.is_outdated() {
            return Err(outdated_metadata_error());
        }
        let deadline = Deadline::after(timeout);
        self.begin_timeline_if_new_leader(timeout).await?;
        self.commit(command, deadline.remaining()).await
    }

    /// Begins a timeline before a term's first change, so that nodes can tell if this leader has forgotten changes.
    async fn begin_timeline_if_new_leader(&self, timeout: Duration) -> Result<()> {
        let term = Some(self.group.status().term);
        let has_begun = *self.timeline_term.lock() == term;
        if has_begun {
            return Ok(());
        }
        let command = CoordinatorCommand::BeginTimeline { id: draw_timeline_id()?, now_ms: self.clock.now_ms() };
        self.commit(&command, timeout).await?;
        *self.timeline_term.lock() = term;
        Ok(())
    }

    async fn commit(&self, command: &CoordinatorCommand, timeout: Duration) -> Result<CommandOutput> {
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

    /// Fails with `NotLeader` and a leader hint unless this coordinator believes that it is the leader, and with
    /// `Unavailable` while it knows that its metadata is outdated.
    pub fn check_leader(&self) -> Result<()> {
        let status = self.group.status();
        if !status.is_leader() {
            return Err(not_leader(status.leader));
        }
        if self.is_outdated() { Err(outdated_metadata_error()) } else { Ok(()) }
    }

    /// Fails if the coordinators lack the metadata that a caller has. If that caller is a `member`, this leader then
    /// refuses all other work too, because nodes that lag would follow its changes.
    pub(crate) async fn check_position(
        &self,
        position: MetadataPosition,
        member: Option<NodeId>,
        timeout: Duration,
    ) -> Result<()> {
        if self.metadata.borrow().supersedes(position) {
            return Ok(());
        }
        let status = self.group.status();
        if !status.is_leader() {
            return Err(not_leader(status.leader));
        }
        // The caller may be watching a coordinator that has applied an entry sooner, or a newer leader.
        self.wait_until_current(timeout).await?;
        if self.metadata.borrow().supersedes(position) {
            return Ok(());
        }

        let error = outdated_metadata_error();
        if let Some(node) = member {
            if !self.is_outdated() {
                tracing::error!(%node, node_index = position.index, "{error}");
            }
            *self.outdated_until.lock() = Some(Deadline::after(OUTDATED_PERIOD));
        }
        Err(error)
    }

    fn is_outdated(&self) -> bool {
        self.outdated_until.lock().is_some_and(|until| !until.has_passed())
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

pub(crate) fn draw_timeline_id() -> Result<u64> {
    let id = entropy::bytes().map(u64::from_le_bytes);
    id.map_err(|error| Error::new(ErrorKind::Internal, format!("cannot draw the id of a timeline: {error}")))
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
