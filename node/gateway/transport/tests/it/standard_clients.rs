//! Tests the features that standard HTTP and gRPC clients expect, on real connections: gzip, health checks, reflection
//! and CORS.

use crate::fake_cluster::*;
use axum::body::{Body, Bytes};
use axum::http::{Request, Response};
use docent_gateway::{Gateway, GatewaySettings};
use docent_proto::v1;
use docent_runtime::net::{NetworkProvider, TcpNetwork};
use docent_runtime::{LimitedListener, Supervisor};
use docent_transport::ConsoleFiles;
use docent_types::NodeId;
use docent_types::limits::MAX_REQUEST_BYTES;
use docent_types::placement::NodeState;
use futures::{StreamExt, stream};
use std::io::Read;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status, Streaming};
use tonic_health::pb::health_check_response::ServingStatus::{self, NotServing, ServiceUnknown, Serving};
use tonic_health::pb::health_client::HealthClient;
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};
use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
use tonic_reflection::pb::v1::server_reflection_response::MessageResponse;
use tonic_reflection::pb::v1::{ServerReflectionRequest, ServerReflectionResponse};
use tower::ServiceExt;

const QUERY: &[u8] = br#"{"user_id":"ann"}"#;
const GZIPPED: (&str, &str) = ("content-encoding", "gzip");
const RECOMMEND: &str = "docent.v1.Docent/Recommend";
const SHOP_ORIGIN: &str = "https://shop.example";
const ALLOW_ORIGIN: &str = "access-control-allow-origin";

/// A query port with one HTTP/2 connection to it.
struct GatewayFixture {
    gateway: Gateway,
    supervisor: Supervisor,
    addr: String,
    channel: Channel,
}

impl GatewayFixture {
    async fn start(fake: &FakeCluster, settings: GatewaySettings) -> GatewayFixture {
        let listener = TcpNetwork.listen("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        let port = LimitedListener::new("query", listener, docent_gateway::connection_limits(&settings, usize::MAX));
        let gateway = fake.gateway_with(settings);
        let supervisor = Supervisor::new();
        docent_transport::serve(gateway.clone(), Arc::new(String::new), &ConsoleFiles::new(), port, None, &supervisor);
        let channel = Endpoint::from_shared(format!("http://{addr}")).unwrap().connect_lazy();
        GatewayFixture { gateway, supervisor, addr, channel }
    }

    /// Sends an HTTP/2 request. `request_line` is a method and a path, such as `GET /healthz`.
    async fn send(&self, request_line: &str, headers: &[(&str, &str)], body: &[u8]) -> Response<Bytes> {
        let (method, path) = request_line.split_once(' ').unwrap();
        let mut request = Request::builder().method(method).uri(path);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let request = request.body(tonic::body::Body::new(Body::from(body.to_vec()))).unwrap();
        let (head, body) = self.channel.clone().oneshot(request).await.unwrap().into_parts();
        Response::from_parts(head, axum::body::to_bytes(Body::new(body), usize::MAX).await.unwrap())
    }

    async fn call_grpc(&self, method: &str, encoding: &str, body: &[u8]) -> Response<Bytes> {
        let headers =
            [("content-type", "application/grpc"), ("grpc-encoding", encoding), ("grpc-accept-encoding", "gzip")];
        self.send(&format!("POST /{method}"), &headers, body).await
    }

    /// Sends HTTP/1 on a connection of its own, and reads until that is closed.
    async fn send_http1(&self, text: &str) -> String {
        let mut socket = TcpNetwork.connect(&self.addr).await.unwrap();
        let mut response = String::new();
        socket.write_all(text.as_bytes()).await.unwrap();
        let _reset = socket.read_to_string(&mut response).await;
        response
    }

    async fn check_health(&self, service: &str) -> Result<ServingStatus, Code> {
        let response =
            HealthClient::new(self.channel.clone()).check(HealthCheckRequest { service: service.into() }).await;
        response.map(|response| response.get_ref().status()).map_err(|status| status.code())
    }

    async fn watch_health(&self, service: &str) -> Result<Streaming<HealthCheckResponse>, Code> {
        let response =
            HealthClient::new(self.channel.clone()).watch(HealthCheckRequest { service: service.into() }).await;
        response.map(tonic::Response::into_inner).map_err(|status| status.code())
    }

    /// Opens a reflection stream and never ends it.
    async fn open_reflection_stream(&self) -> Streaming<ServerReflectionResponse> {
        let mut client = ServerReflectionClient::new(self.channel.clone());
        client.server_reflection_info(stream::pending()).await.unwrap().into_inner()
    }
}

async fn next_status(watch: &mut Streaming<HealthCheckResponse>) -> Result<ServingStatus, Code> {
    watch.next().await.unwrap().map(|report| report.status()).map_err(|status| status.code())
}

fn read_all(mut reader: impl Read) -> Vec<u8> {
    let mut bytes = Vec::new();
    reader.read_to_end(&mut bytes).unwrap();
    bytes
}

fn gzip(plain: &[u8]) -> Vec<u8> {
    read_all(flate2::read::GzEncoder::new(plain, flate2::Compression::default()))
}

fn gunzip(compressed: &[u8]) -> Vec<u8> {
    read_all(flate2::read::GzDecoder::new(compressed))
}

/// Prefixes a gRPC message with its compression flag (1 if compressed) and its length.
fn grpc_frame(flag: u8, payload: &[u8]) -> Vec<u8> {
    [&[flag][..], &(payload.len() as u32).to_be_bytes(), payload].concat()
}

/// Returns the decompressed messages of a gRPC response, each with its compression flag.
fn grpc_messages(response: Response<Bytes>) -> Vec<(u8, Bytes)> {
    let mut rest = response.into_body();
    let mut messages = Vec::new();
    while !rest.is_empty() {
        let prefix = rest.split_to(5);
        let payload = rest.split_to(u32::from_be_bytes(prefix[1..].try_into().unwrap()) as usize);
        let flag = prefix[0];
        let message = if flag == 1 { gunzip(&payload).into() } else { payload };
        messages.push((flag, message));
    }
    messages
}

fn grpc_code(response: &Response<Bytes>) -> Code {
    Status::from_header_map(response.headers()).unwrap().code()
}

/// Returns a compressed query that is padded with spaces to `bytes` bytes before compression.
fn gzipped_query_of_length(bytes: usize) -> Vec<u8> {
    gzip(&[QUERY, &b" ".repeat(bytes - QUERY.len())].concat())
}

#[tokio::test(flavor = "multi_thread")]
async fn http_accepts_gzip_bodies_up_to_the_uncompressed_size_limit() {
    let node = GatewayFixture::start(&FakeCluster::new(), settings()).await;
    let compressed = gzip(QUERY);
    let cases = [
        ("gzip", compressed.clone(), 200),
        ("GZIP", [gzip(&QUERY[..5]), gzip(&QUERY[5..])].concat(), 200),
        ("identity", QUERY.to_vec(), 200),
        ("gzip", gzipped_query_of_length(MAX_REQUEST_BYTES), 200),
        ("gzip", gzipped_query_of_length(MAX_REQUEST_BYTES + 1), 413),
        ("gzip", compressed[..compressed.len() - 1].to_vec(), 400),
        ("gzip", QUERY.to_vec(), 400),
        ("br", compressed, 415),
    ];
    for (encoding, body, status) in cases {
        let response = node.send("POST /v1/recommend", &[("content-encoding", encoding)], &body).await;
        assert_eq!(response.status(), status, "{response:?}");
    }
}

#[tokio::test]
async fn http_compresses_large_responses_for_clients_that_accept_gzip() {
    let node = GatewayFixture::start(&FakeCluster::new(), settings()).await;
    let plain = node.send("GET /v1/openapi.json", &[], b"").await.into_body();
    for accepted in ["gzip", "br, GZip;q=0.5"] {
        let response = node.send("GET /v1/openapi.json", &[("accept-encoding", accepted)], b"").await;
        assert_eq!([&response.headers()["content-encoding"], &response.headers()["vary"]], ["gzip", "accept-encoding"]);
        assert!(response.body().len() < plain.len() / 2 && gunzip(response.body()) == plain);
    }
    for accepted in ["br", "gzip; q=0.0"] {
        assert!(node.send("GET /v1/openapi.json", &[("accept-encoding", accepted)], b"").await.into_body() == plain);
    }
    let small = node.send("POST /v1/recommend", &[("accept-encoding", "gzip")], QUERY).await;
    assert!(small.status() == 200 && small.body().starts_with(b"{"), "{small:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn grpc_compresses_large_responses_to_compressed_calls() {
    let fake = FakeCluster::new();
    for fake_item in fake.state().items.values_mut() {
        fake_item.state.item.title = Some("t".repeat(2_000));
    }
    let node = GatewayFixture::start(&fake, settings()).await;
    for (encoding, flag, n, expected_flag) in
        [("gzip", 1, 1, 0), ("gzip", 1, 50, 1), ("gzip", 0, 50, 1), ("identity", 0, 50, 0)]
    {
        let query = docent_proto::to_bytes(&v1::RecommendRequest { user_id: "ann".into(), n, ..Default::default() });
        let body = grpc_frame(flag, &if flag == 1 { gzip(&query) } else { query.to_vec() });
        let (flag, payload) = grpc_messages(node.call_grpc(RECOMMEND, encoding, &body).await).remove(0);
        let response: v1::RecommendResponse = docent_proto::from_bytes("the answer", payload).unwrap();
        assert_eq!((flag, response.items.len()), (expected_flag, n as usize));
    }
    let pages = grpc_messages(node.call_grpc("docent.v1.Docent/ExportItems", "gzip", &grpc_frame(1, &gzip(b""))).await);
    assert!(pages.iter().any(|(flag, _)| *flag == 1));
    let items = |(_, page)| docent_proto::from_bytes::<v1::ItemPage>("a page", page).unwrap().items;
    assert_eq!(pages.into_iter().flat_map(items).count(), 60);
}

#[tokio::test]
async fn grpc_rejects_decompression_bombs_invalid_gzip_and_other_encodings() {
    let node = GatewayFixture::start(&FakeCluster::new(), settings()).await;
    let half_of_limit = v1::RecommendRequest { user_id: "u".repeat(MAX_REQUEST_BYTES / 2), ..Default::default() };
    let cases = [
        (grpc_frame(1, &gzipped_query_of_length(MAX_REQUEST_BYTES + 1)), "smaller batches"),
        (grpc_frame(1, &gzip(&docent_proto::to_bytes(&half_of_limit))).repeat(2), "smaller batches"),
        (vec![1, 255, 255, 255, 255], "smaller batches"),
        (grpc_frame(1, QUERY), "not valid gzip"),
        (vec![1, 0, 0, 0, 9, 0], "is truncated"),
    ];
    for (body, expected_message) in cases {
        let status = Status::from_header_map(node.call_grpc(RECOMMEND, "gzip", &body).await.headers()).unwrap();
        assert!(status.code() == Code::InvalidArgument && status.message().contains(expected_message), "{status}");
    }
    let response = node.call_grpc(RECOMMEND, "deflate", &grpc_frame(1, b"")).await;
    assert!(grpc_code(&response) == Code::Unimplemented && response.headers()["grpc-accept-encoding"] == "gzip");
}

#[tokio::test]
async fn decompressed_bytes_count_towards_the_memory_budget() {
    let node =
        GatewayFixture::start(&FakeCluster::new(), GatewaySettings { memory_bytes_max: 1 << 20, ..settings() }).await;
    let large = gzipped_query_of_length(900 << 10);
    assert_eq!(node.send("POST /v1/recommend", &[GZIPPED], &large).await.status(), 429);
    assert_eq!(grpc_code(&node.call_grpc(RECOMMEND, "gzip", &grpc_frame(1, &large)).await), Code::ResourceExhausted);
    let fitting = gzip(&[br#"{"events":[{"user_id":"ann","item_id":"i1"}]}"#, &b" ".repeat(600 << 10)[..]].concat());
    assert_eq!(node.send("POST /v1/events", &[GZIPPED], &fitting).await.status(), 200);
}

#[tokio::test]
async fn health_follows_the_node_and_open_streams_do_not_block_shutdown() {
    let node =
        GatewayFixture::start(&FakeCluster::new(), GatewaySettings { stall_timeout_ms: 600_000, ..settings() }).await;
    let mut watch = node.watch_health("").await.unwrap();
    let mut unknown = node.watch_health("other").await.unwrap();
    assert_eq!(next_status(&mut watch).await, Ok(Serving));
    assert_eq!(node.check_health("docent.v1.Docent").await, Ok(Serving));
    assert_eq!(next_status(&mut unknown).await, Ok(ServiceUnknown));
    assert_eq!(node.check_health("other").await, Err(Code::NotFound));
    node.gateway.set_local_not_ready_reason(Some("no quorum".to_owned()));
    assert_eq!(next_status(&mut watch).await, Ok(NotServing));
    assert_eq!(node.check_health("").await, Ok(NotServing));
    node.gateway.set_local_not_ready_reason(None);
    assert_eq!(next_status(&mut watch).await, Ok(Serving));
    node.gateway.drain();
    assert_eq!(next_status(&mut watch).await, Ok(NotServing));
    assert_eq!(node.send("POST /v1/recommend", &[], QUERY).await.status(), 200);
    let _open = node.open_reflection_stream().await;
    assert!(node.supervisor.shutdown(Duration::from_secs(30)).await);
    assert_eq!(next_status(&mut watch).await, Err(Code::Unavailable));
}

#[tokio::test]
async fn health_is_serving_during_an_election_and_not_serving_during_a_drain() {
    let fake = FakeCluster::new();
    fake.state().leaders.clear();
    assert_eq!(GatewayFixture::start(&fake, settings()).await.check_health("").await, Ok(Serving));
    let mut own_node = fake.state().metadata.nodes[&NodeId(1)].clone();
    own_node.id = GATEWAY_NODE_ID;
    own_node.state = NodeState::Draining;
    fake.state().metadata.nodes.insert(GATEWAY_NODE_ID, own_node);
    assert_eq!(GatewayFixture::start(&fake, settings()).await.check_health("").await, Ok(NotServing));
}

#[tokio::test]
async fn a_watch_outlasts_the_idle_limits_even_beside_an_open_reflection_stream() {
    let node = GatewayFixture::start(
        &FakeCluster::new(),
        GatewaySettings { idle_timeout_ms: 2_000, stall_timeout_ms: 3_000, ..settings() },
    )
    .await;
    let mut watch = node.watch_health("").await.unwrap();
    let mut reflection = node.open_reflection_stream().await;
    assert_eq!(next_status(&mut watch).await, Ok(Serving));
    assert_eq!(reflection.message().await.unwrap(), None);
    for _ in 0..2 {
        // Returns when this younger connection is closed for being idle.
        node.send_http1("GET /healthz HTTP/1.1\r\nhost: localhost\r\n\r\n").await;
    }
    node.gateway.drain();
    assert_eq!(next_status(&mut watch).await, Ok(NotServing));
}

#[tokio::test]
async fn health_watches_are_bounded_and_evicted_when_the_port_is_full() {
    let node = GatewayFixture::start(&FakeCluster::new(), GatewaySettings { connections_max: 2, ..settings() }).await;
    let mut watches = futures::future::try_join_all([""; 4].map(|name| node.watch_health(name))).await.unwrap();
    assert_eq!(node.watch_health("").await.err(), Some(Code::ResourceExhausted));
    assert_eq!(next_status(&mut watches[0]).await, Ok(Serving));
    // A new connection that has sent no request is evicted first, until the watcher has been idle for longer.
    let new_connections = async {
        loop {
            node.send_http1("GET /healthz HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n").await;
        }
    };
    tokio::select! {
        ended = tokio::time::timeout(Duration::from_secs(30), next_status(&mut watches[0])) => assert!(ended.unwrap().is_err()),
        () = new_connections => {}
    }
}

#[tokio::test]
async fn both_versions_of_reflection_describe_the_public_services() {
    let node = GatewayFixture::start(&FakeCluster::new(), settings()).await;
    let requests =
        [MessageRequest::ListServices(String::new()), MessageRequest::FileContainingSymbol("docent.v1.Docent".into())];
    let requests = requests.map(|kind| {
        let request = ServerReflectionRequest { host: String::new(), message_request: Some(kind) };
        grpc_frame(1, &gzip(&docent_proto::to_bytes(&request)))
    });
    let services = ["grpc.reflection.v1.ServerReflection", "grpc.reflection.v1alpha.ServerReflection"];
    for service in services {
        let responses =
            grpc_messages(node.call_grpc(&format!("{service}/ServerReflectionInfo"), "gzip", &requests.concat()).await);
        let decode = |(_, bytes)| docent_proto::from_bytes::<ServerReflectionResponse>("an answer", bytes).unwrap();
        let responses: Vec<_> =
            responses.into_iter().filter_map(|response| decode(response).message_response).collect();
        let [MessageResponse::ListServicesResponse(list), MessageResponse::FileDescriptorResponse(files)] =
            &responses[..]
        else {
            panic!("{responses:?}")
        };
        let names: Vec<_> = list.service.iter().map(|service| service.name.as_str()).collect();
        assert_eq!(names, [["docent.v1.Docent", "grpc.health.v1.Health"], services].concat());
        assert!(
            String::from_utf8_lossy(&files.file_descriptor_proto[0]).contains("docent/v1;docentv1"),
            "the file descriptor should declare go_package"
        );
    }
}

fn settings_allowing_origin(origin: &str) -> GatewaySettings {
    GatewaySettings { cors_origins: vec![origin.to_owned()], ..open_port_settings() }
}

/// Returns the responses to a browser's CORS preflight request and to the call itself.
async fn send_from_browser(node: &GatewayFixture, origin: &str, request_line: &str) -> [Response<Bytes>; 2] {
    let (method, path) = request_line.split_once(' ').unwrap();
    let preflight = [("origin", origin), ("access-control-request-method", method)];
    let body = if method == "GET" { b"" } else { QUERY };
    [
        node.send(&format!("OPTIONS {path}"), &preflight, b"").await,
        node.send(request_line, &[("origin", origin), ("sec-fetch-site", "cross-site")], body).await,
    ]
}

#[tokio::test]
async fn an_allowed_origin_can_query_and_read_errors() {
    let node = GatewayFixture::start(&FakeCluster::new(), settings_allowing_origin(SHOP_ORIGIN)).await;
    let calls =
        [("POST /v1/recommend", 200), ("GET /v1/users/ann/recommendations?n=3", 200), ("GET /v1/popular?n=0", 400)];
    for (request_line, status) in calls {
        let [preflight, response] = send_from_browser(&node, SHOP_ORIGIN, request_line).await;
        assert_eq!([preflight.status(), response.status()], [200, status], "{request_line}");
        assert!(preflight.headers()["access-control-allow-headers"].to_str().unwrap().contains("content-type"));
        assert_eq!([&preflight.headers()[ALLOW_ORIGIN], &response.headers()[ALLOW_ORIGIN]], [SHOP_ORIGIN; 2]);
        assert_eq!(response.headers()["vary"], "origin");
    }
    for request_line in ["POST /v1/recommend:batch", "GET /v1/items/i1/similar"] {
        let [preflight, response] = send_from_browser(&node, SHOP_ORIGIN, request_line).await;
        assert!(
            preflight.status() == 200 && response.status() != 403 && response.headers()[ALLOW_ORIGIN] == SHOP_ORIGIN,
            "{request_line}"
        );
    }
}

#[tokio::test]
async fn an_allowed_origin_can_read_a_rejection_and_may_not_send_credentials() {
    let node = GatewayFixture::start(&FakeCluster::new(), settings_allowing_origin(SHOP_ORIGIN)).await;
    let response =
        node.send("POST /v1/recommend", &[("origin", SHOP_ORIGIN), ("content-type", "text/plain")], QUERY).await;
    assert_eq!(response.status(), 415);
    assert_eq!(response.headers()[ALLOW_ORIGIN], SHOP_ORIGIN);
    assert_eq!(response.headers()["access-control-expose-headers"], "retry-after");
    assert!(!response.headers().contains_key("access-control-allow-credentials"));
}

#[tokio::test]
async fn cors_allows_only_queries_and_only_from_configured_origins() {
    let with_cors = GatewayFixture::start(&FakeCluster::new(), settings_allowing_origin(SHOP_ORIGIN)).await;
    let without_cors = GatewayFixture::start(&FakeCluster::new(), settings()).await;
    let cases = [
        (&without_cors, SHOP_ORIGIN, "POST /v1/recommend"),
        (&without_cors, SHOP_ORIGIN, "GET /v1/popular"),
        (&with_cors, "https://shop.example.evil.example", "POST /v1/recommend"),
        (&with_cors, "null", "GET /v1/popular"),
        (&with_cors, SHOP_ORIGIN, "POST /v1/events"),
        (&with_cors, SHOP_ORIGIN, "POST /v1/recommend/../jobs"),
        (&with_cors, SHOP_ORIGIN, "POST /v1/placement"),
        (&with_cors, SHOP_ORIGIN, "POST /docent.v1.Docent/RollbackModel"),
        (&with_cors, SHOP_ORIGIN, "DELETE /v1/users/ann/recommendations"),
        (&with_cors, SHOP_ORIGIN, "GET /v1/users/ann"),
        (&with_cors, SHOP_ORIGIN, "GET /v1/explain/ann/i1"),
        (&with_cors, SHOP_ORIGIN, "GET /v1/cluster"),
    ];
    for (node, origin, request_line) in cases {
        let responses = send_from_browser(node, origin, request_line).await;
        assert!(
            responses.iter().all(|response| !response.headers().contains_key(ALLOW_ORIGIN)),
            "{origin} {request_line}"
        );
        assert!(request_line.starts_with("GET") || responses[1].status() == 403, "{origin} {request_line}");
    }
    let dns_rebinding_request =
        format!("GET /v1/popular HTTP/1.1\r\nhost: shop.example\r\norigin: {SHOP_ORIGIN}\r\nconnection: close\r\n\r\n");
    assert!(with_cors.send_http1(&dns_rebinding_request).await.starts_with("HTTP/1.1 421"));
}

#[test]
fn only_exact_origins_can_be_configured() {
    for origin in [SHOP_ORIGIN, "http://localhost:3000", "http://[::1]:3000"] {
        settings_allowing_origin(origin).validate(0).unwrap();
    }
    for origin in
        ["*", "null", "a.example", "https://*.example", "https://a.example/", "https://A.example", "https://a:443"]
    {
        assert_eq!(settings_allowing_origin(origin).validate(0).unwrap_err().field.unwrap(), "gateway.cors_origins");
    }
}

#[tokio::test]
async fn a_request_may_decode_to_more_than_the_memory_budget_but_not_to_more_than_the_hard_limit() {
    let node =
        GatewayFixture::start(&FakeCluster::new(), GatewaySettings { memory_bytes_max: 1 << 20, ..settings() }).await;
    let events = vec![r#"{"user_id":"ann","item_id":"i1","context":{"a":1}}"#; 2_000].join(",");
    let body = format!(r#"{{"events":[{events}]}}"#);
    assert!(docent_gateway::admission::decoded_size::estimate_json(body.as_bytes()) > 1 << 20);
    let response = node.send("POST /v1/events", &[], body.as_bytes()).await;
    assert_eq!(response.status(), 200);

    // A study (field 1, of 6 MiB) with three million empty dimensions (field 3).
    let node = GatewayFixture::start(&FakeCluster::new(), settings()).await;
    let request = [&[0x0a, 0x80, 0x80, 0x80, 0x03][..], &[0x1a, 0x00].repeat(3 << 20)].concat();
    let response = node.call_grpc("docent.v1.Docent/StartStudy", "identity", &grpc_frame(0, &request)).await;
    let status = Status::from_header_map(response.headers()).unwrap();
    assert!(status.message().contains("once decoded"), "{status}");
}
