//! TLS 1.3 between members, with certificates on both sides.
//!
//! [`MemberTls`] holds a member's certificates and decides which peers it accepts: those with a member certificate from
//! a trusted authority, unless the cluster metadata lists them as removed. A node that the metadata does not know yet
//! is accepted, because only a coordinator can have issued its certificate.
//!
//! | module | contents |
//! |---|---|
//! | `handshake` | opening and accepting connections |
//! | `verifier` | checking a peer's certificate |
//! | `stream` | an established connection, which closes when its peer is no longer accepted |

mod handshake;
mod stream;
#[cfg(test)]
mod tests;
mod verifier;

pub use handshake::{ConnectionKind, IncomingConnection, OTHER_PROTOCOL_REFUSAL};
pub use stream::MemberStream;
pub use verifier::ExpectedPeer;

use crate::certificate_authority::to_pem;
use crate::credentials::MemberCredentials;
use crate::{internal_error, tls_provider};
use docent_runtime::Clock;
use docent_runtime::disk::{Disk, atomic_file};
use docent_types::admission::{CaFingerprint, CertificateStatus, IssuedCertificates, MemberAdmission};
use docent_types::{Error, ErrorKind, NodeId, Result};
use parking_lot::Mutex;
use rustls::DistinguishedName;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use std::collections::BTreeSet;
use std::fmt;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;
use stream::ConnectionCloser;
use tokio::sync::watch;

/// The file in a member's data directory that holds the certificates of the trusted authorities, for clients.
pub const CA_FILE: &str = "ca.pem";
/// How long a connection stays open after its certificate's authority was retired, so that calls in flight can finish.
const RETIREMENT_GRACE_PERIOD: Duration = Duration::from_secs(5);
/// Certificates are renewed after this fraction of their lifetime, so the rest covers an outage of the coordinators.
const RENEWAL_DIVISOR: i64 = 3;

/// One member's certificates, and its view of who else is a member.
pub struct MemberTls {
    clock: Arc<dyn Clock>,
    provider: Arc<CryptoProvider>,
    state: Mutex<MemberTrustState>,
    /// Becomes true when a coordinator reports that this member was removed.
    is_removed: watch::Sender<bool>,
}

#[derive(Default)]
struct MemberTrustState {
    /// One entry for each trusted authority, newest first.
    identities: Vec<Arc<CertifiedIdentity>>,
    received_ms: i64,
    removed_nodes: BTreeSet<NodeId>,
    newest_authority: Option<CaFingerprint>,
    retired_authorities: BTreeSet<CaFingerprint>,
    connections: Vec<Weak<ConnectionCloser>>,
    trust_generation: u64,
    /// The monotonic time of the last warning about a certificate.
    last_warning: Option<Duration>,
}

/// This member's certificates from one authority, ready for handshakes.
#[derive(Debug)]
struct CertifiedIdentity {
    authority: CaFingerprint,
    authority_name: DistinguishedName,
    member: Arc<CertifiedKey>,
    server: Arc<CertifiedKey>,
    issued: IssuedCertificates,
}

impl fmt::Debug for MemberTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemberTls").finish_non_exhaustive()
    }
}

impl MemberTls {
    /// Creates the state of a process that has no certificates yet. `clock` decides when a certificate has expired.
    pub fn new(clock: Arc<dyn Clock>) -> Arc<MemberTls> {
        let is_removed = watch::Sender::new(false);
        Arc::new(MemberTls { clock, provider: tls_provider(), state: Mutex::default(), is_removed })
    }

    /// Uses `credentials` for all later handshakes, and trusts exactly their authorities. Open connections continue
    /// unless their authority is no longer among them.
    ///
    /// # Errors
    /// `Internal` if a key or a certificate is malformed, and `Conflict` if all the authorities are retired.
    pub fn install(&self, credentials: &MemberCredentials) -> Result<()> {
        let identities = credentials.certificates.iter().map(|issued| self.load_identity(credentials, issued));
        let mut identities = identities.collect::<Result<Vec<_>>>()?;

        let mut state = self.state.lock();
        identities.retain(|identity| !state.retired_authorities.contains(&identity.authority));
        let Some(newest) = identities.first() else {
            let message = "these certificates are from a cluster secret that a rotation has replaced";
            return Err(Error::new(ErrorKind::Conflict, message));
        };
        metrics::gauge!("docent_certificate_expiry_timestamp_seconds").set((newest.issued.expires_ms / 1_000) as f64);
        state.received_ms = credentials.received_ms;
        state.replace_identities(identities);
        Ok(())
    }

    fn load_identity(
        &self,
        credentials: &MemberCredentials,
        issued: &IssuedCertificates,
    ) -> Result<Arc<CertifiedIdentity>> {
        let authority = CertificateDer::from(issued.authority.clone());
        let anchor = webpki::anchor_from_trusted_cert(&authority)
            .map_err(|error| internal_error("read the certificate of the CA", error))?;
        // The member's chain includes the authority, because a joining node has only its fingerprint.
        let member_chain = vec![issued.member.clone().into(), authority.clone()];
        Ok(Arc::new(CertifiedIdentity {
            authority: verifier::anchor_fingerprint(&anchor),
            authority_name: DistinguishedName::in_sequence(&anchor.subject),
            member: self.load_key(member_chain, &credentials.member_key)?,
            server: self.load_key(vec![issued.server.clone().into()], &credentials.server_key)?,
            issued: issued.clone(),
        }))
    }

    fn load_key(&self, chain: Vec<CertificateDer<'static>>, key: &[u8]) -> Result<Arc<CertifiedKey>> {
        let key = PrivatePkcs8KeyDer::from(key.to_vec());
        let loaded = CertifiedKey::from_der(chain, key.into(), &self.provider);
        loaded.map(Arc::new).map_err(|error| internal_error("load a certificate", error))
    }

    /// Stops accepting the nodes and authorities that `admission` lists as removed or retired, and closes their
    /// connections. Returns true if it lists any that were not known yet.
    pub fn apply_admission(&self, admission: &MemberAdmission) -> bool {
        let mut state = self.state.lock();
        state.newest_authority = admission.newest_authority;
        let is_known = admission.removed_nodes.is_subset(&state.removed_nodes)
            && admission.retired_authorities.is_subset(&state.retired_authorities);
        if is_known {
            return false;
        }
        state.removed_nodes.extend(&admission.removed_nodes);
        state.retired_authorities.extend(&admission.retired_authorities);
        let mut identities = state.identities.clone();
        identities.retain(|identity| !state.retired_authorities.contains(&identity.authority));
        state.replace_identities(identities);
        true
    }

    /// Returns a number that increases whenever an authority stops being trusted. Connections that were opened under a
    /// lower number may close soon, and should get no new calls.
    pub fn trust_generation(&self) -> u64 {
        self.state.lock().trust_generation
    }

    /// Returns true if a third of the certificates' lifetime has passed.
    pub fn is_renewal_due(&self) -> bool {
        let state = self.state.lock();
        let Some(newest) = state.identities.first() else { return true };
        // A clock that jumped back would otherwise delay the renewal beyond the expiry on other members' clocks.
        let age_ms = self.clock.now_ms().saturating_sub(state.received_ms).saturating_abs();
        age_ms >= newest.issued.lifetime_ms / RENEWAL_DIVISOR
    }

    /// Returns true if a rotation of the secret waits for this member to get certificates from the new authority.
    pub fn lacks_newest_authority(&self) -> bool {
        let state = self.state.lock();
        state.newest_authority.is_some_and(|authority| !state.trusts(authority))
    }

    /// Returns the state of the newest certificate, or `None` if there is none. Its renewal is overdue once only a
    /// third of its lifetime is left.
    pub fn certificate_status(&self) -> Option<CertificateStatus> {
        let state = self.state.lock();
        let newest = state.identities.first()?;
        let remaining_ms = newest.issued.expires_ms.saturating_sub(self.clock.now_ms());
        let is_renewal_overdue = remaining_ms < newest.issued.lifetime_ms / RENEWAL_DIVISOR;
        Some(CertificateStatus { authority: newest.authority, remaining_ms, is_renewal_overdue })
    }

    /// Returns the certificates of all trusted authorities in PEM, newest first.
    pub fn authorities_pem(&self) -> String {
        self.state.lock().identities.iter().map(|identity| to_pem(&identity.issued.authority)).collect()
    }

    /// Brings [`CA_FILE`] in `data_dir` up to date. A failure is only logged, because no member reads the file.
    pub fn write_ca_file(&self, disk: &dyn Disk, data_dir: &Path) {
        let path = data_dir.join(CA_FILE);
        let pem = self.authorities_pem();
        let stored = atomic_file::read(disk, &path, pem.len() as u64).unwrap_or_default();
        if stored.as_deref() != Some(pem.as_bytes())
            && let Err(error) = atomic_file::write_atomically(disk, &path, pem.as_bytes())
        {
            tracing::warn!(%error, path = %path.display(), "cannot write the CA certificate; use `docent secret ca`");
        }
    }

    /// Returns this member's server certificate for a port that serves clients. It follows renewals. During a rotation
    /// it is from the old authority, which clients trust already.
    pub fn server_certificate(self: &Arc<Self>) -> Arc<dyn ResolvesServerCert> {
        Arc::new(ServerCertificateResolver(self.clone()))
    }

    /// Returns once a coordinator has refused a connection because this member was removed from the cluster.
    pub async fn wait_until_removed(&self) {
        // This cannot fail, because `self` holds the sender.
        let _removed = self.is_removed.subscribe().wait_for(|is_removed| *is_removed).await.is_ok();
    }
}

impl MemberTrustState {
    fn trusts(&self, authority: CaFingerprint) -> bool {
        self.identities.iter().any(|identity| identity.authority == authority)
    }

    /// Replaces the identities, and closes the connections whose peers are no longer accepted.
    fn replace_identities(&mut self, identities: Vec<Arc<CertifiedIdentity>>) {
        let previous = std::mem::replace(&mut self.identities, identities);
        if previous.iter().any(|identity| !self.trusts(identity.authority)) {
            self.trust_generation += 1;
        }
        for connection in self.connections.iter().filter_map(Weak::upgrade) {
            if self.removed_nodes.contains(&connection.peer.node) {
                connection.close_after(Duration::ZERO);
            } else if !self.trusts(connection.peer.authority) {
                connection.close_after(RETIREMENT_GRACE_PERIOD);
            }
        }
    }
}

#[derive(Debug)]
struct ServerCertificateResolver(Arc<MemberTls>);

impl ResolvesServerCert for ServerCertificateResolver {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.0.state.lock().identities.last().map(|identity| identity.server.clone())
    }
}
