//! Tests how an item table merges the counts of user shards, passes them to the models that rank by them, and reuses
//! their searches.

mod live_terms;
mod several_shards;

use super::*;
use crate::algorithm::{ItemPayloadKind, LikeBucket, RetrievalRequest, Retriever};
use docent_feedback::popularity_counts::{BucketCounts, PopularityCounts};
use docent_proto::internal::shard::{
    BulkSearch, PopularitySearch, RetrievalSource, SearchRequest, ShardExclusions, ShardHits,
};
use docent_runtime::Deadline;
use docent_shard::layout::record::encode;
use docent_shard::lifecycle::split::SplitRecord;
use docent_shard::{InMemoryView, ItemShard, Transaction};
use docent_types::anonymity::SimilarityEvidence;
use docent_types::command::ItemCommand;
use docent_types::item::Item;
use docent_types::{Keyspace, SLOTS};
use std::time::Duration;

/// The total likes that a model has received for each item that it knows, and for the catalog.
#[derive(Debug, Default)]
struct ReceivedLikes {
    items: BTreeMap<String, u64>,
    catalog: u64,
    /// The number of searches that the model has run.
    search_count: usize,
    /// If set, searches return the first allowed variant of each of these products, which are in order of their scores.
    ranking: Option<Vec<Vec<docent_index::ScoredItem>>>,
}

#[derive(Debug)]
struct FakeRetriever(Arc<Mutex<ReceivedLikes>>);

fn total_likes(buckets: &[LikeBucket]) -> u64 {
    buckets.iter().map(|bucket| bucket.likes).sum()
}

impl Retriever for FakeRetriever {
    fn uses_live_counts(&self) -> bool {
        true
    }

    fn update_live_counts(&self, items: &[(&str, Vec<LikeBucket>)], catalog: &[LikeBucket]) {
        let mut received = self.0.lock();
        for (id, buckets) in items {
            if let Some(likes) = received.items.get_mut(*id) {
                *likes = total_likes(buckets);
            }
        }
        received.catalog = total_likes(catalog);
    }

    /// This model ranks by titles alone.
    fn upsert_item(&self, item: &Item) -> bool {
        self.0.lock().items.entry(item.item_id.to_string()).or_default();
        item.title.is_some()
    }

    fn search(&self, searches: &[RetrievalRequest<'_>], n: usize) -> Vec<Result<Vec<docent_index::ScoredItem>>> {
        self.0.lock().search_count += searches.len();
        if let Some(ranking) = &self.0.lock().ranking {
            return searches.iter().map(|search| Ok(live_terms::first_allowed(ranking, search, n))).collect();
        }
        let hit = docent_index::ScoredItem { id: "a".into(), score: 1.0 };
        vec![Ok(vec![hit]); searches.len()]
    }

    fn candidate_log_odds(
        &self,
        search: &RetrievalRequest<'_>,
        n: usize,
        proposed: &[&str],
    ) -> Result<Vec<docent_index::ScoredItem>> {
        let mut candidates = self.search(&[*search], 2 * n).swap_remove(0)?;
        // The products of a ranking are all among the candidates already.
        if self.0.lock().ranking.is_none() {
            candidates.extend(proposed.iter().map(|id| docent_index::ScoredItem { id: (*id).into(), score: 0.0 }));
        }
        Ok(candidates)
    }

    fn similar_items_query(&self, _: &str, _: SimilarityEvidence) -> Option<EncodedQuery> {
        None
    }

    fn item_payloads(&self, _: &[&str], _: &ItemPayloadKind) -> Result<Vec<Option<Vec<f32>>>> {
        Ok(Vec::new())
    }

    fn len(&self) -> usize {
        self.0.lock().items.len()
    }

    fn needs_rebuild(&self) -> bool {
        false
    }

    fn probe_query(&self) -> EncodedQuery {
        EncodedQuery::new(&())
    }

    fn item_ids(&self) -> Vec<String> {
        self.0.lock().items.keys().cloned().collect()
    }

    fn unhide_item(&self, _: &str) {}

    fn hide_item(&self, _: &str) {}

    fn delete_item(&self, _: &str) {}
}

fn new_table(disabled_terms: &[&str]) -> Arc<ItemTable> {
    let disabled = disabled_terms.iter().map(|name| (*name).to_owned()).collect();
    Arc::new(ItemTable::new(SlotHasher::new(&[7; 16]), SearchEngineKind::Exact, IndexSettings::default(), disabled, 0))
}

struct TestShard {
    table: Arc<ItemTable>,
    replica: ItemShardHandle,
    view: InMemoryView,
}

impl TestShard {
    fn new() -> TestShard {
        TestShard::without_terms(&[])
    }

    fn without_terms(disabled: &[&str]) -> TestShard {
        TestShard::open(&new_table(disabled), SlotRange { first: 0, end: SLOTS }, SplitRecord::default())
    }

    fn open(table: &Arc<ItemTable>, slots: SlotRange, split: SplitRecord) -> TestShard {
        let view = InMemoryView::default();
        let replica = ItemShardHandle::open(table.clone(), slots, &view, split).unwrap();
        TestShard { table: table.clone(), replica, view }
    }

    fn indexed(&self) -> IndexedShard<'_> {
        IndexedShard::new(&self.replica, || Ok(Arc::new(self.view.clone()))).unwrap()
    }

    fn searched(&self, request: &PreparedSearch) -> Result<SearchedShard<'_>> {
        let shard = ShardId::in_default_collection(Keyspace::Items, 0);
        let exclusions = ShardExclusions { shard, exclude: Vec::new(), seen: Default::default() };
        SearchedShard::new(&self.replica, request, exclusions, ShardHits::default())
    }

    fn create_items(&mut self, ids: &[&str]) {
        let item_ids = ids.iter().map(|id| ItemId::new(*id).unwrap()).collect();
        let command = ItemCommand::CreateStubs { item_ids };
        let mut tx = Transaction::new(&self.view);
        let (_, effects) = ItemShard::new(SlotHasher::new(&[7; 16])).apply(&mut tx, 1, command).unwrap();
        let batch = tx.into_batch();
        self.view.commit(batch);
        self.replica.apply_effects(&[effects]);
    }

    fn install_model(&self) -> Arc<Mutex<ReceivedLikes>> {
        let received = Arc::<Mutex<ReceivedLikes>>::default();
        let index = ModelIndex(Box::new(FakeRetriever(received.clone())));
        self.table.install_index(1, index, &[self.indexed()]).unwrap();
        received
    }

    fn start_search(&self, request: SearchRequest, timeout: Duration) -> TableSearch {
        let request = PreparedSearch::new(request, &self.table, true, Deadline::after(timeout)).unwrap();
        let shards = [self.searched(&request).unwrap()];
        TableSearch::new(Arc::new(request), &shards)
    }

    fn finish_search(&self, mut search: TableSearch) -> Result<ShardHits> {
        while search.result.is_none() {
            self.table.search(&mut [&mut search]);
        }
        search.result.unwrap()
    }

    /// Merges and publishes likes from a user shard. The empty id stands for the catalog.
    fn receive(&self, user_shard: u16, extends: Option<u64>, digest: u64, likes: &[(&str, i32)]) {
        let mut entries = Vec::new();
        for &(id, likes) in likes {
            let buckets = vec![BucketCounts { likes, ..BucketCounts::default() }];
            entries.push((id, PopularityCounts { event_count: likes.into(), buckets, ..PopularityCounts::default() }));
        }
        let virtual_worker = if likes[0].0.is_empty() { CATALOG_COUNTS_WORKER } else { 0 };
        let chunk =
            PopularityCountsChunk { virtual_worker, digest, extends, segments: vec![encode(&entries).to_vec()] };
        let user_shard = ShardId::in_default_collection(Keyspace::Users, user_shard);
        self.table.merge_counts(vec![(user_shard, &chunk)]).unwrap();
        self.table.publish_changed_counts();
    }
}

#[test]
fn a_new_index_receives_all_counts_and_is_ready_after_the_first_complete_round() {
    let mut shard = TestShard::new();
    let ids: Vec<String> = (0..2 * LIVE_COUNTS_BATCH_ITEMS + 1).map(|number| format!("i{number}")).collect();
    let ids: Vec<&str> = ids.iter().map(String::as_str).collect();
    shard.create_items(&ids);
    shard.receive(0, None, 1, &ids.iter().map(|id| (*id, 2)).collect::<Vec<_>>());
    shard.receive(0, None, 1, &[("", 9_000)]);

    let received = shard.install_model();
    assert_eq!(received.lock().items.values().filter(|likes| **likes == 2).count(), ids.len());
    assert_eq!(received.lock().catalog, 9_000);
    assert!(shard.replica.index(1).is_ok() && !shard.replica.is_version_ready(1));
    shard.replica.record_count_fetch_round(true);
    assert!(shard.replica.is_version_ready(1));
}

#[test]
fn a_directory_keeps_the_products_of_released_items() {
    let mut shard = TestShard::new();
    shard.create_items(&["small"]);
    let table = shard.table.clone();
    let variant = ItemId::new("small").unwrap();
    let in_directory = table.products("group", SlotSet::ALL);
    in_directory.set_product(&variant, Some(ItemId::new("shirt").unwrap()));
    let product = in_directory.product_fingerprint(&variant);

    drop(shard);
    table.release_closed_shards().unwrap();
    assert_eq!(in_directory.product_fingerprint(&variant), product);
    assert_ne!(table.products("group", SlotSet::ALL).product_fingerprint(&variant), product);
}

#[test]
fn counts_are_incomplete_until_every_user_shard_has_responded_once() {
    let mut shard = TestShard::new();
    shard.create_items(&["a"]);
    shard.install_model();
    assert!(shard.replica.ranks_by_incomplete_counts(Some(1)));
    while !shard.replica.has_popularity_counts() {
        shard.replica.record_count_fetch_round(false);
    }
    assert!(shard.replica.ranks_by_incomplete_counts(None), "giving up the wait does not complete the counts");

    shard.replica.record_count_fetch_round(true);
    shard.replica.record_count_fetch_round(false);
    assert!(!shard.replica.ranks_by_incomplete_counts(None));
}

#[test]
fn a_model_follows_extensions_replacements_new_items_and_the_anonymity_threshold() {
    let mut shard = TestShard::new();
    shard.create_items(&["a", "b"]);
    let received = shard.install_model();
    let likes = || received.lock().items.values().copied().collect::<Vec<u64>>();

    shard.receive(0, None, 1, &[("a", 2), ("b", 1), ("c", 4)]);
    shard.receive(1, None, 1, &[("a", 3)]);
    assert_eq!(likes(), [5, 1]);
    shard.receive(0, Some(1), 2, &[("a", 1), ("b", -1)]);
    shard.receive(0, Some(1), 2, &[("a", 1), ("b", -1)]);
    shard.receive(0, Some(7), 8, &[("a", 100)]);
    assert_eq!(likes(), [6, 0], "an extension should apply once, and only to the counts that it extends");
    shard.receive(0, None, 3, &[("b", 2), ("c", 4)]);
    assert_eq!(likes(), [3, 2]);

    shard.create_items(&["c"]);
    assert_eq!(likes(), [3, 2, 4]);
    shard.receive(0, None, 1, &[("", 20)]);
    shard.receive(1, None, 1, &[("", 30)]);
    assert_eq!(received.lock().catalog, 50);
    shard.table.set_anonymity_threshold(3);
    assert_eq!(likes(), [3, 0, 4]);
}

fn search_request(source: RetrievalSource) -> SearchRequest {
    SearchRequest {
        source,
        n: 10,
        shards: Vec::new(),
        scan_filter: None,
        products: None,
        formula: None,
        is_public: false,
        bulk: None,
    }
}

fn plain_search(query: &EncodedQuery) -> RetrievalRequest<'_> {
    RetrievalRequest { query, exclude: &[], seen_fingerprints: &[], allowed_items: None, sufficient_score: None }
}

#[test]
fn a_search_is_reused_only_for_the_same_query_exclusions_filter_and_length() {
    let shard = TestShard::new();
    let received = shard.install_model();
    let queries = [1u8, 2].map(|number| EncodedQuery::new(&number));
    let blocked = [ItemId::new("b").unwrap()];
    let subsets = [1, 2]
        .map(|len| ItemSubset::new(shard.table.filter_evaluator.item_numbering(), docent_index::Bitmap::all(len)));
    let plain = plain_search(&queries[0]);
    let searches = [
        plain,
        plain_search(&queries[1]),
        RetrievalRequest { exclude: &blocked, ..plain },
        RetrievalRequest { seen_fingerprints: &[7], ..plain },
        RetrievalRequest { allowed_items: Some(&subsets[0]), ..plain },
        RetrievalRequest { allowed_items: Some(&subsets[1]), ..plain },
    ];
    let index = shard.table.caching_searcher(1).unwrap();
    for count in 1..=searches.len() {
        assert!(index.search(&searches[..count], 10).into_iter().all(|hits| hits.unwrap().len() == 1));
        assert_eq!(received.lock().search_count, count, "only the last search of the batch is new");
    }

    received.lock().search_count = 0;
    for _ in 0..2 {
        index.search(&[plain], 11);
        assert_eq!(index.candidate_log_odds(&plain, 10, &[]).unwrap().len(), 1);
        assert_eq!(index.candidate_log_odds(&plain, 10, &["c"]).unwrap().len(), 2);
        assert_eq!(received.lock().search_count, 3);
    }
}

fn model_search(shard: &TestShard) -> TableSearch {
    let source = RetrievalSource::Model { version: 1, query: EncodedQuery::new(&1u8) };
    shard.start_search(search_request(source), Duration::from_secs(60))
}

#[test]
fn the_result_of_a_bulk_search_is_not_cached() {
    let shard = TestShard::new();
    let received = shard.install_model();
    let source = RetrievalSource::Model { version: 1, query: EncodedQuery::new(&1u8) };
    let request = SearchRequest { bulk: Some(BulkSearch { sufficient_score: Some(0.0) }), ..search_request(source) };
    shard.finish_search(shard.start_search(request, Duration::from_secs(60))).unwrap();
    shard.finish_search(model_search(&shard)).unwrap();
    assert_eq!(received.lock().search_count, 2);
}

#[test]
fn a_search_is_reused_until_the_items_the_counts_or_the_index_change() {
    fn scan(shard: &TestShard) {
        shard.finish_search(model_search(shard)).unwrap();
    }

    let mut shard = TestShard::new();
    let received = shard.install_model();
    let changes: [fn(&mut TestShard); 4] = [
        |shard| shard.create_items(&["a"]),
        |shard| shard.receive(0, None, 1, &[("a", 2)]),
        |shard| shard.table.set_anonymity_threshold(3),
        |shard| {
            let items_taken_down = vec![ItemId::new("a").unwrap()];
            shard.replica.apply_effects(&[ApplyEffects { items_taken_down, ..ApplyEffects::default() }]);
        },
    ];
    scan(&shard);
    for (number, change) in changes.into_iter().enumerate() {
        received.lock().search_count = 0;
        change(&mut shard);
        for is_repeated in [false, true] {
            assert_eq!(shard.table.is_search_cached(&model_search(&shard)), is_repeated);
            scan(&shard);
            assert_eq!(received.lock().search_count, 1, "after change {number}");
            shard.table.advance_to(1);
            shard.table.publish_changed_counts();
        }
    }

    let rebuilt = shard.install_model();
    scan(&shard);
    assert_eq!(rebuilt.lock().search_count, 1);
}

#[test]
fn an_upsert_discards_cached_searches_only_if_it_changes_visibility_or_what_the_model_reads() {
    let mut shard = TestShard::new();
    shard.install_model();
    shard.create_items(&["a"]);
    let stub = Item::stub(ItemId::new("a").unwrap());
    let restocked = Item { attributes: [("stock".to_owned(), "3".to_owned())].into(), ..stub.clone() };
    let renamed = Item { title: Some("Lamp".to_owned()), ..stub.clone() };
    let upserts =
        [(restocked, false, true), (stub.clone(), true, false), (stub, false, false), (renamed, false, false)];
    for (number, (item, is_taken_down, stays_cached)) in upserts.into_iter().enumerate() {
        shard.finish_search(model_search(&shard)).unwrap();
        let items_upserted = vec![ItemState::new(item, is_taken_down)];
        shard.replica.apply_effects(&[ApplyEffects { items_upserted, ..ApplyEffects::default() }]);
        assert_eq!(shard.table.is_search_cached(&model_search(&shard)), stays_cached, "after upsert {number}");
    }
}

#[test]
fn a_query_that_has_used_up_its_time_still_gets_the_popular_items() {
    let mut shard = TestShard::new();
    shard.create_items(&["a", "b"]);
    shard.replica.record_count_fetch_round(true);
    let plain = search_request(RetrievalSource::Popular(PopularitySearch::default()));
    assert_eq!(shard.finish_search(shard.start_search(plain, Duration::ZERO)).unwrap().hits.len(), 2);

    let by_category =
        RetrievalSource::Popular(PopularitySearch { category: Some("books".into()), ..Default::default() });
    let error = shard.finish_search(shard.start_search(search_request(by_category), Duration::ZERO)).unwrap_err();
    assert_eq!(error.kind, docent_types::ErrorKind::DeadlineExceeded, "a category may need a scan of the shard");
}
