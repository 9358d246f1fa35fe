//! Issues certificates to nodes, and keeps this coordinator's own certificates and its view of removed nodes current.

use crate::settings::CoordinatorSettings;
use crate::state_machine::MetadataStateMachine;
use docent_raft::StateMachine;
use docent_runtime::Platform;
use docent_security::{ClusterSecret, MemberTls};
use docent_types::admission::{CertificateRequest, IssuedCertificates, MemberAdmission};
use docent_types::{Error, ErrorKind, NodeId, Result};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// The interval between two checks of the age of this coordinator's certificates.
const RENEWAL_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The cluster secret, with the settings for the certificates that it signs.
pub(crate) struct CertificateIssuer {
    pub(crate) secret: ClusterSecret,
    lifetime: Duration,
    local_id: NodeId,
    /// The hosts in this coordinator's server certificate, with which it serves its metrics.
    server_names: Vec<String>,
    data_dir: PathBuf,
    platform: Platform,
}

impl CertificateIssuer {
    /// Reads the secret file of valid `settings`.
    pub(crate) fn load(settings: &CoordinatorSettings, platform: &Platform) -> Result<CertificateIssuer> {
        let advertised = &settings.coordinators[settings.id as usize - 1];
        Ok(CertificateIssuer {
            secret: ClusterSecret::read(&settings.secret_file)?,
            lifetime: Duration::from_secs(settings.certificate_lifetime_s),
            local_id: settings.node_id(),
            server_names: docent_security::server_names([&settings.listen, advertised]),
            data_dir: settings.data_dir.clone(),
            platform: platform.clone(),
        })
    }

    /// Issues a node's certificates from each authority that the node must trust, newest first.
    ///
    /// # Errors
    /// `Unavailable` if this coordinator lacks the secret to which the cluster is rotating.
    pub(crate) fn issue(
        &self,
        admission: &MemberAdmission,
        node: NodeId,
        request: &CertificateRequest,
        now_ms: i64,
    ) -> Result<Vec<IssuedCertificates>> {
        let mut authorities: Vec<_> = self.secret.newest_first().map(ClusterSecret::authority).collect();
        authorities.retain(|authority| !admission.retired_authorities.contains(&authority.fingerprint()));
        // Nodes get no certificate from a new secret until all coordinators have it.
        if authorities.len() > 1 && admission.newest_authority != Some(authorities[0].fingerprint()) {
            authorities.remove(0);
        }
        let newest = authorities.first().map(|authority| authority.fingerprint());
        if newest.is_none() || admission.newest_authority.is_some_and(|required| Some(required) != newest) {
            let message = format!("coordinator {} lacks the cluster's newest secret; give it that file", self.local_id);
            return Err(Error::new(ErrorKind::Unavailable, message));
        }
        authorities.iter().map(|authority| authority.issue(node, request, now_ms, self.lifetime)).collect()
    }

    /// Returns the hash of the bootstrap key in force, or `None` if all of this coordinator's secrets are retired. The
    /// previous secret's key stays in force until the rotation ends, whichever coordinator leads.
    pub(crate) fn bootstrap_key_hash(&self, admission: &MemberAdmission) -> Option<[u8; 32]> {
        let retired = &admission.retired_authorities;
        let oldest =
            self.secret.newest_first().filter(|secret| !retired.contains(&secret.authority().fingerprint())).last()?;
        Some(oldest.bootstrap_key().hash())
    }

    /// Issues and installs new certificates for this coordinator.
    ///
    /// # Errors
    /// `Invalid` if a rotation has replaced its secret.
    pub(crate) fn renew_own(&self, tls: &MemberTls, admission: &MemberAdmission) -> Result<()> {
        if admission.retired_authorities.contains(&self.secret.authority().fingerprint()) {
            let message = "a rotation has replaced the secret in secret_file; copy the file from another coordinator";
            return Err(Error::invalid("secret_file", message));
        }
        tls.apply_admission(admission);
        let now_ms = self.platform.clock.now_ms();
        tls.install(&self.secret.issue_credentials(self.local_id, &self.server_names, now_ms, self.lifetime)?)?;
        tls.write_ca_file(self.platform.disk.as_ref(), &self.data_dir);
        Ok(())
    }

    /// Cuts off removed nodes and retired authorities as soon as the metadata lists them, and renews this coordinator's
    /// certificates when they are due.
    pub(crate) async fn maintain(self: Arc<Self>, tls: Arc<MemberTls>, state: Arc<MetadataStateMachine>) -> Result<()> {
        let mut metadata = state.watch();
        loop {
            let current = metadata.borrow_and_update().clone();
            let has_changed = tls.apply_admission(&current.admission);
            if has_changed || tls.is_renewal_due() {
                self.renew_own(&tls, &current.admission)?;
            }
            if has_changed {
                // A restart then refuses the same peers from its first moment, before it has replayed its log.
                let state = state.clone();
                let flushed = self.platform.threads.run_blocking(move || state.flush().is_ok()).await;
                if !matches!(flushed, Ok(true)) {
                    tracing::warn!("could not write the cluster metadata file; the next start replays the journal");
                }
            }
            // The timeout is the normal case, and the sender lives as long as `state`.
            let _changed = tokio::time::timeout(RENEWAL_CHECK_INTERVAL, metadata.changed()).await;
        }
    }
}
