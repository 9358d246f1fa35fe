//! The cluster's secret and the join tokens that it signs.
//!
//! A token is `<32 hex id>.<64 hex mac>`, where `mac = blake3_keyed(secret, id)`. Anyone with the secret file can
//! create tokens offline, and any coordinator can verify them. The replicated state ensures that a token admits only
//! one node.

use docent_runtime::entropy;
use docent_security::api_key::ApiKeySecret;
use docent_types::{ClusterId, Error, ErrorKind, Result};
use std::fmt;
use std::io::Write;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::Path;

const SECRET_BYTES: usize = 32;

/// The cluster's secret: 32 random bytes, in a file as 64 hexadecimal digits that only its owner can read.
#[derive(Clone, PartialEq, Eq)]
pub struct ClusterSecret([u8; SECRET_BYTES]);

/// A join token, which proves that its creator holds the cluster's secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JoinToken {
    /// A random id. The coordinators bind it to the first node that uses the token.
    pub id: u128,
    mac: blake3::Hash,
}

impl fmt::Debug for ClusterSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(hidden)")
    }
}

impl ClusterSecret {
    /// Generates a secret and writes it to a new file with mode 0600. An existing file is never replaced, because that
    /// would invalidate its tokens.
    pub fn create(path: &Path) -> Result<ClusterSecret> {
        let create_error = |error| secret_file_error("create", path, &error);
        let secret = ClusterSecret(entropy::bytes().map_err(create_error)?);
        let mut file =
            std::fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(path).map_err(create_error)?;
        file.write_all(format!("{}\n", encode_hex(&secret.0)).as_bytes()).map_err(create_error)?;
        file.sync_all().map_err(create_error)?;
        Ok(secret)
    }

    /// Reads a secret. Fails if the file is missing, malformed or accessible to other users.
    pub fn read(path: &Path) -> Result<ClusterSecret> {
        let read_error = |error: std::io::Error| match error.kind() {
            std::io::ErrorKind::NotFound => Error::invalid(
                "secret_file",
                format!(
                    "secret file {} does not exist; create it with `docent token secret` or copy it from \
                     another coordinator",
                    path.display()
                ),
            ),
            _ => secret_file_error("read", path, &error),
        };
        let mode = std::fs::metadata(path).map_err(read_error)?.permissions().mode() & 0o777;
        if mode & 0o077 != 0 {
            let message = format!(
                "secret file {} can be read by others (mode {mode:04o}); run `chmod 600` on it",
                path.display()
            );
            return Err(Error::invalid("secret_file", message));
        }
        let text = std::fs::read_to_string(path).map_err(read_error)?;
        decode_hex(text.trim()).map(ClusterSecret).ok_or_else(|| {
            let message = format!("secret file {} must hold 64 hexadecimal digits", path.display());
            Error::invalid("secret_file", message)
        })
    }

    /// Generates a new join token, signed with this secret.
    pub fn create_token(&self) -> Result<JoinToken> {
        let id = entropy::u128()
            .map_err(|error| Error::new(ErrorKind::Internal, format!("cannot generate a join token: {error}")))?;
        Ok(JoinToken { id, mac: self.mac(id) })
    }

    /// Parses a token, and fails with `Unauthenticated` unless this secret signed it.
    pub fn verify_token(&self, text: &str) -> Result<JoinToken> {
        let token: JoinToken = text.trim().parse()?;
        // blake3::Hash compares in constant time.
        if self.mac(token.id) == token.mac {
            return Ok(token);
        }
        Err(Error::new(
            ErrorKind::Unauthenticated,
            "the join token does not belong to this cluster; create one with `docent token create` and this \
             cluster's secret file",
        ))
    }

    /// Derives the cluster id, which reveals nothing about the secret.
    ///
    /// Deriving it lets coordinators reject members of other clusters before any metadata exists. A new cluster
    /// therefore needs a new secret.
    pub fn cluster_id(&self) -> ClusterId {
        let hash = blake3::derive_key("docent 2026-11 cluster id of a secret", &self.0);
        let mut id = [0; 16];
        id.copy_from_slice(&hash[..16]);
        ClusterId(u128::from_be_bytes(id))
    }

    /// Derives the admin key with which an operator creates the first keys, or replaces lost ones.
    pub fn bootstrap_key(&self) -> ApiKeySecret {
        ApiKeySecret::bootstrap(&self.0)
    }

    fn mac(&self, id: u128) -> blake3::Hash {
        blake3::keyed_hash(&self.0, &id.to_be_bytes())
    }
}

impl fmt::Display for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}.{}", self.id, self.mac.to_hex())
    }
}

impl std::str::FromStr for JoinToken {
    type Err = Error;

    fn from_str(text: &str) -> Result<JoinToken> {
        parse_token(text).ok_or_else(|| {
            let message =
                "a join token is 32 hexadecimal digits, a dot and 64 more; create one with `docent token create`";
            Error { field: Some("token".to_owned()), ..Error::new(ErrorKind::Unauthenticated, message) }
        })
    }
}

/// Parses `ID.MAC`, where both parts are hexadecimal. It does not verify the MAC.
fn parse_token(text: &str) -> Option<JoinToken> {
    let (id, mac) = text.split_once('.')?;
    let id = u128::from_be_bytes(decode_hex(id)?);
    let mac = blake3::Hash::from_bytes(decode_hex(mac)?);
    Some(JoinToken { id, mac })
}

fn secret_file_error(action: &str, path: &Path, error: &std::io::Error) -> Error {
    Error::invalid("secret_file", format!("cannot {action} secret file {}: {error}", path.display()))
}

fn encode_hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Decodes hexadecimal text of exactly `N` bytes.
pub(crate) fn decode_hex<const N: usize>(text: &str) -> Option<[u8; N]> {
    let digits = text.as_bytes();
    if digits.len() != N * 2 {
        return None;
    }
    let mut out = [0; N];
    for (byte, pair) in out.iter_mut().zip(digits.chunks_exact(2)) {
        let high = char::from(pair[0]).to_digit(16)?;
        let low = char::from(pair[1]).to_digit(16)?;
        *byte = u8::try_from(high << 4 | low).ok()?;
    }
    Some(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_accepted_by_its_own_secret_alone() {
        let dir = tempfile::tempdir().unwrap();
        let ours = ClusterSecret::create(&dir.path().join("a")).unwrap();
        let theirs = ClusterSecret::create(&dir.path().join("b")).unwrap();
        let token = ours.create_token().unwrap().to_string();
        assert_eq!(token.len(), 32 + 1 + 64);
        assert_eq!(ours.verify_token(&format!("{token}\n")).unwrap().to_string(), token);
        assert_eq!(theirs.verify_token(&token).unwrap_err().kind, ErrorKind::Unauthenticated);
        let forged = format!("{:032x}{}", 7, &token[32..]);
        assert_eq!(ours.verify_token(&forged).unwrap_err().kind, ErrorKind::Unauthenticated);
    }

    #[test]
    fn anything_else_is_no_token() {
        let dir = tempfile::tempdir().unwrap();
        let secret = ClusterSecret::create(&dir.path().join("a")).unwrap();
        for text in ["", ".", "12.34", "\u{e9}", &"0".repeat(97), &format!("{}.{}", "g".repeat(32), "0".repeat(64))] {
            let error = secret.verify_token(text).unwrap_err();
            assert_eq!((error.kind, error.field.as_deref()), (ErrorKind::Unauthenticated, Some("token")), "{text:?}");
        }
    }

    #[test]
    fn a_secret_survives_its_file_and_is_never_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("secret");
        let secret = ClusterSecret::create(&path).unwrap();
        assert_eq!(ClusterSecret::read(&path).unwrap(), secret);
        assert_eq!(ClusterSecret::read(&path).unwrap().cluster_id(), secret.cluster_id());
        assert_ne!(ClusterSecret::create(&dir.path().join("other")).unwrap().cluster_id(), secret.cluster_id());
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert!(ClusterSecret::create(&path).is_err());
        assert_eq!(format!("{secret:?}"), "Secret(hidden)");
    }

    #[test]
    fn a_secret_that_is_missing_malformed_or_open_to_others_is_rejected_with_its_path() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("secret");
        let assert_rejected_with = |word: &str| {
            let error = ClusterSecret::read(&path).unwrap_err();
            assert_eq!(error.field.as_deref(), Some("secret_file"));
            assert!(error.message.contains(word) && error.message.contains("secret"), "{error}");
        };
        assert_rejected_with("does not exist");
        ClusterSecret::create(&path).unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o640)).unwrap();
        assert_rejected_with("0640");
        std::fs::write(&path, "short").unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600)).unwrap();
        assert_rejected_with("64 hexadecimal");
    }
}
