//! The settings of single sign-on: the `[gateway.oidc]` table of a node.

use super::canonical_origin;
use docent_types::api_key::RoleSet;
use docent_types::{CollectionName, Error, Result};
use http::Uri;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;
use std::path::PathBuf;

/// The OpenID Connect provider, and the roles of its groups.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct OidcSettings {
    /// The provider's issuer URL, with `https` unless it is on loopback. Setting it turns single sign-on on, and
    /// implies `gateway.require_keys`.
    pub issuer: Option<String>,
    /// The id of the console's public client at the provider. Tokens for this audience are accepted.
    pub client_id: String,
    /// Further audiences whose tokens are accepted, such as that of access tokens for scripts.
    pub audiences: Vec<String>,
    /// The scopes that the console requests besides `openid`. Some providers need `groups`, or `offline_access` to
    /// renew a session.
    pub scopes: Vec<String>,
    /// The claim that lists a person's groups: a name, or a path such as `realm_access.roles`.
    pub groups_claim: String,
    /// The roles of each group, as in `[{ group = "buyers", roles = ["catalog"], collections = ["shop"] }]`. Without
    /// `collections`, the roles apply to the cluster and all collections.
    pub grants: Vec<GroupGrant>,
    /// A PEM file with the authorities of the provider's certificate, which replace those of the system.
    pub ca_file: Option<PathBuf>,
}

/// Gives roles to the members of a group.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GroupGrant {
    /// The group, exactly as tokens name it.
    pub group: String,
    pub roles: Vec<String>,
    /// The only collections in which the roles apply. They need not exist yet.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub collections: Option<Vec<CollectionName>>,
}

impl Default for OidcSettings {
    fn default() -> Self {
        OidcSettings {
            issuer: None,
            client_id: String::new(),
            audiences: Vec::new(),
            scopes: vec!["profile".to_owned(), "email".to_owned()],
            groups_claim: "groups".to_owned(),
            grants: Vec::new(),
            ca_file: None,
        }
    }
}

impl OidcSettings {
    pub(super) fn validate(&self) -> Result<()> {
        let Some(issuer) = &self.issuer else {
            if *self == OidcSettings::default() {
                return Ok(());
            }
            return Err(invalid("issuer", "is missing, so the rest of gateway.oidc would be ignored"));
        };
        if secure_origin(issuer).is_none() || issuer.contains(['?', '#']) {
            return Err(invalid("issuer", "must be an https URL without a query; http is only for loopback"));
        }
        for (key, is_empty) in [
            ("client_id", self.client_id.is_empty()),
            ("groups_claim", self.groups_claim.is_empty()),
            ("grants", self.grants.is_empty()),
        ] {
            if is_empty {
                return Err(invalid(key, "is empty, so nobody could sign in"));
            }
        }
        for grant in &self.grants {
            if let Err(error) = grant.validate() {
                return Err(invalid(
                    "grants",
                    &format!("is invalid for the group {:?}: {}", grant.group, error.message),
                ));
            }
        }
        Ok(())
    }
}

impl GroupGrant {
    fn validate(&self) -> Result<()> {
        if self.group.is_empty() || self.roles.is_empty() || self.collections.as_ref().is_some_and(Vec::is_empty) {
            return Err(Error::invalid("grants", "group, roles and collections must not be empty"));
        }
        let roles = RoleSet::parse(&self.roles)?;
        if self.collections.is_some()
            && let Some(role) = roles.cluster_role()
        {
            let message = format!("the role {} is only for the cluster; admin manages a collection", role.name());
            return Err(Error::invalid("roles", message));
        }
        Ok(())
    }
}

fn invalid(key: &str, problem: &str) -> Error {
    let field = format!("gateway.oidc.{key}");
    Error::invalid(&field, format!("{field} {problem}"))
}

/// Returns the origin of a provider's URL, if it has TLS or is on loopback, and is fit for a content security policy.
pub fn secure_origin(url: &str) -> Option<String> {
    let uri: Uri = url.parse().ok()?;
    let host = uri.host()?;
    let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
    let is_loopback = host == "localhost" || address.is_ok_and(|address| address.is_loopback());
    let scheme = uri.scheme_str()?;
    let is_secure = scheme == "https" || (scheme == "http" && is_loopback);
    if !is_secure || uri.authority()?.as_str().contains(['@', '*', ';', ',']) {
        return None;
    }
    canonical_origin(url)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn unsafe_and_useless_settings_are_rejected_with_their_key() {
        let grants = json!([{ "group": "staff", "roles": ["operate"] }]);
        let valid = json!({ "issuer": "https://id.example/", "client_id": "docent", "grants": grants });
        assert_eq!(OidcSettings::deserialize(&valid).unwrap().validate(), Ok(()));
        for (key, value) in [
            ("issuer", json!(null)),
            ("issuer", json!("http://10.0.0.1")),
            ("issuer", json!("https://id.example;script-src")),
            ("client_id", json!("")),
            ("grants", json!([{ "group": "staff", "roles": ["root"] }])),
            ("grants", json!([{ "group": "staff", "roles": ["admin"], "collections": [] }])),
            ("grants", json!([{ "group": "staff", "roles": ["operate"], "collections": ["shop"] }])),
        ] {
            let mut settings = valid.clone();
            settings[key] = value;
            let error = OidcSettings::deserialize(&settings).unwrap().validate().unwrap_err();
            assert_eq!(error.field, Some(format!("gateway.oidc.{key}")));
        }
    }
}
