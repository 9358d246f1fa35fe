//! The caller of a request. Every method of a [`Gateway`](crate::Gateway) acts for the caller of its handle.

use docent_types::{Error, ErrorKind, Result, TenantId};

/// A client as the gateway knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Principal {
    /// The tenant whose users and items it reads and writes.
    pub tenant: TenantId,
    /// Its name in refusals; a program's or an operator's, never a user id.
    pub subject: String,
    pub permissions: Vec<Permission>,
}

/// A class of requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Permission {
    /// Queries, single objects, and the state of the cluster.
    Read,
    /// Permission to make any change.
    Write,
    /// Whole shards: exports, backups and their comparison.
    Export,
}

impl Principal {
    /// Every client until there is access control: all rights in the default tenant.
    pub fn anonymous() -> Principal {
        let rights = vec![Permission::Read, Permission::Write, Permission::Export];
        Principal { tenant: TenantId::default(), subject: "anonymous".to_owned(), permissions: rights }
    }

    pub(crate) fn require_permission(&self, right: Permission) -> Result<()> {
        let refused = || Error::new(ErrorKind::Unauthenticated, format!("{} lacks the right {right:?}", self.subject));
        self.permissions.contains(&right).then_some(()).ok_or_else(refused)
    }
}
