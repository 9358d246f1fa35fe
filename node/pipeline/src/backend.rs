//! The pipeline's interface to the cluster. The gateway implements it, and keeps routing, retries, hedging and memory
//! accounting to itself.

use docent_proto::internal::shard::{BulkSearch, ShardRequest, ShardResponse, unexpected_shard_response};
use docent_runtime::{Clock, Deadline};
use docent_types::collection::CollectionState;
use docent_types::experiment::{Enrollment, ExperimentId, ExperimentState};
use docent_types::item::ItemState;
use docent_types::metadata::ClusterMetadata;
use docent_types::product::VariantsByProduct;
use docent_types::query::{RecommendRequest, RecommendedItem};
use docent_types::recommendation_store::StoredRecommendation;
use docent_types::results::{ListOrigin, OriginId};
use docent_types::rules::Scenario;
use docent_types::upgrade::Feature;
use docent_types::{Error, ItemId, NodeId, Result, ShardId, UserId};
use std::collections::{BTreeMap, BTreeSet};

/// The cluster as one request, or one batch of requests, sees it.
///
/// All methods must use the same snapshot of the cluster metadata. Otherwise a response could mix two model versions or
/// two revisions of a scenario.
pub trait PipelineBackend: Sync {
    /// Memory reserved for item metadata. Dropping it releases the memory.
    type Reservation: Send;

    // Information about the node and the caller.

    /// Returns true if a request under an alias may use the account's data. Otherwise an alias is an unknown user.
    fn follows_merges(&self) -> bool;

    /// Returns true if the caller presented a credential that web pages hold.
    fn is_browser(&self) -> bool;

    /// Returns true if the caller's lists must not show what a single user did, whatever the schema's threshold is.
    fn needs_public_anonymity(&self) -> bool {
        self.is_browser() && self.metadata().supports(Feature::PublicAnonymity)
    }

    /// Returns the mark for the searches of a request that is one of many, for which no end user waits.
    fn bulk_search(&self) -> Option<BulkSearch> {
        None
    }

    /// Returns true if the caller may see the item attribute `name`.
    fn may_show_attribute(&self, name: &str) -> bool;

    /// Returns the node's clock.
    fn clock(&self) -> &dyn Clock;

    /// Returns the maximum number of reasons that a response gives for each item.
    fn reasons_per_item(&self) -> u32;

    /// Returns a new recommendation id, unique in the cluster, that has the mark of `experiment`.
    /// With a user, it proves that `items` were served to them. With `is_held`, it names this node, so that
    /// any other can find the [held list](Self::hold_recommendation). With `origin`, its events count in the results.
    fn next_recommendation_id(
        &self,
        user_id: Option<&UserId>,
        items: &[RecommendedItem],
        experiment: Option<ExperimentId>,
        is_held: bool,
        origin: Option<OriginId>,
    ) -> String;

    /// Counts a list in the results, without waiting for a write.
    fn count_served_list(&self, origin: ListOrigin, now_ms: i64);

    /// Returns a new seed for random choices.
    fn next_seed(&self) -> u64;

    /// Checks that the caller may use a rule that compares an attribute of the type `user` with this text.
    fn authorize_named_owner(&self, named: &str) -> Result<()>;

    /// Checks that the caller may see the reasons that a request asks for.
    fn authorize_reasons(&self, request: &RecommendRequest) -> Result<()>;

    /// Returns the stored pseudonym for a text that a filter compares with an attribute of the type `user`.
    fn pseudonymize_owner(&self, named: &str) -> Result<String>;

    /// Returns the plain id of a stored user. It must not reach the caller.
    fn reveal_user_id(&self, user_id: &UserId) -> Result<String>;

    /// Encrypts a cursor so that any node can open it, but only in this collection.
    fn seal_cursor(&self, plain: &[u8]) -> Vec<u8>;

    /// Decrypts a cursor, or returns `None` if it is not authentic.
    fn open_cursor(&self, sealed: &[u8]) -> Option<Vec<u8>>;

    // Lookups in the cluster metadata. They make no network calls.

    /// Returns the snapshot of the cluster metadata.
    fn metadata(&self) -> &ClusterMetadata;

    /// Returns the request's collection in that snapshot.
    fn collection(&self) -> &CollectionState;

    /// Looks up a scenario by name. Fails with `NotFound` if there is none.
    fn find_scenario(&self, name: &str) -> Result<&Scenario>;

    /// Returns the shard that stores a user.
    fn user_shard(&self, user_id: &UserId) -> Result<ShardId>;

    /// Returns the shard that stores an item.
    fn item_shard(&self, item_id: &ItemId) -> Result<ShardId>;

    /// Returns the index of the arm that a user gets unless they are enrolled in another one.
    fn hashed_arm(&self, experiment: &ExperimentState, user_id: &UserId) -> usize;

    // Reads from shards.

    /// Sends a read to the leader of a shard, and retries until the deadline.
    fn read_from_leader(
        &self,
        shard: ShardId,
        request: &ShardRequest,
        deadline: Deadline,
    ) -> impl Future<Output = Result<ShardResponse>> + Send;

    /// Sends a read to one replica of each shard. Failed and slow calls are repeated on other replicas.
    fn read_from_replicas<T: Send>(
        &self,
        read: ReplicaRead<'_, T>,
        deadline: Deadline,
    ) -> impl Future<Output = ShardReplies<T>> + Send;

    /// Reads a user's blocked items from a quorum of replicas, for use when the shard's leader is unreachable.
    fn read_blocks_from_quorum(
        &self,
        user_id: &UserId,
        deadline: Deadline,
    ) -> impl Future<Output = Result<BTreeSet<ItemId>>> + Send;

    /// Reads one item, with the attributes of a store if one is given. Fails with `NotFound` only if no replica has it.
    fn find_item(
        &self,
        item_id: &ItemId,
        store_code: Option<&str>,
        deadline: Deadline,
    ) -> impl Future<Output = Result<ItemState>> + Send;

    /// Returns those of `ids` that name a product and no item. It uses only a part of the time until `deadline`.
    fn find_products(
        &self,
        ids: &BTreeSet<ItemId>,
        deadline: Deadline,
    ) -> impl Future<Output = VariantsByProduct> + Send;

    /// Reserves memory for the metadata of items, and reads it. Items whose shard does not respond in time are left
    /// out.
    fn fetch_items(
        &self,
        item_ids: &BTreeSet<ItemId>,
        store_code: Option<&str>,
        deadline: Deadline,
    ) -> impl Future<Output = Result<FetchedItems<Self::Reservation>>> + Send;

    /// Shrinks a reservation to what `items` need, and holds it until the response has been sent.
    fn retain_reservation(&self, reservation: Self::Reservation, items: &[RecommendedItem]);

    // Writes to the user's shard.

    /// Stores a user's arm in an experiment, and waits until that is durable.
    fn enroll(
        &self,
        shard: ShardId,
        user_id: UserId,
        enrollment: Enrollment,
        deadline: Deadline,
    ) -> impl Future<Output = Result<()>> + Send;

    /// Queues a recommendation for the user's shard without waiting. Returns false if the queue is full.
    fn enqueue_recommendation(&self, shard: ShardId, user_id: UserId, recommendation: StoredRecommendation) -> bool;

    /// Keeps a recommendation in memory for a while, and queues it if an event of the user refers to it.
    fn hold_recommendation(&self, user_id: UserId, recommendation: StoredRecommendation);

    /// Counts a recommendation that should have been stored and was not. `reason` becomes a metric label.
    fn count_dropped_recommendation(&self, reason: &'static str);
}

/// Extracts the result of each shard from a node's response. Returns `None` for a response of another type.
pub type ExtractResults<T> = fn(ShardResponse) -> Option<Vec<(ShardId, Result<T>)>>;

/// A read of several shards that any replica can serve.
pub struct ReplicaRead<'a, T> {
    pub shards: Vec<ShardId>,
    /// Builds the request to one node, for the subset of `shards` that the node is to serve.
    pub build_request: &'a (dyn Fn(&[ShardId]) -> ShardRequest + Sync),
    pub extract_results: ExtractResults<T>,
    /// The model version that the read needs, if any. Replicas that are known to have staged it are tried first.
    pub model_version: Option<u64>,
}

/// The results of a [`ReplicaRead`]. Each shard is in exactly one of the two fields.
#[derive(Debug)]
pub struct ShardReplies<T> {
    /// The replies, ordered by shard.
    pub replies: Vec<ShardReply<T>>,
    /// The shards for which no replica responded in time.
    pub missing: BTreeMap<ShardId, Error>,
}

/// One shard's result.
#[derive(Debug)]
pub struct ShardReply<T> {
    pub shard: ShardId,
    /// The node whose replica responded.
    pub node: NodeId,
    pub value: T,
}

/// Item metadata, and the memory that is reserved for it.
#[derive(Debug)]
pub struct FetchedItems<R> {
    /// Holds `None` for an item that does not exist, and no entry for an item whose shard did not respond.
    pub states: BTreeMap<ItemId, Option<ItemState>>,
    /// `None` if no item was requested.
    pub reservation: Option<R>,
}

/// Groups items by the shard that stores them, and keeps their order within each shard.
pub(crate) fn group_by_shard(
    backend: &impl PipelineBackend,
    item_ids: impl IntoIterator<Item = ItemId>,
) -> Result<BTreeMap<ShardId, Vec<ItemId>>> {
    let mut groups: BTreeMap<ShardId, Vec<ItemId>> = BTreeMap::new();
    for item_id in item_ids {
        groups.entry(backend.item_shard(&item_id)?).or_default().push(item_id);
    }
    Ok(groups)
}

/// Sends a read to any replica of one shard, preferring those that have staged `model_version`.
pub(crate) async fn read_one_shard<T: Send>(
    backend: &impl PipelineBackend,
    shard: ShardId,
    model_version: u64,
    request: &ShardRequest,
    extract_results: ExtractResults<T>,
    deadline: Deadline,
) -> Result<T> {
    let read = ReplicaRead {
        shards: vec![shard],
        build_request: &|_| request.clone(),
        extract_results,
        model_version: Some(model_version),
    };
    let mut results = backend.read_from_replicas(read, deadline).await;
    match results.replies.pop() {
        Some(reply) => Ok(reply.value),
        None => Err(results.missing.remove(&shard).unwrap_or_else(|| unexpected_shard_response(shard))),
    }
}
