//! Evaluates filters and boosts on an item table.
//!
//! The allowed items are split into tiers of equal boost, and each tier is searched separately. A factor preserves the
//! order within its tier, so merging the tiers gives the true top k, and no algorithm has to know about boosts.

use crate::facets::{AttributeSummary, FacetIndex};
use crate::popularity::PopularityIndex;
use crate::slot_set::SlotSet;
use docent_index::{Bitmap, ItemNumbering, ItemSubset};
use docent_placement::SlotHasher;
use docent_proto::internal::query::EncodedQuery;
use docent_rules::field::{ItemField, NumericValue};
use docent_rules::filter::{FilterClause, ItemFilter, ScanFilter};
use docent_runtime::Deadline;
use docent_types::{Error, ErrorKind, Result, Slot};
use parking_lot::{Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};
use quick_cache::Weighter;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The largest size of a table's cache of evaluated filters. It holds about 80 filters over a million items.
const CACHE_BYTES: u64 = 32 << 20;

/// The size up to which an encoded filter is always quick to evaluate, because it has at most about a dozen clauses.
const SHORT_FILTER_BYTES: usize = 256;
/// A longer filter is still quick if it is within these limits, because then it only lists many candidates or values.
const MAX_QUICK_FILTER_BYTES: usize = 64 << 10;
const MAX_QUICK_CLAUSES: usize = 12;
const MAX_QUICK_BOOSTS: usize = 3;

/// Returns true if an encoded [`ScanFilter`] has few enough clauses and boosts to be evaluated among ordinary searches.
pub fn is_quick_to_evaluate(encoded: &EncodedQuery) -> bool {
    if encoded.size_bytes() <= SHORT_FILTER_BYTES {
        return true;
    }
    if encoded.size_bytes() > MAX_QUICK_FILTER_BYTES {
        return false;
    }
    let Ok(scan_filter) = encoded.decode::<ScanFilter>() else { return false };
    scan_filter.fields().count() <= MAX_QUICK_CLAUSES && scan_filter.boosts.len() <= MAX_QUICK_BOOSTS
}

/// Fails once the caller has stopped waiting for a search. It is called between steps that may each pass over all items
/// of a shard, so an abandoned search costs at most one more pass.
pub(crate) fn check_deadline(deadline: Deadline) -> Result<()> {
    if deadline.has_passed() {
        let message = "the search exceeded its deadline; simplify the filter and boosts, or raise deadline_ms";
        return Err(Error::new(ErrorKind::DeadlineExceeded, message));
    }
    Ok(())
}

/// The result of evaluating a [`ScanFilter`] on an item table.
#[derive(Debug)]
pub struct EvaluatedFilter {
    /// Disjoint sets of items, each with the product of its boosts.
    pub(crate) boost_tiers: Vec<(ItemSubset, f32)>,
    /// The attributes that the filter names and that no item of this shard has, sorted.
    pub absent_attributes: Vec<String>,
    /// For each attribute that the filter names and some item has, the bits of its
    /// [`docent_rules::value_kinds::ValueKinds`].
    pub value_kinds: Vec<(String, u16)>,
    source_revisions: SourceRevisions,
}

/// The revisions of the data from which a filter was evaluated. The result is valid while they stay the same.
#[derive(Clone, Debug)]
struct SourceRevisions {
    item_count: usize,
    /// The [`FacetIndex::field_revision`] of each field that the filter reads.
    fields: Vec<(ItemField, Option<u64>)>,
    /// The revision of the popularity index, or `None` if no clause reads popularity.
    popularity: Option<u64>,
    /// The code of the selected store, and the revision of its rows.
    store: Option<(String, Option<u64>)>,
}

impl EvaluatedFilter {
    /// Returns the number of searches needed, which is one for each boost tier (set of items with the same boost
    /// factor).
    pub fn search_count(&self) -> usize {
        self.boost_tiers.len()
    }
}

#[derive(Clone, Debug)]
struct EvaluatedFilterWeighter;

impl Weighter<EncodedQuery, Arc<EvaluatedFilter>> for EvaluatedFilterWeighter {
    fn weight(&self, key: &EncodedQuery, evaluated: &Arc<EvaluatedFilter>) -> u64 {
        // A tier has its own bitmap and one for each of up to two segments.
        let tier_bytes: usize =
            evaluated.boost_tiers.iter().map(|(subset, _)| 256 + 3 * size_of_val(subset.members().words())).sum();
        (256 + 2 * key.size_bytes() + tier_bytes) as u64
    }
}

#[derive(Debug, Default)]
struct SharedFacetIndex(RwLock<FacetIndex>);

impl ItemNumbering for SharedFacetIndex {
    fn number(&self, id: &str) -> Option<u32> {
        self.0.read().item_number(id)
    }
}

/// Evaluates filters, and caches each result until an item is added or a field that the filter reads changes. To avoid
/// deadlocks, always lock popularity before the facets.
#[derive(Debug)]
pub(crate) struct FilterEvaluator {
    facets: Arc<SharedFacetIndex>,
    /// The slot of each item by its number, as far as it has been needed. Lock it before the facets.
    item_slots: Mutex<Vec<Slot>>,
    cache: Mutex<quick_cache::unsync::Cache<EncodedQuery, Arc<EvaluatedFilter>, EvaluatedFilterWeighter>>,
}

impl Default for FilterEvaluator {
    fn default() -> FilterEvaluator {
        let cache = quick_cache::unsync::Cache::with_weighter(CACHE_BYTES, EvaluatedFilterWeighter);
        FilterEvaluator { facets: Arc::default(), item_slots: Mutex::default(), cache: Mutex::new(cache) }
    }
}

impl FilterEvaluator {
    pub(crate) fn cache_bytes(&self) -> u64 {
        self.cache.lock().weight()
    }

    pub(crate) fn set_max_cache_bytes(&self, max_bytes: u64) {
        // The library rounds its targets down at each call, so the capacity changes rarely, in powers of two.
        let capacity: u64 = 1 << max_bytes.clamp(1, CACHE_BYTES).ilog2();
        let mut cache = self.cache.lock();
        if cache.capacity() != capacity {
            cache.set_capacity(capacity);
        }
    }

    pub(crate) fn facets(&self) -> RwLockReadGuard<'_, FacetIndex> {
        self.facets.0.read()
    }

    /// Returns the numbering of items that the subsets of evaluated filters use.
    pub(crate) fn item_numbering(&self) -> Arc<dyn ItemNumbering> {
        self.facets.clone()
    }

    pub(crate) fn facets_mut(&self) -> RwLockWriteGuard<'_, FacetIndex> {
        self.facets.0.write()
    }

    /// Returns the cached result for a filter, unless the data that it was computed from has changed.
    pub(crate) fn get_cached(
        &self,
        scan_filter: &EncodedQuery,
        popularity: &RwLock<PopularityIndex>,
    ) -> Option<Arc<EvaluatedFilter>> {
        let evaluated = self.cache.lock().get(scan_filter)?.clone();
        let sources = &evaluated.source_revisions;
        if sources.popularity.is_some_and(|revision| revision != popularity.read().revision()) {
            return None;
        }
        let facets = self.facets();
        let is_current = sources.item_count == facets.len()
            && sources.store.iter().all(|(code, revision)| facets.stores().store_revision(code) == *revision)
            && sources.fields.iter().all(|(field, revision)| facets.field_revision(field) == *revision);
        is_current.then_some(evaluated)
    }

    /// Evaluates an encoded [`ScanFilter`]. Locks are held for one clause at a time, so that applying writes is not
    /// delayed. Clauses that were evaluated before the deadline stay cached, so a repeated query gets further.
    pub(crate) fn get_or_evaluate(
        &self,
        encoded: &EncodedQuery,
        popularity: &RwLock<PopularityIndex>,
        deadline: Deadline,
    ) -> Result<Arc<EvaluatedFilter>> {
        if let Some(evaluated) = self.get_cached(encoded, popularity) {
            return Ok(evaluated);
        }
        let scan_filter: ScanFilter = encoded.decode()?;
        self.evaluate(encoded, &scan_filter, scan_filter.filter.selected_store(), popularity, deadline)
    }

    /// Like [`Self::get_or_evaluate`], but allows only the items in `slots`.
    pub(crate) fn get_or_evaluate_in_slots(
        &self,
        encoded: Option<&EncodedQuery>,
        slots: SlotSet,
        hasher: SlotHasher,
        popularity: &RwLock<PopularityIndex>,
        deadline: Deadline,
    ) -> Result<Arc<EvaluatedFilter>> {
        let scan_filter: ScanFilter = encoded.map(EncodedQuery::decode).transpose()?.unwrap_or_default();
        // The empty store code keeps this key apart from that of any clause.
        let key = EncodedQuery::new(&(&scan_filter, None::<&str>, slots));
        if let Some(evaluated) = self.get_cached(&key, popularity) {
            return Ok(evaluated);
        }
        let in_all_slots = self.get_or_evaluate(&EncodedQuery::new(&scan_filter), popularity, deadline)?;
        let allowed = self.items_in_slots(slots, hasher);
        let mut boost_tiers = Vec::new();
        for (tier, factor) in &in_all_slots.boost_tiers {
            let mut members = tier.members().clone();
            members.intersect_with(&allowed);
            boost_tiers.push((ItemSubset::new(self.facets.clone(), members), *factor));
        }
        let evaluated = Arc::new(EvaluatedFilter {
            boost_tiers,
            absent_attributes: in_all_slots.absent_attributes.clone(),
            value_kinds: in_all_slots.value_kinds.clone(),
            source_revisions: in_all_slots.source_revisions.clone(),
        });
        self.cache.lock().insert(key, evaluated.clone());
        Ok(evaluated)
    }

    /// Returns the numbers of the items in `slots`, including deleted ones.
    pub(crate) fn items_in_slots(&self, slots: SlotSet, hasher: SlotHasher) -> Bitmap {
        let mut item_slots = self.item_slots.lock();
        let facets = self.facets();
        for number in item_slots.len()..facets.len() {
            item_slots.push(hasher.slot(facets.item_id(number as u32).as_str()));
        }
        drop(facets);
        let numbers = (0..item_slots.len() as u32).filter(|number| slots.contains(item_slots[*number as usize]));
        Bitmap::from_positions(item_slots.len(), numbers)
    }

    /// Evaluates one clause and caches it separately, because a scenario's clauses recur in requests that differ only
    /// in a price limit or a user.
    fn evaluate_clause(
        &self,
        clause: &FilterClause,
        store_code: Option<&str>,
        popularity: &RwLock<PopularityIndex>,
        item_count: usize,
        deadline: Deadline,
    ) -> Result<Bitmap> {
        let item_filter = ItemFilter::new(clause.operand.clone(), clause.predicate.clone());
        let scan_filter = ScanFilter::default().with_additional_filter(item_filter);
        // All stores share the result for a field that only the catalog has.
        let store_code = store_code.filter(|code| self.facets().stores().may_have_field(code, &clause.operand.field));
        let encoded = EncodedQuery::new(&(&scan_filter, store_code));
        let evaluated = match self.get_cached(&encoded, popularity) {
            Some(evaluated) => evaluated,
            None => self.evaluate(&encoded, &scan_filter, store_code, popularity, deadline)?,
        };

        // Without boosts there is one tier. It is longer than `item_count` if items have arrived meanwhile.
        let (subset, _) = &evaluated.boost_tiers[0];
        let mut members = Bitmap::all(item_count);
        members.intersect_with(subset.members());
        Ok(members)
    }

    /// Evaluates a filter and caches the result under `encoded`, which must identify it and the store.
    fn evaluate(
        &self,
        encoded: &EncodedQuery,
        scan_filter: &ScanFilter,
        store_code: Option<&str>,
        popularity: &RwLock<PopularityIndex>,
        deadline: Deadline,
    ) -> Result<Arc<EvaluatedFilter>> {
        let fields: BTreeSet<&ItemField> = scan_filter.fields().collect();
        let popularity_revision = fields.contains(&ItemField::Popularity).then(|| popularity.read().revision());

        let facets = self.facets();
        let item_count = facets.len();
        let source_revisions = SourceRevisions {
            item_count,
            fields: fields.iter().map(|&field| (field.clone(), facets.field_revision(field))).collect(),
            popularity: popularity_revision,
            store: store_code.map(|code| (code.to_owned(), facets.stores().store_revision(code))),
        };
        let AttributeSummary { absent_attributes, value_kinds } = facets.summarize_attributes(fields, store_code);
        drop(facets);

        let has_several_clauses = scan_filter.fields().count() > 1;
        let tiers = split_into_boost_tiers(scan_filter, |filter| {
            let matching = filter.try_evaluate(|clause: &FilterClause| {
                check_deadline(deadline)?;
                if has_several_clauses {
                    self.evaluate_clause(clause, store_code, popularity, item_count, deadline)
                } else {
                    Ok(self.evaluate_clause_uncached(clause, store_code, popularity, item_count))
                }
            })?;
            Ok(matching.unwrap_or_else(|| Bitmap::all(item_count)))
        })?;
        let boost_tiers =
            tiers.map(|(members, factor)| (ItemSubset::new(self.facets.clone(), members), factor)).collect();

        let evaluated = Arc::new(EvaluatedFilter { boost_tiers, absent_attributes, value_kinds, source_revisions });
        self.cache.lock().insert(encoded.clone(), evaluated.clone());
        Ok(evaluated)
    }

    /// Evaluates one clause directly against popularity or the facets.
    fn evaluate_clause_uncached(
        &self,
        clause: &FilterClause,
        store_code: Option<&str>,
        popularity: &RwLock<PopularityIndex>,
        item_count: usize,
    ) -> Bitmap {
        if clause.operand.field == ItemField::Popularity {
            return self.evaluate_popularity_clause(clause, &popularity.read(), item_count);
        }
        let facets = self.facets();
        let mut matching = facets.matching_items(clause, item_count);
        if let Some(store_code) = store_code {
            facets.stores().override_matches(store_code, clause, &mut matching);
        }
        matching
    }

    /// Evaluates a clause on popularity. Most items score 0, so it looks up only those whose result differs from that
    /// of 0.
    fn evaluate_popularity_clause(
        &self,
        clause: &FilterClause,
        popularity: &PopularityIndex,
        item_count: usize,
    ) -> Bitmap {
        let matches_score = |score: f32| clause.matches("", NumericValue::Number(score.into()));
        let facets = self.facets();
        let matches_zero = matches_score(0.0);
        let exception_numbers = popularity
            .scores()
            .filter(|(_, score)| matches_score(*score) != matches_zero)
            .filter_map(|(id, _)| facets.item_number(id.as_str()));
        let exceptions = Bitmap::from_positions(item_count, exception_numbers);
        if matches_zero { !exceptions } else { exceptions }
    }
}

/// Splits the allowed items by the product of the boosts that apply to them.
fn split_into_boost_tiers(
    scan_filter: &ScanFilter,
    matching_items: impl Fn(&ItemFilter) -> Result<Bitmap>,
) -> Result<impl Iterator<Item = (Bitmap, f32)>> {
    // Tiers are keyed by the bits of their factor, because `f32` is not `Ord`.
    let mut tiers = BTreeMap::from([(1f32.to_bits(), matching_items(&scan_filter.filter)?)]);
    for (boost_filter, boost_factor) in &scan_filter.boosts {
        let boosted = matching_items(boost_filter)?;
        for (factor_bits, members) in std::mem::take(&mut tiers) {
            let factor = f32::from_bits(factor_bits);
            add_to_tier(&mut tiers, (factor * boost_factor).to_bits(), members.clone() & boosted.clone());
            add_to_tier(&mut tiers, factor_bits, members & !boosted.clone());
        }
    }
    Ok(tiers.into_iter().map(|(factor_bits, members)| (members, f32::from_bits(factor_bits))))
}

/// Adds items to the tier with this factor. It creates no empty tier, because each tier costs a search.
fn add_to_tier(tiers: &mut BTreeMap<u32, Bitmap>, factor_bits: u32, members: Bitmap) {
    if members.count() == 0 {
        return;
    }
    let merged = match tiers.remove(&factor_bits) {
        Some(existing) => members | existing,
        None => members,
    };
    tiers.insert(factor_bits, merged);
}

#[cfg(test)]
mod tests;
