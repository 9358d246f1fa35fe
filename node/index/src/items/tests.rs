//! Tests of [`ItemIndex`], with a plain map as the oracle.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;

use super::*;
use crate::sample::SeededRng;
use crate::score::dot;

fn exact(dim: usize, rows: &[(&str, &[f32])]) -> ItemIndex {
    let rows = rows.iter().map(|(id, vector)| ((*id).to_owned(), vector.to_vec())).collect();
    ItemIndex::build(SearchEngineKind::Exact, &IndexSettings::default(), dim, rows).expect("the rows should be valid")
}

fn ids(items: &[ScoredItem]) -> Vec<&str> {
    items.iter().map(|item| &*item.id).collect()
}

/// A naive reference model of an index.
#[derive(Default)]
struct Oracle {
    vectors: BTreeMap<String, Vec<f32>>,
    removed: BTreeSet<String>,
}

impl Oracle {
    fn visible(&self) -> impl Iterator<Item = (&String, &Vec<f32>)> {
        self.vectors.iter().filter(|(id, _)| !self.removed.contains(*id))
    }

    fn search(&self, query: &[f32], k: usize, exclude: &[&str]) -> Vec<(String, u32)> {
        let mut all: Vec<(f32, &String)> = self
            .visible()
            .filter(|(id, _)| !exclude.contains(&id.as_str()))
            .map(|(id, v)| (dot(query, v), id))
            .collect();
        all.sort_by(|a, b| b.0.total_cmp(&a.0).then(a.1.cmp(b.1)));
        all.into_iter().take(k).map(|(score, id)| (id.clone(), score.to_bits())).collect()
    }
}

fn score_bits(items: &[ScoredItem]) -> Vec<(String, u32)> {
    items.iter().map(|item| (item.id.to_string(), item.score.to_bits())).collect()
}

#[derive(Clone, Debug)]
enum Step {
    Upsert(String, Vec<f32>),
    Remove(String),
    Restore(String),
    Forget(String),
}

fn id() -> impl Strategy<Value = String> {
    // There are few distinct ids, so that steps often affect the same item.
    "[abé]{1,3}"
}

fn vector() -> impl Strategy<Value = Vec<f32>> {
    // There are few distinct values, so that scores often tie.
    prop::collection::vec((-2i8..3).prop_map(f32::from), 3)
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        (id(), vector()).prop_map(|(id, vector)| Step::Upsert(id, vector)),
        id().prop_map(Step::Remove),
        id().prop_map(Step::Restore),
        id().prop_map(Step::Forget),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn after_any_changes_results_equal_brute_force_over_the_visible_items(
        rows in prop::collection::btree_map(id(), vector(), 0..30),
        hidden in prop::collection::btree_map(id(), vector(), 0..10),
        steps in prop::collection::vec(step(), 0..40),
        query in vector(),
        exclude in prop::collection::vec(id(), 0..6),
        k in 0usize..40,
    ) {
        let index = ItemIndex::build(
            SearchEngineKind::Exact,
            &IndexSettings::default(),
            3,
            rows.clone().into_iter().rev().collect(),
        )
        .expect("the rows should be valid");
        let hidden: Vec<_> = hidden.into_iter().filter(|(id, _)| !rows.contains_key(id)).collect();
        let index = index.with_hidden(hidden.clone()).expect("the other rows should be valid");
        let removed = hidden.iter().map(|(id, _)| id.clone()).collect();
        let mut oracle = Oracle { vectors: rows.into_iter().chain(hidden).collect(), removed };
        oracle.removed.iter().for_each(|id| assert!(!index.hide(id), "the item should already be hidden"));
        let exclude: Vec<&str> = exclude.iter().map(String::as_str).collect();
        for step in steps {
            let was_visible =
                |oracle: &Oracle, id: &String| oracle.vectors.contains_key(id) && !oracle.removed.contains(id);
            match step {
                Step::Upsert(id, vector) => {
                    index.upsert(&id, &vector).expect("the vector should be valid");
                    oracle.vectors.insert(id, vector);
                }
                Step::Remove(id) => {
                    prop_assert_eq!(index.hide(&id), was_visible(&oracle, &id));
                    oracle.removed.insert(id);
                }
                Step::Restore(id) => {
                    oracle.removed.remove(&id);
                    prop_assert_eq!(index.unhide(&id), was_visible(&oracle, &id));
                }
                Step::Forget(id) => {
                    index.delete(&id);
                    oracle.removed.remove(&id);
                    oracle.vectors.remove(&id);
                    prop_assert_eq!(index.row(&id), None);
                }
            }
        }
        let expected = oracle.search(&query, k, &exclude);
        prop_assert_eq!(score_bits(&index.search(&query, k, &exclude[..]).unwrap()), expected.clone());
        let batch = index
            .search_batch(
                &[
                    VectorQuery { vector: &query, exclusions: exclude[..].into() },
                    VectorQuery { vector: &query, exclusions: Exclusions::default() },
                ],
                k,
            )
            .expect("the queries should be valid");
        prop_assert_eq!(score_bits(&batch[0]), expected);
        prop_assert_eq!(score_bits(&batch[1]), oracle.search(&query, k, &[]));

        let exported: Vec<(String, Vec<f32>)> = index.iter().map(|(id, vector)| (id.to_string(), vector)).collect();
        let visible: Vec<(String, Vec<f32>)> =
            oracle.visible().map(|(id, vector)| (id.clone(), vector.clone())).collect();
        prop_assert_eq!(index.len(), visible.len());
        prop_assert_eq!(exported, visible);
        for (id, vector) in &oracle.vectors {
            prop_assert_eq!(index.vector(id), (!oracle.removed.contains(id)).then(|| vector.clone()));
            prop_assert_eq!(index.row(id), Some(vector.clone()), "a hidden item's row should stay readable");
        }
    }

    #[test]
    fn merged_results_of_shards_equal_those_of_one_index(
        rows in prop::collection::btree_map("[a-d]{1,4}", vector(), 1..80),
        query in vector(),
        shards in 1usize..6,
        k in 0usize..30,
    ) {
        let build = |rows: Vec<(String, Vec<f32>)>| {
            ItemIndex::build(SearchEngineKind::Exact, &IndexSettings::default(), 3, rows).unwrap()
        };
        let unsharded = build(rows.clone().into_iter().collect()).search(&query, k, &[]).unwrap();
        let mut merged = Vec::new();
        for shard in 0..shards {
            let part = rows
                .iter()
                .enumerate()
                .filter(|(rank, _)| rank % shards == shard)
                .map(|(_, (id, v))| (id.clone(), v.clone()))
                .collect();
            merged.extend(build(part).search(&query, k, &[]).expect("the query should be valid"));
        }
        merged.sort_by(|a, b| b.score.total_cmp(&a.score).then(a.id.cmp(&b.id)));
        merged.truncate(k);
        prop_assert_eq!(score_bits(&merged), score_bits(&unsharded));
    }
}

#[test]
fn ties_are_ordered_by_id_bytes_across_segment_and_overlay() {
    let index = exact(1, &[("b", &[1.0]), ("d", &[1.0]), ("é", &[1.0])]);
    for id in ["a", "c", "z"] {
        index.upsert(id, &[1.0]).expect("the vector should be valid");
    }
    let found = index.search(&[2.0], 10, &[]).expect("the query should be valid");
    assert_eq!(
        ids(&found),
        ["a", "b", "c", "d", "z", "é"],
        "ids should be sorted by their UTF-8 bytes, which puts é after z"
    );
    assert_eq!(ids(&index.search(&[2.0], 2, &["a"]).expect("the query should be valid")), ["b", "c"]);
}

#[test]
fn a_hidden_item_stays_hidden_after_an_upsert_until_it_is_unhidden() {
    let index = exact(1, &[("a", &[1.0])]);
    assert!(index.hide("a"));
    assert!(!index.hide("a"), "hiding an item that is already hidden should return false");
    index.upsert("a", &[3.0]).expect("the vector should be valid");
    assert_eq!((index.len(), index.vector("a")), (0, None));
    assert!(index.unhide("a"));
    assert_eq!(
        index.search(&[1.0], 5, &[]).expect("the query should be valid"),
        [ScoredItem { id: "a".into(), score: 3.0 }]
    );

    assert!(!index.hide("future"), "hiding an item without a vector should return false");
    index.upsert("future", &[9.0]).expect("the vector should be valid");
    assert_eq!(ids(&index.search(&[1.0], 5, &[]).expect("the query should be valid")), ["a"]);
    assert!(!index.unhide("never seen"));
    assert!(!index.hide("") && !index.hide(&"x".repeat(257)));
    assert_eq!(index.masked_row_count(), 1, "the replaced row should be masked");
}

#[test]
fn a_full_overlay_rejects_new_items_but_accepts_updates() {
    let settings = IndexSettings { overlay_items_max: 2, ..IndexSettings::default() };
    let index = ItemIndex::build(SearchEngineKind::Exact, &settings, 1, vec![("a".to_owned(), vec![1.0])])
        .expect("the rows should be valid");
    index.upsert("a", &[2.0]).expect("the first item fits in the overlay");
    index.upsert("b", &[2.0]).expect("the second item fits in the overlay");
    assert!(matches!(index.upsert("c", &[2.0]), Err(IndexError::OverlayFull { max: 2 })));
    index.upsert("b", &[3.0]).expect("updating an item in a full overlay needs no space");
    assert_eq!((index.overlay_len(), index.len(), index.segment_len()), (2, 2, 1));
}

#[test]
fn invalid_rows_and_queries_are_rejected_and_change_nothing() {
    let build = |dim, rows: Vec<(&str, Vec<f32>)>| {
        let rows = rows.into_iter().map(|(id, vector)| (id.to_owned(), vector)).collect();
        ItemIndex::build(SearchEngineKind::Auto, &IndexSettings::default(), dim, rows)
    };
    assert!(
        matches!(build(1, vec![("a", vec![1.0]), ("a", vec![2.0])]), Err(IndexError::DuplicateId { id }) if id == "a")
    );
    assert!(matches!(build(1, vec![("a", vec![f32::NAN])]), Err(IndexError::InvalidItem { id, .. }) if id == "a"));
    assert!(matches!(build(1, vec![("", vec![1.0])]), Err(IndexError::InvalidId { bytes: 0 })));
    assert!(matches!(build(0, vec![]), Err(IndexError::InvalidDimension { dim: 0 })));

    let index = build(1, vec![("a", vec![1.0])]).expect("the rows should be valid");
    assert!(matches!(index.upsert("b", &[f32::INFINITY]), Err(IndexError::InvalidItem { .. })));
    assert!(matches!(index.upsert("b", &[1.0, 2.0]), Err(IndexError::InvalidItem { .. })));
    assert!(matches!(index.upsert("", &[1.0]), Err(IndexError::InvalidId { .. })));
    assert!(matches!(index.search(&[f32::NAN], 1, &[]), Err(IndexError::InvalidComponent { .. })));
    assert_eq!((index.len(), index.overlay_len()), (1, 0));
}

#[test]
fn an_empty_index_can_be_searched_and_can_grow() {
    let index = exact(2, &[]);
    assert!(index.is_empty() && index.iter().next().is_none());
    assert_eq!(index.search(&[1.0, 1.0], 3, &["x"]).expect("the query should be valid"), []);
    index.upsert("x", &[1.0, 0.5]).expect("the vector should be valid");
    assert_eq!(ids(&index.search(&[1.0, 1.0], 3, &[]).expect("the query should be valid")), ["x"]);
    assert!(index.memory_bytes() > 0);
}

#[test]
fn concurrent_searches_see_each_change_entirely_or_not_at_all() {
    let index = exact(1, &[("a", &[1.0]), ("b", &[1.0])]);
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for round in 0..2000 {
                // Both items are always present, each with one of two vectors.
                index.upsert("a", &[(round % 2) as f32 + 1.0]).expect("the vector should be valid");
            }
        });
        while !writer.is_finished() {
            let found = index.search(&[1.0], 5, &[]).expect("the query should be valid");
            assert_eq!(found.len(), 2, "{found:?}");
        }
    });
}

fn random_rows(count: usize, dim: usize) -> Vec<(String, Vec<f32>)> {
    let mut rng = SeededRng::new(8);
    (0..count).map(|row| (format!("item-{row:05}"), (0..dim).map(|_| rng.normal()).collect())).collect()
}

#[cfg(feature = "faiss")]
#[test]
fn the_engine_follows_the_choice_the_size_and_the_recall() {
    let small = IndexSettings { hnsw_rows_min: 1000, ..IndexSettings::default() };
    let build =
        |choice, settings: &IndexSettings, count| ItemIndex::build(choice, settings, 16, random_rows(count, 16));
    assert_eq!(build(SearchEngineKind::Auto, &small, 999).expect("the rows should be valid").engine(), "exact");
    assert_eq!(build(SearchEngineKind::Exact, &small, 1000).expect("the rows should be valid").engine(), "exact");
    let chosen = build(SearchEngineKind::Auto, &small, 1000).expect("the rows should be valid");
    assert!((chosen.engine(), chosen.is_exact(), chosen.fallback_reason().is_none()) == ("hnsw", false, true));

    let mut poor = small.clone();
    poor.hnsw = crate::HnswSettings { m: 4, ef_construction: 8, ef_search: 8, recall_floor: 1.0, ..poor.hnsw };
    assert!(matches!(build(SearchEngineKind::Hnsw, &poor, 3000), Err(IndexError::RecallBelowFloor { .. })));
    let fallback = build(SearchEngineKind::Auto, &poor, 3000).expect("auto falls back to the exact engine");
    assert!(fallback.is_exact() && matches!(fallback.fallback_reason(), Some(IndexError::RecallBelowFloor { .. })));
    assert_eq!((fallback.len(), fallback.vector("item-00007")), (3000, Some(random_rows(8, 16)[7].1.clone())));
}

#[cfg(feature = "faiss")]
#[test]
fn an_hnsw_index_hides_and_finds_like_an_exact_one() {
    let index = ItemIndex::build(SearchEngineKind::Hnsw, &IndexSettings::default(), 16, random_rows(2000, 16))
        .expect("the rows should be valid");
    let query = vec![1.0; 16];
    let before = index.search(&query, 10, &[]).expect("the query should be valid");
    let best = before[0].id.to_string();
    let second = before[1].id.to_string();
    index.hide(&best);
    index.upsert("new", &[9.0; 16]).expect("the vector should be valid");
    let after = index.search(&query, 10, &[second.as_str()]).expect("the query should be valid");
    assert_eq!((after.len(), &*after[0].id), (10, "new"));
    assert!(after.iter().all(|item| *item.id != *best && *item.id != *second));
}

#[cfg(not(feature = "faiss"))]
#[test]
fn hnsw_is_rejected_in_a_build_without_faiss() {
    let small = IndexSettings { hnsw_rows_min: 1, ..IndexSettings::default() };
    let refused = ItemIndex::build(SearchEngineKind::Hnsw, &small, 4, random_rows(10, 4)).err();
    assert!(matches!(refused, Some(IndexError::EngineMissing { engine: "hnsw" })));
    let index =
        ItemIndex::build(SearchEngineKind::Auto, &small, 4, random_rows(10, 4)).expect("auto chooses the exact engine");
    assert!(index.engine() == "exact" && index.fallback_reason().is_none());
}
