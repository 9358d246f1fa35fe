//! The caller for whom a handle acts, and the keys that protect ids and backups.

use super::Gateway;
use crate::identity::principal::Principal;
use crate::identity::pseudonyms::IdTranslator;
use docent_security::backup_key::BackupKey;
use docent_security::data_key::DataKey;
use docent_types::api_key::{ApiKeyId, Role, RoleSet};
use docent_types::pseudonym::DataKeyFingerprint;
use docent_types::{Result, UserId};
use std::sync::Arc;

impl Gateway {
    pub fn backup_key(&self) -> BackupKey {
        BackupKey::new(self.data_key(), &self.collection().pseudonym_scope)
    }

    /// Returns the last uses of keys on this node that its next heartbeat should report.
    pub fn unrecorded_key_uses(&self) -> Vec<(ApiKeyId, i64)> {
        self.inner.authenticator.unrecorded_uses()
    }

    /// Returns a handle to the same gateway that acts for `principal`.
    #[must_use]
    pub fn with_principal(&self, principal: Principal) -> Gateway {
        Gateway { principal: Arc::new(principal), ..self.clone() }
    }

    /// Returns a handle with only `role`, for a step of an authorized operation that reads more than its caller may.
    /// The caller must not get to see what the handle returns.
    pub fn for_internal_read(&self, role: Role) -> Gateway {
        self.with_principal(Principal::new(RoleSet::of(&[role])))
    }

    /// Returns a handle for the same caller. With `is_pseudonymous`, its responses hold pseudonyms even if the caller
    /// may read personal data.
    #[must_use]
    pub fn with_pseudonyms(&self, is_pseudonymous: bool) -> Gateway {
        Gateway { has_requested_pseudonyms: is_pseudonymous, ..self.clone() }
    }

    /// Returns true if this handle's responses hold pseudonyms instead of plain ids.
    pub fn is_pseudonymous(&self) -> bool {
        self.has_requested_pseudonyms || !self.principal.may_read_personal_data()
    }

    /// Returns the node's data key.
    pub fn data_key(&self) -> &DataKey {
        &self.inner.data_key
    }

    /// Returns a translator for this handle's caller. A batch should use one for all of its entries.
    pub fn id_translator(&self) -> IdTranslator {
        let keys = &self.context.pseudonym_keys;
        IdTranslator::new(keys, self.principal.clone(), self.is_pseudonymous(), self.newest_metadata())
    }

    /// Names the key of the collection's stored pseudonyms. For `default`, it is the fingerprint of the data key.
    pub fn pseudonym_fingerprint(&self) -> DataKeyFingerprint {
        self.context.pseudonym_keys.stored.fingerprint()
    }

    /// Calls [`IdTranslator::identify_user`] for a single user.
    pub fn identify_user(&self, named: &UserId) -> Result<UserId> {
        self.id_translator().identify_user(named.as_str())
    }
}
