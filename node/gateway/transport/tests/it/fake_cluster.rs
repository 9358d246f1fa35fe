//! A fake cluster: item and user shards in memory behind the `PeerClient` trait, with faults by node and by shard.

mod listing;
mod metadata;

pub(crate) use metadata::{fake_algorithms, fake_cluster_metadata};

use bytes::Bytes;
use docent_gateway::{Gateway, GatewaySettings};
use docent_placement::SlotHasher;
use docent_placement::hash::fingerprint;
use docent_proto::internal::ServiceId;
use docent_proto::internal::fingerprints::Fingerprints;
use docent_proto::internal::query::EncodedQuery;
use docent_proto::internal::shard::{
    ExportKind, ExportPage, ExportShardRequest, ItemReadRequest, ReadKind, ReplicaBlocks, RetrievalSource,
    SearchRequest, ShardExclusions, ShardHits, ShardRequest, ShardResponse, StateDigest, UserState,
};
use docent_rpc::PeerClient;
use docent_rpc::peer_client::{BulkResponse, ChunkStream};
use docent_runtime::{Deadline, RecentAlerts, SystemClock};
use docent_security::data_key::DataKey;
use docent_security::pseudonym::{IdKind, PseudonymKey};
use docent_types::command::{ItemCommand, ItemOutcome, UserCommand, UserOutcome};
use docent_types::event::{Event, EventOutcome};
use docent_types::item::{Item, ItemState};
use docent_types::metadata::ClusterMetadata;
use docent_types::query::{QuerySubject, RecommendRequest, ScoredItem, compare_by_rank};
use docent_types::user::{Consent, User};
use docent_types::*;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use tokio::sync::watch;

pub(crate) const PLACEMENT_KEY: [u8; 16] = [7; 16];
/// The gateway's own node; it hosts no replicas.
pub(crate) const GATEWAY_NODE_ID: NodeId = NodeId(9);
/// The live model version.
pub(crate) const VERSION: u64 = 3;
/// The maximum size of a proposal, which is half of what Raft accepts.
pub(crate) const MAX_PROPOSAL_BYTES: usize = 2 << 20;

/// One shard's result of a read, with one value for each requested item.
type ShardValues<T> = (ShardId, Result<Vec<Option<T>>>);

/// An item of the fake catalog.
#[derive(Clone, Debug)]
pub(crate) struct FakeItem {
    pub(crate) state: ItemState,
    /// The item's embedding in the live model, if it has one.
    pub(crate) embedding: Option<Vec<f32>>,
}

/// The data and faults of a fake cluster, which tests change directly. All replicas of a shard share the same data.
#[derive(Default)]
pub(crate) struct FakeClusterState {
    pub(crate) metadata: ClusterMetadata,
    /// Shards without an entry have no leader.
    pub(crate) leaders: BTreeMap<ShardId, NodeId>,
    /// Overrides a follower's leader hint, which otherwise names the real leader.
    pub(crate) false_hints: BTreeMap<(ShardId, NodeId), NodeId>,
    /// Nodes that refuse connections.
    pub(crate) down: BTreeSet<NodeId>,
    /// Nodes that accept requests and never respond.
    pub(crate) hanging: BTreeSet<NodeId>,
    /// Replicas that have not loaded the live model version.
    pub(crate) without_version: BTreeSet<(ShardId, NodeId)>,
    /// Shards for which every replica rejects reads as unavailable.
    pub(crate) unavailable_shards: BTreeSet<ShardId>,
    /// Shards whose search results are flagged as stale.
    pub(crate) stale: BTreeSet<ShardId>,
    pub(crate) items: BTreeMap<ItemId, FakeItem>,
    /// Deleted items, which the live model still contains.
    pub(crate) deleted: BTreeMap<ItemId, FakeItem>,
    /// The erasure time of each erased user.
    pub(crate) erased: BTreeMap<UserId, i64>,
    pub(crate) users: BTreeMap<UserId, UserState>,
    /// Stored events by user and event id.
    pub(crate) stored_events: BTreeSet<(UserId, EventId)>,
    /// The error with which each of these shards rejects all writes.
    pub(crate) write_errors: BTreeMap<ShardId, Error>,
    /// The next write to these shards is applied, but its response is lost.
    pub(crate) lose_next_response: BTreeSet<ShardId>,
    /// Outcomes of deduplicated writes to user shards, by idempotency key.
    pub(crate) user_write_outcomes: BTreeMap<u64, UserOutcome>,
    /// Outcomes of deduplicated writes to item shards, by idempotency key.
    pub(crate) item_write_outcomes: BTreeMap<u64, ItemOutcome>,
    /// Makes scans and popularity return hidden items, like a replica that has not applied a take-down or deletion.
    pub(crate) is_scan_behind: bool,
    /// Replicas that do not serve the shards that they are asked about.
    pub(crate) not_serving: BTreeSet<NodeId>,
    /// Replicas that lag behind every write.
    pub(crate) lagging: BTreeSet<NodeId>,
    /// Replicas whose state diverges from that of the others.
    pub(crate) diverged: BTreeSet<NodeId>,
    /// Every request so far, with the node that it was sent to.
    pub(crate) request_log: Vec<(NodeId, ShardRequest)>,
    /// The index of the latest write. All shards share one counter.
    pub(crate) index: u64,
}

/// Handles a gateway's requests to shards and coordinators in memory. Clones share their state.
#[derive(Clone)]
pub(crate) struct FakeCluster(pub(crate) Arc<Mutex<FakeClusterState>>);

pub(crate) fn item_id(id: &str) -> ItemId {
    ItemId::new(id).unwrap()
}

impl FakeItem {
    /// Creates an item that has no events and is not in the model.
    fn new(item: Item) -> FakeItem {
        FakeItem { state: ItemState::new(item, false), embedding: None }
    }

    /// Returns the dot product of the item's embedding with `query`, or `None` if the item has no embedding.
    pub(crate) fn score(&self, query: &[f32]) -> Option<f32> {
        let embedding = self.embedding.as_ref()?;
        Some(embedding[0] * query[0] + embedding[1] * query[1])
    }
}

pub(crate) fn user_id(id: &str) -> UserId {
    UserId::new(id).unwrap()
}

pub(crate) fn data_key() -> DataKey {
    DataKey::from_bytes([7; 32])
}

/// Returns the pseudonym under which the shards know a user.
fn stored_user_id(plain: &UserId) -> UserId {
    user_id(PseudonymKey::new(&data_key()).cipher().pseudonymize(IdKind::User, plain.as_str()).unwrap())
}

/// Decrypts an id in a request, because the fake's state has plain ids for the convenience of the tests.
fn reveal(kind: IdKind, stored: &str) -> String {
    let mut cipher = PseudonymKey::new(&data_key()).cipher();
    cipher.reveal(kind, stored).expect("a shard should receive only pseudonyms").to_owned()
}

fn plain_user_id(stored: &UserId) -> UserId {
    user_id(&reveal(IdKind::User, stored.as_str()))
}

fn plain_event(event: Event) -> Event {
    let is_packed = docent_types::packed_impressions::packed_record_id(event.event_id.as_str()).is_some();
    let event_id = if is_packed {
        event.event_id.clone()
    } else {
        EventId::new(reveal(IdKind::Event, event.event_id.as_str())).unwrap()
    };
    Event { event_id, user_id: plain_user_id(&event.user_id), ..event }
}

/// Returns the shard of a plain user id or of an item id.
pub(crate) fn shard_for_id(keyspace: Keyspace, id: &str) -> ShardId {
    let id = if keyspace == Keyspace::Users { stored_user_id(&user_id(id)).into() } else { id.to_owned() };
    let slot = SlotHasher::new(&PLACEMENT_KEY).slot(&id);
    fake_cluster_metadata().collections.default_collection().shard_for_slot(keyspace, slot).unwrap().id
}

/// Returns the items `i0`, `i1`, ... Item `i` has `i % 7` events and the embedding `[i % 5, i % 3]`, so scores tie.
pub(crate) fn fake_items(count: u32) -> BTreeMap<ItemId, FakeItem> {
    let mut items = BTreeMap::new();
    for i in 0..count {
        let id = item_id(&format!("i{i}"));
        let item = Item { title: Some(format!("Title {i}")), ..Item::stub(id.clone()) };
        let state = ItemState { events: u64::from(i % 7), ..ItemState::new(item, false) };
        let embedding = Some(vec![(i % 5) as f32, (i % 3) as f32]);
        items.insert(id, FakeItem { state, embedding });
    }
    items
}

/// Returns an entry for [`FakeClusterState::users`]. Without a vector, the model cannot score the user.
pub(crate) fn user(id: &str, vector: Option<Vec<f32>>) -> (UserId, UserState) {
    let position = LogPosition { shard: shard_for_id(Keyspace::Users, id), index: 11 };
    let state = UserState {
        is_known: true,
        consent: Consent::default(),
        query: vector.map(|vector| EncodedQuery::new(&vector)),
        hidden: Vec::new(),
        history_sample: Vec::new(),
        blocks: Vec::new(),
        attributes: BTreeMap::new(),
        position,
        merged_into: None,
        has_fold_in_failed: false,
        enrollment: Default::default(),
        ignored_context_keys: Vec::new(),
        fatigued: BTreeMap::new(),
        earlier_purchases: None,
        weighted_purchases: Vec::new(),
        earlier_outcome: Default::default(),
        exposure: None,
    };
    (user_id(id), state)
}

/// Groups the fingerprints of seen items by item shard, as a user's shard reports them.
pub(crate) fn seen<'a>(ids: impl IntoIterator<Item = &'a str>) -> Vec<(SlotRange, Fingerprints)> {
    let metadata = fake_cluster_metadata();
    let mut by_slots: BTreeMap<SlotRange, Vec<u64>> = BTreeMap::new();
    for id in ids {
        by_slots
            .entry(metadata.collections.default_collection().shards[&shard_for_id(Keyspace::Items, id)].slots)
            .or_default()
            .push(fingerprint(id));
    }
    by_slots.into_iter().map(|(slots, fingerprints)| (slots, Fingerprints::new(fingerprints))).collect()
}

pub(crate) fn request_for_user(user: &str, n: u32) -> RecommendRequest {
    request_for_subject(QuerySubject::User(user_id(user)), n)
}

pub(crate) fn similar_to(item: &str, n: u32) -> RecommendRequest {
    request_for_subject(QuerySubject::Similar(item_id(item)), n)
}

pub(crate) fn most_popular(n: u32) -> RecommendRequest {
    request_for_subject(QuerySubject::Popular(Default::default()), n)
}

fn request_for_subject(subject: QuerySubject, n: u32) -> RecommendRequest {
    RecommendRequest { deadline_ms: 1_000, ..RecommendRequest::new(subject).with_page_size(n) }
}

/// Returns the default settings, except that a loopback port needs no key.
pub(crate) fn open_port_settings() -> GatewaySettings {
    GatewaySettings { require_keys: false, ..GatewaySettings::default() }
}

/// Returns settings with short timeouts, which are still far above what a responding fake needs.
pub(crate) fn settings() -> GatewaySettings {
    GatewaySettings {
        hedge_after_ms: 20,
        force_hedge_after_ms: 60,
        write_deadline_ms: 400,
        staleness_ms_max: 150,
        suspect_ms: 5_000,
        ..open_port_settings()
    }
}

impl FakeCluster {
    /// Creates a cluster in which every node responds, with 60 items and the user `ann`.
    pub(crate) fn new() -> FakeCluster {
        let metadata = fake_cluster_metadata();
        let leaders = metadata
            .collections
            .default_collection()
            .shards
            .values()
            .map(|shard| (shard.id, shard.replicas[0].node))
            .collect();
        let users = BTreeMap::from([user("ann", Some(vec![1.0, 0.5]))]);
        let cluster_state = FakeClusterState {
            metadata,
            leaders,
            items: fake_items(60),
            users,
            index: 100,
            ..FakeClusterState::default()
        };
        FakeCluster(Arc::new(Mutex::new(cluster_state)))
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, FakeClusterState> {
        self.0.lock().unwrap()
    }

    pub(crate) fn gateway(&self) -> Gateway {
        self.gateway_with(settings())
    }

    pub(crate) fn gateway_with(&self, settings: GatewaySettings) -> Gateway {
        // The sender is dropped, so the gateway keeps the cluster metadata as it is now.
        let (_, metadata) = watch::channel(Arc::new(self.state().metadata.clone()));
        self.gateway_watching(settings, metadata)
    }

    pub(crate) fn gateway_watching(
        &self,
        settings: GatewaySettings,
        metadata: watch::Receiver<Arc<ClusterMetadata>>,
    ) -> Gateway {
        let client = Arc::new(self.clone());
        Gateway::new(
            (settings, fake_algorithms()),
            GATEWAY_NODE_ID,
            data_key(),
            client.clone(),
            metadata,
            client,
            Arc::new(SystemClock::default()),
            RecentAlerts::default(),
        )
    }

    /// Returns the nodes that host a shard's replicas. The first one is the initial leader.
    pub(crate) fn replica_nodes(&self, shard: ShardId) -> Vec<NodeId> {
        self.state().metadata.collections.default_collection().shards[&shard]
            .replicas
            .iter()
            .map(|replica| replica.node)
            .collect()
    }

    /// Returns the node that received each matching request, in the order of the requests.
    pub(crate) fn recipients(&self, is_match: impl Fn(&ShardRequest) -> bool) -> Vec<NodeId> {
        self.state().request_log.iter().filter(|(_, request)| is_match(request)).map(|(node, _)| *node).collect()
    }

    /// Returns the requests that `pick` selects, each with the node that received it.
    pub(crate) fn requests<T>(&self, pick: impl Fn(&ShardRequest) -> Option<T>) -> Vec<(NodeId, T)> {
        self.state()
            .request_log
            .iter()
            .filter_map(|(node, request)| pick(request).map(|picked| (*node, picked)))
            .collect()
    }
}

fn to_user(user_id: &UserId, state: &UserState) -> User {
    User {
        user_id: stored_user_id(user_id),
        attributes: BTreeMap::new(),
        consent: state.consent,
        blocks: state.blocks.clone(),
        events: 1,
        merged_into: state.merged_into.as_ref().map(stored_user_id),
        merged: Vec::new(),
        last_erased_ms: None,
        opt_out_periods: Default::default(),
    }
}

impl FakeClusterState {
    fn hosts_replica(&self, shard: ShardId, node: NodeId) -> bool {
        self.metadata.collections.default_collection().shards[&shard]
            .replicas
            .iter()
            .any(|replica| replica.node == node)
    }

    fn check_leader(&self, shard: ShardId, node: NodeId) -> Result<()> {
        if self.leaders.get(&shard) == Some(&node) {
            return Ok(());
        }
        let hint = self.false_hints.get(&(shard, node)).or_else(|| self.leaders.get(&shard)).copied();
        Err(Error::new(ErrorKind::NotLeader, format!("node {node} does not lead {shard}")).with_hint(hint))
    }

    fn check_serving(&self, shard: ShardId, node: NodeId) -> Result<()> {
        if !self.hosts_replica(shard, node) {
            return Err(Error::new(ErrorKind::WrongShard, "not here"));
        }
        if self.unavailable_shards.contains(&shard) {
            return Err(Error::new(ErrorKind::Unavailable, "too stale"));
        }
        Ok(())
    }

    pub(crate) fn items_in_shard(&self, shard: ShardId) -> impl Iterator<Item = &FakeItem> {
        self.items
            .values()
            .filter(move |fake_item| shard_for_id(Keyspace::Items, fake_item.state.item.item_id.as_str()) == shard)
    }

    /// Returns the items that a search of the shard considers.
    fn scanned_items(&self, shard: ShardId) -> Vec<&FakeItem> {
        if !self.is_scan_behind {
            return self.items_in_shard(shard).filter(|fake_item| !fake_item.state.is_taken_down).collect();
        }
        let deleted = self.deleted.iter().filter(|(id, _)| shard_for_id(Keyspace::Items, id.as_str()) == shard);
        self.items_in_shard(shard).chain(deleted.map(|(_, fake_item)| fake_item)).collect()
    }

    /// Returns a shard's `n` best items that are not excluded. Items without a score are skipped.
    fn top_hits(&self, exclusions: &ShardExclusions, n: u32, score: impl Fn(&FakeItem) -> Option<f32>) -> ShardHits {
        assert!(exclusions.exclude.is_sorted(), "the excluded ids should be sorted");
        let mut scored_count = 0;
        let mut hits = Vec::new();
        for fake_item in self.scanned_items(exclusions.shard) {
            let Some(score) = score(fake_item) else { continue };
            scored_count += 1;
            let item_id = fake_item.state.item.item_id.clone();
            let is_seen = exclusions.seen.as_slice().binary_search(&fingerprint(item_id.as_str())).is_ok();
            if !is_seen && !exclusions.exclude.contains(&item_id) {
                hits.push(ScoredItem { item_id, score });
            }
        }
        hits.sort_by(compare_by_rank);
        hits.truncate(n as usize);
        ShardHits {
            variant_ranks: Vec::new(),
            hits,
            items: scored_count,
            applied_index: self.index,
            is_stale: self.stale.contains(&exclusions.shard),
            has_incomplete_counts: false,
            missing_attributes: Vec::new(),
            value_kinds: Vec::new(),
            has_missing_factors: false,
            clicks: None,
        }
    }

    fn append_event(&mut self, event: Event) -> EventOutcome {
        if self.erased.get(&event.user_id).is_some_and(|erased_ms| event.timestamp_ms <= *erased_ms) {
            return EventOutcome::Erased;
        }
        if self.users.get(&event.user_id).is_some_and(|user| !user.consent.collect) {
            return EventOutcome::NotCollected;
        }
        self.store_event(event)
    }

    fn import_event(&mut self, event: Event) -> EventOutcome {
        if !self.users.contains_key(&event.user_id) {
            return EventOutcome::NotCollected;
        }
        self.store_event(event)
    }

    fn store_event(&mut self, event: Event) -> EventOutcome {
        let is_new = self.stored_events.insert((event.user_id, event.event_id));
        if is_new { EventOutcome::Accepted } else { EventOutcome::Duplicate }
    }

    fn write_users(&mut self, command: UserCommand) -> UserOutcome {
        match command {
            UserCommand::Idempotent { idempotency_key, .. }
                if self.user_write_outcomes.contains_key(&idempotency_key) =>
            {
                self.user_write_outcomes[&idempotency_key].clone()
            }
            UserCommand::Idempotent { idempotency_key, command, .. } => {
                let outcome = self.write_users(*command);
                self.user_write_outcomes.insert(idempotency_key, outcome.clone());
                outcome
            }
            UserCommand::AppendEvents { events, policy } => {
                self.write_users(legacy::append_command(&events.to_events().unwrap(), policy))
            }
            UserCommand::Append { events, .. } | UserCommand::ReplaceEvents { events, .. } => {
                UserOutcome::Events(events.into_iter().map(|event| self.append_event(plain_event(event))).collect())
            }
            UserCommand::ImportEvents { events, .. } => {
                UserOutcome::Events(events.into_iter().map(|event| self.import_event(plain_event(event))).collect())
            }
            UserCommand::DeleteUser { user_id, erased_ms, .. } => {
                let user_id = plain_user_id(&user_id);
                self.erased.insert(user_id.clone(), erased_ms);
                self.stored_events.retain(|(owner, _)| *owner != user_id);
                if self.users.remove(&user_id).is_some() { UserOutcome::Done } else { UserOutcome::NotFound }
            }
            UserCommand::SetConsent { user_id, consent, .. } => {
                let user_id = plain_user_id(&user_id);
                self.users.entry(user_id.clone()).or_insert_with(|| user(user_id.as_str(), None).1).consent = consent;
                UserOutcome::Done
            }
            _ => UserOutcome::Done,
        }
    }

    fn write_items(&mut self, command: ItemCommand) -> ItemOutcome {
        match command {
            ItemCommand::Idempotent { idempotency_key, .. }
                if self.item_write_outcomes.contains_key(&idempotency_key) =>
            {
                return self.item_write_outcomes[&idempotency_key].clone();
            }
            ItemCommand::Idempotent { idempotency_key, command, .. } => {
                let outcome = self.write_items(*command);
                self.item_write_outcomes.insert(idempotency_key, outcome.clone());
                return outcome;
            }
            ItemCommand::CreateStubs { item_ids, .. } => {
                for id in item_ids.into_iter().filter(|id| !self.deleted.contains_key(id)) {
                    self.items.entry(id.clone()).or_insert_with(|| FakeItem::new(Item::stub(id)));
                }
            }
            ItemCommand::CreateTombstones { item_ids, .. } => {
                for id in item_ids.into_iter().filter(|id| !self.items.contains_key(id)) {
                    self.deleted.entry(id.clone()).or_insert_with(|| FakeItem::new(Item::stub(id)));
                }
            }
            ItemCommand::Put { items, .. } => {
                for item in items {
                    self.deleted.remove(&item.item_id);
                    self.items.insert(item.item_id.clone(), FakeItem::new(item));
                }
            }
            ItemCommand::Import { items, restore_deleted, .. } => {
                let mut skipped = Vec::new();
                for (position, state) in (0..).zip(items) {
                    let id = state.item.item_id.clone();
                    if !restore_deleted && self.deleted.contains_key(&id) {
                        skipped.push(position);
                        continue;
                    }
                    self.deleted.remove(&id);
                    self.items.insert(id, FakeItem { state, embedding: None });
                }
                return if skipped.is_empty() { ItemOutcome::Done } else { ItemOutcome::Skipped(skipped) };
            }
            ItemCommand::SetTakenDown { item_id, is_taken_down, .. } => match self.items.get_mut(&item_id) {
                Some(fake_item) => fake_item.state.is_taken_down = is_taken_down,
                None => return ItemOutcome::NotFound,
            },
            ItemCommand::Delete { item_id, .. } => match self.items.remove(&item_id) {
                Some(fake_item) => {
                    self.deleted.insert(item_id, fake_item);
                }
                None => return ItemOutcome::NotFound,
            },
            _ => {}
        }
        ItemOutcome::Done
    }

    fn commit_write(&mut self, shard: ShardId, node: NodeId) -> Result<LogPosition> {
        self.check_leader(shard, node)?;
        if let Some(error) = self.write_errors.get(&shard) {
            return Err(error.clone());
        }
        self.index += 1;
        Ok(LogPosition { shard, index: self.index })
    }

    fn handle_request(&mut self, node: NodeId, request: ShardRequest) -> Result<ShardResponse> {
        Ok(match request {
            ShardRequest::WriteUsers { shard, command } => {
                let position = self.commit_write(shard, node)?;
                let outcome = self.write_users(command);
                if self.lose_next_response.remove(&shard) {
                    return Err(Error::new(ErrorKind::Unknown, "the connection broke"));
                }
                ShardResponse::WroteUsers { position, outcome }
            }
            ShardRequest::WriteItems { shard, command } => {
                let position = self.commit_write(shard, node)?;
                let outcome = self.write_items(command);
                if self.lose_next_response.remove(&shard) {
                    return Err(Error::new(ErrorKind::Unknown, "the connection broke"));
                }
                ShardResponse::WroteItems { position, outcome, holders: Vec::new() }
            }
            ShardRequest::GetUser { shard, user_id } | ShardRequest::GetUserProfile { shard, user_id } => {
                self.check_leader(shard, node)?;
                let user_id = plain_user_id(&user_id);
                ShardResponse::User(self.users.get(&user_id).map(|state| to_user(&user_id, state)))
            }
            ShardRequest::ListUsers(list) => {
                self.check_leader(list.shard, node)?;
                let users: Vec<User> = self.users.iter().map(|(id, state)| to_user(id, state)).collect();
                let users = users.iter().map(|user| (user.user_id.as_str(), user.clone()));
                ShardResponse::UserPage(self.shard_page(&list, users))
            }
            ShardRequest::ListItems(list) => {
                self.check_leader(list.shard, node)?;
                let items = self.items.iter().map(|(id, item)| (id.as_str(), item.state.clone()));
                ShardResponse::ItemPage(self.shard_page(&list, items))
            }
            ShardRequest::Digest { shard, index } => {
                self.check_serving(shard, node)?;
                assert_eq!(index, self.index, "replicas should be asked about the command's log index");
                let state = [u8::from(self.diverged.contains(&node)); 32];
                ShardResponse::Digest(StateDigest { records: 1, content: [0; 32], state })
            }
            ShardRequest::UserState { shard, user_id, .. } => {
                self.check_leader(shard, node)?;
                let user_id = plain_user_id(&user_id);
                let unknown = UserState { is_known: false, ..user(user_id.as_str(), None).1 };
                let state = self.users.get(&user_id).cloned().unwrap_or(unknown);
                ShardResponse::UserState(UserState {
                    merged_into: state.merged_into.as_ref().map(stored_user_id),
                    ..state
                })
            }
            ShardRequest::ReplicaBlocks { shard, user_id, .. } => {
                let replicas = &self.metadata.collections.default_collection().shards[&shard].replicas;
                let state = self.users.get(&plain_user_id(&user_id)).filter(|_| !self.lagging.contains(&node));
                ShardResponse::ReplicaBlocks(ReplicaBlocks {
                    pending_splits: Vec::new(),
                    replica: replicas.iter().find(|replica| replica.node == node).unwrap().id,
                    voter_sets: vec![replicas.iter().map(|replica| replica.id).collect()],
                    items: state.map(|state| state.blocks.clone()).unwrap_or_default(),
                    merged_into: state
                        .and_then(|state| state.merged_into.as_ref().map(stored_user_id))
                        .into_iter()
                        .collect(),
                })
            }
            ShardRequest::FindHidingEvent { .. } => ShardResponse::HidingEvent(None),
            ShardRequest::SearchOrders { .. } => ShardResponse::OrderMatches(Default::default()),
            ShardRequest::ListRecentItems(_) => ShardResponse::RecentItems(Vec::new()),
            ShardRequest::ListPurchases(_) => ShardResponse::Purchases(Default::default()),
            ShardRequest::Explain { candidates, .. } => ShardResponse::Contributions(
                candidates.iter().map(|_| vec![(item_id("i1"), 0.5), (item_id("i2"), 0.25)]).collect(),
            ),
            ShardRequest::Snapshot { .. } => ShardResponse::MergeActivity(Default::default()),
            other => return self.read_items(node, other),
        })
    }

    fn search_with_model(
        &self,
        node: NodeId,
        exclusions: &ShardExclusions,
        n: u32,
        query: &[f32],
    ) -> Result<ShardHits> {
        self.check_serving(exclusions.shard, node)?;
        if self.without_version.contains(&(exclusions.shard, node)) {
            return Err(Error::new(ErrorKind::Unavailable, "this replica lacks the version"));
        }
        Ok(self.top_hits(exclusions, n, |fake_item| fake_item.score(query)))
    }

    fn search_popular(&self, node: NodeId, exclusions: &ShardExclusions, n: u32) -> Result<ShardHits> {
        self.check_serving(exclusions.shard, node)?;
        Ok(self.top_hits(exclusions, n, |fake_item| Some(fake_item.state.events as f32)))
    }

    /// Applies `read` to each requested item. An unknown item gives `None`, and an unavailable shard an error.
    fn read_each_item<T>(
        &self,
        node: NodeId,
        shards: Vec<(ShardId, Vec<ItemId>)>,
        read: impl Fn(&FakeItem) -> Option<T>,
    ) -> Vec<ShardValues<T>> {
        let mut results = Vec::new();
        for (shard, ids) in shards {
            let values = ids.iter().map(|id| self.items.get(id).and_then(&read)).collect();
            results.push((shard, self.check_serving(shard, node).map(|()| values)));
        }
        results
    }

    fn applied_index(&self, node: NodeId) -> Result<u64> {
        if self.not_serving.contains(&node) {
            return Err(Error::new(ErrorKind::WrongShard, "not here"));
        }
        Ok(if self.lagging.contains(&node) { 0 } else { self.index })
    }

    fn read_items(&self, node: NodeId, request: ShardRequest) -> Result<ShardResponse> {
        Ok(match request {
            ShardRequest::Search(SearchRequest {
                source: RetrievalSource::Model { version, query },
                n,
                shards,
                ..
            }) => {
                assert_eq!(version, VERSION);
                let vector: Vec<f32> = query.decode()?;
                let results = shards
                    .iter()
                    .map(|exclusions| (exclusions.shard, self.search_with_model(node, exclusions, n, &vector)));
                ShardResponse::Hits(results.collect())
            }
            // The fake knows no exposure, so the click model corrects nothing.
            ShardRequest::Search(ref search @ SearchRequest { source: RetrievalSource::Clicks(ref clicks), .. }) => {
                let uncorrected = SearchRequest { source: clicks.base_source(), ..search.clone() };
                self.read_items(node, ShardRequest::Search(uncorrected))?
            }
            ShardRequest::MeasureReasons(request) => {
                ShardResponse::MeasuredReasons(vec![(request.shard, Ok(Default::default()))])
            }
            ShardRequest::GetStoredBytes { .. } => ShardResponse::StoredBytes(0),
            ShardRequest::Search(SearchRequest { source: RetrievalSource::Popular(_), n, shards, .. }) => {
                let results =
                    shards.iter().map(|exclusions| (exclusions.shard, self.search_popular(node, exclusions, n)));
                ShardResponse::Hits(results.collect())
            }
            ShardRequest::ReadItems(ItemReadRequest { kind: ReadKind::Metadata, shards, .. }) => {
                ShardResponse::Items(self.read_each_item(node, shards, |fake_item| Some(fake_item.state.clone())))
            }
            ShardRequest::ReadItems(ItemReadRequest { kind: ReadKind::Features { .. }, shards, .. }) => {
                ShardResponse::Features(shards.iter().map(|(shard, _)| (*shard, Ok(Vec::new()))).collect())
            }
            ShardRequest::ReadItems(ItemReadRequest { kind: ReadKind::SimilarItemsQuery { .. }, shards, .. }) => {
                let queries =
                    self.read_each_item(node, shards, |fake_item| fake_item.embedding.as_ref().map(EncodedQuery::new));
                ShardResponse::SimilarItemsQueries(queries)
            }
            ShardRequest::GetAppliedIndexes { shards } => ShardResponse::AppliedIndexes(
                shards.into_iter().map(|shard| (shard, self.applied_index(node))).collect(),
            ),
            other => {
                return Err(Error::new(ErrorKind::Unsupported, format!("the fake cluster does not support {other:?}")));
            }
        })
    }

    fn export(&self, node: NodeId, export: &ExportShardRequest) -> Result<Vec<ExportPage>> {
        self.check_leader(export.shard, node)?;
        Ok(match export.kind {
            ExportKind::UserIds => {
                let users = self.users.iter().filter(|(_, state)| state.position.shard == export.shard);
                vec![ExportPage::UserIds(users.map(|(id, _)| stored_user_id(id)).collect())]
            }
            ExportKind::Items => {
                vec![ExportPage::Items(
                    self.items_in_shard(export.shard).map(|fake_item| fake_item.state.clone()).collect(),
                )]
            }
            ExportKind::Vectors { .. } => {
                let to_entry = |fake_item: &FakeItem| {
                    (fake_item.state.item.item_id.to_string(), fake_item.embedding.clone().unwrap_or_default())
                };
                vec![ExportPage::Vectors(self.items_in_shard(export.shard).map(to_entry).collect())]
            }
            ExportKind::Users
            | ExportKind::Events { .. }
            | ExportKind::EventBlocks
            | ExportKind::State
            | ExportKind::Erasures
            | ExportKind::StoreRows
            | ExportKind::Exclusions
            | ExportKind::OrderHints
            | ExportKind::DeletedItems
            | ExportKind::StoredRecommendations { .. }
            | ExportKind::ErasureList => Vec::new(),
        })
    }
}

impl PeerClient for FakeCluster {
    fn call(
        &self,
        to: NodeId,
        service: ServiceId,
        body: Bytes,
        _deadline: Deadline,
    ) -> BoxFuture<'static, Result<Bytes>> {
        if service == ServiceId::Collector {
            let error = Error::new(ErrorKind::Unavailable, "the fake nodes have no collectors");
            return futures::future::ready(Err(error)).boxed();
        }
        if service == ServiceId::Statistics {
            return futures::future::ready(Ok(Bytes::new())).boxed();
        }
        assert_eq!(service, ServiceId::Shard);
        let request: ShardRequest = codec::decode("request", &body).unwrap();
        let mut cluster_state = self.state();
        cluster_state.request_log.push((to, request.clone()));
        if cluster_state.hanging.contains(&to) {
            return futures::future::pending().boxed();
        }
        let outcome = if cluster_state.down.contains(&to) {
            Err(Error::new(ErrorKind::Unavailable, format!("node {to}: connection refused")))
        } else {
            cluster_state.handle_request(to, request)
        };
        futures::future::ready(outcome.map(|response| codec::encode(&response))).boxed()
    }

    fn fetch(
        &self,
        to: NodeId,
        service: ServiceId,
        body: Bytes,
        _deadline: Deadline,
    ) -> BoxFuture<'static, Result<ChunkStream>> {
        assert_eq!(service, ServiceId::Export);
        let pages = self.state().export(to, &codec::decode("export", &body).unwrap());
        let chunks =
            pages.map(|pages| futures::stream::iter(pages.into_iter().map(|page| Ok(codec::encode(&page)))).boxed());
        futures::future::ready(chunks).boxed()
    }

    fn read_bulk(&self, _: NodeId, _: ServiceId, _: Bytes, _: Deadline) -> BoxFuture<'static, Result<BulkResponse>> {
        unreachable!("a gateway should make no bulk reads")
    }
}
