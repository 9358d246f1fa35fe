//! Who may use an operation, and how its use is limited and audited. The table of operations declares one
//! [`Permission`] for each operation.

use docent_types::api_key::{Role, RoleSet};

/// What an operation does, which determines the limits that apply to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AccessKind {
    /// It changes nothing, and has one response.
    Read,
    /// It changes something, and counts towards `gateway.writes_in_flight_max`.
    Write,
    /// It changes nothing, and its gRPC method streams responses until they end or the caller's key does.
    Stream,
}

/// What an operation acts on, which determines whether the key of a collection may use it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OperationScope {
    /// It acts in the request's collection.
    Collection,
    /// It places or replaces the shards of the request's collection, which needs a key of the cluster.
    Hosting,
    /// It acts on the whole cluster, whichever collection the request names, and needs a key of the cluster.
    Cluster,
}

/// A file of the audit log. Each is rotated by itself, so that many records of one kind cannot displace the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuditCategory {
    /// Changes of the cluster, its keys, its models and its configuration, and backups.
    Administration,
    /// Reads of what is stored about people, changes of their consent, and erasures.
    PersonalData,
    /// Requests that were refused because of their key or their origin. Every operation can cause these.
    Refusals,
}

impl AuditCategory {
    /// Every category.
    pub const ALL: [AuditCategory; 3] =
        [AuditCategory::Administration, AuditCategory::PersonalData, AuditCategory::Refusals];

    /// Returns the name of the category's file, without its extension.
    pub fn name(self) -> &'static str {
        match self {
            AuditCategory::Administration => "administration",
            AuditCategory::PersonalData => "personal-data",
            AuditCategory::Refusals => "refusals",
        }
    }
}

/// The access rules of one operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Permission {
    pub kind: AccessKind,
    pub scope: OperationScope,
    /// A caller needs any one of these roles, or `admin`. `None` means that the operation needs no key.
    pub roles: Option<&'static [Role]>,
    /// Whether a publishable key or a user token may use the operation, and pages may call it across origins.
    pub is_open_to_browsers: bool,
    /// Whether the operation can erase, block, opt out, take down or revoke. It then has its own share of the limits on
    /// requests, and a dropped collection accepts it.
    pub is_restriction: bool,
    /// The file of the audit log that records each call, if any.
    pub audit: Option<AuditCategory>,
}

/// Anybody may call the operation, even without a key.
pub(crate) const PUBLIC: Permission = Permission {
    kind: AccessKind::Read,
    scope: OperationScope::Collection,
    roles: None,
    is_open_to_browsers: false,
    is_restriction: false,
    audit: None,
};

pub(crate) const fn read(roles: &'static [Role]) -> Permission {
    Permission { roles: Some(roles), ..PUBLIC }
}

pub(crate) const fn write(roles: &'static [Role]) -> Permission {
    Permission { kind: AccessKind::Write, ..read(roles) }
}

pub(crate) const fn stream(roles: &'static [Role]) -> Permission {
    Permission { kind: AccessKind::Stream, ..read(roles) }
}

impl Permission {
    /// Admits the credentials of browsers too. The operation must apply the gateway's rules for browsers.
    pub(crate) const fn open_to_browsers(self) -> Permission {
        Permission { is_open_to_browsers: true, ..self }
    }

    /// Sets [`Permission::is_restriction`].
    pub(crate) const fn restriction(self) -> Permission {
        Permission { is_restriction: true, ..self }
    }

    /// Sets the scope [`OperationScope::Hosting`].
    pub(crate) const fn for_hosting(self) -> Permission {
        Permission { scope: OperationScope::Hosting, ..self }
    }

    /// Sets the scope [`OperationScope::Cluster`].
    pub(crate) const fn for_cluster(self) -> Permission {
        Permission { scope: OperationScope::Cluster, ..self }
    }

    /// Records each call as an administrative one.
    pub(crate) const fn audit_admin(self) -> Permission {
        Permission { audit: Some(AuditCategory::Administration), ..self }
    }

    /// Records each call as an access to personal data.
    pub(crate) const fn audit_personal(self) -> Permission {
        Permission { audit: Some(AuditCategory::PersonalData), ..self }
    }

    /// Returns true if a caller with these roles may use the operation.
    pub fn allows(self, held: RoleSet) -> bool {
        self.roles.is_none_or(|roles| roles.iter().any(|role| held.grants(*role)))
    }

    /// Returns true if no key of a collection may use the operation, whatever its roles.
    pub fn needs_cluster_key(self) -> bool {
        self.scope != OperationScope::Collection
    }

    /// Describes what a caller needs, as in "the role ingest or catalog".
    pub fn describe_roles(self) -> String {
        let Some(roles) = self.roles else { return "no key".to_owned() };
        let names: Vec<&str> = roles.iter().map(|role| role.name()).collect();
        match names.as_slice() {
            _ if roles == Role::ALL => "any role".to_owned(),
            [others @ .., last] if !others.is_empty() => format!("the role {} or {last}", others.join(", ")),
            _ => format!("the role {}", names.concat()),
        }
    }
}
