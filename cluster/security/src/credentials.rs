//! A member's private keys, and the certificates that were issued for them.

use crate::internal_error;
use docent_types::Result;
use docent_types::admission::{CertificateRequest, IssuedCertificates};
use rcgen::KeyPair;
use serde::{Deserialize, Serialize};
use zeroize::Zeroize;

/// Newly generated keys that have no certificates yet. Every renewal uses new keys.
pub struct MemberKeys {
    member: KeyPair,
    server: KeyPair,
}

impl MemberKeys {
    /// Generates one P-256 key for connections between members, and one for serving clients.
    ///
    /// # Errors
    /// `Internal` if the operating system provides no randomness.
    pub fn generate() -> Result<MemberKeys> {
        Ok(MemberKeys { member: generate_key()?, server: generate_key()? })
    }

    /// Returns the request to certify the public keys. See [`server_names`](crate::server_names) for the names.
    pub fn certificate_request(&self, server_names: &[String]) -> CertificateRequest {
        CertificateRequest {
            member_key: self.member.public_key_raw().to_vec(),
            server_key: self.server.public_key_raw().to_vec(),
            server_names: server_names.to_vec(),
        }
    }

    /// Combines the keys with their certificates, which arrived at `now_ms` by this member's clock.
    pub fn into_credentials(self, certificates: Vec<IssuedCertificates>, now_ms: i64) -> MemberCredentials {
        MemberCredentials {
            member_key: self.member.serialize_der(),
            server_key: self.server.serialize_der(),
            certificates,
            received_ms: now_ms,
        }
    }
}

fn generate_key() -> Result<KeyPair> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(|error| internal_error("generate a key", error))
}

/// Everything with which a member authenticates itself and others. A node stores it, so that it can restart while the
/// coordinators are down.
#[derive(Clone, Serialize, Deserialize)]
pub struct MemberCredentials {
    /// The private key of the member certificates, in PKCS #8.
    pub(crate) member_key: Vec<u8>,
    /// The private key of the server certificates, in PKCS #8.
    pub(crate) server_key: Vec<u8>,
    /// The certificates from each authority that the member trusts, newest first. There are two during a rotation.
    pub certificates: Vec<IssuedCertificates>,
    /// When the certificates arrived, by the member's own clock, so that renewal does not depend on another's.
    pub(crate) received_ms: i64,
}

impl Drop for MemberCredentials {
    fn drop(&mut self) {
        self.member_key.zeroize();
        self.server_key.zeroize();
    }
}
