//! Tests the boundaries of publishable keys and user tokens on real processes, and the guide `docs/browsers.md`. Which
//! operations they may call is tested in `permissions.rs`.

use crate::support::{eventually, must};
use docent_chaos::client::{NodeClient, item_ids};
use docent_chaos::docs;
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions, docent_binary};
use docent_client::{ClientOptions, ClusterClient, GrpcClient, v1};
use docent_security::user_token::{SigningKey, UserToken};
use serde_json::{Value, json};
use std::process::Command;
use std::time::{Duration, SystemTime};

const SHOP_ORIGIN: &str = "https://shop.example";
const ALLOW_ORIGIN: &str = "access-control-allow-origin";

/// A cluster with three items, whose user `ann` has blocked the item `lamp`.
pub(crate) struct BrowserTestCluster {
    pub(crate) cluster: TestCluster,
    pub(crate) admin: NodeClient,
}

impl BrowserTestCluster {
    pub(crate) fn start() -> BrowserTestCluster {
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
        let items = ["desk", "lamp", "sofa"]
            .map(|id| json!({ "item_id": id, "title": id, "attributes": { "price": "9", "margin": "4" } }));
        must(admin.put("/v1/items", &json!({ "items": items })));
        admin.ingest(&[json!({ "user_id": "ann", "item_id": "desk", "event_id": "first" })]).unwrap();
        must(admin.put("/v1/users/ann/blocks", &json!({ "item_ids": ["lamp"] })));
        eventually("the items are served", || item_ids(&must(admin.get("/v1/popular"))).len() == 3);
        BrowserTestCluster { cluster, admin }
    }

    pub(crate) fn create_key(&self, flags: &[&str]) -> String {
        let output = self.cluster.run_cli(&[&["keys", "create", "--output", "json"], flags].concat()).unwrap();
        serde_json::from_str::<Value>(&output).unwrap()["secret"].as_str().unwrap().to_owned()
    }

    pub(crate) fn browser(&self, credential: &str) -> NodeClient {
        self.admin.with_key(Some(credential))
    }

    pub(crate) fn events_of(&self, user_id: &str) -> Vec<Value> {
        must(self.admin.get(&format!("/v1/users/{user_id}/events")))["events"].as_array().unwrap().clone()
    }

    /// Sends a request as a page would, and returns the status and whether the page may read the response.
    fn send_from_page(&self, origin: &str, request_line: &str, headers: &[(&str, &str)], body: &str) -> (u16, bool) {
        let (method, path) = request_line.split_once(' ').unwrap();
        let url = format!("http://{}{path}", self.cluster.nodes[0].query_addr);
        let mut request = ureq::http::Request::builder().method(method).uri(url).header("origin", origin);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let agent = ureq::Agent::config_builder().http_status_as_error(false).proxy(None).build().new_agent();
        let response =
            if body.is_empty() { agent.run(request.body(()).unwrap()) } else { agent.run(request.body(body).unwrap()) };
        let response = response.unwrap();
        (response.status().as_u16(), response.headers().get(ALLOW_ORIGIN).is_some_and(|allowed| allowed == origin))
    }
}

pub(crate) fn now_ms() -> i64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis() as i64
}

/// Returns a token that is valid for an hour.
pub(crate) fn sign_token(signing_key: &str, user_id: &str, scenarios: Option<Vec<String>>) -> String {
    let token = UserToken { user_id: user_id.to_owned(), scenarios, expires_ms: now_ms() + 3_600_000 };
    SigningKey::parse(signing_key).unwrap().sign(&token)
}

pub(crate) fn send_events(client: &NodeClient, events: Value) -> (u16, Value) {
    client.post("/v1/events", &json!({ "events": events })).unwrap()
}

fn is_lamp_recommended(client: &NodeClient, request: Value) -> bool {
    item_ids(&must(client.post("/v1/recommend", &request))).contains(&"lamp".to_owned())
}

#[test]
fn a_publishable_key_reaches_no_known_user_and_learns_no_outcome() {
    let shop = BrowserTestCluster::start();
    let browser = shop.browser(&shop.create_key(&["--publishable"]));
    let no_outcomes = (200, json!({ "results": [], "warnings": [] }));
    let view = |user_id: &str, event_id: &str| json!([{ "user_id": user_id, "item_id": "sofa", "event_id": event_id }]);

    // Neither a known user's id nor their pseudonym leaves the namespace.
    let listing = shop.browser(&shop.create_key(&["--role", "operate"])).get("/v1/users");
    let pseudonym = must(listing)["users"][0]["user_id"].as_str().unwrap().to_owned();
    for user_id in ["ann", &pseudonym] {
        assert!(!is_lamp_recommended(&shop.admin, json!({ "user_id": user_id })));
        assert!(is_lamp_recommended(&browser, json!({ "user_id": user_id })));
        assert_eq!(send_events(&browser, view(user_id, "e1")), no_outcomes);
    }
    assert_eq!(shop.events_of("ann").len(), 1);
    assert_eq!(shop.events_of("publishable:ann")[0]["event_id"], "browser:e1");

    // A duplicate, an opt-out and an unknown item look like a stored event, and the last creates no stub.
    let opt_out = json!({ "collect": false, "recommend": true, "train": true });
    must(shop.admin.put("/v1/users/publishable:shy/consent", &opt_out));
    for events in [view("ann", "e1"), view("shy", "e1"), json!([{ "user_id": "ann", "item_id": "invented" }])] {
        assert_eq!(send_events(&browser, events), no_outcomes);
    }
    assert_eq!([shop.events_of("publishable:ann").len(), shop.events_of("publishable:shy").len()], [1, 0]);
    assert_eq!(shop.admin.get("/v1/items/invented").unwrap().0, 404);

    // After a merge, the visitor's id neither reads nor writes the account.
    assert_eq!(shop.admin.post("/v1/users/publishable:ann/merge", &json!({ "from": "ann" })).unwrap().0, 400);
    must(shop.admin.post("/v1/users/ann/merge", &json!({ "from": "publishable:ann" })));
    assert!(!is_lamp_recommended(&shop.admin, json!({ "user_id": "publishable:ann" })));
    assert!(is_lamp_recommended(&browser, json!({ "user_id": "ann", "item_ids": ["desk"] })));
    let [merged, unknown] = ["ann", "nobody"].map(|user_id| browser.recommend(user_id, 3).unwrap());
    assert_eq!(item_ids(&merged).len(), 3);
    assert_eq!([&merged["session"], &merged["warnings"]], [&unknown["session"], &unknown["warnings"]]);
    assert_eq!(send_events(&browser, view("ann", "e2")), no_outcomes);
    assert_eq!(shop.events_of("ann").len(), 2);

    // A backend can erase a visitor, and an event from before that is refused without a sign.
    let early = json!([{ "user_id": "gone", "item_id": "sofa", "timestamp": now_ms() - 60_000 }]);
    assert_eq!(send_events(&browser, early.clone()), no_outcomes);
    must(shop.admin.delete("/v1/users/publishable:gone"));
    assert_eq!(send_events(&browser, early), no_outcomes);
    assert_eq!(shop.events_of("publishable:gone").len(), 0);
}

#[test]
fn a_merged_visitor_is_renewed_unless_the_id_can_be_guessed_or_the_account_has_opted_out() {
    let shop = BrowserTestCluster::start();
    let browser = shop.browser(&shop.create_key(&["--publishable"]));
    let is_renewed = |visitor: &str| {
        let page = must(browser.post("/v1/recommend:rows", &json!({ "user_id": visitor, "rows": [{ "n": 1 }] })));
        page["results"][0]["answer"]["renew_visitor"] == true
    };
    let cookie = "5e".repeat(16);
    for visitor in [cookie.as_str(), "17"] {
        assert_eq!(send_events(&browser, json!([{ "user_id": visitor, "item_id": "sofa" }])).0, 200);
        assert!(!is_renewed(visitor));
        must(shop.admin.post("/v1/users/ann/merge", &json!({ "from": format!("publishable:{visitor}") })));
    }
    eventually("the page is told to renew its visitor", || is_renewed(&cookie));
    assert!(!is_renewed("17"));

    must(shop.admin.put("/v1/users/ann/consent", &json!({ "collect": true, "recommend": true, "train": false })));
    assert!(!is_renewed(&cookie));
}

#[test]
fn a_token_names_only_its_user_until_its_signing_key_is_revoked() {
    let shop = BrowserTestCluster::start();
    let signing_key = shop.create_key(&["--signing"]);
    let token = sign_token(&signing_key, "ann", None);
    let browser = shop.browser(&token);
    assert!(!is_lamp_recommended(&browser, json!({ "user_id": "ann" })));

    let own_event = json!({ "user_id": "ann", "item_id": "sofa", "event_id": "order-1" });
    let mixed_events = json!([own_event, { "user_id": "planted", "item_id": "sofa" }]);
    for (path, body) in [
        ("/v1/events", json!({ "events": mixed_events })),
        ("/v1/recommend", json!({ "user_id": "planted" })),
        ("/v1/recommend", json!({ "user_id": "planted", "item_ids": ["desk"] })),
        ("/v1/recommend:batch", json!({ "queries": [{ "user_id": "ann" }, { "user_id": "planted" }] })),
        ("/v1/recommend", json!({ "list": "buy_again", "user_id": "planted" })),
        ("/v1/recommend:rows", json!({ "user_id": "planted", "rows": [{ "list": "popular" }] })),
    ] {
        assert_eq!(browser.post(path, &body).unwrap().0, 403, "{body}");
    }
    for path in ["/v1/users/planted/recommendations", "/v1/onboarding?user_id=planted"] {
        assert_eq!(browser.get(path).unwrap().0, 403, "{path}");
    }
    assert_eq!(shop.events_of("ann").len(), 1);

    // An event id that the browser sends first does not suppress the backend's event.
    assert_eq!(send_events(&browser, json!([own_event])).0, 200);
    assert_eq!(shop.admin.ingest(&[own_event]).unwrap(), ["accepted"]);
    assert_eq!(shop.events_of("ann").len(), 3);

    let options = ClientOptions::new(Duration::from_secs(30)).with_key(Some(token.parse().unwrap()));
    let client = ClusterClient::with_options(&shop.cluster.addresses(), options).unwrap();
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        for (user_id, import, is_allowed) in [("ann", 0, true), ("planted", 0, false), ("ann", 1, false)] {
            let event =
                v1::Event { user_id: user_id.to_owned(), item_id: "sofa".to_owned(), import, ..Default::default() };
            let request = v1::IngestEventsRequest { events: vec![event], ..Default::default() };
            let response = client.call_at_most_once(GrpcClient::ingest_events, request).await;
            assert_eq!(response.ok(), is_allowed.then(v1::IngestEventsResponse::default));
        }
        for (user_id, is_allowed) in [("ann", true), ("planted", false)] {
            let request = v1::RecommendRequest { user_id: user_id.to_owned(), ..Default::default() };
            assert_eq!(client.call_idempotent(GrpcClient::recommend, request).await.is_ok(), is_allowed);
        }
    });

    shop.cluster.run_cli(&["keys", "revoke", &signing_key]).unwrap();
    assert_eq!(browser.get("/v1/popular").unwrap().0, 401);
    let audit_file = shop.cluster.nodes[0].data_dir.join("audit/refusals.jsonl");
    let refusals = || std::fs::read_to_string(&audit_file).unwrap_or_default();
    eventually("the refusals are audited", || refusals().contains("revoked_key"));
    assert_eq!(refusals().matches("permission_denied").count(), 11);
    assert!(!refusals().contains("planted") && !refusals().contains(&token));
}

#[test]
fn a_browser_cannot_override_a_scenario_see_private_attributes_or_exceed_its_limits() {
    let shop = BrowserTestCluster::start();
    must(shop.admin.put("/v1/scenarios/home", &json!({ "filter": "margin > 1 or misspelt > 1" })));
    must(shop.admin.put("/v1/scenarios/staff", &json!({ "n": 2 })));
    let browser = shop.browser(&shop.create_key(&["--publishable", "--scenario", "home", "--attribute", "price"]));

    must(browser.get("/v1/trending?scenario=home&window=1h"));
    let list = must(browser.get("/v1/popular?scenario=home"));
    let attributes = list["items"][0]["item"]["attributes"].as_object().unwrap();
    assert_eq!(attributes.keys().collect::<Vec<_>>(), ["price"]);
    assert!(must(shop.admin.get("/v1/popular?scenario=home")).to_string().contains("misspelt"));
    let batch =
        must(browser.post("/v1/recommend:batch", &json!({ "queries": [{ "user_id": "v", "scenario": "home" }] })));
    for response in [list, batch].map(|response| response.to_string()) {
        assert!(response.contains("price") && !response.contains("misspelt") && !response.contains("margin"));
    }

    for (field, value, status) in [
        ("scenario", json!("staff"), 403),
        ("scenario", Value::Null, 403),
        ("filter", json!("margin > 3"), 403),
        ("boost", json!([]), 403),
        ("reserve", json!([{ "filter": "user.income > 5", "count": 1 }]), 403),
        ("pins", json!([]), 403),
        ("caps", json!([{ "by": "margin", "max": 1 }]), 403),
        ("exclude_own", json!("seller"), 403),
        ("include_seen", json!(true), 403),
        ("explain", json!(true), 403),
        ("deadline_ms", json!(1), 403),
        ("n", json!(101), 400),
        ("n", json!(100), 200),
        ("shown", json!(false), 200),
        ("store", json!("north"), 200),
    ] {
        let mut request = json!({ "user_id": "v", "scenario": "home" });
        request[field] = value;
        assert_eq!(browser.post("/v1/recommend", &request).unwrap().0, status, "{request}");
        let batch = json!({ "queries": [request] });
        assert_eq!(browser.post("/v1/recommend:batch", &batch).unwrap().0, status, "{batch}");
    }

    must(shop.admin.put("/v1/scenarios/retail", &json!({ "store": "retail" })));
    let retail = shop.browser(&shop.create_key(&["--publishable", "--scenario", "retail"]));
    must(retail.get("/v1/popular?scenario=retail"));
    assert_eq!(retail.get("/v1/popular?scenario=retail&store=wholesale").unwrap().0, 403);

    // A token's scenarios narrow those of its key, and cannot add to them.
    let signing_key = shop.create_key(&["--signing", "--scenario", "home"]);
    let for_staff = shop.browser(&sign_token(&signing_key, "ann", Some(vec!["staff".to_owned()])));
    for scenario in ["home", "staff"] {
        assert_eq!(for_staff.get(&format!("/v1/popular?scenario={scenario}")).unwrap().0, 403);
    }

    must(browser.get("/v1/items/lamp/similar?scenario=home"));
    must(shop.admin.post_raw("/v1/items/lamp:take-down", b""));
    assert_eq!(
        browser.get("/v1/items/lamp/similar?scenario=home").unwrap(),
        browser.get("/v1/items/invented/similar?scenario=home").unwrap()
    );

    let valid = json!({ "user_id": "v", "item_id": "sofa" });
    for (field, value) in [("timestamp", json!(5)), ("type", json!("invented")), ("value", json!(1e30))] {
        let mut invalid = valid.clone();
        invalid[field] = value;
        let (status, body) = send_events(&browser, json!([valid, invalid]));
        assert_eq!((status, &body["error"]["field"]), (400, &json!(format!("events[1].{field}"))));
    }
    let mut schema = must(shop.admin.get("/v1/schema"));
    schema["default_keep_days"] = json!(1);
    must(shop.admin.put("/v1/schema", &schema));
    let expired = json!([{ "user_id": "v", "item_id": "sofa", "timestamp": now_ms() - 2 * 86_400_000 }]);
    assert_eq!(send_events(&browser, expired).1["error"]["field"], "events[0].timestamp");
    assert_eq!(send_events(&browser, json!(vec![&valid; 101])).0, 400);
    assert_eq!(browser.post("/v1/events", &json!({ "events": [valid], "replace": true })).unwrap().0, 403);
    send_events(&browser, json!([{ "user_id": "v", "item_id": "sofa", "timestamp": now_ms() + 3_600_000 }]));
    let stored = shop.events_of("publishable:v");
    assert!(stored.len() == 1 && stored[0]["timestamp"].as_i64().unwrap() <= now_ms(), "{stored:?}");
}

#[test]
fn the_guide_makes_credentials_that_work_only_from_the_shops_pages() {
    let shop = BrowserTestCluster::start();
    let block = |name| docs::code_block("docs/browsers.md", name).unwrap();
    let dir = shop.cluster.dir();
    std::fs::write(dir.join("sign.py"), block("token")).unwrap();
    let define_cli = r#"docent() { "$DOCENT_BINARY" "$@"; }"#;
    let script = [define_cli, &block("publishable"), &block("signing"), "python3 sign.py > python.token"].join("\n");
    let mut shell = Command::new("sh");
    docent_chaos::credentials::isolate_cli(&mut shell);
    shell.args(["-ec", &script]).current_dir(dir).env("DOCENT_BINARY", docent_binary().unwrap());
    shell.env("DOCENT_NODES", shop.cluster.addresses().join(",")).env("DOCENT_KEY", shop.cluster.admin_key().unwrap());
    assert!(shell.status().unwrap().success());

    let preflight = [("access-control-request-method", "POST"), ("access-control-request-headers", "authorization")];
    assert_eq!(shop.send_from_page(SHOP_ORIGIN, "OPTIONS /v1/events", &preflight, ""), (200, true));
    assert_eq!(shop.send_from_page(SHOP_ORIGIN, "OPTIONS /v1/users/ann/merge", &preflight, ""), (200, false));

    let events = r#"{"events": [{"user_id": "ann", "item_id": "sofa"}]}"#;
    for file in ["publishable.key", "ann.token", "python.token"] {
        let credential = std::fs::read_to_string(dir.join(file)).unwrap().trim().to_owned();
        let authorization = format!("Bearer {credential}");
        let headers = [("authorization", authorization.as_str())];
        assert_eq!(shop.send_from_page(SHOP_ORIGIN, "POST /v1/events", &headers, events), (200, true), "{file}");
        assert_eq!(shop.send_from_page("https://other.example", "GET /v1/popular", &headers, ""), (403, true));
        assert_eq!(shop.browser(&credential).get("/v1/popular").unwrap().0, 403);
    }
    assert_eq!([shop.events_of("ann").len(), shop.events_of("publishable:ann").len()], [3, 1]);

    let wrong = [("authorization", "Bearer a.b.c")];
    assert_eq!(shop.send_from_page(SHOP_ORIGIN, "GET /v1/popular", &wrong, ""), (401, true));
    let authorization = format!("Bearer {}", shop.cluster.admin_key().unwrap());
    let secret_key = [("authorization", authorization.as_str())];
    assert_eq!(shop.send_from_page(SHOP_ORIGIN, "GET /v1/popular", &secret_key, ""), (403, false));
    let own_origin = format!("http://{}", shop.cluster.nodes[0].query_addr);
    assert_eq!(shop.send_from_page(&own_origin, "GET /v1/cluster", &secret_key, "").0, 200);
}

#[test]
fn a_page_cannot_backdate_its_list() {
    let shop = BrowserTestCluster::start();
    let browser = shop.browser(&shop.create_key(&["--publishable"]));
    let started_ms = now_ms();
    let list = browser.recommend_with(json!({ "user_id": "bob", "at": started_ms - 86_400_000 })).unwrap();
    let event = json!({ "user_id": "bob", "item_id": "sofa", "recommendation_id": list["recommendation_id"] });
    assert_eq!(send_events(&browser, json!([event])).0, 200);

    let path = "/v1/users/publishable:bob/recommendations/history";
    let stored_ms = || must(shop.admin.get(path))["recommendations"][0]["timestamp_ms"].as_i64();
    eventually("the list is stored", || stored_ms().is_some());
    assert!(stored_ms() >= Some(started_ms));
}

#[test]
fn events_without_ids_count_once_when_a_proxy_repeats_their_request() {
    let shop = BrowserTestCluster::start();
    let authorization = format!("Bearer {}", shop.create_key(&["--publishable"]));
    let send = |request_id: &str, item_id: &str| {
        let view = json!({ "user_id": "visitor", "item_id": item_id });
        let body = json!({ "events": [view, view] }).to_string();
        let headers =
            [("authorization", &*authorization), ("content-type", "application/json"), ("idempotency-key", request_id)];
        assert_eq!(shop.send_from_page(SHOP_ORIGIN, "POST /v1/events", &headers, &body).0, 200);
        shop.events_of("publishable:visitor").len()
    };
    assert_eq!([send("a", "sofa"), send("a", "sofa"), send("b", "sofa"), send("b", "desk")], [2, 2, 4, 6]);
}
