//! Requests from gateways to shards. Requests to a leader are fenced by the shard id; item requests cover all shards
//! that one node serves.

use super::audience::{AudienceScanPage, AudienceScanRequest};
use super::clicks::{ClickResults, ClickSearch};
use super::exposure::ExposureSummary;
use super::fingerprints::Fingerprints;
use super::products::{ProductBucket, ProductGrouping, TrainingItemPosition, TrainingVariants};
use super::query::EncodedQuery;
use super::reasons::{MeasureReasonsRequest, MeasuredReasons};
use docent_types::anonymity::SimilarityEvidence;
use docent_types::backup::{BackupRecords, ErasureListEntry, RestoreId};
use docent_types::codec::{FieldSince34, FieldSince35, FieldSince36};
use docent_types::command::{ItemCommand, ItemOutcome, UserCommand, UserOutcome};
use docent_types::context::RequestContext;
use docent_types::event::Event;
use docent_types::experiment::results::ExperimentCounts;
use docent_types::experiment::traffic::TrafficSample;
use docent_types::experiment::{CountRequest, EarlierOutcome, EnrollmentStatus, ExperimentId};
use docent_types::history_items::{HistoryItems, HistorySelector};
use docent_types::history_list::{HistoryList, RecentItem};
use docent_types::item::{DeletedItem, ItemState};
use docent_types::listing::{ListPosition, PageBudget, PrefixPage, ShardPage, TitlePage, TitleRank, UserEventSample};
use docent_types::merge::{ErasureMark, MergeActivity, MergeState};
use docent_types::metadata::ReplicaPlacement;
use docent_types::order::{Order, OrderOutcome, ReplacedEvent};
use docent_types::order_owner::{HeldOrder, OrderHint, OrderHintPage, OrderKey, OrderRead};
use docent_types::product::VariantRank;
use docent_types::purge::{ReceiptId, ReceiptRecord};
use docent_types::query::{BasketEvent, EventSignal, FeatureContribution, HidingEvent, ScoredItem, WindowScore};
use docent_types::recommendation_store::RecommendationWithEvents;
use docent_types::results::{ResultsQuery, ShardResults};
use docent_types::schema::Schema;
use docent_types::store_row::StoreRow;
use docent_types::text_encoder::{EncoderId, TextEmbedding};
use docent_types::user::{Consent, User};
use docent_types::user_export::StoredUserPage;
use docent_types::user_vector::UserVector;
use docent_types::variant_fit::WeightedPurchase;
use docent_types::{
    CollectionId, Error, ErrorKind, EventId, ItemId, LogPosition, NodeId, ReplicaId, ShardId, SlotRange, UserId,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The most requests in a [`ShardRequest::AppendBatch`].
pub const MAX_BATCHED_APPENDS: usize = 64;

/// A request to a node about shards that it hosts.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ShardRequest {
    /// Proposes a command to the user shard's log; leader only.
    WriteUsers { shard: ShardId, command: UserCommand },
    /// Proposes a command to the item shard's log; leader only.
    WriteItems { shard: ShardId, command: ItemCommand },
    /// Reads a user as clients see it; leader only, linearizable.
    GetUser { shard: ShardId, user_id: UserId },
    /// Reads a page of a user's events, ordered by event id; leader only, linearizable.
    UserEvents {
        shard: ShardId,
        user_id: UserId,
        /// The last event id of the previous page.
        after: Option<EventId>,
        /// The maximum number of events to return.
        n: u32,
    },
    /// Reads the user state that a query needs; leader only, linearizable.
    UserState {
        shard: ShardId,
        user_id: UserId,
        /// The maximum number of entries of [`UserState::history_sample`] to return.
        max_history_sample: u32,
        /// The user attributes that the business rules name.
        attribute_names: Vec<String>,
        /// The model version for which to build the user's query, or 0 to build none.
        version: u64,
        /// The newest schema revision that the caller has seen.
        schema_revision: u64,
        context: RequestContext,
        /// The time for which to build the query, in milliseconds since 1970; `None` for now.
        at_ms: Option<i64>,
        /// The experiment in which the request takes part.
        experiment: Option<ExperimentId>,
        /// The request's vector, which fits the version's imported vectors.
        #[serde(with = "FieldSince34::<11>")]
        user_vector: Option<UserVector>,
        /// The events that count as if they were in the history.
        #[serde(with = "FieldSince35::<12>")]
        pending_events: Vec<EventSignal>,
    },
    /// Reads what a user may have blocked, from any replica, when the shard's leader cannot be reached.
    ReplicaBlocks { shard: ShardId, user_id: UserId },
    /// Finds the history items that contributed to each candidate's score; leader only.
    Explain {
        shard: ShardId,
        user_id: UserId,
        /// The model version that scored the candidates.
        version: u64,
        /// The items of the response.
        candidates: Vec<ItemId>,
        reasons: ReasonOptions,
        /// The events that count as if they were in the history.
        #[serde(with = "FieldSince35::<6>")]
        pending_events: Vec<EventSignal>,
    },
    /// Returns each shard's best items for a query; any replica.
    Search(SearchRequest),
    /// Looks up items by id; any replica.
    ReadItems(ItemReadRequest),
    /// Counts the users of one shard who like each item; leader only.
    GetPopularityCounts {
        shard: ShardId,
        /// The items' virtual workers, each with the digest of the counts that the caller has, or 0 for none. Unchanged
        /// counts are left out of the response.
        known_digests: Vec<(u16, u64)>,
    },
    /// Reads the applied index of each hosted replica of these shards; a take-down waits on it.
    GetAppliedIndexes { shards: Vec<ShardId> },
    /// Pins the current state of every shard that this node leads, as the input of one attempt of a training job.
    CreateTrainingSnapshot {
        /// The job's collection. The shards of others are left out.
        #[serde(with = "FieldSince34::<4>")]
        collection: CollectionId,
        job: u64,
        /// The job's attempt number. The pins of older attempts are dropped.
        epoch: u64,
        /// The schema with which the job interprets events.
        schema: Arc<Schema>,
    },
    /// Reads the digest that this replica computed at a `Digest` command, once it has applied that command; any
    /// replica.
    Digest {
        shard: ShardId,
        /// The command's log index.
        index: u64,
    },
    /// Reads the shard's restore status; leader only, linearizable.
    GetRestoreStatus { shard: ShardId },
    /// Restores a page of a user shard's backup, without the users whom the erasure list names; leader only. The reply
    /// is `WroteUsers`.
    RestoreUsers { shard: ShardId, restore: RestoreId, chunk_number: u64, page: BackupRecords },
    /// Reads this replica's log position and leader; any replica.
    ReplicaLog { shard: ShardId },
    /// Makes this replica the shard's only one, because the majority is permanently lost.
    Recover {
        shard: ShardId,
        /// The replica that an operator chose.
        replica: ReplicaId,
        /// The replica's last log index, as seen by the operator.
        last_index: u64,
    },
    /// Pins replicas at the positions of a training snapshot, or keeps them pinned for a newer attempt; any replica.
    PinTrainingSnapshot {
        job: u64,
        /// The number of the job attempt that reads the pinned state.
        epoch: u64,
        /// One position for each shard. The job's other pins are dropped.
        positions: Vec<LogPosition>,
        /// The schema with which the job interprets events.
        schema: Arc<Schema>,
    },
    /// Lists a user's newest `n` stored recommendations since `since_ms`; leader only, linearizable.
    ListStoredRecommendations { shard: ShardId, user_id: UserId, since_ms: i64, n: u32 },
    /// Counts an experiment over the shard's users; leader only.
    CountExperiment { shard: ShardId, request: CountRequest },
    /// Lists a job's pins, whichever attempt made them.
    ListPinnedShards { job: u64 },
    /// Builds a model query from a basket; any replica of the item shard that has the version.
    FoldIn { shard: ShardId, basket: FoldInRequest },
    /// Reads the items that a user has bought; leader only, linearizable.
    ListPurchases(PurchasesRequest),
    /// Reads what is needed to continue the merge or the erasure of an id; leader only.
    MergeState { shard: ShardId, user_id: UserId },
    /// One step of taking or ending a snapshot of a user shard; leader only. Nothing is written to the log.
    Snapshot { shard: ShardId, snapshot_id: u64, step: SnapshotStep },
    /// Reads an item shard's part of a page of items; leader only, linearizable.
    ListItems(ListRequest),
    /// Reads a user shard's part of a page of users; leader only, linearizable.
    ListUsers(ListRequest),
    /// Reads an item shard's first items whose ids have a prefix; leader only, linearizable.
    FindItems(FindItemsRequest),
    /// Reads some events of each user of a page; leader only, linearizable.
    SampleEvents(ListRequest),
    /// Builds the queries of a page of users for an item's audience; leader only, linearizable.
    ScanAudience(AudienceScanRequest),
    /// Finds those of a shard's users who are eligible for an item's audience; leader only, linearizable.
    CheckAudience { shard: ShardId, item_id: ItemId, user_ids: Vec<UserId> },
    /// Asks a replica of a split's child whether it could serve, including these model versions; any replica.
    IsReadyToServe { shard: ShardId, versions: Vec<u64> },
    /// Reads the receipt of an erasure; leader only, linearizable.
    GetReceipt { shard: ShardId, id: ReceiptId },
    /// Reads a page of everything that is stored under one id; leader only, linearizable.
    ExportUser {
        shard: ShardId,
        user_id: UserId,
        /// The last event id of the previous page.
        after: Option<EventId>,
    },
    /// Reads the buckets of an item shard's variants that differ from the caller's copy; any replica.
    ReadProducts {
        shard: ShardId,
        attribute: String,
        /// The digest of each bucket of the caller's copy.
        known_digests: Vec<u64>,
        /// Earlier buckets are left out.
        first_bucket: u16,
    },
    /// Reads a page of the variants in the training snapshot of one attempt; a node that has pinned them.
    ReadTrainingVariants { job: u64, epoch: u64, from: TrainingItemPosition },
    /// Tells a worker of one attempt about a page of variants. The reply is `AddedTrainingVariants`.
    AddTrainingVariants { job: u64, epoch: u64, variants: TrainingVariants },
    /// Reads the node's clock.
    GetTime,
    /// Sums the showings of an item shard's items by day; leader only.
    SummarizeExposure { shard: ShardId, with_bursts: bool },
    /// Reads the items of a user's history that filters name; leader only, linearizable.
    ReadHistoryItems(HistoryItemsRequest),
    /// Measures which likes raised the rows of a list.
    MeasureReasons(MeasureReasonsRequest),
    /// Encoded `WriteUsers` requests that each append events; leader only.
    AppendBatch(Vec<Vec<u8>>),
    /// Reads the items of a shard whose titles match best; leader only.
    SearchTitles(TitleSearchRequest),
    /// Lists the shards that this node leads and whose counts are current, without waking them.
    ListShardRevisions,
    /// Reads the size of a shard's records; leader only.
    GetStoredBytes { shard: ShardId },
    /// Tells a worker of one attempt to copy the items of a virtual worker from `source`, which has pinned them.
    CopyTrainingItems { job: u64, epoch: u64, virtual_worker: u16, source: NodeId },
    /// Reads a page of a virtual worker's items in the training snapshot of one attempt; a node that has pinned them.
    ReadTrainingItems {
        job: u64,
        epoch: u64,
        virtual_worker: u16,
        /// The last key of the previous page, or empty for the first page.
        after: Vec<u8>,
    },
    /// Counts the recent events of some of the shard's users, to plan an experiment; leader only.
    SampleTraffic { shard: ShardId, request: CountRequest },
    /// Reads what lists have earned, at the leader of a user shard. Since format 34.
    ReadResults { shard: ShardId, query: ResultsQuery },
    /// Finds the event that hides an item from a user; leader only. Since format 35.
    FindHidingEvent { shard: ShardId, user_id: UserId, item_id: ItemId },
    /// Finds the hints at or near these keys, whose slots the shard owns; leader only. Since format 35.
    SearchOrders { shard: ShardId, keys: Vec<OrderKey> },
    /// Reads orders that a search has found; leader only. `reads` is sorted. Since format 35.
    ReadOrders { shard: ShardId, reads: Vec<OrderRead> },
    /// Samples a virtual worker's orders in the snapshot of one attempt; the node that pinned them. Since format 35.
    SampleTrainingOrders { job: u64, epoch: u64, virtual_worker: u16 },
    /// Like `GetUser`, but leaves the number of events at zero. It needs `Feature::UserProfileReads`.
    GetUserProfile { shard: ShardId, user_id: UserId },
    /// Asks what writing these readings would do. Since format 36.
    PreviewOrders { shard: ShardId, orders: Vec<Order> },
    /// Reads what imports have replaced of a frozen visitor's events, as far as it fits a message. Since format 36.
    ReadReplaced { shard: ShardId, user_id: UserId },
    /// Reads a user's recent items; leader only, linearizable. It needs `Feature::ContentLists`.
    ListRecentItems(RecentItemsRequest),
}

/// A request for one shard's part of a page of a listing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListRequest {
    pub shard: ShardId,
    /// The position of the first entry. The shard must own its slot.
    pub from: ListPosition,
    /// The number of entries and bytes that the page can still take. If it is full, the shard only reports the position
    /// of its next entry.
    pub budget: PageBudget,
}

/// A request for those of one shard's items that could be on a page of the items whose ids have a prefix.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FindItemsRequest {
    pub shard: ShardId,
    pub prefix: String,
    /// The smallest id to return, which starts with `prefix`. It need not exist.
    pub first_id: String,
    pub budget: PageBudget,
}

/// A request for those of one shard's items that could be on a page of a look-up by title.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TitleSearchRequest {
    pub shard: ShardId,
    /// The text as it was typed.
    pub text: String,
    /// The best rank to return, or `None` for the first page.
    pub from: Option<TitleRank>,
    pub budget: PageBudget,
}

/// A request for the items of a user's history that filters name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryItemsRequest {
    pub shard: ShardId,
    pub user_id: UserId,
    pub selectors: Vec<HistorySelector>,
    /// The attribute that groups items into products. If it is set, an item brings its product's other variants along.
    pub product_attribute: Option<String>,
}

/// A request for the items that a user has bought.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PurchasesRequest {
    pub shard: ShardId,
    pub user_id: UserId,
    /// The event types that count as purchases; `None` for the schema's.
    pub event_types: Option<Vec<String>>,
    /// The model version that serves the user, or 0 for none.
    pub version: u64,
}

/// The response to a [`PurchasesRequest`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct PurchasesResponse {
    /// Up to 1,000 items, scored by the number and recency of their purchases. Empty if the user has opted out.
    pub items: Vec<ScoredItem>,
    /// True if the version can tell which of a user's own items they will want again.
    pub does_model_rank_repeats: bool,
}

/// A request for the items with which a list of a user's history begins.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RecentItemsRequest {
    pub shard: ShardId,
    pub user_id: UserId,
    pub list: HistoryList,
    /// If set, only events of these types add an item.
    pub event_types: Option<Vec<String>>,
    /// The events that count as if they followed the stored ones, oldest first.
    pub pending_events: Vec<BasketEvent>,
}

/// A search of some shards' items.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SearchRequest {
    pub source: RetrievalSource,
    /// Number of results per shard.
    pub n: u32,
    /// The shards to search, each with the items that it must not return.
    pub shards: Vec<ShardExclusions>,
    /// Filter and boosts: an encoded `docent_rules::filter::ScanFilter`, which is also the key that shards cache by.
    pub scan_filter: Option<EncodedQuery>,
    /// If set, `n` counts products, and only the best variant of each is returned.
    pub products: Option<ProductGrouping>,
    #[serde(with = "FieldSince34::<6>")]
    pub formula: Option<Box<FormulaSearch>>,
    /// True if the hits are for a browser, and so must not show what a single user did.
    #[serde(with = "FieldSince36::<7>")]
    pub is_public: bool,
    #[serde(with = "FieldSince36::<8>")]
    pub bulk: Option<BulkSearch>,
}

/// Marks a search as one of many for which no end user waits, as in an export. A node runs such searches in batches,
/// and does not cache their results.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct BulkSearch {
    /// If set, a model may return any hits in the place of its best, provided that there are enough of them and all
    /// score higher than this.
    pub sufficient_score: Option<f32>,
}

/// The boost formula of a search. It is not part of the scan filter, so it changes the key of no cache.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FormulaSearch {
    /// An encoded `docent_rules::formula::BoostFormula`.
    pub formula: EncodedQuery,
    /// The store whose attributes replace the catalog's.
    pub store_code: Option<String>,
    /// The time up to which ages are counted, in milliseconds since 1970.
    pub request_ms: i64,
    /// The number of items that a shard retrieves from each boost tier, unless [`SearchRequest::n`] is larger.
    pub pool_size: u32,
}

/// The retrieval source of a search.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum RetrievalSource {
    /// A model version's best matches for a query.
    Model {
        /// The model version to search. A shard that does not have it returns an error instead of using another.
        version: u64,
        /// The query, which the same model version must have built.
        query: EncodedQuery,
    },
    /// Only these items, at most 1,000, with scores that the gateway supplies and that are not negative. A shard checks
    /// that its own are eligible, and applies the boosts.
    Scored(Vec<ScoredItem>),
    /// The most popular items.
    Popular(PopularitySearch),
    /// A uniform random sample of the items whose popularity is 0. The scores are random, such that the best hits of all
    /// shards are a uniform sample too. [`ShardHits::items`] counts the items that were drawn from, after filtering.
    Unliked { seed: u64 },
    /// A ranking by a model or by popularity, corrected by the click model. Since format 34.
    Clicks(ClickSearch),
    /// The items that have a date, newest first. Their scores fall with their age at `now_ms`. Since format 36.
    Latest { now_ms: i64 },
}

impl RetrievalSource {
    /// Returns the model version that is searched, if any.
    pub fn model_version(&self) -> Option<u64> {
        match self {
            RetrievalSource::Model { version, .. } => Some(*version),
            RetrievalSource::Clicks(search) => search.model.as_ref().map(|(version, _)| *version),
            RetrievalSource::Popular(_)
            | RetrievalSource::Scored(_)
            | RetrievalSource::Unliked { .. }
            | RetrievalSource::Latest { .. } => None,
        }
    }
}

/// A read of some items by id.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ItemReadRequest {
    pub kind: ReadKind,
    /// Item ids, grouped by shard.
    pub shards: Vec<(ShardId, Vec<ItemId>)>,
}

/// The data to read for each item.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ReadKind {
    /// The inputs of each item's score for a query.
    Features {
        version: u64,
        query: EncodedQuery,
    },
    Metadata,
    /// The data that a model version stores for each item.
    Payload {
        version: u64,
        /// Selects the data; encoded by the model's algorithm.
        payload_kind: EncodedQuery,
    },
    /// For each item, the query that finds similar items.
    SimilarItemsQuery {
        version: u64,
        evidence: SimilarityEvidence,
    },
    /// Each item's [`RerankFeatures`]. With version 0, no model rows are returned.
    RerankFeatures {
        version: u64,
    },
    /// Each item's click rate and categories. The reply is `Payloads`. Since format 34.
    ClickPayload,
    /// Like `Metadata`, with the attributes of this store in place of the catalog's. Since format 34.
    StoreMetadata {
        store_code: String,
    },
    /// The query for the items that match a text. It needs no ids, and the reply is `SimilarItemsQueries` with one
    /// entry. Since format 36.
    TextQuery {
        version: u64,
        text: String,
        /// The text's embedding by the version's encoder. Without it, only the words count.
        embedding: Option<TextEmbedding>,
    },
    /// Each item's values of a field, which is named as in a filter. Since format 36.
    FieldValues {
        name: String,
        is_tags: bool,
    },
    /// The embedding of a text. It needs no ids, and the reply is `TextEmbeddings`. Since format 36.
    TextEmbedding {
        encoder: EncoderId,
        text: String,
    },
}

/// The data by which items are compared with each other.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RerankFeatures {
    /// The item's vector. `None` if the version lacks the item, or if its algorithm has no vectors.
    pub row: Option<Vec<f32>>,
    /// The number of stored events for the item.
    pub events: u64,
}

/// A replica's Raft log position and its view of the group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaLog {
    pub replica: ReplicaId,
    pub term: u64,
    /// The last entry of its log.
    pub last_index: u64,
    /// The term of that entry.
    pub last_term: u64,
    /// The index of the last log entry that the replica knows to be committed.
    pub commit_index: u64,
    /// The leader known to this replica.
    pub leader: Option<NodeId>,
    /// The voters according to this replica's log.
    pub voters: Vec<ReplicaPlacement>,
}

/// A shard to search, and the items of that shard that it must not return.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardExclusions {
    pub shard: ShardId,
    /// Items to exclude, sorted by id.
    pub exclude: Vec<ItemId>,
    /// Items that the user has seen and must not get again.
    pub seen: Fingerprints,
}

/// A separate result for each requested shard.
pub type PerShard<T> = Vec<(ShardId, Result<T, Error>)>;

/// The response to a [`ShardRequest`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ShardResponse {
    /// Reply to `WriteUsers`.
    WroteUsers {
        /// The log position of the committed write.
        position: LogPosition,
        outcome: UserOutcome,
    },
    /// Reply to `WriteItems`.
    WroteItems {
        /// The log position of the committed write.
        position: LogPosition,
        outcome: ItemOutcome,
        /// The nodes that may serve the shard's items. A take-down waits for them, even if the gateway's cluster
        /// metadata does not list them yet.
        holders: Vec<NodeId>,
    },
    /// Reply to `GetUser` and `GetUserProfile`.
    User(Option<User>),
    /// Reply to `UserEvents`, with the last event's id if more events follow.
    UserEvents(Vec<Event>, Option<EventId>),
    UserState(UserState),
    ReplicaBlocks(ReplicaBlocks),
    /// Reply to `Explain`: for each candidate, its strongest history items and their contributions.
    Contributions(Vec<Vec<(ItemId, f32)>>),
    /// Reply to [`ReadKind::Features`].
    Features(PerShard<Vec<Vec<FeatureContribution>>>),
    /// Reply to `Search`.
    Hits(PerShard<ShardHits>),
    /// Reply to `GetPopularityCounts`, with some or all of the changed counts. The caller repeats the request until
    /// none differ.
    PopularityCounts(Vec<PopularityCountsChunk>),
    /// Reply to [`ReadKind::Metadata`], with `None` for an item that does not exist.
    Items(PerShard<Vec<Option<ItemState>>>),
    /// Reply to [`ReadKind::Payload`], with `None` for an item that the version lacks.
    Payloads(PerShard<Vec<Option<Vec<f32>>>>),
    /// Reply to [`ReadKind::SimilarItemsQuery`], with `None` for an item for which the version has no query.
    SimilarItemsQueries(PerShard<Vec<Option<EncodedQuery>>>),
    RerankFeatures(PerShard<Vec<RerankFeatures>>),
    AppliedIndexes(PerShard<u64>),
    /// The pinned positions, in reply to `CreateTrainingSnapshot`, `PinTrainingSnapshot` and `ListPinnedShards`. The
    /// first returns only those of the shards that this node leads.
    SnapshotPositions(Vec<LogPosition>),
    Digest(StateDigest),
    RestoreStatus(RestoreStatus),
    ReplicaLog(ReplicaLog),
    /// Reply to `Recover`, with the log index from which the replica is the only voter.
    Recovered(u64),
    StoredRecommendations(Vec<RecommendationWithEvents>),
    ExperimentCounts(ExperimentCounts),
    /// Reply to `FoldIn`.
    FoldIn(PerShard<FoldInResponse>),
    /// Reply to `ListPurchases`.
    Purchases(PurchasesResponse),
    MergeState(MergeState),
    /// Reply to [`ShardRequest::Snapshot`].
    MergeActivity(MergeActivity),
    /// Reply to `ListItems`.
    ItemPage(ShardPage<ItemState>),
    /// Reply to `ListUsers`.
    UserPage(ShardPage<User>),
    /// Reply to `FindItems`.
    FoundItems(PrefixPage),
    /// Reply to `SampleEvents`.
    EventSamples(ShardPage<UserEventSample>),
    /// Reply to `ScanAudience`.
    AudiencePage(AudienceScanPage),
    /// Reply to `CheckAudience`.
    EligibleUsers(Vec<UserId>),
    IsReadyToServe(bool),
    /// Reply to `GetReceipt`.
    Receipt(Option<ReceiptRecord>),
    /// Reply to `ExportUser`.
    StoredUserPage(Box<StoredUserPage>),
    /// Reply to `ReadProducts`, with some or all of the changed buckets in ascending order.
    ProductBuckets(PerShard<Vec<ProductBucket>>),
    /// Reply to `ReadTrainingVariants`, with the position of the next page.
    TrainingVariants(Vec<ItemState>, TrainingItemPosition),
    AddedTrainingVariants,
    /// Reply to `GetTime`, in milliseconds since 1970.
    Time(i64),
    /// Reply to `SummarizeExposure`.
    ExposureSummary(ExposureSummary),
    /// Reply to `ReadHistoryItems`, with one entry for each selector.
    HistoryItems(Vec<HistoryItems>),
    /// Reply to `MeasureReasons`.
    MeasuredReasons(PerShard<MeasuredReasons>),
    /// Reply to `AppendBatch`, with one result for each of its requests.
    Appended(Vec<Result<(LogPosition, UserOutcome), Error>>),
    /// Reply to `SearchTitles`.
    TitleMatches(TitlePage),
    /// Reply to `ListShardRevisions`, with a number for each shard that changes whenever its log or its counts do.
    ShardRevisions(Vec<(ShardId, u64)>),
    /// Reply to `GetStoredBytes`.
    StoredBytes(u64),
    /// Reply to `CopyTrainingItems`.
    CopiedTrainingItems,
    /// Reply to `ReadTrainingItems`, with stored keys and values. It is empty after the last page.
    TrainingItems(Vec<(Vec<u8>, Vec<u8>)>),
    /// Reply to `SampleTraffic`.
    TrafficSample(Box<TrafficSample>),
    /// Reply to `ReadResults`.
    Results(ShardResults),
    /// Reply to `FindHidingEvent`.
    HidingEvent(Option<HidingEvent>),
    /// Reply to `SearchOrders`.
    OrderMatches(BTreeMap<OrderKey, Vec<OrderHint>>),
    /// Reply to `ReadOrders`, for as many of the first reads as fit.
    HeldOrders(Vec<HeldOrder>),
    /// Reply to `SampleTrainingOrders`, with the item fingerprints of each order of each customer.
    TrainingOrders(Vec<Vec<Vec<u64>>>),
    /// Reply to `SearchOrders` by a shard that also has hints under these placement keys. Since format 36.
    OrderMatchesWithImports {
        matches: BTreeMap<OrderKey, Vec<OrderHint>>,
        placement_keys: Vec<[u8; 16]>,
    },
    /// Reply to `PreviewOrders`.
    OrderOutcomes(Vec<OrderOutcome>),
    /// Reply to `ReadReplaced`.
    Replaced(Vec<ReplacedEvent>),
    /// Reply to `ListRecentItems`, newest first. It is empty if the user has opted out.
    RecentItems(Vec<RecentItem>),
    /// Reply to [`ReadKind::FieldValues`].
    FieldValues(PerShard<Vec<Vec<String>>>),
    /// Reply to [`ReadKind::TextEmbedding`].
    TextEmbeddings(PerShard<TextEmbedding>),
}

/// A ranking by popularity. By default all likes count, and recent ones count more.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PopularitySearch {
    /// Ranks by the likes within a window of time, and leaves out the items without a positive score.
    pub window: Option<WindowScore>,
    /// Only items of this category.
    pub category: Option<String>,
    /// Prefers what this store sells.
    #[serde(with = "FieldSince35::<3>")]
    pub store_code: Option<String>,
}

/// The pseudo virtual worker whose chunk has one entry, with an empty id: the sum of the counts of all items.
pub const CATALOG_COUNTS_WORKER: u16 = u16::MAX;

/// Like counts from one user shard for the items of one virtual worker.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PopularityCountsChunk {
    /// The virtual worker of the items, or [`CATALOG_COUNTS_WORKER`].
    pub virtual_worker: u16,
    /// The digest of the counts that the caller has once it has merged this chunk, or 0 if there are none.
    pub digest: u64,
    /// The digest of the counts to which `segments` must be added. If it is `None`, they replace the caller's counts.
    pub extends: Option<u64>,
    /// Counts or changes of counts, to be added up; see `docent_feedback::popularity_counts::ItemCounts`.
    pub segments: Vec<Vec<u8>>,
}

/// A digest of a shard's state. `docent_shard::lifecycle::digest` defines what it covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateDigest {
    /// The number of content records.
    pub records: u64,
    /// The hash of the content, which does not depend on the log that carried it.
    pub content: [u8; 32],
    /// The hash of every stored byte.
    pub state: [u8; 32],
}

/// A shard's restore status.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestoreStatus {
    /// Nothing was ever written.
    Empty,
    /// A restore of this backup is in progress, and expects the chunk with this number next.
    Restoring(RestoreId, u64),
    /// A restore of this backup is complete.
    Restored(RestoreId),
    /// The shard has data that did not come from a restore.
    Live,
}

/// Follows the last record of a shard's state in a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupTrailer {
    /// The log index at which the state was read.
    pub log_index: u64,
    /// The highest sequence number that any record can have.
    pub max_sequence: u64,
    /// The digest of all records sent.
    pub digest: StateDigest,
}

/// Every item that a user may have blocked according to one replica's state and log, including uncommitted entries.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ReplicaBlocks {
    /// The replica that responded.
    pub replica: ReplicaId,
    /// The shard's voters according to this replica's log, ascending: one set, or the old and the new one during a
    /// change.
    pub voter_sets: Vec<Vec<ReplicaId>>,
    pub items: Vec<ItemId>,
    /// The users into whom this one may have been merged.
    pub merged_into: Vec<UserId>,
    /// The splits for which the shard may have retired. Their children may have newer blocks.
    pub pending_splits: Vec<docent_types::split::SplitId>,
}

/// The user data needed to serve a query.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct UserState {
    /// Whether anything is stored about the user.
    pub is_known: bool,
    /// If `recommend` is off, `query` and `hidden` are withheld.
    pub consent: Consent,
    /// The query for the requested model version, if it can derive one from the history.
    pub query: Option<EncodedQuery>,
    /// Items that the user's events hide now, grouped by ranges of item slots. Shard ids would not do, because an item
    /// shard may be split while they are cached. Empty if `recommend` is off.
    pub hidden: Vec<(SlotRange, Fingerprints)>,
    /// An evenly spaced sample of the items that the user likes (true) or dislikes. Empty where `recommend` is off.
    pub history_sample: Vec<(ItemId, bool)>,
    /// The user's blocked items, sorted by id. They apply regardless of consent.
    pub blocks: Vec<ItemId>,
    /// Those of the requested attributes that the user has. Filters use them regardless of consent.
    pub attributes: BTreeMap<String, String>,
    /// The log position at which this state was read.
    pub position: LogPosition,
    /// The user to query instead. If set, all other fields are those of an unknown user.
    pub merged_into: Option<UserId>,
    /// True if the user has a history but the query could not be built in time. Consent, hidden items and blocks still
    /// apply.
    pub has_fold_in_failed: bool,
    /// The user's standing in the requested experiment.
    pub enrollment: EnrollmentStatus,
    /// Keys of the context that had no effect.
    pub ignored_context_keys: Vec<String>,
    /// The items to demote for fatigue, each with the number of visits in which the user ignored it.
    pub fatigued: BTreeMap<ItemId, u32>,
    /// See [`ClickSearch::user_exposure`].
    #[serde(with = "FieldSince34::<14>")]
    pub exposure: Option<EncodedQuery>,
    /// The items that the user has bought and that are not hidden, with the other variants of their products.
    #[serde(with = "FieldSince34::<15>")]
    pub earlier_purchases: Option<Fingerprints>,
    /// The purchases by which variants are chosen. Empty without a product attribute, or if `recommend` is off.
    #[serde(with = "FieldSince35::<16>")]
    pub weighted_purchases: Vec<WeightedPurchase>,
    /// What to store with the user's enrollment. It is empty unless they are eligible.
    #[serde(with = "FieldSince35::<17>")]
    pub earlier_outcome: EarlierOutcome,
}

/// One shard's result for a [`SearchRequest`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ShardHits {
    /// The best items, ordered by `docent_types::query::compare_by_rank`.
    pub hits: Vec<ScoredItem>,
    /// One entry for each hit if the search was for [products](SearchRequest::products), and otherwise none.
    pub variant_ranks: Vec<VariantRank>,
    /// The number of items that the shard could have returned before filtering: those that are visible and, if a model
    /// was searched, in that model.
    pub items: u64,
    /// Always 0. No gateway reads it, but it is part of a released layout.
    pub applied_index: u64,
    /// True if the replica is more than a second behind its leader.
    pub is_stale: bool,
    /// The attributes that the scan filter names and that no item of the shard has.
    pub missing_attributes: Vec<String>,
    /// For each other attribute that the scan filter names, the kinds of values that it has on this shard, as the bits
    /// of `docent_rules::value_kinds::ValueKinds`.
    pub value_kinds: Vec<(String, u16)>,
    /// Set in reply to a [`ClickSearch`] if the click model could learn from the list.
    #[serde(with = "FieldSince34::<8>")]
    pub clicks: Option<ClickResults>,
    /// True if the hits are ranked by counts that lack a user shard, as they do for a while after a restart.
    #[serde(with = "FieldSince34::<9>")]
    pub has_incomplete_counts: bool,
    /// True if the search's formula had no result for some candidate.
    #[serde(with = "FieldSince34::<10>")]
    pub has_missing_factors: bool,
}

/// What a gateway asks of a user shard's leader while it takes or ends a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotStep {
    /// Delays new merges and erasures, for a few seconds at most.
    PauseMerges,
    /// Keeps the current state for later exports.
    Pin {
        lifetime_ms: u64,
    },
    /// Only reports the shard's merge activity, as every step does.
    ReadActivity,
    ResumeMerges,
    /// Ends the pause and drops the pinned state.
    Release,
}

/// Identifies one shard's state in a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardSnapshot {
    pub id: u64,
    /// The shard's [`MergeActivity::version`] in the snapshot.
    pub merge_version: u64,
}

/// An export of one shard, as a stream of [`ExportPage`]s; leader only.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ExportShardRequest {
    pub shard: ShardId,
    pub kind: ExportKind,
    /// The snapshot to read; `None` for the current state. A follower that holds the snapshot can serve the export too.
    pub snapshot: Option<ShardSnapshot>,
}

/// The data to export.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExportKind {
    /// Events of a user shard.
    Events {
        /// If set, only the events of this import.
        import: Option<u32>,
    },
    /// Items of an item shard.
    Items,
    /// The item vectors of an item shard, or the computed user vectors of a user shard, under this model version.
    Vectors { version: u64 },
    /// Ids of the users of a user shard.
    UserIds,
    /// The users of a user shard, without their events.
    Users,
    /// The whole state as raw records, for a backup.
    State,
    /// The erasure marks (tombstones) of erased users. Imported marks are sent only by the shard of the first slot.
    Erasures,
    /// The erasures and opt-outs of a user shard, for the erasure list.
    ErasureList,
    /// The recommendations that a user shard has stored since this time, in milliseconds since the Unix epoch.
    StoredRecommendations { since_ms: i64 },
    /// The attributes of an item shard's items in each store. Since format 34.
    StoreRows,
    /// A user shard's part of the directory of orders. Since format 36.
    OrderHints,
    /// The tombstones of an item shard. Since format 36.
    DeletedItems,
    /// The blocks of a user shard or the take-downs of an item shard, for the erasure list. Since format 36.
    Exclusions,
    /// All events of a user shard, in encoded blocks. Since format 36.
    EventBlocks,
}

/// A page of an export, at most 1 MiB of payload.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ExportPage {
    /// Events, grouped by user.
    Events(Vec<Event>),
    /// Items, by id.
    Items(Vec<ItemState>),
    /// Vectors, by id.
    Vectors(Vec<(String, Vec<f32>)>),
    /// Ids of users, sorted.
    UserIds(Vec<UserId>),
    /// Users, by id.
    Users(Vec<User>),
    /// Records for a backup.
    State(BackupRecords),
    /// The last page of a shard's state in a backup.
    BackupTrailer(BackupTrailer),
    Erasures(Vec<ErasureMark>),
    ErasureList(Vec<ErasureListEntry>),
    /// The last page of a shard's part of the erasure list. `max_sequence` is as in [`BackupTrailer`].
    ErasureListEnd {
        slots: SlotRange,
        max_sequence: u64,
    },
    /// Stored recommendations of one user, newest first. There may be none.
    StoredRecommendations(UserId, Vec<RecommendationWithEvents>),
    StoreRows(Vec<StoreRow>),
    OrderHints(OrderHintPage),
    DeletedItems(Vec<DeletedItem>),
    /// Blocks of events, grouped by user. See [`docent_types::event_block`].
    EventBlocks(Vec<(UserId, docent_types::append::BlockBytes)>),
}

/// A basket or an anonymous session, to be folded into a query for a model version.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FoldInRequest {
    pub version: u64,
    pub signals: Vec<docent_types::query::EventSignal>,
    pub context: RequestContext,
    /// The items whose scores are to be explained.
    pub candidates: Vec<ItemId>,
    pub reasons: ReasonOptions,
    /// If true, the query is for the items that are bought together with the basket's.
    pub is_bought_together: bool,
    /// The request's vector, which fits the version's imported vectors.
    #[serde(with = "FieldSince34::<9>")]
    pub user_vector: Option<UserVector>,
    /// The time for which to build the query, in milliseconds since 1970; `None` for now.
    pub at_ms: Option<i64>,
}

/// Which reasons to give for each recommended item.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReasonOptions {
    pub max_per_item: u32,
    pub evidence: SimilarityEvidence,
}

/// The response to a [`FoldInRequest`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct FoldInResponse {
    /// `None` if the version can infer nothing from these items.
    pub query: Option<EncodedQuery>,
    /// Keys of the context that had no effect.
    pub ignored_context_keys: Vec<String>,
    /// The reasons for each item, in the same form as [`ShardResponse::Contributions`].
    pub reasons: Vec<Vec<(ItemId, f32)>>,
}

/// Returns the error for a response whose type does not match the request.
pub fn unexpected_shard_response(shard: ShardId) -> Error {
    Error::new(ErrorKind::Internal, format!("shard {shard} sent an unexpected response"))
}
