//! Runs the unchanged SDKs of Segment and RudderStack against the collector. `make test-collector` installs them and
//! runs these tests. The programs that call the SDKs are in `chaos-tests/clients/collector`.

use crate::browsers::sign_token;
use crate::collector::{CollectorShop, create_key, declare_traits, stored_events};
use crate::support::{eventually, must};
use docent_chaos::client::NodeClient;
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use docent_chaos::{docs, leaders};
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Each SDK with the interpreter and the program that drive it.
const SERVER_SDKS: [(&str, &str, &str); 4] = [
    ("segment-python", "python3", "shoppers.py"),
    ("rudderstack-python", "python3", "shoppers.py"),
    ("segment-node", "node", "shoppers.mjs"),
    ("rudderstack-node", "node", "shoppers.mjs"),
];
/// The events that each shopper of these programs must end up with.
const SHOPPER_EVENTS: [&str; 4] = ["add_to_cart lamp", "purchase bulb", "purchase lamp", "view lamp"];

/// A running program that prints one JSON object when it ends. It is killed if the test fails before that.
struct SdkProgram(Child);

impl SdkProgram {
    fn start(interpreter: &str, program: &str, arguments: &[&str]) -> SdkProgram {
        let mut command = Command::new(interpreter);
        command.arg(docs::workspace_root().join("chaos-tests/clients/collector").join(program)).args(arguments);
        for variable in ["http_proxy", "https_proxy", "all_proxy"] {
            command.env_remove(variable).env_remove(variable.to_uppercase());
        }
        SdkProgram(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap())
    }

    /// Closes the program's input, which tells it to end, and returns its report.
    fn finish(mut self) -> Value {
        drop(self.0.stdin.take());
        let output = std::io::read_to_string(self.0.stdout.take().unwrap()).unwrap();
        assert!(self.0.wait().unwrap().success(), "{output}");
        serde_json::from_str(output.lines().last().unwrap()).unwrap()
    }
}

impl Drop for SdkProgram {
    fn drop(&mut self) {
        let _already_ended = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// The one address that an SDK knows. It connects to the first of its nodes that accepts the connection.
struct LoadBalancer {
    url: String,
    /// Makes it withhold the responses of the first node, as if that had died just after its writes.
    should_withhold: AtomicBool,
    has_withheld: AtomicBool,
}

impl LoadBalancer {
    fn start(node_addrs: Vec<String>) -> Arc<LoadBalancer> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let balancer = Arc::new(LoadBalancer { url, should_withhold: false.into(), has_withheld: false.into() });
        let shared = balancer.clone();
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                shared.clone().connect(client, &node_addrs);
            }
        });
        balancer
    }

    fn connect(self: Arc<Self>, client: TcpStream, node_addrs: &[String]) {
        let mut connections = node_addrs.iter().map(TcpStream::connect).enumerate();
        let Some((node_index, Ok(node))) = connections.find(|(_, connection)| connection.is_ok()) else { return };
        let mut requests = client.try_clone().unwrap();
        let mut to_node = node.try_clone().unwrap();
        std::thread::spawn(move || {
            let _closed = std::io::copy(&mut requests, &mut to_node);
            to_node.shutdown(Shutdown::Both)
        });
        std::thread::spawn(move || self.forward_responses(node, client, node_index == 0));
    }

    fn forward_responses(&self, mut node: TcpStream, mut client: TcpStream, is_first_node: bool) {
        let mut buffer = [0; 4_096];
        while let Ok(length @ 1..) = node.read(&mut buffer) {
            if is_first_node && self.should_withhold.load(Ordering::SeqCst) {
                self.has_withheld.store(true, Ordering::SeqCst);
            } else if client.write_all(&buffer[..length]).is_err() {
                break;
            }
        }
        let _already_closed = client.shutdown(Shutdown::Both);
    }
}

fn led_user_shard_count(client: &NodeClient) -> usize {
    let groups = leaders::led_groups(&leaders::fetch_replica_gauges(client).unwrap());
    groups.into_iter().filter(|group| leaders::shard_name(*group).starts_with("users/")).count()
}

fn event_count(client: &NodeClient, outcome: &str) -> f64 {
    client.metric(&format!(r#"docent_events_total{{outcome="{outcome}"}}"#)).unwrap()
}

#[test]
#[ignore = "needs the SDKs; run `make test-collector`"]
fn the_server_sdks_deliver_each_call_once_through_the_death_of_a_leader() {
    let options = TestClusterOptions { coordinators: 1, require_keys: true, ..TestClusterOptions::default() };
    let mut cluster = TestCluster::start(&options).unwrap();
    declare_traits(&cluster.client(0));
    let key = create_key(&cluster.client(0), json!({ "roles": ["ingest"] }));
    for index in 0..options.nodes {
        let client = cluster.client(index).with_key(Some(&key));
        eventually("every node knows the key", || client.get("/v1/caller").unwrap().0 == 200);
    }

    // The node that dies leads the most user shards, and also receives all requests until then.
    let victim = (0..options.nodes).max_by_key(|index| led_user_shard_count(&cluster.client(*index))).unwrap();
    let survivor = cluster.client((victim + 1) % options.nodes);
    let mut node_addrs = cluster.addresses();
    node_addrs.rotate_left(victim);
    let balancers = SERVER_SDKS.map(|_| LoadBalancer::start(node_addrs.clone()));
    let mut programs = Vec::new();
    for ((sdk, interpreter, program), balancer) in SERVER_SDKS.iter().zip(&balancers) {
        programs.push(SdkProgram::start(interpreter, program, &[sdk, &balancer.url, &key]));
    }
    for (sdk, ..) in SERVER_SDKS {
        eventually("an SDK has delivered", || survivor.get(&format!("/v1/users/{sdk}-10")).unwrap().0 == 200);
    }

    for balancer in &balancers {
        balancer.should_withhold.store(true, Ordering::SeqCst);
    }
    eventually("every SDK waits for the response to a stored batch", || {
        balancers.iter().all(|balancer| balancer.has_withheld.load(Ordering::SeqCst))
    });
    let led_shard_count = led_user_shard_count(&cluster.client(victim));
    assert!(led_shard_count > 0);
    cluster.nodes[victim].kill().unwrap();
    eventually("the SDKs deliver to another node", || event_count(&survivor, "accepted") >= 400.0);

    for ((sdk, ..), program) in SERVER_SDKS.iter().zip(programs) {
        let report = program.finish();
        assert_eq!(report["errors"], json!([]), "{sdk}");
        let shopper_count = report["shoppers"].as_u64().unwrap();
        for number in 0..shopper_count {
            check_shopper(&survivor, &format!("{sdk}-{number}"));
        }
        println!("{sdk}: each call of {shopper_count} shoppers took effect once");
    }
    let duplicate_count = event_count(&survivor, "duplicate");
    println!("the killed node led {led_shard_count} user shards; {duplicate_count} events arrived a second time");
    assert!(duplicate_count > 0.0, "no batch was repeated, so this run says nothing about duplicates");
}

fn check_shopper(client: &NodeClient, user_id: &str) {
    assert_eq!(stored_events(client, user_id), SHOPPER_EVENTS, "{user_id}");
    let user = must(client.get(&format!("/v1/users/{user_id}")));
    assert_eq!(user["attributes"], json!({ "plan": "pro" }), "{user_id}");
    assert_eq!(user["merged"], json!([format!("publishable:visitor-{user_id}")]));

    let page = must(client.get(&format!("/v1/users/{user_id}/events")));
    let events = page["events"].as_array().unwrap();
    let order = events.iter().filter(|event| event["session_id"] == format!("order-{user_id}"));
    assert_eq!(order.map(|event| event["value"].as_f64().unwrap()).sum::<f64>(), 49.0, "{page}");
}

#[test]
#[ignore = "needs the SDKs and Chromium; run `make test-collector`"]
fn the_browser_sdk_delivers_a_visitors_events_and_cannot_change_a_known_user() {
    let shop = CollectorShop::start();
    let url = format!("http://{}", shop.addr());
    let ann_before = shop.user("ann");

    // The rate limit makes the SDK repeat some of its calls.
    let event_types = ["view", "add_to_cart", "purchase"];
    let key = create_key(&shop.admin, json!({ "kind": "publishable", "rate_limit": 3, "event_types": event_types }));
    let report = SdkProgram::start("node", "browser.mjs", &["visitor", &url, &key]).finish();
    println!("with a publishable key: {report}");
    let anonymous_id = report["anonymousId"].as_str().unwrap();
    assert_eq!(
        stored_events(&shop.admin, &format!("publishable:{anonymous_id}")),
        ["add_to_cart lamp", "purchase lamp", "purchase sofa", "view lamp"]
    );
    assert_eq!(stored_events(&shop.admin, "publishable:ann"), ["view sofa"]);
    assert_eq!(shop.user("ann"), ann_before);

    let login = json!({ "userId": "bob", "anonymousId": anonymous_id });
    must(shop.admin.with_key(Some(&shop.server_key)).post("/v1/identify", &login));
    assert_eq!(stored_events(&shop.admin, "bob").len(), 4);

    let token = sign_token(&create_key(&shop.admin, json!({ "kind": "signing" })), "bob", None);
    let report = SdkProgram::start("node", "browser.mjs", &["user", &url, &token]).finish();
    println!("with a user token, in batches: {report}");
    assert_eq!(shop.user("bob")["attributes"], json!({ "plan": "pro" }));
    assert_eq!(stored_events(&shop.admin, "bob").len(), 5);
    assert_eq!(shop.user("ann"), ann_before);
}
