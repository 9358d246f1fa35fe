//! Stores this node's keys and certificates, renews them, and stops the node when it has been removed.

use crate::internal_error;
use crate::membership::coordinators::RemoteCoordinators;
use crate::settings::NodeSettings;
use docent_meta::LocalMetaStore;
use docent_proto::internal::coordinator::{CoordinatorRequest, CoordinatorResponse, RenewalRequest};
use docent_runtime::{Deadline, Platform};
use docent_security::{MemberCredentials, MemberKeys, MemberTls};
use docent_types::admission::IssuedCertificates;
use docent_types::{Error, ErrorKind, NodeId, Result};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// The meta store's key for the credentials.
const CREDENTIALS_KEY: &str = "credentials";
/// The interval between two checks whether a renewal is due, and between two attempts.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The time allowed for one attempt, over all coordinators.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(6);
/// The minimum time between two warnings about failed renewals.
const MIN_WARNING_INTERVAL: Duration = Duration::from_secs(600);

/// This node's credentials, on disk and in use.
pub(crate) struct NodeCertificates {
    tls: Arc<MemberTls>,
    meta_store: LocalMetaStore,
    platform: Platform,
    data_dir: PathBuf,
    /// The hosts under which clients reach the query port.
    pub(crate) server_names: Vec<String>,
}

impl NodeCertificates {
    /// Installs the stored credentials, if there are any, into `tls`.
    pub(crate) fn open(
        settings: &NodeSettings,
        platform: &Platform,
        meta_store: &LocalMetaStore,
        tls: Arc<MemberTls>,
    ) -> Result<NodeCertificates> {
        if let Some(stored) = meta_store.get::<MemberCredentials>(CREDENTIALS_KEY).map_err(internal_error)? {
            tls.install(&stored)?;
            tls.write_ca_file(platform.disk.as_ref(), &settings.data_dir);
        }
        let addresses = [settings.query_addr(), settings.query_listen.clone()];
        Ok(NodeCertificates {
            tls,
            meta_store: meta_store.clone(),
            platform: platform.clone(),
            data_dir: settings.data_dir.clone(),
            server_names: docent_security::server_names(addresses.iter().chain(&settings.gateway.allowed_hosts)),
        })
    }

    /// Stores new certificates and then uses them. In the other order, a rotation could end on the node's report of
    /// certificates that a restart would lose.
    ///
    /// # Errors
    /// Fails, and keeps the previous certificates, if the new ones cannot be stored or have expired already.
    pub(crate) fn replace(&self, keys: MemberKeys, certificates: Vec<IssuedCertificates>) -> Result<()> {
        let now_ms = self.platform.clock.now_ms();
        if certificates.first().is_none_or(|newest| newest.expires_ms <= now_ms) {
            let message = "a new certificate has expired already by this node's clock; correct the clock of this \
                           machine or of the coordinators";
            return Err(Error::new(ErrorKind::Conflict, message));
        }
        let credentials = keys.into_credentials(certificates, now_ms);
        self.meta_store.put(CREDENTIALS_KEY, &credentials).map_err(internal_error)?;
        self.tls.install(&credentials)?;
        self.tls.write_ca_file(self.platform.disk.as_ref(), &self.data_dir);
        Ok(())
    }

    /// Renews the certificates whenever that is due. `nonce` authenticates the node, so this also works after they have
    /// expired.
    ///
    /// # Errors
    /// Returns only when the node has been removed from the cluster.
    pub(crate) async fn maintain(
        self: Arc<Self>,
        coordinators: RemoteCoordinators,
        node: NodeId,
        nonce: u128,
    ) -> Result<()> {
        tokio::select! {
            () = self.tls.wait_until_removed() => {}
            () = self.renew_when_due(&coordinators, node, nonce) => {}
        }
        let message = format!(
            "node {node} was removed from this cluster; to use this machine again, start it with an empty data \
             directory and a new token"
        );
        Err(Error::new(ErrorKind::Conflict, message))
    }

    async fn renew_when_due(&self, coordinators: &RemoteCoordinators, node: NodeId, nonce: u128) {
        let mut last_warning: Option<Duration> = None;
        let mut trust_generation = self.tls.trust_generation();
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            // When an authority is retired, a renewal removes it from the stored credentials and from the CA file.
            let current_generation = self.tls.trust_generation();
            let is_rotating = self.tls.lacks_newest_authority() || current_generation != trust_generation;
            if !is_rotating && !self.tls.is_renewal_due() {
                continue;
            }

            let result = self.renew(coordinators, node, nonce).await;
            let outcome = result.as_ref().map_or_else(|error| error.kind.name(), |()| "ok");
            metrics::counter!("docent_certificate_renewals_total", "outcome" => outcome).increment(1);
            let now = self.platform.clock.monotonic();
            match result {
                Ok(()) => trust_generation = current_generation,
                Err(error) if last_warning.is_none_or(|warned| now >= warned + MIN_WARNING_INTERVAL) => {
                    last_warning = Some(now);
                    tracing::warn!(%error, "cannot renew this node's certificates; retrying");
                }
                Err(_) => {}
            }
        }
    }

    async fn renew(&self, coordinators: &RemoteCoordinators, node: NodeId, nonce: u128) -> Result<()> {
        let keys = MemberKeys::generate()?;
        let certificate_request = keys.certificate_request(&self.server_names);
        let request = CoordinatorRequest::RenewCertificates(RenewalRequest { node, nonce, certificate_request });
        match coordinators.without_certificate(None).call(&request, Deadline::after(RENEWAL_TIMEOUT)).await? {
            CoordinatorResponse::Certificates(certificates) => self.replace(keys, certificates),
            other => Err(internal_error(format!("unexpected response to a renewal: {other:?}"))),
        }
    }
}
