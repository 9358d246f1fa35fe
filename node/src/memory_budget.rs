//! Divides a node's memory budget among its caches and buffers.
//!
//! Each part gets a fixed share of the budget, up to a ceiling. The shares add up to less than half. The rest is for the
//! process itself, the items and models, text encoders, and a training job.

use crate::settings::NodeSettings;
use docent_gateway::gateway::pool::public_memory_bytes;
use docent_gateway::state::known_items::MAX_BYTES_PER_KNOWN_ITEM;
use docent_gateway::state::{held_lists, write_queue};

const MIB: u64 = 1 << 20;
/// Users and items each have one active memtable, and up to four that are being flushed.
const MAX_MEMTABLES: u64 = 10;

/// A number of bytes for each cache or buffer of a node: either its limit or its usage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryParts {
    pub memtables: u64,
    pub blocks: u64,
    pub log: u64,
    pub requests: u64,
    pub public_requests: u64,
    pub known_items: u64,
    pub deferred_writes: u64,
    pub held_lists: u64,
    pub users: u64,
    pub changed_users: u64,
    pub uncounted_users: u64,
    pub item_records: u64,
    pub searches: u64,
    pub filters: u64,
    pub training_histories: u64,
    pub training_items: u64,
}

impl MemoryParts {
    /// Returns the limits under the budget in `settings`. Without a budget, they are the ceilings.
    pub fn limits(settings: &NodeSettings) -> MemoryParts {
        let NodeSettings { store, journal, gateway, serving, train, .. } = settings;
        let budget_bytes = settings.memory_budget_bytes.unwrap_or(u64::MAX);
        let share = |per_mille: u64, ceiling_bytes: u64| (budget_bytes / 1_000 * per_mille).min(ceiling_bytes);
        let requests = share(75, gateway.memory_bytes_max as u64);
        MemoryParts {
            memtables: share(90, store.memtable_bytes.saturating_mul(MAX_MEMTABLES)),
            blocks: share(30, store.cache_bytes),
            log: share(10, journal.cache_bytes_max),
            requests,
            public_requests: public_memory_bytes(requests as usize) as u64,
            known_items: share(10, gateway.known_items_max.saturating_mul(MAX_BYTES_PER_KNOWN_ITEM) as u64),
            deferred_writes: share(30, write_queue::MAX_BYTES as u64),
            held_lists: share(20, 2 * held_lists::DEFAULT_MAX_BYTES as u64),
            users: share(70, serving.user_cache_bytes),
            changed_users: share(10, 64 * MIB),
            uncounted_users: share(20, 128 * MIB),
            item_records: share(20, serving.item_cache_bytes),
            searches: share(10, 32 * MIB),
            filters: share(10, 256 * MIB),
            training_histories: share(40, train.history_cache_bytes_max),
            training_items: share(10, 32 * MIB),
        }
    }

    /// Returns each part with its label in the metrics.
    pub fn by_name(&self) -> [(&'static str, u64); 16] {
        [
            ("memtables", self.memtables),
            ("blocks", self.blocks),
            ("log", self.log),
            ("requests", self.requests),
            ("public_requests", self.public_requests),
            ("known_items", self.known_items),
            ("deferred_writes", self.deferred_writes),
            ("held_lists", self.held_lists),
            ("users", self.users),
            ("changed_users", self.changed_users),
            ("uncounted_users", self.uncounted_users),
            ("item_records", self.item_records),
            ("searches", self.searches),
            ("filters", self.filters),
            ("training_histories", self.training_histories),
            ("training_items", self.training_items),
        ]
    }
}

/// Returns the most memory that all text encoders together may take. Unlike a cache, they take only what they need.
pub(crate) fn encoder_bytes(settings: &NodeSettings) -> u64 {
    settings.memory_budget_bytes.map_or(u64::MAX, |budget_bytes| budget_bytes / 4)
}

/// Lowers the settings of single parts to their shares of the budget, and returns the limits of all parts.
pub fn apply_budget(settings: &mut NodeSettings) -> MemoryParts {
    let limits = MemoryParts::limits(settings);
    warn_of_unreachable_ceilings(settings, &limits);
    settings.store.memtable_bytes = limits.memtables / MAX_MEMTABLES;
    settings.store.cache_bytes = limits.blocks;
    settings.journal.cache_bytes_max = limits.log;
    settings.gateway.memory_bytes_max = limits.requests as usize;
    settings.gateway.known_items_max = limits.known_items as usize / MAX_BYTES_PER_KNOWN_ITEM;
    settings.serving.user_cache_bytes = limits.users;
    settings.serving.item_cache_bytes = limits.item_records;
    settings.train.history_cache_bytes_max = limits.training_histories;
    limits
}

/// Logs each part for which the operator has chosen a size that the budget does not allow.
fn warn_of_unreachable_ceilings(settings: &NodeSettings, limits: &MemoryParts) {
    let ceilings = MemoryParts::limits(&NodeSettings { memory_budget_bytes: None, ..settings.clone() }).by_name();
    let default_ceilings = MemoryParts::limits(&NodeSettings::default()).by_name();
    for (index, (part, limit_bytes)) in limits.by_name().into_iter().enumerate() {
        let (_, configured_bytes) = ceilings[index];
        if limit_bytes < configured_bytes && ceilings[index] != default_ceilings[index] {
            tracing::warn!(
                part,
                configured_bytes,
                limit_bytes,
                "a setting exceeds its share of the memory budget and was lowered; raise memory_budget_bytes"
            );
        }
    }
}

/// Returns the limit for each of several caches that share `total_bytes`, given their present sizes. Small caches keep
/// what they have, and the others divide the rest equally (max-min fairness), so idle collections cost a busy one little.
pub fn fair_limit(total_bytes: u64, used_bytes: impl IntoIterator<Item = u64>) -> u64 {
    let mut sizes: Vec<u64> = used_bytes.into_iter().collect();
    sizes.sort_unstable();
    let mut remaining_bytes = total_bytes;
    let mut limit_bytes = total_bytes;
    for (index, size) in sizes.iter().enumerate() {
        limit_bytes = remaining_bytes / (sizes.len() - index) as u64;
        if *size >= limit_bytes {
            break;
        }
        remaining_bytes -= size;
    }
    limit_bytes
}
