//! The cluster's certificate authority (CA), which derives from the cluster secret and issues two kinds of certificate.
//!
//! A *member certificate* names a member's id in a URI and no host. A *server certificate* names hosts and no id. So
//! neither can be used in place of the other. All keys are ECDSA P-256, which every TLS client supports.

use crate::internal_error;
use crate::secret_file::SecretBytes;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use docent_types::admission::{CaFingerprint, CertificateRequest, IssuedCertificates};
use docent_types::{Error, NodeId, Result};
use p256::ecdsa::signature::Signer;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyUsagePurpose, PublicKeyData, SanType, SignatureAlgorithm,
};
use ring::digest;
use rustls::pki_types::ServerName;
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use zeroize::Zeroizing;

/// A member certificate's URI is this prefix followed by the member's id.
pub(crate) const MEMBER_URI_PREFIX: &str = "docent://member/";
/// The most host names and addresses in one server certificate.
pub const MAX_SERVER_NAMES: usize = 100;
/// A server certificate is valid from this long before its issue, for clients whose clocks are behind.
const SERVER_BACKDATING: Duration = Duration::from_secs(24 * 3_600);
/// The length of an uncompressed P-256 point.
const PUBLIC_KEY_BYTES: usize = 65;
/// The end of the year 9999, the latest time that a certificate can state.
const MAX_UNIX_SECONDS: u64 = 253_402_300_799;
const PEM_LINE_CHARS: usize = 64;

/// A certificate authority with its private key.
#[derive(Clone)]
pub struct CertificateAuthority {
    key: AuthorityKey,
    params: CertificateParams,
    certificate: Vec<u8>,
    fingerprint: CaFingerprint,
}

impl CertificateAuthority {
    /// Derives the authority of a secret. Its signatures are deterministic (RFC 6979), so every holder of the secret
    /// gets the same certificate, byte for byte.
    pub(crate) fn derive(secret: &SecretBytes) -> Result<CertificateAuthority> {
        let scalar = Zeroizing::new(blake3::derive_key("docent 2026-12 certificate authority", secret.as_slice()));
        // About one value in four billion is not below the order of the curve.
        let private = p256::ecdsa::SigningKey::from_slice(scalar.as_slice())
            .map_err(|_| Error::invalid("secret_file", "this secret gives no valid key; create another secret"))?;
        let public = PublicKey(private.verifying_key().to_sec1_point(false).as_bytes().to_vec());
        let fingerprint = fingerprint_of(&public.subject_public_key_info());
        let key = AuthorityKey { private, public };

        let mut params = CertificateParams::default();
        params.distinguished_name = common_name(format!("Docent CA {}", short_name(fingerprint)));
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        // The authority ends with a rotation of the secret, and not by time.
        params.not_before = rcgen::date_time_ymd(2000, 1, 1);
        params.not_after = rcgen::date_time_ymd(2200, 1, 1);
        let certificate = params.self_signed(&key).map_err(|error| internal_error("create the CA", error))?;
        Ok(CertificateAuthority { key, params, certificate: certificate.der().to_vec(), fingerprint })
    }

    /// Returns the fingerprint of the authority's public key.
    pub fn fingerprint(&self) -> CaFingerprint {
        self.fingerprint
    }

    /// Returns the authority's own certificate in DER.
    pub fn certificate(&self) -> &[u8] {
        &self.certificate
    }

    /// Issues both certificates of `member`, which expire `lifetime` after `now_ms`, rounded down to a second.
    ///
    /// # Errors
    /// Those of [`check_certificate_request`].
    pub fn issue(
        &self,
        member: NodeId,
        request: &CertificateRequest,
        now_ms: i64,
        lifetime: Duration,
    ) -> Result<IssuedCertificates> {
        check_certificate_request(request)?;
        let now_s = u64::try_from(now_ms / 1_000).unwrap_or(0).min(MAX_UNIX_SECONDS);
        let expires_s = now_s.saturating_add(lifetime.as_secs()).min(MAX_UNIX_SECONDS);
        let signing_error = |error| internal_error("issue a certificate", error);
        let issuer = Issuer::from_params(&self.params, &self.key);

        // A member certificate has no start, so that it also works for a member whose clock is far behind.
        let mut params = leaf_params(Vec::new(), 0, expires_s).map_err(signing_error)?;
        params.distinguished_name = common_name(format!("Docent member {member}"));
        let uri = format!("{MEMBER_URI_PREFIX}{member}").try_into().map_err(signing_error)?;
        params.subject_alt_names.push(SanType::URI(uri));
        params.extended_key_usages.push(ExtendedKeyUsagePurpose::ClientAuth);
        let member_certificate =
            params.signed_by(&PublicKey(request.member_key.clone()), &issuer).map_err(signing_error)?;

        let starts_s = now_s.saturating_sub(SERVER_BACKDATING.as_secs());
        let mut params = leaf_params(request.server_names.clone(), starts_s, expires_s).map_err(signing_error)?;
        params.distinguished_name = common_name(format!("Docent server {member}"));
        let server_certificate =
            params.signed_by(&PublicKey(request.server_key.clone()), &issuer).map_err(signing_error)?;

        Ok(IssuedCertificates {
            authority: self.certificate.clone(),
            member: member_certificate.der().to_vec(),
            server: server_certificate.der().to_vec(),
            expires_ms: expires_s as i64 * 1_000,
            lifetime_ms: (expires_s - now_s) as i64 * 1_000,
        })
    }
}

/// Checks that certificates can be issued for a request.
///
/// # Errors
/// `Invalid` if a key is not a P-256 point, or if the names are not 1 to [`MAX_SERVER_NAMES`] host names or addresses.
pub fn check_certificate_request(request: &CertificateRequest) -> Result<()> {
    for (field, key) in [("member_key", &request.member_key), ("server_key", &request.server_key)] {
        if key.len() != PUBLIC_KEY_BYTES || p256::ecdsa::VerifyingKey::from_sec1_bytes(key).is_err() {
            return Err(Error::invalid(field, format!("{field} must be an uncompressed P-256 point")));
        }
    }
    let names = &request.server_names;
    let are_hosts = names.iter().all(|name| ServerName::try_from(name.as_str()).is_ok());
    if !are_hosts || !(1..=MAX_SERVER_NAMES).contains(&names.len()) {
        let message = format!(
            "a certificate is for 1 to {MAX_SERVER_NAMES} host names or IP addresses; check gateway.allowed_hosts"
        );
        return Err(Error::invalid("server_names", message));
    }
    Ok(())
}

/// Returns the names for a server certificate: those of this machine's loopback interface, and the hosts of
/// `addresses`, which may have ports. Wildcard addresses such as `0.0.0.0` name no host and are left out.
pub fn server_names<'a>(addresses: impl IntoIterator<Item = &'a String>) -> Vec<String> {
    let mut names = BTreeSet::from(["localhost", "127.0.0.1", "::1"].map(str::to_owned));
    for address in addresses {
        let host = host_of(address);
        if host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified()) {
            continue;
        }
        if ServerName::try_from(host.as_str()).is_ok() {
            names.insert(host);
        } else {
            tracing::warn!(host, "this is not a valid host name, so the server certificate does not name it");
        }
    }
    names.into_iter().collect()
}

fn host_of(address: &str) -> String {
    if let Ok(address) = address.parse::<SocketAddr>() {
        return address.ip().to_string();
    }
    if let Ok(ip) = address.trim_matches(['[', ']']).parse::<IpAddr>() {
        return ip.to_string();
    }
    let host = address.rsplit_once(':').map_or(address, |(host, _port)| host);
    host.trim_end_matches('.').to_ascii_lowercase()
}

/// Returns the parameters that both kinds of certificate share, with the extensions that RFC 5280 requires.
fn leaf_params(hosts: Vec<String>, starts_s: u64, expires_s: u64) -> Result<CertificateParams, rcgen::Error> {
    let epoch = rcgen::date_time_ymd(1970, 1, 1);
    let mut params = CertificateParams::new(hosts)?;
    params.not_before = epoch + Duration::from_secs(starts_s);
    params.not_after = epoch + Duration::from_secs(expires_s);
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    params.use_authority_key_identifier_extension = true;
    Ok(params)
}

fn common_name(name: String) -> DistinguishedName {
    let mut distinguished_name = DistinguishedName::new();
    distinguished_name.push(DnType::CommonName, name);
    distinguished_name
}

/// Returns the fingerprint of a DER `SubjectPublicKeyInfo`.
pub(crate) fn fingerprint_of(public_key_info: &[u8]) -> CaFingerprint {
    let mut fingerprint = [0; 32];
    fingerprint.copy_from_slice(digest::digest(&digest::SHA256, public_key_info).as_ref());
    CaFingerprint(fingerprint)
}

/// Returns the first 16 digits of a fingerprint, which tell a cluster's authorities apart but prove nothing.
pub(crate) fn short_name(fingerprint: CaFingerprint) -> String {
    fingerprint.to_string()[..16].to_owned()
}

/// Encodes a DER certificate as PEM (RFC 7468).
pub(crate) fn to_pem(certificate: &[u8]) -> String {
    let mut pem = "-----BEGIN CERTIFICATE-----\n".to_owned();
    for line in certificate.chunks(PEM_LINE_CHARS / 4 * 3) {
        STANDARD.encode_string(line, &mut pem);
        pem.push('\n');
    }
    pem + "-----END CERTIFICATE-----\n"
}

/// An uncompressed P-256 point.
#[derive(Clone)]
struct PublicKey(Vec<u8>);

impl PublicKeyData for PublicKey {
    fn der_bytes(&self) -> &[u8] {
        &self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &rcgen::PKCS_ECDSA_P256_SHA256
    }
}

/// Lets rcgen sign with a derived key. Its own key type can only generate keys or load them.
#[derive(Clone)]
struct AuthorityKey {
    private: p256::ecdsa::SigningKey,
    public: PublicKey,
}

impl PublicKeyData for AuthorityKey {
    fn der_bytes(&self) -> &[u8] {
        self.public.der_bytes()
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        self.public.algorithm()
    }
}

impl rcgen::SigningKey for AuthorityKey {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        let signature: p256::ecdsa::Signature =
            self.private.try_sign(message).map_err(|_| rcgen::Error::RemoteKeyError)?;
        Ok(signature.to_der().as_bytes().to_vec())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MemberKeys;

    #[test]
    fn server_names_are_hosts_without_ports_and_wildcard_addresses() {
        let addresses = ["0.0.0.0:7501", "[::]:1", "10.0.0.1:7501", "[fd00::1]:7501", "Shop.Example:443", "api", "a b"];
        let names = server_names(&addresses.map(str::to_owned));
        assert_eq!(names, ["10.0.0.1", "127.0.0.1", "::1", "api", "fd00::1", "localhost", "shop.example"]);
    }

    #[test]
    fn a_request_with_a_malformed_key_or_name_is_rejected_with_its_field() {
        let valid = MemberKeys::generate().unwrap().certificate_request(&["localhost".to_owned()]);
        assert!(check_certificate_request(&valid).is_ok());
        let field = |request| check_certificate_request(&request).unwrap_err().field.unwrap();
        assert_eq!(field(CertificateRequest { member_key: vec![4; 65], ..valid.clone() }), "member_key");
        for server_names in [vec![], vec!["*.example".to_owned()], vec!["docent://member/1".to_owned()]] {
            assert_eq!(field(CertificateRequest { server_names, ..valid.clone() }), "server_names");
        }
    }
}
