//! Tests what members need in containers: settings from the environment, mounted secrets, host names, probes, changing
//! addresses, and volumes that get lost.

use crate::membership::{cluster_status, is_marked_down, node_id, seed_and_train, shards, wait_for};
use crate::support::eventually;
use docent_chaos::acked_events::AckedEvents;
use docent_chaos::client::NodeClient;
use docent_chaos::test_cluster::{MemberProcess, TestCluster, TestClusterOptions};
use serde_json::{Value, json};
use std::fs::Permissions;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::time::Duration;

const READY_TIMEOUT: Duration = Duration::from_secs(90);

/// Creates a cluster whose members are set up like the pods of two StatefulSets. None of them is started.
fn create_pods(nodes: usize, coordinators: usize) -> TestCluster {
    let options =
        TestClusterOptions { nodes, coordinators, user_shards: 2, item_shards: 1, ..TestClusterOptions::default() };
    let mut cluster = TestCluster::create(&options).unwrap();

    let secrets = cluster.dir().join("mounted");
    let secret_file = cluster.dir().join("secret").display().to_string();
    let token_arguments = ["token", "create", "--secret-file", &secret_file, "--reusable", "--no-expiry"];
    let token = mount_secret(&secrets, "token", &cluster.run_cli(&token_arguments).unwrap());
    let secret = mount_secret(&secrets, "secret", &std::fs::read_to_string(&secret_file).unwrap());
    let data_key = mount_secret(&secrets, "data-key", &options.data_key);

    for (ordinal, coordinator) in cluster.coordinators.iter_mut().enumerate() {
        move_settings_to_environment(coordinator, "DOCENT_COORDINATOR__");
        let listen = format!("0.0.0.0:{}", internal_port(coordinator));
        set_variable(coordinator, "DOCENT_COORDINATOR__LISTEN", &listen);
        set_variable(coordinator, "DOCENT_COORDINATOR__POD_NAME", &format!("docent-coordinator-{ordinal}"));
        set_variable(coordinator, "DOCENT_COORDINATOR__SECRET_FILE", &secret);
        set_variable(coordinator, "DOCENT_COORDINATOR_PORT", "tcp://10.96.0.1:7401");
    }
    for (ordinal, node) in cluster.nodes.iter_mut().enumerate() {
        move_settings_to_environment(node, "DOCENT_NODE__");
        let port = internal_port(node);
        set_variable(node, "DOCENT_NODE__INTERNAL_LISTEN", &format!("0.0.0.0:{port}"));
        set_variable(node, "DOCENT_NODE__ADVERTISE_INTERNAL", &format!("localhost:{port}"));
        set_variable(node, "DOCENT_NODE__NAME", &format!("docent-node-{ordinal}"));
        set_variable(node, "DOCENT_NODE__ZONE", &ordinal.to_string());
        set_variable(node, "DOCENT_NODE__TOKEN_FILE", &token);
        set_variable(node, "DOCENT_NODE__DATA_KEY_FILE", &data_key);
        set_variable(node, "DOCENT_NODE_PORT", "tcp://10.96.0.2:7501");
    }
    cluster
}

/// Starts three nodes and one coordinator.
fn start_pods() -> TestCluster {
    let mut cluster = create_pods(3, 1);
    cluster.members().try_for_each(MemberProcess::start).unwrap();
    cluster.wait_ready(READY_TIMEOUT).unwrap();
    cluster
}

/// Writes a secret as the kubelet does, with mode 0440 and behind a symbolic link, and returns the path of the link.
fn mount_secret(dir: &Path, name: &str, contents: &str) -> String {
    let file = dir.join("..data").join(name);
    std::fs::create_dir_all(dir.join("..data")).unwrap();
    std::fs::write(&file, contents).unwrap();
    std::fs::set_permissions(&file, Permissions::from_mode(0o440)).unwrap();
    symlink(Path::new("..data").join(name), dir.join(name)).unwrap();
    dir.join(name).display().to_string()
}

/// Replaces the settings file by variables. They leave out a coordinator's id, and list the coordinators by host name.
fn move_settings_to_environment(member: &mut MemberProcess, prefix: &str) {
    member.uses_settings_file = false;
    for (key, value) in member.settings().unwrap() {
        let text = match value {
            _ if key == "id" => continue,
            toml::Value::String(text) => text,
            toml::Value::Array(addresses) => {
                let addresses: Vec<&str> = addresses.iter().map(|address| address.as_str().unwrap()).collect();
                addresses.join(",").replace("127.0.0.1", "localhost")
            }
            other => other.to_string(),
        };
        set_variable(member, &format!("{prefix}{}", key.to_uppercase()), &text);
    }
}

fn set_variable(member: &mut MemberProcess, name: &str, value: &str) {
    member.environment.retain(|(other, _)| other != name);
    member.environment.push((name.to_owned(), value.to_owned()));
}

fn internal_port(member: &MemberProcess) -> u16 {
    let settings = member.settings().unwrap();
    let addr = settings.get("internal_listen").or(settings.get("listen")).unwrap();
    addr.as_str().unwrap().rsplit_once(':').unwrap().1.parse().unwrap()
}

/// Requests a page of the internal port as the kubelet does, and returns the status if there is a response.
fn probe(member: &MemberProcess, path: &str) -> Option<u16> {
    let client = NodeClient::new(&format!("127.0.0.1:{}", internal_port(member)));
    client.get(path).ok().map(|(status, _)| status)
}

fn wait_until_ready(member: &MemberProcess) {
    eventually(&format!("{} is ready", member.name), || probe(member, "/readyz") == Some(200));
}

#[track_caller]
fn expect_alive_but_not_ready(member: &MemberProcess) {
    eventually(&format!("{} is alive", member.name), || probe(member, "/healthz") == Some(200));
    assert_eq!(probe(member, "/readyz"), Some(503), "{}", member.log_tail(10));
}

fn wait_for_log(member: &MemberProcess, text: &str) {
    eventually(&format!("{} logs {text:?}", member.name), || member.log_tail(50).contains(text));
}

/// Builds one event for each of 20 users, with ids that start with `prefix`.
fn likes(prefix: &str) -> Vec<Value> {
    let mut events = Vec::new();
    for user in 0..20 {
        let event_id = format!("{prefix}-{user}");
        events.push(json!({ "event_id": event_id, "user_id": format!("u{user}"), "item_id": "i1", "type": "like" }));
    }
    events
}

fn node_ids(status: &Value) -> Vec<u64> {
    status["nodes"].as_array().unwrap().iter().map(|node| node["id"].as_u64().unwrap()).collect()
}

#[test]
fn a_coordinator_is_ready_only_while_it_counts_towards_the_majority_and_a_new_node_waits_for_it() {
    let mut cluster = create_pods(1, 3);
    cluster.nodes[0].start().unwrap();
    expect_alive_but_not_ready(&cluster.nodes[0]);
    assert!(cluster.nodes[0].terminate().unwrap().success(), "SIGTERM must end a node that waits");
    cluster.nodes[0].start().unwrap();

    for index in [0, 1] {
        cluster.coordinators[index].start().unwrap();
        expect_alive_but_not_ready(&cluster.coordinators[index]);
    }
    cluster.coordinators[2].start().unwrap();
    cluster.members().for_each(|member| wait_until_ready(member));

    // A coordinator without its volume cannot give the first one its majority back.
    cluster.coordinators[1].kill().unwrap();
    cluster.coordinators[2].kill().unwrap();
    cluster.coordinators[2].wipe_data().unwrap();
    cluster.coordinators[2].start().unwrap();
    eventually("the first coordinator is not ready", || probe(&cluster.coordinators[0], "/readyz") == Some(503));
    expect_alive_but_not_ready(&cluster.coordinators[2]);

    // Once it is ready, another coordinator can be stopped.
    cluster.coordinators[1].start().unwrap();
    cluster.coordinators.iter().for_each(wait_until_ready);
    cluster.coordinators[0].terminate().unwrap();
    cluster.run_cli(&["token", "revoke", &"0".repeat(32)]).unwrap();
}

#[test]
fn a_node_that_lost_its_volume_replaces_itself_and_is_ready_only_once_it_has_its_replicas() {
    let mut cluster = start_pods();
    seed_and_train(&cluster);
    let lost = node_id(&cluster, 2);
    let mut acked = AckedEvents::default();
    acked.send(&cluster.client(2), &likes("wipe-before")).unwrap();

    cluster.nodes[2].kill().unwrap();
    cluster.nodes[2].wipe_data().unwrap();
    cluster.nodes[2].start().unwrap();
    wait_for_log(&cluster.nodes[2], "node=104");
    acked.send(&cluster.client(0), &likes("wipe-during")).unwrap();
    wait_until_ready(&cluster.nodes[2]);

    let (_, status) = cluster.client(2).get("/v1/cluster").unwrap();
    for shard in shards(&status) {
        let nodes = shard["nodes"].as_array().unwrap();
        assert!(nodes.contains(&json!(104)) && !nodes.contains(&json!(lost)), "{status:#}");
    }
    acked.audit_with_prefix(&cluster, "wipe").unwrap();
    wait_for(&cluster, "the removal of the predecessor", |status| !node_ids(status).contains(&lost));
    cluster.run_cli(&["verify"]).unwrap();
    assert_eq!(cluster.client(2).recommend("u5", 10).unwrap()["items"].as_array().unwrap().len(), 10);
}

#[test]
fn a_node_is_not_replaced_while_it_is_alive_or_its_shards_need_it() {
    let mut cluster = start_pods();
    let members = node_ids(&cluster_status(&cluster));

    // A fourth node has the name of the third.
    cluster.create_node(None).unwrap();
    set_variable(&mut cluster.nodes[3], "DOCENT_NODE__NAME", "docent-node-2");
    cluster.nodes[3].start().unwrap();
    wait_for_log(&cluster.nodes[3], "it was alive a moment ago");
    cluster.nodes[3].kill().unwrap();

    // The third node starts with the wrong volume while the second is down.
    let stopped = [node_id(&cluster, 1), node_id(&cluster, 2)];
    cluster.nodes[1].kill().unwrap();
    cluster.nodes[2].kill().unwrap();
    wait_for(&cluster, "two nodes to be down", |status| stopped.iter().all(|id| is_marked_down(status, *id)));
    let empty_volume = cluster.dir().join("empty").display().to_string();
    let environment = cluster.nodes[2].environment.clone();
    set_variable(&mut cluster.nodes[2], "DOCENT_NODE__DATA_DIR", &empty_volume);
    cluster.nodes[2].start().unwrap();
    wait_for_log(&cluster.nodes[2], "has only 1 of 3 replicas without it");
    expect_alive_but_not_ready(&cluster.nodes[2]);

    // With the right volume it is still a member, and the shards have a majority again.
    cluster.nodes[2].kill().unwrap();
    cluster.nodes[2].environment = environment;
    cluster.nodes[2].start().unwrap();
    cluster.wait_ready(READY_TIMEOUT).unwrap();
    assert_eq!(node_ids(&cluster_status(&cluster)), members);
}

#[test]
fn a_node_that_returns_under_another_address_while_the_coordinators_are_down_reports_it_later() {
    let mut cluster = start_pods();
    cluster.coordinators[0].terminate().unwrap();
    let node = &mut cluster.nodes[2];
    node.terminate().unwrap();
    let new_addr = format!("127.0.0.2:{}", internal_port(node));
    set_variable(node, "DOCENT_NODE__INTERNAL_LISTEN", &new_addr);
    set_variable(node, "DOCENT_NODE__ADVERTISE_INTERNAL", &new_addr);
    node.start().unwrap();
    wait_for_log(node, "serving with the stored cluster metadata");

    cluster.coordinators[0].start().unwrap();
    wait_for_log(&cluster.nodes[2], "reported this node's addresses");
    cluster.wait_ready(READY_TIMEOUT).unwrap();
    cluster.run_cli(&["verify"]).unwrap();
}

#[test]
fn members_with_different_host_names_on_one_machine_count_as_one_unless_they_name_theirs() {
    let mut cluster = create_pods(2, 3);
    set_variable(&mut cluster.coordinators[2], "DOCENT_COORDINATOR__MACHINE", "rack-2");
    let address = format!("127.0.0.1:{}", internal_port(&cluster.nodes[1]));
    set_variable(&mut cluster.nodes[1], "DOCENT_NODE__ADVERTISE_INTERNAL", &address);
    cluster.members().try_for_each(MemberProcess::start).unwrap();
    cluster.wait_ready(READY_TIMEOUT).unwrap();

    eventually("the check counts machines", || {
        let output = cluster.run_cli_unchecked(&["check", "--output", "json"]).unwrap();
        String::from_utf8_lossy(&output.stdout).contains("The nodes run on 1 machine and the coordinators on 2,")
    });
}
