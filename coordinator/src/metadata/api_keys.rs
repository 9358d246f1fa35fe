//! API keys: their creation, revocation and last use, and the bootstrap key.

use super::collections::check_not_dropped;
use super::{ApplyResult, CommandEffect, CommandOutput, CoordinatorState, conflict, not_found};
use docent_types::api_key::{ApiKey, ApiKeyId, ApiKeyState, MAX_API_KEYS, MAX_COLLECTION_API_KEYS};
use docent_types::{Result, codec};
use std::sync::Arc;

/// The most bytes of origins and other names in one collection's keys. All keys of a cluster must fit in one message.
const MAX_COLLECTION_SCOPE_BYTES: usize = 16 << 10;

impl CoordinatorState {
    /// Adds a key. A repeated command changes nothing, so it cannot undo a revocation.
    pub(super) fn create_api_key(&mut self, key: ApiKey) -> ApplyResult {
        key.validate()?;
        let keys = &self.metadata.api_keys;
        if let Some(existing) = keys.get(&key.id) {
            if existing.hash != key.hash || existing.collection != key.collection {
                return Err(conflict(format!("another key has the id {}; create the key again", key.id)));
            }
            return Ok(CommandEffect::Unchanged(CommandOutput::Done));
        }
        if let Some(collection) = key.collection {
            check_not_dropped(self.metadata.collections.require(collection)?)?;
        }
        for id in self.keys_displaced_by(&key)? {
            self.metadata_mut().api_keys.remove(&id);
        }
        self.metadata_mut().api_keys.insert(key.id, Arc::new(key));
        Ok(CommandEffect::Changed(CommandOutput::Done))
    }

    /// Returns the oldest inactive keys that must make room for `new`. They all have the same owner as it has.
    fn keys_displaced_by(&self, new: &ApiKey) -> Result<Vec<ApiKeyId>> {
        let (owner, max_keys, max_bytes) = match new.collection {
            Some(_) => ("collection", MAX_COLLECTION_API_KEYS, MAX_COLLECTION_SCOPE_BYTES),
            None => ("cluster", MAX_API_KEYS, usize::MAX),
        };
        let mut kept: Vec<_> = self.metadata.api_keys.values().filter(|key| key.collection == new.collection).collect();
        kept.sort_by_key(|key| key.created_ms);
        let mut displaced = Vec::new();
        loop {
            let scopes = kept.iter().map(|key| &key.scope).chain([&new.scope]);
            let limit = if kept.len() >= max_keys {
                format!("{max_keys} keys")
            } else if scopes.map(|scope| codec::encode_numbered(scope).len()).sum::<usize>() > max_bytes {
                format!("{max_bytes} bytes of origins, scenarios, attributes and event types in its keys")
            } else {
                return Ok(displaced);
            };
            let Some(oldest) = kept.iter().position(|key| key.state(new.created_ms) != ApiKeyState::Active) else {
                return Err(conflict(format!("a {owner} has at most {limit}; revoke some first")));
            };
            displaced.push(kept.remove(oldest).id);
        }
    }

    /// Revokes a key. Its record stays, so that listings and refusals can name it.
    pub(super) fn revoke_api_key(&mut self, id: ApiKeyId, now_ms: i64) -> ApplyResult {
        if id == ApiKeyId::BOOTSTRAP {
            return Err(conflict("the bootstrap key cannot be revoked; rotate the cluster secret to replace it"));
        }
        let Some(key) = self.metadata.api_keys.get(&id) else {
            return Err(not_found(format!("there is no key {id}; `docent keys list` shows the ids")));
        };
        if key.revoked_ms.is_some() {
            return Ok(CommandEffect::Unchanged(CommandOutput::Done));
        }
        let revoked = ApiKey { revoked_ms: Some(now_ms), ..ApiKey::clone(key) };
        self.metadata_mut().api_keys.insert(id, Arc::new(revoked));
        Ok(CommandEffect::Changed(CommandOutput::Done))
    }

    /// Records the uses that are late enough to count. Unknown keys are ignored.
    pub(super) fn record_api_key_uses(&mut self, uses: &[(ApiKeyId, i64)]) -> CommandEffect {
        let mut effect = CommandEffect::Unchanged(CommandOutput::Done);
        for &(id, used_ms) in uses {
            let Some(key) = self.metadata.api_keys.get(&id).filter(|key| key.should_record_use(used_ms)) else {
                continue;
            };
            let used = ApiKey { last_used_ms: Some(used_ms), ..ApiKey::clone(key) };
            self.metadata_mut().api_keys.insert(id, Arc::new(used));
            effect = CommandEffect::Changed(CommandOutput::Done);
        }
        effect
    }

    /// Sets the hash of the bootstrap key, which invalidates any earlier one.
    pub(super) fn set_bootstrap_key(&mut self, hash: [u8; 32], now_ms: i64) -> CommandEffect {
        if self.has_bootstrap_key(&hash) {
            return CommandEffect::Unchanged(CommandOutput::Done);
        }
        self.metadata_mut().api_keys.insert(ApiKeyId::BOOTSTRAP, Arc::new(ApiKey::bootstrap(hash, now_ms)));
        CommandEffect::Changed(CommandOutput::Done)
    }

    /// Returns true if the metadata holds the bootstrap key with this hash.
    pub(crate) fn has_bootstrap_key(&self, hash: &[u8; 32]) -> bool {
        self.metadata.api_keys.get(&ApiKeyId::BOOTSTRAP).is_some_and(|key| key.hash == *hash)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::CoordinatorCommand::{CreateApiKey, RecordApiKeyUses, RevokeApiKey, SetBootstrapKey};
    use docent_types::ErrorKind;
    use docent_types::api_key::{ApiKeySpec, LAST_USE_RESOLUTION_MS, Role, RoleSet};

    fn key(id: u64) -> ApiKey {
        let spec = ApiKeySpec { roles: RoleSet::of(&[Role::Query]), ..ApiKeySpec::default() };
        spec.into_key(ApiKeyId(id), [1; 32], 0).unwrap()
    }

    #[test]
    fn a_repeated_creation_does_not_undo_a_revocation() {
        let mut state = CoordinatorState::default();
        state.apply(1, CreateApiKey(key(7))).unwrap();
        state.apply(2, RevokeApiKey { id: ApiKeyId(7), now_ms: 5 }).unwrap();
        state.apply(3, CreateApiKey(key(7))).unwrap();
        assert_eq!(state.metadata().api_keys[&ApiKeyId(7)].state(6), ApiKeyState::Revoked);
    }

    #[test]
    fn a_full_cluster_takes_a_new_key_only_in_place_of_an_inactive_one() {
        let mut state = CoordinatorState::default();
        for id in 1..=MAX_API_KEYS as u64 {
            state.apply(id, CreateApiKey(key(id))).unwrap();
        }
        assert_eq!(state.apply(1_001, CreateApiKey(key(9_999))).unwrap_err().kind, ErrorKind::Conflict);
        state.apply(1_002, RevokeApiKey { id: ApiKeyId(7), now_ms: 0 }).unwrap();
        state.apply(1_003, CreateApiKey(key(9_999))).unwrap();
        assert_eq!(state.metadata().api_keys.len(), MAX_API_KEYS);
        assert!(!state.metadata().api_keys.contains_key(&ApiKeyId(7)));
    }

    #[test]
    fn the_bootstrap_key_can_be_replaced_but_not_revoked() {
        let mut state = CoordinatorState::default();
        state.apply(1, SetBootstrapKey { hash: [1; 32], now_ms: 0 }).unwrap();
        assert!(state.apply(2, RevokeApiKey { id: ApiKeyId::BOOTSTRAP, now_ms: 0 }).is_err());
        assert!(state.apply(3, CreateApiKey(ApiKey { id: ApiKeyId::BOOTSTRAP, ..key(1) })).is_err());
        state.apply(4, SetBootstrapKey { hash: [2; 32], now_ms: 0 }).unwrap();
        assert!(state.has_bootstrap_key(&[2; 32]) && !state.has_bootstrap_key(&[1; 32]));
    }

    #[test]
    fn a_use_soon_after_the_recorded_one_changes_nothing() {
        let mut state = CoordinatorState::default();
        state.apply(1, CreateApiKey(key(7))).unwrap();
        state.apply(2, RecordApiKeyUses(vec![(ApiKeyId(7), 0), (ApiKeyId(8), 0)])).unwrap();
        state.apply(3, RecordApiKeyUses(vec![(ApiKeyId(7), LAST_USE_RESOLUTION_MS - 1)])).unwrap();
        assert_eq!(state.metadata().index, 2);
        state.apply(4, RecordApiKeyUses(vec![(ApiKeyId(7), LAST_USE_RESOLUTION_MS)])).unwrap();
        assert_eq!(state.metadata().api_keys[&ApiKeyId(7)].last_used_ms, Some(LAST_USE_RESOLUTION_MS));
    }
}
