//! Learns which variants are bought with which items. [`docent_types::variant_fit`] defines features and options.
//!
//! The null hypothesis is that the buyers of a feature choose among a product's variants as everybody does. A rule is
//! kept if the Chernoff bound (Hoeffding 1963, theorem 1) rejects that, with Bonferroni's correction for the choices
//! that those buyers had.

use docent_model::arithmetic::ln;
use docent_types::variant_fit::{VariantAssociations, VariantFeatures};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// The level of the test for all rules of one feature together.
const SIGNIFICANCE_LEVEL: f64 = 0.01;
/// A variant keeps this many options, those that the most products share.
const MAX_OPTIONS: usize = 8;
/// A feature keeps this many rules from orders, and as many from whole histories. That bounds the work of a search.
const MAX_RULES: usize = 64;

/// The hashes of an attribute's name and value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct HashedAttribute {
    pub name: u32,
    pub value: u32,
}

impl HashedAttribute {
    fn feature(self) -> u64 {
        (u64::from(self.name) << 32) | u64::from(self.value)
    }
}

/// A variant in the training snapshot, with the fingerprints of its id and of its product's.
#[derive(Clone, Debug)]
pub struct CatalogVariant {
    pub item: u64,
    pub product: u64,
    pub attributes: Vec<HashedAttribute>,
}

impl CatalogVariant {
    /// Returns true if `other` has options, and this variant has one of each of their attributes.
    fn covers_options_of(&self, other: &CatalogVariant) -> bool {
        let mut names = other.attributes.iter().map(|option| option.name);
        !other.attributes.is_empty() && names.all(|name| self.attributes.iter().any(|own| own.name == name))
    }

    fn options(&self) -> impl Iterator<Item = u64> {
        self.attributes.iter().map(|attribute| attribute.feature())
    }
}

/// Learns from `customers`, each of whom is a list of orders of item fingerprints. Every rule rests on at least
/// `anonymity_threshold` customers, and never on one alone.
pub fn learn_associations(
    mut variants: Vec<CatalogVariant>,
    customers: &[Vec<Vec<u64>>],
    anonymity_threshold: u32,
) -> VariantAssociations {
    variants.sort_unstable_by_key(|variant| (variant.product, variant.item));
    retain_options(&mut variants);
    let indexes: BTreeMap<u64, usize> =
        variants.iter().enumerate().map(|(index, variant)| (variant.item, index)).collect();

    // Orders show what fits even if a customer owns several phones. Histories show what is bought for one later.
    let mut orders = Vec::new();
    let mut histories = Vec::new();
    for (customer, own_orders) in customers.iter().enumerate() {
        orders.extend(own_orders.iter().map(|order| PurchaseGroup::new(customer, order, &indexes)));
        histories.push(PurchaseGroup::new(customer, &own_orders.concat(), &indexes));
    }
    let mut associations = VariantAssociations::default();
    for groups in [orders, histories] {
        let mut counter = ChoiceCounter::new(&variants, &groups);
        for occurrences in list_occurrences(&variants, &groups).chunk_by(|a, b| a.feature == b.feature) {
            for rule in counter.find_rules(occurrences, anonymity_threshold.max(2)) {
                let rules = associations.rules.entry(occurrences[0].feature).or_default();
                rules.entry(rule.preferred).or_insert(rule.percentage);
            }
        }
    }

    let preferred = associations.rules.values().flat_map(|rules| rules.keys());
    let used: BTreeSet<u64> = preferred.chain(associations.rules.keys()).copied().collect();
    for variant in &variants {
        let options: Vec<u64> = variant.options().filter(|option| used.contains(option)).collect();
        if !options.is_empty() || used.contains(&variant.product) {
            associations.variants.insert(variant.item, VariantFeatures { product: variant.product, options });
        }
    }
    associations
}

/// Keeps the attribute values that tell variants apart in several products, as sizes do and brands or barcodes do not.
fn retain_options(variants: &mut [CatalogVariant]) {
    let mut product_counts: BTreeMap<HashedAttribute, u32> = BTreeMap::new();
    for siblings in variants.chunk_by_mut(|a, b| a.product == b.product) {
        let mut counts: BTreeMap<HashedAttribute, usize> = BTreeMap::new();
        for attribute in siblings.iter().flat_map(|variant| &variant.attributes) {
            *counts.entry(*attribute).or_default() += 1;
        }
        counts.retain(|_, count| *count < siblings.len());
        for variant in siblings {
            variant.attributes.retain(|attribute| counts.contains_key(attribute));
        }
        for attribute in counts.into_keys() {
            *product_counts.entry(attribute).or_default() += 1;
        }
    }
    for variant in variants {
        variant.attributes.retain(|attribute| product_counts[attribute] > 1);
        variant.attributes.sort_by_key(|attribute| Reverse(product_counts[attribute]));
        variant.attributes.truncate(MAX_OPTIONS);
    }
}

/// The distinct items of one order, or of all orders of one customer.
struct PurchaseGroup {
    customer: usize,
    /// Indexes into the catalog's variants.
    variants: Vec<usize>,
    other_items: Vec<u64>,
}

impl PurchaseGroup {
    fn new(customer: usize, items: &[u64], indexes: &BTreeMap<u64, usize>) -> PurchaseGroup {
        let mut group = PurchaseGroup { customer, variants: Vec::new(), other_items: Vec::new() };
        for item in BTreeSet::from_iter(items) {
            match indexes.get(item) {
                Some(index) => group.variants.push(*index),
                None => group.other_items.push(*item),
            }
        }
        group
    }
}

/// A feature of a product in a group.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct FeatureOccurrence {
    feature: u64,
    group: usize,
    product: u64,
}

/// Returns the sorted occurrences of all features.
fn list_occurrences(variants: &[CatalogVariant], groups: &[PurchaseGroup]) -> Vec<FeatureOccurrence> {
    let mut occurrences = Vec::new();
    for (group, purchases) in groups.iter().enumerate() {
        for &item in &purchases.other_items {
            occurrences.push(FeatureOccurrence { feature: item, group, product: item });
        }
        for variant in purchases.variants.iter().map(|index| &variants[*index]) {
            for feature in variant.options().chain([variant.item, variant.product]) {
                occurrences.push(FeatureOccurrence { feature, group, product: variant.product });
            }
        }
    }
    occurrences.sort_unstable();
    occurrences
}

/// A variant or an option that one product offers.
struct ProductChoice {
    /// The index of its [`ChoiceCounts`], which an option shares among all products.
    counts: usize,
    /// Its share of the product's sales.
    share: f64,
    /// The index of the product's best-selling variant, or of its best-selling value of the same attribute.
    best_seller: usize,
    /// How often the buyers of the current feature chose it.
    chosen: u32,
}

/// What the buyers of the current feature did where a variant or an option was on offer.
#[derive(Default)]
struct ChoiceCounts {
    /// The variant or the option.
    feature: u64,
    offered: u32,
    chosen: u32,
    expected: f64,
    best_seller_chosen: u32,
    customers: u32,
    last_customer: Option<usize>,
}

impl ChoiceCounts {
    /// Returns minus the logarithm of a bound on the chance of being chosen this often. One customer's choices are not
    /// independent, so the sample is scaled to one choice for each.
    fn evidence(&self) -> f64 {
        let chosen = f64::from(self.chosen);
        if chosen <= self.expected {
            return 0.0;
        }
        let mut divergence = chosen * ln(chosen / self.expected);
        if self.chosen < self.offered {
            let declined = f64::from(self.offered - self.chosen);
            divergence += declined * ln(declined / (f64::from(self.offered) - self.expected));
        }
        divergence * f64::from(self.customers) / chosen
    }
}

struct AssociationRule {
    preferred: u64,
    percentage: u8,
    evidence: f64,
}

/// Counts choices for one feature at a time, so that memory does not grow with the number of pairs.
struct ChoiceCounter<'a> {
    variants: &'a [CatalogVariant],
    groups: &'a [PurchaseGroup],
    choices: Vec<ProductChoice>,
    /// The choices of each product that has sales and several variants.
    choices_by_product: BTreeMap<u64, Range<usize>>,
    /// The choices that a purchase of each variant makes.
    choices_by_variant: Vec<Vec<usize>>,
    counts: Vec<ChoiceCounts>,
}

impl<'a> ChoiceCounter<'a> {
    fn new(variants: &'a [CatalogVariant], groups: &'a [PurchaseGroup]) -> ChoiceCounter<'a> {
        let mut sales = vec![0_u32; variants.len()];
        for variant in groups.iter().flat_map(|group| &group.variants) {
            sales[*variant] += 1;
        }
        let mut counter = ChoiceCounter {
            variants,
            groups,
            choices: Vec::new(),
            choices_by_product: BTreeMap::new(),
            choices_by_variant: vec![Vec::new(); variants.len()],
            counts: Vec::new(),
        };
        let mut count_indexes = BTreeMap::new();
        let mut start = 0;
        for siblings in variants.chunk_by(|a, b| a.product == b.product) {
            counter.add_product(start..start + siblings.len(), &sales, &mut count_indexes);
            start += siblings.len();
        }
        counter
    }

    fn add_product(&mut self, siblings: Range<usize>, sales: &[u32], count_indexes: &mut BTreeMap<u64, usize>) {
        let product_sales: u32 = sales[siblings.clone()].iter().sum();
        if siblings.len() == 1 || product_sales == 0 {
            return;
        }
        let product = self.variants[siblings.start].product;
        // The variants that have each value of each attribute. The id counts as an attribute without a name.
        let mut attributes: BTreeMap<Option<u32>, BTreeMap<u64, Vec<usize>>> = BTreeMap::new();
        for index in siblings {
            let variant = &self.variants[index];
            attributes.entry(None).or_default().insert(variant.item, vec![index]);
            for attribute in &variant.attributes {
                attributes.entry(Some(attribute.name)).or_default().entry(attribute.feature()).or_default().push(index);
            }
        }

        let first_choice = self.choices.len();
        for values in attributes.into_values() {
            let value_sales: Vec<u32> =
                values.values().map(|variants| variants.iter().map(|index| sales[*index]).sum::<u32>()).collect();
            let best_value = (0..values.len()).max_by_key(|index| value_sales[*index]).unwrap_or(0);
            let best_seller = self.choices.len() + best_value;
            for ((feature, variants), sold) in values.into_iter().zip(value_sales) {
                let counts = *count_indexes.entry(feature).or_insert(self.counts.len());
                if counts == self.counts.len() {
                    self.counts.push(ChoiceCounts { feature, ..ChoiceCounts::default() });
                }
                for variant in variants {
                    self.choices_by_variant[variant].push(self.choices.len());
                }
                let share = f64::from(sold) / f64::from(product_sales);
                self.choices.push(ProductChoice { counts, share, best_seller, chosen: 0 });
            }
        }
        self.choices_by_product.insert(product, first_choice..self.choices.len());
    }

    /// Counts what the buyers of one feature chose, and returns how often they bought each product.
    fn count_choices(&mut self, occurrences: &[FeatureOccurrence]) -> BTreeMap<u64, u32> {
        let mut product_sales: BTreeMap<u64, u32> = BTreeMap::new();
        for in_group in occurrences.chunk_by(|a, b| a.group == b.group) {
            let group = &self.groups[in_group[0].group];
            let variant_of_feature =
                group.variants.iter().find(|index| self.variants[**index].product == in_group[0].feature);
            for &variant in &group.variants {
                let product = self.variants[variant].product;
                // A purchase is no evidence for itself.
                if in_group.iter().all(|occurrence| occurrence.product == product) {
                    continue;
                }
                // One shirt's size tells that of another, whereas its product only tells who tends to buy it.
                if variant_of_feature
                    .is_some_and(|index| self.variants[*index].covers_options_of(&self.variants[variant]))
                {
                    continue;
                }
                *product_sales.entry(product).or_default() += 1;
                for &index in &self.choices_by_variant[variant] {
                    let choice = &mut self.choices[index];
                    choice.chosen += 1;
                    let counts = &mut self.counts[choice.counts];
                    if counts.last_customer != Some(group.customer) {
                        counts.last_customer = Some(group.customer);
                        counts.customers += 1;
                    }
                }
            }
        }
        product_sales
    }

    /// Returns the rules of the feature that has these occurrences, and leaves all counts at zero.
    fn find_rules(&mut self, occurrences: &[FeatureOccurrence], min_customers: u32) -> Vec<AssociationRule> {
        let mut tested: Vec<usize> = Vec::new();
        for (product, sold) in self.count_choices(occurrences) {
            let Some(range) = self.choices_by_product.get(&product) else { continue };
            for choice in &self.choices[range.clone()] {
                let counts = &mut self.counts[choice.counts];
                if counts.offered == 0 {
                    tested.push(choice.counts);
                }
                counts.offered += sold;
                counts.chosen += choice.chosen;
                counts.expected += f64::from(sold) * choice.share;
                counts.best_seller_chosen += self.choices[choice.best_seller].chosen;
            }
            for choice in &mut self.choices[range.clone()] {
                choice.chosen = 0;
            }
        }

        let min_evidence = ln(tested.len().max(1) as f64 / SIGNIFICANCE_LEVEL);
        let is_whole_product = self.choices_by_product.contains_key(&occurrences[0].feature);
        let mut rules = Vec::new();
        for index in tested {
            let counts = std::mem::take(&mut self.counts[index]);
            self.counts[index].feature = counts.feature;
            // However certain a rise is, it must not displace a best seller that these buyers choose still more often.
            if counts.customers < min_customers || counts.chosen < counts.best_seller_chosen {
                continue;
            }
            // Most buyers of a product have its commonest size, which must not count against the page's or the customer's.
            if is_whole_product && counts.chosen == counts.best_seller_chosen {
                continue;
            }
            let evidence = counts.evidence();
            if evidence > min_evidence {
                let percentage = (100 * counts.chosen).div_ceil(counts.offered) as u8;
                rules.push(AssociationRule { preferred: counts.feature, percentage, evidence });
            }
        }
        rules.sort_by(|a, b| b.evidence.total_cmp(&a.evidence));
        rules.truncate(MAX_RULES);
        rules
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::variant_fit::{VariantContext, VariantScorer};
    use std::sync::Arc;

    const PHONE: u64 = 1;

    /// Learns about the products 10, 20 and 30, whose variants end in their size, 1 or 2. Besides `customers`, 200
    /// others buy the items 11 and 21.
    fn learn(mut customers: Vec<Vec<Vec<u64>>>, anonymity_threshold: u32) -> Arc<VariantAssociations> {
        let variants = [11_u64, 12, 21, 22, 31, 32].map(|item| CatalogVariant {
            item,
            product: item - item % 10,
            attributes: vec![HashedAttribute { name: 1, value: (item % 10) as u32 }],
        });
        customers.extend(vec![vec![vec![11, 21]]; 200]);
        Arc::new(learn_associations(variants.to_vec(), &customers, anonymity_threshold))
    }

    fn fits(associations: &Arc<VariantAssociations>, page_item: u64, variant: u64) -> bool {
        let context = VariantContext { page_items: vec![page_item], ..VariantContext::default() };
        VariantScorer::new(associations.clone(), &context).fit(variant).is_some()
    }

    #[test]
    fn a_variant_fits_the_item_with_or_after_which_enough_customers_buy_it() {
        for orders in [vec![vec![PHONE, 12]], vec![vec![PHONE], vec![12]]] {
            let associations = learn(vec![orders.clone(); 8], 1);
            assert!(fits(&associations, PHONE, 12));
            assert!(!fits(&associations, PHONE, 11));
            assert!(!fits(&learn(vec![orders; 8], 9), PHONE, 12));
        }
    }

    #[test]
    fn a_size_carries_over_to_a_product_without_sales() {
        let associations = learn(vec![vec![vec![12], vec![22]]; 8], 1);
        assert!(fits(&associations, 12, 32));
        assert!(fits(&associations, 32, 12));
        assert!(!fits(&associations, 12, 31));
    }

    #[test]
    fn neither_chance_nor_one_customer_nor_a_minority_displaces_the_best_seller() {
        let chance = [vec![vec![vec![PHONE, 12]]; 3], vec![vec![vec![12]]; 100]].concat();
        let one_customer = vec![vec![vec![PHONE, 12]; 20]];
        let minority = [vec![vec![vec![PHONE, 12]]; 20], vec![vec![vec![PHONE, 11]]; 25]].concat();
        for customers in [chance, one_customer, minority] {
            assert!(!fits(&learn(customers, 1), PHONE, 12));
        }
    }
}
