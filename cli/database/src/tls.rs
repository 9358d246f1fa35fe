//! Verifies the certificate of a database server.
//!
//! The recipes in the manuals of PostgreSQL and MySQL give certificates that their own clients accept and the rules of
//! the web refuse: they name the host only as their common name, and are self-signed or of X.509 version 1. Such a
//! certificate is accepted if it is trusted itself, or comes directly from a trusted CA without name constraints. So
//! every longer chain, and every constraint, is left to webpki.

use crate::address::TlsMode;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{
    CertificateDer, ServerName, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer, UnixTime,
};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use std::sync::Arc;
use x509_cert::der::{self, AnyRef, Decode, Encode};
use x509_cert::ext::pkix::SubjectAltName;
use x509_cert::spki::ObjectIdentifier;
use x509_cert::{Certificate, TbsCertificate, Version};

const COMMON_NAME: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.4.3");

#[expect(deprecated, reason = "the builder takes the only provider that is compiled")]
pub(crate) fn client_config(mode: &TlsMode) -> ClientConfig {
    let mut config = ClientConfig::builder().with_root_certificates(RootCertStore::empty()).with_no_client_auth();
    let trusted = match mode {
        TlsMode::Verified(trusted) | TlsMode::VerifiedIssuer(trusted) => Some(trusted.der_certificates().to_vec()),
        TlsMode::Disabled | TlsMode::Unverified => None,
    };
    let verifier = DatabaseVerifier {
        trusted,
        checks_name: matches!(mode, TlsMode::Verified(_)),
        algorithms: config.crypto_provider().signature_verification_algorithms,
    };
    config.dangerous().set_certificate_verifier(Arc::new(verifier));
    config
}

/// In every mode, the server must have the key of the certificate that it presents.
#[derive(Debug)]
struct DatabaseVerifier {
    /// `None` accepts any certificate.
    trusted: Option<Vec<CertificateDer<'static>>>,
    checks_name: bool,
    algorithms: WebPkiSupportedAlgorithms,
}

impl DatabaseVerifier {
    /// Verifies a certificate that is trusted itself, or comes directly from a trusted CA without name constraints.
    fn verify_direct_trust(
        &self,
        encoded: &CertificateDer<'_>,
        certificate: &Certificate,
        trusted: &[CertificateDer<'static>],
        now: UnixTime,
    ) -> Result<(), Error> {
        let validity = certificate.tbs_certificate().validity();
        if now.as_secs() < validity.not_before.to_unix_duration().as_secs() {
            return Err(CertificateError::NotValidYet.into());
        }
        if now.as_secs() > validity.not_after.to_unix_duration().as_secs() {
            return Err(CertificateError::Expired.into());
        }
        if trusted.iter().any(|known| known.as_ref() == encoded.as_ref()) {
            return Ok(());
        }

        let mut issuers = root_store(trusted);
        issuers.roots.retain(|issuer| issuer.name_constraints.is_none());
        if !is_version_1(certificate) {
            let parsed = ParsedCertificate::try_from(encoded)?;
            return verify_server_cert_signed_by_trust_anchor(&parsed, &issuers, &[], now, self.algorithms.all);
        }
        match self.is_issued_by(certificate, &issuers) {
            Ok(true) => Ok(()),
            Ok(false) => Err(CertificateError::UnknownIssuer.into()),
            Err(_) => Err(CertificateError::BadEncoding.into()),
        }
    }

    fn is_issued_by(&self, certificate: &Certificate, issuers: &RootCertStore) -> der::Result<bool> {
        let message = certificate.tbs_certificate().to_der()?;
        let issuer_name = sequence_contents(certificate.tbs_certificate().issuer())?;
        let algorithm_id = sequence_contents(certificate.signature_algorithm())?;
        let mut algorithms = self.algorithms.all.to_vec();
        algorithms.retain(|algorithm| *algorithm.signature_alg_id() == *algorithm_id);
        let signature = certificate.signature().raw_bytes();
        let mut named_issuers = issuers.roots.iter().filter(|issuer| *issuer.subject == *issuer_name);
        Ok(named_issuers.any(|issuer| is_signed_by(&webpki::spki_for_anchor(issuer), &algorithms, &message, signature)))
    }
}

impl ServerCertVerifier for DatabaseVerifier {
    fn verify_server_cert(
        &self,
        encoded: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(trusted) = &self.trusted else { return Ok(ServerCertVerified::assertion()) };
        if let Ok(certificate) = Certificate::from_der(encoded) {
            match self.verify_direct_trust(encoded, &certificate, trusted, now) {
                Ok(()) => {
                    if self.checks_name && !has_common_name(certificate.tbs_certificate(), &name.to_str()) {
                        verify_alternative_names(encoded, name)?;
                    }
                    return Ok(ServerCertVerified::assertion());
                }
                // webpki would only report the version, and not what is wrong.
                Err(error) if is_version_1(&certificate) => return Err(error),
                Err(_) => {}
            }
        }

        let parsed = ParsedCertificate::try_from(encoded)?;
        let roots = root_store(trusted);
        verify_server_cert_signed_by_trust_anchor(&parsed, &roots, intermediates, now, self.algorithms.all)?;
        if self.checks_name {
            verify_server_name(&parsed, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = public_key(certificate)?;
        let mut offered = self.algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme);
        if offered.any(|(_, algorithms)| is_signed_by(&key, algorithms, message, signed.signature())) {
            Ok(HandshakeSignatureValid::assertion())
        } else {
            Err(CertificateError::BadSignature.into())
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature_with_raw_key(message, &public_key(certificate)?, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

fn root_store(trusted: &[CertificateDer<'static>]) -> RootCertStore {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(trusted.iter().cloned());
    roots
}

fn is_version_1(certificate: &Certificate) -> bool {
    certificate.tbs_certificate().version() == Version::V1 && certificate.tbs_certificate().extensions().is_none()
}

/// Takes the key out of a certificate with webpki's parser for trust anchors, the only one that reads version 1.
fn public_key(certificate: &CertificateDer<'_>) -> Result<SubjectPublicKeyInfoDer<'static>, Error> {
    let anchor = webpki::anchor_from_trusted_cert(certificate).map_err(|_| CertificateError::BadEncoding)?;
    Ok(webpki::spki_for_anchor(&anchor))
}

fn is_signed_by(
    key: &SubjectPublicKeyInfoDer<'_>,
    algorithms: &[&dyn SignatureVerificationAlgorithm],
    message: &[u8],
    signature: &[u8],
) -> bool {
    let Ok(key) = webpki::RawPublicKeyEntity::try_from(key) else { return false };
    algorithms.iter().any(|algorithm| key.verify_signature(*algorithm, message, signature).is_ok())
}

/// Encodes a sequence without its tag and length, which is how webpki keeps names and algorithms.
fn sequence_contents(sequence: &impl Encode) -> der::Result<Vec<u8>> {
    let encoded = sequence.to_der()?;
    Ok(AnyRef::from_der(&encoded)?.value().to_vec())
}

/// The common name counts only if there are no alternative names. A leading `*` stands for one label.
fn has_common_name(certificate: &TbsCertificate, host: &str) -> bool {
    if !matches!(certificate.get_extension::<SubjectAltName>(), Ok(None)) {
        return false;
    }
    let mut attributes = certificate.subject().iter();
    let Some(attribute) = attributes.find(|attribute| attribute.oid == COMMON_NAME) else { return false };
    let common_name = attribute.value.value();
    match (common_name.strip_prefix(b"*."), host.split_once('.')) {
        (Some(domain), Some((_, host_domain))) => domain.eq_ignore_ascii_case(host_domain.as_bytes()),
        _ => common_name.eq_ignore_ascii_case(host.as_bytes()),
    }
}

fn verify_alternative_names(certificate: &CertificateDer<'_>, name: &ServerName<'_>) -> Result<(), Error> {
    let parsed = ParsedCertificate::try_from(certificate).map_err(|_| CertificateError::NotValidForName)?;
    verify_server_name(&parsed, name)
}
