//! Retrieval in a catalog that has more items than a query may read.
use crate::fixture::{
    TestDataset, TrainingFixture, blend_plan, hybrid_plan, random_assignment, train_on_one_node, with_settings,
};
use crate::hashes;
use docent_algorithms::presets::HYBRID;
use docent_feedback::Interaction;
use docent_index::{Bitmap, IndexSettings, ItemNumbering, ItemSubset, SearchEngineKind};
use docent_proto::internal::query::EncodedQuery;
use docent_serving::algorithm::{
    PartBytes, RetrievalRequest, Retriever, RowsByItem, ServableAlgorithm, ServingModel, ShardItems, UserFeedback,
};
use docent_train::{JobPlan, WorkerAssignment};
use docent_types::anonymity::SimilarityEvidence;
use docent_types::item::{Item, ItemState};
use docent_types::{ItemId, SLOTS, SlotRange};
use std::sync::Arc;
use std::sync::atomic::Ordering;

const ITEM_COUNT: u32 = 600;

/// Lets a query read about a fifth of the items.
fn pruned(plan: JobPlan) -> JobPlan {
    with_settings(plan, "search_items_max=128")
}

#[tokio::test]
async fn a_pruned_model_is_the_same_on_any_number_of_workers_and_reports_its_recall() {
    let data = TestDataset::planted(500, ITEM_COUNT).cyclic();
    for plan in [blend_plan, |assignment| with_settings(hybrid_plan(assignment), "trees=2")] {
        let one = train_on_one_node(&data, |assignment| pruned(plan(assignment))).await;
        let cluster = TrainingFixture::healthy(4, &data);
        let many = cluster.run(pruned(plan(random_assignment(4, 1)))).await.unwrap();
        assert!(cluster.scratch.job_reads.load(Ordering::Relaxed) > 0, "parts should wait in scratch files");
        assert!(cluster.scratch.random_reads.load(Ordering::Relaxed) > 0, "edges should be read from scratch files");
        assert_eq!((hashes(&one), &one.metrics, &one.reports), (hashes(&many), &many.metrics, &many.reports));

        let vector_recall = one.metrics["candidates.vector_recall"];
        assert!(0.1 < vector_recall && vector_recall < 1.0, "{:?}", one.metrics);
        assert!(one.metrics["candidates.recall"] > 0.3, "{:?}", one.metrics);
        let exact = train_on_one_node(&data, plan).await;
        assert!(!exact.metrics.contains_key("candidates.vector_recall"), "a small catalog is searched exhaustively");
    }
}

/// Numbers `item-7` as 7.
#[derive(Debug)]
struct NumberInId;

impl ItemNumbering for NumberInId {
    fn number(&self, id: &str) -> Option<u32> {
        id.strip_prefix("item-")?.parse().ok()
    }
}

/// Trains a pruned hybrid and returns a function that builds its index of all slots from the given items.
async fn train_pruned_hybrid(data: &Arc<TestDataset>) -> impl Fn(&[ItemState]) -> Box<dyn Retriever> + use<> {
    train_model_and_index_builder(data).await.1
}

async fn train_model_and_index_builder(
    data: &Arc<TestDataset>,
) -> (Box<dyn ServingModel>, impl Fn(&[ItemState]) -> Box<dyn Retriever> + use<>) {
    let cluster = TrainingFixture::healthy(1, data);
    let plan = pruned(with_settings(hybrid_plan(WorkerAssignment::single_node(1)), "trees=0"));
    let outcome = cluster.run(plan).await.unwrap();
    let model = HYBRID.load(&outcome.global).unwrap();
    let query_builder = HYBRID.load(&outcome.global).unwrap();
    let build_index = move |states: &[ItemState]| {
        let stored = cluster.parts.lock().unwrap();
        let parts = outcome.parts[..64].iter().map(|part| stored[&part.blake3].clone());
        let parts = parts.map(|bytes| PartBytes { name: String::new(), bytes }).collect();
        let for_each_item = &|visit: &mut dyn FnMut(&ItemState)| {
            states.iter().for_each(visit);
            Ok(())
        };
        let slots = SlotRange { first: 0, end: SLOTS };
        let settings = &IndexSettings::default();
        model
            .build_retriever(
                parts,
                &ShardItems {
                    slots: slots.into(),
                    engine: SearchEngineKind::Auto,
                    settings,
                    scratch: None,
                    disabled_scoring: &[],
                    for_each_item,
                },
            )
            .unwrap()
    };
    (query_builder, build_index)
}

fn visible(item: Item) -> ItemState {
    ItemState::new(item, false)
}

fn top_items(index: &dyn Retriever, query: &EncodedQuery, allowed: Option<&ItemSubset>, limit: usize) -> Vec<String> {
    let request = RetrievalRequest {
        query,
        exclude: &[],
        seen_fingerprints: &[],
        allowed_items: allowed,
        sufficient_score: None,
    };
    let hits = index.search(&[request], limit).remove(0).unwrap();
    hits.iter().map(|hit| hit.id.to_string()).collect()
}

#[tokio::test]
async fn long_lists_and_filters_reach_the_items_that_are_pruned() {
    let data = TestDataset::planted(500, ITEM_COUNT).cyclic();
    let build_index = train_pruned_hybrid(&data).await;
    let index = build_index(&Vec::from_iter(data.metadata().map(visible)));
    let query = index.similar_items_query("item-1", SimilarityEvidence::All).unwrap();

    assert_eq!(top_items(&*index, &query, None, 1_000).len(), index.len());
    for number in 0..ITEM_COUNT {
        let only_one = ItemSubset::new(Arc::new(NumberInId), Bitmap::from_positions(ITEM_COUNT as usize, [number]));
        assert_eq!(top_items(&*index, &query, Some(&only_one), 5), [format!("item-{number}")]);
    }
}

/// Returns the query of a user who has liked six neighbouring items, from the one with the number `first` on.
fn personal_query(model: &dyn ServingModel, index: &dyn Retriever, first: u32) -> EncodedQuery {
    let ids = Vec::from_iter((first..first + 6).map(|number| ItemId::new(format!("item-{number}")).unwrap()));
    let payloads = index.item_payloads(&Vec::from_iter(ids.iter().map(ItemId::as_str)), &model.row_payload_kind());
    let rows: RowsByItem = ids.iter().cloned().zip(payloads.unwrap().into_iter().map(Option::unwrap)).collect();
    let liked = (0..).zip(ids).map(|(time_ms, id)| Interaction::new(id, 1.0, time_ms)).collect();
    model.build_offline_query(&UserFeedback { liked, ..UserFeedback::default() }, &rows, 10).unwrap().unwrap()
}

#[tokio::test]
async fn batches_narrow_filters_and_sufficient_scores_change_no_score() {
    const LIMIT: usize = 10;
    let data = TestDataset::planted(500, ITEM_COUNT).cyclic();
    let (model, build_index) = train_model_and_index_builder(&data).await;
    let index = build_index(&Vec::from_iter(data.metadata().map(visible)));
    let queries = Vec::from_iter((0..20).map(|user| personal_query(&*model, &*index, 110 + 20 * user)));
    let excluded =
        Vec::from_iter((0..ITEM_COUNT).step_by(3).map(|number| ItemId::new(format!("item-{number}")).unwrap()));
    let mut requests = Vec::new();
    for (user, query) in queries.iter().enumerate() {
        let exclude = if user % 2 == 0 { &excluded[..] } else { &[] };
        requests.push(RetrievalRequest {
            query,
            exclude,
            seen_fingerprints: &[],
            allowed_items: None,
            sufficient_score: None,
        });
    }
    let search = |request: RetrievalRequest<'_>| index.search(&[request], LIMIT).remove(0).unwrap();

    let mut shortened_count = 0;
    for (&request, in_batch) in requests.iter().zip(index.search(&requests, LIMIT)) {
        let best = search(request);
        assert_eq!(in_batch.unwrap(), best);

        let numbers = best.iter().map(|hit| NumberInId.number(&hit.id).unwrap());
        let only_best = ItemSubset::new(Arc::new(NumberInId), Bitmap::from_positions(ITEM_COUNT as usize, numbers));
        assert_eq!(search(RetrievalRequest { allowed_items: Some(&only_best), ..request }), best);

        let last_score = best[LIMIT - 1].score;
        assert_eq!(search(RetrievalRequest { sufficient_score: Some(last_score), ..request }), best);
        let sufficient = search(RetrievalRequest { sufficient_score: Some(last_score - 100.0), ..request });
        assert!(sufficient.len() == LIMIT && sufficient.iter().all(|hit| hit.score > last_score - 100.0));
        shortened_count += usize::from(sufficient != best);
    }
    assert!(shortened_count > 0, "a low sufficient score should end some searches early");
}

#[tokio::test]
async fn a_text_finds_only_the_items_with_its_words_even_if_they_are_newer_than_the_model() {
    let data = TestDataset::planted(100, 60).cyclic();
    let build_index = train_pruned_hybrid(&data).await;
    let mut states = Vec::from_iter(data.metadata().map(visible));
    let stub = |id: &str| Item::stub(ItemId::new(id).unwrap());
    states.push(visible(Item { title: Some("Coaching for managers".into()), ..stub("titled") }));
    states.push(visible(Item { description: Some("Sourdough, step by step".into()), ..stub("described") }));
    states.push(visible(Item { categories: vec!["Bonsai".into()], ..stub("filed") }));
    let index = build_index(&states);
    let without_items = build_index(&[]);
    let search = |text: &str| top_items(&*index, &without_items.text_query(text, None).unwrap(), None, 20);

    assert_eq!(search("I want to become a better MANAGER"), ["titled"]);
    assert_eq!(search(&"<p>sourdough</p> ".repeat(1_000)), ["described"]);
    assert_eq!(search("bonsai"), ["filed"]);
    assert_eq!(search("about cluster-2").len(), 10);
    assert!(search("xylophone").is_empty());
    assert!(index.text_query(" ?! ", None).is_none());
}

#[tokio::test]
async fn an_updated_index_ranks_like_one_that_was_built_afterwards() {
    let data = TestDataset::planted(500, ITEM_COUNT).cyclic();
    let build_index = train_pruned_hybrid(&data).await;
    let mut states = Vec::from_iter(data.metadata().map(visible));
    let updated = build_index(&states);
    let query = updated.similar_items_query("item-1", SimilarityEvidence::All).unwrap();
    let before = top_items(&*updated, &query, None, 40);

    // Take down the best items, move others to another category, and add items that resemble the query's item.
    for state in &mut states {
        let id = state.item.item_id.as_str();
        if before[..10].iter().any(|best| best == id) {
            state.is_taken_down = true;
            updated.hide_item(id);
        } else if id.ends_with('3') {
            state.item.categories = vec!["cluster-1".to_owned()];
            updated.upsert_item(&state.item);
        }
    }
    let resembled = data.metadata().find(|item| item.item_id.as_str() == "item-1").unwrap();
    for number in 0..50 {
        let item = Item { item_id: ItemId::new(format!("new-{number}")).unwrap(), ..resembled.clone() };
        assert!(updated.upsert_item(&item), "a new item changes searches");
        assert!(!updated.upsert_item(&item), "the same content changes none");
        updated.unhide_item(item.item_id.as_str());
        // The rebuilt index meets the new items in the opposite order, so it numbers them differently.
        states.insert(0, visible(item));
    }

    let after = top_items(&*updated, &query, None, 40);
    assert!(after.iter().all(|id| !before[..10].contains(id)), "a taken-down item is in {after:?}");
    assert!(after.iter().any(|id| id.starts_with("new-")), "no new item is in {after:?}");
    assert_eq!(after, top_items(&*build_index(&states), &query, None, 40));
}
