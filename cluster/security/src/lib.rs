//! Docent's secrets, and everything that is derived from them. The cryptography itself comes from `rustls`, `ring` and
//! the RustCrypto crates.
//!
//! | module | contents |
//! |---|---|
//! | [`api_key`] | the secrets of API keys, and their verification |
//! | [`data_key`] | the key that only nodes have |
//! | [`pseudonym`] | the encryption of user, session and event ids |
//! | [`secret_file`] | files that hold one random secret |

pub mod api_key;
pub mod data_key;
pub mod pseudonym;
pub mod secret_file;

/// Returns the cryptography that every TLS connection of Docent uses.
#[expect(deprecated, reason = "ring has no post-quantum key exchange, but aws-lc would add minutes to every build")]
pub fn tls_provider() -> std::sync::Arc<rustls::crypto::CryptoProvider> {
    std::sync::Arc::new(rustls::crypto::ring::default_provider())
}
