//! Tests the collector on real processes, with requests that imitate those of Segment's and RudderStack's SDKs, and the
//! guide `docs/collector.md`. `collector_sdks.rs` runs the SDKs themselves.

use crate::browsers::{now_ms, sign_token};
use crate::experiment_results::{self, DEADLINE_MS};
use crate::experiments::poll_until;
use crate::guide;
use crate::support::{eventually, must, start_single_node};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use docent_chaos::client::{NodeClient, item_ids};
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use flate2::Compression;
use flate2::write::GzEncoder;
use serde_json::{Value, json};
use std::io::Write;
use std::time::Duration;
use ureq::http::{HeaderMap, Request};

const SHOP_ORIGIN: &str = "https://shop.example";
const ALLOW_ORIGIN: &str = "access-control-allow-origin";

struct RawResponse {
    status: u16,
    headers: HeaderMap,
    body: Value,
}

/// Sends a request with exactly these headers. `request_line` is a method and a path.
fn send(addr: &str, request_line: &str, headers: &[(&str, &str)], body: &[u8]) -> RawResponse {
    let (method, path) = request_line.split_once(' ').unwrap();
    let mut request = Request::builder().method(method).uri(format!("http://{addr}{path}"));
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let agent = ureq::Agent::config_builder().http_status_as_error(false).proxy(None).build().new_agent();
    let response =
        if body.is_empty() { agent.run(request.body(()).unwrap()) } else { agent.run(request.body(body).unwrap()) };
    let (head, mut body) = response.unwrap().into_parts();
    let body = serde_json::from_str(&body.read_to_string().unwrap()).unwrap_or_default();
    RawResponse { status: head.status.as_u16(), headers: head.headers, body }
}

fn basic(write_key: &str) -> String {
    format!("Basic {}", STANDARD.encode(format!("{write_key}:")))
}

fn gzip(plain: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(plain).unwrap();
    encoder.finish().unwrap()
}

fn send_batch(addr: &str, write_key: &str, messages: &[Value]) -> RawResponse {
    let body = json!({ "batch": messages }).to_string();
    send(addr, "POST /v1/batch", &[("authorization", basic(write_key).as_str())], body.as_bytes())
}

/// Sends a batch that must be accepted, and returns the reasons for what was not used.
#[track_caller]
fn collect(addr: &str, write_key: &str, messages: &[Value]) -> Vec<String> {
    let response = send_batch(addr, write_key, messages);
    assert_eq!(response.status, 200, "{}", response.body);
    let unused = response.body["unused"].as_array().unwrap();
    unused.iter().map(|entry| entry["reason"].as_str().unwrap().to_owned()).collect()
}

/// Adds `fields` to a message.
fn with(mut message: Value, fields: Value) -> Value {
    message.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    message
}

/// Returns a view of `item_id` by whoever `ids` name.
fn view(message_id: &str, item_id: &str, ids: Value) -> Value {
    let properties = json!({ "product_id": item_id });
    with(json!({ "type": "track", "event": "Product Viewed", "messageId": message_id, "properties": properties }), ids)
}

/// Declares the traits that the tests expect to be stored.
pub(crate) fn declare_traits(admin: &NodeClient) {
    let mut schema = must(admin.get("/v1/schema"));
    schema["user_attributes"] = json!({ "country": "text", "plan": "text", "source": "text", "old": "number" });
    must(admin.put("/v1/schema", &schema));
}

fn identify(ids: Value, traits: Value) -> Value {
    with(json!({ "type": "identify", "traits": traits }), ids)
}

/// Returns the events of a user as their types and items, sorted.
pub(crate) fn stored_events(client: &NodeClient, user_id: &str) -> Vec<String> {
    let page = must(client.get(&format!("/v1/users/{user_id}/events")));
    let describe =
        |event: &Value| format!("{} {}", event["type"].as_str().unwrap(), event["item_id"].as_str().unwrap());
    let mut events: Vec<String> = page["events"].as_array().unwrap().iter().map(describe).collect();
    events.sort();
    events
}

/// Returns the message of a warning of `docent data-quality`, or an empty text if there is no such warning.
fn warning(client: &NodeClient, kind: &str) -> String {
    let report = must(client.get("/v1/data-quality"));
    let warning = report["warnings"].as_array().unwrap().iter().find(|warning| warning["kind"] == kind);
    warning.map(|warning| warning["message"].as_str().unwrap().to_owned()).unwrap_or_default()
}

/// A node that requires keys, with three items. Its user `ann` has one event and the attribute `country`.
pub(crate) struct CollectorShop {
    pub(crate) cluster: TestCluster,
    pub(crate) admin: NodeClient,
    pub(crate) server_key: String,
}

impl CollectorShop {
    pub(crate) fn start() -> CollectorShop {
        let options = TestClusterOptions {
            nodes: 1,
            coordinators: 1,
            replication: 1,
            user_shards: 2,
            item_shards: 1,
            require_keys: true,
            ..TestClusterOptions::default()
        };
        let cluster = TestCluster::start(&options).unwrap();
        let admin = cluster.client(0);
        declare_traits(&admin);
        let items = ["desk", "lamp", "sofa"].map(|id| json!({ "item_id": id, "title": id }));
        must(admin.put("/v1/items", &json!({ "items": items })));
        must(admin.put("/v1/users/ann", &json!({ "attributes": { "country": "DE" } })));
        admin.ingest(&[json!({ "user_id": "ann", "item_id": "desk" })]).unwrap();
        let server_key = create_key(&admin, json!({ "roles": ["ingest"] }));
        CollectorShop { cluster, admin, server_key }
    }

    pub(crate) fn addr(&self) -> &str {
        &self.cluster.nodes[0].query_addr
    }

    pub(crate) fn user(&self, user_id: &str) -> Value {
        must(self.admin.get(&format!("/v1/users/{user_id}")))
    }

    #[track_caller]
    fn collect_from_server(&self, messages: &[Value]) -> Vec<String> {
        collect(self.addr(), &self.server_key, messages)
    }
}

pub(crate) fn create_key(admin: &NodeClient, request: Value) -> String {
    must(admin.post("/v1/keys", &request))["secret"].as_str().unwrap().to_owned()
}

#[test]
fn requests_are_accepted_and_refused_in_the_forms_that_the_sdks_need() {
    let shop = CollectorShop::start();
    check_keys_and_encodings(&shop);
    check_errors(&shop);
    check_pages(&shop);
}

fn check_keys_and_encodings(shop: &CollectorShop) {
    let authorization = basic(&shop.server_key);
    let message = |id: &str| view(id, "lamp", json!({ "userId": "bob", "writeKey": shop.server_key }));
    let batch = |id: &str| json!({ "batch": [message(id)], "writeKey": shop.server_key }).to_string().into_bytes();
    let form = ("content-type", "application/x-www-form-urlencoded");
    let packed = ("content-encoding", "gzip");
    let requests = [
        ("POST /v1/batch", vec![("authorization", authorization.as_str()), form, packed], gzip(&batch("1"))),
        ("POST /v1/b", vec![packed], gzip(&batch("2"))),
        ("POST /v1/t", vec![("content-type", "text/plain")], message("3").to_string().into_bytes()),
    ];
    for (request_line, headers, body) in requests.iter().chain(&requests) {
        let response = send(shop.addr(), request_line, headers, body);
        assert_eq!(response.body, json!({ "success": true, "stored_events": 1, "unused": [] }), "{request_line}");
    }
    assert_eq!(stored_events(&shop.admin, "bob").len(), 3);
}

fn check_errors(shop: &CollectorShop) {
    let server = basic(&shop.server_key);
    let reader = basic(&create_key(&shop.admin, json!({ "roles": ["query"] })));
    let foreign = basic("a-key-of-segment");
    let padded = |bytes: usize| gzip(format!(r#"{{"batch":[]{}}}"#, " ".repeat(bytes)).as_bytes());
    for (authorization, body, status) in [
        (Some(&server), gzip(b"{"), 400),
        (Some(&server), padded(4 << 20), 200),
        (Some(&server), padded(8 << 20), 413),
        (Some(&reader), padded(0), 403),
        (Some(&foreign), padded(0), 401),
        (None, padded(0), 401),
        (None, padded(1 << 20), 413),
    ] {
        let mut headers = vec![("content-encoding", "gzip")];
        headers.extend(authorization.map(|value| ("authorization", value.as_str())));
        let response = send(shop.addr(), "POST /v1/batch", &headers, &body);
        assert_eq!(response.status, status, "{}", response.body);
        assert_eq!(response.body["code"].is_string() && response.body["message"].is_string(), status != 200);
    }
    let audit_file = shop.cluster.nodes[0].data_dir.join("audit/refusals.jsonl");
    let refusals = || std::fs::read_to_string(&audit_file).unwrap_or_default();
    eventually("the refusals are audited", || refusals().matches(r#""operation":"collect""#).count() == 3);
}

fn check_pages(shop: &CollectorShop) {
    let key = create_key(&shop.admin, json!({ "kind": "publishable", "origins": [SHOP_ORIGIN] }));
    let origin = ("origin", SHOP_ORIGIN);
    let settings_headers = [origin, ("sec-fetch-site", "cross-site"), ("sec-fetch-dest", "empty")];
    let settings = send(shop.addr(), &format!("GET /v1/projects/{key}/settings"), &settings_headers, b"");
    let destination = json!({ "apiKey": key, "apiHost": format!("{}/v1", shop.addr()), "protocol": "https" });
    assert_eq!(settings.body["integrations"]["Segment.io"], destination);
    assert_eq!(settings.headers[ALLOW_ORIGIN], SHOP_ORIGIN);

    let preflight = send(shop.addr(), "OPTIONS /v1/t", &[origin, ("access-control-request-method", "POST")], b"");
    let allowed_headers = preflight.headers["access-control-allow-headers"].to_str().unwrap();
    assert!(allowed_headers.contains("authorization") && allowed_headers.contains("x-retry-count"));
    assert_eq!(preflight.headers[ALLOW_ORIGIN], SHOP_ORIGIN);

    let send_from = |origin: &str, write_key: &str| {
        let message = view("1", "lamp", json!({ "anonymousId": "v", "writeKey": write_key })).to_string();
        send(shop.addr(), "POST /v1/t", &[("origin", origin), ("content-type", "text/plain")], message.as_bytes())
    };
    assert_eq!(send_from("https://other.example", &key).status, 403);
    assert_eq!(send_from(SHOP_ORIGIN, &shop.server_key).status, 403);
    assert!(stored_events(&shop.admin, "publishable:v").is_empty());
    let accepted = send_from(SHOP_ORIGIN, &key);
    assert_eq!((accepted.status, accepted.headers[ALLOW_ORIGIN].to_str().unwrap()), (200, SHOP_ORIGIN));
    assert_eq!(accepted.headers["access-control-expose-headers"], "retry-after");
}

#[test]
fn a_browser_changes_only_its_own_visitor_or_user_and_learns_nothing_that_is_stored() {
    let shop = CollectorShop::start();
    let key = create_key(&shop.admin, json!({ "kind": "publishable" }));
    let ann_before = shop.user("ann");
    let attacks = [
        view("1", "lamp", json!({ "userId": "ann", "anonymousId": "v" })),
        view("2", "lamp", json!({ "userId": "ann" })),
        view("3", "lamp", json!({ "anonymousId": "ann" })),
        identify(json!({ "userId": "ann", "anonymousId": "v" }), json!({ "country": "XX" })),
        json!({ "type": "alias", "userId": "ann", "previousId": "v" }),
        json!({ "type": "alias", "userId": "v", "previousId": "ann" }),
    ];
    assert_eq!(
        collect(shop.addr(), &key, &attacks),
        ["no_user", "publishable_key", "publishable_key", "publishable_key"]
    );

    // A server that passes on a forged cookie does not hand over the user whose id is in it.
    let forged = [
        identify(json!({ "userId": "mallory", "anonymousId": "ann" }), json!({})),
        json!({ "type": "alias", "userId": "mallory", "previousId": "ann" }),
    ];
    assert_eq!(shop.collect_from_server(&forged), ["previous_id_is_user"]);
    assert_eq!(shop.user("ann"), ann_before);

    // The visitor of the page is the one that gets lists, and that a server merges.
    let wish = with(view("4", "sofa", json!({ "anonymousId": "v" })), json!({ "event": "Product Added to Wishlist" }));
    collect(shop.addr(), &key, &[wish]);
    let browser = shop.admin.with_key(Some(&key));
    let recommended = poll_until(|| item_ids(&browser.recommend("v", 3).unwrap()), |items| items.len() >= 2);
    assert!(!recommended.contains(&"sofa".to_owned()));
    shop.collect_from_server(&[identify(json!({ "userId": "ann", "anonymousId": "v" }), json!({}))]);
    let ann_events = ["add_to_wishlist sofa", "view desk", "view lamp"];
    assert_eq!(stored_events(&shop.admin, "ann"), ann_events);

    // A merged visitor and an unknown item get the response of a stored event, and only the operator learns more.
    for (anonymous_id, item_id) in [("v", "sofa"), ("w", "invented"), ("w", "sofa")] {
        let response = send_batch(shop.addr(), &key, &[view("5", item_id, json!({ "anonymousId": anonymous_id }))]);
        assert_eq!(response.body, json!({ "success": true, "stored_events": null, "unused": [] }));
    }
    assert_eq!(stored_events(&shop.admin, "ann"), ann_events);
    assert_eq!(stored_events(&shop.admin, "publishable:w"), ["view sofa"]);
    for kind in ["collector_visitor_not_collected", "collector_unknown_item"] {
        assert!(warning(&shop.admin, kind).ends_with(": 1 in total"), "{kind}");
    }
    assert_eq!(shop.admin.metric(r#"docent_collector_unused_total{reason="unknown_item"}"#).unwrap(), 1.0);

    let token = sign_token(&create_key(&shop.admin, json!({ "kind": "signing" })), "ann", None);
    let messages = [
        identify(json!({ "userId": "ann", "anonymousId": "w" }), json!({ "plan": "pro" })),
        identify(json!({ "userId": "mallory" }), json!({ "plan": "none" })),
        view("6", "lamp", json!({ "anonymousId": "w" })),
        view("7", "lamp", json!({ "userId": "ann", "timestamp": "2001-01-01T00:00:00Z" })),
    ];
    assert_eq!(collect(shop.addr(), &token, &messages), ["invalid_event", "other_user", "merge_needs_secret_key"]);
    assert_eq!(shop.user("ann")["attributes"], json!({ "country": "DE", "plan": "pro" }));
    assert_eq!([stored_events(&shop.admin, "ann").len(), stored_events(&shop.admin, "publishable:w").len()], [4, 1]);
}

#[test]
fn identify_adds_attributes_and_merges_but_overrides_no_opt_out_or_erasure() {
    let shop = CollectorShop::start();
    must(shop.admin.patch("/v1/users/ann", &json!({ "consent": { "train": false }, "attributes": { "old": 1 } })));
    let sent_ms = now_ms() - 60_000;
    let login = [
        view("1", "lamp", json!({ "anonymousId": "v", "timestamp": sent_ms })),
        identify(json!({ "anonymousId": "v", "timestamp": sent_ms }), json!({ "plan": "trial", "source": "ad" })),
        identify(json!({ "userId": "ann", "anonymousId": "v", "timestamp": sent_ms }), json!({ "plan": "free" })),
        identify(json!({ "userId": "ann", "timestamp": sent_ms }), json!({ "plan": "pro", "old": null })),
    ];
    for _attempt in 0..2 {
        assert_eq!(shop.collect_from_server(&login), [""; 0]);
        let ann = shop.user("ann");
        assert_eq!(ann["attributes"], json!({ "country": "DE", "plan": "pro", "source": "ad" }));
        assert_eq!((&ann["consent"]["train"], &ann["merged"]), (&json!(false), &json!(["publishable:v"])));
        assert_eq!(stored_events(&shop.admin, "ann"), ["view desk", "view lamp"]);
    }
    let second_person = json!({ "type": "alias", "userId": "bob", "previousId": "v" });
    assert_eq!(shop.collect_from_server(&[second_person]), ["merge_conflict"]);

    // The repetition of an old batch brings nothing back. A later call does, with the earlier opt-out.
    must(shop.admin.delete("/v1/users/ann"));
    assert_eq!(shop.collect_from_server(&login), ["erased"]);
    for user_id in ["ann", "publishable:v"] {
        assert_eq!(shop.admin.get(&format!("/v1/users/{user_id}")).unwrap().0, 404, "{user_id}");
    }
    let comeback = [identify(json!({ "userId": "ann" }), json!({ "plan": "new" }))];
    eventually("the node's clock has passed the erasure", || shop.collect_from_server(&comeback).is_empty());
    assert_eq!(shop.collect_from_server(&login), ["erased"]);
    let ann = shop.user("ann");
    assert_eq!((&ann["attributes"], &ann["consent"]["train"]), (&json!({ "plan": "new" }), &json!(false)));

    // A visitor's opt-out applies to the user from the call that merges them, and outlasts an erasure.
    must(shop.admin.patch("/v1/users/publishable:shy", &json!({ "consent": { "collect": false } })));
    let ids = json!({ "userId": "cleo", "anonymousId": "shy" });
    let messages = [identify(ids.clone(), json!({ "plan": "pro" })), view("2", "lamp", ids)];
    assert_eq!(shop.collect_from_server(&messages), ["not_collected"]);
    let cleo = shop.user("cleo");
    assert!(cleo["attributes"]["plan"].is_null() && cleo["events"] == 0, "{cleo}");
    must(shop.admin.delete("/v1/users/cleo"));
    let later = [identify(json!({ "userId": "cleo" }), json!({ "plan": "pro" }))];
    eventually("the node's clock has passed the erasure", || shop.collect_from_server(&later) == ["not_collected"]);
    assert_eq!(shop.admin.get("/v1/users/cleo").unwrap().0, 404);
}

#[test]
fn orders_are_read_by_bought_together_buy_again_and_experiments() {
    let cluster = start_single_node();
    let client = cluster.client(0);
    let addr = &cluster.nodes[0].query_addr;
    let order = |event: &str, user_id: &str, order_id: &str, products: Value| {
        let properties = json!({ "order_id": order_id, "products": products });
        json!({ "type": "track", "event": event, "userId": user_id, "properties": properties })
    };

    // Both orders of a customer have the same time, so only their ids tell them apart.
    let mut messages = Vec::new();
    for number in 0..40 {
        let time = json!({ "timestamp": now_ms() - number * 3_600_000 });
        for products in [["camera", "card"], ["tent", "pegs"]] {
            let order = order("Order Completed", &format!("u{number}"), products[0], json!(products));
            messages.push(with(order, time.clone()));
        }
    }
    collect(addr, "any key", &messages);
    let mut bought = item_ids(&must(client.get("/v1/users/u1/buy-again")));
    bought.sort();
    assert_eq!(bought, ["camera", "card", "pegs", "tent"]);
    cluster.run_cli(&["train", "--wait", "--algorithm", "hybrid"]).unwrap();
    let together = || item_ids(&client.get("/v1/items/camera/bought-together").unwrap().1);
    assert_eq!(poll_until(together, |items| !items.is_empty()), ["card"]);

    must(client.post("/v1/experiments", &json!({ "name": "shop", "arms": [{ "name": "a" }, { "name": "b" }] })));
    let list = client.recommend_with(json!({ "user_id": "new", "n": 1, "deadline_ms": DEADLINE_MS })).unwrap();
    let item_id = &list["items"][0]["id"];
    let properties = json!({ "product_id": item_id, "recommendation_id": list["recommendation_id"], "position": 1 });
    let lines = json!([{ "product_id": item_id, "price": 20, "quantity": 3 }, { "product_id": "other", "price": 500 }]);
    let messages = [
        json!({ "type": "track", "event": "Product Clicked", "userId": "new", "properties": properties }),
        order("Checkout Started", "new", "o1", lines.clone()),
        order("Order Completed", "new", "o1", lines),
        order("Order Refunded", "new", "o1", json!([{ "product_id": item_id, "price": 20, "quantity": 1 }])),
    ];
    assert_eq!(collect(addr, "any key", &messages), ["ignored_event"]);
    let totals = || experiment_results::totals(&experiment_results::read(&client, "shop"));
    poll_until(totals, |totals| *totals == [1, 1, 1, 40]);

    // A cancellation that names only its order gets that order's items.
    let cancel = |order_id| with(order("Order Cancelled", "u1", order_id, json!([])), json!({ "messageId": order_id }));
    for _attempt in 0..2 {
        assert_eq!(collect(addr, "any key", &[cancel("tent"), cancel("boat")]), ["unknown_order"]);
    }
    // Each order also keeps the cancellation itself, for lines that are still to come.
    let of_order = "cancel docent.unknown_product";
    assert_eq!(
        stored_events(&client, "u1")[..5],
        [of_order, of_order, "cancel pegs", "cancel tent", "purchase camera"]
    );

    // Any page can reach a port without keys, so there an invented write key must not let it write.
    let authorization = basic("any key");
    let headers = [("origin", "https://evil.example"), ("authorization", authorization.as_str())];
    assert_eq!(send(addr, "POST /v1/batch", &headers, br#"{"batch":[]}"#).status, 403);
}

#[test]
fn a_batch_that_is_not_durable_gets_429_and_its_repetition_stores_each_event_once() {
    let options = TestClusterOptions {
        nodes: 2,
        coordinators: 1,
        replication: 1,
        user_shards: 2,
        item_shards: 1,
        node_settings: "[gateway]\nwrite_deadline_ms = 2000".to_owned(),
        ..TestClusterOptions::default()
    };
    let mut cluster = TestCluster::start(&options).unwrap();
    let addrs = cluster.addresses();
    let user_ids = experiment_results::users("u", 16);
    let mut messages: Vec<Value> = user_ids.iter().map(|id| view("1", "lamp", json!({ "userId": id }))).collect();
    messages.push(json!({ "type": "track", "event": "Signed Up", "userId": "u0" }));

    cluster.nodes[1].kill().unwrap();
    let refused = send_batch(&addrs[0], "any key", &messages);
    assert_eq!((refused.status, refused.headers["retry-after"].to_str().unwrap()), (429, "5"), "{}", refused.body);

    cluster.nodes[1].start().unwrap();
    cluster.wait_ready(Duration::from_secs(90)).unwrap();
    for addr in &addrs {
        let accepted = poll_until(|| send_batch(addr, "any key", &messages).body, |body| body["success"] == true);
        assert_eq!(accepted["stored_events"], 16);
    }
    let client = cluster.client(0);
    for user_id in &user_ids {
        assert_eq!(stored_events(&client, user_id), ["view lamp"]);
    }
    // Each node has accepted the batch once.
    poll_until(|| warning(&client, "collector_unmapped_event"), |message| message.ends_with(r#"2 of "Signed Up""#));
}

#[test]
fn the_guide_does_what_it_says() {
    guide::run(
        "docs/collector.md",
        &[
            ("declare", &[], &[]),
            ("send", &[r#""stored_events":3"#, "unmapped_event", "personal_trait"], &[]),
            ("stored", &["purchase", "bulb", "view", "pro"], &["ann@shop.example"]),
            ("unused", &[r#"1 of "Video Played""#, r#"1 of "email""#], &[]),
            ("mapping", &[r#""stored_events":1"#], &["unmapped_event"]),
            ("keys", &[], &[]),
        ],
    );
}
