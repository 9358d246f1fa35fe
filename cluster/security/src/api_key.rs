//! Generates the secrets of API keys, and verifies them against a member's copy of the cluster metadata.
//!
//! A key is written as `docent_sk_ID_SECRET`, with 16 and 64 hexadecimal digits. The prefix lets secret scanners find
//! a leaked key, and distinguishes it from other kinds of credentials. The metadata holds a BLAKE3 hash that is keyed
//! with the secret. The secret has 256 random bits, so a slow password hash would add nothing.
//!
//! A publishable key differs only in its prefix, `docent_pk_`. Each kind of key is valid only with its own prefix.

use crate::oidc::{Person, WRONG_PROVIDER_SIGNATURE, is_provider_token};
use crate::secret_file::{SECRET_BYTES, SecretBytes};
use crate::user_token::{SIGNING_KEY_PREFIX, WRONG_SIGNATURE};
use docent_runtime::entropy;
use docent_types::api_key::{ApiKey, ApiKeyId, ApiKeyKind, ApiKeyState, Role};
use docent_types::metadata::ClusterMetadata;
use docent_types::{Error, ErrorKind, Result};
use std::fmt;
use std::sync::Arc;
use zeroize::Zeroizing;

/// The text with which every secret key begins.
pub const API_KEY_PREFIX: &str = "docent_sk_";
/// The text with which every publishable key begins.
pub const PUBLISHABLE_KEY_PREFIX: &str = "docent_pk_";

/// A whole key, as its holder presents it.
pub struct ApiKeySecret {
    id: ApiKeyId,
    /// `Secret` or `Publishable`.
    kind: ApiKeyKind,
    secret: SecretBytes,
}

impl fmt::Debug for ApiKeySecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ApiKeySecret").field("id", &self.id).finish_non_exhaustive()
    }
}

impl ApiKeySecret {
    /// Generates a key with a random id.
    ///
    /// # Errors
    /// `Internal` if the operating system provides no randomness.
    pub fn generate() -> Result<ApiKeySecret> {
        let to_error = |error| Error::new(ErrorKind::Internal, format!("cannot generate a key: {error}"));
        let id = u64::from_le_bytes(entropy::bytes().map_err(to_error)?);
        let secret = Zeroizing::new(entropy::bytes().map_err(to_error)?);
        // The id 0 belongs to the bootstrap key.
        Ok(ApiKeySecret { id: ApiKeyId(id.max(1)), kind: ApiKeyKind::Secret, secret })
    }

    /// Turns a generated key into a publishable one.
    #[must_use]
    pub fn into_publishable(self) -> ApiKeySecret {
        ApiKeySecret { kind: ApiKeyKind::Publishable, ..self }
    }

    /// Derives the bootstrap key, which reveals nothing about the cluster secret.
    pub fn bootstrap(cluster_secret: &[u8; SECRET_BYTES]) -> ApiKeySecret {
        let secret = blake3::derive_key("docent 2026-12 bootstrap admin key", cluster_secret);
        ApiKeySecret { id: ApiKeyId::BOOTSTRAP, kind: ApiKeyKind::Secret, secret: Zeroizing::new(secret) }
    }

    /// Parses the text of a key, without verifying it.
    pub fn parse(text: &str) -> Option<ApiKeySecret> {
        let kind = if text.starts_with(PUBLISHABLE_KEY_PREFIX) { ApiKeyKind::Publishable } else { ApiKeyKind::Secret };
        let (id, secret) = text.strip_prefix(key_prefix(kind))?.split_once('_')?;
        // `blake3::Hash` serves only as a hexadecimal codec for 32 bytes.
        let secret = blake3::Hash::from_hex(secret).ok()?;
        Some(ApiKeySecret { id: id.parse().ok()?, kind, secret: Zeroizing::new(secret.into()) })
    }

    /// Returns the public part of the key.
    pub fn id(&self) -> ApiKeyId {
        self.id
    }

    /// Returns the hash that the cluster metadata stores.
    pub fn hash(&self) -> [u8; 32] {
        blake3::keyed_hash(&self.secret, &self.id.0.to_be_bytes()).into()
    }

    /// Returns the text of the key, which must be shown only to its owner.
    pub fn reveal(&self) -> String {
        format!("{}{}_{}", key_prefix(self.kind), self.id, blake3::Hash::from_bytes(*self.secret))
    }
}

fn key_prefix(kind: ApiKeyKind) -> &'static str {
    match kind {
        ApiKeyKind::Secret => API_KEY_PREFIX,
        ApiKeyKind::Publishable => PUBLISHABLE_KEY_PREFIX,
        ApiKeyKind::Signing => SIGNING_KEY_PREFIX,
    }
}

/// Returns the kind of key with which the value of an `Authorization` header will be verified, judging only by its
/// form. That of a user token, which is recognized by its dots, is `Signing`. The token of an OpenID Connect provider
/// counts as `Secret`, because it has roles.
pub fn presented_kind(authorization: &[u8]) -> Option<ApiKeyKind> {
    let text = bearer_token(authorization)?;
    if text.starts_with(API_KEY_PREFIX) || is_provider_token(text) {
        Some(ApiKeyKind::Secret)
    } else if text.starts_with(PUBLISHABLE_KEY_PREFIX) {
        Some(ApiKeyKind::Publishable)
    } else {
        text.contains('.').then_some(ApiKeyKind::Signing)
    }
}

/// The reason why a request was not authenticated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyRejection {
    /// The request has no `Authorization` header.
    Missing,
    /// The header does not hold a key.
    Malformed,
    /// The cluster has no key with this id and secret.
    Unknown,
    /// The secret is correct, but the key has expired.
    Expired(Arc<ApiKey>),
    /// The secret is correct, but the key has been revoked.
    Revoked(Arc<ApiKey>),
    /// The header holds a user token with this defect.
    InvalidToken(&'static str),
    /// This key has signed the user token, but the token has expired.
    ExpiredToken(Arc<ApiKey>),
    /// The header holds a token of an OpenID Connect provider with this defect.
    InvalidProviderToken(&'static str),
    /// The provider does not publish the key that the token names.
    UnknownProviderKey,
    /// The token cannot be judged, because this node lacks the provider's current keys.
    ProviderUnavailable,
    /// The provider has signed the token, but it has expired.
    ExpiredProviderToken(Arc<Person>),
    /// The token is valid, but gives no role, for this cause.
    NoRoles(Arc<Person>, &'static str),
}

impl KeyRejection {
    /// Returns the reason as the audit log names it.
    pub fn name(&self) -> &'static str {
        match self {
            KeyRejection::Missing => "missing_key",
            KeyRejection::Malformed => "malformed_key",
            KeyRejection::Unknown => "unknown_key",
            KeyRejection::Expired(_) => "expired_key",
            KeyRejection::Revoked(_) => "revoked_key",
            KeyRejection::InvalidToken(_)
            | KeyRejection::InvalidProviderToken(_)
            | KeyRejection::UnknownProviderKey => "invalid_token",
            KeyRejection::ExpiredToken(_) | KeyRejection::ExpiredProviderToken(_) => "expired_token",
            KeyRejection::ProviderUnavailable => "provider_unavailable",
            KeyRejection::NoRoles(..) => "no_roles",
        }
    }

    /// Returns true if the cause may be that a key has not reached this member's copy of the metadata yet.
    pub fn may_be_new_key(&self) -> bool {
        *self == KeyRejection::Unknown || *self == WRONG_SIGNATURE
    }

    /// Returns true if fetching the provider's keys may help. A provider can also replace a key and keep its id.
    pub fn may_be_new_provider_key(&self) -> bool {
        matches!(self, KeyRejection::UnknownProviderKey | KeyRejection::ProviderUnavailable)
            || *self == WRONG_PROVIDER_SIGNATURE
    }

    /// Returns the person, if the provider has signed the caller's token.
    pub fn person(&self) -> Option<&Arc<Person>> {
        match self {
            KeyRejection::ExpiredProviderToken(person) | KeyRejection::NoRoles(person, _) => Some(person),
            _ => None,
        }
    }

    /// Returns the key, if the caller has proved that it holds it.
    pub fn key(&self) -> Option<&Arc<ApiKey>> {
        match self {
            KeyRejection::Expired(key) | KeyRejection::Revoked(key) | KeyRejection::ExpiredToken(key) => Some(key),
            _ => None,
        }
    }
}

impl From<KeyRejection> for Error {
    fn from(rejection: KeyRejection) -> Error {
        let kind = match rejection {
            KeyRejection::ProviderUnavailable => ErrorKind::Unavailable,
            KeyRejection::NoRoles(..) => ErrorKind::PermissionDenied,
            _ => ErrorKind::Unauthenticated,
        };
        let message = match rejection {
            KeyRejection::Missing => "this request needs an API key; send it as `Authorization: Bearer KEY`".to_owned(),
            KeyRejection::Malformed => {
                format!(
                    "the Authorization header holds no API key; send `Bearer {API_KEY_PREFIX}...` with the whole key"
                )
            }
            KeyRejection::Unknown => "the API key is wrong, or belongs to another cluster".to_owned(),
            KeyRejection::Expired(key) => format!("API key {} ({}) has expired; use a new one", key.id, key.name),
            KeyRejection::Revoked(key) => format!("API key {} ({}) was revoked; use a new one", key.id, key.name),
            KeyRejection::InvalidToken(defect) => format!("the user token is invalid: {defect}"),
            KeyRejection::ExpiredToken(_) => "the user token has expired; get a new one".to_owned(),
            KeyRejection::InvalidProviderToken(defect) => format!("the OpenID Connect token is invalid: {defect}"),
            KeyRejection::UnknownProviderKey => {
                "the OpenID Connect provider does not publish the key of this token; sign in again".to_owned()
            }
            KeyRejection::ProviderUnavailable => {
                "this node cannot get the keys of the OpenID Connect provider; try again, or use an API key".to_owned()
            }
            KeyRejection::ExpiredProviderToken(person) => {
                format!("the token of {} has expired; sign in again", person.name)
            }
            KeyRejection::NoRoles(person, cause) => {
                format!("the account {} has no role in this cluster: {cause}; ask an administrator", person.name)
            }
        };
        Error::new(kind, message)
    }
}

/// Returns the active key that the value of an `Authorization` header proves.
pub fn authenticate(
    metadata: &ClusterMetadata,
    authorization: Option<&[u8]>,
    now_ms: i64,
) -> Result<Arc<ApiKey>, KeyRejection> {
    let authorization = authorization.ok_or(KeyRejection::Missing)?;
    let presented = bearer_token(authorization).and_then(ApiKeySecret::parse).ok_or(KeyRejection::Malformed)?;
    let key = find_active_key(metadata, presented.id, &presented.hash(), now_ms)?;
    // Pages from any origin may present what looks like a publishable key, so a secret key must not pass for one.
    if key.kind != presented.kind {
        return Err(KeyRejection::Unknown);
    }
    Ok(key)
}

/// Returns the key with this id and hash, if it is active. A request that outlasts its authentication calls this again.
pub fn find_active_key(
    metadata: &ClusterMetadata,
    id: ApiKeyId,
    hash: &[u8; 32],
    now_ms: i64,
) -> Result<Arc<ApiKey>, KeyRejection> {
    let key = metadata.api_keys.get(&id).ok_or(KeyRejection::Unknown)?;
    // `blake3::Hash` compares in constant time.
    if blake3::Hash::from_bytes(key.hash) != *hash {
        return Err(KeyRejection::Unknown);
    }
    check_active(key, now_ms)?;
    Ok(key.clone())
}

/// Checks the state of a key whose secret the caller has proved.
pub(crate) fn check_active(key: &Arc<ApiKey>, now_ms: i64) -> Result<(), KeyRejection> {
    match key.state(now_ms) {
        ApiKeyState::Active => Ok(()),
        ApiKeyState::Expired => Err(KeyRejection::Expired(key.clone())),
        ApiKeyState::Revoked => Err(KeyRejection::Revoked(key.clone())),
    }
}

/// Checks that the value of an `Authorization` header proves a key that may read the metrics of an internal port.
///
/// # Errors
/// `Unauthenticated` without an active key, and `PermissionDenied` if the key lacks the role `metrics` or belongs to a
/// collection.
pub fn authorize_metrics(metadata: &ClusterMetadata, authorization: Option<&[u8]>, now_ms: i64) -> Result<()> {
    let key = authenticate(metadata, authorization, now_ms)?;
    if key.roles.grants(Role::Metrics) && key.collection.is_none() {
        return Ok(());
    }
    let message = format!(
        "API key {} ({}) may not read the metrics, which needs the role metrics on a key of the cluster",
        key.id, key.name
    );
    Err(Error::new(ErrorKind::PermissionDenied, message))
}

/// Returns the token of a `Bearer` credential (RFC 6750). The name of the scheme is not case-sensitive.
pub fn bearer_token(authorization: &[u8]) -> Option<&str> {
    let (scheme, token) = std::str::from_utf8(authorization).ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then_some(token.trim_ascii())
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::api_key::{ApiKeySpec, RoleSet};

    fn metadata_with(secret: &ApiKeySecret) -> ClusterMetadata {
        let spec = ApiKeySpec { roles: RoleSet::of(&[Role::Query]), expires_in_ms: Some(5_000), ..Default::default() };
        let key = spec.into_key(secret.id(), secret.hash(), 0).unwrap();
        ClusterMetadata { api_keys: [(key.id, Arc::new(key))].into(), ..ClusterMetadata::default() }
    }

    #[test]
    fn only_the_whole_key_is_accepted_and_only_until_it_expires() {
        let secret = ApiKeySecret::generate().unwrap();
        let metadata = metadata_with(&secret);
        let outcome = |header: &str, now_ms| match authenticate(&metadata, Some(header.as_bytes()), now_ms) {
            Ok(_) => "ok",
            Err(rejection) => rejection.name(),
        };
        let text = secret.reveal();
        assert_eq!(outcome(&format!("bearer {text}"), 4_999), "ok");
        assert_eq!(outcome(&format!("Bearer {text}"), 5_000), "expired_key");

        let stored_hash = blake3::Hash::from_bytes(secret.hash());
        assert_eq!(outcome(&format!("Bearer {API_KEY_PREFIX}{}_{stored_hash}", secret.id()), 0), "unknown_key");
        assert_eq!(outcome(&format!("Bearer {}", ApiKeySecret::generate().unwrap().reveal()), 0), "unknown_key");
        let as_publishable = text.replace(API_KEY_PREFIX, PUBLISHABLE_KEY_PREFIX);
        assert_eq!(outcome(&format!("Bearer {as_publishable}"), 0), "unknown_key");
        for header in ["", "Bearer ", &text, &format!("Basic {text}"), &format!("Bearer {text}0")] {
            assert_eq!(outcome(header, 0), "malformed_key");
        }
        assert!(!format!("{secret:?}").contains(&text[text.len() - 16..]));
    }

    #[test]
    fn reading_metrics_needs_a_key_with_that_role() {
        let secret = ApiKeySecret::generate().unwrap();
        let metadata = metadata_with(&secret);
        let header = format!("Bearer {}", secret.reveal());
        assert_eq!(authorize_metrics(&metadata, None, 0).unwrap_err().kind, ErrorKind::Unauthenticated);
        let error = authorize_metrics(&metadata, Some(header.as_bytes()), 0).unwrap_err();
        assert_eq!(error.kind, ErrorKind::PermissionDenied);
    }

    #[test]
    fn the_bootstrap_key_follows_the_cluster_secret() {
        let text = ApiKeySecret::bootstrap(&[1; 32]).reveal();
        assert_eq!(text, ApiKeySecret::bootstrap(&[1; 32]).reveal());
        assert_ne!(text, ApiKeySecret::bootstrap(&[2; 32]).reveal());
    }
}
