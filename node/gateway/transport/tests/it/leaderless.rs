//! Tests that blocks still apply while the user's shard has no leader.

use crate::fake_cluster::*;
use docent_transport::HandlerGroups;
use docent_types::query::{
    BasketEvent, Degradation, ExplainVerdict, QuerySubject, RecommendRequest, RecommendResponse, RowsRequest,
};
use docent_types::{ErrorKind, Keyspace, NodeId};

/// The most popular item of the fake cluster.
const BLOCKED: &str = "i13";

/// Returns a cluster without leaders in which `ann` has blocked an item, and the nodes of her shard.
fn leaderless_cluster() -> (FakeCluster, Vec<NodeId>) {
    let fake = FakeCluster::new();
    fake.state().users.get_mut(&user_id("ann")).unwrap().blocks = vec![item_id(BLOCKED)];
    fake.state().leaders.clear();
    let nodes = fake.replica_nodes(shard_for_id(Keyspace::Users, "ann"));
    (fake, nodes)
}

fn shows_blocked_item(response: &RecommendResponse) -> bool {
    response.items.iter().any(|item| item.item_id.as_str() == BLOCKED)
}

#[tokio::test]
async fn a_block_applies_to_every_kind_of_query_although_one_follower_lacks_it() {
    let (fake, nodes) = leaderless_cluster();
    fake.state().down.insert(nodes[0]);
    fake.state().lagging.insert(nodes[1]);
    let gateway = fake.gateway();
    let basket = vec![BasketEvent { item_id: item_id("i1"), event_type: None, value: None, timestamp_ms: None }];
    let ann = user_id("ann");
    let subjects = [
        QuerySubject::User(ann.clone()),
        QuerySubject::Basket(basket, Some(ann.clone())),
        QuerySubject::Onboarding(Some(ann)),
    ];
    let mut queries = subjects.map(|subject| RecommendRequest { subject, ..request_for_user("ann", 5) }).to_vec();
    queries.push(RecommendRequest {
        candidates: Some(vec![item_id(BLOCKED), item_id("i2")]),
        ..request_for_user("ann", 5)
    });
    for response in gateway.recommendations().recommend_batch(queries.into_iter().map(Ok).collect()).await.unwrap() {
        let response = response.unwrap();
        assert!(!response.items.is_empty() && !shows_blocked_item(&response), "{response:?}");
    }
    assert_eq!(
        gateway.recommendations().explain(request_for_user("ann", 5), item_id(BLOCKED)).await.unwrap().verdict,
        ExplainVerdict::Blocked
    );
}

#[tokio::test]
async fn a_row_that_needs_the_history_fails_alone_and_the_other_rows_obey_blocks() {
    let (fake, _) = leaderless_cluster();
    let ann = user_id("ann");
    let popular = RecommendRequest::new(QuerySubject::Popular(Default::default()));
    let rows = [
        RecommendRequest::new(QuerySubject::BuyAgain(ann.clone(), None)),
        RecommendRequest { viewer: Some(ann.clone()), ..popular },
        RecommendRequest::new(QuerySubject::User(ann.clone())),
    ];
    let page = RowsRequest {
        user_id: Some(ann),
        rows: rows.map(Ok).to_vec(),
        at_ms: None,
        context: Default::default(),
        session: None,
        deadline_ms: 4_000,
    };
    let results = fake.gateway().recommendations().recommend_rows(page).await.unwrap();
    assert_eq!(results[0].as_ref().unwrap_err().kind, ErrorKind::Unavailable);

    let mut shown_ids = std::collections::BTreeSet::new();
    for result in &results[1..] {
        let response = result.as_ref().unwrap();
        assert!(!shows_blocked_item(response) && !response.coverage.degraded.is_empty(), "{response:?}");
        shown_ids.extend(response.items.iter().map(|item| &item.item_id));
    }
    assert_eq!(shown_ids.len(), 20);
}

#[tokio::test]
async fn the_blocks_of_an_account_hold_for_its_visitor() {
    let (fake, _) = leaderless_cluster();
    let (visitor, mut state) = user("visitor", None);
    state.merged_into = Some(user_id("ann"));
    fake.state().users.insert(visitor, state);
    let response = fake.gateway().recommendations().recommend(request_for_user("visitor", 5)).await.unwrap();
    assert!(response.items.len() == 5 && !shows_blocked_item(&response), "{response:?}");
}

#[tokio::test]
async fn without_a_leader_a_filter_on_the_users_attributes_fails_rather_than_show_muted_items() {
    let (fake, _) = leaderless_cluster();
    let mut request = request_for_user("ann", 5);
    request.rules.filter = Some("channel not in user.muted".into());
    let error = fake.gateway().recommendations().recommend(request).await.unwrap_err();
    assert!(error.kind == ErrorKind::Unavailable && error.message.contains("user's attributes"), "{error}");
}

#[tokio::test]
async fn with_only_one_of_three_replicas_the_list_is_empty_and_says_why() {
    let (fake, nodes) = leaderless_cluster();
    fake.state().down.extend([nodes[0], nodes[2]]);
    fake.state().lagging.insert(nodes[1]);
    let gateway = fake.gateway();
    let response = gateway.recommendations().recommend(request_for_user("ann", 5)).await.unwrap();
    assert!(response.items.is_empty() && response.warnings[0].contains("blocks could not be read"), "{response:?}");
    assert_eq!(response.coverage.degraded, [Degradation::UserState { shard: shard_for_id(Keyspace::Users, "ann") }]);
    assert_eq!(
        gateway.recommendations().explain(request_for_user("ann", 5), item_id(BLOCKED)).await.unwrap_err().kind,
        ErrorKind::Unavailable
    );
}
