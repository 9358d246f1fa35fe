//! Tests the re-rankers together, on small pools in which similar items share a category.

use super::*;
use docent_rules::cursor::PageCursor;
use docent_rules::field::FieldOperand;
use docent_types::item::Item;
use docent_types::query::ItemSource;
use docent_types::rules::Cap;
use std::collections::BTreeMap;

fn id(rank: usize) -> ItemId {
    ItemId::new(rank.to_string()).unwrap()
}

/// Returns one candidate for each letter of `categories`, in that category and with its rank as its id.
fn candidates_in(categories: &str) -> (Vec<RecommendedItem>, ItemSimilarity) {
    let candidates: Vec<_> = categories
        .chars()
        .enumerate()
        .map(|(rank, category)| RecommendedItem {
            item_id: id(rank),
            score: 100.0 - rank as f32,
            source: ItemSource::Model,
            item: Some(Item { categories: vec![category.into()], ..Item::stub(id(rank)) }),
            reasons: Vec::new(),
            main_reason: None,
            features: Vec::new(),
            formula_factor: None,
            probability: None,
            progress: None,
        })
        .collect();
    let items = candidates.iter().flat_map(|candidate| &candidate.item);
    let similarity = ItemSimilarity::default().with_category_vectors(items);
    (candidates, similarity)
}

fn options(rules: &BusinessRules) -> RerankOptions<'_> {
    RerankOptions { rules, is_onboarding: false }
}

/// Fills a page of three. Returns the items' original ranks and the product of their probabilities.
fn page_of_three(pool: &RerankPool<'_>, preferred_count: usize, caps: &[(FieldOperand, Cap)]) -> (Vec<usize>, f32) {
    let mut page = PageBuilder::new(3, PageCursor::default(), caps, BTreeMap::new());
    let ranked_count = pool.candidates.len();
    let layout = PoolLayout { preferred_count, unfatigued_count: ranked_count, ranked_count, unliked_item_count: 0 };
    assert_eq!(fill_page(&mut page, pool, layout), FillProgress::Full);
    let ranks = page.items().iter().map(|item| item.item_id.as_str().parse().unwrap()).collect();
    (ranks, page.items().iter().flat_map(|item| item.probability).product())
}

#[test]
fn more_diversity_reaches_deeper_but_not_into_the_backfill() {
    let (candidates, similarity) = candidates_in("aaabaaaaac");
    for (diversity, preferred_count, expected) in
        [(0.0, 10, [0, 1, 2]), (0.25, 10, [0, 1, 3]), (0.5, 10, [0, 3, 1]), (1.0, 10, [0, 3, 9]), (1.0, 9, [0, 3, 1])]
    {
        let rules = BusinessRules { diversity: Some(diversity), ..BusinessRules::default() };
        let pool = RerankPool::new(options(&rules), &candidates, &similarity, &[], 0);
        assert_eq!(page_of_three(&pool, preferred_count, &[]).0, expected, "{diversity}");
    }
}

#[test]
fn serendipity_avoids_both_familiar_and_popular_items() {
    let (candidates, _) = candidates_in("aabbbb");
    let event_counts = (0..).map(id).zip([9, 9, 900, 9, 9, 9]).collect();
    let items = candidates.iter().flat_map(|candidate| &candidate.item);
    let similarity = ItemSimilarity::new([], event_counts).with_category_vectors(items);
    let rules = BusinessRules { serendipity: Some(1.0), ..BusinessRules::default() };
    let history = [id(0)];
    let pool = RerankPool::new(options(&rules), &candidates, &similarity, &history, 0);
    assert_eq!(page_of_three(&pool, 6, &[]).0, [3, 4, 5]);
}

#[test]
fn onboarding_asks_about_the_largest_tastes_that_are_still_unknown() {
    let (candidates, similarity) = candidates_in("abbbbcccdd");
    let rules = BusinessRules::default();
    let options = RerankOptions { is_onboarding: true, ..options(&rules) };
    let questions = |similarity: &ItemSimilarity, answered: &[ItemId]| {
        page_of_three(&RerankPool::new(options, &candidates, similarity, answered, 0), 10, &[]).0
    };
    assert_eq!(questions(&similarity, &[]), [1, 5, 8]);
    assert_eq!(questions(&similarity, &[id(2)]), [5, 8, 0]);
    assert_eq!(questions(&ItemSimilarity::default(), &[]), [0, 1, 2]);
}

#[test]
fn a_page_is_drawn_as_often_as_its_reported_probabilities_say_with_and_without_a_cap() {
    const DRAWS: u64 = 20_000;
    let (candidates, similarity) = candidates_in("aabbc");
    let rules = BusinessRules { exploration: Some(0.6), diversity: Some(0.5), ..BusinessRules::default() };
    let cap = Cap { by: "category".into(), max: 1, within: Some(2), when: None };
    let category_cap = (FieldOperand::from_name("category", &BTreeMap::new()), cap);

    for (caps, possible_pages) in [(vec![], 60), (vec![category_cap], 48)] {
        // Each page's reported probability, and how often it was drawn.
        let mut pages: BTreeMap<Vec<usize>, (f32, f32)> = BTreeMap::new();
        for seed in 0..DRAWS {
            let pool = RerankPool::new(options(&rules), &candidates, &similarity, &[], seed);
            let (page, probability) = page_of_three(&pool, 5, &caps);
            pages.entry(page).or_insert((probability, 0.0)).1 += 1.0;
        }

        assert_eq!(pages.len(), possible_pages);
        assert!((pages.values().map(|(probability, _)| probability).sum::<f32>() - 1.0).abs() < 1e-4);
        for (page, (probability, count)) in pages {
            let expected = probability * DRAWS as f32;
            assert!((count - expected).abs() < 5.0 * expected.sqrt(), "{page:?}: {count}, not {expected}");
        }
    }
}

#[test]
fn backfill_and_items_outside_the_pool_are_drawn_as_often_as_their_probabilities_say() {
    const DRAWS: usize = 20_000;
    let (items, similarity) = candidates_in("aaaaaaaa");
    let (ranked, unliked) = items.split_at(3);
    let rules = BusinessRules { exploration: Some(0.6), ..BusinessRules::default() };
    let layout = PoolLayout { preferred_count: 2, unfatigued_count: 3, ranked_count: 3, unliked_item_count: 5 };

    let mut pages: BTreeMap<Vec<ItemId>, (f32, f32)> = BTreeMap::new();
    for seed in 0..DRAWS {
        // The sample takes turns among all sets of four of the five items without likes.
        let mut candidates = [ranked, unliked].concat();
        candidates.remove(ranked.len() + seed % unliked.len());
        let pool = RerankPool::new(options(&rules), &candidates, &similarity, &[], seed as u64);
        let mut page = PageBuilder::new(2, PageCursor::default(), &[], BTreeMap::new());
        assert_eq!(fill_page(&mut page, &pool, layout), FillProgress::Full);
        let ids = page.items().iter().map(|item| item.item_id.clone()).collect();
        let probability = page.items().iter().flat_map(|item| item.probability).product();
        pages.entry(ids).or_insert((probability, 0.0)).1 += 1.0;
    }

    assert_eq!(pages.len(), 8 * 7);
    assert!((pages.values().map(|(probability, _)| probability).sum::<f32>() - 1.0).abs() < 1e-4);
    for (page, (probability, count)) in pages {
        let expected = probability * DRAWS as f32;
        assert!((count - expected).abs() < 5.0 * expected.sqrt(), "{page:?}: {count}, not {expected}");
    }
}

#[test]
fn a_request_overrides_the_options_of_its_scenario_and_zero_disables_a_reranker() {
    let scenario = BusinessRules { diversity: Some(0.5), serendipity: Some(0.5), ..BusinessRules::default() };
    let request = BusinessRules { diversity: Some(0.0), exploration: Some(0.1), ..BusinessRules::default() };
    let merged = request.with_defaults(&scenario);
    assert_eq!(enabled_names(options(&merged)), ["exploration", "serendipity"]);
    assert!(combined_requirements(options(&BusinessRules::default())).is_none());
}
