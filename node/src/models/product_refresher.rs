//! Keeps this node's product directories current. For a shard with a replica here, the directory shares that replica's
//! own table. For any other it holds a copy, which is refreshed by polling.
//!
//! While a shard is unreachable, the last known products of its items stay in use, so that blocks still hold.

use crate::models::staging::required_versions;
use crate::replicas::backup::ensure_not_restoring;
use crate::replicas::local_collection::LocalCollection;
use crate::replicas::local_replica::LocalReplicas;
use docent_gateway::Gateway;
use docent_gateway::data::items::ItemAccess;
use docent_runtime::Deadline;
use docent_runtime::threads::block_in_place_if;
use docent_serving::products::{ProductDirectory, ShardProductAssignments};
use docent_serving::slot_set::SlotSet;
use docent_types::collection::{CollectionState, CollectionView};
use docent_types::{Keyspace, Result, ShardId};
use futures::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The time that one round may spend on a shard. A larger shard is copied over several rounds.
const FETCH_TIMEOUT: Duration = Duration::from_secs(1);
/// A directory is stale once some shard has not been read for this long, which outlasts an election.
const STALE_AFTER: Duration = Duration::from_secs(5);
/// How long a directory is kept after its attribute went out of use, for gateways with older cluster metadata.
const UNUSED_RETENTION: Duration = Duration::from_secs(10);

/// The task that refreshes one collection's directories. It sleeps while no product attribute is in use.
pub(crate) struct ProductRefresher {
    pub(crate) replicas: Arc<LocalReplicas>,
    pub(crate) collection: Arc<LocalCollection>,
    pub(crate) gateway: Gateway,
    /// The time since a local replica's last contact with its leader up to which it counts as current.
    pub(crate) max_lag_ms: u64,
}

/// The sources of one attribute's directory.
struct AttributeSources {
    last_used_at: Instant,
    shards: BTreeMap<ShardId, ShardSource>,
    /// The table of each shard in the last round in which all had one.
    complete_tables: Vec<Arc<ShardProductAssignments>>,
}

impl AttributeSources {
    fn was_read_since(&self, time: Instant) -> bool {
        let mut tables = self.shards.values().map(|source| source.latest.as_ref());
        self.last_used_at >= time && tables.all(|latest| latest.is_some_and(|(_, read_at)| *read_at >= time))
    }

    /// Records that the tables were in use and current until now, because the collection was idle.
    fn mark_current(&mut self) {
        self.last_used_at = Instant::now();
        for (_, read_at) in self.shards.values_mut().filter_map(|source| source.latest.as_mut()) {
            *read_at = self.last_used_at;
        }
    }
}

/// What is known about the products of one shard.
#[derive(Default)]
struct ShardSource {
    /// The table that was last found to be current, and when.
    latest: Option<(Arc<ShardProductAssignments>, Instant)>,
    /// The copy of a remote replica's table. It is incomplete unless it is also the `latest`.
    copy: Option<Arc<ShardProductAssignments>>,
}

impl ProductRefresher {
    /// Runs until it is cancelled.
    pub(crate) async fn run(self) -> Result<()> {
        let mut timer = self.collection.round_timer();
        let mut attributes: BTreeMap<String, AttributeSources> = BTreeMap::new();
        loop {
            let view = self.collection.view();
            let now = Instant::now();
            for attribute in attributes_in_use(&view) {
                let new_sources =
                    AttributeSources { last_used_at: now, shards: BTreeMap::new(), complete_tables: Vec::new() };
                attributes.entry(attribute.to_owned()).or_insert(new_sources).last_used_at = now;
            }
            self.drop_unused(&mut attributes);
            for (attribute, sources) in &mut attributes {
                Box::pin(self.refresh_directory(&view.collection, attribute, sources)).await;
            }

            drop(view);
            let is_complete = attributes.values().all(|sources| sources.was_read_since(now));
            let interval = if attributes.is_empty() { Duration::MAX } else { POLL_INTERVAL };
            if timer.wait(interval, is_complete).await {
                attributes.values_mut().for_each(AttributeSources::mark_current);
            }
        }
    }

    fn drop_unused(&self, attributes: &mut BTreeMap<String, AttributeSources>) {
        let previous_count = attributes.len();
        attributes.retain(|_, sources| sources.last_used_at.elapsed() < UNUSED_RETENTION);
        if attributes.len() == previous_count {
            return;
        }
        self.collection.product_directories.retain(|attribute| attributes.contains_key(attribute));
        if let Some(table) = self.replicas.item_table(self.collection.id) {
            table.retain_products(|attribute| attributes.contains_key(attribute));
        }
    }

    /// Reads all item shards, and publishes the directory unless one of them has never been read.
    async fn refresh_directory(
        &self,
        collection: &CollectionState,
        attribute: &str,
        attribute_sources: &mut AttributeSources,
    ) {
        let AttributeSources { shards: sources, complete_tables, .. } = attribute_sources;
        sources.retain(|shard, _| collection.shards.contains_key(shard));
        for shard in collection.shards_in_keyspace(Keyspace::Items) {
            sources.entry(shard.id).or_default();
        }
        join_all(sources.iter_mut().map(|(shard, source)| self.refresh_shard(*shard, attribute, source))).await;

        let latest: Option<Vec<_>> = sources.values().map(|source| source.latest.clone()).collect();
        if let Some(latest) = latest.filter(|latest| !latest.is_empty()) {
            let is_stale = latest.iter().any(|(_, read_at)| read_at.elapsed() > STALE_AFTER);
            *complete_tables = latest.into_iter().map(|(products, _)| products).collect();
            let shards = match self.whole_catalog_products(attribute, sources) {
                Some(products) => vec![products],
                None => complete_tables.clone(),
            };
            self.collection.product_directories.insert(attribute, ProductDirectory { shards, is_stale });
        } else if !complete_tables.is_empty() {
            // A shard has been split, and its table has stopped changing before those of its children could be read.
            self.collection
                .product_directories
                .insert(attribute, ProductDirectory { shards: complete_tables.clone(), is_stale: true });
        }
    }

    /// Returns the products of this node's item table if it has every shard, so that a look-up need not try each.
    fn whole_catalog_products(
        &self,
        attribute: &str,
        sources: &BTreeMap<ShardId, ShardSource>,
    ) -> Option<Arc<ShardProductAssignments>> {
        // While the replicas are held, the table cannot release their items.
        let mut replicas = Vec::with_capacity(sources.len());
        for (shard, source) in sources {
            let (_, items) = self.replicas.item_replica(*shard).ok()?;
            if source.copy.is_some() || !items.serving.is_loaded() {
                return None;
            }
            replicas.push(items);
        }
        Some(replicas.first()?.serving.table().products(attribute, SlotSet::ALL))
    }

    async fn refresh_shard(&self, shard: ShardId, attribute: &str, source: &mut ShardSource) {
        if let Some(products) = self.local_products(shard, attribute) {
            *source = ShardSource { latest: Some((products, Instant::now())), copy: None };
            return;
        }
        let copy = source.copy.get_or_insert_default().clone();
        match self.update_copy(shard, attribute, &copy).await {
            Ok(()) => source.latest = Some((copy, Instant::now())),
            Err(error) => tracing::debug!(%shard, %error, "could not read the products of an item shard; retrying"),
        }
    }

    /// Returns the table of this node's replica of a shard, if it has one that is up to date.
    fn local_products(&self, shard: ShardId, attribute: &str) -> Option<Arc<ShardProductAssignments>> {
        let (replica, items) = self.replicas.item_replica(shard).ok()?;
        let is_in_contact = replica.group.staleness_ms().is_some_and(|lag_ms| lag_ms <= self.max_lag_ms);
        let is_current = is_in_contact && replica.split.owns_slots() && ensure_not_restoring(&replica).is_ok();
        if !is_current {
            return None;
        }
        // Otherwise the first search would have to wait for the products of the whole table.
        items.serving.table().products(attribute, SlotSet::ALL);
        items.serving.products(attribute).ok()
    }

    /// Fetches changed buckets until each has been compared with the original at least once.
    async fn update_copy(&self, shard: ShardId, attribute: &str, copy: &ShardProductAssignments) -> Result<()> {
        let deadline = Deadline::after(FETCH_TIMEOUT);
        // Buckets that change again meanwhile wait for the next round, or constant writes could prolong this one.
        let mut first_bucket = 0;
        loop {
            let digests = copy.digests();
            let buckets = ItemAccess::new(&self.gateway)
                .fetch_product_buckets(shard, attribute, digests, first_bucket, deadline)
                .await?;
            let Some(last) = buckets.last() else { return Ok(()) };
            first_bucket = last.index + 1;
            block_in_place_if(true, || {
                for bucket in buckets {
                    copy.replace_bucket(bucket);
                }
            });
        }
    }
}

/// Returns the schema's product attribute, and those of the model versions that this node must be able to serve.
fn attributes_in_use(view: &CollectionView) -> BTreeSet<&str> {
    let versions = required_versions(view).into_iter();
    let trained = versions.filter_map(|version| view.collection.trained_product_attribute(version));
    trained.chain(view.collection.schema.product_attribute.as_deref()).collect()
}
