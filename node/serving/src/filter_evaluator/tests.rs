//! Compares filter evaluation, from the text of random expressions to the hits of an index, with a brute-force
//! implementation that shares no code with it.

use super::*;
use docent_feedback::popularity_counts::{BucketCounts, PopularityCounts};
use docent_index::{Exclusions, IndexSettings, ItemIndex, SearchEngineKind};
use docent_rules::field::FieldOperand;
use docent_rules::filter::Predicate;
use docent_rules::grammar::{ParseContext, combine_conjuncts, parse};
use docent_scoring::ScoreScale;
use docent_types::ItemId;
use docent_types::item::Item;
use docent_types::query::{ScoredItem, compare_by_rank};
use docent_types::schema::attribute::AttributeType;
use proptest::prelude::*;
use std::time::Duration;

const ITEMS: u8 = 90;

#[derive(Clone, Debug)]
struct TestProduct {
    id: u8,
    price: Option<u8>,
    colours: Vec<u8>,
}

impl TestProduct {
    fn item(&self) -> Item {
        let categories: Vec<String> = self.colours.iter().map(|colour| format!("c{colour}")).collect();
        let price = self.price.map(|price| ("price".to_owned(), format!("{price}.0")));
        let attributes = price.into_iter().chain([("colours".to_owned(), categories.join("|"))]).collect();
        Item { categories, attributes, ..Item::stub(id(self.id)) }
    }
}

fn id(number: u8) -> ItemId {
    ItemId::new(format!("i{number}")).unwrap()
}

fn likes(id: u8) -> u8 {
    id % 5
}

fn score(id: u8) -> f32 {
    f32::from(id) - 40.5
}

#[derive(Clone, Debug)]
enum FilterExpression {
    Leaf(u8, u8),
    Not(Box<FilterExpression>),
    And(Box<[FilterExpression; 2]>),
    Or(Box<[FilterExpression; 2]>),
}

impl FilterExpression {
    /// Returns the expression's text, and whether it holds for the product.
    fn text_and_verdict(&self, product: &TestProduct) -> (String, bool) {
        let TestProduct { id, price, colours } = product;
        match self {
            FilterExpression::Leaf(0, k) => (format!("price < {k}"), price.is_some_and(|price| price < *k)),
            FilterExpression::Leaf(1, k) => (format!("price != {k}"), *price != Some(*k)),
            FilterExpression::Leaf(2, k) => (format!("price in [5, {k}]"), [Some(5), Some(*k)].contains(price)),
            FilterExpression::Leaf(3, k) => (format!("category == 'c{k}'"), colours.contains(k)),
            FilterExpression::Leaf(4, k) => (format!("colours not in ['c{k}']"), !colours.contains(k)),
            FilterExpression::Leaf(5, k) => (format!("popularity >= {k}"), likes(*id) >= *k),
            FilterExpression::Leaf(6, k) => (format!("popularity < {k}"), likes(*id) < *k),
            FilterExpression::Leaf(7, k) => (format!("id in ['i{k}', 'i8{k}']"), id % 80 == *k),
            FilterExpression::Leaf(8, k) => {
                (format!("id starts_with 'i{k}'"), *k == if *id < 10 { *id } else { id / 10 })
            }
            FilterExpression::Leaf(..) => ("has(colours)".to_owned(), !colours.is_empty()),
            FilterExpression::Not(inner) => {
                let (text, verdict) = inner.text_and_verdict(product);
                (format!("not ({text})"), !verdict)
            }
            FilterExpression::And(sides) => {
                let (left_text, left_holds) = sides[0].text_and_verdict(product);
                let (right_text, right_holds) = sides[1].text_and_verdict(product);
                (format!("{left_text} and {right_text}"), left_holds && right_holds)
            }
            FilterExpression::Or(sides) => {
                let (left_text, left_holds) = sides[0].text_and_verdict(product);
                let (right_text, right_holds) = sides[1].text_and_verdict(product);
                (format!("({left_text} or {right_text})"), left_holds || right_holds)
            }
        }
    }

    fn holds_for(&self, product: &TestProduct) -> bool {
        let (_, verdict) = self.text_and_verdict(product);
        verdict
    }

    fn filter(&self) -> ItemFilter {
        let (text, _) = self.text_and_verdict(&TestProduct { id: 0, price: None, colours: Vec::new() });
        let declared = [("colours".to_owned(), AttributeType::Tags)].into();
        combine_conjuncts(&parse(&text, ParseContext { attribute_types: &declared, now_ms: 0 }).unwrap().conjuncts)
    }
}

fn expression() -> impl Strategy<Value = FilterExpression> {
    (0u8..10, 0u8..6).prop_map(|(kind, k)| FilterExpression::Leaf(kind, k)).prop_recursive(4, 12, 2, |inner| {
        let sides = || [inner.clone(), inner.clone()].prop_map(Box::new);
        let not = inner.clone().prop_map(|inner| FilterExpression::Not(Box::new(inner)));
        prop_oneof![not, sides().prop_map(FilterExpression::And), sides().prop_map(FilterExpression::Or)]
    })
}

fn product() -> impl Strategy<Value = TestProduct> {
    let parts = (0..ITEMS, prop::option::of(0u8..8), prop::collection::vec(0u8..6, 0..3));
    parts.prop_map(|(id, price, colours)| TestProduct { id, price, colours })
}

/// Returns an index of all ids, of which the last ten were added after it was built, and their popularity.
fn shard() -> (ItemIndex, RwLock<PopularityIndex>) {
    let rows = (0..ITEMS - 10).map(|number| (id(number).to_string(), vec![score(number)])).collect();
    let index = ItemIndex::build(SearchEngineKind::Exact, &IndexSettings::default(), 1, rows).unwrap();
    for number in ITEMS - 10..ITEMS {
        index.upsert(id(number).as_str(), &[score(number)]).unwrap();
    }
    let mut popularity = PopularityIndex::default();
    for number in 0..ITEMS {
        let buckets = vec![BucketCounts { likes: likes(number).into(), ..BucketCounts::default() }];
        popularity.upsert_item(&Item::stub(id(number)), true);
        popularity
            .add_counts(&id(number), &PopularityCounts { event_count: 1, buckets, ..PopularityCounts::default() });
    }
    (index, RwLock::new(popularity))
}

fn far_deadline() -> Deadline {
    Deadline::after(Duration::from_secs(3_600))
}

#[test]
fn a_filter_is_not_evaluated_after_its_deadline_and_leaves_no_partial_result() {
    let evaluator = FilterEvaluator::default();
    let popularity = RwLock::default();
    evaluator.facets_mut().upsert_item(&TestProduct { id: 1, price: Some(1), colours: vec![1] }.item());
    let either = FilterExpression::Or(Box::new([FilterExpression::Leaf(0, 5), FilterExpression::Leaf(3, 2)]));
    let scan_filter = EncodedQuery::new(&ScanFilter::default().with_additional_filter(either.filter()));

    let error = evaluator.get_or_evaluate(&scan_filter, &popularity, Deadline::after(Duration::ZERO)).unwrap_err();
    assert_eq!(error.kind, ErrorKind::DeadlineExceeded);

    let evaluated = evaluator.get_or_evaluate(&scan_filter, &popularity, far_deadline()).unwrap();
    assert_eq!(evaluated.boost_tiers[0].0.members().count(), 1);
}

#[test]
fn a_list_of_candidates_does_not_queue_behind_filters_of_many_clauses() {
    let ids: Vec<ItemId> = (0..=255).map(id).collect();
    let candidates = ScanFilter::default().with_additional_filter(ItemFilter::from_item_ids(&ids));
    assert!(is_quick_to_evaluate(&EncodedQuery::new(&candidates)));

    let many_clauses =
        (0..32).map(|k| FilterExpression::Leaf(0, k).filter()).reduce(|left, right| left | right).unwrap();
    assert!(!is_quick_to_evaluate(&EncodedQuery::new(&ScanFilter::default().with_additional_filter(many_clauses))));
}

proptest! {
    #[test]
    fn filters_and_boosts_equal_brute_force_while_items_change(
        filter in expression(),
        boosts in prop::collection::vec((expression(), prop::sample::select(vec![0.25f32, 2.0, 4.0])), 0..4),
        batches in prop::collection::vec(prop::collection::vec(product(), 0..60), 1..5),
        n in 1usize..60,
    ) {
        let (index, popularity) = shard();
        let evaluator = FilterEvaluator::default();
        let mut products = BTreeMap::new();
        let compiled_boosts = boosts.iter().map(|(boost, factor)| (boost.filter(), *factor)).collect();
        let scan_filter = ScanFilter { filter: filter.filter(), boosts: compiled_boosts };
        for batch in batches {
            for product in batch {
                let verdict = scan_filter.filter.allows(&product.item(), likes(product.id).into());
                prop_assert_eq!(verdict, filter.holds_for(&product));
                evaluator.facets_mut().upsert_item(&product.item());
                products.insert(product.id, product);
            }

            let encoded = EncodedQuery::new(&scan_filter);
            let evaluated = evaluator.get_or_evaluate(&encoded, &popularity, far_deadline()).unwrap();
            let mut merged = Vec::new();
            for (subset, factor) in &evaluated.boost_tiers {
                let exclusions = Exclusions { allowed_items: Some(subset), ..Exclusions::default() };
                for hit in index.search(&[1.0], n, exclusions).unwrap() {
                    let score = ScoreScale::LOGITS.add_log_odds(hit.score, f64::from(*factor).ln());
                    merged.push(ScoredItem { item_id: ItemId::new(&hit.id).unwrap(), score });
                }
            }
            merged.sort_by(compare_by_rank);
            merged.truncate(n);

            let mut expected = Vec::new();
            for product in products.values().filter(|product| filter.holds_for(product)) {
                let applied_boosts = boosts.iter().filter(|(boost, _)| boost.holds_for(product));
                let factor: f32 = applied_boosts.map(|(_, factor)| *factor).product();
                let base_score = score(product.id);
                let boosted_score = (f64::from(base_score) + f64::from(factor).ln()) as f32;
                expected.push(ScoredItem { item_id: id(product.id), score: boosted_score });
            }
            expected.sort_by(compare_by_rank);
            expected.truncate(n);
            prop_assert_eq!(merged, expected);
        }
    }
}

#[test]
fn a_filter_stays_cached_until_its_field_changes_or_an_item_is_added() {
    let evaluator = FilterEvaluator::default();
    let popularity = RwLock::default();
    let operand = FieldOperand { field: ItemField::from_name("price"), is_tags: false };
    let filter = ScanFilter::default().with_additional_filter(ItemFilter::new(operand, Predicate::Exists));
    let encoded = EncodedQuery::new(&filter);
    let stays_cached = |id, price, colour| {
        evaluator.get_or_evaluate(&encoded, &popularity, far_deadline()).unwrap();
        evaluator.facets_mut().upsert_item(&TestProduct { id, price, colours: vec![colour] }.item());
        evaluator.get_cached(&encoded, &popularity).is_some()
    };
    assert!(!stays_cached(1, Some(5), 0));
    assert!(stays_cached(1, Some(5), 1), "only the colour has changed");
    assert!(!stays_cached(2, None, 0), "the item is new");
    assert!(!stays_cached(2, Some(5), 0), "the item has gained a price");
    assert!(!stays_cached(2, None, 0), "the item has lost its price");
    assert!(!stays_cached(1, None, 1), "no item has a price any more");
}
