//! Opens and accepts the connections of an internal port.
//!
//! The client names the connection's kind by ALPN, and the authorities that it trusts in the server name (SNI). During
//! a rotation each side has two certificates, and shows the newest that the other trusts. Sessions are never resumed,
//! so every connection proves a current certificate.
//!
//! In TLS 1.3 a client finishes its handshake before the server has checked it. So the server then sends one byte that
//! admits or refuses the member, and a client never sends a request on a connection that is about to be refused.

use super::stream::{BufferedSocket, ConnectionCloser, MemberStream, buffered};
use super::verifier::{ExpectedPeer, MemberVerifier, PeerChain};
use super::{CertifiedIdentity, MemberTls};
use crate::certificate_authority::short_name;
use docent_runtime::net::Socket;
use docent_types::admission::CaFingerprint;
use rustls::client::{ResolvesClientCert, Resumption};
use rustls::pki_types::{ServerName, UnixTime};
use rustls::server::{Acceptor, ClientHello, NoServerSessionStorage, ResolvesServerCert};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::TLS13;
use rustls::{AlertDescription, CertificateError, ClientConfig, ServerConfig, SignatureScheme};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio_rustls::{LazyConfigAcceptor, TlsConnector, TlsStream};

/// The first byte of every TLS connection: the content type of a handshake record.
const TLS_HANDSHAKE_RECORD: u8 = 22;
const HTTP_PROTOCOL: &[u8] = b"http/1.1";
/// The byte with which a server admits a member.
const ADMITTED: u8 = 1;
/// The byte with which a server refuses a node that was removed.
const REMOVED: u8 = 2;
/// The minimum time between two warnings about certificates.
const MIN_WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The reason of a refusal by a server that does not know this member's protocol.
pub const OTHER_PROTOCOL_REFUSAL: &str = "it runs a release that is too old, or this is not its internal port";

/// The purpose of a connection to an internal port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectionKind {
    /// gRPC between members, including Raft.
    Rpc,
    /// gRPC between members for training, which is served at a lower priority.
    Training,
    /// Bulk reads between members.
    Bulk,
    /// gRPC to a coordinator without a client certificate, to join or to renew certificates.
    Join,
}

impl ConnectionKind {
    /// The kinds that need a member certificate.
    pub const FOR_MEMBERS: [ConnectionKind; 3] = [ConnectionKind::Rpc, ConnectionKind::Training, ConnectionKind::Bulk];

    /// Returns the kind's ALPN protocol id.
    fn protocol(self) -> &'static [u8] {
        match self {
            ConnectionKind::Rpc => b"docent-rpc/2",
            ConnectionKind::Training => b"docent-training/2",
            ConnectionKind::Bulk => b"docent-bulk/2",
            ConnectionKind::Join => b"docent-join/2",
        }
    }

    fn offered_in(hello: &ClientHello<'_>) -> Option<ConnectionKind> {
        let first_protocol = hello.alpn()?.next()?;
        let mut kinds = ConnectionKind::FOR_MEMBERS.into_iter().chain([ConnectionKind::Join]);
        kinds.find(|kind| kind.protocol() == first_protocol)
    }
}

/// A connection that an internal port has accepted.
pub enum IncomingConnection {
    /// One of Docent's protocols. Unless the kind is [`ConnectionKind::Join`], the peer is a member.
    Docent(ConnectionKind, MemberStream),
    /// HTTP over TLS, from a client without a certificate.
    Https(MemberStream),
    /// A connection that did not begin with a TLS handshake. The reader still yields its first bytes.
    Plaintext(BufReader<Box<dyn Socket>>),
}

impl MemberTls {
    /// Runs the server's side of a handshake. The caller must apply a timeout.
    ///
    /// # Errors
    /// Fails if the connection breaks, or if the client asks for a members' protocol and is not a member.
    pub async fn accept(self: &Arc<Self>, socket: Box<dyn Socket>) -> io::Result<IncomingConnection> {
        let mut socket = buffered(socket);
        match socket.fill_buf().await?.first() {
            None => return Err(io::ErrorKind::UnexpectedEof.into()),
            Some(&TLS_HANDSHAKE_RECORD) => {}
            Some(_) => return Ok(IncomingConnection::Plaintext(socket)),
        }

        let handshake = LazyConfigAcceptor::new(Acceptor::default(), socket).await?;
        let kind = ConnectionKind::offered_in(&handshake.client_hello());
        let config = self.server_config(kind, handshake.client_hello().server_name().unwrap_or_default())?;
        let mut tls = TlsStream::from(handshake.into_stream(config).await?);
        let kind = match kind {
            None => return Ok(IncomingConnection::Https(MemberStream::new(tls, None))),
            Some(kind @ ConnectionKind::Join) => {
                return Ok(IncomingConnection::Docent(kind, MemberStream::new(tls, None)));
            }
            Some(kind) => kind,
        };

        let control = self.register(&tls)?;
        tls.write_u8(if control.is_some() { ADMITTED } else { REMOVED }).await?;
        tls.flush().await?;
        let control = control.ok_or_else(|| refusal("the client was removed from the cluster"))?;
        Ok(IncomingConnection::Docent(kind, MemberStream::new(tls, Some(control))))
    }

    /// Runs the client's side of a handshake, as a member. The caller must apply a timeout.
    ///
    /// # Errors
    /// `PermissionDenied`, with the reason, if either side does not accept the other. Any other kind of error means
    /// that the connection broke.
    pub async fn connect(
        &self,
        socket: Box<dyn Socket>,
        kind: ConnectionKind,
        expected: ExpectedPeer,
    ) -> io::Result<MemberStream> {
        let identities = self.identities();
        let verifier = self.verifier(&identities, expected);
        let handshake = async {
            let mut tls = self.start_client(socket, kind, verifier, identities).await?;
            let verdict = tls.read_u8().await?;
            Ok((tls, verdict))
        };
        let (tls, verdict) = handshake.await.map_err(|error| self.explain_failure(error))?;

        let control = self.register(&tls)?.ok_or_else(|| refusal("it was removed from the cluster"))?;
        if verdict != ADMITTED {
            // Only a coordinator is believed, or one faulty node could stop all the others.
            if control.peer.node.is_coordinator() {
                self.is_removed.send_replace(true);
            }
            return Err(refusal("it refuses this node, which was removed from the cluster"));
        }
        Ok(MemberStream::new(tls, Some(control)))
    }

    /// Runs the client's side of a handshake with a coordinator, without showing a certificate. The coordinator's must
    /// be from `token_authority` if that is given, and otherwise from an authority that this member trusts.
    ///
    /// # Errors
    /// Those of [`MemberTls::connect`].
    pub async fn connect_to_join(
        &self,
        socket: Box<dyn Socket>,
        token_authority: Option<CaFingerprint>,
    ) -> io::Result<MemberStream> {
        let mut verifier = self.verifier(&self.identities(), ExpectedPeer::AnyCoordinator);
        if let Some(authority) = token_authority {
            verifier.authorities = vec![authority];
        }
        let handshake = self.start_client(socket, ConnectionKind::Join, verifier, Vec::new());
        Ok(MemberStream::new(handshake.await.map_err(|error| self.explain_failure(error))?, None))
    }

    async fn start_client(
        &self,
        socket: Box<dyn Socket>,
        kind: ConnectionKind,
        verifier: MemberVerifier,
        identities: Vec<Arc<CertifiedIdentity>>,
    ) -> io::Result<TlsStream<BufferedSocket>> {
        let labels: String = verifier.authorities.iter().map(|authority| short_name(*authority) + ".").collect();
        let server_name = ServerName::try_from(labels + "docent.internal").map_err(io::Error::other)?;
        let mut config = ClientConfig::builder_with_provider(self.provider.clone())
            .with_protocol_versions(&[&TLS13])
            .map_err(io::Error::other)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier))
            .with_client_cert_resolver(Arc::new(ClientCertificateResolver(identities)));
        config.alpn_protocols = vec![kind.protocol().to_vec()];
        config.resumption = Resumption::disabled();
        Ok(TlsConnector::from(Arc::new(config)).connect(server_name, buffered(socket)).await?.into())
    }

    /// Builds the configuration for one client. Without a `kind`, the client is taken to speak HTTP.
    fn server_config(
        self: &Arc<Self>,
        kind: Option<ConnectionKind>,
        server_name: &str,
    ) -> io::Result<Arc<ServerConfig>> {
        let identities = self.identities();
        let builder = ServerConfig::builder_with_provider(self.provider.clone())
            .with_protocol_versions(&[&TLS13])
            .map_err(io::Error::other)?;
        let builder = match kind {
            None | Some(ConnectionKind::Join) => builder.with_no_client_auth(),
            Some(_) => builder.with_client_cert_verifier(Arc::new(self.verifier(&identities, ExpectedPeer::AnyMember))),
        };
        let certificate = match kind {
            None => self.server_certificate(),
            Some(_) => member_certificate_for(&identities, server_name)?,
        };
        let mut config = builder.with_cert_resolver(certificate);
        config.alpn_protocols = match kind {
            Some(kind) => vec![kind.protocol().to_vec()],
            None => vec![HTTP_PROTOCOL.to_vec()],
        };
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(Arc::new(config))
    }

    fn identities(&self) -> Vec<Arc<CertifiedIdentity>> {
        self.state.lock().identities.clone()
    }

    fn verifier(&self, identities: &[Arc<CertifiedIdentity>], expected: ExpectedPeer) -> MemberVerifier {
        let since_epoch = Duration::from_millis(u64::try_from(self.clock.now_ms()).unwrap_or(0));
        MemberVerifier {
            authorities: identities.iter().map(|identity| identity.authority).collect(),
            authority_names: identities.iter().map(|identity| identity.authority_name.clone()).collect(),
            expected,
            now: UnixTime::since_unix_epoch(since_epoch),
            algorithms: self.provider.signature_verification_algorithms,
        }
    }

    /// Records a connection whose peer has been verified, so that it can be closed later. Returns `None` if the peer
    /// was removed. The check and the record share one lock, so no removal can fall between them.
    fn register(&self, tls: &TlsStream<BufferedSocket>) -> io::Result<Option<Arc<ConnectionCloser>>> {
        let certificates = tls.get_ref().1.peer_certificates().unwrap_or_default();
        let (leaf, issuers) = certificates.split_first().ok_or_else(|| refusal("it has shown no certificate"))?;
        let peer = PeerChain::parse(leaf, issuers).map_err(|_| refusal("its certificate is malformed"))?.identity;

        let mut state = self.state.lock();
        if !state.trusts(peer.authority) {
            return Err(refusal("the CA of its certificate was retired during the handshake"));
        }
        if state.removed_nodes.contains(&peer.node) {
            return Ok(None);
        }
        let control = Arc::new(ConnectionCloser::new(peer));
        state.connections.retain(|connection| connection.strong_count() > 0);
        state.connections.push(Arc::downgrade(&control));
        Ok(Some(control))
    }

    /// Turns a client's TLS error into a refusal that an operator can act on. Other errors are returned unchanged.
    fn explain_failure(&self, error: io::Error) -> io::Error {
        let reason = match error.get_ref().and_then(|cause| cause.downcast_ref()) {
            // This is routine: a node with a new disk, and so a new id, often has the address of the one it replaces.
            Some(rustls::Error::InvalidCertificate(CertificateError::NotValidForName)) => {
                return refusal("another member listens at its address");
            }
            Some(rustls::Error::InvalidCertificate(CertificateError::Expired)) => {
                "its certificate has expired; check the clocks of both machines, and that the coordinators are running"
            }
            Some(rustls::Error::InvalidCertificate(_)) => {
                "its certificate is not from this cluster's CA; it belongs to another cluster or has another secret"
            }
            Some(rustls::Error::AlertReceived(AlertDescription::CertificateExpired)) => {
                "it finds this member's certificate expired; check the clocks, and that the coordinators are running"
            }
            Some(rustls::Error::AlertReceived(AlertDescription::NoApplicationProtocol)) => OTHER_PROTOCOL_REFUSAL,
            Some(rustls::Error::AlertReceived(_)) => "it does not accept this member's certificate",
            _ => return error,
        };
        let now = self.clock.monotonic();
        let mut state = self.state.lock();
        if state.last_warning.is_none_or(|warned| now >= warned + MIN_WARNING_INTERVAL) {
            state.last_warning = Some(now);
            tracing::warn!("cannot connect to another member: {reason}");
        }
        refusal(reason)
    }
}

fn refusal(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, reason)
}

/// Chooses the newest member certificate whose authority the client's server name lists. If it lists none, the client
/// gets the newest, and can then report that it does not trust it.
fn member_certificate_for(
    identities: &[Arc<CertifiedIdentity>],
    server_name: &str,
) -> io::Result<Arc<dyn ResolvesServerCert>> {
    let listed = identities.iter().find(|identity| server_name.contains(&short_name(identity.authority)));
    let identity = listed.or(identities.first()).ok_or_else(|| refusal("this member has no certificate"))?;
    Ok(Arc::new(SingleCertAndKey::from(identity.member.clone())))
}

/// Chooses the newest member certificate whose authority the server names, or else the newest.
#[derive(Debug)]
struct ClientCertificateResolver(Vec<Arc<CertifiedIdentity>>);

impl ResolvesClientCert for ClientCertificateResolver {
    fn resolve(&self, authority_names: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        let named = self.0.iter().find(|identity| authority_names.contains(&identity.authority_name.as_ref()));
        named.or(self.0.first()).map(|identity| identity.member.clone())
    }

    fn has_certs(&self) -> bool {
        !self.0.is_empty()
    }
}
