//! Docent's secrets, and everything that is derived from them. The cryptography itself comes from `rustls`, `ring` and
//! the RustCrypto crates.
//!
//! | module | contents |
//! |---|---|
//! | [`api_key`] | the secrets of API keys, and their verification |
//! | [`user_token`] | the tokens that browsers present for one user, and their signing keys |
//! | [`data_key`] | the key that only nodes have |
//! | [`pseudonym`] | the encryption of user, session and event ids |
//! | [`backup_key`] | the encryption of backups |
//! | [`cursor_key`] | the encryption of the cursors of lists |
//! | [`erasure_list`] | the file that lists erasures and opt-outs beside the backups |
//! | [`secret_file`] | files that hold one random secret |
//! | `cluster_secret` | the cluster secret, and its rotation |
//! | `join_token` | the tokens that admit nodes |
//! | `certificate_authority` | the authority that derives from the secret, and the certificates that it issues |
//! | `credentials` | a member's keys and certificates |
//! | [`member_tls`] | TLS between members |
//! | [`server_tls`] | TLS for clients, and certificate files |

pub mod api_key;
pub mod backup_key;
mod certificate_authority;
mod cluster_secret;
mod credentials;
pub mod cursor_key;
pub mod data_key;
pub mod erasure_list;
mod join_token;
pub mod member_tls;
pub mod oidc;
pub mod pseudonym;
pub mod secret_file;
pub mod server_tls;
pub mod user_token;

pub use certificate_authority::{CertificateAuthority, MAX_SERVER_NAMES, check_certificate_request, server_names};
pub use cluster_secret::ClusterSecret;
pub use credentials::{MemberCredentials, MemberKeys};
pub use join_token::{JoinToken, JoinTokenOptions};
pub use member_tls::MemberTls;

/// Builds the error for a failure of a library or of the operating system.
pub(crate) fn internal_error(action: &str, error: impl std::fmt::Display) -> docent_types::Error {
    docent_types::Error::new(docent_types::ErrorKind::Internal, format!("cannot {action}: {error}"))
}

/// Returns the cryptography that every TLS connection of Docent uses.
///
/// A rustls server chooses P-384 whenever both sides support it, in whatever order they list their key exchanges.
/// Putting the cheaper X25519 first would therefore only add a round trip.
#[expect(deprecated, reason = "ring has no post-quantum key exchange, but aws-lc would add minutes to every build")]
pub fn tls_provider() -> std::sync::Arc<rustls::crypto::CryptoProvider> {
    std::sync::Arc::new(rustls::crypto::ring::default_provider())
}

#[cfg(test)]
mod tests {
    use rustls::NamedGroup;

    #[test]
    fn clients_without_p384_can_use_x25519_or_p256() {
        let groups: Vec<NamedGroup> = super::tls_provider().kx_groups.iter().map(|group| group.name()).collect();
        assert!(groups.contains(&NamedGroup::X25519));
        assert!(groups.contains(&NamedGroup::secp256r1));
    }
}
