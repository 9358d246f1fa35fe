//! Creates, lists and revokes API keys.

use docent_api::keys::{ApiKey, CreateKeyResponse, ListKeysResponse, RevokeKeyResponse};
use docent_api::operations::Operation;
use docent_gateway::Gateway;
use docent_gateway::settings::validate_origin;
use docent_proto::internal::coordinator::CoordinatorRequest;
use docent_security::api_key::ApiKeySecret;
use docent_security::user_token::SigningRootKey;
use docent_types::api_key::{ApiKeyId, ApiKeyKind, ApiKeySpec, ApiKeyState};
use docent_types::codec::NUMBERED_FIELDS_FORMAT;
use docent_types::metadata::ClusterMetadata;
use docent_types::{Error, ErrorKind, Result};
use futures::future::BoxFuture;
use std::time::Duration;

/// The longest wait for a change of a key to reach this node. It allows for a switch to another coordinator's watch.
const KEY_PROPAGATION_TIMEOUT: Duration = Duration::from_secs(5);

/// The operations on API keys.
#[derive(Clone, Copy)]
pub struct KeyHandlers<'a> {
    gateway: &'a Gateway,
}

impl<'a> KeyHandlers<'a> {
    /// Creates the handlers, which run with the permissions of the client that `gateway` was authenticated for.
    pub fn new(gateway: &'a Gateway) -> Self {
        Self { gateway }
    }

    /// Creates a key, which works on this node once the call returns. Only its hash leaves this node.
    ///
    /// # Errors
    /// `Invalid`, naming the field; `Conflict` if the cluster has too many active keys; `Unavailable` if the
    /// coordinators have no leader. After `Unknown`, a key may exist whose secret nobody has.
    pub fn create_key(self, spec: ApiKeySpec) -> BoxFuture<'a, Result<CreateKeyResponse>> {
        let work = async move {
            let secret = ApiKeySecret::generate()?;
            let now_ms = self.gateway.clock().now_ms();
            let key = spec.into_key(secret.id(), secret.hash(), now_ms)?;
            key.scope.origins.iter().try_for_each(|origin| validate_origin("origins", origin))?;
            if !key.scope.event_types.is_empty() {
                self.gateway.newest_metadata().require_format(NUMBERED_FIELDS_FORMAT, "a key with event types")?;
            }
            self.gateway.principal().set_audited_target_key(key.id);
            self.gateway.change_cluster_metadata(CoordinatorRequest::CreateApiKey(key.clone())).await?;
            self.wait_for_key_change(key.id, |metadata| metadata.api_keys.contains_key(&key.id)).await?;
            let text = match key.kind {
                ApiKeyKind::Secret => secret.reveal(),
                ApiKeyKind::Publishable => secret.into_publishable().reveal(),
                // The generated secret is discarded. Its hash serves as the record's random value.
                ApiKeyKind::Signing => SigningRootKey::new(self.gateway.data_key()).signing_key(&key).reveal(),
            };
            Ok(CreateKeyResponse { key: ApiKey::new(&key, now_ms), secret: text })
        };
        self.gateway.admit(Operation::CreateKey, work)
    }

    /// Lists the keys as this node knows them, oldest first.
    ///
    /// # Errors
    /// `Overloaded` if too many requests are in flight.
    pub fn list_keys(self) -> BoxFuture<'a, Result<ListKeysResponse>> {
        let work = async move {
            let metadata = self.gateway.newest_metadata();
            let now_ms = self.gateway.clock().now_ms();
            let mut keys: Vec<ApiKey> = metadata.api_keys.values().map(|key| ApiKey::new(key, now_ms)).collect();
            keys.sort_by_key(|key| key.created_ms);
            Ok(ListKeysResponse { keys })
        };
        self.gateway.admit(Operation::ListKeys, work)
    }

    /// Revokes a key, which no longer works on this node once the call returns. Revoking it again changes nothing.
    ///
    /// # Errors
    /// `NotFound` for an unknown key; `Conflict` for the bootstrap key; `Unavailable` if the coordinators have no
    /// leader.
    pub fn revoke_key(self, id: ApiKeyId) -> BoxFuture<'a, Result<RevokeKeyResponse>> {
        let work = async move {
            self.gateway.principal().set_audited_target_key(id);
            self.gateway.change_cluster_metadata(CoordinatorRequest::RevokeApiKey(id)).await?;
            let now_ms = self.gateway.clock().now_ms();
            self.wait_for_key_change(id, |metadata| {
                metadata.api_keys.get(&id).is_none_or(|key| key.state(now_ms) == ApiKeyState::Revoked)
            })
            .await?;

            let metadata = self.gateway.newest_metadata();
            let unreachable = metadata.nodes.values().filter(|node| !node.is_alive);
            Ok(RevokeKeyResponse { unreachable_nodes: unreachable.map(|node| node.id.0).collect() })
        };
        self.gateway.admit(Operation::RevokeKey, work)
    }

    async fn wait_for_key_change(
        self,
        id: ApiKeyId,
        has_arrived: impl Fn(&ClusterMetadata) -> bool + Send,
    ) -> Result<()> {
        if self.gateway.wait_for_metadata(KEY_PROPAGATION_TIMEOUT, has_arrived).await {
            return Ok(());
        }
        let message =
            format!("the coordinators stored the change of key {id}, but it has not reached this node; try again");
        Err(Error::new(ErrorKind::Unknown, message))
    }
}
