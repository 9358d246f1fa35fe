//! API keys and their roles, as the cluster metadata stores them. `docent-security` generates and verifies the secrets.

use crate::codec::FieldSince34;
use crate::event::validate_name;
use crate::experiment::DEFAULT_REFUND_TYPES;
use crate::limits::{MAX_CONTEXT_ENTRIES, MAX_ID_BYTES, MAX_NAME_BYTES};
use crate::rules::validate_list;
use crate::schedule::check_name;
use crate::schema::{MAX_TYPES, Schema};
use crate::{CollectionId, Error, Result};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// The most keys that belong to the cluster itself. A new key displaces its oldest revoked or expired one.
pub const MAX_API_KEYS: usize = 500;
/// The most keys of one collection. A new key displaces only a revoked or expired key of the same collection.
pub const MAX_COLLECTION_API_KEYS: usize = 50;
/// The highest rate limit, in requests per second.
pub const MAX_RATE_LIMIT: u32 = 1_000_000;
/// A key's last use is recorded only if the recorded one is at least this old, which bounds the writes that it causes.
pub const LAST_USE_RESOLUTION_MS: i64 = 10 * 60 * 1_000;
/// The name of the admin key that is derived from the cluster secret.
pub const BOOTSTRAP_KEY_NAME: &str = "bootstrap";

/// The start of the id of every visitor of a publishable key. The rest is the id that the browser sent.
pub const VISITOR_ID_PREFIX: &str = "publishable:";

/// The most origins, and the most scenarios, that a key can be limited to.
const MAX_SCOPE_ENTRIES: usize = 32;
const MIN_LIFETIME_MS: u64 = 1_000;
const MAX_LIFETIME_MS: u64 = 3_660 * 24 * 3_600 * 1_000;

/// A group of operations that a key may use. The table of operations lists the roles of each operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Sends events and users' attributes, and merges users.
    Ingest,
    /// Requests recommendations.
    Query,
    /// Manages items, scenarios and the schema.
    Catalog,
    /// Trains, evaluates and activates models.
    Train,
    /// Manages nodes, shards and backups.
    Operate,
    /// Reads the Prometheus metrics.
    Metrics,
    /// Reads what is stored about a person, changes their consent and erases them.
    PersonalData,
    /// Has all other roles, and manages keys.
    Admin,
    /// Previews a user's lists and reads their reasons, which name items of the user's history. It changes nothing.
    Reasons,
}

impl Role {
    /// All roles. Their positions are the bits of a stored [`RoleSet`], so a new role must come last.
    pub const ALL: [Role; 9] = [
        Role::Ingest,
        Role::Query,
        Role::Catalog,
        Role::Train,
        Role::Operate,
        Role::Metrics,
        Role::PersonalData,
        Role::Admin,
        Role::Reasons,
    ];

    /// Returns the name that the API and the command line use.
    pub fn name(self) -> &'static str {
        match self {
            Role::Ingest => "ingest",
            Role::Query => "query",
            Role::Catalog => "catalog",
            Role::Train => "train",
            Role::Operate => "operate",
            Role::Metrics => "metrics",
            Role::PersonalData => "personal-data",
            Role::Admin => "admin",
            Role::Reasons => "reasons",
        }
    }

    fn bit(self) -> u16 {
        1 << self as u16
    }
}

impl FromStr for Role {
    type Err = Error;

    fn from_str(name: &str) -> Result<Role> {
        Role::ALL.into_iter().find(|role| role.name() == name).ok_or_else(|| {
            let known_names = Role::ALL.map(Role::name).join(", ");
            Error::invalid("roles", format!("there is no role {name:.20}; the roles are {known_names}"))
        })
    }
}

/// A set of roles.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoleSet(u16);

impl RoleSet {
    /// Creates the set of the given roles.
    pub fn of(roles: &[Role]) -> RoleSet {
        RoleSet(roles.iter().fold(0, |bits, role| bits | role.bit()))
    }

    /// Parses the names of roles.
    ///
    /// # Errors
    /// `Invalid` for an unknown name.
    pub fn parse(names: &[String]) -> Result<RoleSet> {
        let roles = names.iter().map(|name| name.parse()).collect::<Result<Vec<Role>>>()?;
        Ok(RoleSet::of(&roles))
    }

    /// Returns true if the set holds `role`, or holds [`Role::Admin`], which includes all others.
    pub fn grants(self, role: Role) -> bool {
        self.0 & (role.bit() | Role::Admin.bit()) != 0
    }

    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// Returns the roles that are in either set.
    #[must_use]
    pub fn union(self, other: RoleSet) -> RoleSet {
        RoleSet(self.0 | other.0)
    }

    /// Returns a role of the set that manages the cluster, and so cannot be given for a collection.
    pub fn cluster_role(self) -> Option<Role> {
        [Role::Operate, Role::Metrics].into_iter().find(|role| self.0 & role.bit() != 0)
    }

    /// Returns the names of the roles in the set.
    pub fn names(self) -> Vec<String> {
        let members = Role::ALL.into_iter().filter(|role| self.0 & role.bit() != 0);
        members.map(|role| role.name().to_owned()).collect()
    }
}

/// The public part of a key, written as 16 hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ApiKeyId(pub u64);

impl ApiKeyId {
    /// The id of the admin key that is derived from the cluster secret.
    pub const BOOTSTRAP: ApiKeyId = ApiKeyId(0);
}

impl fmt::Display for ApiKeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl FromStr for ApiKeyId {
    type Err = Error;

    /// The error does not quote the text, which may be a whole key that was given by mistake.
    fn from_str(text: &str) -> Result<ApiKeyId> {
        let is_well_formed = text.len() == 16 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        match u64::from_str_radix(text, 16) {
            Ok(id) if is_well_formed => Ok(ApiKeyId(id)),
            _ => Err(Error::invalid("key_id", "a key's id has 16 hexadecimal digits; `docent keys list` shows it")),
        }
    }
}

/// Who holds a key, and how it is used.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ApiKeyKind {
    /// A key with roles, for servers and operators.
    #[default]
    Secret,
    /// A key that is published in web pages. It acts only for anonymous visitors.
    Publishable,
    /// A key with which a backend signs tokens for its users. It is never sent to the cluster.
    Signing,
}

impl ApiKeyKind {
    /// Returns the name that the API uses.
    pub fn name(self) -> &'static str {
        match self {
            ApiKeyKind::Secret => "secret",
            ApiKeyKind::Publishable => "publishable",
            ApiKeyKind::Signing => "signing",
        }
    }
}

impl FromStr for ApiKeyKind {
    type Err = Error;

    fn from_str(name: &str) -> Result<ApiKeyKind> {
        let kinds = [ApiKeyKind::Secret, ApiKeyKind::Publishable, ApiKeyKind::Signing];
        let kind = kinds.into_iter().find(|kind| kind.name() == name);
        kind.ok_or_else(|| Error::invalid("kind", "kind must be secret, publishable or signing"))
    }
}

/// The name by which a [`BrowserScope`] lists an item's main reason among the attributes that responses include.
pub const REASON_ATTRIBUTE: &str = "docent.reason";
/// The name by which a key's list of attributes lets browsers ask for the items that match a text.
pub const TEXT_ATTRIBUTE: &str = "docent.text";

/// The limits of a publishable key, or of all tokens of a signing key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BrowserScope {
    /// The origins of the pages that may use the credential. Empty allows any origin.
    pub origins: Vec<String>,
    /// The scenarios of which each request for a list must name one. Empty allows any scenario, or none.
    pub scenarios: Vec<String>,
    /// The item attributes that responses include. Empty includes none.
    pub attributes: Vec<String>,
    /// The types of the events that may be sent. Empty allows all but purchases and refunds.
    #[serde(with = "FieldSince34::<4>")]
    pub event_types: Vec<String>,
}

impl BrowserScope {
    /// Returns true if responses may include the item attribute `name`.
    pub fn allows_attribute(&self, name: &str) -> bool {
        self.attributes.iter().any(|allowed| allowed == name)
    }

    /// Returns true if the credential may send events of a type that `schema` declares.
    pub fn allows_event_type(&self, event_type: &str, schema: &Schema) -> bool {
        if !self.event_types.is_empty() {
            return self.event_types.iter().any(|name| name == event_type);
        }
        // The collector stores orders as `purchase`, whichever types the schema names.
        let is_purchase = event_type == "purchase" || schema.is_purchase(event_type);
        !is_purchase && !DEFAULT_REFUND_TYPES.contains(&event_type)
    }

    /// Checks the sizes. The gateway checks the syntax of origins.
    fn validate(&self) -> Result<()> {
        validate_list("origins", Some(&self.origins), MAX_SCOPE_ENTRIES, |origin, _| {
            if origin.len() > MAX_ID_BYTES {
                return Err(Error::invalid("origin", format!("an origin has at most {MAX_ID_BYTES} bytes")));
            }
            Ok(())
        })?;
        validate_list("scenarios", Some(&self.scenarios), MAX_SCOPE_ENTRIES, |name, _| check_name(name))?;
        validate_list("event_types", Some(&self.event_types), MAX_TYPES, |name, _| validate_name("type", name))?;
        validate_list("attributes", Some(&self.attributes), MAX_CONTEXT_ENTRIES, |name, _| validate_name("name", name))
    }
}

/// What an operator asks for when creating a key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ApiKeySpec {
    /// Defaults to the names of the roles, or to the kind of a key without roles.
    pub name: Option<String>,
    pub kind: ApiKeyKind,
    pub roles: RoleSet,
    pub scope: BrowserScope,
    /// From one second to 3,660 days. Without it, the key never expires.
    pub expires_in_ms: Option<u64>,
    /// Requests per second on each node, from 1 to [`MAX_RATE_LIMIT`].
    pub rate_limit: Option<u32>,
    /// See [`ApiKey::collection`].
    pub collection: Option<CollectionId>,
}

impl ApiKeySpec {
    /// Builds the record of a key that is created at `now_ms`.
    ///
    /// # Errors
    /// `Invalid`, naming the field.
    pub fn into_key(self, id: ApiKeyId, hash: [u8; 32], now_ms: i64) -> Result<ApiKey> {
        if self.expires_in_ms.is_some_and(|ms| !(MIN_LIFETIME_MS..=MAX_LIFETIME_MS).contains(&ms)) {
            return Err(Error::invalid("expires_in", "a key's lifetime must be from one second to 3,660 days"));
        }
        let mut default_name = match self.kind {
            ApiKeyKind::Secret => self.roles.names().join("-"),
            kind => kind.name().to_owned(),
        };
        default_name.truncate(MAX_NAME_BYTES);
        let key = ApiKey {
            id,
            name: self.name.unwrap_or(default_name),
            kind: self.kind,
            roles: self.roles,
            scope: self.scope,
            hash,
            created_ms: now_ms,
            expires_ms: self.expires_in_ms.map(|ms| now_ms.saturating_add_unsigned(ms)),
            rate_limit: self.rate_limit,
            revoked_ms: None,
            last_used_ms: None,
            collection: self.collection,
        };
        key.validate()?;
        Ok(key)
    }
}

/// A key as the cluster metadata stores it. Times are in milliseconds since 1970.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApiKey {
    pub id: ApiKeyId,
    /// A label for the audit log. Several keys may share it, as the old and the new one do during a rotation.
    pub name: String,
    pub kind: ApiKeyKind,
    /// Empty unless the key is a secret one.
    pub roles: RoleSet,
    /// Empty for a secret key.
    pub scope: BrowserScope,
    /// The keyed hash of the secret, which itself is stored nowhere. For a signing key, it is a random value from which
    /// nodes derive the secret with the data key.
    pub hash: [u8; 32],
    pub created_ms: i64,
    pub expires_ms: Option<i64>,
    /// Requests per second on each node.
    pub rate_limit: Option<u32>,
    pub revoked_ms: Option<i64>,
    /// The last use on any node. A later use within [`LAST_USE_RESOLUTION_MS`] of it is not recorded.
    pub last_used_ms: Option<i64>,
    /// The only collection in which the key acts, or `None` for a key of the cluster.
    #[serde(with = "FieldSince34::<12>")]
    pub collection: Option<CollectionId>,
}

/// Whether a key is accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ApiKeyState {
    Active,
    Expired,
    Revoked,
}

impl ApiKeyState {
    /// Returns the name that the API uses.
    pub fn name(self) -> &'static str {
        match self {
            ApiKeyState::Active => "active",
            ApiKeyState::Expired => "expired",
            ApiKeyState::Revoked => "revoked",
        }
    }
}

impl ApiKey {
    /// Builds the record of the admin key that is derived from the cluster secret.
    pub fn bootstrap(hash: [u8; 32], now_ms: i64) -> ApiKey {
        ApiKey {
            id: ApiKeyId::BOOTSTRAP,
            name: BOOTSTRAP_KEY_NAME.to_owned(),
            kind: ApiKeyKind::Secret,
            roles: RoleSet::of(&[Role::Admin]),
            scope: BrowserScope::default(),
            hash,
            created_ms: now_ms,
            expires_ms: None,
            rate_limit: None,
            revoked_ms: None,
            last_used_ms: None,
            collection: None,
        }
    }

    /// Checks a key that an operator creates.
    ///
    /// # Errors
    /// `Invalid`, naming the field.
    pub fn validate(&self) -> Result<()> {
        let has_roles = !self.roles.is_empty();
        if self.kind == ApiKeyKind::Secret {
            if !has_roles {
                return Err(Error::invalid("roles", "a key needs at least one role"));
            }
            if self.scope != BrowserScope::default() {
                let message =
                    "only a publishable key or a signing key can have origins, scenarios, attributes or event types";
                return Err(Error::invalid("kind", message));
            }
        } else if has_roles {
            return Err(Error::invalid("roles", format!("a {} key has no roles; leave them out", self.kind.name())));
        }
        self.scope.validate()?;
        check_name(&self.name)?;
        if self.id == ApiKeyId::BOOTSTRAP || self.name == BOOTSTRAP_KEY_NAME {
            let message = "the name bootstrap belongs to the key that is derived from the cluster secret";
            return Err(Error::invalid("name", message));
        }
        if self.rate_limit.is_some_and(|limit| !(1..=MAX_RATE_LIMIT).contains(&limit)) {
            let message = format!("rate_limit must be 1 to {MAX_RATE_LIMIT} requests per second");
            return Err(Error::invalid("rate_limit", message));
        }
        Ok(())
    }

    /// Returns the key's state at `now_ms`.
    pub fn state(&self, now_ms: i64) -> ApiKeyState {
        if self.revoked_ms.is_some() {
            ApiKeyState::Revoked
        } else if self.expires_ms.is_some_and(|expires_ms| now_ms >= expires_ms) {
            ApiKeyState::Expired
        } else {
            ApiKeyState::Active
        }
    }

    /// Returns true if a use at `used_ms` is late enough to replace the recorded one.
    pub fn should_record_use(&self, used_ms: i64) -> bool {
        self.last_used_ms.is_none_or(|recorded_ms| used_ms.saturating_sub(recorded_ms) >= LAST_USE_RESOLUTION_MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_roles_keep_their_meaning() {
        assert_eq!(RoleSet(0b1100_0000).names(), ["personal-data", "admin"]);
        assert!(!RoleSet(0b0111_1111).grants(Role::Reasons));
    }

    #[test]
    fn only_admin_grants_other_roles() {
        for held in Role::ALL {
            assert_eq!(held.name().parse(), Ok(held));
            for needed in Role::ALL {
                assert_eq!(RoleSet::of(&[held]).grants(needed), held == needed || held == Role::Admin);
            }
        }
    }

    #[test]
    fn an_invalid_key_is_rejected_with_its_field() {
        let valid = ApiKeySpec { roles: RoleSet::of(&Role::ALL), ..ApiKeySpec::default() };
        assert!(valid.clone().into_key(ApiKeyId(1), [0; 32], 0).is_ok());
        let scope = BrowserScope { scenarios: vec!["home".to_owned()], ..BrowserScope::default() };
        for (spec, field) in [
            (ApiKeySpec { kind: ApiKeyKind::Publishable, ..valid.clone() }, "roles"),
            (ApiKeySpec { scope, ..valid.clone() }, "kind"),
            (ApiKeySpec::default(), "roles"),
            (ApiKeySpec { name: Some("Front Page".to_owned()), ..valid.clone() }, "name"),
            (ApiKeySpec { name: Some(BOOTSTRAP_KEY_NAME.to_owned()), ..valid.clone() }, "name"),
            (ApiKeySpec { expires_in_ms: Some(0), ..valid.clone() }, "expires_in"),
            (ApiKeySpec { expires_in_ms: Some(u64::MAX), ..valid.clone() }, "expires_in"),
            (ApiKeySpec { rate_limit: Some(0), ..valid.clone() }, "rate_limit"),
        ] {
            assert_eq!(spec.into_key(ApiKeyId(1), [0; 32], 0).unwrap_err().field.as_deref(), Some(field));
        }
    }
}
