//! Finds a shard's items by the words of their titles. See `node/serving/README.md#why-titles-have-their-own-index`.
//!
//! The first look-up builds an immutable index of all titles. Later writes only note the titles that differ from it,
//! and the next look-up builds a second, small index of those. After too many changes, or a long time without a
//! look-up, both are dropped.

mod segment;

use docent_rules::words;
use docent_shard::ApplyEffects;
use docent_types::listing::TitleRank;
use docent_types::{ItemId, Result};
use parking_lot::Mutex;
use segment::TitleSegment;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The number of changed titles above which the index is dropped. Indexing so many takes a few milliseconds.
const MAX_CHANGED_TITLES: usize = 2_048;
/// The time without a look-up after which the index is dropped.
const MAX_IDLE_MS: i64 = 3_600_000;

/// The title index of one replica.
#[derive(Debug, Default)]
pub struct TitleIndex {
    /// `None` while there is no index, and none is being built. Writes wait for this lock, so it is only held briefly.
    state: Mutex<Option<IndexState>>,
    recent: Arc<tokio::sync::Mutex<ChangedTitlesIndex>>,
}

#[derive(Clone, Debug, Default)]
struct IndexState {
    /// `None` until the build has ended.
    base: Option<Arc<TitleSegment>>,
    /// The titles that replace those in `base`. That of a deleted item is empty.
    changes: Arc<BTreeMap<ItemId, Arc<str>>>,
    idle_since_ms: Option<i64>,
}

/// The changes that the last look-up saw, and their index.
#[derive(Debug, Default)]
struct ChangedTitlesIndex {
    changes: Arc<BTreeMap<ItemId, Arc<str>>>,
    segment: TitleSegment,
}

/// The right to search a [`TitleIndex`]. Each has only one, so that it is never built twice at the same time.
#[derive(Debug)]
pub struct TitleSearchPermit(tokio::sync::OwnedMutexGuard<ChangedTitlesIndex>);

impl TitleIndex {
    /// Waits until the earlier look-ups have ended.
    pub async fn acquire_permit(&self) -> TitleSearchPermit {
        TitleSearchPermit(self.recent.clone().lock_owned().await)
    }

    /// Returns the best `n` matches of `text` that do not rank before `from`, in order.
    ///
    /// If there is no index, this blocks while it builds one from `read_titles`. That function must read the state of
    /// the replica as of its own call, or a write could be missed.
    pub fn search(
        &self,
        permit: TitleSearchPermit,
        text: &str,
        from: Option<&TitleRank>,
        n: usize,
        read_titles: impl FnOnce() -> Result<Vec<(ItemId, Arc<str>)>>,
    ) -> Result<Vec<TitleRank>> {
        let IndexState { base, changes, .. } = self.begin_search();
        let base = match base {
            Some(base) => base,
            None => self.build(read_titles()?),
        };
        let TitleSearchPermit(mut recent) = permit;
        if !Arc::ptr_eq(&recent.changes, &changes) {
            recent.segment = TitleSegment::build((*changes).clone().into_iter().collect());
            recent.changes = changes;
        }

        let query = words::query_words(text);
        let mut ranks = base.search(&query, from, n, recent.changes.keys())?;
        ranks.extend(recent.segment.search(&query, from, n, [])?);
        ranks.sort_unstable();
        ranks.truncate(n);
        Ok(ranks)
    }

    /// Returns the current state. Changes are recorded from now on, if they were not before.
    fn begin_search(&self) -> IndexState {
        let mut guard = self.state.lock();
        let state = guard.get_or_insert_default();
        state.idle_since_ms = None;
        state.clone()
    }

    fn build(&self, titles: Vec<(ItemId, Arc<str>)>) -> Arc<TitleSegment> {
        let base = Arc::new(TitleSegment::build(titles));
        // If the state was dropped meanwhile, changes were missed, and the index serves only the current look-up.
        if let Some(state) = &mut *self.state.lock() {
            state.base = Some(base.clone());
        }
        base
    }

    /// Notes the titles that commands have changed. Their writes must be in the store already.
    pub(crate) fn apply_effects(&self, effects: &[ApplyEffects]) {
        let mut guard = self.state.lock();
        let Some(state) = &mut *guard else { return };
        for effect in effects {
            for upserted in &effect.items_upserted {
                state.set_title(&upserted.item.item_id, upserted.item.title.as_deref().unwrap_or_default());
            }
            for id in &effect.items_deleted {
                state.set_title(id, "");
            }
        }
        if state.changes.len() > MAX_CHANGED_TITLES {
            *guard = None;
        }
    }

    /// Drops the index if nobody has used it for a long time, as on a replica that is no longer the leader.
    pub fn clear_if_idle(&self, now_ms: i64) {
        let mut guard = self.state.lock();
        let Some(state) = &mut *guard else { return };
        let idle_since_ms = *state.idle_since_ms.get_or_insert(now_ms);
        if now_ms.saturating_sub(idle_since_ms).saturating_abs() > MAX_IDLE_MS {
            *guard = None;
        }
    }

    /// Drops the index.
    pub(crate) fn clear(&self) {
        *self.state.lock() = None;
    }
}

impl IndexState {
    fn set_title(&mut self, id: &ItemId, title: &str) {
        let is_unchanged = match self.changes.get(id) {
            Some(current) => **current == *title,
            None => self.base.as_ref().is_some_and(|base| base.has_title(id, title)),
        };
        if !is_unchanged {
            // This copies a map that a look-up has seen, by which the next one notices the change.
            Arc::make_mut(&mut self.changes).insert(id.clone(), title.into());
        }
    }
}

#[cfg(test)]
mod tests;
