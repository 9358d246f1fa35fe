//! An in-process cluster of workers, a transport that encodes every message, and a small synthetic dataset.
mod live_version;
mod plans;
mod scratch_space;

pub(crate) use plans::*;

use bytes::Bytes;
pub(crate) use docent_algorithms::presets::ALGORITHMS;
use docent_feedback::context_features;
use docent_runtime::BlockingExecutor;
use docent_train::{
    BlobStream, CheckpointStore, DislikedItem, ItemInfo, ItemInput, ItemInterner, JobPlan, JobResult, NodeMemory,
    PartRef, PartSink, PartSource, Positive, PublishedPart, ReadBlobRequest, TrainError, TrainRequest, TrainResponse,
    TrainingProgress, TrainingWorker, UserHistory, UserInput, WorkerAssignment, WorkerTransport,
    algorithm::TrainableAlgorithms,
    driver::TrainingDriver,
    input::TrainingInputs,
    memory::MemoryBudget,
    message::{AlgorithmMessage, BlobId, ReadSource, SessionKey},
    plan::DatasetCounts,
    worker::{WorkerDependencies, WorkerOptions},
};
use docent_types::training::{AlgorithmRegistry, RawSettings, SettingValue};
use docent_types::{
    CollectionId, ItemId,
    clicked_lists::{ClickedList, ListedItem, ListedLike, TrainingExposure},
    context::{ContextFeature, EncodedContext, EventDetails, UserSideFeatures},
    item::Item,
    schema::{Schema, attribute::AttributeType, feature::FeatureSpec},
};
use futures::{StreamExt, TryStreamExt, future::BoxFuture, stream};
use live_version::ServedVersions;
use scratch_space::FakeScratchSpace;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};
use tokio_util::sync::CancellationToken;

/// Returns the slot of a user or an item in these tests.
pub(crate) fn slot(id: &str) -> u16 {
    u16::from_le_bytes(*blake3::hash(id.as_bytes()).as_bytes().first_chunk().unwrap()) % 4096
}

/// Users like the items of their own cluster; an item's category is its cluster.
#[derive(Clone)]
pub(crate) struct TestDataset {
    pub(crate) users: Vec<TestUser>,
    items: Vec<ItemInfo>,
}

/// A user and the user's positives, each an item id, a confidence and a timestamp.
#[derive(Clone, PartialEq)]
pub(crate) struct TestUser {
    slot: u16,
    id: Arc<str>,
    pub(crate) positives: Vec<(Arc<str>, f32, i64)>,
    /// The recommendations from which the user chose positives, newest first.
    pub(crate) lists: Vec<ClickedList>,
}

impl TestUser {
    /// Returns the user's only attribute, the cluster.
    pub(crate) fn attributes(&self) -> Vec<ContextFeature> {
        vec![context_features::context_feature(
            "cluster",
            &(self.id["user-".len()..].parse::<u32>().unwrap() % CLUSTERS).to_string(),
        )]
    }
}

/// Returns the device on which an item is always liked.
pub(crate) fn device(item: &str) -> &'static str {
    ["phone", "desk", "car"][usize::from(slot(item) % 3)]
}

/// Returns an item's metadata, with a location and an embedding that are derived from its slot.
fn metadata(info: &ItemInfo) -> Item {
    Item {
        categories: info.categories.iter().map(ToString::to_string).collect(),
        attributes: [
            ("at".to_owned(), format!("50,{}", f32::from(info.slot) / 4e3)),
            ("look".to_owned(), format!("{},{},9", info.slot % 7, info.slot % 5)),
        ]
        .into(),
        ..Item::stub(ItemId::new(&info.id).unwrap())
    }
}

pub(crate) const CLUSTERS: u32 = 6;

impl TestDataset {
    pub(crate) fn metadata(&self) -> impl Iterator<Item = Item> {
        self.items.iter().map(metadata)
    }

    /// Returns a copy in which each user's likes follow a cycle through the items, at distinct times.
    pub(crate) fn cyclic(&self) -> Arc<Self> {
        let mut data = self.clone();
        for user in &mut data.users {
            let first = usize::from(user.slot) % 3 % user.positives.len();
            user.positives.rotate_left(first);
            for (index, (_, _, timestamp_ms)) in (0..).zip(&mut user.positives) {
                *timestamp_ms = index * 25 * 3_600_000;
            }
        }
        Arc::new(data)
    }

    /// Returns a copy in which a third of the users chose each like from a list of five items with the same timestamp.
    pub(crate) fn with_shown_lists(&self) -> Arc<Self> {
        let mut data = self.clone();
        for user in data.users.iter_mut().filter(|user| user.slot < 4096 / 3) {
            for (liked, _, time_ms) in user.positives.iter().rev() {
                // The others are of the same cluster. If features gave the like away, the position bias could be anything.
                let from_liked = self.items.iter().map(|item| &item.id).cycle().skip_while(|id| *id != liked);
                let mut ids = Vec::from_iter(from_liked.step_by(CLUSTERS as usize).skip(1).take(4));
                ids.insert(usize::from((user.slot ^ slot(liked)) % 5), liked);
                let items = ids.into_iter().zip(1..).map(|(id, position)| ListedItem {
                    item_id: id.clone(),
                    position,
                    is_clicked: id == liked,
                });
                let context = context_features::encode_context([("device", device(liked))].into_iter());
                user.lists.push(ClickedList { time_ms: *time_ms, context, items: items.collect() });
            }
        }
        Arc::new(data)
    }

    /// Returns a dataset with planted structure: each user likes only items of the user's own cluster.
    pub(crate) fn planted(users: u32, items: u32) -> Arc<Self> {
        Self::clustered(users, items, CLUSTERS, 0)
    }

    /// Returns a dataset in which users like random items, so there is nothing to learn.
    pub(crate) fn random(users: u32, items: u32, seed: u32) -> Arc<Self> {
        Self::clustered(users, items, 1, 1 + seed)
    }

    /// Returns a dataset in which each user walks along a ring of groups of items, from a random start, and likes a
    /// random item of each group on the way.
    pub(crate) fn walks(users: u32, groups: u32, group_size: u32) -> Arc<Self> {
        let mut data = Arc::unwrap_or_clone(Self::planted(users, groups * group_size));
        for (number, user) in (0..).zip(&mut data.users) {
            let start = u32::from(user.slot);
            let like = |step: u32| {
                let member = u32::from(slot(&format!("{number} {step}"))) % group_size;
                (format!("item-{}", member * groups + (start + step) % groups).into(), 1.0, i64::from(step) * 60_000)
            };
            user.positives = (0..5 + number % 7).map(like).collect();
        }
        Arc::new(data)
    }

    fn clustered(users: u32, items: u32, clusters: u32, seed: u32) -> Arc<Self> {
        let item_id = |item: u32| -> Arc<str> { format!("item-{item}").into() };
        let history = |user: u32| {
            let mut chosen = BTreeSet::new();
            for n in 0..4 + user % 9 {
                let random = blake3::hash(&[(user + seed * 100_003).to_le_bytes(), n.to_le_bytes()].concat());
                let random = u32::from_le_bytes(*random.as_bytes().first_chunk().unwrap());
                chosen.insert(random % (items / clusters) * clusters + user % clusters);
            }
            let time = |item: u32| i64::from((item * 7919 + user * 104_729) % 100);
            let positive = |item: u32| (item_id(item), 1.0 + (item % 3) as f32, time(item));
            let id: Arc<str> = format!("user-{user}").into();
            TestUser { slot: slot(&id), id, positives: chosen.into_iter().map(positive).collect(), lists: Vec::new() }
        };
        let info = |item: u32| ItemInfo {
            slot: slot(&item_id(item)),
            id: item_id(item),
            categories: vec![format!("cluster-{}", item % CLUSTERS).into()],
            is_visible: item != 3,
        };
        Arc::new(Self { users: (0..users).map(history).collect(), items: (0..items).map(info).collect() })
    }

    /// Returns a copy without the items that have fewer than `min_positives`, and without users who have no other
    /// items.
    pub(crate) fn with_min_positives(&self, min_positives: u32) -> Arc<Self> {
        let mut positives: BTreeMap<Arc<str>, u32> = BTreeMap::new();
        for (id, ..) in self.users.iter().flat_map(|user| &user.positives) {
            *positives.entry(id.clone()).or_default() += 1;
        }
        let for_user = |user: &TestUser| {
            let mut user = user.clone();
            user.positives.retain(|(id, ..)| positives[id] >= min_positives);
            (!user.positives.is_empty()).then_some(user)
        };
        Arc::new(Self { users: self.users.iter().filter_map(for_user).collect(), items: self.items.clone() })
    }

    /// Returns a copy in which the items from number `first` on are alternately deleted and taken down.
    pub(crate) fn with_hidden_items(&self, first: usize) -> Arc<Self> {
        let mut items = self.items[..first].to_vec();
        let taken_down = self.items[first..].iter().step_by(2);
        items.extend(taken_down.map(|info| ItemInfo { is_visible: false, ..info.clone() }));
        Arc::new(Self { users: self.users.clone(), items })
    }

    /// Returns a copy with `count` further items in each cluster, which nobody likes.
    pub(crate) fn with_unliked_items(&self, count: u32) -> Arc<Self> {
        let mut data = self.clone();
        for number in 0..count * CLUSTERS {
            let id: Arc<str> = format!("unliked-{number}").into();
            let categories = vec![format!("cluster-{}", number % CLUSTERS).into()];
            data.items.push(ItemInfo { slot: slot(&id), id, categories, is_visible: true });
        }
        Arc::new(data)
    }

    /// Returns an earlier state of the dataset: the first `users` users and `items` items, without each user's newest
    /// positive.
    pub(crate) fn before(&self, users: usize, items: usize) -> Arc<Self> {
        let known = &self.items[..items.min(self.items.len())];
        let for_user = |user: &TestUser| {
            let mut user = user.clone();
            user.positives.retain(|(id, ..)| known.iter().any(|item| item.id == *id));
            user.positives.sort_by_key(|(_, _, time)| *time);
            user.positives.pop();
            user
        };
        Arc::new(Self { users: self.users.iter().take(users).map(for_user).collect(), items: known.to_vec() })
    }
}

/// Successive states of a cluster's stores, with a count of full reads of a virtual worker's users.
#[derive(Default)]
pub(crate) struct DatasetHistory {
    states: Mutex<Vec<Arc<TestDataset>>>,
    pub(crate) full_scans: AtomicUsize,
    /// The schema revision.
    pub(crate) schema: AtomicU64,
    /// The number of window features to leave out of the schema, which otherwise has as many as are allowed.
    pub(crate) omitted_window_features: AtomicU64,
}

impl DatasetHistory {
    pub(crate) fn push(&self, data: &Arc<TestDataset>) {
        self.states.lock().unwrap().push(data.clone());
    }
}

/// The dataset as one node reads it. If `is_reversed`, users and positives come in the opposite order.
struct DatasetView {
    states: Arc<DatasetHistory>,
    /// All states of the dataset so far. The last one is read.
    states_so_far: Vec<Arc<TestDataset>>,
    is_reversed: bool,
}

impl DatasetView {
    fn history(&self, mut user: TestUser, items: &mut ItemInterner) -> Result<UserHistory, TrainError> {
        if self.is_reversed {
            user.positives.reverse();
        }
        // The user's record in each state so far. The state in which a positive first appears is its log index.
        let user_by_state: Vec<Option<&TestUser>> =
            self.states_so_far.iter().map(|state| state.users.iter().find(|other| other.id == user.id)).collect();
        let mut positives = Vec::new();
        for (id, confidence, last_ts_ms) in &user.positives {
            let likes_item = |user: &TestUser| user.positives.iter().any(|(other, ..)| other == id);
            let first_state = user_by_state.iter().position(|user| user.is_some_and(likes_item)).unwrap();
            positives.push(Positive {
                item: items.intern(id, || slot(id))?,
                confidence: *confidence,
                last_ts_ms: *last_ts_ms,
                first_log_index: 1 + first_state as u64,
                details: EventDetails { context_number: positives.len() as u32 + 1, ..EventDetails::default() },
            });
        }

        let contexts = user.positives.iter().map(|(id, ..)| {
            let context = context_features::encode_context([("device", device(id))].into_iter());
            EncodedContext { position: Some(4), ..context }
        });
        let side_features = UserSideFeatures {
            is_unnamed: false,
            is_unproven: false,
            claimed_types: Vec::new(),
            attribute_features: user.attributes(),
            contexts: contexts.collect(),
            repeated_events: Vec::new(),
            bad_ratings: Vec::new(),
            is_new_rater: false,
        };
        Ok(UserHistory {
            slot: user.slot,
            id: user.id,
            positives,
            side_features: Some(Arc::new(side_features)),
            depth: Default::default(),
            is_customer: false,
        })
    }

    fn data(&self) -> &TestDataset {
        self.states_so_far.last().unwrap()
    }
}

impl UserInput for DatasetView {
    fn users(&self, virtual_worker: u16, items: &mut ItemInterner) -> Result<Vec<UserHistory>, TrainError> {
        self.states.full_scans.fetch_add(1, Ordering::Relaxed);
        let mut users: Vec<_> =
            self.data().users.iter().filter(|user| user.slot / 64 == virtual_worker).cloned().collect();
        if self.is_reversed {
            users.reverse();
        }
        users.into_iter().map(|user| self.history(user, items)).collect()
    }

    fn user(&self, _: u16, id: &str, items: &mut ItemInterner) -> Result<Option<UserHistory>, TrainError> {
        let user = self.data().users.iter().find(|user| *user.id == *id).cloned();
        user.map(|user| self.history(user, items)).transpose()
    }

    fn exposure(&self, _: u16, id: &str) -> Result<TrainingExposure, TrainError> {
        let user = self.data().users.iter().find(|user| *user.id == *id).unwrap();
        let clicks = user.lists.iter().flat_map(|list| &list.items).filter(|item| item.is_clicked);
        let likes = clicks.map(|item| ListedLike { item_id: item.item_id.clone(), is_recommended: true }).collect();
        Ok(TrainingExposure { lists: user.lists.clone(), likes })
    }

    fn dislikes(&self, _: u16, _: &str) -> Result<Vec<DislikedItem>, TrainError> {
        Ok(Vec::new())
    }

    fn collection(&self) -> CollectionId {
        CollectionId::DEFAULT
    }

    fn schema_revision(&self) -> u64 {
        self.states.schema.load(Ordering::Relaxed)
    }

    fn snapshot_position(&self, _: u16) -> Result<u64, TrainError> {
        Ok(self.states_so_far.len() as u64)
    }

    fn changed_users(&self, virtual_worker: u16, since: u64) -> Result<Option<Vec<Arc<str>>>, TrainError> {
        let before = &self.states_so_far[since as usize - 1].users;
        let now = &self.data().users;
        let differing_ids = |users: &[TestUser], others: &[TestUser]| -> BTreeSet<Arc<str>> {
            let others: BTreeMap<_, _> = others.iter().map(|user| (&user.id, user)).collect();
            let own = users.iter().filter(|user| user.slot / 64 == virtual_worker);
            own.filter(|user| others.get(&user.id) != Some(user)).map(|user| user.id.clone()).collect()
        };
        Ok(Some(differing_ids(before, now).union(&differing_ids(now, before)).cloned().collect()))
    }
}

impl ItemInput for DatasetView {
    fn items(&self, virtual_worker: u16) -> Result<Vec<ItemInfo>, TrainError> {
        Ok(self.data().items.iter().filter(|item| item.slot / 64 == virtual_worker).cloned().collect())
    }

    fn item(&self, virtual_workers: &[u16], id: &str) -> Result<Option<Item>, TrainError> {
        let info = self.data().items.iter().find(|item| *item.id == *id);
        Ok(info.filter(|item| virtual_workers.contains(&(item.slot / 64))).map(metadata))
    }

    fn visit_items(&self, virtual_worker: u16, visit: &mut dyn FnMut(&Item)) -> Result<(), TrainError> {
        self.items(virtual_worker)?.iter().for_each(|info| visit(&metadata(info)));
        Ok(())
    }

    fn schema(&self) -> Arc<Schema> {
        let mut schema = Schema::default();
        schema.attributes.items.insert("at".to_owned(), AttributeType::Place);
        schema.attributes.items.insert("look".to_owned(), AttributeType::Vector(3));
        let measures = ["count", "rate", "recency"].into_iter().cycle();
        let scopes = ["item", "item", "item", "user", "user", "user x category", "user x at", "user x category"];
        let omitted = self.states.omitted_window_features.load(Ordering::Relaxed) as usize;
        for (scope, measure) in scopes.into_iter().zip(measures).skip(omitted) {
            let feature = FeatureSpec { scope: scope.into(), measure: measure.into(), days: 3 };
            schema.features.insert(format!("{measure} of {scope}"), feature.try_into().unwrap());
        }
        Arc::new(schema)
    }
}

/// A node's input and model parts. All nodes of a fixture share the same dataset and the same parts.
struct FakeNodeStore {
    states: Arc<DatasetHistory>,
    is_reversed: bool,
    parts: Arc<Mutex<BTreeMap<[u8; 32], Vec<u8>>>>,
}

impl FakeNodeStore {
    fn view(&self) -> Arc<DatasetView> {
        let states_so_far = self.states.states.lock().unwrap().clone();
        Arc::new(DatasetView { states: self.states.clone(), states_so_far, is_reversed: self.is_reversed })
    }
}

impl TrainingInputs for FakeNodeStore {
    fn users(&self, _: u64, _: u64) -> Result<Arc<dyn UserInput>, TrainError> {
        Ok(self.view())
    }
    fn items(&self, _: u64, _: u64) -> Result<Arc<dyn ItemInput>, TrainError> {
        Ok(self.view())
    }
}

impl PartSource for FakeNodeStore {
    fn get<'a>(&'a self, part: &'a PartRef) -> BoxFuture<'a, Result<Vec<u8>, TrainError>> {
        let found = self.parts.lock().unwrap().get(&part.blake3).cloned();
        Box::pin(async move { found.ok_or_else(|| TrainError::Input("no node has the part".into())) })
    }
}

impl PartSink for FakeNodeStore {
    fn put(&self, parts: &mut dyn Iterator<Item = (PublishedPart, Vec<u8>)>) -> Result<(), TrainError> {
        self.parts.lock().unwrap().extend(parts.map(|(part, bytes)| (part.blake3, bytes)));
        Ok(())
    }
}

/// A node's checkpoints, in memory.
#[derive(Default)]
pub(crate) struct InMemoryCheckpointStore(Mutex<BTreeMap<[u8; 32], Vec<u8>>>);

impl InMemoryCheckpointStore {
    pub(crate) fn len(&self) -> usize {
        self.0.lock().unwrap().len()
    }

    pub(crate) fn clear(&self) {
        self.0.lock().unwrap().clear();
    }
}

impl CheckpointStore for InMemoryCheckpointStore {
    fn put(&self, bytes: &[u8]) -> Result<[u8; 32], TrainError> {
        let hash = *blake3::hash(bytes).as_bytes();
        self.0.lock().unwrap().insert(hash, bytes.to_vec());
        Ok(hash)
    }
    fn get(&self, hash: &[u8; 32]) -> Result<Vec<u8>, TrainError> {
        self.0
            .lock()
            .unwrap()
            .get(hash)
            .cloned()
            .ok_or_else(|| TrainError::Sink("the checkpoint does not exist".into()))
    }
    fn retain(&self, should_retain: &dyn Fn(&[u8; 32]) -> bool) -> Result<(), TrainError> {
        self.0.lock().unwrap().retain(|hash, _| should_retain(hash));
        Ok(())
    }
}

/// A node's memory budget, which is unlimited until a test sets it.
#[derive(Default)]
struct FakeNodeMemory(OnceLock<u64>);

impl NodeMemory for FakeNodeMemory {
    fn budget(&self) -> Option<MemoryBudget> {
        Some(MemoryBudget { bytes: *self.0.get()?, is_configured: true, served_item_share: 0.0 })
    }
}

/// Called with every request before it is delivered. Returning true drops the response.
pub(crate) type ResponseDropper = Box<dyn Fn(u64, &TrainRequest) -> bool + Send + Sync>;

/// Called for every stream that is opened. Returning true breaks the stream midway.
pub(crate) type StreamBreaker = Box<dyn Fn() -> bool + Send + Sync>;

/// Awaited before a message is delivered.
pub(crate) type RequestGate = Box<dyn Fn(u64, &TrainRequest) -> BoxFuture<'static, ()> + Send + Sync>;

/// Delivers requests to the workers in this process, encoded as on a network, and injects the configured faults.
pub(crate) struct FakeTransport {
    workers: OnceLock<BTreeMap<u64, Arc<TrainingWorker>>>,
    drops_response: ResponseDropper,
    gate: OnceLock<RequestGate>,
    breaks_stream: OnceLock<StreamBreaker>,
    /// If set, every request is delivered a second time after its first response.
    duplicates_requests: AtomicBool,
}

impl FakeTransport {
    pub(crate) fn worker(&self, node: u64) -> &TrainingWorker {
        &self.workers.get().unwrap()[&node]
    }
}

impl WorkerTransport for FakeTransport {
    fn call(&self, node: u64, request: TrainRequest, _: Duration) -> BoxFuture<'_, Result<TrainResponse, TrainError>> {
        Box::pin(async move {
            let lost = (self.drops_response)(node, &request);
            if let Some(gate) = self.gate.get() {
                gate(node, &request).await;
            }
            let bytes = postcard::to_vec(&request).unwrap();
            let deliver =
                async || self.workers.get().unwrap()[&node].handle(postcard::from_bytes(&bytes).unwrap()).await;
            let response = deliver().await?;
            if self.duplicates_requests.load(Ordering::Relaxed) {
                assert_eq!(deliver().await.as_ref(), Ok(&response), "{request:?}");
            }
            if lost {
                return Err(TrainError::Peer { node, reason: "the response was lost".into() });
            }
            Ok(postcard::from_bytes(&postcard::to_vec(&response).unwrap()).unwrap())
        })
    }

    fn read(&self, node: u64, request: ReadBlobRequest, _: Duration) -> BoxFuture<'_, Result<BlobStream, TrainError>> {
        Box::pin(async move {
            let bytes = postcard::to_vec(&request).unwrap();
            let worker = &self.workers.get().unwrap()[&node];
            let open = async || worker.read(postcard::from_bytes(&bytes).unwrap()).await;
            let BlobStream { size_bytes, pages } = open().await?;
            let pages: Vec<Bytes> = pages.try_collect().await?;
            let mut content = pages.concat();
            if self.duplicates_requests.load(Ordering::Relaxed) {
                let pages_again: Vec<Bytes> = open().await?.pages.try_collect().await?;
                assert_eq!(content, pages_again.concat(), "{request:?}");
            }

            let should_break = self.breaks_stream.get().is_some_and(|breaks_stream| breaks_stream());
            if should_break {
                content.truncate(content.len() * 2 / 3);
            }
            // Use a page size at which rows are split.
            let mut pages: Vec<_> = content.chunks(1_001).map(|page| Ok(Bytes::copy_from_slice(page))).collect();
            if should_break {
                pages.push(Err(TrainError::Peer { node, reason: "the stream broke".into() }));
            }
            Ok(BlobStream { size_bytes, pages: stream::iter(pages).boxed() })
        })
    }
}

/// A cluster of workers, numbered from 1. They differ in their thread count and in the order in which they read users,
/// neither of which may affect a model.
pub(crate) struct TrainingFixture {
    pub(crate) states: Arc<DatasetHistory>,
    pub(crate) network: Arc<FakeTransport>,
    pub(crate) parts: Arc<Mutex<BTreeMap<[u8; 32], Vec<u8>>>>,
    pub(crate) served: Arc<ServedVersions>,
    pub(crate) checkpoint_stores: BTreeMap<u64, Arc<InMemoryCheckpointStore>>,
    /// The scratch files of worker 2. The other workers keep everything in memory.
    pub(crate) scratch: Arc<FakeScratchSpace>,
    memories: BTreeMap<u64, Arc<FakeNodeMemory>>,
}

impl TrainingFixture {
    /// Returns workers that compute on threads of their own, as those of a node do.
    pub(crate) fn healthy(nodes: u64, data: &Arc<TestDataset>) -> Self {
        Self::build(nodes, data, Box::new(|_, _| false), BlockingExecutor::Os)
    }

    /// Returns workers whose responses may be lost.
    ///
    /// They compute on the test's thread, so that the test can pause tokio's clock. The delay before a retry then takes
    /// no time, and still ends only after all other work is done.
    pub(crate) fn new(nodes: u64, data: &Arc<TestDataset>, drops_response: ResponseDropper) -> Self {
        Self::build(nodes, data, drops_response, BlockingExecutor::Inline)
    }

    fn build(nodes: u64, data: &Arc<TestDataset>, drops_response: ResponseDropper, compute: BlockingExecutor) -> Self {
        let network = Arc::new(FakeTransport {
            workers: OnceLock::new(),
            drops_response,
            gate: OnceLock::new(),
            breaks_stream: OnceLock::new(),
            duplicates_requests: AtomicBool::new(false),
        });
        let parts: Arc<Mutex<BTreeMap<_, _>>> = Arc::default();
        let checkpoint_stores: BTreeMap<u64, Arc<InMemoryCheckpointStore>> =
            (1..=nodes).map(|node| (node, Arc::default())).collect();
        let memories: BTreeMap<u64, Arc<FakeNodeMemory>> = (1..=nodes).map(|node| (node, Arc::default())).collect();
        let states: Arc<DatasetHistory> = Arc::default();
        states.push(data);
        let served: Arc<ServedVersions> = Arc::default();
        let scratch: Arc<FakeScratchSpace> = Arc::default();
        let full_scratch = Arc::new(FakeScratchSpace { is_full: true, ..FakeScratchSpace::default() });
        let worker = |node: u64| {
            let store = Arc::new(FakeNodeStore {
                states: states.clone(),
                is_reversed: node.is_multiple_of(2),
                parts: parts.clone(),
            });
            let threads = if node.is_multiple_of(2) { 2 } else { 1 };
            let options = WorkerOptions {
                node,
                threads,
                compute,
                niceness: 0,
                sessions_max: 2,
                history_cache_bytes_max: 1 << 23,
            };
            let checkpoints = checkpoint_stores[&node].clone();
            let dependencies = WorkerDependencies {
                algorithms: trainable_algorithms(),
                inputs: store.clone(),
                sink: store.clone(),
                source: store,
                live_recommender: served.clone(),
                checkpoints,
                scratch: if node == 2 { scratch.clone() } else { full_scratch.clone() },
                memory: memories[&node].clone(),
                transport: network.clone(),
                clock: Arc::new(docent_runtime::SystemClock::default()),
            };
            (node, Arc::new(TrainingWorker::new(options, dependencies).unwrap()))
        };
        let _ = network.workers.set((1..=nodes).map(worker).collect());
        Self { states, network, parts, served, checkpoint_stores, scratch, memories }
    }

    /// Delivers every request twice, and asserts that both responses are equal.
    pub(crate) fn with_duplicate_requests(self) -> Self {
        self.network.duplicates_requests.store(true, Ordering::Relaxed);
        self
    }

    pub(crate) fn with_broken_streams(self, breaks_stream: StreamBreaker) -> Self {
        assert!(self.network.breaks_stream.set(breaks_stream).is_ok(), "stream failures can be configured only once");
        self
    }

    pub(crate) fn with_gate(self, gate: RequestGate) -> Self {
        assert!(self.network.gate.set(gate).is_ok(), "the gate can be set only once");
        self
    }

    pub(crate) fn limit_memory(&self, node: u64, bytes: u64) {
        self.memories[&node].0.set(bytes).unwrap();
    }

    pub(crate) fn worker(&self, node: u64) -> &TrainingWorker {
        self.network.worker(node)
    }

    pub(crate) async fn count_dataset(&self, plan: &JobPlan) -> Result<DatasetCounts, TrainError> {
        let driver = TrainingDriver::new(trainable_algorithms(), Arc::new(|| Duration::ZERO));
        driver.count_dataset(plan, self.network.clone(), |_| (), &CancellationToken::new()).await
    }

    /// Runs a job whose driver polls the workers as often as it can, and returns its progress reports.
    pub(crate) async fn run_with_polling(&self, plan: JobPlan) -> Vec<TrainingProgress> {
        let clock = docent_runtime::SystemClock::default();
        let driver =
            TrainingDriver::new(trainable_algorithms(), Arc::new(move || docent_runtime::Clock::monotonic(&clock)))
                .with_progress_polling(Duration::from_millis(1));
        let reports = Mutex::new(Vec::new());
        let record = |report| reports.lock().unwrap().push(report);
        driver.run(plan, self.network.clone(), record, CancellationToken::new()).await.unwrap();
        reports.into_inner().unwrap()
    }

    pub(crate) async fn run(&self, plan: JobPlan) -> Result<JobResult, TrainError> {
        self.run_until(plan, |_| (), CancellationToken::new()).await
    }

    pub(crate) async fn run_until(
        &self,
        plan: JobPlan,
        progress: impl Fn(TrainingProgress) + Send + Sync,
        cancel: CancellationToken,
    ) -> Result<JobResult, TrainError> {
        TrainingDriver::new(trainable_algorithms(), Arc::new(|| Duration::ZERO))
            .run(plan, self.network.clone(), progress, cancel)
            .await
    }
}

/// Runs a plan on a single, healthy node. Tests use the result as the reference for other assignments and for faults.
pub(crate) async fn train_on_one_node(
    data: &Arc<TestDataset>,
    plan: impl Fn(WorkerAssignment) -> JobPlan,
) -> JobResult {
    let cluster = TrainingFixture::build(1, data, Box::new(|_, _| false), BlockingExecutor::Inline);
    cluster.run(plan(WorkerAssignment::single_node(1))).await.unwrap()
}

/// A request to read a blob.
pub(crate) fn blob(key: SessionKey, blob: impl Into<BlobId>, offset: u64) -> ReadBlobRequest {
    ReadBlobRequest { source: ReadSource::Blob { key, blob: blob.into() }, offset }
}

/// Assigns the virtual workers to `nodes` nodes pseudo-randomly, depending on `seed`.
pub(crate) fn random_assignment(nodes: u64, seed: u64) -> WorkerAssignment {
    let node = |virtual_worker: u64, salt: u64| {
        let hash = blake3::hash(&[virtual_worker, seed, salt].map(u64::to_le_bytes).concat());
        1 + u64::from(hash.as_bytes()[0]) % nodes
    };
    WorkerAssignment {
        users: (0..64).map(|virtual_worker| node(virtual_worker, 0)).collect(),
        items: (0..64).map(|virtual_worker| node(virtual_worker, 1)).collect(),
    }
}

pub(crate) fn algorithm_registry() -> AlgorithmRegistry {
    ALGORITHMS.iter().map(|algorithm| *algorithm as _).collect()
}

pub(crate) fn trainable_algorithms() -> TrainableAlgorithms {
    let extended: &dyn docent_algorithms::Algorithm = &*crate::released_models::EXTENDED_HYBRID;
    ALGORITHMS.iter().chain([&extended]).map(|algorithm| *algorithm as _).collect()
}

/// Parses settings of the form `key=value key=value`. If a key is repeated, the later value wins.
pub(crate) fn parse_settings(text: &str) -> RawSettings {
    let pairs = text.split_whitespace().map(|pair| pair.split_once('=').unwrap());
    RawSettings(pairs.map(|(key, value)| (key.to_owned(), parse_setting_value(value))).collect())
}

fn parse_setting_value(text: &str) -> SettingValue {
    if let Ok(integer) = text.parse() {
        SettingValue::Integer(integer)
    } else if let Ok(number) = text.parse() {
        SettingValue::Number(number)
    } else if let Ok(flag) = text.parse() {
        SettingValue::Flag(flag)
    } else {
        SettingValue::Text(text.into())
    }
}

/// Overrides some of a plan's algorithm settings, without validating them.
pub(crate) fn with_settings(mut plan: JobPlan, settings: &str) -> JobPlan {
    plan.settings.algorithm.values.extend(parse_settings(settings).0);
    plan
}

/// Decodes the algorithm phase in a request, if it is an `M`.
pub(crate) fn phase<M: AlgorithmMessage>(request: &TrainRequest) -> Option<M> {
    let TrainRequest::Algorithm { phase, .. } = request else { return None };
    phase.decode().ok()
}
