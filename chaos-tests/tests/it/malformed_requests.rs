//! Tests that malformed requests are counted once each, and write nothing to the log.

use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use serde_json::json;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::time::{Duration, Instant};

/// Sends bytes on a new connection, and reads until the server closes it.
fn send(address: &str, bytes: &[u8]) {
    let mut socket = TcpStream::connect(address).unwrap();
    socket.write_all(bytes).unwrap();
    // The server may have reset the connection already.
    let _reset = socket.shutdown(Shutdown::Write);
    let _reset = socket.read_to_end(&mut Vec::new());
}

#[test]
fn malformed_requests_are_counted_and_not_logged() {
    let options = TestClusterOptions {
        nodes: 1,
        coordinators: 1,
        replication: 1,
        user_shards: 1,
        item_shards: 1,
        ..TestClusterOptions::default()
    };
    let cluster = TestCluster::start(&options).unwrap();
    let client = cluster.client(0);
    let address = &cluster.addresses()[0];
    let unparsed =
        |code: &str| client.metric(&format!(r#"docent_requests_total{{method="unparsed",code="{code}"}}"#)).unwrap();

    let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
    let empty_settings = [0, 0, 0, 4, 0, 0, 0, 0, 0];
    let unasked_ping_ack = [0, 0, 8, 6, 1, 0, 0, 0, 0, 1, 2, 3, 4, 5, 6, 7, 8];
    send(address, &[&preface[..], &empty_settings, &unasked_ping_ack].concat());
    assert!(!cluster.log_tails(1_000).contains("PING"), "{}", cluster.log_tails(10));

    assert_eq!(client.get("/v1/items/unknown").unwrap().0, 404);
    assert_eq!(client.get("/no/such/path").unwrap().0, 404);
    assert_eq!(
        unparsed("not_found"),
        1.0,
        "the request for an unknown item should be counted only under its own operation"
    );

    assert_eq!(client.post_raw("/v1/events", b"{not json").unwrap().0, 400);
    assert_eq!(client.post("/v1/recommend", &json!({ "unknown": 1 })).unwrap().0, 400);
    assert_eq!(client.get("/v1/popular?n=many").unwrap().0, 400);
    send(address, b"NOT HTTP AT ALL, AND LONGER THAN A PREFACE\r\n\r\n");
    // The last malformed request is counted only after its connection has closed, so poll for it.
    let started = Instant::now();
    while unparsed("invalid") < 4.0 && started.elapsed() < Duration::from_secs(30) {
        std::thread::sleep(Duration::from_millis(20)); // between polls of another process
    }
    assert_eq!(unparsed("invalid"), 4.0);
}
