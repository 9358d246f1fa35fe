//! Join tokens, with which a new node and the coordinators authenticate each other.
//!
//! A token is `ID.USE.EXPIRY.AUTHORITY.MAC`. `USE` is `once` or `reusable`, and `EXPIRY` is `never` or milliseconds
//! since the Unix epoch. `AUTHORITY` is the fingerprint of the cluster's certificate authority, against which the node
//! checks a coordinator before it sends the token. `MAC` is a keyed BLAKE3 hash of everything before it.

use crate::secret_file::{SecretBytes, SecretFileKind};
use docent_types::admission::{CaFingerprint, JoinTokenClaims};
use docent_types::{Error, ErrorKind, Result};
use std::fmt;
use std::path::Path;
use zeroize::Zeroizing;

const TOKEN_FILE: SecretFileKind = SecretFileKind {
    name: "token file",
    setting: "token_file",
    remedy_if_missing: "create a token with `docent token create`",
};

/// What a new join token permits.
#[derive(Clone, Copy, Debug)]
pub struct JoinTokenOptions {
    /// True if the token admits any number of nodes, and false if it admits one.
    pub is_reusable: bool,
    /// The time from which it admits no node, in milliseconds since the Unix epoch.
    pub expires_ms: Option<i64>,
}

impl JoinTokenOptions {
    /// The options for a token that is stored beside the secret itself, where an expiry would protect nothing.
    pub const SINGLE_USE_WITHOUT_EXPIRY: JoinTokenOptions = JoinTokenOptions { is_reusable: false, expires_ms: None };
}

/// A join token. Parsing checks only its form; [`ClusterSecret::verify_token`](crate::ClusterSecret::verify_token)
/// checks its MAC.
#[derive(Clone, Copy)]
pub struct JoinToken {
    claims: JoinTokenClaims,
    mac: blake3::Hash,
}

impl JoinToken {
    /// Reads the token in a file.
    ///
    /// # Errors
    /// `Invalid` if the file is missing or open to other users, and `Unauthenticated` if it holds no token.
    pub fn read(path: &Path) -> Result<JoinToken> {
        let contents = TOKEN_FILE.read_contents(path)?;
        String::from_utf8_lossy(contents.trim_ascii()).parse()
    }

    pub(crate) fn sign(claims: JoinTokenClaims, secret: &SecretBytes) -> JoinToken {
        let key = Zeroizing::new(blake3::derive_key("docent 2026-12 join token MAC", secret.as_slice()));
        JoinToken { claims, mac: blake3::keyed_hash(&key, format_claims(&claims).as_bytes()) }
    }

    pub(crate) fn is_signed_by(&self, secret: &SecretBytes) -> bool {
        // `blake3::Hash` compares in constant time.
        JoinToken::sign(self.claims, secret).mac == self.mac
    }

    /// Returns what the token claims to permit.
    pub fn claims(&self) -> JoinTokenClaims {
        self.claims
    }
}

fn format_claims(claims: &JoinTokenClaims) -> String {
    let usage = if claims.is_reusable { "reusable" } else { "once" };
    let expiry = claims.expires_ms.map_or_else(|| "never".to_owned(), |expires_ms| expires_ms.to_string());
    format!("{}.{usage}.{expiry}.{}", claims.id, claims.authority)
}

impl fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JoinToken").field("claims", &self.claims).finish_non_exhaustive()
    }
}

impl fmt::Display for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", format_claims(&self.claims), self.mac)
    }
}

impl std::str::FromStr for JoinToken {
    type Err = Error;

    fn from_str(text: &str) -> Result<JoinToken> {
        parse_token(text).ok_or_else(|| {
            let message = "this is not a complete join token; create one with `docent token create`";
            Error { field: Some("token".to_owned()), ..Error::new(ErrorKind::Unauthenticated, message) }
        })
    }
}

fn parse_token(text: &str) -> Option<JoinToken> {
    let parts: Vec<&str> = text.splitn(5, '.').collect();
    let [id, usage, expiry, authority, mac] = parts[..] else { return None };
    let claims = JoinTokenClaims {
        id: id.parse().ok()?,
        is_reusable: usage == "reusable",
        expires_ms: expiry.parse().ok(),
        authority: CaFingerprint(blake3::Hash::from_hex(authority).ok()?.into()),
    };
    let token = JoinToken { claims, mac: blake3::Hash::from_hex(mac).ok()? };
    // This rejects unknown words, and numbers with a plus sign or leading zeros.
    token.to_string().eq_ignore_ascii_case(text).then_some(token)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn anything_but_the_exact_form_is_rejected() {
        let valid = format!("{}.once.5.{}.{}", "0".repeat(32), "1".repeat(64), "2".repeat(64));
        assert_eq!(valid.parse::<JoinToken>().unwrap().to_string(), valid);
        let changed = [".twice.5.", ".once.+5.", ".once.soon.", ".once."].map(|part| valid.replace(".once.5.", part));
        for text in changed.iter().map(String::as_str).chain(["", "....", "\u{e9}", &valid[1..]]) {
            let error = text.parse::<JoinToken>().unwrap_err();
            assert_eq!((error.kind, error.field.as_deref()), (ErrorKind::Unauthenticated, Some("token")), "{text:?}");
        }
    }
}
