//! Searches a node's variants with a model that was trained on products.
//!
//! The algorithm's own retriever holds the trained data of every product, because a new variant of any product may be
//! added to its shards. A product is searchable while it has a visible variant here, and passes a filter if one of
//! those variants does. Each hit is then replaced by the product's best such variant.

use crate::algorithm::{
    ItemPayloadKind, LikeBucket, PartBytes, QueryTime, RetrievalRequest, Retriever, ScoreScale, ServingModel,
    ShardItems,
};
use crate::slot_set::SlotSet;
use docent_index::items::ItemIndexIter;
use docent_index::{Bitmap, ItemNumbering, ItemSubset, ScoredItem};
use docent_placement::hash::fingerprint;
use docent_proto::internal::query::EncodedQuery;
use docent_types::anonymity::SimilarityEvidence;
use docent_types::item::{Item, ItemState};
use docent_types::product::product_id;
use docent_types::query::FeatureContribution;
use docent_types::text_encoder::TextEmbedding;
use docent_types::{ItemId, Result};
use foldhash::fast::RandomState;
use parking_lot::RwLock;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt::Debug;
use std::sync::Arc;

/// What a shard knows about its items apart from any model.
pub(crate) trait VariantSource: Debug + Send + Sync {
    /// Returns the item's number in the subsets that filters produce, or `None` if it has none yet.
    fn item_number(&self, id: &ItemId) -> Option<u32>;

    /// Returns the count by which the best of a product's variants is chosen.
    fn variant_events(&self, id: &ItemId) -> u64;
}

/// A retriever of variants on top of a retriever of products. Items must be changed by one thread at a time.
#[derive(Debug)]
pub(crate) struct ProductRetriever {
    attribute: String,
    products: Box<dyn Retriever>,
    source: Arc<dyn VariantSource>,
    /// It is never locked during a call to `products` or `source`, which have locks of their own.
    table: RwLock<VariantTable>,
}

/// A shard's items by product. An item without a product is the only variant of a product with the same id.
#[derive(Debug, Default)]
struct VariantTable {
    /// The items by fingerprint.
    variants: HashMap<u64, Variant, RandomState>,
    /// The products by number. Numbers are not reused.
    products: Vec<Product>,
    numbering: Arc<ProductNumbering>,
    /// The number of the product of each visible item, by item number.
    visible_products: Vec<Option<u32>>,
    visible_count: usize,
    /// Replaced whenever `visible_products` changes, which invalidates the subsets that were derived from it.
    revision: Arc<()>,
}

#[derive(Debug)]
struct Variant {
    id: ItemId,
    item_number: Option<u32>,
    product_number: u32,
    is_visible: bool,
    /// The sum of its live counts.
    likes: u64,
}

#[derive(Debug)]
struct Product {
    id: ItemId,
    fingerprint: u64,
    /// The fingerprints of its variants.
    variants: BTreeSet<u64>,
    visible_count: usize,
    /// The variant whose metadata describes the product: that with the smallest id. If it leaves the product, its
    /// metadata stays in use until another variant is written.
    described_by: Option<ItemId>,
}

#[derive(Debug, Default)]
struct ProductNumbering(RwLock<HashMap<Arc<str>, u32, RandomState>>);

impl ItemNumbering for ProductNumbering {
    fn number(&self, id: &str) -> Option<u32> {
        self.0.read().get(id).copied()
    }
}

impl VariantTable {
    fn product_of(&self, item: u64) -> Option<&Product> {
        Some(&self.products[self.variants.get(&item)?.product_number as usize])
    }

    fn product(&self, product_id: &str) -> Option<&Product> {
        Some(&self.products[self.numbering.number(product_id)? as usize])
    }

    /// Adds an item to a product as a hidden variant, unless it is there already. It must not be in another product.
    fn add(&mut self, item_id: &ItemId, item_number: Option<u32>, product_id: &ItemId) {
        let product_number = self.numbering.number(product_id.as_str()).unwrap_or_else(|| self.add_product(product_id));
        let item = fingerprint(item_id.as_str());
        let product = &mut self.products[product_number as usize];
        product.variants.insert(item);
        if product.described_by.as_ref().is_none_or(|other| item_id < other) {
            product.described_by = Some(item_id.clone());
        }

        let hidden = Variant { id: item_id.clone(), item_number, product_number, is_visible: false, likes: 0 };
        let variant = self.variants.entry(item).or_insert(hidden);
        // An index can be built from items that have been stored but not numbered yet.
        variant.item_number = item_number;
        self.update_visible_products(item);
    }

    fn add_product(&mut self, product_id: &ItemId) -> u32 {
        let number = self.products.len() as u32;
        self.numbering.0.write().insert(product_id.as_arc().clone(), number);
        self.products.push(Product {
            id: product_id.clone(),
            fingerprint: fingerprint(product_id.as_str()),
            variants: BTreeSet::new(),
            visible_count: 0,
            described_by: None,
        });
        number
    }

    /// Removes a hidden item. Returns the id of its product if that has no variants left.
    fn remove(&mut self, item: u64) -> Option<ItemId> {
        let variant = self.variants.remove(&item)?;
        let product = &mut self.products[variant.product_number as usize];
        product.variants.remove(&item);
        product.described_by.take_if(|id| *id == variant.id);
        product.variants.is_empty().then(|| product.id.clone())
    }

    /// Shows or hides an item. Returns the id of its product if that is thereby shown or hidden too.
    fn set_visible(&mut self, item: u64, is_visible: bool) -> Option<ItemId> {
        let variant = self.variants.get_mut(&item).filter(|variant| variant.is_visible != is_visible)?;
        variant.is_visible = is_visible;
        let product_number = variant.product_number;
        self.update_visible_products(item);

        let product = &mut self.products[product_number as usize];
        if is_visible {
            self.visible_count += 1;
            product.visible_count += 1;
        } else {
            self.visible_count -= 1;
            product.visible_count -= 1;
        }
        (product.visible_count == usize::from(is_visible)).then(|| product.id.clone())
    }

    fn update_visible_products(&mut self, item: u64) {
        let variant = &self.variants[&item];
        let Some(item_number) = variant.item_number else { return };
        let index = item_number as usize;
        if self.visible_products.len() <= index {
            self.visible_products.resize(index + 1, None);
        }
        let product_number = variant.is_visible.then_some(variant.product_number);
        if self.visible_products[index] != product_number {
            self.visible_products[index] = product_number;
            self.revision = Arc::new(());
        }
    }

    /// Returns the products that have a visible variant among `items`.
    fn allowed_products(&self, items: &ItemSubset) -> Arc<ItemSubset> {
        items.derive(&self.revision, || {
            let products =
                items.members().positions().filter_map(|number| *self.visible_products.get(number as usize)?);
            ItemSubset::new(self.numbering.clone(), Bitmap::from_positions(self.products.len(), products))
        })
    }

    /// Returns the ascending fingerprints of the products that a search excludes through one of their variants.
    fn excluded_products(&self, search: &RetrievalRequest<'_>) -> Vec<u64> {
        let named = search.exclude.iter().map(|id| fingerprint(id.as_str()));
        let items = named.chain(search.seen_fingerprints.iter().copied());
        let mut products: Vec<u64> = items.filter_map(|item| Some(self.product_of(item)?.fingerprint)).collect();
        products.sort_unstable();
        products.dedup();
        products
    }

    /// Returns a product's visible variants, or only those among `allowed_items`.
    fn eligible_variants(&self, product_id: &str, allowed_items: Option<&ItemSubset>) -> Vec<ItemId> {
        let Some(product) = self.product(product_id) else { return Vec::new() };
        let mut eligible = Vec::new();
        for variant in product.variants.iter().map(|item| &self.variants[item]) {
            let is_allowed = allowed_items
                .is_none_or(|allowed| variant.item_number.is_some_and(|number| allowed.members().contains(number)));
            if variant.is_visible && is_allowed {
                eligible.push(variant.id.clone());
            }
        }
        eligible
    }

    /// Records the live counts of some items. Returns each of their products with the index of the item whose counts
    /// it takes, unless another of its variants has more likes.
    ///
    /// Every variant is given the counts of its whole product, except that a new one has only its own for a while.
    fn record_live_counts(&mut self, items: &[(&str, Vec<LikeBucket>)]) -> Vec<(ItemId, usize)> {
        let mut most_liked: BTreeMap<u32, (u64, usize)> = BTreeMap::new();
        for (index, (id, buckets)) in items.iter().enumerate() {
            let Some(variant) = self.variants.get_mut(&fingerprint(id)) else { continue };
            variant.likes = buckets.iter().map(|bucket| bucket.likes).sum();
            let best = most_liked.entry(variant.product_number).or_insert((variant.likes, index));
            *best = (variant.likes, index).max(*best);
        }

        let mut updates = Vec::new();
        for (product_number, (likes, index)) in most_liked {
            let product = &self.products[product_number as usize];
            if product.variants.iter().all(|item| self.variants[item].likes <= likes) {
                updates.push((product.id.clone(), index));
            }
        }
        updates
    }

    /// Returns the state of an item's product if the item's metadata describes that product.
    fn described_product(&self, item: &Item) -> Option<ItemState> {
        let product = self.product_of(fingerprint(item.item_id.as_str()))?;
        if product.described_by.as_ref() != Some(&item.item_id) {
            return None;
        }
        let item = Item { item_id: product.id.clone(), ..item.clone() };
        Some(ItemState::new(item, product.visible_count == 0))
    }
}

fn product_or_own_id(item: &Item, attribute: &str) -> ItemId {
    product_id(item, attribute).unwrap_or_else(|| item.item_id.clone())
}

impl ProductRetriever {
    /// Builds the retriever of a shard. `parts` must be all parts of the version, whichever slots they cover.
    pub(crate) fn build(
        model: &dyn ServingModel,
        attribute: &str,
        parts: Vec<PartBytes>,
        items: &ShardItems<'_>,
        source: Arc<dyn VariantSource>,
    ) -> Result<ProductRetriever> {
        let mut table = VariantTable::default();
        (items.for_each_item)(&mut |ItemState { item, is_taken_down, .. }| {
            table.add(&item.item_id, source.item_number(&item.item_id), &product_or_own_id(item, attribute));
            table.set_visible(fingerprint(item.item_id.as_str()), !is_taken_down);
        })?;

        let shard_products = ShardItems {
            slots: SlotSet::ALL,
            for_each_item: &|visit| {
                (items.for_each_item)(&mut |state| {
                    if let Some(product) = table.described_product(&state.item) {
                        visit(&product);
                    }
                })
            },
            ..*items
        };
        let products = model.build_retriever(parts, &shard_products)?;
        Ok(ProductRetriever { attribute: attribute.to_owned(), products, source, table: RwLock::new(table) })
    }

    /// Returns the id under which the model knows an item.
    fn model_id(&self, id: &str) -> Arc<str> {
        let table = self.table.read();
        table.product_of(fingerprint(id)).map_or_else(|| id.into(), |product| product.id.as_arc().clone())
    }

    /// Replaces each product by its best eligible variant. A product whose last one was hidden just now is left out.
    fn choose_variants(&self, hits: Vec<ScoredItem>, allowed_items: Option<&ItemSubset>) -> Vec<ScoredItem> {
        let mut chosen = Vec::with_capacity(hits.len());
        for hit in hits {
            let eligible = self.table.read().eligible_variants(&hit.id, allowed_items);
            if let Some(best) = eligible.iter().max_by_key(|id| (self.source.variant_events(id), Reverse(*id))) {
                chosen.push(ScoredItem { id: best.as_arc().clone(), score: hit.score });
            }
        }
        chosen.sort_by(|a, b| b.score.total_cmp(&a.score).then_with(|| a.id.cmp(&b.id)));
        chosen
    }
}

#[deny(clippy::missing_trait_methods, reason = "a method that is not forwarded would disable a feature of the model")]
impl Retriever for ProductRetriever {
    fn search(&self, searches: &[RetrievalRequest<'_>], n: usize) -> Vec<Result<Vec<ScoredItem>>> {
        let table = self.table.read();
        let excluded: Vec<Vec<u64>> = searches.iter().map(|search| table.excluded_products(search)).collect();
        let allowed: Vec<Option<Arc<ItemSubset>>> =
            searches.iter().map(|search| search.allowed_items.map(|items| table.allowed_products(items))).collect();
        drop(table);

        let mut product_searches = Vec::with_capacity(searches.len());
        for ((search, excluded), allowed) in searches.iter().zip(&excluded).zip(&allowed) {
            let allowed_items = allowed.as_deref();
            product_searches.push(RetrievalRequest {
                exclude: &[],
                seen_fingerprints: excluded,
                allowed_items,
                ..*search
            });
        }
        let results = self.products.search(&product_searches, n).into_iter().zip(searches);
        results.map(|(hits, search)| Ok(self.choose_variants(hits?, search.allowed_items))).collect()
    }

    fn candidate_log_odds(
        &self,
        search: &RetrievalRequest<'_>,
        n: usize,
        proposed: &[&str],
    ) -> Result<Vec<ScoredItem>> {
        let table = self.table.read();
        let excluded = table.excluded_products(search);
        let allowed = search.allowed_items.map(|items| table.allowed_products(items));
        let products = proposed.iter().filter_map(|id| table.product_of(fingerprint(id)));
        let eligible = products.filter(|product| excluded.binary_search(&product.fingerprint).is_err());
        let product_ids: Vec<ItemId> = eligible.map(|product| product.id.clone()).collect();
        drop(table);

        let product_search = RetrievalRequest {
            exclude: &[],
            seen_fingerprints: &excluded,
            allowed_items: allowed.as_deref(),
            ..*search
        };
        let proposed: Vec<&str> = product_ids.iter().map(ItemId::as_str).collect();
        let candidates = self.products.candidate_log_odds(&product_search, n, &proposed)?;
        Ok(self.choose_variants(candidates, search.allowed_items))
    }

    fn score_scale(&self, query: &EncodedQuery) -> Result<ScoreScale> {
        self.products.score_scale(query)
    }

    fn query_time(&self, query: &EncodedQuery) -> Option<QueryTime> {
        self.products.query_time(query)
    }

    fn public_query(&self, query: &EncodedQuery) -> Option<EncodedQuery> {
        self.products.public_query(query)
    }

    fn similar_items_query(&self, id: &str, evidence: SimilarityEvidence) -> Option<EncodedQuery> {
        self.products.similar_items_query(&self.model_id(id), evidence)
    }

    fn text_query(&self, text: &str, embedding: Option<&TextEmbedding>) -> Option<EncodedQuery> {
        self.products.text_query(text, embedding)
    }

    fn item_payloads(&self, ids: &[&str], kind: &ItemPayloadKind) -> Result<Vec<Option<Vec<f32>>>> {
        let model_ids: Vec<Arc<str>> = ids.iter().map(|id| self.model_id(id)).collect();
        self.products.item_payloads(&model_ids.iter().map(|id| &**id).collect::<Vec<_>>(), kind)
    }

    fn feature_contributions(&self, query: &EncodedQuery, id: &str) -> Result<Vec<FeatureContribution>> {
        self.products.feature_contributions(query, &self.model_id(id))
    }

    fn item_vectors(&self) -> Result<ItemIndexIter> {
        self.products.item_vectors()
    }

    fn items_with_vector(&self, vector_id: &str) -> Vec<String> {
        self.table.read().eligible_variants(vector_id, None).into_iter().map(String::from).collect()
    }

    fn len(&self) -> usize {
        self.table.read().visible_count
    }

    fn unfiltered_work(&self) -> Option<usize> {
        self.products.unfiltered_work()
    }

    fn ranking_work(&self) -> usize {
        self.products.ranking_work()
    }

    fn is_empty(&self) -> bool {
        self.len() == 0
    }

    fn needs_rebuild(&self) -> bool {
        self.products.needs_rebuild()
    }

    fn probe_query(&self) -> EncodedQuery {
        self.products.probe_query()
    }

    fn item_ids(&self) -> Vec<String> {
        self.table.read().variants.values().map(|variant| variant.id.to_string()).collect()
    }

    fn upsert_item(&self, item: &Item) -> bool {
        let id = item.item_id.as_str();
        let product_id = product_or_own_id(item, &self.attribute);
        let has_moved = self.table.read().product_of(fingerprint(id)).is_some_and(|product| product.id != product_id);
        let was_visible = self.table.read().variants.get(&fingerprint(id)).is_some_and(|variant| variant.is_visible);
        if has_moved {
            self.delete_item(id);
        }

        let item_number = self.source.item_number(&item.item_id);
        self.table.write().add(&item.item_id, item_number, &product_id);
        let described = self.table.read().described_product(item);
        if let Some(product) = described {
            if product.is_taken_down {
                self.products.hide_item(product_id.as_str());
            }
            self.products.upsert_item(&product.item);
        }
        if has_moved && was_visible {
            self.unhide_item(id);
        }
        // Results also depend on the table of variants, which does not report its changes.
        true
    }

    fn uses_live_counts(&self) -> bool {
        self.products.uses_live_counts()
    }

    fn update_live_counts(&self, items: &[(&str, Vec<LikeBucket>)], catalog: &[LikeBucket]) {
        let updates = self.table.write().record_live_counts(items);
        let products: Vec<(&str, Vec<LikeBucket>)> =
            updates.iter().map(|(product_id, index)| (product_id.as_str(), items[*index].1.clone())).collect();
        self.products.update_live_counts(&products, catalog);
    }

    fn unhide_item(&self, id: &str) {
        let shown_product = self.table.write().set_visible(fingerprint(id), true);
        if let Some(product_id) = shown_product {
            self.products.unhide_item(product_id.as_str());
        }
    }

    fn hide_item(&self, id: &str) {
        let hidden_product = self.table.write().set_visible(fingerprint(id), false);
        if let Some(product_id) = hidden_product {
            self.products.hide_item(product_id.as_str());
        }
    }

    fn set_deleted_labels(&self, labels: &Item, is_recent: bool) {
        self.products.set_deleted_labels(labels, is_recent);
    }

    fn delete_item(&self, id: &str) {
        self.hide_item(id);
        let emptied_product = self.table.write().remove(fingerprint(id));
        if let Some(product_id) = emptied_product {
            self.products.delete_item(product_id.as_str());
        }
    }
}
