//! Tests the live terms on small random catalogs, from a shard's request to its hits, variants and trials.

use super::*;
use docent_feedback::exposure::{ExposureEvent, UserExposureCounts, UserTrust};
use docent_index::ScoredItem;
use docent_placement::hash::fingerprint;
use docent_proto::internal::clicks::ClickSearch;
use docent_proto::internal::shard::FormulaSearch;
use docent_rules::grammar::ParseContext;
use docent_rules::rules::CompiledRules;
use docent_scoring::terms::clicks::ClickEvidence;
use docent_types::query::FeatureContribution;
use docent_types::rules::{Boost, BusinessRules};
use proptest::prelude::*;

/// The click model gets twice as many candidates as hits are wanted, which is then the whole catalog.
const ITEM_COUNT: usize = 12;
const HIT_COUNT: u32 = 6;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Grouping {
    None,
    ModelOfItems,
    ModelOfProducts,
}

#[derive(Clone, Debug)]
struct TestCase {
    /// The product of each item. An item's id is its index, and earlier items have more events.
    products: Vec<usize>,
    on_sale: Vec<usize>,
    /// The model's score for each item, or for each product.
    scores: Vec<f32>,
    /// The boost of the items that are on sale.
    factor: f32,
    grouping: Grouping,
    /// The seed of the trials, or `None` if nothing was shown.
    click_seed: Option<u64>,
}

prop_compose! {
    /// Both tiers have at least four items, because a narrower one proposes further items for trials.
    fn test_case()(
        products in prop::collection::vec(0..8usize, ITEM_COUNT),
        on_sale in prop::sample::subsequence(Vec::from_iter(0..ITEM_COUNT), 4..=8),
        scores in prop::collection::vec(-3f32..3.0, ITEM_COUNT),
        factor in prop::sample::select(vec![0.1f32, 0.5, 1.5, 20.0]),
        grouping in prop::sample::select(vec![Grouping::None, Grouping::ModelOfItems, Grouping::ModelOfProducts]),
        click_seed in any::<Option<u64>>(),
    ) -> TestCase {
        TestCase { products, on_sale, scores, factor, grouping, click_seed }
    }
}

pub(super) fn first_allowed(ranking: &[Vec<ScoredItem>], search: &RetrievalRequest<'_>, n: usize) -> Vec<ScoredItem> {
    let is_allowed = |hit: &&ScoredItem| {
        search.allowed_items.is_none_or(|items| items.contains(&hit.id))
            && !search.seen_fingerprints.contains(&fingerprint(&hit.id))
    };
    ranking.iter().filter_map(|variants| variants.iter().find(is_allowed)).take(n).cloned().collect()
}

/// Reports enough showings and clicks for a click model. No item has any of its own, so all need trials.
fn add_exposure(table: &ItemTable) {
    let shown = ExposureEvent { item: 0, time_ms: 0, is_impression: true, position: 1, ..ExposureEvent::default() };
    let events = [shown, ExposureEvent { is_impression: false, ..shown }, ExposureEvent { item: 1, ..shown }];
    let mut user = UserExposureCounts::new(&events, Vec::new(), &[], UserTrust::Established, 0, &mut |_| 0);
    for (_, counts) in &user.items {
        user.catalog.add_times(counts, 100);
    }
    let counts = PopularityCounts { exposure: Some(Box::new(user.catalog)), ..PopularityCounts::default() };
    table.popularity.write().add_catalog_counts(&counts);
    table.refit_click_model(false);
    assert!(table.is_exposure_known());
}

impl TestCase {
    /// Returns the index of an item's score.
    fn model_index(&self, item: usize) -> usize {
        if self.grouping == Grouping::ModelOfProducts { self.products[item] } else { item }
    }

    fn build_shard(&self, disabled_terms: &[&str]) -> TestShard {
        let shard = TestShard::without_terms(disabled_terms);
        let mut ranking = vec![Vec::new(); ITEM_COUNT];
        for (index, product) in self.products.iter().enumerate() {
            let id = ItemId::new(index.to_string()).unwrap();
            let mut item = Item::stub(id.clone());
            item.attributes.insert("product".to_owned(), product.to_string());
            item.attributes.insert("sale".to_owned(), u8::from(self.on_sale.contains(&index)).to_string());
            let items_upserted = vec![ItemState::new(item, false)];
            shard.replica.apply_effects(&[ApplyEffects { items_upserted, ..ApplyEffects::default() }]);
            shard.receive(index as u16, None, 1, &[(id.as_str(), (ITEM_COUNT - index) as i32)]);
            let model_index = self.model_index(index);
            ranking[model_index].push(ScoredItem { id: id.as_arc().clone(), score: self.scores[model_index] });
        }
        ranking.retain(|variants| !variants.is_empty());
        ranking.sort_by(|a, b| b[0].score.total_cmp(&a[0].score));
        shard.install_model().lock().ranking = Some(ranking);
        shard.replica.record_count_fetch_round(true);
        if self.click_seed.is_some() {
            add_exposure(&shard.table);
        }
        shard
    }

    fn boost(&self) -> BusinessRules {
        let boost = Boost { filter: "sale == 1".to_owned(), factor: self.factor.into(), when: None };
        BusinessRules { boost: Some(vec![boost]), ..BusinessRules::default() }
    }

    fn formula(&self) -> BusinessRules {
        BusinessRules { boost_formula: Some(format!("if(sale == 1, {}, 1)", self.factor)), ..BusinessRules::default() }
    }

    fn search(&self, shard: &TestShard, rules: &BusinessRules) -> ShardHits {
        let context = ParseContext { attribute_types: &Default::default(), now_ms: 0 };
        let rules = CompiledRules::new(rules, &BusinessRules::default(), context).unwrap();
        let model = Some((1, EncodedQuery::new(&1u8)));
        let clicks = ClickSearch {
            model,
            user_exposure: None,
            seed: self.click_seed.unwrap_or(0),
            trial_count: 3,
            store_code: None,
        };
        let formula = rules.formula.as_ref().map(EncodedQuery::new);
        let formula = formula.map(|formula| FormulaSearch { formula, store_code: None, request_ms: 0, pool_size: 200 });
        let request = SearchRequest {
            n: HIT_COUNT,
            scan_filter: Some(EncodedQuery::new(&rules.scan_filter)),
            formula: formula.map(Box::new),
            ..search_request(RetrievalSource::Clicks(clicks))
        };
        let mut search = shard.start_search(request, Duration::from_secs(60));
        if self.grouping != Grouping::None {
            search.group_by_product(
                shard.replica.products("product").unwrap(),
                self.grouping == Grouping::ModelOfProducts,
                1,
            );
        }
        shard.finish_search(search).unwrap()
    }
}

proptest! {
    #[test]
    fn a_disabled_term_has_no_effect(case in test_case()) {
        let shard = case.build_shard(&[]);
        let plain = case.search(&shard, &BusinessRules::default());
        let shard = case.build_shard(&["boost"]);
        for rules in [case.boost(), case.formula()] {
            prop_assert_eq!(&ShardHits { value_kinds: Vec::new(), ..case.search(&shard, &rules) }, &plain);
        }

        let shard = case.build_shard(&["clicks"]);
        let never_shown = TestCase { click_seed: None, ..case.clone() }.build_shard(&[]);
        prop_assert_eq!(case.search(&shard, &case.boost()), case.search(&never_shown, &case.boost()));
    }

    #[test]
    fn a_boost_and_the_equivalent_formula_give_the_same_hits_variants_and_trials(case in test_case()) {
        let shard = case.build_shard(&[]);
        let boosted = case.search(&shard, &case.boost());
        prop_assert_eq!(&case.search(&shard, &case.formula()), &boosted);

        let trials = boosted.clicks.unwrap_or_default().trials;
        prop_assert_eq!(trials.is_empty(), case.click_seed.is_none());
        for trial in trials {
            prop_assert!(case.factor > 1.0 || !case.on_sale.contains(&trial.item.item_id.as_str().parse().unwrap()));
        }
    }

    #[test]
    fn the_explained_parts_and_the_boost_sum_to_the_served_score(case in test_case()) {
        let both = BusinessRules { boost_formula: case.formula().boost_formula, ..case.boost() };
        let result = case.search(&case.build_shard(&[]), &both);
        let clicks = result.clicks.unwrap_or_default();
        prop_assert!(!result.hits.is_empty());
        for hit in result.hits.iter().chain(clicks.trials.iter().map(|trial| &trial.item)) {
            let index: usize = hit.item_id.as_str().parse().unwrap();
            let contribution = case.scores[case.model_index(index)];
            let mut parts = vec![FeatureContribution { name: "model".to_owned(), value: 0.0, contribution }];
            if let Some(weights) = &clicks.weights {
                let item = fingerprint(hit.item_id.as_str());
                let (_, features) = clicks.features.iter().find(|(other, _)| *other == item).unwrap();
                ClickEvidence { weights, features }.explain(&mut parts);
            }
            let boost = if case.on_sale.contains(&index) { 2.0 * case.factor.ln() } else { 0.0 };
            let explained: f32 = parts.iter().map(|part| part.contribution).sum();
            prop_assert!((explained + boost - hit.score).abs() < 1e-4, "{hit:?}: {parts:?} and {boost}");
        }
    }
}
