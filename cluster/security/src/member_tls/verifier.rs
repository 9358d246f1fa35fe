//! Checks the certificate of a peer.
//!
//! A peer sends its member certificate followed by the certificate of its authority. The authority is trusted by the
//! fingerprint of its key, so a node that has only a join token checks in the same way as a member.

use crate::certificate_authority::{MEMBER_URI_PREFIX, fingerprint_of};
use docent_types::NodeId;
use docent_types::admission::CaFingerprint;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, ServerName, TrustAnchor, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, PeerIncompatible, SignatureScheme};
use webpki::{EndEntityCert, KeyUsage};

/// The member that the other side of a connection must be.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ExpectedPeer {
    Member(NodeId),
    AnyCoordinator,
    AnyMember,
}

impl ExpectedPeer {
    fn matches(self, node: NodeId) -> bool {
        match self {
            ExpectedPeer::Member(expected) => node == expected,
            ExpectedPeer::AnyCoordinator => node.is_coordinator(),
            ExpectedPeer::AnyMember => true,
        }
    }
}

/// What a peer's certificates say about it.
#[derive(Clone, Copy, Debug)]
pub(super) struct PeerIdentity {
    pub(super) node: NodeId,
    pub(super) authority: CaFingerprint,
}

/// The parsed certificates of a peer, whose signatures have not been checked.
pub(super) struct PeerChain<'a> {
    pub(super) identity: PeerIdentity,
    leaf: EndEntityCert<'a>,
    anchor: TrustAnchor<'a>,
}

impl<'a> PeerChain<'a> {
    pub(super) fn parse(
        leaf: &'a CertificateDer<'a>,
        issuers: &'a [CertificateDer<'a>],
    ) -> Result<PeerChain<'a>, CertificateError> {
        let [authority] = issuers else { return Err(CertificateError::UnknownIssuer) };
        let anchor = webpki::anchor_from_trusted_cert(authority).map_err(|_| CertificateError::BadEncoding)?;
        let leaf = EndEntityCert::try_from(leaf).map_err(|_| CertificateError::BadEncoding)?;
        let id = leaf.valid_uri_names().find_map(|uri| uri.strip_prefix(MEMBER_URI_PREFIX)?.parse().ok());
        let node = NodeId(id.ok_or(CertificateError::InvalidPurpose)?);
        Ok(PeerChain { identity: PeerIdentity { node, authority: anchor_fingerprint(&anchor) }, leaf, anchor })
    }
}

pub(super) fn anchor_fingerprint(anchor: &TrustAnchor<'_>) -> CaFingerprint {
    fingerprint_of(&webpki::spki_for_anchor(anchor))
}

/// Verifies the peer of one handshake, on either side.
#[derive(Debug)]
pub(super) struct MemberVerifier {
    pub(super) authorities: Vec<CaFingerprint>,
    /// The subjects of `authorities`, which tell a client that has several certificates which one to send.
    pub(super) authority_names: Vec<DistinguishedName>,
    pub(super) expected: ExpectedPeer,
    /// The time by the member's injected clock, which replaces the system time that rustls passes.
    pub(super) now: UnixTime,
    pub(super) algorithms: WebPkiSupportedAlgorithms,
}

impl MemberVerifier {
    fn verify(&self, leaf: &CertificateDer<'_>, issuers: &[CertificateDer<'_>]) -> Result<(), CertificateError> {
        let PeerChain { identity, leaf, anchor } = PeerChain::parse(leaf, issuers)?;
        if !self.authorities.contains(&identity.authority) {
            return Err(CertificateError::UnknownIssuer);
        }
        // Only member certificates may authenticate clients, so this usage is required of servers too.
        let anchors = [anchor];
        match leaf.verify_for_usage(self.algorithms.all, &anchors, &[], self.now, KeyUsage::client_auth(), None, None) {
            Ok(_) if self.expected.matches(identity.node) => Ok(()),
            Ok(_) => Err(CertificateError::NotValidForName),
            Err(webpki::Error::CertExpired { .. }) => Err(CertificateError::Expired),
            Err(_) => Err(CertificateError::BadSignature),
        }
    }
}

impl ServerCertVerifier for MemberVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.verify(end_entity, intermediates)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(PeerIncompatible::Tls12NotOffered.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        rustls::crypto::verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ECDSA_NISTP256_SHA256]
    }
}

impl ClientCertVerifier for MemberVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.authority_names
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        self.verify(end_entity, intermediates)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        ServerCertVerifier::verify_tls12_signature(self, message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        ServerCertVerifier::verify_tls13_signature(self, message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        ServerCertVerifier::supported_verify_schemes(self)
    }
}
