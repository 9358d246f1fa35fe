//! Tests the contents of responses: exact ranking, exclusions, fallbacks, coverage, reasons and session tokens.

use crate::fake_cluster::*;
use docent_proto::internal::shard::ShardRequest;
use docent_transport::HandlerGroups;
use docent_types::query::{Degradation, ItemSource, RecommendRequest, RecommendResponse, ScoredItem, compare_by_rank};
use docent_types::*;
use std::collections::BTreeSet;

fn item_ids(response: &RecommendResponse) -> Vec<&str> {
    response.items.iter().map(|item| item.item_id.as_str()).collect()
}

fn is_model_search(request: &ShardRequest) -> bool {
    matches!(request, ShardRequest::Search(search) if search.source.model_version().is_some())
}

fn brute_force_top_n(fake: &FakeCluster, vector: [f32; 2], excluded: &[&str], n: usize) -> Vec<ScoredItem> {
    let mut scored = Vec::new();
    for (item_id, fake_item) in &fake.state().items {
        if fake_item.state.is_taken_down || excluded.contains(&item_id.as_str()) {
            continue;
        }
        if let Some(score) = fake_item.score(&vector) {
            scored.push(ScoredItem { item_id: item_id.clone(), score });
        }
    }
    scored.sort_by(compare_by_rank);
    scored.truncate(n);
    scored
}

fn scored_items(response: &RecommendResponse) -> Vec<ScoredItem> {
    response.items.iter().map(|item| ScoredItem { item_id: item.item_id.clone(), score: item.score }).collect()
}

#[tokio::test]
async fn the_merged_top_k_equals_brute_force_ties_included() {
    let fake = FakeCluster::new();
    {
        let mut cluster_state = fake.state();
        let ann = cluster_state.users.get_mut(&user_id("ann")).unwrap();
        ann.hidden = seen(["i14", "i29"]);
        ann.blocks = vec![item_id("i44")];
    }
    let gateway = fake.gateway();
    for n in [1, 7, 40] {
        let request = RecommendRequest { exclude_ids: vec![item_id("i59")], ..request_for_user("ann", n) };
        let response = gateway.recommendations().recommend(request).await.unwrap();
        assert_eq!(
            scored_items(&response),
            brute_force_top_n(&fake, [1.0, 0.5], &["i14", "i29", "i44", "i59"], n as usize)
        );
        assert!(response.items.iter().all(|item| item.source == ItemSource::Model));
        assert_eq!((response.model.version, response.coverage.items, response.coverage.answered), (VERSION, 60, 4));
        assert!(response.items.iter().all(|item| item.item.as_ref().is_some_and(|item| item.title.is_some())));
    }
}

#[tokio::test]
async fn only_the_items_of_the_page_are_read() {
    let fake = FakeCluster::new();
    fake.gateway().recommendations().recommend(request_for_user("ann", 10)).await.unwrap();
    let reads = fake.requests(|request| match request {
        ShardRequest::ReadItems(read) => Some(read.shards.iter().map(|(_, ids)| ids.len()).sum::<usize>()),
        _ => None,
    });
    assert_eq!(reads.iter().map(|(_, item_count)| *item_count).sum::<usize>(), 10);
}

#[tokio::test]
async fn exactly_n_items_are_returned_if_enough_are_eligible() {
    let fake = FakeCluster::new();
    // Half of the items have no embedding: only popularity can find them.
    for fake_item in fake.state().items.values_mut().skip(1).step_by(2) {
        fake_item.embedding = None;
    }
    let gateway = fake.gateway();
    let response = gateway.recommendations().recommend(request_for_user("ann", 50)).await.unwrap();
    assert_eq!(response.items.len(), 50);
    assert_eq!(item_ids(&response).into_iter().collect::<BTreeSet<_>>().len(), 50, "no item should be repeated");
    let sources: Vec<ItemSource> = response.items.iter().map(|item| item.source).collect();
    assert!(sources[..30].iter().all(|source| *source == ItemSource::Model));
    assert!(sources[30..].iter().all(|source| *source == ItemSource::Popular));
    let all = gateway.recommendations().recommend(request_for_user("ann", 1_000)).await.unwrap();
    assert_eq!(all.items.len(), 60, "every eligible item should be returned");
}

#[tokio::test]
async fn unknown_and_opted_out_users_get_popular_items_except_blocked_ones() {
    let fake = FakeCluster::new();
    {
        let mut cluster_state = fake.state();
        let ann = cluster_state.users.get_mut(&user_id("ann")).unwrap();
        ann.consent.recommend = false;
        ann.blocks = vec![item_id("i6")];
    }
    let gateway = fake.gateway();
    let unknown = gateway.recommendations().recommend(request_for_user("nobody", 8)).await.unwrap();
    assert!(unknown.items.iter().all(|item| item.source == ItemSource::Popular));
    assert!(unknown.coverage.degraded.is_empty());
    assert_eq!(item_ids(&unknown)[..3], ["i13", "i20", "i27"], "items with equal event counts should be ordered by id");
    assert!(item_ids(&unknown).contains(&"i6"));
    let opted_out = gateway.recommendations().recommend(request_for_user("ann", 8)).await.unwrap();
    assert!(
        opted_out.items.iter().all(|item| item.source == ItemSource::Popular) && !item_ids(&opted_out).contains(&"i6")
    );
    assert_eq!(fake.recipients(is_model_search).len(), 0);
}

#[tokio::test]
async fn a_leaderless_user_shard_gives_popular_items_and_a_degradation() {
    let fake = FakeCluster::new();
    let shard = shard_for_id(Keyspace::Users, "ann");
    fake.state().leaders.remove(&shard);
    let response = fake
        .gateway()
        .recommendations()
        .recommend(RecommendRequest { deadline_ms: 300, ..request_for_user("ann", 5) })
        .await
        .unwrap();
    assert!(response.items.len() == 5 && response.items.iter().all(|item| item.source == ItemSource::Popular));
    assert_eq!(response.coverage.degraded, [Degradation::UserState { shard }]);
}

#[tokio::test]
async fn an_unreachable_item_shard_is_reported_in_the_coverage() {
    let fake = FakeCluster::new();
    let shard = shard_for_id(Keyspace::Items, "i0");
    fake.state().unavailable_shards.insert(shard);
    let lost = fake.state().items_in_shard(shard).count();
    let response = fake.gateway().recommendations().recommend(request_for_user("ann", 10)).await.unwrap();
    assert_eq!(response.coverage.degraded, [Degradation::MissingShard { shard }]);
    assert_eq!((response.coverage.asked, response.coverage.answered), (4, 3));
    assert_eq!(response.coverage.items, 60 - lost as u64);
    assert_eq!(response.items.len(), 10);
}

#[tokio::test]
async fn a_query_fails_if_no_item_shard_responds_and_a_stale_shard_is_flagged() {
    let fake = FakeCluster::new();
    let shards: Vec<ShardId> = fake
        .state()
        .metadata
        .collections
        .default_collection()
        .shards_in_keyspace(Keyspace::Items)
        .map(|shard| shard.id)
        .collect();
    fake.state().stale.extend([shards[1]]);
    let degraded =
        fake.gateway().recommendations().recommend(request_for_user("ann", 3)).await.unwrap().coverage.degraded;
    assert!(matches!(degraded[..], [Degradation::StaleItems { shard, .. }] if shard == shards[1]), "{degraded:?}");
    fake.state().unavailable_shards.extend(shards);
    assert_eq!(
        fake.gateway().recommendations().recommend(request_for_user("ann", 3)).await.unwrap_err().kind,
        ErrorKind::Unavailable
    );
}

#[tokio::test]
async fn reasons_have_titles_and_never_name_what_is_blocked_or_taken_down() {
    let fake = FakeCluster::new();
    let explain = || RecommendRequest { explain: true, ..request_for_user("ann", 4) };
    let response = fake.gateway().recommendations().recommend(explain()).await.unwrap();
    let first = &response.items[0].reasons;
    assert_eq!(
        first.iter().map(|reason| reason.title.as_deref()).collect::<Vec<_>>(),
        [Some("Title 1"), Some("Title 2")]
    );
    fake.state().items.get_mut(&item_id("i1")).unwrap().state.is_taken_down = true;
    fake.state().users.get_mut(&user_id("ann")).unwrap().blocks = vec![item_id("i2")];
    let response = fake.gateway().recommendations().recommend(explain()).await.unwrap();
    assert!(response.items.iter().all(|item| item.reasons.is_empty()));
}

#[tokio::test]
async fn each_shard_is_sent_only_its_own_exclusions() {
    let fake = FakeCluster::new();
    let items: Vec<ItemId> = fake.state().items.keys().cloned().collect();
    fake.state().users.get_mut(&user_id("ann")).unwrap().hidden = seen(items.iter().map(ItemId::as_str));
    assert!(fake.gateway().recommendations().recommend(request_for_user("ann", 5)).await.unwrap().items.is_empty());
    let filters = fake.requests(|request| match request {
        ShardRequest::Search(search) if is_model_search(request) => Some(search.shards.clone()),
        _ => None,
    });
    let mut excluded = 0;
    for filter in filters.iter().flat_map(|(_, filters)| filters) {
        let own_slots = fake_cluster_metadata().collections.default_collection().shards[&filter.shard].slots;
        let own = seen(items.iter().map(ItemId::as_str)).into_iter().find(|(slots, _)| *slots == own_slots);
        assert_eq!(own.map(|(_, fingerprints)| fingerprints), Some(filter.seen.clone()));
        excluded += filter.seen.as_slice().len();
    }
    assert_eq!(excluded, 60);
}

#[tokio::test]
async fn without_a_live_model_popular_items_are_returned_as_version_0() {
    let fake = FakeCluster::new();
    fake.state().metadata.collections.default_collection_mut().live = None;
    let response = fake.gateway().recommendations().recommend(request_for_user("ann", 5)).await.unwrap();
    assert_eq!(response.model.version, 0);
    assert!(response.items.len() == 5 && response.items.iter().all(|item| item.source == ItemSource::Popular));
}

#[tokio::test]
async fn similar_items_leave_out_the_item_itself_and_unknown_items_are_not_found() {
    let fake = FakeCluster::new();
    fake.state().items.get_mut(&item_id("i2")).unwrap().embedding = None;
    let gateway = fake.gateway();
    let similar = |id: &str| similar_to(id, 5);
    let response = gateway.recommendations().recommend(similar("i4")).await.unwrap();
    assert_eq!(scored_items(&response), brute_force_top_n(&fake, [4.0, 1.0], &["i4"], 5));
    assert!(response.items.iter().all(|item| item.source == ItemSource::Similar));
    assert!(
        gateway.recommendations().recommend(similar("i2")).await.unwrap().items.is_empty(),
        "an item without an embedding should have no similar items"
    );
    assert_eq!(gateway.recommendations().recommend(similar("nothing")).await.unwrap_err().kind, ErrorKind::NotFound);
}

#[tokio::test]
async fn a_user_whom_the_model_cannot_score_gets_popular_items() {
    let fake = FakeCluster::new();
    fake.state().users.get_mut(&user_id("ann")).unwrap().query = None;
    let response = fake.gateway().recommendations().recommend(request_for_user("ann", 5)).await.unwrap();
    assert!(
        response.items.iter().all(|item| item.source == ItemSource::Popular) && response.coverage.degraded.is_empty()
    );
}

#[tokio::test]
async fn the_stated_time_reaches_the_model_on_every_page() {
    const AT_MS: i64 = 1_000;
    let fake = FakeCluster::new();
    let gateway = fake.gateway();
    let first = gateway
        .recommendations()
        .recommend(RecommendRequest { at_ms: Some(AT_MS), ..request_for_user("ann", 5) })
        .await
        .unwrap();
    gateway
        .recommendations()
        .recommend(RecommendRequest { cursor: first.cursor, ..request_for_user("ann", 5) })
        .await
        .unwrap();
    let times = fake.requests(|request| match request {
        ShardRequest::UserState { at_ms, .. } => Some(*at_ms),
        _ => None,
    });
    assert!(times.len() >= 2 && times.iter().all(|(_, at_ms)| *at_ms == Some(AT_MS)), "{times:?}");
}

#[tokio::test]
async fn popular_items_are_merged_by_count() {
    let popular = RecommendRequest { exclude_ids: vec![item_id("i13")], ..most_popular(9) };
    let response = FakeCluster::new().gateway().recommendations().recommend(popular).await.unwrap();
    assert_eq!(item_ids(&response), ["i20", "i27", "i34", "i41", "i48", "i55", "i6", "i12", "i19"]);
}

#[tokio::test]
async fn an_issued_session_token_is_accepted_and_any_other_is_rejected() {
    let gateway = FakeCluster::new().gateway();
    let response = gateway.recommendations().recommend(request_for_user("ann", 1)).await.unwrap();
    let with_session =
        |session: &str| RecommendRequest { session: Some(session.to_owned()), ..request_for_user("ann", 1) };
    assert_eq!(
        gateway.recommendations().recommend(with_session(&response.session)).await.unwrap().session,
        response.session
    );
    let error = gateway.recommendations().recommend(with_session("made up")).await.unwrap_err();
    assert_eq!((error.kind, error.field.as_deref()), (ErrorKind::Invalid, Some("session")));
}

#[tokio::test]
async fn a_user_query_that_times_out_is_reported_and_exclusions_still_apply() {
    let fake = FakeCluster::new();
    {
        let mut cluster_state = fake.state();
        let ann = cluster_state.users.get_mut(&user_id("ann")).unwrap();
        ann.query = None;
        ann.has_fold_in_failed = true;
        ann.hidden = seen(["i13"]);
        ann.blocks = vec![item_id("i20")];
    }
    let response = fake.gateway().recommendations().recommend(request_for_user("ann", 3)).await.unwrap();
    assert_eq!(item_ids(&response), ["i27", "i34", "i41"], "expected the popular items without i13 and i20");
    let shard = shard_for_id(Keyspace::Users, "ann");
    assert_eq!(response.coverage.degraded, [Degradation::UserState { shard }]);
}

#[tokio::test]
async fn an_item_taken_down_between_scan_and_hydration_leaves_no_gap() {
    let fake = FakeCluster::new();
    let best = brute_force_top_n(&fake, [1.0, 0.5], &[], 5);
    for item in &best[..4] {
        fake.state().items.get_mut(&item.item_id).unwrap().state.is_taken_down = true;
    }
    fake.state().is_scan_behind = true;
    let gateway = fake.gateway();
    let response = gateway.recommendations().recommend(request_for_user("ann", 10)).await.unwrap();
    assert_eq!(scored_items(&response), brute_force_top_n(&fake, [1.0, 0.5], &[], 10));
    let popular = gateway.recommendations().recommend(most_popular(10)).await.unwrap();
    assert_eq!(popular.items.len(), 10);
    let similar = similar_to("i1", 10);
    assert_eq!(
        scored_items(&gateway.recommendations().recommend(similar).await.unwrap()),
        brute_force_top_n(&fake, [1.0, 1.0], &["i1"], 10)
    );
}

#[tokio::test]
async fn paging_fails_while_the_remaining_items_are_unavailable_and_resumes_afterwards() {
    let fake = FakeCluster::new();
    fake.state().unavailable_shards.insert(shard_for_id(Keyspace::Items, "i0"));
    let first = fake.gateway().recommendations().recommend(request_for_user("ann", 60)).await.unwrap();
    let next = RecommendRequest { cursor: first.cursor, ..request_for_user("ann", 60) };
    assert_eq!(
        fake.gateway().recommendations().recommend(next.clone()).await.unwrap_err().kind,
        ErrorKind::Unavailable
    );
    fake.state().unavailable_shards.clear();
    let last = fake.gateway().recommendations().recommend(next).await.unwrap();
    assert_eq!((first.items.len() + last.items.len(), last.cursor), (60, None));
}

#[tokio::test]
async fn a_session_from_a_future_epoch_or_another_cluster_is_replaced() {
    let other_cluster = FakeCluster::new();
    other_cluster.state().metadata.collections.default_collection_mut().live.as_mut().unwrap().epoch += 5;
    let ahead = other_cluster.gateway().recommendations().recommend(request_for_user("ann", 1)).await.unwrap().session;
    other_cluster.state().metadata.cluster.as_mut().unwrap().id.0 += 1;
    let foreign =
        other_cluster.gateway().recommendations().recommend(request_for_user("ann", 1)).await.unwrap().session;

    let gateway = FakeCluster::new().gateway();
    let fresh = gateway.recommendations().recommend(request_for_user("ann", 1)).await.unwrap().session;
    for (session, warnings) in [(ahead, 0), (foreign, 1)] {
        let response = gateway
            .recommendations()
            .recommend(RecommendRequest { session: Some(session), ..request_for_user("ann", 1) })
            .await
            .unwrap();
        assert_eq!((&response.session, response.warnings.len()), (&fresh, warnings));
    }
}
