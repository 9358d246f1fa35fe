//! Tests slow clients, oversized requests and cross-site requests on real connections.

use crate::fake_cluster::*;
use docent_gateway::GatewaySettings;
use docent_runtime::net::{NetworkProvider, Socket, TcpNetwork};
use docent_runtime::{LimitedListener, Supervisor};
use docent_transport::ConsoleFiles;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// Starts a query port with these settings.
async fn serve(settings: GatewaySettings) -> (Supervisor, String) {
    let supervisor = Supervisor::new();
    let listener = TcpNetwork.listen("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap().to_string();
    let port = LimitedListener::new("query", listener, docent_gateway::connection_limits(&settings, usize::MAX));
    docent_transport::serve(
        FakeCluster::new().gateway_with(settings),
        Arc::new(String::new),
        &ConsoleFiles::new(),
        port,
        None,
        &supervisor,
    );
    (supervisor, addr)
}

async fn send(addr: &str, text: &str) -> Box<dyn Socket> {
    let mut socket = TcpNetwork.connect(addr).await.unwrap();
    socket.write_all(text.as_bytes()).await.unwrap();
    socket
}

/// Reads until the peer closes the connection.
async fn read_until_closed(mut socket: Box<dyn Socket>) -> String {
    let mut bytes = Vec::new();
    // A connection that the server closes may end with a reset.
    let _reset = socket.read_to_end(&mut bytes).await;
    String::from_utf8_lossy(&bytes).into_owned()
}

async fn send_request(addr: &str, head: &str, body: &str) -> String {
    let length = body.len();
    read_until_closed(
        send(addr, &format!("{head}\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n{body}")).await,
    )
    .await
}

const EVENT: &str = r#"{"events":[{"user_id":"ann","item_id":"i1"}]}"#;

#[tokio::test]
async fn a_connection_with_an_incomplete_request_is_closed() {
    let settings = GatewaySettings { first_request_timeout_ms: 0, stall_timeout_ms: 100, ..open_port_settings() };
    let (_supervisor, addr) = serve(settings).await;
    let incomplete_requests = [
        "",
        "POST /v1/ev",
        "POST /v1/events HTTP/1.1\r\nhost: local",
        "POST /v1/events HTTP/1.1\r\nhost: localhost\r\ncontent-length: 500\r\n\r\n{\"events\":",
    ];
    for request in incomplete_requests {
        let response = read_until_closed(send(&addr, request).await).await;
        assert!(!response.contains("200 OK"), "{request:?}: {response}");
    }
}

#[tokio::test]
async fn a_body_beyond_the_memory_budget_is_rejected_while_small_ones_succeed() {
    let settings = GatewaySettings { memory_bytes_max: 1 << 20, ..open_port_settings() };
    let (_supervisor, addr) = serve(settings).await;
    let head = "POST /v1/events HTTP/1.1\r\nhost: localhost";
    let large = send_request(&addr, head, &" ".repeat(900 << 10)).await;
    assert!(large.starts_with("HTTP/1.1 429") && large.contains("retry-after: 1"), "{large}");
    let small = send_request(&addr, head, EVENT).await;
    assert!(small.starts_with("HTTP/1.1 200") && small.contains("accepted"), "{small}");
}

#[tokio::test]
async fn the_loopback_port_accepts_writes_from_curl_and_rejects_cross_site_requests() {
    let (supervisor, addr) = serve(open_port_settings()).await;
    let curl = format!("POST /v1/events HTTP/1.1\r\nhost: {addr}\r\ncontent-type: application/x-www-form-urlencoded");
    assert!(send_request(&addr, &curl, EVENT).await.starts_with("HTTP/1.1 200"));
    let page = format!("{curl}\r\norigin: https://evil.example");
    assert!(send_request(&addr, &page, EVENT).await.starts_with("HTTP/1.1 403"));
    assert!(
        send_request(&addr, "GET /v1/cluster HTTP/1.1\r\nhost: evil.example", "").await.starts_with("HTTP/1.1 421")
    );
    // An idle connection must not delay the shutdown.
    let _idle = send(&addr, "").await;
    assert!(supervisor.shutdown(Duration::from_secs(30)).await);
}
