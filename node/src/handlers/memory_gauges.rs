//! Reports the limit and the usage of each part of the node's memory budget.

use crate::live_counts::uncounted_users;
use crate::memory_budget::MemoryParts;
use crate::replicas::local_replica::LocalReplicas;
use crate::training::item_cache::TrainingItemCache;
use docent_gateway::Gateway;
use docent_gateway::gateway::pool::CallerClass;
use docent_journal::Journal;
use docent_runtime::telemetry::GaugePage;
use docent_serving::active_users::ActiveUserEntry;
use docent_serving::cache::CachePool;
use docent_store::StateStore;
use docent_train::TrainingWorker;
use docent_types::item::ItemState;
use std::sync::Arc;

/// The budget, and the owners of its parts.
pub(crate) struct MemoryGauges {
    pub(crate) budget_bytes: Option<u64>,
    pub(crate) limits: MemoryParts,
    pub(crate) store: StateStore,
    pub(crate) journal: Journal,
    pub(crate) gateway: Gateway,
    pub(crate) replicas: Arc<LocalReplicas>,
    pub(crate) active_users: Arc<CachePool<ActiveUserEntry>>,
    pub(crate) item_records: Arc<CachePool<Option<Arc<ItemState>>>>,
    pub(crate) worker: Arc<TrainingWorker>,
    pub(crate) training_items: Arc<TrainingItemCache>,
}

impl MemoryGauges {
    pub(crate) fn add_to(&self, page: &mut GaugePage) {
        if let Some(bytes) = self.budget_bytes {
            page.set("docent_memory_budget_bytes", &[], bytes as f64);
        }
        for (part, bytes) in self.limits.by_name() {
            page.set("docent_memory_limit_bytes", &[("part", part)], bytes as f64);
        }
        for (part, bytes) in self.usage().by_name() {
            page.set("docent_memory_used_bytes", &[("part", part)], bytes as f64);
        }
        // This has no share, because the snapshots of each shard bound it.
        page.set("docent_memory_used_bytes", &[("part", "log_index")], self.journal.index_bytes() as f64);
    }

    fn usage(&self) -> MemoryParts {
        // A failed store is reported by the disk monitor.
        let (memtables, blocks) = self.store.usage().map_or((0, 0), |usage| (usage.memtable_bytes, usage.cache_bytes));
        let tables = self.replicas.item_tables();
        MemoryParts {
            memtables,
            blocks,
            log: self.journal.cache_bytes(),
            requests: self.gateway.pool(CallerClass::Backend).memory_budget.used_bytes() as u64,
            public_requests: self.gateway.pool(CallerClass::Public).memory_budget.used_bytes() as u64,
            known_items: self.gateway.known_items().used_bytes() as u64,
            deferred_writes: self.gateway.write_queue().used_bytes() as u64,
            held_lists: self.gateway.pools().iter().map(|pool| pool.held_lists.used_bytes() as u64).sum(),
            users: self.active_users.used_bytes(),
            changed_users: self.replicas.all().iter().map(|replica| replica.state.changes().used_bytes()).sum(),
            uncounted_users: uncounted_users::sizes(&self.replicas).into_iter().sum(),
            item_records: self.item_records.used_bytes(),
            searches: tables.iter().map(|table| table.search_cache_bytes()).sum(),
            filters: tables.iter().map(|table| table.filter_cache_bytes()).sum(),
            training_histories: self.worker.history_cache_bytes(),
            training_items: self.training_items.used_bytes(),
        }
    }
}
