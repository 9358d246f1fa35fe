//! The cluster's secret, from which its id, its certificate authority and its join tokens derive.
//!
//! The file of a new cluster has one line with the secret. After a rotation it has three:
//!
//! ```text
//! <the new secret, 64 hexadecimal digits>
//! cluster <the cluster id, which the first secret determined>
//! previous <the replaced secret; the line can be deleted once the rotation has ended>
//! ```

use crate::api_key::ApiKeySecret;
use crate::certificate_authority::{CertificateAuthority, to_pem};
use crate::credentials::{MemberCredentials, MemberKeys};
use crate::join_token::{JoinToken, JoinTokenOptions};
use crate::secret_file::{self, SecretBytes, SecretFileKind};
use docent_runtime::entropy;
use docent_types::admission::{JoinTokenClaims, JoinTokenId};
use docent_types::{ClusterId, Error, ErrorKind, NodeId, Result};
use std::fmt;
use std::path::Path;
use std::time::Duration;
use zeroize::Zeroizing;

const SECRET_FILE: SecretFileKind = SecretFileKind {
    name: "secret file",
    setting: "secret_file",
    remedy_if_missing: "create it with `docent secret create` or copy it from another coordinator",
};

/// The cluster's secret. Only coordinators and operators hold it.
#[derive(Clone)]
pub struct ClusterSecret {
    bytes: SecretBytes,
    cluster: ClusterId,
    authority: CertificateAuthority,
    previous: Option<Box<ClusterSecret>>,
}

impl fmt::Debug for ClusterSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(hidden)")
    }
}

impl ClusterSecret {
    /// Generates the secret of a new cluster, without writing it anywhere.
    ///
    /// # Errors
    /// `Internal` if the operating system provides no randomness.
    pub fn generate() -> Result<ClusterSecret> {
        let bytes = entropy::bytes().map_err(|error| crate::internal_error("generate a secret", error))?;
        ClusterSecret::from_bytes(Zeroizing::new(bytes), None)
    }

    /// Generates the secret of a new cluster and writes it to a new file with mode 0600.
    ///
    /// # Errors
    /// `Invalid` if the file cannot be written or exists already.
    pub fn create(path: &Path) -> Result<ClusterSecret> {
        ClusterSecret::from_bytes(SECRET_FILE.create(path)?, None)
    }

    /// Generates this secret's successor for the same cluster, and writes both to a new file with mode 0600.
    ///
    /// # Errors
    /// `Invalid` if the file cannot be written or exists already.
    pub fn rotate(&self, path: &Path) -> Result<ClusterSecret> {
        let next = ClusterSecret::generate()?;
        let text = Zeroizing::new(format!(
            "{}\ncluster {}\nprevious {}\n",
            secret_file::encode(&next.bytes).as_str(),
            self.cluster,
            secret_file::encode(&self.bytes).as_str()
        ));
        SECRET_FILE.create_with_text(path, &text)?;
        ClusterSecret::read(path)
    }

    /// Reads a secret file.
    ///
    /// # Errors
    /// `Invalid` if the file is missing, malformed or accessible to other users.
    pub fn read(path: &Path) -> Result<ClusterSecret> {
        let contents = SECRET_FILE.read_contents(path)?;
        let malformed = || {
            let problem = "must hold 64 hexadecimal digits, or what `docent secret rotate` wrote";
            SECRET_FILE.file_error(path, problem)
        };
        let decode = |digits: &str| secret_file::decode(digits.as_bytes()).ok_or_else(malformed);
        let words: Vec<&str> = str::from_utf8(&contents).map_err(|_| malformed())?.split_whitespace().collect();
        let (secret, cluster, previous) = match words[..] {
            [secret] => return ClusterSecret::from_bytes(decode(secret)?, None),
            [secret, "cluster", cluster] => (secret, cluster, None),
            [secret, "cluster", cluster, "previous", previous] if previous != secret => {
                (secret, cluster, Some(previous))
            }
            _ => return Err(malformed()),
        };

        let cluster = Some(cluster.parse().map_err(|_| malformed())?);
        let mut secret = ClusterSecret::from_bytes(decode(secret)?, cluster)?;
        if let Some(previous) = previous {
            secret.previous = Some(Box::new(ClusterSecret::from_bytes(decode(previous)?, cluster)?));
        }
        Ok(secret)
    }

    /// Builds a secret. Without `cluster` it is the cluster's first, and determines the id.
    fn from_bytes(bytes: SecretBytes, cluster: Option<ClusterId>) -> Result<ClusterSecret> {
        let cluster = cluster.unwrap_or_else(|| derive_cluster_id(&bytes));
        let authority = CertificateAuthority::derive(&bytes)?;
        Ok(ClusterSecret { bytes, cluster, authority, previous: None })
    }

    /// Returns the cluster's id, which reveals nothing about the secret and survives rotations.
    pub fn cluster_id(&self) -> ClusterId {
        self.cluster
    }

    /// Returns the certificate authority that derives from this secret.
    pub fn authority(&self) -> &CertificateAuthority {
        &self.authority
    }

    /// Derives the admin key with which an operator creates the first keys, or replaces lost ones.
    pub fn bootstrap_key(&self) -> ApiKeySecret {
        ApiKeySecret::bootstrap(&self.bytes)
    }

    /// Returns the secret that this one replaces, if the file still has it.
    pub fn previous(&self) -> Option<&ClusterSecret> {
        self.previous.as_deref()
    }

    /// Returns this secret, and then the previous one if there is one.
    pub fn newest_first(&self) -> impl Iterator<Item = &ClusterSecret> {
        std::iter::once(self).chain(self.previous())
    }

    /// Returns the certificates of the authorities of this secret and of the previous one, in PEM.
    pub fn authorities_pem(&self) -> String {
        self.newest_first().map(|secret| to_pem(secret.authority.certificate())).collect()
    }

    /// Generates keys for `member`, and has the authorities of this secret and of the previous one certify them.
    ///
    /// # Errors
    /// `Invalid` if one of `server_names` is not a host name or an IP address.
    pub fn issue_credentials(
        &self,
        member: NodeId,
        server_names: &[String],
        now_ms: i64,
        lifetime: Duration,
    ) -> Result<MemberCredentials> {
        let keys = MemberKeys::generate()?;
        let request = keys.certificate_request(server_names);
        let certificates = self.newest_first().map(|secret| secret.authority.issue(member, &request, now_ms, lifetime));
        Ok(keys.into_credentials(certificates.collect::<Result<_>>()?, now_ms))
    }

    /// Generates a join token that is signed with this secret.
    ///
    /// # Errors
    /// `Internal` if the operating system provides no randomness.
    pub fn create_token(&self, options: JoinTokenOptions) -> Result<JoinToken> {
        let id = entropy::u128().map_err(|error| crate::internal_error("generate a join token", error))?;
        let claims = JoinTokenClaims {
            id: JoinTokenId(id),
            is_reusable: options.is_reusable,
            expires_ms: options.expires_ms,
            authority: self.authority.fingerprint(),
        };
        Ok(JoinToken::sign(claims, &self.bytes))
    }

    /// Returns the claims of a token that this secret or the previous one has signed. Whether the token still admits a
    /// node depends on the cluster metadata.
    ///
    /// # Errors
    /// `Unauthenticated` for any other text.
    pub fn verify_token(&self, text: &str) -> Result<JoinTokenClaims> {
        let token: JoinToken = text.trim().parse()?;
        if self.newest_first().any(|secret| token.is_signed_by(&secret.bytes)) {
            return Ok(token.claims());
        }
        Err(Error::new(
            ErrorKind::Unauthenticated,
            "the join token does not belong to this cluster; create one with `docent token create` and this \
             cluster's secret file",
        ))
    }
}

/// Derives the cluster id. Coordinators then agree on it before any metadata exists.
fn derive_cluster_id(secret: &SecretBytes) -> ClusterId {
    let hash = blake3::derive_key("docent 2026-11 cluster id of a secret", secret.as_slice());
    let mut id = [0; 16];
    id.copy_from_slice(&hash[..16]);
    ClusterId(u128::from_be_bytes(id))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SINGLE_USE: JoinTokenOptions = JoinTokenOptions { is_reusable: false, expires_ms: Some(5_000) };

    #[test]
    fn a_token_is_accepted_by_its_own_secret_alone_and_only_unchanged() {
        let ours = ClusterSecret::generate().unwrap();
        let token = ours.create_token(SINGLE_USE).unwrap();
        let text = token.to_string();
        assert_eq!(ours.verify_token(&format!("{text}\n")).unwrap(), token.claims());
        assert_eq!(
            ClusterSecret::generate().unwrap().verify_token(&text).unwrap_err().kind,
            ErrorKind::Unauthenticated
        );

        let other_id = format!("{:032x}{}", 7, &text[32..]);
        for changed in [other_id, text.replace(".once.", ".reusable."), text.replace(".5000.", ".never.")] {
            assert!(changed.parse::<JoinToken>().is_ok() && changed != text);
            assert_eq!(ours.verify_token(&changed).unwrap_err().kind, ErrorKind::Unauthenticated);
        }
    }

    #[test]
    fn a_secret_file_always_gives_the_same_cluster_and_authority() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("secret");
        let secret = ClusterSecret::create(&path).unwrap();
        let read = ClusterSecret::read(&path).unwrap();
        assert_eq!(read.cluster_id(), secret.cluster_id());
        assert_eq!(read.authorities_pem(), secret.authorities_pem());
        assert_ne!(ClusterSecret::generate().unwrap().cluster_id(), secret.cluster_id());
        assert_eq!(format!("{secret:?}"), "Secret(hidden)");

        std::fs::write(&path, "short").unwrap();
        let error = ClusterSecret::read(&path).unwrap_err();
        assert_eq!(error.field.as_deref(), Some("secret_file"));
        assert!(error.message.contains("64 hexadecimal"), "{error}");
    }

    #[test]
    fn a_rotation_keeps_the_cluster_id_and_the_previous_secret_until_its_line_is_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("rotated");
        let old = ClusterSecret::generate().unwrap();
        let old_token = old.create_token(SINGLE_USE).unwrap().to_string();
        let new = old.rotate(&path).unwrap();
        assert_eq!(new.cluster_id(), old.cluster_id());
        assert_ne!(new.authority().fingerprint(), old.authority().fingerprint());
        assert!(new.authorities_pem().ends_with(&old.authorities_pem()));
        assert!(new.verify_token(&old_token).is_ok());
        assert!(old.rotate(&path).is_err(), "a file is never replaced");

        let text = std::fs::read_to_string(&path).unwrap();
        std::fs::write(&path, text.split("previous").next().unwrap()).unwrap();
        let alone = ClusterSecret::read(&path).unwrap();
        assert_eq!(alone.cluster_id(), old.cluster_id());
        assert!(alone.verify_token(&old_token).is_err());
    }
}
