//! Tests that late, repeated and reordered calls leave the state that timely ones would, and that an undo takes back
//! only what its import did.

use crate::experiment_results;
use crate::importing::run;
use crate::support::{eventually, must};
use docent_chaos::client::NodeClient;
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

fn small_cluster_options() -> TestClusterOptions {
    TestClusterOptions { coordinators: 1, user_shards: 1, item_shards: 1, ..TestClusterOptions::default() }
}

/// A single node, and a folder for the files to import.
struct TestShop {
    cluster: TestCluster,
    client: NodeClient,
    dir: tempfile::TempDir,
}

impl TestShop {
    fn start() -> TestShop {
        let options = TestClusterOptions { nodes: 1, replication: 1, ..small_cluster_options() };
        let cluster = TestCluster::start(&options).unwrap();
        TestShop { client: cluster.client(0), cluster, dir: tempfile::tempdir().unwrap() }
    }

    fn run(&self, commands: &str) {
        run(&self.cluster, self.dir.path(), commands, commands);
    }

    fn import(&self, arguments: &str, lines: &str) {
        std::fs::write(self.dir.path().join("file.csv"), lines).unwrap();
        self.run(&format!("docent import {arguments} file.csv"));
    }

    fn get(&self, path: &str) -> Value {
        must(self.client.get(&format!("/v1/{path}")))
    }

    fn exists(&self, path: &str) -> bool {
        self.client.get(&format!("/v1/{path}")).unwrap().0 != 404
    }

    fn collect(&self, message: &Value) {
        must(self.client.post("/v1/batch", &json!({ "writeKey": "any", "batch": [message] })));
    }

    fn track(&self, name: &str, properties: &Value) {
        let message_id = format!("{name} {}", properties["order_id"]);
        self.collect(&json!({
            "type": "track", "event": name, "messageId": message_id, "userId": "ann", "properties": properties,
        }));
    }
}

/// Writes a request to a socket without waiting for the response.
fn send_request(addr: &str, request_line: &str, body: &str) -> TcpStream {
    let mut socket = TcpStream::connect(addr).unwrap();
    let headers = format!("Host: localhost\r\nConnection: close\r\nContent-Length: {}", body.len());
    socket.write_all(format!("{request_line} HTTP/1.1\r\n{headers}\r\n\r\n{body}").as_bytes()).unwrap();
    socket
}

#[test]
fn a_write_that_waited_on_a_paused_node_replaces_no_newer_one() {
    let cluster = TestCluster::start(&small_cluster_options()).unwrap();
    let client = NodeClient::with_timeout(&cluster.nodes[1].query_addr, Duration::from_secs(60));
    must(client.put("/v1/items", &json!({ "items": [{ "item_id": "lamp" }, { "item_id": "desk" }] })));

    cluster.nodes[0].signal(Signal::SIGSTOP).unwrap();
    std::thread::sleep(Duration::from_secs(1)); // the length of the pause is the fault
    let requests = [
        ("PATCH /v1/users/ann", r#"{"consent": {"collect": true}}"#, "503"),
        ("POST /v1/items/lamp:restore", "", "503"),
        ("PATCH /v1/items/desk", r#"{"title": "Old"}"#, "503"),
        ("PATCH /v1/users/ben", r#"{"attributes": {"city": "Bonn"}}"#, "503"),
        ("POST /v1/events", r#"{"events": [{"user_id": "ben", "item_id": "desk"}]}"#, "503"),
        ("POST /v1/users/ben/merge", r#"{"from": "visitor"}"#, "503"),
        ("PATCH /v1/users/cleo", r#"{"attributes": {"city": "Bonn"}}"#, "200"),
    ];
    let sockets = requests.map(|(line, body, _)| send_request(&cluster.nodes[0].query_addr, line, body));
    must(client.patch("/v1/users/ann", &json!({ "consent": { "collect": false } })));
    must(client.patch("/v1/items/desk", &json!({ "title": "New" })));
    must(client.delete("/v1/users/ben"));
    must(client.post_raw("/v1/items/lamp:take-down", b""));

    cluster.nodes[0].signal(Signal::SIGCONT).unwrap();
    for (mut socket, (line, _, status)) in sockets.into_iter().zip(requests) {
        let mut response = String::new();
        socket.read_to_string(&mut response).unwrap();
        assert_eq!(response.split(' ').nth(1), Some(status), "{line}: {response}");
    }
    assert_eq!(must(client.get("/v1/users/ann/consent"))["collect"], false);
    assert_eq!(must(client.get("/v1/items/lamp"))["is_taken_down"], true);
    assert_eq!(must(client.get("/v1/items/desk"))["title"], "New");
    assert_eq!(client.get("/v1/users/ben").unwrap().0, 404);

    let opt_in = json!({ "consent": { "collect": true } });
    eventually("a new opt-in is applied", || cluster.client(0).patch("/v1/users/ann", &opt_in).unwrap().0 == 200);
}

#[test]
fn a_retry_does_not_bring_back_a_deleted_event() {
    let shop = TestShop::start();
    let order = json!({ "order_id": "o1", "products": ["private", "lamp"] });
    shop.track("Order Completed", &order);
    must(shop.client.delete("/v1/users/ann/events?item_id=private"));
    shop.track("Order Completed", &order);
    assert_eq!(shop.get("users/ann")["events"], 1);

    let send = |item_id: &str| {
        shop.client.ingest(&[json!({ "event_id": "e", "user_id": "visitor", "item_id": item_id })]).unwrap()
    };
    send("private");
    must(shop.client.delete("/v1/users/visitor/events/e"));
    must(shop.client.post("/v1/users/ann/merge", &json!({ "from": "visitor" })));
    assert_eq!(send("private"), ["erased"]);
    assert_eq!(send("lamp"), ["accepted"], "the id may be used for another event");
}

#[test]
fn an_old_identify_call_replaces_no_newer_attribute() {
    let shop = TestShop::start();
    let mut schema = shop.get("schema");
    schema["user_attributes"] = json!({ "plan": "text" });
    must(shop.client.put("/v1/schema", &schema));
    let identify = |plan: &str, timestamp: &str| {
        let traits = json!({ "plan": plan });
        shop.collect(&json!({ "type": "identify", "userId": "ann", "traits": traits, "timestamp": timestamp }));
        shop.get("users/ann")["attributes"]["plan"].clone()
    };
    assert_eq!(identify("pro", "2023-12-01T00:00:00Z"), "pro");
    assert_eq!(identify("pro", "2024-02-01T00:00:00Z"), "pro");
    assert_eq!(identify("trial", "2024-01-01T00:00:00Z"), "pro");
    must(shop.client.patch("/v1/users/ann", &json!({ "attributes": { "plan": "ended" } })));
    assert_eq!(identify("pro", "2024-02-01T00:00:00Z"), "ended");
}

#[test]
fn a_refund_belongs_to_the_order_that_it_names() {
    let shop = TestShop::start();
    let lamps = json!([{ "product_id": "lamp", "price": 40 }]);
    shop.track("Order Completed", &json!({ "order_id": "first", "products": lamps }));
    must(shop.client.post("/v1/experiments", &json!({ "name": "shop", "arms": [{ "name": "a" }, { "name": "b" }] })));
    shop.client.ingest(&[json!({ "user_id": "ben", "item_id": "desk" })]).unwrap();
    let list_id = shop.get("users/ann/recommendations?deadline_ms=10000")["recommendation_id"].clone();
    shop.track("Order Completed", &json!({ "order_id": "second", "products": lamps, "recommendation_id": list_id }));
    let totals = || experiment_results::totals(&experiment_results::read(&shop.client, "shop"));
    eventually("the purchase is counted", || totals() == [1, 1, 1, 40]);

    shop.track("Order Refunded", &json!({ "order_id": "first" }));
    shop.track("Order Refunded", &json!({ "order_id": "never sent", "products": lamps }));
    shop.track("Order Refunded", &json!({ "order_id": "late" }));
    shop.track("Order Completed", &json!({ "order_id": "late", "products": ["lamp"] }));
    assert_eq!(experiment_results::totals(&experiment_results::end(&shop.client, "shop")), [1, 1, 1, 40]);
}

#[test]
fn an_order_counts_once_by_file_backend_and_collector_and_a_changed_vote_arrives() {
    let shop = TestShop::start();
    let expect_revenue = |revenue: f64| {
        crate::experiments::poll_until(|| shop.get("results"), |report| report["total"]["shop_revenue"] == revenue);
    };
    let purchase = json!({
        "user_id": "ann", "item_id": "lamp", "type": "purchase", "value": 40, "session_id": "visit",
        "context": { "order_id": "A" },
    });
    shop.client.ingest(&[purchase, json!({ "user_id": "publishable:v", "item_id": "lamp" })]).unwrap();
    let stored = shop.get("users/ann/events")["events"][0].clone();
    assert_eq!(stored["context"], json!({ "order_id": "A" }));
    let time = stored["timestamp"].to_string();

    shop.track("Order Completed", &json!({ "order_id": "A", "products": [{ "product_id": "lamp", "price": 40 }] }));
    let header = "order_id,user_id,item_id,quantity,price,status,timestamp";
    shop.import("csv", &format!("{header}\nA,ann,lamp,1,40,paid,{time}\n"));
    let header = format!("line_id,visitor_id,{header}");
    shop.import("csv", &format!("{header}\n1,v,A,ann,lamp,1,40,paid,{time}\n2,invented,B,ann,,1,5,paid,{time}\n"));
    expect_revenue(45.0);
    assert_eq!(shop.get("users/ann")["merged"], json!(["publishable:v"]));
    assert!(!shop.exists("items/docent.unknown_product"));

    shop.track("Order Refunded", &json!({ "order_id": "A", "total": 10 }));
    expect_revenue(35.0);
    shop.import("csv", &format!("{header}\n1,v,A,ann,,1,40,cancelled,{time}\n"));
    expect_revenue(5.0);

    for vote in ["like", "dislike"] {
        shop.import("csv", &format!("event_id,user_id,item_id,type\n1,ben,lamp,{vote}\n"));
        assert_eq!(shop.get("users/ben/events")["events"][0]["type"], vote);
    }
}

#[test]
fn an_undo_leaves_what_later_writes_confirmed() {
    let shop = TestShop::start();
    shop.import("items", "item_id,title,price\na,A,1\nb,B,2\nc,C,3\nput,Put,4\njunk,Junk,5\n");
    shop.import("items --whole-catalog", "item_id,title,price\na,A,9\nb,B,2\nc,C,3\n");
    must(shop.client.put("/v1/items/put", &json!({ "title": "Put" })));
    shop.run("docent imports undo 1");
    for (path, title) in [("items/a", "A"), ("items/b", "B"), ("items/put", "Put")] {
        assert_eq!(shop.get(path)["title"], title);
    }
    assert!(!shop.exists("items/junk"));

    shop.run("docent imports undo 2");
    assert!(!shop.exists("items/a") && !shop.exists("items/b") && shop.exists("items/put"));
}

#[test]
fn an_undo_removes_the_items_and_users_that_only_its_events_created() {
    let shop = TestShop::start();
    must(shop.client.put("/v1/items", &json!({ "items": [{ "item_id": "listed" }] })));
    let lines = "user_id,item_id\nben,mistake\nben,listed\nann,viewed\n";
    shop.import("csv", lines);
    shop.client.ingest(&[json!({ "user_id": "ann", "item_id": "viewed" })]).unwrap();
    shop.run("docent imports undo 1");
    eventually("only the unused stub is removed", || !shop.exists("items/mistake") && shop.exists("items/viewed"));
    assert!(shop.exists("items/listed") && shop.exists("users/ann") && !shop.exists("users/ben"));

    shop.import("csv", lines);
    assert_eq!(shop.get("users/ben")["events"], 2);
    eventually("the stub is created again", || shop.exists("items/mistake"));
}

#[test]
fn an_item_that_returns_to_the_catalog_keeps_its_expiry() {
    let shop = TestShop::start();
    shop.import("items", "item_id,title,expires_at\na,A,\nb,B,\noffer,Offer,2100-01-01\n");
    let expiry = shop.get("items/offer")["expires_at"].clone();
    for lines in ["item_id,title\na,A\nb,B\noffer,Offer\n", "item_id\na\nb\noffer\n"] {
        shop.import("items --whole-catalog", "item_id\na\nb\n");
        assert_ne!(shop.get("items/offer")["expires_at"], expiry);
        shop.import("items --whole-catalog", lines);
        assert_eq!(shop.get("items/offer")["expires_at"], expiry);
    }
}
