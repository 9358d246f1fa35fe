//! Filters and boosts on one shard.
//!
//! The allowed items are split into tiers of equal boost, and each tier is searched by itself. A factor keeps the order
//! within its tier, so merging the tiers gives the true top k, and no family of models has to know of boosts.

use crate::facets::Facets;
use crate::popularity::Popularity;
use docent_index::{Bitmap, Numbering, Subset};
use docent_proto::internal::query::Query;
use docent_steering::field::{Field, Quantity};
use docent_steering::filter::{Clause, Filter, Selection, boosted};
use docent_types::Result;
use docent_types::query::{ScoredItem, rank};
use quick_cache::Weighter;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

/// Bytes of evaluated selections that a replica keeps: 80 filters over 250,000 items.
const CACHE_BYTES: u64 = 8 << 20;

/// A selection, evaluated.
#[derive(Debug)]
pub struct Selected {
    /// Disjoint sets of items, each with the product of its boosts.
    pub(crate) tiers: Vec<(Subset, f32)>,
    /// Attributes that the selection names and no item here has, sorted.
    pub absent: Vec<String>,
    /// Revisions of the facets, and of popularity if a clause reads it.
    as_of: (u64, Option<u64>),
}

impl Selected {
    /// The number of searches that it takes.
    pub fn searches(&self) -> usize {
        self.tiers.len()
    }

    /// The best `n` by boosted score, from the best `n` of each tier.
    pub(crate) fn merge(&self, lists: Vec<Vec<ScoredItem>>, n: usize) -> Vec<ScoredItem> {
        let mut all = Vec::new();
        for (list, (_, factor)) in lists.into_iter().zip(&self.tiers) {
            all.extend(list.into_iter().map(|item| ScoredItem { score: boosted(item.score, *factor), ..item }));
        }
        all.sort_by(rank);
        all.truncate(n);
        all
    }
}

#[derive(Clone, Debug)]
struct ByBytes;

impl Weighter<Query, Arc<Selected>> for ByBytes {
    fn weight(&self, key: &Query, selected: &Arc<Selected>) -> u64 {
        // A tier has its own bitmap and one for each of up to two segments.
        let tiers = selected.tiers.iter().map(|(subset, _)| 256 + 3 * size_of_val(subset.members().words()));
        (256 + 2 * key.bytes() + tiers.sum::<usize>()) as u64
    }
}

#[derive(Debug, Default)]
struct Shared(RwLock<Facets>);

impl Numbering for Shared {
    fn number(&self, id: &str) -> Option<u32> {
        read(&self.0).number(id)
    }
}

fn read<T>(lock: &RwLock<T>) -> RwLockReadGuard<'_, T> {
    lock.read().unwrap_or_else(PoisonError::into_inner)
}

/// Evaluates selections and keeps the results until an item changes. Lock popularity before the facets, never after.
#[derive(Debug)]
pub(crate) struct Selector {
    facets: Arc<Shared>,
    cache: Mutex<quick_cache::unsync::Cache<Query, Arc<Selected>, ByBytes>>,
}

impl Default for Selector {
    fn default() -> Selector {
        let cache = quick_cache::unsync::Cache::with_weighter(256, CACHE_BYTES, ByBytes);
        Selector { facets: Arc::default(), cache: Mutex::new(cache) }
    }
}

impl Selector {
    pub(crate) fn facets(&self) -> RwLockReadGuard<'_, Facets> {
        read(&self.facets.0)
    }

    pub(crate) fn facets_mut(&self) -> RwLockWriteGuard<'_, Facets> {
        self.facets.0.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// An earlier result that still holds.
    pub(crate) fn cached(&self, selection: &Query, popularity: &RwLock<Popularity>) -> Option<Arc<Selected>> {
        let selected = self.cache.lock().unwrap_or_else(PoisonError::into_inner).get(selection)?.clone();
        let of_popularity = selected.as_of.1.map(|_| read(popularity).revision());
        (selected.as_of == (self.facets().revision(), of_popularity)).then_some(selected)
    }

    /// Evaluates an encoded [`Selection`]. Locks are held for one clause at a time, so that the log is not held up.
    pub(crate) fn select(&self, encoded: &Query, popularity: &RwLock<Popularity>) -> Result<Arc<Selected>> {
        self.cached(encoded, popularity).map_or_else(|| Ok(self.evaluate(encoded, &encoded.read()?, popularity)), Ok)
    }

    /// One clause, cached by itself: a scenario's clauses recur in queries that differ in a price limit or a user.
    fn clause(&self, clause: &Clause, popularity: &RwLock<Popularity>, len: usize) -> Bitmap {
        let alone = Selection::default().narrowed(Filter::new(clause.operand.clone(), clause.test.clone()));
        let encoded = Query::new(&alone);
        let selected = self.cached(&encoded, popularity).unwrap_or_else(|| self.evaluate(&encoded, &alone, popularity));
        // Without boosts there is one tier. It is longer than `len` if items have arrived meanwhile.
        let mut members = Bitmap::all(len);
        members.and(selected.tiers[0].0.members());
        members
    }

    fn evaluate(&self, encoded: &Query, selection: &Selection, popularity: &RwLock<Popularity>) -> Arc<Selected> {
        let fields: BTreeSet<&Field> = selection.fields().collect();
        let of_popularity = fields.contains(&Field::Popularity).then(|| read(popularity).revision());
        let facets = self.facets();
        let (as_of, len) = ((facets.revision(), of_popularity), facets.len());
        let absent = fields.into_iter().filter_map(|field| match field {
            Field::Attribute(name) if !facets.has(field) => Some(name.clone()),
            _ => None,
        });
        let absent = absent.collect();
        drop(facets);
        let matching = |clause: &Clause| match clause.operand.field {
            _ if selection.fields().count() > 1 => self.clause(clause, popularity, len),
            Field::Popularity => self.by_popularity(clause, &read(popularity), len),
            _ => self.facets().matching(clause, len),
        };
        let tiers = tiers(selection, |filter| filter.evaluate(matching).unwrap_or_else(|| Bitmap::all(len)));
        let tiers = tiers.map(|(members, factor)| (Subset::new(self.facets.clone(), members), factor)).collect();
        let selected = Arc::new(Selected { tiers, absent, as_of });
        self.cache.lock().unwrap_or_else(PoisonError::into_inner).insert(encoded.clone(), selected.clone());
        selected
    }

    /// Most items score 0, so only those are looked up for which the clause says something else.
    fn by_popularity(&self, clause: &Clause, popularity: &Popularity, len: usize) -> Bitmap {
        let holds = |score: f32| clause.holds("", Quantity::Number(score.into()));
        let (facets, of_zero) = (self.facets(), holds(0.0));
        let others = popularity.scores().filter(|(_, score)| holds(*score) != of_zero);
        let others = Bitmap::from_positions(len, others.filter_map(|(id, _)| facets.number(id.as_str())));
        if of_zero { !others } else { others }
    }
}

/// Splits the allowed items by the product of the boosts that apply to them.
fn tiers(selection: &Selection, items: impl Fn(&Filter) -> Bitmap) -> impl Iterator<Item = (Bitmap, f32)> {
    let mut tiers = BTreeMap::from([(1f32.to_bits(), items(&selection.filter))]);
    for (filter, factor) in &selection.boosts {
        let matching = items(filter);
        for (bits, members) in std::mem::take(&mut tiers) {
            let inside = ((f32::from_bits(bits) * factor).to_bits(), members.clone() & matching.clone());
            let parts = [inside, (bits, members & !matching.clone())];
            for (bits, part) in parts.into_iter().filter(|(_, part)| part.count() > 0) {
                let joined = tiers.remove(&bits).into_iter().fold(part, |part, known| part | known);
                tiers.insert(bits, joined);
            }
        }
    }
    tiers.into_iter().map(|(bits, members)| (members, f32::from_bits(bits)))
}

#[cfg(test)]
mod tests;
