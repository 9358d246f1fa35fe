//! The certificates that a client trusts, and its TLS connections.

use crate::address::NodeAddress;
use hyper_util::rt::TokioIo;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::{self, CertificateError, ClientConfig, RootCertStore};

/// Within one data center a connection succeeds quickly or not at all, so waiting longer only delays the failover.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// A handshake needs the node's process and not only its kernel, so a busy node gets more time for it.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// The certificate authorities (CAs) whose certificates a client accepts from nodes.
#[derive(Clone, Debug)]
pub struct CaCertificates(Arc<[CertificateDer<'static>]>);

/// The text holds no certificate, or a malformed one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this is not a list of CA certificates in PEM")]
pub struct MalformedCaError;

impl CaCertificates {
    /// Parses one or more certificates in PEM, such as the output of `docent secret ca`.
    ///
    /// # Errors
    /// Fails if there is no certificate, or if any is malformed.
    pub fn from_pem(pem: &[u8]) -> Result<CaCertificates, MalformedCaError> {
        let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
        let certificates = certificates.map_err(|_| MalformedCaError)?;
        let (valid_count, invalid_count) = RootCertStore::empty().add_parsable_certificates(certificates.clone());
        if valid_count == 0 || invalid_count > 0 {
            return Err(MalformedCaError);
        }
        Ok(CaCertificates(certificates.into()))
    }

    /// Loads the operating system's CAs, or those that `SSL_CERT_FILE` and `SSL_CERT_DIR` name. Unreadable ones are
    /// left out, so a node whose certificate needs one is reported as not trusted.
    pub fn from_system() -> CaCertificates {
        CaCertificates(rustls_native_certs::load_native_certs().certs.into())
    }

    /// Returns each certificate in DER, for use with another HTTP or TLS library.
    pub fn der_certificates(&self) -> &[CertificateDer<'static>] {
        &self.0
    }

    /// Returns the configuration of a TLS 1.2 and 1.3 client that trusts exactly these CAs.
    #[expect(deprecated, reason = "ring has no post-quantum key exchange, but aws-lc would add minutes to every build")]
    pub fn client_config(&self) -> ClientConfig {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(self.0.iter().cloned());
        ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
            .with_safe_default_protocol_versions()
            .expect("ring supports the default versions of TLS")
            .with_root_certificates(roots)
            .with_no_client_auth()
    }

    pub(crate) fn grpc_connector(&self) -> TlsConnector {
        let mut config = self.client_config();
        config.alpn_protocols = vec![b"h2".to_vec()];
        TlsConnector::from(Arc::new(config))
    }
}

/// A handshake failed for a reason that another attempt will not change. The text says what to do.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct TlsSetupError(String);

/// Connects to a node and verifies that its certificate names the address's host.
pub(crate) async fn connect(
    connector: TlsConnector,
    address: NodeAddress,
) -> Result<TokioIo<TlsStream<TcpStream>>, Box<dyn std::error::Error + Send + Sync>> {
    let name = ServerName::try_from(address.host().to_owned())?;
    let connecting = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect((address.host(), address.port())));
    let socket = connecting.await.map_err(|_| "timed out while connecting")??;
    socket.set_nodelay(true)?;

    let handshake = tokio::time::timeout(HANDSHAKE_TIMEOUT, connector.connect(name, socket));
    match handshake.await.map_err(|_| "timed out in the TLS handshake")? {
        Ok(stream) => Ok(TokioIo::new(stream)),
        Err(error) => match explain_handshake_error(&error, &address) {
            Some(explanation) => Err(TlsSetupError(explanation).into()),
            None => Err(error.into()),
        },
    }
}

fn explain_handshake_error(error: &io::Error, address: &NodeAddress) -> Option<String> {
    let certificate_error = match error.get_ref()?.downcast_ref::<rustls::Error>()? {
        rustls::Error::InvalidCertificate(certificate_error) => certificate_error,
        rustls::Error::InvalidMessage(_) => {
            let port = address.port();
            return Some(format!("port {port} does not speak TLS; if that is intended, use http://{address}"));
        }
        _ => return None,
    };
    Some(match certificate_error {
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "its certificate is not from a trusted CA".to_owned()
        }
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => format!(
            "{certificate_error}; use one of its names, or add this one to the certificate, which for the cluster's \
             own means to gateway.allowed_hosts"
        ),
        // `openssl req -x509` marks a self-signed certificate as a CA by default.
        CertificateError::Other(other) if other.to_string().contains("CaUsedAsEndEntity") => {
            "its certificate is that of a CA; give the node one with basicConstraints=CA:FALSE".to_owned()
        }
        _ => format!("its certificate is not valid: {certificate_error}"),
    })
}
