//! Tests distributed traces on real processes, which send OTLP to a collector in this file.

use crate::support::{eventually, must};
use docent_chaos::client::item_ids;
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use docent_client::v1;
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::common::v1::any_value;
use opentelemetry_proto::tonic::trace::v1::Span;
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;

const USER_ID: &str = "ann-the-customer";
/// The id of the client's span in every `traceparent` that the tests send.
const CLIENT_SPAN_ID: u64 = 0x00f0_67aa_0ba9_02b7;

const HTTP_TRACE: u128 = 1;
const GRPC_TRACE: u128 = 2;
const WRITE_TRACE: u128 = 3;
const COORDINATOR_TRACE: u128 = 4;
const FAILED_TRACE: u128 = 5;
const BROWSER_TRACE: u128 = 6;

#[derive(Clone, Copy, Default)]
enum CollectorMode {
    #[default]
    Accepting,
    Refusing,
    /// The collector reads requests and never responds.
    Stalled,
}

#[derive(Default)]
struct CollectorState {
    mode: CollectorMode,
    /// The request line and headers of each accepted export, in lower case.
    heads: Vec<String>,
    bodies: Vec<Vec<u8>>,
    stalled_connections: Vec<TcpStream>,
}

/// A server for OTLP over HTTP. Its thread lives as long as the test process.
struct TestCollector {
    endpoint: String,
    state: Arc<Mutex<CollectorState>>,
}

impl TestCollector {
    fn start() -> TestCollector {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        let state = Arc::new(Mutex::new(CollectorState::default()));
        let server_state = state.clone();
        std::thread::spawn(move || {
            for connection in listener.incoming().flatten() {
                // A member that is killed at the end of a test may break off its request.
                let _ = serve_export(connection, &server_state);
            }
        });
        TestCollector { endpoint, state }
    }

    fn set_mode(&self, mode: CollectorMode) {
        self.state.lock().mode = mode;
    }

    fn spans(&self) -> Vec<Span> {
        let mut spans = Vec::new();
        for body in &self.state.lock().bodies {
            let export: ExportTraceServiceRequest = docent_proto::from_bytes("an export", body.clone().into()).unwrap();
            let scopes = export.resource_spans.into_iter().flat_map(|resource| resource.scope_spans);
            spans.extend(scopes.flat_map(|scope| scope.spans));
        }
        spans
    }

    /// Returns true if `text` occurs anywhere in what was exported. Protobuf stores strings as they are.
    fn has_received_text(&self, text: &str) -> bool {
        let state = self.state.lock();
        state.bodies.iter().any(|body| body.windows(text.len()).any(|window| window == text.as_bytes()))
    }

    /// Returns the spans of a client's trace, after checking that they form one tree below the client's span.
    fn connected_trace(&self, trace_id: u128) -> Trace {
        let mut spans = self.spans();
        spans.retain(|span| span.trace_id == trace_id.to_be_bytes());
        let span_ids: BTreeSet<&[u8]> = spans.iter().map(|span| span.span_id.as_slice()).collect();
        let roots: Vec<&Span> =
            spans.iter().filter(|span| !span_ids.contains(span.parent_span_id.as_slice())).collect();
        assert_eq!(roots.len(), 1, "trace {trace_id} must have one root: {roots:#?}");
        assert_eq!(roots[0].parent_span_id, CLIENT_SPAN_ID.to_be_bytes());
        let root = roots[0].clone();
        Trace { root, spans }
    }
}

fn serve_export(mut connection: TcpStream, state: &Mutex<CollectorState>) -> io::Result<()> {
    let mut reader = BufReader::new(&connection);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        if reader.read_line(&mut head)? == 0 {
            return Ok(());
        }
    }
    let head = head.to_lowercase();
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")).unwrap();
    let mut body = vec![0; length.parse().unwrap()];
    reader.read_exact(&mut body)?;

    let mut state = state.lock();
    let status = match state.mode {
        CollectorMode::Accepting => {
            state.heads.push(head);
            state.bodies.push(body);
            "200 OK"
        }
        CollectorMode::Refusing => "401 Unauthorized",
        CollectorMode::Stalled => {
            state.stalled_connections.push(connection);
            return Ok(());
        }
    };
    connection.write_all(format!("HTTP/1.1 {status}\r\ncontent-length: 0\r\nconnection: close\r\n\r\n").as_bytes())
}

struct Trace {
    /// The span of the request.
    root: Span,
    spans: Vec<Span>,
}

impl Trace {
    fn spans_named(&self, name: &str) -> Vec<&Span> {
        let spans: Vec<&Span> = self.spans.iter().filter(|span| span.name == name).collect();
        let names: Vec<&String> = self.spans.iter().map(|span| &span.name).collect();
        assert!(!spans.is_empty(), "no span is named {name}: {names:?}");
        spans
    }

    fn parent_of(&self, child: &Span) -> &Span {
        self.spans.iter().find(|span| span.span_id == child.parent_span_id).unwrap()
    }
}

/// Returns the value of a span's attribute as JSON, or `null` if the span does not have it.
fn attribute(span: &Span, key: &str) -> Value {
    let found = span.attributes.iter().find(|attribute| attribute.key == key);
    attribute_json(found.and_then(|attribute| attribute.value.as_ref()?.value.as_ref()))
}

fn attribute_json(value: Option<&any_value::Value>) -> Value {
    match value {
        Some(any_value::Value::StringValue(text)) => json!(text),
        Some(any_value::Value::IntValue(number)) => json!(number),
        Some(any_value::Value::ArrayValue(array)) => {
            array.values.iter().map(|element| attribute_json(element.value.as_ref())).collect()
        }
        _ => Value::Null,
    }
}

fn sampled_traceparent(trace_id: u128) -> String {
    format!("00-{trace_id:032x}-{CLIENT_SPAN_ID:016x}-01")
}

/// Sends a request with a sampled `traceparent` to the first node, and returns the status. An empty `body` sends none.
fn send_traced(cluster: &TestCluster, trace_id: u128, request_line: &str, header: (&str, &str), body: &str) -> u16 {
    let (method, path) = request_line.split_once(' ').unwrap();
    let request = ureq::http::Request::builder()
        .method(method)
        .uri(format!("http://{}{path}", cluster.nodes[0].query_addr))
        .header("traceparent", sampled_traceparent(trace_id))
        .header("tracestate", format!("shop={USER_ID}"))
        .header("baggage", format!("user={USER_ID}"))
        .header(header.0, header.1);
    let agent = ureq::Agent::config_builder().http_status_as_error(false).proxy(None).build().new_agent();
    let response =
        if body.is_empty() { agent.run(request.body(()).unwrap()) } else { agent.run(request.body(body).unwrap()) };
    response.unwrap().status().as_u16()
}

fn recommend_over_grpc(cluster: &TestCluster, authorization: &str) {
    let message = v1::RecommendRequest { user_id: USER_ID.to_owned(), deadline_ms: 10_000, ..Default::default() };
    let mut request = tonic::Request::new(message);
    request.metadata_mut().insert("traceparent", sampled_traceparent(GRPC_TRACE).parse().unwrap());
    request.metadata_mut().insert("authorization", authorization.parse().unwrap());
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        let endpoint = tonic::transport::Endpoint::from_shared(format!("http://{}", cluster.nodes[0].query_addr));
        let channel = endpoint.unwrap().connect().await.unwrap();
        v1::docent_client::DocentClient::new(channel).recommend(request).await.unwrap();
    });
}

fn create_key(cluster: &TestCluster, flags: &[&str]) -> String {
    let output = cluster.run_cli(&[&["keys", "create", "--output", "json"], flags].concat()).unwrap();
    serde_json::from_str::<Value>(&output).unwrap()["secret"].as_str().unwrap().to_owned()
}

fn environment(variables: &[(&str, &str)]) -> Vec<(String, String)> {
    variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}

/// Checks that a recommendation has a span for each stage, and that both nodes have searched their shards.
fn assert_recommendation_spans_both_nodes(trace: &Trace, protocol: &str) {
    assert_eq!(trace.root.name, "recommend");
    assert_eq!(attribute(&trace.root, "docent.protocol"), protocol);
    assert_eq!(attribute(&trace.root, "docent.status"), "ok");
    assert_eq!(attribute(&trace.root, "docent.model.version"), 0);
    assert_eq!(attribute(&trace.root, "docent.missing_shards"), 0);
    for stage in ["load_user", "build_query", "retrieve", "hydrate", "business_rules", "record", "respond"] {
        assert_eq!(trace.parent_of(trace.spans_named(stage)[0]), &trace.root, "{stage}");
    }

    let mut nodes = BTreeSet::new();
    let mut shards = BTreeSet::new();
    for search in trace.spans_named("handle search") {
        let call = trace.parent_of(search);
        assert_eq!(call.name, "call shard");
        assert_eq!(attribute(call, "docent.peer"), attribute(search, "docent.node"));
        assert_eq!(trace.parent_of(call).name, "retrieve");
        nodes.insert(attribute(search, "docent.node").to_string());
        shards.extend(attribute(search, "docent.shards").as_array().unwrap().iter().map(Value::to_string));
    }
    assert_eq!((nodes.len(), shards.len()), (2, 4), "{nodes:?} {shards:?}");
}

#[test]
fn a_trace_follows_a_request_across_members_and_holds_no_user_id() {
    let collector = TestCollector::start();
    let dir = tempfile::tempdir().unwrap();
    let headers_file = dir.path().join("headers");
    std::fs::write(&headers_file, "X-Collector-Key: open-sesame\n").unwrap();
    let settings = format!(
        "[telemetry.traces]\nendpoint = {:?}\nsample_ratio = 0\nheaders_file = {headers_file:?}\n",
        collector.endpoint
    );
    let mut cluster = TestCluster::start(&TestClusterOptions {
        nodes: 2,
        coordinators: 1,
        replication: 1,
        user_shards: 2,
        item_shards: 4,
        require_keys: true,
        node_settings: settings.clone(),
        // Without serving replicas, each list is searched on both nodes.
        coordinator_settings: format!("auto_balance = false\n{settings}"),
        // The nodes' spans then arrive only if they are flushed at shutdown.
        node_environment: environment(&[("OTEL_BSP_SCHEDULE_DELAY", "3600000")]),
        ..TestClusterOptions::default()
    })
    .unwrap();
    let admin = cluster.client(0);
    let items: Vec<Value> = (0..20).map(|index| json!({ "item_id": format!("item-{index}") })).collect();
    must(admin.put("/v1/items", &json!({ "items": items })));
    eventually("the items are served", || item_ids(&must(admin.get("/v1/popular?n=20"))).len() == 20);

    let admin_key = cluster.admin_key().unwrap().to_owned();
    let bearer = format!("Bearer {admin_key}");
    let backend = ("authorization", bearer.as_str());
    let events = json!({ "events": [{ "user_id": USER_ID, "item_id": "item-0" }] }).to_string();
    let query = json!({ "user_id": USER_ID, "deadline_ms": 10_000 }).to_string();
    assert_eq!(send_traced(&cluster, WRITE_TRACE, "POST /v1/events", backend, &events), 200);
    assert_eq!(send_traced(&cluster, HTTP_TRACE, "POST /v1/recommend", backend, &query), 200);
    recommend_over_grpc(&cluster, &bearer);
    assert_eq!(send_traced(&cluster, COORDINATOR_TRACE, "PUT /v1/scenarios/home", backend, r#"{"n":2}"#), 200);
    assert_eq!(send_traced(&cluster, FAILED_TRACE, &format!("GET /v1/users/{USER_ID}-unknown"), backend, ""), 404);

    let publishable_key = create_key(&cluster, &["--publishable"]);
    let browser_bearer = format!("Bearer {publishable_key}");
    assert_eq!(send_traced(&cluster, BROWSER_TRACE, "GET /v1/popular", ("authorization", &browser_bearer), ""), 200);

    let operator = admin.with_key(Some(&create_key(&cluster, &["--role", "operate"])));
    let pseudonym = must(operator.get("/v1/users"))["users"][0]["user_id"].as_str().unwrap().to_owned();
    assert_ne!(pseudonym, USER_ID);
    for member in cluster.nodes.iter_mut().chain(&mut cluster.coordinators) {
        assert!(member.terminate().unwrap().success(), "{}", member.log_tail(20));
    }

    assert_recommendation_spans_both_nodes(&collector.connected_trace(HTTP_TRACE), "http");
    assert_recommendation_spans_both_nodes(&collector.connected_trace(GRPC_TRACE), "grpc");
    collector.connected_trace(WRITE_TRACE).spans_named("handle write_users");
    let scenario_change = collector.connected_trace(COORDINATOR_TRACE);
    let handler = scenario_change.spans_named("handle edit_scenarios")[0];
    assert_eq!(scenario_change.parent_of(handler).name, "call coordinator");
    let failed_request = collector.connected_trace(FAILED_TRACE).root;
    assert_eq!(attribute(&failed_request, "docent.status"), "not_found");
    assert_eq!(attribute(&failed_request, "http.response.status_code"), 404);

    // With a ratio of 0, neither the browser, nor requests without a `traceparent`, nor background work are traced.
    let trace_ids: BTreeSet<u128> =
        collector.spans().into_iter().map(|span| u128::from_be_bytes(span.trace_id.try_into().unwrap())).collect();
    assert_eq!(trace_ids, BTreeSet::from([HTTP_TRACE, GRPC_TRACE, WRITE_TRACE, COORDINATOR_TRACE, FAILED_TRACE]));

    assert!(collector.has_received_text("docent-node") && collector.has_received_text("docent-coordinator"));
    for private_text in [USER_ID, &pseudonym, &admin_key, &publishable_key, "/v1/users", "open-sesame"] {
        assert!(!collector.has_received_text(private_text), "a span holds {private_text}");
    }
    for head in &collector.state.lock().heads {
        assert!(head.starts_with("post /v1/traces ") && head.contains("x-collector-key: open-sesame"), "{head}");
    }
}

#[test]
fn a_failing_collector_is_reported_and_holds_up_neither_requests_nor_shutdown() {
    let collector = TestCollector::start();
    collector.set_mode(CollectorMode::Refusing);
    let mut cluster = TestCluster::start(&TestClusterOptions {
        nodes: 1,
        coordinators: 1,
        replication: 1,
        user_shards: 1,
        item_shards: 1,
        node_environment: environment(&[
            ("OTEL_EXPORTER_OTLP_ENDPOINT", &collector.endpoint),
            ("OTEL_EXPORTER_OTLP_TIMEOUT", "3600000"),
            ("OTEL_TRACES_SAMPLER_ARG", "1"),
            ("OTEL_BSP_SCHEDULE_DELAY", "20"),
        ]),
        ..TestClusterOptions::default()
    })
    .unwrap();
    let client = cluster.client(0);
    let failed_spans = || client.metric("docent_trace_spans_total{outcome=\"failed\"}").unwrap();
    for _ in 0..3 {
        let failed_before = failed_spans();
        client.recommend(USER_ID, 1).unwrap();
        eventually("the failed export is counted", || failed_spans() > failed_before);
    }
    let log = std::fs::read_to_string(cluster.nodes[0].log_path()).unwrap();
    assert_eq!(log.matches("cannot export traces").count(), 1, "{log}");

    // Exports resume. A page's request starts a trace of its own, which links to the page's.
    collector.set_mode(CollectorMode::Accepting);
    assert_eq!(send_traced(&cluster, BROWSER_TRACE, "GET /v1/popular", ("sec-fetch-site", "same-origin"), ""), 200);
    let links_to_page = |span: &Span| span.links.iter().any(|link| link.trace_id == BROWSER_TRACE.to_be_bytes());
    eventually("the page's request is exported", || collector.spans().iter().any(links_to_page));
    assert!(collector.spans().iter().all(|span| span.trace_id != BROWSER_TRACE.to_be_bytes()));

    // The export that stalls has an hour to time out, so neither a request nor the shutdown can have waited for it.
    collector.set_mode(CollectorMode::Stalled);
    client.recommend(USER_ID, 1).unwrap();
    eventually("an export stalls", || !collector.state.lock().stalled_connections.is_empty());
    client.recommend(USER_ID, 1).unwrap();
    assert!(cluster.nodes[0].terminate().unwrap().success());
    assert!(cluster.nodes[0].log_tail(5).contains("did not take the last spans"));
}
