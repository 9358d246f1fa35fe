//! Decides how long a starting node waits for the coordinators, and reports its addresses later if it has to.
//!
//! A member waits only briefly, so that shards stay available while the coordinators are down. A new node can do
//! nothing without them and waits indefinitely: if it exited, its supervisor would restart it with ever longer pauses.

use crate::membership::certificates::NodeCertificates;
use crate::membership::coordinators::{RemoteCoordinators, is_from_foreign_coordinators, is_permanent_error};
use crate::membership::identity::NodeIdentity;
use crate::membership::join::join;
use crate::settings::NodeSettings;
use docent_types::metadata::{ClusterMember, ClusterMetadata};
use docent_types::pseudonym::DataKeyFingerprint;
use docent_types::{Error, ErrorKind, NodeId, Result};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// Maximum time an existing member waits before it continues with its stored cluster metadata.
const REJOIN_TIMEOUT: Duration = Duration::from_secs(3);
/// The time allowed for one of the attempts that are repeated, over all coordinators.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause between two attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// The interval between two warnings while the attempts keep failing.
pub(crate) const WARNING_INTERVAL: Duration = Duration::from_secs(30);

/// Everything that a node needs to join its cluster.
pub(crate) struct NodeRegistration {
    pub(crate) settings: Arc<NodeSettings>,
    pub(crate) coordinators: RemoteCoordinators,
    pub(crate) identity: NodeIdentity,
    pub(crate) data_key_fingerprint: DataKeyFingerprint,
    pub(crate) certificates: Arc<NodeCertificates>,
}

/// The result of [`NodeRegistration::join_at_startup`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct JoinOutcome {
    pub(crate) node_id: NodeId,
    /// False if no coordinator responded and the node continues with its stored cluster metadata.
    pub(crate) has_reached_coordinators: bool,
}

impl NodeRegistration {
    /// Joins the cluster, or tells the coordinators that this member has restarted.
    ///
    /// # Errors
    /// Fails if the coordinators reject the node for a reason that waiting does not remove.
    pub(crate) async fn join_at_startup(&mut self) -> Result<JoinOutcome> {
        let Some((_, node_id)) = self.identity.record.member else {
            let node_id = self.join_as_new_node().await?;
            return Ok(JoinOutcome { node_id, has_reached_coordinators: true });
        };
        match self.try_join(REJOIN_TIMEOUT).await {
            Ok(_) => Ok(JoinOutcome { node_id, has_reached_coordinators: true }),
            Err(error) if is_permanent_error(error.kind) && !is_from_foreign_coordinators(&error) => Err(error),
            Err(error) => {
                tracing::warn!(%error, "the coordinators are unreachable; serving with the stored cluster metadata");
                Ok(JoinOutcome { node_id, has_reached_coordinators: false })
            }
        }
    }

    async fn join_as_new_node(&mut self) -> Result<NodeId> {
        let mut log = RetryLog::new("this node cannot join the cluster yet; retrying");
        loop {
            match self.try_join(ATTEMPT_TIMEOUT).await {
                Err(error) if !is_permanent_error(error.kind) || is_waiting_for_predecessor(&error) => {
                    log.record(&error)
                }
                result => return result,
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    /// Repeats the join of a member that started without the coordinators, if the cluster metadata turns out to differ
    /// from its settings. Otherwise the other members would keep calling its previous address.
    pub(crate) async fn report_changed_settings(
        mut self,
        node_id: NodeId,
        mut cluster_metadata: watch::Receiver<Arc<ClusterMetadata>>,
    ) -> Result<()> {
        let is_outdated = |metadata: &Arc<ClusterMetadata>| {
            metadata.nodes.get(&node_id).is_some_and(|member| !matches_settings(member, &self.settings))
        };
        let is_shutting_down = cluster_metadata.wait_for(is_outdated).await.is_err();
        if is_shutting_down {
            return Ok(());
        }

        let mut log = RetryLog::new("cannot report this node's changed addresses, zone or name yet; retrying");
        while let Err(error) = self.try_join(ATTEMPT_TIMEOUT).await {
            log.record(&error);
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        tracing::info!("reported this node's addresses, zone and name to the coordinators");
        Ok(())
    }

    async fn try_join(&mut self, timeout: Duration) -> Result<NodeId> {
        join(
            &self.settings,
            &self.coordinators,
            &mut self.identity,
            self.data_key_fingerprint,
            &self.certificates,
            timeout,
        )
        .await
    }
}

/// Returns true if the member that has this node's name cannot be replaced yet.
fn is_waiting_for_predecessor(error: &Error) -> bool {
    error.kind == ErrorKind::Conflict && error.field.as_deref() == Some("name")
}

fn matches_settings(member: &ClusterMember, settings: &NodeSettings) -> bool {
    member.internal_addr == settings.internal_addr()
        && member.query_addr == settings.query_addr()
        && member.zone == settings.failure_zone()
        && member.name == settings.name
}

/// Logs the first failure of a repeated attempt as information, and later ones as warnings at intervals.
struct RetryLog {
    message: &'static str,
    last_logged: Option<Instant>,
}

impl RetryLog {
    fn new(message: &'static str) -> RetryLog {
        RetryLog { message, last_logged: None }
    }

    fn record(&mut self, error: &Error) {
        match self.last_logged {
            None => tracing::info!(%error, "{}", self.message),
            Some(logged) if logged.elapsed() >= WARNING_INTERVAL => tracing::warn!(%error, "{}", self.message),
            Some(_) => return,
        }
        self.last_logged = Some(Instant::now());
    }
}
