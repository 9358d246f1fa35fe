//! Verifies the tokens of an OpenID Connect provider against its published keys.
//!
//! Nothing here uses the network or a clock. Only asymmetric signatures are accepted, and a token's header never
//! supplies a key or the address of one.

mod ring_backend;

use crate::api_key::KeyRejection;
use crate::user_token::{CLOCK_SKEW_MS, decode_json, to_milliseconds};
use docent_types::CollectionName;
use docent_types::api_key::RoleSet;
use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, Validation};
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeMap;

/// The longest token. One that lists hundreds of groups is far longer than an API key.
pub const MAX_PROVIDER_TOKEN_BYTES: usize = 32 << 10;
/// The longest subject (OpenID Connect Core 1.0, section 2). It also bounds a name in the audit log.
const MAX_SUBJECT_BYTES: usize = 255;
/// The most keys that are tried for one token, which matters if it has no `kid`.
const MAX_CANDIDATE_KEYS: usize = 4;
/// The claims that may name a person, in order of preference.
const NAME_CLAIMS: [&str; 3] = ["email", "preferred_username", "upn"];

pub(crate) const WRONG_PROVIDER_SIGNATURE: KeyRejection = KeyRejection::InvalidProviderToken("its signature is wrong");
const WRONG_ISSUER: KeyRejection = KeyRejection::InvalidProviderToken("its issuer is not gateway.oidc.issuer");
const MALFORMED: KeyRejection =
    KeyRejection::InvalidProviderToken("it must be a JSON Web Token with iss, aud, sub and exp");

/// A person or service account whom the provider has identified, with the roles of their groups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Person {
    /// The provider's permanent id of the person.
    pub subject: String,
    /// The email address or user name, or else the subject. It is a label, and decides nothing.
    pub name: String,
    /// The roles for the cluster and all of its collections.
    pub cluster_roles: RoleSet,
    /// Further roles, each for one collection.
    pub collection_roles: BTreeMap<CollectionName, RoleSet>,
    /// The expiry of the token, in milliseconds since 1970.
    pub expires_ms: i64,
    /// Identifies the key that signed the token, for [`ProviderKeys::contains`].
    pub key_fingerprint: blake3::Hash,
}

/// Returns true if `text` has the form of a provider's token. User tokens differ in their algorithm, which is HMAC.
pub fn is_provider_token(text: &str) -> bool {
    #[derive(Deserialize)]
    struct AlgorithmHeader {
        alg: Algorithm,
    }
    let Some((header, _)) = text.split_once('.') else { return false };
    header.len() <= MAX_PROVIDER_TOKEN_BYTES
        && decode_json::<AlgorithmHeader>(header).is_some_and(|header| header.alg.family() != AlgorithmFamily::Hmac)
}

/// One signing key of a provider.
struct ProviderKey {
    id: Option<String>,
    algorithms: Vec<Algorithm>,
    key: DecodingKey,
    fingerprint: blake3::Hash,
}

impl ProviderKey {
    /// Reads a JSON Web Key (RFC 7517). Returns `None` unless it is a public key for a supported kind of signature.
    fn parse(jwk: &Value) -> Option<ProviderKey> {
        if jwk["use"].as_str().is_some_and(|usage| usage != "sig") {
            return None;
        }
        // Some providers pad these numbers, although the standard forbids it.
        let [n, e, x, y] = ["n", "e", "x", "y"].map(|name| jwk[name].as_str().map(|text| text.trim_end_matches('=')));
        let (key, mut algorithms) = match (jwk["kty"].as_str()?, jwk["crv"].as_str()) {
            ("RSA", _) => (DecodingKey::from_rsa_components(n?, e?), AlgorithmFamily::Rsa.algorithms().to_vec()),
            ("EC", Some("P-256")) => (DecodingKey::from_ec_components(x?, y?), vec![Algorithm::ES256]),
            ("EC", Some("P-384")) => (DecodingKey::from_ec_components(x?, y?), vec![Algorithm::ES384]),
            ("OKP", Some("Ed25519")) => (DecodingKey::from_ed_components(x?), vec![Algorithm::EdDSA]),
            _ => return None,
        };
        if let Some(name) = jwk["alg"].as_str() {
            algorithms = vec![name.parse().ok().filter(|declared| algorithms.contains(declared))?];
        }
        let fingerprint = blake3::hash([n, e, x, y].map(Option::unwrap_or_default).join(".").as_bytes());
        Some(ProviderKey { id: jwk["kid"].as_str().map(str::to_owned), algorithms, key: key.ok()?, fingerprint })
    }
}

/// The signing keys that a provider publishes.
pub struct ProviderKeys {
    issuer: String,
    keys: Vec<ProviderKey>,
}

impl ProviderKeys {
    /// Keeps the usable ones of an issuer's JSON Web Keys. Others are skipped, as RFC 7517 asks in section 5.
    pub fn new(issuer: &str, jwks: &[Value]) -> ProviderKeys {
        ring_backend::install();
        ProviderKeys { issuer: issuer.to_owned(), keys: jwks.iter().filter_map(ProviderKey::parse).collect() }
    }

    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Returns true if the key with this fingerprint is still published.
    pub fn contains(&self, fingerprint: &blake3::Hash) -> bool {
        self.keys.iter().any(|key| key.fingerprint == *fingerprint)
    }

    /// Checks a token's signature, issuer, audience and start. Returns its person, without roles, and its claims. The
    /// caller must check [`Person::expires_ms`], now and for as long as the request lasts.
    pub fn verify(&self, text: &str, audiences: &[String], now_ms: i64) -> Result<(Person, Value), KeyRejection> {
        if text.len() > MAX_PROVIDER_TOKEN_BYTES {
            return Err(KeyRejection::InvalidProviderToken("it has more than 32 KiB; have it list fewer groups"));
        }
        let header = jsonwebtoken::decode_header(text).map_err(|_| MALFORMED)?;
        // This precedes the search for a key, so that another issuer's token does not cause a fetch of the keys.
        let unverified: IssuerClaim = jsonwebtoken::dangerous::insecure_decode_claims(text).map_err(|_| MALFORMED)?;
        if unverified.iss != self.issuer {
            return Err(WRONG_ISSUER);
        }

        let mut validation = Validation::new(header.alg);
        validation.set_audience(audiences);
        validation.set_required_spec_claims(&["aud"]);
        // The library would read the system's clock instead of the member's.
        validation.validate_exp = false;

        let named_keys = self.keys.iter().filter(|key| header.kid.is_none() || key.id == header.kid);
        let mut rejection = KeyRejection::UnknownProviderKey;
        for key in named_keys.filter(|key| key.algorithms.contains(&header.alg)).take(MAX_CANDIDATE_KEYS) {
            match jsonwebtoken::decode::<Value>(text, &key.key, &validation).map_err(|error| error.into_kind()) {
                Ok(token) => return Ok((read_person(&token.claims, key, now_ms)?, token.claims)),
                Err(ErrorKind::InvalidSignature) => rejection = WRONG_PROVIDER_SIGNATURE,
                Err(ErrorKind::InvalidAudience) => {
                    let defect = "its audience is neither gateway.oidc.client_id nor in gateway.oidc.audiences";
                    return Err(KeyRejection::InvalidProviderToken(defect));
                }
                Err(_) => return Err(MALFORMED),
            }
        }
        Err(rejection)
    }
}

#[derive(Deserialize)]
struct IssuerClaim {
    iss: String,
}

fn read_person(claims: &Value, key: &ProviderKey, now_ms: i64) -> Result<Person, KeyRejection> {
    if let Some(start) = claims.get("nbf")
        && to_milliseconds(start.as_f64().ok_or(MALFORMED)?) > now_ms.saturating_add(CLOCK_SKEW_MS)
    {
        return Err(KeyRejection::InvalidProviderToken("its nbf is in the future; check the clocks"));
    }
    let subject = read_label(&claims["sub"]).ok_or(MALFORMED)?;
    let name = NAME_CLAIMS.iter().find_map(|claim| read_label(&claims[claim])).unwrap_or(subject);
    Ok(Person {
        subject: subject.to_owned(),
        name: name.to_owned(),
        cluster_roles: RoleSet::default(),
        collection_roles: BTreeMap::new(),
        expires_ms: to_milliseconds(claims["exp"].as_f64().ok_or(MALFORMED)?),
        key_fingerprint: key.fingerprint,
    })
}

/// Returns a claim's text if it is fit for logs and terminals.
fn read_label(claim: &Value) -> Option<&str> {
    claim.as_str().filter(|text| (1..=MAX_SUBJECT_BYTES).contains(&text.len()) && !text.contains(char::is_control))
}

/// Returns the groups in the claim at `path`, which holds a list or one name. A dot in the path is part of a claim's
/// name, as in `https://shop.example/groups`, or else leads into an object, as in `realm_access.roles`.
pub fn find_groups<'a>(claims: &'a Value, path: &str) -> Option<Vec<&'a str>> {
    match claims.get(path) {
        Some(Value::Array(groups)) => Some(groups.iter().filter_map(Value::as_str).collect()),
        Some(Value::String(group)) => Some(vec![group]),
        _ => path.match_indices('.').find_map(|(dot, _)| find_groups(claims.get(&path[..dot])?, &path[dot + 1..])),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn groups_are_found_in_nested_and_namespaced_claims() {
        let claims = json!({
            "groups": "staff",
            "realm_access": { "roles": ["staff"] },
            "resource_access": { "docent.shop": { "roles": ["staff"] } },
            "https://shop.example/groups": ["staff"],
        });
        for path in ["groups", "realm_access.roles", "resource_access.docent.shop.roles", "https://shop.example/groups"]
        {
            assert_eq!(find_groups(&claims, path), Some(vec!["staff"]), "{path}");
        }
        assert_eq!(find_groups(&claims, "roles"), None);
    }

    #[test]
    fn only_public_keys_for_signatures_are_kept() {
        for (jwk, is_kept) in [
            (json!({ "kty": "RSA", "n": "AQ==", "e": "AQAB" }), true),
            (json!({ "kty": "RSA", "n": "AQ", "e": "AQAB", "use": "enc" }), false),
            (json!({ "kty": "RSA", "n": "AQ", "e": "AQAB", "alg": "HS256" }), false),
            (json!({ "kty": "oct", "k": "AQAB" }), false),
            (json!({ "kty": "AKP" }), false),
            (json!(7), false),
        ] {
            assert_eq!(ProviderKey::parse(&jwk).is_some(), is_kept, "{jwk}");
        }
    }
}
