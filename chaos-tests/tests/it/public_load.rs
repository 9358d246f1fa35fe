//! Tests that callers without a secret key take no slots, memory or connections from the backend.

use crate::support::{eventually, must};
use docent_chaos::client::{NodeClient, item_ids};
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use flate2::Compression;
use flate2::write::GzEncoder;
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

/// Small limits, which a few threads can reach. The long deadline keeps a busy machine from failing lists.
const NODE_SETTINGS: &str = "[gateway]
in_flight_max = 4
writes_in_flight_max = 2
connections_max = 128
memory_bytes_max = 33554432
deadline_ms_default = 20000
";

/// A node that requires keys, with the items `i0` to `i99` and a publishable key.
pub(crate) struct PublicShop {
    pub(crate) cluster: TestCluster,
    pub(crate) backend: NodeClient,
    page_key: String,
}

impl PublicShop {
    pub(crate) fn start(node_settings: &str) -> PublicShop {
        let options = TestClusterOptions {
            nodes: 1,
            coordinators: 1,
            replication: 1,
            user_shards: 1,
            item_shards: 1,
            require_keys: true,
            node_settings: node_settings.to_owned(),
            ..TestClusterOptions::default()
        };
        let cluster = TestCluster::start(&options).unwrap();
        let backend = cluster.client(0);
        let items: Vec<Value> = (0..100).map(|number| json!({ "item_id": format!("i{number}") })).collect();
        must(backend.put("/v1/items", &json!({ "items": items })));
        eventually("the items are served", || {
            backend.recommend("ann", 100).is_ok_and(|list| item_ids(&list).len() == 100)
        });
        let key = must(backend.post("/v1/keys", &json!({ "kind": "publishable", "roles": [] })));
        PublicShop { cluster, backend, page_key: key["secret"].as_str().unwrap().to_owned() }
    }

    /// Returns a client with the publishable key and with connections of its own.
    pub(crate) fn page(&self) -> NodeClient {
        NodeClient::new(&self.cluster.nodes[0].query_addr).with_key(Some(self.page_key.as_str()))
    }

    /// Returns a query whose session names a model activation that never happened, so that the node waits for it.
    fn waiting_query(&self) -> Value {
        let mut session = self.page().recommend("v", 1).unwrap()["session"].as_str().unwrap().to_owned();
        session.replace_range(4..6, "7f");
        json!({ "user_id": "v", "session": session })
    }

    /// Sends bytes on a new connection, which the node may close at any time.
    fn send(&self, bytes: &[u8]) -> TcpStream {
        let mut socket = TcpStream::connect(&self.cluster.nodes[0].query_addr).unwrap();
        socket.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        socket.set_write_timeout(Some(Duration::from_secs(60))).unwrap();
        let _closed = socket.write_all(bytes);
        socket
    }

    /// Starts bodies without a key that nearly fill the backend's budget, and finishes none.
    fn start_keyless_uploads(&self) -> Vec<TcpStream> {
        let request = encode_post("/v1/batch", "", " ".repeat(1_000_000).as_bytes());
        (0..30).map(|_| self.send(&request[..request.len() - 1])).collect()
    }
}

fn bearer_header(key: &str) -> String {
    format!("authorization: Bearer {key}\r\n")
}

fn encode_post(path: &str, headers: &str, body: &[u8]) -> Vec<u8> {
    let length = body.len();
    let head = format!("POST {path} HTTP/1.1\r\nhost: a\r\nconnection: close\r\ncontent-length: {length}\r\n");
    [head.as_bytes(), headers.as_bytes(), "\r\n".as_bytes(), body].concat()
}

fn read_response(mut socket: TcpStream) -> String {
    let mut bytes = Vec::new();
    let _reset = socket.read_to_end(&mut bytes);
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Returns a batch of one event, followed by this many spaces.
fn padded_event(space_count: usize) -> Vec<u8> {
    let batch = json!({ "events": [{ "user_id": "ann", "item_id": "i1", "type": "view" }] });
    format!("{batch}{}", " ".repeat(space_count)).into_bytes()
}

fn gzip(plain: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(plain).unwrap();
    encoder.finish().unwrap()
}

#[test]
fn strangers_do_not_cut_off_a_slow_upload_of_the_backend() {
    let shop = PublicShop::start(NODE_SETTINGS);
    let header = bearer_header(shop.cluster.admin_key().unwrap());
    let request = encode_post("/v1/events", &header, &padded_event(2_000_000));
    let (start, end) = request.split_at(request.len() - 1);
    let mut upload = shop.send(start);
    let reserved_bytes = || shop.backend.metric("docent_gateway_memory_bytes").unwrap();
    eventually("the upload is charged", || reserved_bytes() > 2e6);
    std::thread::sleep(Duration::from_secs(1)); // No upload is evicted within its first second.

    let _uploads = shop.start_keyless_uploads();
    eventually("the strangers' bodies are charged", || reserved_bytes() > 2.9e6);
    let probe = b"GET /healthz HTTP/1.1\r\nhost: a\r\n\r\n";
    let _connections: Vec<TcpStream> = (0..200).map(|_| shop.send(probe)).collect();
    must(shop.page().get("/healthz"));

    upload.write_all(end).unwrap();
    let response = read_response(upload);
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
}

#[test]
fn a_page_that_waits_holds_no_slot_and_its_list_is_not_cached() {
    let shop = PublicShop::start(NODE_SETTINGS);
    let body = shop.waiting_query().to_string();
    let request = encode_post("/v1/recommend", &bearer_header(&shop.page_key), body.as_bytes());
    let waiting: Vec<TcpStream> = (0..4).map(|_| shop.send(&request)).collect();
    for _ in 0..20 {
        shop.backend.recommend("ann", 10).unwrap();
    }
    for response in waiting.into_iter().map(read_response) {
        assert!(response.starts_with("HTTP/1.1 200") && response.contains("cache-control: no-store"), "{response}");
    }
}

/// Returns the costliest requests that a publishable key allows, and those that need no key.
fn costly_requests(shop: &PublicShop) -> Vec<Vec<u8>> {
    let key = bearer_header(&shop.page_key);
    let compressed = "content-encoding: gzip\r\n";
    let excluded: Vec<String> = (0..1_000).map(|number| format!("x{number}")).collect();
    let query = json!({ "user_id": "v", "n": 100, "exclude_ids": excluded });
    let context: serde_json::Map<String, Value> =
        (0..16).map(|number| (format!("k{number}"), json!("x".repeat(256)))).collect();
    let event = json!({ "user_id": "v", "item_id": "i2", "type": "view", "context": context });
    vec![
        encode_post("/v1/recommend", &key, shop.waiting_query().to_string().as_bytes()),
        encode_post("/v1/recommend:batch", &key, json!({ "queries": vec![query; 10] }).to_string().as_bytes()),
        encode_post("/v1/events", &key, json!({ "events": vec![event; 100] }).to_string().as_bytes()),
        encode_post("/v1/events", &format!("{key}{compressed}"), &gzip(&padded_event(8_000_000))),
        encode_post("/v1/batch", compressed, &gzip(&padded_event(1_000_000))),
    ]
}

fn make_backend_requests(backend: &NodeClient) -> anyhow::Result<()> {
    backend.recommend("ann", 10)?;
    backend.recommend("ann", 100)?;
    let (status, body) = backend.post_raw("/v1/events", &padded_event(500_000))?;
    anyhow::ensure!(body["results"][0]["outcome"] == "accepted", "events returned {status}: {body}");
    Ok(())
}

#[test]
fn the_backend_has_no_failed_request_during_a_flood_without_a_secret_key() {
    let shop = PublicShop::start(NODE_SETTINGS);
    let requests = costly_requests(&shop);
    // Each request is served when it comes alone, and the last is read in full before it is refused.
    for (request, status) in requests.iter().zip([200, 200, 200, 200, 401]) {
        let response = read_response(shop.send(request));
        assert!(response.starts_with(&format!("HTTP/1.1 {status}")), "{response}");
    }

    let _uploads = shop.start_keyless_uploads();
    let addr = shop.cluster.nodes[0].query_addr.as_str();
    let is_over = &AtomicBool::new(false);
    let sent_count = &AtomicUsize::new(0);
    let mut result = Ok(());
    std::thread::scope(|scope| {
        for request in requests.iter().cycle().take(6 * requests.len()) {
            scope.spawn(move || {
                while !is_over.load(Relaxed) {
                    if let Ok(mut socket) = TcpStream::connect(addr) {
                        let _closed = socket.write_all(request);
                        read_response(socket);
                    }
                    sent_count.fetch_add(1, Relaxed);
                }
            });
        }
        // The flood must outlast the second after which its requests can displace the unfinished bodies.
        let mut round_count = 0;
        while result.is_ok() && (round_count < 15 || sent_count.load(Relaxed) < 100) {
            result = make_backend_requests(&shop.backend);
            round_count += 1;
            std::thread::sleep(Duration::from_millis(100)); // between the backend's rounds
        }
        is_over.store(true, Relaxed);
    });
    result.unwrap();
    shop.page().recommend("v", 10).unwrap();
}
