//! Filters and boosts on one shard.
//!
//! The allowed items are split into tiers of equal boost, and each tier is searched by itself. A factor keeps the order
//! within its tier, so merging the tiers gives the true top k, and no family of models has to know of boosts.

use crate::facets::FacetIndex;
use crate::popularity::PopularityIndex;
use docent_index::{Bitmap, ItemNumbering, ItemSubset};
use docent_proto::internal::query::EncodedQuery;
use docent_runtime::Deadline;
use docent_steering::field::{ItemField, NumericValue};
use docent_steering::filter::{FilterClause, ItemFilter, ScanFilter, apply_boost};
use docent_types::query::{ScoredItem, compare_by_rank};
use docent_types::{Error, ErrorKind, Result};
use quick_cache::Weighter;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

/// Bytes of evaluated selections that a replica keeps: 80 filters over 250,000 items.
const CACHE_BYTES: u64 = 8 << 20;

/// A selection of at most this many bytes has about a dozen clauses.
const SHORT_FILTER_BYTES: usize = 256;
/// A longer selection is still quick if it is within these limits: it is long because it lists candidates or values.
const MAX_QUICK_FILTER_BYTES: usize = 64 << 10;
const MAX_QUICK_CLAUSES: usize = 12;
const MAX_QUICK_BOOSTS: usize = 3;

/// Returns true if an encoded [`ScanFilter`] has few enough clauses and boosts to be evaluated among ordinary searches.
pub fn is_quick_to_evaluate(encoded: &EncodedQuery) -> bool {
    if encoded.size_bytes() <= SHORT_FILTER_BYTES {
        return true;
    }
    let is_simple = |selection: ScanFilter| {
        selection.fields().count() <= MAX_QUICK_CLAUSES && selection.boosts.len() <= MAX_QUICK_BOOSTS
    };
    encoded.size_bytes() <= MAX_QUICK_FILTER_BYTES && encoded.decode().is_ok_and(is_simple)
}

/// Fails once nobody waits for the result of a search any more. It is called between steps that may each pass over all
/// items of a shard, so that an abandoned search costs one more such pass at most.
pub(crate) fn check_deadline(deadline: Deadline) -> Result<()> {
    if deadline.has_passed() {
        let message = "the search passed its deadline; simplify the filter and boosts, or raise deadline_ms";
        return Err(Error::new(ErrorKind::DeadlineExceeded, message));
    }
    Ok(())
}

/// A selection, evaluated.
#[derive(Debug)]
pub struct EvaluatedFilter {
    /// Disjoint sets of items, each with the product of its boosts.
    pub(crate) boost_tiers: Vec<(ItemSubset, f32)>,
    /// Attributes that the selection names and no item here has, sorted.
    pub absent_attributes: Vec<String>,
    /// For each other attribute that it names, the bits of its [`docent_steering::value_kinds::ValueKinds`].
    pub value_kinds: Vec<(String, u8)>,
    /// Revisions of the facets, and of popularity if a clause reads it.
    source_revisions: (u64, Option<u64>),
}

impl EvaluatedFilter {
    /// The number of searches that it takes.
    pub fn search_count(&self) -> usize {
        self.boost_tiers.len()
    }

    /// The best `n` by boosted score, from the best `n` of each tier.
    pub(crate) fn merge_tiers(&self, lists: Vec<Vec<ScoredItem>>, n: usize) -> Vec<ScoredItem> {
        let mut all = Vec::new();
        for (list, (_, factor)) in lists.into_iter().zip(&self.boost_tiers) {
            all.extend(list.into_iter().map(|item| ScoredItem { score: apply_boost(item.score, *factor), ..item }));
        }
        all.sort_by(compare_by_rank);
        all.truncate(n);
        all
    }
}

#[derive(Clone, Debug)]
struct EvaluatedFilterWeighter;

impl Weighter<EncodedQuery, Arc<EvaluatedFilter>> for EvaluatedFilterWeighter {
    fn weight(&self, key: &EncodedQuery, selected: &Arc<EvaluatedFilter>) -> u64 {
        // A tier has its own bitmap and one for each of up to two segments.
        let tiers = selected.boost_tiers.iter().map(|(subset, _)| 256 + 3 * size_of_val(subset.members().words()));
        (256 + 2 * key.size_bytes() + tiers.sum::<usize>()) as u64
    }
}

#[derive(Debug, Default)]
struct SharedFacetIndex(RwLock<FacetIndex>);

impl ItemNumbering for SharedFacetIndex {
    fn number(&self, id: &str) -> Option<u32> {
        read_lock(&self.0).item_number(id)
    }
}

fn read_lock<T>(lock: &RwLock<T>) -> RwLockReadGuard<'_, T> {
    lock.read().unwrap_or_else(PoisonError::into_inner)
}

/// Evaluates selections and keeps the results until an item changes. Lock popularity before the facets, never after.
#[derive(Debug)]
pub(crate) struct FilterEvaluator {
    facets: Arc<SharedFacetIndex>,
    cache: Mutex<quick_cache::unsync::Cache<EncodedQuery, Arc<EvaluatedFilter>, EvaluatedFilterWeighter>>,
}

impl Default for FilterEvaluator {
    fn default() -> FilterEvaluator {
        let cache = quick_cache::unsync::Cache::with_weighter(256, CACHE_BYTES, EvaluatedFilterWeighter);
        FilterEvaluator { facets: Arc::default(), cache: Mutex::new(cache) }
    }
}

impl FilterEvaluator {
    pub(crate) fn facets(&self) -> RwLockReadGuard<'_, FacetIndex> {
        read_lock(&self.facets.0)
    }

    pub(crate) fn facets_mut(&self) -> RwLockWriteGuard<'_, FacetIndex> {
        self.facets.0.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// An earlier result that still holds.
    pub(crate) fn get_cached(
        &self,
        selection: &EncodedQuery,
        popularity: &RwLock<PopularityIndex>,
    ) -> Option<Arc<EvaluatedFilter>> {
        let selected = self.cache.lock().unwrap_or_else(PoisonError::into_inner).get(selection)?.clone();
        let of_popularity = selected.source_revisions.1.map(|_| read_lock(popularity).revision());
        (selected.source_revisions == (self.facets().revision(), of_popularity)).then_some(selected)
    }

    /// Evaluates an encoded [`ScanFilter`]. Locks are held for one clause at a time, so that the log is not held up.
    /// Clauses that were evaluated before the deadline stay cached, so a repeated query gets further.
    pub(crate) fn get_or_evaluate(
        &self,
        encoded: &EncodedQuery,
        popularity: &RwLock<PopularityIndex>,
        deadline: Deadline,
    ) -> Result<Arc<EvaluatedFilter>> {
        match self.get_cached(encoded, popularity) {
            Some(selected) => Ok(selected),
            None => self.evaluate(encoded, &encoded.decode()?, popularity, deadline),
        }
    }

    /// One clause, cached by itself: a scenario's clauses recur in queries that differ in a price limit or a user.
    fn evaluate_clause(
        &self,
        clause: &FilterClause,
        popularity: &RwLock<PopularityIndex>,
        len: usize,
        deadline: Deadline,
    ) -> Result<Bitmap> {
        let alone = ScanFilter::default()
            .with_additional_filter(ItemFilter::new(clause.operand.clone(), clause.predicate.clone()));
        let encoded = EncodedQuery::new(&alone);
        let selected = match self.get_cached(&encoded, popularity) {
            Some(selected) => selected,
            None => self.evaluate(&encoded, &alone, popularity, deadline)?,
        };
        // Without boosts there is one tier. It is longer than `len` if items have arrived meanwhile.
        let mut members = Bitmap::all(len);
        members.intersect_with(selected.boost_tiers[0].0.members());
        Ok(members)
    }

    fn evaluate(
        &self,
        encoded: &EncodedQuery,
        selection: &ScanFilter,
        popularity: &RwLock<PopularityIndex>,
        deadline: Deadline,
    ) -> Result<Arc<EvaluatedFilter>> {
        let fields: BTreeSet<&ItemField> = selection.fields().collect();
        let of_popularity = fields.contains(&ItemField::Popularity).then(|| read_lock(popularity).revision());
        let facets = self.facets();
        let (as_of, len) = ((facets.revision(), of_popularity), facets.len());
        let mut absent = Vec::new();
        let mut value_kinds = Vec::new();
        for field in fields {
            let ItemField::Attribute(name) = field else { continue };
            match facets.value_kinds(field) {
                Some(kinds) => value_kinds.push((name.clone(), kinds.0)),
                None => absent.push(name.clone()),
            }
        }
        drop(facets);
        let has_several_clauses = selection.fields().count() > 1;
        let matching = |clause: &FilterClause| {
            check_deadline(deadline)?;
            match clause.operand.field {
                _ if has_several_clauses => self.evaluate_clause(clause, popularity, len, deadline),
                ItemField::Popularity => Ok(self.evaluate_popularity_clause(clause, &read_lock(popularity), len)),
                _ => Ok(self.facets().matching_items(clause, len)),
            }
        };
        let allowed = |filter: &ItemFilter| Ok(filter.try_evaluate(matching)?.unwrap_or_else(|| Bitmap::all(len)));
        let tiers = split_into_boost_tiers(selection, allowed)?;
        let tiers = tiers.map(|(members, factor)| (ItemSubset::new(self.facets.clone(), members), factor)).collect();
        let selected = Arc::new(EvaluatedFilter {
            boost_tiers: tiers,
            absent_attributes: absent,
            value_kinds,
            source_revisions: as_of,
        });
        self.cache.lock().unwrap_or_else(PoisonError::into_inner).insert(encoded.clone(), selected.clone());
        Ok(selected)
    }

    /// Most items score 0, so only those are looked up for which the clause says something else.
    fn evaluate_popularity_clause(&self, clause: &FilterClause, popularity: &PopularityIndex, len: usize) -> Bitmap {
        let holds = |score: f32| clause.matches("", NumericValue::Number(score.into()));
        let (facets, of_zero) = (self.facets(), holds(0.0));
        let others = popularity.scores().filter(|(_, score)| holds(*score) != of_zero);
        let others = Bitmap::from_positions(len, others.filter_map(|(id, _)| facets.item_number(id.as_str())));
        if of_zero { !others } else { others }
    }
}

/// Splits the allowed items by the product of the boosts that apply to them.
fn split_into_boost_tiers(
    selection: &ScanFilter,
    items: impl Fn(&ItemFilter) -> Result<Bitmap>,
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
