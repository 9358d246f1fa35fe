//! Opens TLS connections to other members.

use docent_runtime::net::NetworkProvider;
use docent_security::MemberTls;
use docent_security::member_tls::{ConnectionKind, ExpectedPeer, MemberStream};
use docent_types::admission::CaFingerprint;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// The timeout for establishing a TCP connection.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout for the TLS handshake that follows. It detects a hung peer as soon as pings would.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(4);

/// The network, and the certificates to use on it.
#[derive(Clone)]
pub(crate) struct MemberConnector {
    pub(crate) net: Arc<dyn NetworkProvider>,
    pub(crate) tls: Arc<MemberTls>,
}

impl MemberConnector {
    /// Connects to `peer` at `addr` as a member. See [`MemberTls::connect`].
    pub(crate) async fn connect(
        self,
        addr: String,
        kind: ConnectionKind,
        peer: ExpectedPeer,
    ) -> io::Result<MemberStream> {
        let socket = timeout(CONNECT_TIMEOUT, self.net.connect(&addr)).await??;
        timeout(HANDSHAKE_TIMEOUT, self.tls.connect(socket, kind, peer)).await?
    }

    /// Connects to the coordinator at `addr` without a certificate. See [`MemberTls::connect_to_join`].
    pub(crate) async fn connect_to_join(
        self,
        addr: String,
        authority: Option<CaFingerprint>,
    ) -> io::Result<MemberStream> {
        let socket = timeout(CONNECT_TIMEOUT, self.net.connect(&addr)).await??;
        timeout(HANDSHAKE_TIMEOUT, self.tls.connect_to_join(socket, authority)).await?
    }
}
