//! API keys, with which clients authenticate.

use docent_types::api_key::{self, ApiKeySpec, BrowserScope, RoleSet};
use docent_types::collection::CollectionMap;
use docent_types::{Error, Result};
use jiff::{Span, SpanRelativeTo};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Body of `POST /v1/keys`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(examples(json!({"roles": ["ingest", "query"], "name": "shop", "expires_in": "90d", "rate_limit": 500})))]
pub struct CreateKeyRequest {
    /// `secret` (the default), `publishable` for web pages, or `signing` for user tokens. Only a secret key has roles,
    /// and only the others have origins, scenarios, attributes and event types.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kind: Option<String>,
    /// One or more of `ingest`, `query`, `catalog`, `train`, `operate`, `metrics`, `reasons`, `personal-data` and
    /// `admin`.
    #[serde(default)]
    pub roles: Vec<String>,
    /// A label for listings and the audit log, of characters from `a-z`, `0-9`, `-` and `_`. Default: the roles.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// Lifetime of the key, such as `12h` or `90d`; from one second to 3,660 days. Default: it never expires.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_in: Option<String>,
    /// Requests per second that each node accepts with this key, 1 to 1,000,000. Default: no limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rate_limit: Option<u32>,
    /// Up to 32 origins whose pages may use the key or its tokens, such as `https://shop.example`. Default: any.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub origins: Vec<String>,
    /// Up to 32 scenarios, of which each request for a list must name one. Default: any scenario, or none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub scenarios: Vec<String>,
    /// Up to 64 item attributes that responses include. `docent.reason` allows `explain`. Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub attributes: Vec<String>,
    /// Up to 200 event types that browsers may send. Default: all declared types but purchases and refunds.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub event_types: Vec<String>,
}

impl CreateKeyRequest {
    /// Parses the kind, the roles and the lifetime.
    ///
    /// # Errors
    /// `Invalid`, naming the field.
    pub fn into_spec(self) -> Result<ApiKeySpec> {
        Ok(ApiKeySpec {
            name: self.name,
            kind: self.kind.as_deref().map(str::parse).transpose()?.unwrap_or_default(),
            roles: RoleSet::parse(&self.roles)?,
            scope: BrowserScope {
                origins: self.origins,
                scenarios: self.scenarios,
                attributes: self.attributes,
                event_types: self.event_types,
            },
            expires_in_ms: self.expires_in.as_deref().map(parse_lifetime_ms).transpose()?,
            rate_limit: self.rate_limit,
            collection: None,
        })
    }
}

/// Parses a lifetime such as `90d` into milliseconds. A day has 24 hours.
///
/// # Errors
/// `Invalid` for the field `expires_in`.
pub fn parse_lifetime_ms(text: &str) -> Result<u64> {
    let invalid = || Error::invalid("expires_in", "this is not a lifetime; write it as 30m, 12h, 90d or 2w");
    let span: Span = text.parse().map_err(|_| invalid())?;
    let duration = span.to_duration(SpanRelativeTo::days_are_24_hours()).map_err(|_| invalid())?;
    u64::try_from(duration.as_millis()).map_err(|_| invalid())
}

/// An API key without its secret. Times are in milliseconds since 1970.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ApiKey {
    /// The public part of the key: 16 hexadecimal digits.
    pub id: String,
    pub name: String,
    /// One of `secret`, `publishable` and `signing`.
    pub kind: String,
    pub roles: Vec<String>,
    /// The collection to which the key belongs. Absent for a key of the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub collection: Option<String>,
    /// One of `active`, `expired` and `revoked`.
    pub state: String,
    pub created_ms: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_ms: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revoked_ms: Option<i64>,
    /// The last use on any node, accurate to ten minutes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_used_ms: Option<i64>,
    /// Requests per second that each node accepts with this key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rate_limit: Option<u32>,
    /// The only origins whose pages may use the key or its tokens.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub origins: Vec<String>,
    /// The scenarios of which each request for a list must name one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub scenarios: Vec<String>,
    /// The item attributes that responses to browsers include.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub attributes: Vec<String>,
    /// The event types that browsers may send. If absent, all declared types but purchases and refunds.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub event_types: Vec<String>,
}

impl ApiKey {
    /// Describes a stored key as it is at `now_ms`.
    pub fn new(key: &api_key::ApiKey, collections: &CollectionMap, now_ms: i64) -> ApiKey {
        ApiKey {
            id: key.id.to_string(),
            name: key.name.clone(),
            kind: key.kind.name().to_owned(),
            roles: key.roles.names(),
            collection: key.collection.and_then(|id| collections.get(id)).map(|owner| owner.name.to_string()),
            state: key.state(now_ms).name().to_owned(),
            created_ms: key.created_ms,
            expires_ms: key.expires_ms,
            revoked_ms: key.revoked_ms,
            last_used_ms: key.last_used_ms,
            rate_limit: key.rate_limit,
            origins: key.scope.origins.clone(),
            scenarios: key.scope.scenarios.clone(),
            attributes: key.scope.attributes.clone(),
            event_types: key.scope.event_types.clone(),
        }
    }
}

/// A new key with its secret.
#[derive(Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct CreateKeyResponse {
    pub key: ApiKey,
    /// The text to send as `Authorization: Bearer`, or for a signing key the HMAC key of its tokens. It is shown
    /// only this once.
    pub secret: String,
}

/// All keys.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ListKeysResponse {
    /// Keys, oldest first.
    pub keys: Vec<ApiKey>,
}

/// The result of a revocation.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct RevokeKeyResponse {
    /// Nodes that the coordinators cannot reach. If one is running, it accepts the key until it reconnects.
    pub unreachable_nodes: Vec<u64>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lifetime_may_be_given_in_days() {
        assert_eq!(parse_lifetime_ms("90d"), Ok(90 * 86_400_000));
        assert_eq!(parse_lifetime_ms("1h 30m"), Ok(5_400_000));
        for wrong in ["", "6", "soon", "-6h", "1mo"] {
            assert!(parse_lifetime_ms(wrong).is_err(), "{wrong}");
        }
    }
}

/// The caller of a request, and what it may do.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Caller {
    /// Whether this port refuses requests without a key. If it does not, such requests have all roles.
    pub are_keys_required: bool,
    /// The key that the caller presented, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<CallerKey>,
    /// The person whose OpenID Connect token the caller presented, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub person: Option<CallerPerson>,
    /// The only collection that the caller's key reaches. Absent for a key of the cluster, and without a key.
    /// For a person, it is the collection whose roles this request uses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub collection: Option<String>,
    /// Names of the caller's roles. `admin` includes all others.
    pub roles: Vec<String>,
    /// Names of the operations that these roles allow, such as `start_training`.
    pub operations: Vec<String>,
    /// Origins from which the console may load item pictures (`gateway.console_image_origins`).
    pub image_origins: Vec<String>,
    /// Addresses for clients, `host:port`, of up to three other nodes that are up. They serve the same console.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub other_nodes: Vec<String>,
}

/// The id and name of the caller's API key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CallerKey {
    pub id: String,
    pub name: String,
}

/// A person who has signed in with OpenID Connect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CallerPerson {
    /// The provider's permanent id of the person.
    pub subject: String,
    /// The email address or user name, or else the subject.
    pub name: String,
    /// The collections in which the person has roles besides those for the cluster.
    pub collections: Vec<String>,
}
