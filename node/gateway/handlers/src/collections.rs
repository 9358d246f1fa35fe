//! Creates, describes, limits and drops collections.

use crate::statistics::ClusterStatistics;
use docent_api::collections::{
    Collection, CollectionLimitsChange, CollectionUsage, CreateCollectionRequest, DEFAULT_DROP_KEEP_DAYS,
};
use docent_api::operations::Operation;
use docent_gateway::Gateway;
use docent_gateway::identity::browser::permission_denied;
use docent_gateway::identity::person::{no_role_error, roles_in};
use docent_gateway::identity::principal::Principal;
use docent_gateway::routing::concurrent::join_all;
use docent_gateway::routing::router::RetryPolicy;
use docent_proto::internal::coordinator::CoordinatorRequest;
use docent_proto::internal::shard::ShardRequest;
use docent_runtime::Deadline;
use docent_types::api_key::Role;
use docent_types::collection::{CollectionChange, CollectionName, CollectionState, DeletionStep, PendingDrop};
use docent_types::metadata::ClusterMetadata;
use docent_types::{Error, ErrorKind, Result, ShardId};
use futures::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;

/// The longest wait for the shards of a new collection to elect their leaders.
const START_TIMEOUT: Duration = Duration::from_secs(20);
const START_POLL_INTERVAL: Duration = Duration::from_millis(50);
const DAY_MS: u64 = 86_400_000;

/// The operations on collections. They take a collection's name as an argument, whichever one the request selects.
#[derive(Clone, Copy)]
pub struct CollectionHandlers<'a> {
    gateway: &'a Gateway,
}

impl<'a> CollectionHandlers<'a> {
    /// Creates the handlers, which run with the permissions of the client that `gateway` was authenticated for.
    pub fn new(gateway: &'a Gateway) -> Self {
        Self { gateway }
    }

    /// Creates a collection, and waits until it takes writes. Repeating the call changes nothing.
    ///
    /// # Errors
    /// `Invalid`, naming the field; `Conflict` if a different or a dropped collection has the name; `Unknown` if the
    /// collection exists, but its shards did not start in time.
    pub fn create_collection(self, request: CreateCollectionRequest) -> BoxFuture<'a, Result<Collection>> {
        let work = async move {
            let name = parse_name("name", &request.name)?;
            self.gateway.principal().set_audited_collection(name.clone());
            let scope = request.pseudonym_scope.as_ref().map(|scope| parse_name("pseudonym_scope", scope));
            let change = CollectionChange::Create {
                name: name.clone(),
                pseudonym_scope: scope.transpose()?,
                limits: request.limits.into(),
                user_shards: shard_count(request.user_shards),
                item_shards: shard_count(request.item_shards),
            };
            self.change(change).await?;
            self.wait_until_started(&name).await.map_err(|error| {
                let message =
                    format!("collection {name} was created, but takes no writes yet: {}; try again", error.message);
                Error::new(ErrorKind::Unknown, message)
            })
        };
        self.gateway.admit(Operation::CreateCollection, work)
    }

    /// Lists the collections by name.
    ///
    /// # Errors
    /// `Overloaded` if too many requests are in flight.
    pub fn list_collections(self) -> BoxFuture<'a, Result<Vec<Collection>>> {
        let work = async move {
            let metadata = self.gateway.newest_metadata();
            let mut collections: Vec<Collection> = metadata.collections.iter().map(|state| (&**state).into()).collect();
            collections.sort_by(|a, b| a.name.cmp(&b.name));
            Ok(collections)
        };
        self.gateway.admit(Operation::ListCollections, work)
    }

    /// Describes a collection. Its usage needs the same role as the overview, which shows the same counts.
    ///
    /// # Errors
    /// `NotFound`; `PermissionDenied` if the caller has no role in the collection.
    pub fn get_collection(self, name: &'a str, with_usage: bool) -> BoxFuture<'a, Result<Collection>> {
        let work = async move {
            let state = self.find(name)?;
            let mut collection = Collection::from(&*state);
            let principal = self.gateway.principal();
            // Like the key of a collection, a role in it does not show it once it is dropped.
            if state.dropped.is_some() && principal.own_collection().is_some() {
                return Err(state.dropped_error());
            }
            let roles = principal.person().map_or(principal.roles, |person| roles_in(person, &state.name));
            if with_usage && state.dropped.is_none() && roles.grants(Role::Operate) {
                // A person's request may be confined to another of their collections.
                let gateway = self.gateway.with_principal(Principal::new(roles)).in_collection(state.id)?;
                collection.usage = Some(measure_usage(&gateway, &state).await?);
            }
            Ok(collection)
        };
        self.gateway.admit(Operation::GetCollection, work)
    }

    /// Changes the limits of a collection.
    ///
    /// # Errors
    /// `Invalid`, naming the limit; `NotFound`.
    pub fn set_limits(self, name: &'a str, change: CollectionLimitsChange) -> BoxFuture<'a, Result<Collection>> {
        let work = async move {
            change.apply_to(Default::default()).validate()?;
            let state = self.find(name)?;
            let limits = change.apply_to(state.limits);
            self.change(CollectionChange::SetLimits { id: state.id, limits }).await?;
            Ok(Collection { limits: limits.into(), ..Collection::from(&*state) })
        };
        self.gateway.admit(Operation::SetCollectionLimits, work)
    }

    /// Drops a collection, which is deleted after `keep_ms`.
    ///
    /// # Errors
    /// `Conflict` unless `confirm` repeats the name, and for the default collection; `NotFound`.
    pub fn drop_collection(
        self,
        name: &'a str,
        confirm: &'a str,
        keep_ms: Option<u64>,
    ) -> BoxFuture<'a, Result<Collection>> {
        let work = async move {
            self.gateway.principal().set_audited_collection(parse_name("name", name)?);
            if confirm != name {
                let kind = if CollectionName::new(confirm).is_err() { ErrorKind::Invalid } else { ErrorKind::Conflict };
                let message = format!("to drop collection {name} with all its data, repeat its name in confirm");
                return Err(Error::new(kind, message).with_field_prefix("confirm"));
            }
            let state = self.find(name)?;
            let keep_ms = keep_ms.unwrap_or(DEFAULT_DROP_KEEP_DAYS * DAY_MS);
            self.change(CollectionChange::Drop { id: state.id, keep_ms }).await?;

            // After a short time of keeping, the collection may have left the metadata already.
            let recorded = self.gateway.newest_metadata().collections.get(state.id).and_then(|state| state.dropped);
            let dropped_ms = self.gateway.clock().now_ms();
            let delete_at_ms = dropped_ms.saturating_add_unsigned(keep_ms);
            let expected = PendingDrop { dropped_ms, delete_at_ms, deletion: DeletionStep::Scheduled };
            let dropped = Some(recorded.unwrap_or(expected));
            Ok(Collection::from(&CollectionState { dropped, ..Arc::unwrap_or_clone(state) }))
        };
        self.gateway.admit(Operation::DropCollection, work)
    }

    /// Takes a drop back. It changes nothing for an active collection.
    ///
    /// # Errors
    /// `NotFound` if the collection has been deleted.
    pub fn undrop_collection(self, name: &'a str) -> BoxFuture<'a, Result<Collection>> {
        let work = async move {
            let state = self.find(name)?;
            self.change(CollectionChange::Undrop(state.id)).await?;
            Ok(Collection::from(&CollectionState { dropped: None, ..Arc::unwrap_or_clone(state) }))
        };
        self.gateway.admit(Operation::UndropCollection, work)
    }

    /// Looks a collection up. A caller without a role in it gets the same error whether or not it exists.
    fn find(self, name: &str) -> Result<Arc<CollectionState>> {
        let name = parse_name("name", name)?;
        let principal = self.gateway.principal();
        if let Some(person) = principal.person() {
            if roles_in(person, &name).is_empty() {
                return Err(no_role_error("name", person, &name));
            }
        } else if principal.own_collection().is_some() && name != *self.gateway.collection_name() {
            return Err(permission_denied("name", "this API key belongs to another collection"));
        }
        principal.set_audited_collection(name.clone());
        self.gateway.newest_metadata().collections.require_named(&name).cloned()
    }

    async fn change(self, change: CollectionChange) -> Result<()> {
        self.gateway.change_cluster_metadata(CoordinatorRequest::ChangeCollections(change)).await
    }

    async fn wait_until_started(self, name: &CollectionName) -> Result<Collection> {
        let deadline = Deadline::after(START_TIMEOUT);
        let has_arrived = |metadata: &ClusterMetadata| metadata.collections.require_named(name).is_ok();
        self.gateway.wait_for_metadata(START_TIMEOUT, has_arrived).await;
        let state = self.gateway.newest_metadata().collections.require_named(name)?.clone();
        let gateway = self.gateway.in_collection(state.id)?;
        for result in join_all(state.shards.keys().map(|shard| wait_for_leader(&gateway, *shard, deadline))).await {
            result?;
        }
        Ok(Collection::from(&*state))
    }
}

fn parse_name(field: &str, text: &str) -> Result<CollectionName> {
    CollectionName::new(text).map_err(|error| Error::invalid(field, error.message))
}

/// Saturates, so that the coordinators reject a huge number with its field's name and the allowed range.
fn shard_count(requested: Option<u32>) -> u16 {
    u16::try_from(requested.unwrap_or(1)).unwrap_or(u16::MAX)
}

/// Sends a cheap read that only a leader serves. It is repeated, because the shard's nodes may not know it yet.
async fn wait_for_leader(gateway: &Gateway, shard: ShardId, deadline: Deadline) -> Result<()> {
    let request = ShardRequest::GetRestoreStatus { shard };
    while let Err(error) = gateway.router().call_leader(shard, &request, RetryPolicy::Read, deadline).await {
        if deadline.remaining() <= START_POLL_INTERVAL {
            return Err(error);
        }
        tokio::time::sleep(START_POLL_INTERVAL).await;
    }
    Ok(())
}

async fn measure_usage(gateway: &Gateway, state: &CollectionState) -> Result<CollectionUsage> {
    let counts = ClusterStatistics::collect(gateway).await.data_counts(state, gateway.clock().now_ms());
    Ok(CollectionUsage {
        users: counts.users,
        items: counts.items,
        events: counts.events,
        stored_bytes: gateway.stored_bytes(gateway.write_deadline()).await?,
        model_bytes: state.live_model().map_or(0, |model| model.size_bytes()),
        missing_shards: counts.missing_shards,
    })
}
