//! Creates, lists and revokes API keys.

use crate::gateway::Gateway;
use crate::transport::cors::validate_origin;
use docent_api::keys::{ApiKey, CreateKeyResponse, ListKeysResponse, RevokeKeyResponse};
use docent_api::operations::Operation;
use docent_proto::internal::coordinator::CoordinatorRequest;
use docent_security::api_key::ApiKeySecret;
use docent_security::user_token::SigningRootKey;
use docent_types::api_key::{ApiKeyId, ApiKeyKind, ApiKeySpec, ApiKeyState};
use docent_types::metadata::ClusterMetadata;
use docent_types::{Error, ErrorKind, Result};
use std::time::Duration;

/// The longest wait for a change of a key to reach this node. It allows for a switch to another coordinator's watch.
const KEY_PROPAGATION_TIMEOUT: Duration = Duration::from_secs(5);

impl Gateway {
    /// Creates a key, which works on this node once the call returns. Only its hash leaves this node.
    ///
    /// # Errors
    /// `Invalid`, naming the field; `Conflict` if the cluster has too many active keys; `Unavailable` if the
    /// coordinators have no leader. After `Unknown`, a key may exist whose secret nobody has.
    pub async fn create_key(&self, spec: ApiKeySpec) -> Result<CreateKeyResponse> {
        let work = async {
            let secret = ApiKeySecret::generate()?;
            let now_ms = self.inner.clock.now_ms();
            let key = spec.into_key(secret.id(), secret.hash(), now_ms)?;
            key.scope.origins.iter().try_for_each(|origin| validate_origin("origins", origin))?;
            self.principal.set_audited_target_key(key.id);
            self.change_cluster_metadata(CoordinatorRequest::CreateApiKey(key.clone())).await?;
            self.wait_for_key_change(key.id, |metadata| metadata.api_keys.contains_key(&key.id)).await?;
            let text = match key.kind {
                ApiKeyKind::Secret => secret.reveal(),
                ApiKeyKind::Publishable => secret.into_publishable().reveal(),
                // The generated secret is discarded. Its hash serves as the record's random value.
                ApiKeyKind::Signing => SigningRootKey::new(self.data_key()).signing_key(&key).reveal(),
            };
            Ok(CreateKeyResponse { key: ApiKey::new(&key, now_ms), secret: text })
        };
        self.admit(Operation::CreateKey, work).await
    }

    /// Lists the keys as this node knows them, oldest first.
    ///
    /// # Errors
    /// `Overloaded` if too many requests are in flight.
    pub async fn list_keys(&self) -> Result<ListKeysResponse> {
        let work = async {
            let metadata = self.inner.router.cluster_metadata.borrow().clone();
            let now_ms = self.inner.clock.now_ms();
            let mut keys: Vec<ApiKey> = metadata.api_keys.values().map(|key| ApiKey::new(key, now_ms)).collect();
            keys.sort_by_key(|key| key.created_ms);
            Ok(ListKeysResponse { keys })
        };
        self.admit(Operation::ListKeys, work).await
    }

    /// Revokes a key, which no longer works on this node once the call returns. Revoking it again changes nothing.
    ///
    /// # Errors
    /// `NotFound` for an unknown key; `Conflict` for the bootstrap key; `Unavailable` if the coordinators have no
    /// leader.
    pub async fn revoke_key(&self, id: ApiKeyId) -> Result<RevokeKeyResponse> {
        let work = async {
            self.principal.set_audited_target_key(id);
            self.change_cluster_metadata(CoordinatorRequest::RevokeApiKey(id)).await?;
            let now_ms = self.inner.clock.now_ms();
            self.wait_for_key_change(id, |metadata| {
                metadata.api_keys.get(&id).is_none_or(|key| key.state(now_ms) == ApiKeyState::Revoked)
            })
            .await?;

            let metadata = self.inner.router.cluster_metadata.borrow().clone();
            let unreachable = metadata.nodes.values().filter(|node| !node.is_alive);
            Ok(RevokeKeyResponse { unreachable_nodes: unreachable.map(|node| node.id.0).collect() })
        };
        self.admit(Operation::RevokeKey, work).await
    }

    /// Returns the last uses of keys on this node that its next heartbeat should report.
    pub fn unrecorded_key_uses(&self) -> Vec<(ApiKeyId, i64)> {
        self.inner.authenticator.unrecorded_uses()
    }

    async fn wait_for_key_change(
        &self,
        id: ApiKeyId,
        has_arrived: impl Fn(&ClusterMetadata) -> bool + Send,
    ) -> Result<()> {
        if self.wait_for_metadata(KEY_PROPAGATION_TIMEOUT, has_arrived).await {
            return Ok(());
        }
        let message =
            format!("the coordinators stored the change of key {id}, but it has not reached this node; try again");
        Err(Error::new(ErrorKind::Unknown, message))
    }
}
