//! The caller of a request. Every method of a [`Gateway`](crate::Gateway) acts for the principal of its handle.

use crate::authenticator::KeyAuthenticator;
use docent_api::operations::Operation;
use docent_security::api_key::KeyRejection;
use docent_types::api_key::{ApiKey, ApiKeyId};
pub use docent_types::api_key::{Role, RoleSet};
use docent_types::{Error, ErrorKind, Result, TenantId};
use std::sync::{Arc, OnceLock};

/// The identity and roles of a caller. The query port creates one for each request.
pub struct Principal {
    /// The tenant whose users and items the caller reads and writes.
    pub tenant: TenantId,
    pub roles: RoleSet,
    credential: Credential,
    /// The first operation of the request that was refused or is audited. It can be more specific than the operation of
    /// the route, as when a request for recommendations also asks for reasons.
    audited_operation: OnceLock<Operation>,
    /// The key that the request created or revoked.
    audited_target_key: OnceLock<ApiKeyId>,
}

/// How a caller has proved its roles.
enum Credential {
    /// The caller is the node itself, or a client of a port or an operation that needs no key.
    None,
    /// The caller presented this key. The authenticator tells whether it is still active.
    ApiKey(Arc<ApiKey>, Arc<KeyAuthenticator>),
}

impl Principal {
    /// Creates a caller that has `roles` without presenting a key.
    pub fn new(tenant: TenantId, roles: RoleSet) -> Principal {
        Principal {
            tenant,
            roles,
            credential: Credential::None,
            audited_operation: OnceLock::new(),
            audited_target_key: OnceLock::new(),
        }
    }

    /// Creates a caller in the default tenant that has `roles` without presenting a key.
    pub fn with_roles(roles: &[Role]) -> Principal {
        Principal::new(TenantId::default(), RoleSet::of(roles))
    }

    /// Creates the caller that has presented `key`.
    pub(crate) fn for_key(tenant: TenantId, key: Arc<ApiKey>, authenticator: Arc<KeyAuthenticator>) -> Principal {
        let principal = Principal::new(tenant, key.roles);
        Principal { credential: Credential::ApiKey(key, authenticator), ..principal }
    }

    /// Returns true if exports and listings show the caller plain user ids instead of pseudonyms.
    pub fn may_read_personal_data(&self) -> bool {
        self.roles.grants(Role::PersonalData)
    }

    /// Checks that the caller may name a user, whom `named` gives as a plain id or as a pseudonym. Every user in every
    /// request passes through here. No caller is limited to certain users.
    pub(crate) fn authorize_user(&self, _named: &str) -> Result<()> {
        Ok(())
    }

    /// Returns the key that the caller presented.
    pub(crate) fn key(&self) -> Option<&Arc<ApiKey>> {
        match &self.credential {
            Credential::None => None,
            Credential::ApiKey(key, _) => Some(key),
        }
    }

    /// Checks that the caller may use `operation` now. The key is checked again, because a client can delay its body
    /// long after it was authenticated.
    ///
    /// # Errors
    /// `Unauthenticated` if the key is no longer active, and `PermissionDenied` without a role of the operation.
    pub(crate) fn authorize(&self, operation: Operation) -> Result<()> {
        self.check_credential()?;
        let result = self.check_roles(operation);
        if result.is_err() || operation.permission().audit.is_some() {
            self.audited_operation.get_or_init(|| operation);
        }
        result
    }

    /// Checks that the caller's key has not been revoked or replaced, and has not expired, since it was presented.
    pub(crate) fn check_credential(&self) -> Result<(), KeyRejection> {
        match &self.credential {
            Credential::None => Ok(()),
            Credential::ApiKey(key, authenticator) => authenticator.check_still_active(key),
        }
    }

    /// Checks that the caller has one of the roles that the table of operations lists for `operation`.
    pub(crate) fn check_roles(&self, operation: Operation) -> Result<()> {
        let permission = operation.permission();
        if permission.allows(self.roles) {
            return Ok(());
        }
        let caller = match self.key() {
            Some(key) => format!("API key {} ({})", key.id, key.name),
            None => "the caller".to_owned(),
        };
        let message = format!(
            "{} needs {}, but {caller} has only: {}",
            operation.name(),
            permission.describe_roles(),
            self.roles.names().join(", ")
        );
        Err(Error::new(ErrorKind::PermissionDenied, message))
    }

    /// Returns the first operation of the request that was refused or is audited.
    pub(crate) fn audited_operation(&self) -> Option<Operation> {
        self.audited_operation.get().copied()
    }

    /// Names the key that the request creates or revokes in its audit record.
    pub(crate) fn set_audited_target_key(&self, id: ApiKeyId) {
        self.audited_target_key.get_or_init(|| id);
    }

    /// Returns the key that the request created or revoked.
    pub(crate) fn audited_target_key(&self) -> Option<ApiKeyId> {
        self.audited_target_key.get().copied()
    }
}
