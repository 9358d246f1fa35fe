//! Decides the next step of a rotation of the cluster secret, from the certificates that the members report.
//!
//! The operator restarts each coordinator with a file that holds the new and the previous secret. When all of them have
//! it, the leader has the nodes get certificates from both. When all nodes have those, it retires the previous secret.

use crate::liveness::LivenessTracker;
use crate::metadata::CoordinatorCommand;
use docent_security::ClusterSecret;
use docent_types::NodeId;
use docent_types::admission::CaFingerprint;
use docent_types::health::{HealthProblem, HealthProblemKind};
use docent_types::metadata::ClusterMetadata;
use docent_types::placement::NodeState;

/// The certificate authorities in the leader's own secret file.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SecretRotation {
    leader: NodeId,
    newest: CaFingerprint,
    previous: Option<CaFingerprint>,
}

impl SecretRotation {
    pub(crate) fn new(leader: NodeId, secret: &ClusterSecret) -> SecretRotation {
        let previous = secret.previous().map(|previous| previous.authority().fingerprint());
        SecretRotation { leader, newest: secret.authority().fingerprint(), previous }
    }

    /// Returns the command that advances the rotation, if one is running and no member holds it up.
    pub(crate) fn next_command(
        &self,
        metadata: &ClusterMetadata,
        liveness: &LivenessTracker,
    ) -> Option<CoordinatorCommand> {
        let previous = self.unretired_previous(metadata)?;
        if metadata.coordinators.is_empty() || !self.members_without(self.newest, metadata, liveness).is_empty() {
            return None;
        }
        if metadata.admission.newest_authority == Some(self.newest) {
            Some(CoordinatorCommand::RetireAuthority(previous))
        } else {
            Some(CoordinatorCommand::IntroduceAuthority(self.newest))
        }
    }

    /// Describes the progress of the rotation, if one is running.
    pub(crate) fn problem(&self, metadata: &ClusterMetadata, liveness: &LivenessTracker) -> Option<HealthProblem> {
        let target = match self.unretired_previous(metadata) {
            Some(_) => self.newest,
            None => self.authority_of_another_coordinator(metadata, liveness)?,
        };
        let waiting = self.members_without(target, metadata, liveness);
        let ids = waiting.iter().map(NodeId::to_string).collect::<Vec<_>>().join(", ");
        let progress = match waiting.first() {
            None => "its next step is about to begin".to_owned(),
            Some(first) if first.is_coordinator() => {
                format!("step 1 of 2, restart these coordinators with the new secret file: {ids}")
            }
            Some(_) => format!(
                "step 2 of 2, waiting for these nodes to renew their certificates: {ids}. Start or remove any that are down"
            ),
        };
        let message = format!("the cluster secret is being rotated, and the old one is still accepted; {progress}");
        Some(HealthProblem {
            kind: HealthProblemKind::SecretRotation,
            shard: None,
            member: None,
            message,
            collection: None,
        })
    }

    fn unretired_previous(&self, metadata: &ClusterMetadata) -> Option<CaFingerprint> {
        self.previous.filter(|previous| !metadata.admission.retired_authorities.contains(previous))
    }

    /// Returns the authority of a coordinator that has a newer secret than the leader.
    fn authority_of_another_coordinator(
        &self,
        metadata: &ClusterMetadata,
        liveness: &LivenessTracker,
    ) -> Option<CaFingerprint> {
        let mut authorities = metadata.coordinators.keys().filter_map(|id| self.authority_of(*id, liveness));
        authorities.find(|authority| *authority != self.newest && Some(*authority) != self.previous)
    }

    /// Returns the members that the current step needs and that have not reported a certificate from `authority`.
    fn members_without(
        &self,
        authority: CaFingerprint,
        metadata: &ClusterMetadata,
        liveness: &LivenessTracker,
    ) -> Vec<NodeId> {
        let mut members: Vec<NodeId> = metadata.coordinators.keys().copied().collect();
        if metadata.admission.newest_authority == Some(authority) {
            members.extend(metadata.nodes.values().filter(|node| node.state != NodeState::Removed).map(|node| node.id));
        }
        members.retain(|member| self.authority_of(*member, liveness) != Some(authority));
        members
    }

    fn authority_of(&self, member: NodeId, liveness: &LivenessTracker) -> Option<CaFingerprint> {
        if member == self.leader {
            return Some(self.newest);
        }
        liveness.certificate(member).map(|status| status.authority)
    }
}
