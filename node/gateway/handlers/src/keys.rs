//! Creates, lists and revokes API keys. In a collection that a key or a name has selected, they are that collection's.

use docent_api::keys::{ApiKey, CreateKeyResponse, ListKeysResponse, RevokeKeyResponse};
use docent_api::operations::Operation;
use docent_gateway::Gateway;
use docent_gateway::identity::authenticator::CREATION_PROPAGATION_TIMEOUT;
use docent_gateway::settings::validate_origin;
use docent_proto::internal::coordinator::CoordinatorRequest;
use docent_security::api_key::ApiKeySecret;
use docent_security::user_token::SigningRootKey;
use docent_types::api_key::{self, ApiKeyId, ApiKeyKind, ApiKeySpec, ApiKeyState, Role};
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
            let collection = (!self.gateway.is_cluster_wide()).then_some(self.gateway.collection_id());
            if collection.is_some() {
                refuse_cluster_roles(&spec)?;
            }
            let key = ApiKeySpec { collection, ..spec }.into_key(secret.id(), secret.hash(), now_ms)?;
            key.scope.origins.iter().try_for_each(|origin| validate_origin("origins", origin))?;
            self.gateway.principal().set_audited_target_key(key.id);
            self.gateway.change_cluster_metadata(CoordinatorRequest::CreateApiKey(key.clone())).await?;
            self.wait_for_key_change(key.id, |metadata| metadata.api_keys.contains_key(&key.id)).await?;
            let text = match key.kind {
                ApiKeyKind::Secret => secret.reveal(),
                ApiKeyKind::Publishable => secret.into_publishable().reveal(),
                // The generated secret is discarded. Its hash serves as the record's random value.
                ApiKeyKind::Signing => SigningRootKey::new(self.gateway.data_key()).signing_key(&key).reveal(),
            };
            Ok(CreateKeyResponse {
                key: ApiKey::new(&key, &self.gateway.newest_metadata().collections, now_ms),
                secret: text,
            })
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
            let managed = metadata.api_keys.values().filter(|key| self.manages(key));
            let mut keys: Vec<ApiKey> = managed.map(|key| ApiKey::new(key, &metadata.collections, now_ms)).collect();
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
            // Another's key gets the same response as an unknown one, and after the same time.
            let is_managed = |metadata: &ClusterMetadata| {
                self.gateway.is_cluster_wide() || metadata.api_keys.get(&id).is_some_and(|key| self.manages(key))
            };
            if !self.gateway.wait_for_metadata(CREATION_PROPAGATION_TIMEOUT, is_managed).await {
                return Err(Error::new(ErrorKind::NotFound, format!("this collection has no API key {id}")));
            }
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

    fn manages(self, key: &api_key::ApiKey) -> bool {
        self.gateway.is_cluster_wide() || key.collection == Some(self.gateway.collection_id())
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

/// Refuses the roles that manage the cluster, for a key of a collection.
fn refuse_cluster_roles(spec: &ApiKeySpec) -> Result<()> {
    let Some(role) = spec.roles.cluster_role().map(Role::name) else {
        return Ok(());
    };
    let message = format!("the role {role} is only for keys of the cluster; the role admin manages a collection");
    Err(Error::invalid("roles", message))
}
