//! Filters and boosts on one shard.
//!
//! The allowed items are split into tiers of equal boost, and each tier is searched by itself. A factor keeps the order
//! within its tier, so merging the tiers gives the true top k, and no family of models has to know of boosts.

use crate::facets::Facets;
use crate::popularity::Popularity;
use docent_index::{Bitmap, Numbering, Subset};
use docent_proto::internal::query::Query;
use docent_runtime::Deadline;
use docent_steering::field::{Field, Quantity};
use docent_steering::filter::{Clause, Filter, Selection, boosted};
use docent_types::query::{ScoredItem, rank};
use docent_types::{Error, Kind, Result};
use quick_cache::Weighter;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

/// Bytes of evaluated selections that a replica keeps: 80 filters over 250,000 items.
const CACHE_BYTES: u64 = 8 << 20;

/// A selection of at most this many bytes has about a dozen clauses.
const SHORT_SELECTION_BYTES: usize = 256;
/// A longer selection is still quick if it is within these limits: it is long because it lists candidates or values.
const QUICK_SELECTION_BYTES: usize = 64 << 10;
const QUICK_CLAUSES_MAX: usize = 12;
const QUICK_BOOSTS_MAX: usize = 3;

/// Returns true if an encoded [`Selection`] has few enough clauses and boosts to be evaluated among ordinary searches.
pub fn is_quick_to_evaluate(encoded: &Query) -> bool {
    if encoded.bytes() <= SHORT_SELECTION_BYTES {
        return true;
    }
    let is_simple = |selection: Selection| {
        selection.fields().count() <= QUICK_CLAUSES_MAX && selection.boosts.len() <= QUICK_BOOSTS_MAX
    };
    encoded.bytes() <= QUICK_SELECTION_BYTES && encoded.read().is_ok_and(is_simple)
}

/// Fails once nobody waits for the result of a search any more. It is called between steps that may each pass over all
/// items of a shard, so that an abandoned search costs one more such pass at most.
pub(crate) fn check_deadline(deadline: Deadline) -> Result<()> {
    if deadline.is_over() {
        let message = "the search passed its deadline; simplify the filter and boosts, or raise deadline_ms";
        return Err(Error::new(Kind::DeadlineExceeded, message));
    }
    Ok(())
}

/// A selection, evaluated.
#[derive(Debug)]
pub struct Selected {
    /// Disjoint sets of items, each with the product of its boosts.
    pub(crate) tiers: Vec<(Subset, f32)>,
    /// Attributes that the selection names and no item here has, sorted.
    pub absent: Vec<String>,
    /// For each other attribute that it names, the bits of its [`docent_steering::value_kinds::ValueKinds`].
    pub value_kinds: Vec<(String, u8)>,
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
    /// Clauses that were evaluated before the deadline stay cached, so a repeated query gets further.
    pub(crate) fn select(
        &self,
        encoded: &Query,
        popularity: &RwLock<Popularity>,
        deadline: Deadline,
    ) -> Result<Arc<Selected>> {
        match self.cached(encoded, popularity) {
            Some(selected) => Ok(selected),
            None => self.evaluate(encoded, &encoded.read()?, popularity, deadline),
        }
    }

    /// One clause, cached by itself: a scenario's clauses recur in queries that differ in a price limit or a user.
    fn clause(
        &self,
        clause: &Clause,
        popularity: &RwLock<Popularity>,
        len: usize,
        deadline: Deadline,
    ) -> Result<Bitmap> {
        let alone = Selection::default().narrowed(Filter::new(clause.operand.clone(), clause.test.clone()));
        let encoded = Query::new(&alone);
        let selected = match self.cached(&encoded, popularity) {
            Some(selected) => selected,
            None => self.evaluate(&encoded, &alone, popularity, deadline)?,
        };
        // Without boosts there is one tier. It is longer than `len` if items have arrived meanwhile.
        let mut members = Bitmap::all(len);
        members.and(selected.tiers[0].0.members());
        Ok(members)
    }

    fn evaluate(
        &self,
        encoded: &Query,
        selection: &Selection,
        popularity: &RwLock<Popularity>,
        deadline: Deadline,
    ) -> Result<Arc<Selected>> {
        let fields: BTreeSet<&Field> = selection.fields().collect();
        let of_popularity = fields.contains(&Field::Popularity).then(|| read(popularity).revision());
        let facets = self.facets();
        let (as_of, len) = ((facets.revision(), of_popularity), facets.len());
        let mut absent = Vec::new();
        let mut value_kinds = Vec::new();
        for field in fields {
            let Field::Attribute(name) = field else { continue };
            match facets.value_kinds(field) {
                Some(kinds) => value_kinds.push((name.clone(), kinds.0)),
                None => absent.push(name.clone()),
            }
        }
        drop(facets);
        let has_several_clauses = selection.fields().count() > 1;
        let matching = |clause: &Clause| {
            check_deadline(deadline)?;
            match clause.operand.field {
                _ if has_several_clauses => self.clause(clause, popularity, len, deadline),
                Field::Popularity => Ok(self.by_popularity(clause, &read(popularity), len)),
                _ => Ok(self.facets().matching(clause, len)),
            }
        };
        let allowed = |filter: &Filter| Ok(filter.try_evaluate(matching)?.unwrap_or_else(|| Bitmap::all(len)));
        let tiers = tiers(selection, allowed)?;
        let tiers = tiers.map(|(members, factor)| (Subset::new(self.facets.clone(), members), factor)).collect();
        let selected = Arc::new(Selected { tiers, absent, value_kinds, as_of });
        self.cache.lock().unwrap_or_else(PoisonError::into_inner).insert(encoded.clone(), selected.clone());
        Ok(selected)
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
fn tiers(
    selection: &Selection,
    items: impl Fn(&Filter) -> Result<Bitmap>,
) -> Result<impl Iterator<Item = (Bitmap, f32)>> {
    let mut tiers = BTreeMap::from([(1f32.to_bits(), items(&selection.filter)?)]);
    for (filter, factor) in &selection.boosts {
        let matching = items(filter)?;
        for (bits, members) in std::mem::take(&mut tiers) {
            let inside = ((f32::from_bits(bits) * factor).to_bits(), members.clone() & matching.clone());
            let parts = [inside, (bits, members & !matching.clone())];
            for (bits, part) in parts.into_iter().filter(|(_, part)| part.count() > 0) {
                let joined = tiers.remove(&bits).into_iter().fold(part, |part, known| part | known);
                tiers.insert(bits, joined);
            }
        }
    }
    Ok(tiers.into_iter().map(|(bits, members)| (members, f32::from_bits(bits))))
}

#[cfg(test)]
mod tests;
