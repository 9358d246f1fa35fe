//! User tokens, with which a shop's backend lets a browser act for one user, and the keys that sign them.
//!
//! A token is a JSON Web Token (RFC 7519) that is signed with HS256. Its header names a signing key in `kid`, and the
//! HMAC key is the whole text of that key, `docent_sig_ID_SECRET`. The secret is stored nowhere: a node derives it from
//! the data key and a random value in the key's record, so neither the data key nor the metadata reveals it alone.

use crate::api_key::{KeyRejection, check_active};
use crate::data_key::DataKey;
use crate::secret_file::{self, SecretBytes};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use docent_types::api_key::{ApiKey, ApiKeyId, ApiKeyKind};
use docent_types::metadata::ClusterMetadata;
use ring::hmac;
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::json;
use std::fmt;
use std::sync::Arc;
use zeroize::Zeroizing;

/// The text with which every signing key begins.
pub const SIGNING_KEY_PREFIX: &str = "docent_sig_";
/// The longest lifetime of a token. A single token cannot be revoked, so this bounds the harm of a stolen one.
pub const MAX_TOKEN_LIFETIME_MS: i64 = 24 * 3_600 * 1_000;
/// The longest token.
pub const MAX_TOKEN_BYTES: usize = 4_096;
/// How far the signer's clock may be ahead of a node's.
pub(crate) const CLOCK_SKEW_MS: i64 = 60_000;

/// One rejection covers both causes, so that a stranger cannot tell which key ids exist.
pub(crate) const WRONG_SIGNATURE: KeyRejection =
    KeyRejection::InvalidToken("its signature is wrong, or its kid is not the id of a signing key of this cluster");

/// The secret from which a node derives the signing keys.
pub struct SigningRootKey(SecretBytes);

impl SigningRootKey {
    /// Derives the root key from the data key.
    pub fn new(data_key: &DataKey) -> SigningRootKey {
        SigningRootKey(data_key.derive_key("docent 2026-12 signing keys of user tokens"))
    }

    /// Derives the signing key that has this record.
    pub fn signing_key(&self, record: &ApiKey) -> SigningKey {
        let secret = Zeroizing::new(blake3::keyed_hash(&self.0, &record.hash).into());
        let digits = secret_file::encode(&secret);
        let text = Zeroizing::new(format!("{SIGNING_KEY_PREFIX}{}_{}", record.id, digits.as_str()));
        SigningKey { id: record.id, text }
    }
}

/// A whole signing key, as a shop's backend holds it.
pub struct SigningKey {
    id: ApiKeyId,
    text: Zeroizing<String>,
}

impl fmt::Debug for SigningKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SigningKey").field("id", &self.id).finish_non_exhaustive()
    }
}

impl SigningKey {
    /// Parses the text of a signing key, without verifying it.
    pub fn parse(text: &str) -> Option<SigningKey> {
        let (id, digits) = text.strip_prefix(SIGNING_KEY_PREFIX)?.split_once('_')?;
        secret_file::decode(digits.as_bytes())?;
        Some(SigningKey { id: id.parse().ok()?, text: Zeroizing::new(text.to_owned()) })
    }

    /// Returns the public part of the key.
    pub fn id(&self) -> ApiKeyId {
        self.id
    }

    /// Returns the text of the key, which must be shown only to its owner.
    pub fn reveal(&self) -> String {
        self.text.as_str().to_owned()
    }

    /// Creates a token. Its expiry is rounded down to a whole second.
    pub fn sign(&self, token: &UserToken) -> String {
        let header = json!({ "alg": "HS256", "typ": "JWT", "kid": self.id.to_string() });
        let mut claims = json!({ "sub": token.user_id, "exp": token.expires_ms / 1_000 });
        if let Some(scenarios) = &token.scenarios {
            claims["scenarios"] = json!(scenarios);
        }
        self.sign_json(&header, &claims)
    }

    /// Signs any header and claims with HS256, whether or not they form a valid token.
    pub fn sign_json(&self, header: &serde_json::Value, claims: &serde_json::Value) -> String {
        let signed_text = [header, claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
        let signature = hmac::sign(&self.hmac_key(), signed_text.as_bytes());
        format!("{signed_text}.{}", URL_SAFE_NO_PAD.encode(signature))
    }

    fn hmac_key(&self) -> hmac::Key {
        hmac::Key::new(hmac::HMAC_SHA256, self.text.as_bytes())
    }
}

/// What a token allows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UserToken {
    /// The only user whom requests may name.
    pub user_id: String,
    /// If present, every request for a list must name one of these scenarios.
    pub scenarios: Option<Vec<String>>,
    /// Milliseconds since 1970.
    pub expires_ms: i64,
}

impl UserToken {
    /// Checks that the token, which `signing_key` has signed, has not expired at `now_ms`.
    pub fn check_expiry(&self, signing_key: &Arc<ApiKey>, now_ms: i64) -> Result<(), KeyRejection> {
        if now_ms >= self.expires_ms {
            return Err(KeyRejection::ExpiredToken(signing_key.clone()));
        }
        Ok(())
    }
}

#[derive(Deserialize)]
struct TokenHeader {
    alg: String,
    kid: String,
    /// Extensions that a verifier must understand (RFC 7515, section 4.1.11). None is supported.
    crit: Option<IgnoredAny>,
}

/// The claims that Docent reads. Times are in seconds since 1970, and may have a fraction.
#[derive(Deserialize)]
struct TokenClaims {
    sub: String,
    exp: f64,
    iat: Option<f64>,
    nbf: Option<f64>,
    scenarios: Option<Vec<String>>,
    /// A likely misspelling of `scenarios`. If it were ignored, the token would allow every scenario.
    scenario: Option<IgnoredAny>,
}

/// Verifies a token at `now_ms`, and returns the record of its signing key and what the token allows. The claims are
/// read only after the signature has been verified.
pub fn verify(
    metadata: &ClusterMetadata,
    root_key: &SigningRootKey,
    text: &str,
    now_ms: i64,
) -> Result<(Arc<ApiKey>, UserToken), KeyRejection> {
    if text.len() > MAX_TOKEN_BYTES {
        return Err(KeyRejection::InvalidToken("it has more than 4,096 bytes"));
    }
    let (signed_text, signature) = text.rsplit_once('.').ok_or(KeyRejection::Malformed)?;
    let (header, claims) = signed_text.split_once('.').ok_or(KeyRejection::Malformed)?;

    let header: TokenHeader = decode_json(header)
        .ok_or(KeyRejection::InvalidToken("its header must have alg, and the id of the signing key as kid"))?;
    if header.alg != "HS256" || header.crit.is_some() {
        return Err(KeyRejection::InvalidToken("its alg must be HS256, without crit"));
    }
    let record = header.kid.parse::<ApiKeyId>().ok().and_then(|id| metadata.api_keys.get(&id));
    let record = record.filter(|record| record.kind == ApiKeyKind::Signing).ok_or(WRONG_SIGNATURE)?;
    let signature = URL_SAFE_NO_PAD.decode(signature).map_err(|_| WRONG_SIGNATURE)?;
    let hmac_key = root_key.signing_key(record).hmac_key();
    hmac::verify(&hmac_key, signed_text.as_bytes(), &signature).map_err(|_| WRONG_SIGNATURE)?;
    check_active(record, now_ms)?;

    let token = read_claims(claims, now_ms).map_err(KeyRejection::InvalidToken)?;
    token.check_expiry(record, now_ms)?;
    Ok((record.clone(), token))
}

/// Decodes the claims, or returns what is wrong with them.
fn read_claims(encoded: &str, now_ms: i64) -> Result<UserToken, &'static str> {
    let claims: TokenClaims = decode_json(encoded)
        .ok_or("it must have the user id as a string in sub, the expiry in exp, and any scenarios as a list")?;
    if claims.sub.is_empty() {
        return Err("its sub is empty");
    }
    if claims.scenario.is_some() {
        return Err("it has the claim scenario; name the scenarios as a list in scenarios");
    }

    let latest_now_ms = now_ms.saturating_add(CLOCK_SKEW_MS);
    if claims.nbf.is_some_and(|seconds| to_milliseconds(seconds) > latest_now_ms) {
        return Err("its nbf is in the future");
    }
    let expires_ms = to_milliseconds(claims.exp);
    let remaining_ms = expires_ms.saturating_sub(latest_now_ms);
    let lifetime_ms = claims.iat.map_or(0, |seconds| expires_ms.saturating_sub(to_milliseconds(seconds)));
    // A signer may read its clock once for `iat` and again for `exp`.
    if remaining_ms > MAX_TOKEN_LIFETIME_MS || lifetime_ms > MAX_TOKEN_LIFETIME_MS + CLOCK_SKEW_MS {
        return Err("it lasts more than 24 hours; exp is in seconds since 1970");
    }
    Ok(UserToken { user_id: claims.sub, scenarios: claims.scenarios, expires_ms })
}

pub(crate) fn decode_json<T: DeserializeOwned>(encoded: &str) -> Option<T> {
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(encoded).ok()?).ok()
}

/// Converts seconds to milliseconds. The cast saturates.
pub(crate) fn to_milliseconds(seconds: f64) -> i64 {
    (seconds * 1_000.0) as i64
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::api_key::ApiKeySpec;
    use serde_json::Value;

    const NOW_S: i64 = 1_000_000;
    const KEY_ID: &str = "0000000000000007";

    fn record(kind: ApiKeyKind) -> ApiKey {
        ApiKeySpec { kind, ..ApiKeySpec::default() }.into_key(ApiKeyId(7), [3; 32], 0).unwrap()
    }

    fn root_key(data_key_byte: u8) -> SigningRootKey {
        SigningRootKey::new(&DataKey::from_bytes([data_key_byte; 32]))
    }

    fn signing_key() -> SigningKey {
        root_key(1).signing_key(&record(ApiKeyKind::Signing))
    }

    fn verify_with(record: ApiKey, text: &str) -> Result<UserToken, &'static str> {
        let metadata = ClusterMetadata { api_keys: [(record.id, Arc::new(record))].into(), ..Default::default() };
        let verified = verify(&metadata, &root_key(1), text, NOW_S * 1_000);
        verified.map(|(_, token)| token).map_err(|rejection| rejection.name())
    }

    fn outcome(header: &Value, claims: &Value) -> &'static str {
        verify_with(record(ApiKeyKind::Signing), &signing_key().sign_json(header, claims)).err().unwrap_or("ok")
    }

    #[test]
    fn a_token_needs_the_secret_of_an_active_signing_key() {
        let scenarios = Some(vec!["home".to_owned()]);
        let token = UserToken { user_id: "ann".to_owned(), scenarios, expires_ms: (NOW_S + 1) * 1_000 };
        let text = SigningKey::parse(&signing_key().reveal()).unwrap().sign(&token);
        let signing = record(ApiKeyKind::Signing);
        assert_eq!(verify_with(signing.clone(), &text), Ok(token.clone()));

        assert_eq!(verify_with(ApiKey { revoked_ms: Some(0), ..signing.clone() }, &text), Err("revoked_key"));
        assert_eq!(verify_with(ApiKey { expires_ms: Some(1), ..signing.clone() }, &text), Err("expired_key"));
        assert_eq!(verify_with(ApiKey { hash: [4; 32], ..signing.clone() }, &text), Err("invalid_token"));
        assert_eq!(verify_with(record(ApiKeyKind::Publishable), &text), Err("invalid_token"));

        let of_other_data_key = root_key(2).signing_key(&signing).sign(&token);
        let (signed_text, signature) = text.rsplit_once('.').unwrap();
        let for_bob = signing_key().sign(&UserToken { user_id: "bob".to_owned(), ..token });
        let with_other_claims = format!("{}.{signature}", for_bob.rsplit_once('.').unwrap().0);
        for forged in [of_other_data_key, with_other_claims, format!("{signed_text}."), format!("{text}.")] {
            assert_eq!(verify_with(signing.clone(), &forged), Err("invalid_token"));
        }
    }

    #[test]
    fn only_hs256_is_accepted() {
        let claims = json!({ "sub": "ann", "exp": NOW_S + 1 });
        assert_eq!(outcome(&json!({ "alg": "HS256", "kid": KEY_ID }), &claims), "ok");
        for header in [
            json!({ "alg": "none", "kid": KEY_ID }),
            json!({ "alg": "HS512", "kid": KEY_ID }),
            json!({ "alg": "HS256", "kid": KEY_ID, "crit": ["b64"] }),
            json!({ "alg": "HS256" }),
        ] {
            assert_eq!(outcome(&header, &claims), "invalid_token", "{header}");
        }
    }

    #[test]
    fn a_token_needs_a_user_and_an_expiry_within_a_day() {
        let header = json!({ "alg": "HS256", "kid": KEY_ID });
        for (claims, expected) in [
            (json!({ "sub": "ann", "exp": NOW_S + 86_400, "iat": NOW_S, "nbf": NOW_S + 5, "iss": "shop" }), "ok"),
            (json!({ "sub": "ann", "exp": NOW_S as f64 + 0.5 }), "ok"),
            (json!({ "sub": "ann", "exp": NOW_S }), "expired_token"),
            (json!({ "sub": "ann", "exp": -1e300 }), "expired_token"),
            (json!({ "sub": "ann" }), "invalid_token"),
            (json!({ "sub": "", "exp": NOW_S + 1 }), "invalid_token"),
            (json!({ "sub": "ann", "exp": NOW_S + 90_000 }), "invalid_token"),
            (json!({ "sub": "ann", "exp": 1e300 }), "invalid_token"),
            (json!({ "sub": "ann", "exp": NOW_S + 1, "iat": 0 }), "invalid_token"),
            (json!({ "sub": "ann", "exp": NOW_S + 900, "nbf": NOW_S + 600 }), "invalid_token"),
            (json!({ "sub": "ann", "exp": NOW_S + 1, "scenarios": "home" }), "invalid_token"),
            (json!({ "sub": "ann", "exp": NOW_S + 1, "scenario": "home" }), "invalid_token"),
            (json!({ "sub": "ann", "exp": NOW_S + 1, "jti": "x".repeat(4_000) }), "invalid_token"),
        ] {
            assert_eq!(outcome(&header, &claims), expected, "{claims}");
        }
    }
}
