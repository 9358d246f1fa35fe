//! Tests a table whose shards are searched together, and come and go separately.

use super::*;
use docent_shard::lifecycle::split::SplitPhase;

const HALVES: [SlotRange; 2] = [SlotRange { first: 0, end: SLOTS / 2 }, SlotRange { first: SLOTS / 2, end: SLOTS }];

/// Returns the catalog's ids in the order of both the model's scores and popularity.
fn catalog() -> Vec<String> {
    (10..70).map(|number| format!("i{number}")).collect()
}

fn own_ids(shard: &TestShard) -> Vec<String> {
    catalog().into_iter().filter(|id| shard.replica.owns(id)).collect()
}

fn filled_shard(table: &Arc<ItemTable>, slots: SlotRange, split: SplitRecord) -> TestShard {
    let mut shard = TestShard::open(table, slots, split);
    let ids = own_ids(&shard);
    shard.create_items(&ids.iter().map(String::as_str).collect::<Vec<_>>());
    shard.replica.record_count_fetch_round(true);
    shard
}

fn filled_halves(table: &Arc<ItemTable>) -> [TestShard; 2] {
    HALVES.map(|slots| filled_shard(table, slots, SplitRecord::default()))
}

fn install_ranking(shards: &[&TestShard]) -> Arc<Mutex<ReceivedLikes>> {
    let hits = catalog().into_iter().map(|id| vec![docent_index::ScoredItem { id: id.into(), score: 1.0 }]);
    let model = Arc::new(Mutex::new(ReceivedLikes { ranking: Some(hits.collect()), ..ReceivedLikes::default() }));
    let indexed: Vec<_> = shards.iter().map(|shard| shard.indexed()).collect();
    shards[0].table.install_index(1, ModelIndex(Box::new(FakeRetriever(model.clone()))), &indexed).unwrap();
    model
}

fn by_model() -> RetrievalSource {
    RetrievalSource::Model { version: 1, query: EncodedQuery::new(&1u8) }
}

fn by_popularity() -> RetrievalSource {
    RetrievalSource::Popular(PopularitySearch::default())
}

/// Returns the result of each shard. `interruption` runs after the search has begun.
fn search(shards: &[&TestShard], source: RetrievalSource, interruption: impl FnOnce()) -> Result<Vec<ShardHits>> {
    let table = &shards[0].table;
    let request = PreparedSearch::new(search_request(source), table, true, Deadline::after(Duration::from_secs(60)))?;
    let searched = shards.iter().map(|shard| shard.searched(&request)).collect::<Result<Vec<_>>>()?;
    interruption();
    let result = shards[0].finish_search(TableSearch::new(Arc::new(request), &searched));
    table.divide_result(result, searched).into_iter().map(|(_, result)| result).collect()
}

fn top_ids(shard: &TestShard, source: RetrievalSource) -> Result<Vec<String>> {
    Ok(search(&[shard], source, || {})?[0].hits.iter().map(|hit| hit.item_id.to_string()).collect())
}

fn split_record(phase: SplitPhase, generation: u8) -> SplitRecord {
    let mut record = SplitRecord::default();
    record.phase = phase;
    record.generation = generation;
    record
}

fn take_down(id: &str) -> [ApplyEffects; 1] {
    [ApplyEffects { items_taken_down: vec![ItemId::new(id).unwrap()], ..ApplyEffects::default() }]
}

#[test]
fn shards_are_searched_once_and_each_reports_its_own_hits_and_items() {
    let shards = filled_halves(&new_table(&[]));
    let model = install_ranking(&shards.each_ref());
    let results = search(&shards.each_ref(), by_model(), || {}).unwrap();
    assert_eq!(model.lock().search_count, 1);
    for (shard, result) in shards.iter().zip(results) {
        let expected: Vec<String> = catalog().into_iter().take(10).filter(|id| shard.replica.owns(id)).collect();
        assert_eq!(result.hits.iter().map(|hit| hit.item_id.to_string()).collect::<Vec<_>>(), expected);
        assert_eq!(result.items, own_ids(shard).len() as u64);
    }
}

#[test]
fn a_search_of_one_shard_is_filled_with_the_items_of_that_shard() {
    let [lower, upper] = filled_halves(&new_table(&[]));
    install_ranking(&[&lower, &upper]);
    for source in [by_model(), by_popularity()] {
        assert_eq!(top_ids(&upper, source).unwrap(), own_ids(&upper)[..10]);
    }
}

#[test]
fn a_reloaded_shard_fails_its_searches_until_it_is_indexed_and_the_others_go_on() {
    let table = new_table(&[]);
    let [lower, upper] = filled_halves(&table);
    install_ranking(&[&lower, &upper]);
    let interrupted_build = [upper.indexed()];
    let reload = || upper.replica.reload(&InMemoryView::default(), SplitRecord::default()).unwrap();
    assert_eq!(search(&[&upper], by_popularity(), reload).unwrap_err().kind, ErrorKind::Unavailable);
    assert!(table.install_index(1, ModelIndex(Box::new(FakeRetriever(Arc::default()))), &interrupted_build).is_err());

    assert!(top_ids(&upper, by_popularity()).unwrap().is_empty());
    assert_eq!(top_ids(&upper, by_model()).unwrap_err().kind, ErrorKind::Unavailable);
    assert_eq!(top_ids(&lower, by_model()).unwrap(), own_ids(&lower)[..10]);
    assert!(table.needs_index_build(1, SlotSet::ALL));
}

#[test]
fn the_items_and_counts_of_a_closed_shard_are_released() {
    let table = new_table(&[]);
    let [lower, upper] = filled_halves(&table);
    install_ranking(&[&lower, &upper]);
    let liked = ItemId::new(own_ids(&lower).remove(0)).unwrap();
    lower.receive(0, None, 1, &[(liked.as_str(), 3)]);
    drop(lower);
    table.release_closed_shards().unwrap();

    assert_eq!(table.event_count(&liked), 0);
    assert_eq!(table.recorded_ids(SlotSet::ALL).len(), own_ids(&upper).len());
    assert!(table.needs_index_build(1, upper.replica.slots()));
    assert_eq!(top_ids(&upper, by_model()).unwrap(), own_ids(&upper)[..10]);
}

#[test]
fn children_take_over_the_index_only_from_a_parent_that_has_its_final_state() {
    // The children were filled by attempt 0.
    for (sealed_attempt, keeps_index) in [(0, true), (5, false)] {
        let table = new_table(&[]);
        let parent = filled_shard(&table, SlotRange { first: 0, end: SLOTS }, SplitRecord::default());
        install_ranking(&[&parent]);
        let children = HALVES.map(|slots| filled_shard(&table, slots, SplitRecord::empty_child()));
        let ids = own_ids(&children[0]);
        children[0].replica.apply_effects(&take_down(&ids[0]));
        assert_eq!(parent.replica.visible_count(), 60, "an inactive child must change nothing");

        let sealed = split_record(SplitPhase::Sealed { attempt: sealed_attempt }, 0);
        parent.replica.apply_split_step(&[], &parent.view, sealed).unwrap();
        for child in &children {
            child.replica.apply_split_step(&[], &child.view, split_record(SplitPhase::Serving, 1)).unwrap();
            assert_eq!(child.replica.index(1).is_ok(), keeps_index);
        }
        children[0].replica.apply_effects(&take_down(&ids[0]));
        parent.replica.apply_effects(&take_down(&ids[1]));
        parent.replica.reload(&parent.view, sealed).unwrap();
        assert!(top_ids(&parent, by_popularity()).is_err());

        drop(parent);
        table.release_closed_shards().unwrap();
        assert_eq!(top_ids(&children[0], by_popularity()).unwrap(), ids[1..11]);
    }
}

#[test]
fn a_search_by_prefix_finds_the_shards_own_items_in_order_behind_many_deleted_ones() {
    let table = new_table(&[]);
    let [mut lower, _upper] = filled_halves(&table);
    let mut deleted = Vec::from_iter((0..6_000).map(|number| format!("i20-{number}")));
    deleted.retain(|id| lower.replica.owns(id));
    lower.create_items(&Vec::from_iter(deleted.iter().map(String::as_str)));
    let items_deleted = deleted.iter().map(|id| ItemId::new(id).unwrap()).collect();
    lower.replica.apply_effects(&[ApplyEffects { items_deleted, ..ApplyEffects::default() }]);
    let mut expected = own_ids(&lower);
    expected.retain(|id| id.starts_with("i2"));
    lower.replica.apply_effects(&take_down(&expected[1]));

    let find = |first_id: &str, n| {
        let ids = lower.replica.ids_with_prefix("i2", ItemId::new(first_id).unwrap(), n).unwrap();
        Vec::from_iter(ids.iter().map(ItemId::to_string))
    };
    assert_eq!(find("i2", 100), expected);
    assert_eq!(find(&expected[1], 2), expected[1..3]);
}
