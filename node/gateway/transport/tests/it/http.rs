//! Tests the HTTP API through the query port's router: the errors for invalid input, and the shape of responses.

use crate::fake_cluster::*;
use axum::body::Body;
use axum::http::{Request, StatusCode};
use docent_gateway::{Gateway, GatewaySettings};
use docent_transport::ListenScope;
use docent_types::*;
use serde_json::Value;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tower::ServiceExt;

/// Sends a request, and fails the test if the response does not match the OpenAPI document.
pub(crate) async fn send(gateway: &Gateway, method: &str, path: &str, body: impl Into<Body>) -> (StatusCode, Value) {
    let router =
        docent_transport::service(gateway.clone(), Arc::new(|| "docent_up 1\n".to_owned()), ListenScope::Loopback);
    let request = Request::builder().method(method).uri(path).body(body.into()).unwrap();
    let response = router.oneshot(request).await.unwrap();
    let status = response.status();
    let bytes = axum::body::to_bytes(response.into_body(), 16 << 20).await.unwrap();
    let value =
        serde_json::from_slice(&bytes).unwrap_or_else(|_| Value::String(String::from_utf8_lossy(&bytes).into_owned()));
    crate::document::check(method, path, status.as_u16(), &value);
    (status, value)
}

/// A request's method, path and body, followed by the expected status, error kind and error field (empty for none).
type HttpTestCase = (&'static str, &'static str, &'static str, u16, &'static str, &'static str);

const CASES: &[HttpTestCase] = &[
    ("POST", "/v1/events", "{", 400, "invalid", "body"),
    ("POST", "/v1/events", r#"{"events":null}"#, 400, "invalid", "events"),
    ("POST", "/v1/events", r#"{"events":[],"x":1}"#, 400, "invalid", "x"),
    ("POST", "/v1/events", r#"{"events":[{"user_id":1.5,"item_id":"i"}]}"#, 400, "invalid", "events[0].user_id"),
    (
        "POST",
        "/v1/events",
        r#"{"events":[{"user_id":"u","item_id":"i","value":1e999}]}"#,
        400,
        "invalid",
        "events[0].value",
    ),
    ("POST", "/v1/recommend", r#"{"user_id":"ann","n":0}"#, 400, "invalid", "n"),
    ("POST", "/v1/recommend", r#"{"user_id":"ann","n":1001}"#, 400, "invalid", "n"),
    ("POST", "/v1/recommend", r#"{"user_id":"ann","n":-1}"#, 400, "invalid", "n"),
    ("POST", "/v1/recommend", r#"{"user_id":""}"#, 400, "invalid", "user_id"),
    ("POST", "/v1/recommend", r#"{"user_id":"ann","exclude_ids":["a",""]}"#, 400, "invalid", "exclude_ids[1]"),
    ("POST", "/v1/recommend", r#"{"user_id":"ann","deadline_ms":30001}"#, 400, "invalid", "deadline_ms"),
    ("GET", "/v1/explain/ann/i1?deadline_ms=30001", "", 400, "invalid", "deadline_ms"),
    ("GET", "/v1/popular?deadline_ms=", "", 400, "invalid", "deadline_ms"),
    ("POST", "/v1/recommend", r#"{"user_id":"ann","session":"zz"}"#, 400, "invalid", "session"),
    ("POST", "/v1/recommend", r#"{"user_id":"ann","cursor":"c"}"#, 400, "invalid", "cursor"),
    ("POST", "/v1/recommend", r#"{"user_id":"ann","diversity":2}"#, 400, "invalid", "diversity"),
    ("POST", "/v1/recommend", r#"{"user_id":"ann","scenario":"none"}"#, 404, "not_found", "scenario"),
    ("POST", "/v1/recommend", r#"{"user_id":"ann","filter":"price <"}"#, 400, "invalid", "filter"),
    ("POST", "/v1/recommend", r#"{"item_ids":[],"events":[]}"#, 400, "invalid", "events"),
    ("GET", "/v1/popular?include_seen=true", "", 400, "invalid", "include_seen"),
    ("PUT", "/v1/scenarios/Home", "{}", 400, "invalid", "name"),
    ("PUT", "/v1/scenarios/a", r#"{"boost":[{"filter":"(","factor":2}]}"#, 400, "invalid", "a.boost[0].filter"),
    ("PUT", "/v1/scenarios/a", r#"{"boost":[{"filter":"x","factor":0}]}"#, 400, "invalid", "a.boost[0].factor"),
    ("PUT", "/v1/scenarios/a", r#"{"pins":[{"item_id":"x","position":0}]}"#, 400, "invalid", "a.pins[0].position"),
    ("PUT", "/v1/scenarios/a", r#"{"reserve":[{"filter":"a"}]}"#, 400, "invalid", "a.reserve[0].count"),
    ("PUT", "/v1/scenarios/a", r#"{"reserve":[{"filter":"(","count":1}]}"#, 400, "invalid", "a.reserve[0].filter"),
    ("PUT", "/v1/scenarios/a", r#"{"caps":[{"by":"popularity","max":1}]}"#, 400, "invalid", "a.caps[0].by"),
    ("POST", "/v1/recommend", r#"{"user_id":"ann","min_coverage":0.5}"#, 501, "unsupported", "min_coverage"),
    ("GET", "/v1/users/ann/recommendations?n=0", "", 400, "invalid", "n"),
    ("GET", "/v1/users/ann/recommendations?n=ten", "", 400, "invalid", "n"),
    ("GET", "/v1/users/ann/recommendations?n=1&n=2", "", 400, "invalid", "n"),
    ("GET", "/v1/users/ann/recommendations?colour=red", "", 400, "invalid", "colour"),
    ("GET", "/v1/users/ann/recommendations?min_coverage=1", "", 501, "unsupported", "min_coverage"),
    ("GET", "/v1/users/ann/recommendations?exploration=NaN", "", 400, "invalid", "exploration"),
    ("PUT", "/v1/scenarios/a", r#"{"serendipity":-1}"#, 400, "invalid", "a.serendipity"),
    ("POST", "/v1/recommend", r#"{"user_id":"ann","at":-1}"#, 400, "invalid", "at"),
    ("POST", "/v1/recommend", r#"{"user_id":"ann","at":"9000-01-01T00:00:00Z"}"#, 400, "invalid", "at"),
    ("GET", "/v1/users/ann/recommendations?at=noon", "", 400, "invalid", "at"),
    ("POST", "/v1/recommend", r#"{"list":"cheap"}"#, 400, "invalid", "list"),
    ("POST", "/v1/recommend", r#"{"list":"buy_again"}"#, 400, "invalid", "user_id"),
    ("POST", "/v1/recommend", r#"{"list":"bought_together","item_ids":[]}"#, 400, "invalid", "item_ids"),
    ("POST", "/v1/recommend", r#"{"list":"similar","item_ids":["i1","i2"]}"#, 400, "invalid", "item_ids"),
    ("POST", "/v1/recommend", r#"{"user_id":"ann","event_types":["play"]}"#, 400, "invalid", "event_types"),
    ("GET", "/v1/users/ann/buy-again?event_types=paly", "", 409, "conflict", "event_types"),
    ("POST", "/v1/recommend:rows", r#"{"rows":[]}"#, 400, "invalid", "rows"),
    ("POST", "/v1/recommend:rows", r#"{"rows":[{},{},{},{},{},{},{},{},{},{},{}]}"#, 400, "invalid", "rows"),
    ("GET", "/v1/users/ann/recommendations?user_id=bob", "", 400, "invalid", "user_id"),
    ("GET", "/v1/popular?session_id=", "", 400, "invalid", "session_id"),
    ("GET", "/v1/onboarding?user_id=", "", 400, "invalid", "user_id"),
    ("GET", "/v1/users/ann/recommendations?exclude_ids=%ff", "", 400, "invalid", "exclude_ids"),
    ("GET", "/v1/users/%ff/recommendations", "", 400, "invalid", "path"),
    ("GET", "/v1/trending?window=30m", "", 400, "invalid", "window"),
    ("GET", "/v1/trending?window=0h", "", 400, "invalid", "window"),
    ("POST", "/v1/recommend", r#"{"user_id":"ann","window":"1h"}"#, 400, "invalid", "window"),
    ("GET", "/v1/popular?profile=true", "", 400, "invalid", "profile"),
    ("GET", "/v1/users/nobody", "", 404, "not_found", "user_id"),
    ("GET", "/v1/users/nobody/consent", "", 404, "not_found", "user_id"),
    ("GET", "/v1/receipts/forged", "", 404, "not_found", "receipt_id"),
    ("PUT", "/v1/users/ann/consent", r#"{"collect":true}"#, 400, "invalid", "recommend"),
    ("PUT", "/v1/users/ann/blocks", r#"{"item_ids":[""]}"#, 400, "invalid", "item_ids[0]"),
    ("PUT", "/v1/users", r#"{"users":[{"user_id":"a"},{"user_id":""}]}"#, 400, "invalid", "users[1].user_id"),
    ("PUT", "/v1/items/i1", r#"{"published":"tomorrow"}"#, 400, "invalid", "published"),
    ("PUT", "/v1/items/i1", r#"{"categories":[""]}"#, 400, "invalid", "categories"),
    ("PUT", "/v1/items", r#"{"items":[{"item_id":"a","titel":"x"}]}"#, 400, "invalid", "items[0].titel"),
    ("GET", "/v1/items/nothing", "", 404, "not_found", "item_id"),
    ("GET", "/v1/items/nothing/similar", "", 404, "not_found", "item_id"),
    ("POST", "/v1/items/nothing:take-down", "", 404, "not_found", "item_id"),
    ("POST", "/v1/items/i1:explode", "", 405, "invalid", "method"),
    ("POST", "/v1/items/nothing%3Atake-down", "", 404, "not_found", "item_id"),
    ("PUT", "/v1/items/i1:restore", "{}", 405, "invalid", "method"),
    ("GET", "/v1/items/i1%3Arestore", "", 404, "not_found", "item_id"),
    ("GET", "/v1/jobs/7:cancel", "", 405, "invalid", "method"),
    // The model of the fake cluster has not learned from orders.
    ("GET", "/v1/items/i1/bought-together", "", 409, "conflict", ""),
    ("POST", "/v1/models/77", "", 404, "not_found", ""),
    ("PUT", "/v1/items/i1", "[]", 400, "invalid", "body"),
    ("PUT", "/v1/items/i1", "{} {}", 400, "invalid", "body"),
    ("PUT", "/v1/items", r#"{"items":[["i1"]]}"#, 400, "invalid", "items[0]"),
    ("PUT", "/v1/users/ann", r#"{"consent":[true,true,true]}"#, 400, "invalid", "consent"),
    ("PUT", "/v1/schema", r#"{"types":{"x":["neutral"]}}"#, 400, "invalid", "types.x"),
    (
        "PATCH",
        "/v1/items",
        r#"{"items":[{"item_id":"nothing","categories":[""]}]}"#,
        400,
        "invalid",
        "items[0].categories",
    ),
    ("PATCH", "/v1/items/i1", r#"{"attributes":{"":null}}"#, 400, "invalid", "attributes"),
    ("POST", "/v1/recommend", r#"{"user_id":"ann","session_id":""}"#, 400, "invalid", "session_id"),
    ("POST", "/v1/recommend", r#"{"user_id":"ann","exclude_own":"brand"}"#, 409, "conflict", "exclude_own"),
    ("PUT", "/v1/schema", r#"{"types":{"x":{"meaning":"nice"}}}"#, 400, "invalid", "types.x.meaning"),
    ("PUT", "/v1/schema", r#"{"types":{"x":{"meaning":"neutral","hides":"soon"}}}"#, 400, "invalid", "types.x.hides"),
    ("PUT", "/v1/schema", r#"{"types":{"x":{"meaning":"neutral","weight":-1}}}"#, 400, "invalid", "types.x.weight"),
    ("PUT", "/v1/schema", r#"{"types":{},"typos":1}"#, 400, "invalid", "typos"),
    ("POST", "/v1/models/77:activate", "", 404, "not_found", ""),
    ("POST", "/v1/models/x:activate", "", 400, "invalid", "version"),
    ("POST", "/v1/models/77:activate?force=perhaps", "", 400, "invalid", "force"),
    ("POST", "/v1/models/77:activate?sure=true", "", 400, "invalid", "sure"),
    ("POST", "/v1/models/77:activate?force=true", "", 404, "not_found", ""),
    ("POST", "/v1/models:rollback", "", 409, "conflict", ""),
    ("POST", "/v1/jobs", r#"{"dim":0}"#, 400, "invalid", "dim"),
    ("POST", "/v1/jobs", r#"{"regularization":1e308}"#, 400, "invalid", "regularization"),
    ("POST", "/v1/placement", r#"{"action":"drain","node":2,"dryrun":true}"#, 400, "invalid", "dryrun"),
    ("POST", "/v1/placement", r#"{"action":"drain","node":2,"shard":"users/1"}"#, 400, "invalid", "action"),
    ("POST", "/v1/placement?dry_run=true", r#"{"action":"drain","node":2}"#, 400, "invalid", "dry_run"),
    ("DELETE", "/v1/items/i1?dry_run=true", "", 400, "invalid", "dry_run"),
    ("POST", "/v1/items/i1:take-down", r#"{"restore":true}"#, 400, "invalid", "restore"),
    ("POST", "/v1/models/77:activate", r#"{"force":true}"#, 400, "invalid", "force"),
    ("POST", "/v1/jobs", r#"{"depth":3}"#, 400, "invalid", "depth"),
    ("GET", "/v1/nowhere", "", 404, "not_found", ""),
    ("PATCH", "/v1/popular", "", 405, "invalid", "method"),
];

#[tokio::test]
async fn bad_input_gets_its_status_kind_and_field() {
    let gateway = FakeCluster::new().gateway();
    for (method, path, body, status, kind, field) in CASES {
        let (actual_status, response) = send(&gateway, method, path, *body).await;
        let error = &response["error"];
        let expected = (*status, *kind, *field);
        assert_eq!(
            (actual_status.as_u16(), error["kind"].as_str().unwrap_or(""), error["field"].as_str().unwrap_or("")),
            expected,
            "{method} {path} {body}: {response}"
        );
        assert!(!error["message"].as_str().unwrap().is_empty());
    }
}

#[tokio::test]
async fn an_object_and_its_actions_each_name_their_own_methods() {
    let router = docent_transport::service(FakeCluster::new().gateway(), Arc::new(String::new), ListenScope::Loopback);
    for (path, expected) in [("/v1/jobs/7", "GET,HEAD"), ("/v1/jobs/7:cancel", "POST"), ("/v1/popular", "GET,HEAD")] {
        let request = Request::builder().method("PUT").uri(path).body(Body::empty()).unwrap();
        let response = router.clone().oneshot(request).await.unwrap();
        assert_eq!((response.status().as_u16(), response.headers()["allow"].to_str().unwrap()), (405, expected));
    }
}

#[tokio::test]
async fn a_request_that_is_rejected_for_its_head_is_read_to_its_end() {
    let router = docent_transport::service(FakeCluster::new().gateway(), Arc::new(String::new), ListenScope::Loopback);
    for path in ["/v1/items/i1", "/v1/items", "/v1/items?dry_run=true", "/v1/items/i1:restore", "/v1/popular"] {
        let is_read = Arc::new(AtomicBool::new(false));
        let is_read_by_router = is_read.clone();
        let body = Body::from_stream(futures::stream::once(async move {
            is_read_by_router.store(true, Ordering::Relaxed);
            Ok::<_, std::io::Error>("{}")
        }));
        let request = Request::builder().method("PUT").uri(path).header("if-match", "1").body(body).unwrap();
        let response = router.clone().oneshot(request).await.unwrap();
        assert!(response.status().is_client_error() && is_read.load(Ordering::Relaxed), "{path}");
    }
}

#[tokio::test]
async fn a_parameter_may_contain_the_replacement_character_but_no_invalid_utf_8() {
    let gateway = FakeCluster::new().gateway();
    assert_eq!(send(&gateway, "GET", "/v1/popular?&exclude_ids=%EF%BF%BD", "").await.0, 200);
    let (status, response) = send(&gateway, "GET", "/v1/popular?n=1&&exclude_ids=%EF%BF", "").await;
    assert_eq!((status.as_u16(), response["error"]["field"].as_str()), (400, Some("exclude_ids")));
}

#[tokio::test]
async fn a_body_that_is_not_utf_8_or_too_large_is_refused() {
    let gateway = FakeCluster::new().gateway();
    let (status, response) = send(&gateway, "POST", "/v1/events", b"{\"events\":\n[\"\xff\"]}".to_vec()).await;
    assert_eq!(status, 400);
    assert!(response["error"]["message"].as_str().unwrap().contains("line 2"), "{response}");
    let large = "x".repeat((8 << 20) + 1);
    assert_eq!(send(&gateway, "POST", "/v1/events", large.clone()).await.0, 413);
    let chunks = futures::stream::iter(
        large.as_bytes().chunks(1 << 20).map(|chunk| Ok::<_, std::io::Error>(chunk.to_vec())).collect::<Vec<_>>(),
    );
    let (status, response) = send(&gateway, "POST", "/v1/events", Body::from_stream(chunks)).await;
    assert_eq!((status.as_u16(), response["error"]["kind"].as_str()), (413, Some("invalid")));
}

#[tokio::test]
async fn events_profiles_and_items_can_be_written_and_read_back() {
    let fake = FakeCluster::new();
    let gateway = fake.gateway();
    let body = r#"{"events":[
        {"event_id":"e1","user_id":"ann","item_id":"i1","type":"rating","value":4.5,"timestamp":"2020-01-01T00:00:00Z"},
        {"user_id":"ann","item_id":"i1","timestamp":1600000000000,"context":{"device":"phone"}},
        {"user_id":"ann","item_id":"i1","timestamp":-5},
        {"event_id":"","user_id":"ann","item_id":"i1"}]}"#;
    let (status, response) = send(&gateway, "POST", "/v1/events", body).await;
    assert_eq!(status, 200);
    let outcomes: Vec<&str> =
        response["results"].as_array().unwrap().iter().map(|result| result["outcome"].as_str().unwrap()).collect();
    assert_eq!(outcomes, ["accepted", "accepted", "rejected", "rejected"]);
    assert_eq!(response["results"][2]["error"]["field"], "events[2].timestamp");
    assert!(response["results"][0]["log_position"].as_str().unwrap().starts_with("users/"));

    assert_eq!(
        send(&gateway, "PUT", "/v1/users/ann/consent", r#"{"collect":true,"recommend":false,"train":true}"#).await.0,
        200
    );
    assert_eq!(send(&gateway, "GET", "/v1/users/ann/consent", "").await.1["recommend"], false);
    assert_eq!(send(&gateway, "GET", "/v1/users/ann", "").await.1["user_id"], "ann");
    let item = r#"{"title":"Heat","categories":["crime"],"published":"1995-12-15T00:00:00Z"}"#;
    assert_eq!(send(&gateway, "PUT", "/v1/items/a%2Fb:c", item).await.0, 200);
    let (_, item) = send(&gateway, "GET", "/v1/items/a%2Fb:c", "").await;
    assert_eq!((item["item_id"].as_str(), item["published"].as_str()), (Some("a/b:c"), Some("1995-12-15T00:00:00Z")));
    assert_eq!(send(&gateway, "POST", "/v1/items/a%2Fb:c:take-down", "").await.0, 200);
    assert_eq!(send(&gateway, "GET", "/v1/items/a%2Fb:c", "").await.1["is_taken_down"], true);
}

#[tokio::test]
async fn events_without_signal_get_one_warning_per_type_with_their_count() {
    let gateway = FakeCluster::new().gateway();
    let body = r#"{"events":[
        {"user_id":"ann","item_id":"i1","type":"sniff"},
        {"user_id":"ann","item_id":"i2","type":"sniff"},
        {"user_id":"ann","item_id":"i2","type":"sniff","timestamp":-5},
        {"user_id":"ann","item_id":"i3","type":"rating"},
        {"user_id":"ann","item_id":"i3"}]}"#;
    let (status, response) = send(&gateway, "POST", "/v1/events", body).await;
    let warnings: Vec<(&str, u64)> = response["warnings"]
        .as_array()
        .unwrap()
        .iter()
        .map(|warning| (warning["type"].as_str().unwrap(), warning["events"].as_u64().unwrap()))
        .collect();
    assert_eq!((status.as_u16(), warnings), (200, vec![("rating", 1), ("sniff", 2)]), "{response}");
    let (status, schema) = send(&gateway, "GET", "/v1/schema", "").await;
    assert_eq!((status.as_u16(), &schema["types"]["purchase"]["hides"]), (200, &Value::from("90 days")), "{schema}");
}

#[tokio::test]
async fn a_response_reports_model_coverage_and_reasons() {
    let gateway = FakeCluster::new().gateway();
    let (status, response) =
        send(&gateway, "GET", "/v1/users/ann/recommendations?n=3&explain=true&exclude_ids=i4&exclude_ids=i9", "").await;
    assert_eq!(status, 200);
    let items = response["items"].as_array().unwrap();
    assert_eq!(items.len(), 3);
    assert!(items.iter().all(|item| item["id"] != "i4" && item["id"] != "i9" && item["source"] == "model"));
    assert_eq!(items[0]["reasons"][0]["title"], "Title 1");
    assert!(items[0]["item"]["title"].as_str().unwrap().starts_with("Title"));
    assert_eq!(
        (&response["model"]["version"], &response["coverage"]["answered"]),
        (&Value::from(VERSION), &Value::from(4))
    );
    assert!(response["recommendation_id"].as_str().unwrap().len() >= 32 && response["took_ms"].is_number());
    assert_eq!(send(&gateway, "GET", "/v1/items/i1/similar?n=2", "").await.1["items"].as_array().unwrap().len(), 2);
    assert_eq!(send(&gateway, "GET", "/v1/popular?n=2", "").await.1["items"][0]["source"], "popular");
}

#[tokio::test]
async fn health_readiness_and_metrics_are_served() {
    let fake = FakeCluster::new();
    let shard = shard_for_id(Keyspace::Users, "ann");
    let leader = fake.state().leaders.remove(&shard).unwrap();
    let gateway = fake.gateway();
    assert_eq!(send(&gateway, "GET", "/healthz", "").await.0, 200);
    assert_eq!(send(&gateway, "GET", "/readyz", "").await.0, 200, "one shard without a leader makes no node unready");
    fake.state().leaders.insert(shard, leader);
    assert_eq!(send(&gateway, "GET", "/readyz", "").await.0, 200);
    let (_, cluster) = send(&gateway, "GET", "/v1/cluster", "").await;
    assert_eq!((&cluster["is_ready"], cluster["shards"].as_array().unwrap().len()), (&Value::Bool(true), 12));
    let (_, listed) = send(&gateway, "GET", "/v1/models", "").await;
    assert_eq!(listed["models"][0]["settings"]["algorithm"], "ials", "{listed}");
    assert_eq!(send(&gateway, "GET", "/metrics", "").await.1, "docent_up 1\n");
    gateway.drain();
    assert_eq!(send(&gateway, "GET", "/readyz", "").await.0, 503);
}

#[tokio::test]
async fn before_the_cluster_is_placed_everything_is_unavailable() {
    let fake = FakeCluster::new();
    fake.state().metadata.collections.default_collection_mut().shards.clear();
    let gateway = fake.gateway();
    let (status, response) = send(&gateway, "GET", "/v1/popular", "").await;
    assert_eq!((status.as_u16(), response["error"]["kind"].as_str()), (503, Some("unavailable")));
    assert_eq!(send(&gateway, "GET", "/readyz", "").await.0, 503);
    assert_eq!(send(&gateway, "GET", "/v1/cluster", "").await.0, 200);
}

#[tokio::test(start_paused = true)]
async fn load_beyond_the_limit_is_shed_with_a_hint() {
    let fake = FakeCluster::new();
    fake.state().hanging.extend((1..=5).map(NodeId));
    let gateway = fake.gateway_with(GatewaySettings { in_flight_max: 1, ..settings() });
    let slow = send(&gateway, "GET", "/v1/users/ann?", "");
    tokio::pin!(slow);
    let _ = tokio::time::timeout(std::time::Duration::from_millis(20), &mut slow).await;
    let (status, response) = send(&gateway, "GET", "/v1/users/ann", "").await;
    assert_eq!((status.as_u16(), response["error"]["retry_after_ms"].as_u64()), (429, Some(100)));
}
