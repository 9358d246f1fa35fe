//! The caller of a request. Every method of a [`Gateway`](crate::Gateway) acts for the principal of its handle.

use docent_api::operations::Operation;
pub use docent_api::operations::Permission;
use docent_types::{Error, ErrorKind, Result, TenantId};

/// The identity and permissions of a caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Principal {
    /// The tenant whose users and items the caller reads and writes.
    pub tenant: TenantId,
    /// The name by which errors refer to the caller. It names a program or an operator, never a user.
    pub subject: String,
    pub permissions: Vec<Permission>,
}

impl Principal {
    /// Returns the principal that every client has until there is access control: all permissions in the default
    /// tenant.
    pub fn anonymous() -> Principal {
        let permissions = vec![Permission::Read, Permission::Write, Permission::Export];
        Principal { tenant: TenantId::default(), subject: "anonymous".to_owned(), permissions }
    }

    /// Returns true if exports and listings show the caller plain user ids instead of pseudonyms.
    pub fn may_read_personal_data(&self) -> bool {
        self.permissions.contains(&Permission::Export)
    }

    /// Checks that the caller has the permission that the table of operations requires for `operation`.
    pub(crate) fn authorize(&self, operation: Operation) -> Result<()> {
        if let Some(permission) = operation.permission()
            && !self.permissions.contains(&permission)
        {
            let message = format!("{} lacks the permission {permission:?}", self.subject);
            return Err(Error::new(ErrorKind::Unauthenticated, message));
        }
        Ok(())
    }
}
