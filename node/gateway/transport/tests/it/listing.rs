//! Tests the listings of items, users and jobs: pages across shards, cursors, outages and permissions.

use crate::fake_cluster::*;
use crate::http::send;
use docent_gateway::Gateway;
use docent_gateway::identity::principal::Principal;
use docent_proto::internal::shard::ShardRequest;
use docent_transport::HandlerGroups;
use docent_types::api_key::Role;
use docent_types::listing::PageRequest;
use docent_types::metadata::TrainingJob;
use docent_types::schema::spec::SchemaSpec;
use docent_types::*;
use serde_json::Value;
use std::collections::BTreeSet;

async fn get(gateway: &Gateway, path: &str) -> Value {
    let (status, body) = send(gateway, "GET", path, "").await;
    assert_eq!(status, 200, "{path}: {body}");
    body
}

/// Follows the cursors of `/v1/{collection}` and returns the entries of each page. Every page uses a new gateway.
async fn all_pages(fake: &FakeCluster, collection: &str, limit: usize) -> Vec<Vec<Value>> {
    let mut pages = Vec::new();
    let mut path = format!("/v1/{collection}?limit={limit}");
    loop {
        let page = get(&fake.gateway(), &path).await;
        pages.push(page[collection].as_array().unwrap().clone());
        let Some(cursor) = page["next_cursor"].as_str() else { return pages };
        path = format!("/v1/{collection}?limit={limit}&cursor={cursor}");
    }
}

fn page_sizes(pages: &[Vec<Value>]) -> Vec<usize> {
    pages.iter().map(Vec::len).collect()
}

#[tokio::test]
async fn pages_are_filled_across_shards_in_one_order_and_the_last_has_no_cursor() {
    let fake = FakeCluster::new();
    let items = all_pages(&fake, "items", 1_000).await.concat();
    assert_eq!(items.iter().map(|item| item["item_id"].to_string()).collect::<BTreeSet<_>>().len(), 60);
    for limit in [1, 20, 60] {
        let pages = all_pages(&fake, "items", limit).await;
        assert_eq!(page_sizes(&pages), vec![limit; 60 / limit]);
        assert_eq!(pages.concat(), items);
    }

    fake.state().users.extend((0..24).map(|number| user(&format!("u{number}"), None)));
    assert_eq!(page_sizes(&all_pages(&fake, "users", 10).await), [10, 10, 5]);
}

#[tokio::test]
async fn a_page_asks_only_the_shards_that_it_needs() {
    let fake = FakeCluster::new();
    get(&fake.gateway(), "/v1/items?limit=1").await;
    let requests = fake.requests(|request| match request {
        ShardRequest::ListItems(list) => Some(list.shard),
        _ => None,
    });
    assert_eq!(requests.iter().map(|(_, shard)| shard).collect::<BTreeSet<_>>().len(), 1);
}

#[tokio::test]
async fn a_cursor_survives_new_leaders_and_the_deletion_of_the_items_around_it() {
    let fake = FakeCluster::new();
    let items = fake.gateway().items().list_items(PageRequest::default()).await.unwrap().entries;
    let first_page = fake.gateway().items().list_items(PageRequest { limit: Some(10), cursor: None }).await.unwrap();
    {
        let mut state = fake.state();
        state.leaders = state
            .metadata
            .collections
            .default_collection()
            .shards
            .values()
            .map(|shard| (shard.id, shard.replicas[1].node))
            .collect();
        for deleted in &items[9..11] {
            state.items.remove(&deleted.item.item_id);
        }
    }
    let rest =
        fake.gateway().items().list_items(PageRequest { limit: None, cursor: first_page.next_cursor }).await.unwrap();
    assert_eq!(rest.entries, items[11..]);
}

#[tokio::test]
async fn an_unreachable_shard_fails_the_page() {
    let fake = FakeCluster::new();
    fake.state().leaders.remove(&ShardId::in_default_collection(Keyspace::Items, 2));
    let error = fake.gateway().items().list_items(PageRequest::default()).await.unwrap_err();
    assert!(error.message.contains("items/2"), "{error}");
}

#[tokio::test]
async fn bad_limits_and_damaged_or_foreign_cursors_are_rejected() {
    let fake = FakeCluster::new();
    let gateway = fake.gateway();
    let page = get(&gateway, "/v1/items?limit=1").await;
    let cursor = page["next_cursor"].as_str().unwrap();
    let cases = [
        ("/v1/items?limit=0".to_owned(), "limit"),
        ("/v1/users?limit=1001".to_owned(), "limit"),
        ("/v1/jobs?limit=ten".to_owned(), "limit"),
        ("/v1/items?offset=5".to_owned(), "offset"),
        ("/v1/items?cursor=nonsense".to_owned(), "cursor"),
        (format!("/v1/items?cursor={}", &cursor[4..]), "cursor"),
        (format!("/v1/items?cursor={}", "A".repeat(2_000)), "cursor"),
        (format!("/v1/users?cursor={cursor}"), "cursor"),
        (format!("/v1/jobs?cursor={cursor}"), "cursor"),
    ];
    for (path, field) in cases {
        let (status, body) = send(&gateway, "GET", &path, "").await;
        assert_eq!(status, 400, "{path}: {body}");
        assert_eq!(body["error"]["field"], field, "{path}: {body}");
    }

    let request = PageRequest { limit: None, cursor: Some(cursor.to_owned()) };
    fake.state().metadata.cluster.as_mut().unwrap().placement_key = [8; 16];
    let other_cluster = fake.gateway();
    assert_eq!(other_cluster.items().list_items(request.clone()).await.unwrap_err().kind, ErrorKind::Invalid);
}

#[tokio::test]
async fn reading_whole_shards_needs_another_role_than_serving_a_shop() {
    let principal = Principal::with_roles(&[Role::Ingest, Role::Query]);
    let gateway = FakeCluster::new().gateway().with_principal(principal);
    for path in ["/v1/users", "/v1/items"] {
        assert_eq!(send(&gateway, "GET", path, "").await.0, 403, "{path}");
    }
    let dry_run = gateway.schema().apply_schema(SchemaSpec::default(), true).await;
    assert_eq!(dry_run.unwrap_err().kind, ErrorKind::PermissionDenied);
}

#[tokio::test]
async fn jobs_are_listed_in_pages_and_read_singly() {
    let fake = FakeCluster::new();
    for id in [2, 3, 7] {
        fake.state()
            .metadata
            .collections
            .default_collection_mut()
            .jobs
            .insert(id, TrainingJob { id, ..crate::document::job() });
    }
    let pages = all_pages(&fake, "jobs", 2).await;
    assert_eq!(page_sizes(&pages), [2, 1]);
    let gateway = fake.gateway();
    assert_eq!(get(&gateway, "/v1/jobs/7").await, pages[1][0]);
    assert_eq!(send(&gateway, "GET", "/v1/jobs/4", "").await.0, 404);
    assert_eq!(send(&gateway, "GET", "/v1/jobs/latest", "").await.0, 400);
}

#[tokio::test]
async fn the_document_states_the_default_and_the_maximum_limit() {
    let document = get(&FakeCluster::new().gateway(), "/v1/openapi.json").await;
    let limit = &document["paths"]["/v1/items"]["get"]["parameters"][0]["schema"];
    assert_eq!(limit["default"].as_f64(), Some(100.0));
    assert_eq!(limit["maximum"].as_f64(), Some(1_000.0));
}
