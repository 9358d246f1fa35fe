//! Causes the disasters of `docs/disasters.md`, checks what the cluster reports, and follows the guide word for word.

use crate::support::{eventually, must};
use docent_chaos::client::NodeClient;
use docent_chaos::credentials;
use docent_chaos::docs::{code_block, code_blocks};
use docent_chaos::test_cluster::{self, TestCluster, TestClusterOptions};
use serde_json::{Value, json};
use std::process::Command;

const DOCUMENT: &str = "docs/disasters.md";
const EVENT_COUNT: usize = 20;

/// A cluster with three coordinators, some events and a scenario. Its operator calls node 101.
struct GuideCluster {
    cluster: TestCluster,
    /// The index of node 101, which survives every disaster.
    survivor: usize,
    client: NodeClient,
}

impl GuideCluster {
    fn start(nodes: usize) -> GuideCluster {
        let options =
            TestClusterOptions { nodes, replication: nodes, user_shards: 1, item_shards: 1, ..Default::default() };
        let cluster = TestCluster::start(&options).unwrap();
        let status = must(cluster.client(0).get("/v1/cluster"));
        let first_node = status["nodes"].as_array().unwrap().iter().find(|node| node["id"] == 101).unwrap();
        let survivor =
            cluster.nodes.iter().position(|node| first_node["query_addr"] == node.query_addr.as_str()).unwrap();
        let client = cluster.client(survivor);
        assert_eq!(client.ingest(&events()).unwrap(), ["accepted"; EVENT_COUNT]);
        must(client.put("/v1/scenarios/before", &json!({ "n": 5 })));
        // Verification compares the replicas at one log index, so afterwards each has all events.
        cluster.run_cli(&["verify"]).unwrap();
        GuideCluster { cluster, survivor, client }
    }

    /// Runs a block of the guide on the first machine, checks its exit code, and returns what it has printed.
    fn run_block(&self, name: &str, exit_code: i32) -> String {
        let script = code_block(DOCUMENT, name).unwrap().replace("/etc/docent/coordinator.toml", "coordinator-1.toml");
        let binary = test_cluster::docent_binary().unwrap();
        let path = format!("{}:{}", binary.parent().unwrap().display(), std::env::var("PATH").unwrap());
        let mut shell = Command::new("bash");
        shell.args(["-euo", "pipefail", "-c", &script]);
        credentials::direct_cli_to(&mut shell, std::slice::from_ref(&self.cluster.nodes[self.survivor].query_addr));
        let output = shell.current_dir(self.cluster.dir()).env("PATH", path).output().unwrap();
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert_eq!(output.status.code(), Some(exit_code), "block {name}:\n{printed}\n{}", self.cluster.log_tails(10));
        printed
    }

    /// Waits until the status lists exactly these kinds of problems, in this order.
    fn wait_for_problems(&self, expected: &[&str]) {
        eventually(&format!("the problems are {expected:?}"), || {
            let status = must(self.client.get("/v1/cluster"));
            let problems = status["problems"].as_array().unwrap();
            let mut kinds: Vec<&str> = problems.iter().map(|problem| problem["kind"].as_str().unwrap()).collect();
            kinds.dedup();
            kinds == expected
        });
    }

    /// Follows the three steps of "Rebuild the coordinators", whose command must be the one that `plan` has.
    fn rebuild_coordinators(&mut self, block: &str, plan: &str) {
        assert!(plan.contains(&code_block(DOCUMENT, block).unwrap()), "{plan}");
        for coordinator in &mut self.cluster.coordinators {
            coordinator.kill().unwrap();
        }
        self.run_block(block, 0);
        self.cluster.coordinators[0].start().unwrap();
        for coordinator in &mut self.cluster.coordinators[1..] {
            coordinator.wipe_data().unwrap();
            coordinator.start().unwrap();
        }
    }

    fn assert_nothing_is_lost(&self) {
        eventually("the node is ready", || self.client.is_ready());
        assert_eq!(self.client.ingest(&events()).unwrap(), ["duplicate"; EVENT_COUNT]);
        must(self.client.get("/v1/scenarios/before"));
    }

    fn assert_full_strength(&self) {
        // A new leader lists no problem at first, although the other coordinators have yet to join it.
        for coordinator in &self.cluster.coordinators {
            let probe = NodeClient::new(coordinator.settings().unwrap()["listen"].as_str().unwrap());
            eventually("the coordinator is a voter", || probe.is_ready());
        }
        self.assert_nothing_is_lost();
        self.wait_for_problems(&[]);
        let printed = self.run_block("check", 0);
        assert!(printed.contains("health   healthy") && printed.contains("nothing to recover"), "{printed}");
        must(self.client.put("/v1/scenarios/after", &json!({ "n": 5 })));
        must(self.client.get("/v1/scenarios/after"));
    }
}

fn events() -> Vec<Value> {
    (0..EVENT_COUNT)
        .map(|n| json!({ "event_id": format!("e{n}"), "user_id": format!("u{n}"), "item_id": "dune", "type": "like" }))
        .collect()
}

#[test]
fn the_guide_has_only_the_blocks_that_these_tests_run() {
    let names: Vec<String> = code_blocks(DOCUMENT).unwrap().into_iter().map(|block| block.name).collect();
    assert_eq!(names, ["status", "plan", "rebuild", "rebuild-without-nodes", "apply", "check"]);
}

#[test]
fn empty_coordinators_are_reported_stop_no_node_and_are_rebuilt() {
    let mut guide = GuideCluster::start(1);
    for coordinator in &mut guide.cluster.coordinators {
        coordinator.kill().unwrap();
        coordinator.wipe_data().unwrap();
    }
    for coordinator in &mut guide.cluster.coordinators {
        coordinator.start().unwrap();
    }
    guide.wait_for_problems(&["coordinators_foreign"]);
    let page = guide.client.metrics().unwrap();
    assert!(page.lines().any(|line| line.contains("coordinators_foreign") && line.ends_with(" 1")), "{page}");
    assert!(guide.run_block("status", 0).contains("problem (coordinators foreign)"));

    guide.cluster.nodes[0].kill().unwrap();
    guide.cluster.nodes[0].start().unwrap();
    guide.assert_nothing_is_lost();

    let plan = guide.run_block("plan", 1);
    guide.rebuild_coordinators("rebuild", &plan);
    guide.assert_full_strength();
}

#[test]
fn the_plan_recovers_a_cluster_that_lost_two_of_three_machines() {
    let mut guide = GuideCluster::start(3);
    let lost_nodes: Vec<usize> = (0..3).filter(|index| *index != guide.survivor).collect();
    for coordinator in &mut guide.cluster.coordinators[1..] {
        coordinator.kill().unwrap();
    }
    for &index in &lost_nodes {
        guide.cluster.nodes[index].kill().unwrap();
        guide.cluster.wipe_node(index).unwrap();
    }
    guide.wait_for_problems(&["no_writes", "coordinators_unreachable", "member_down"]);
    assert!(guide.run_block("status", 3).contains("node 102 is unreachable"));

    let plan = guide.run_block("plan", 1);
    let positions = ["--coordinator", "--shard users/0 --from 101", "nodes remove 102"].map(|step| plan.find(step));
    assert!(positions[0].is_some() && positions.is_sorted(), "{plan}");
    assert!(plan.contains(code_block(DOCUMENT, "apply").unwrap().trim()), "{plan}");

    guide.rebuild_coordinators("rebuild-without-nodes", &plan);
    let refused = guide.cluster.run_cli(&["recover", "--apply", "--give-up", "102", "--accept-loss"]).unwrap_err();
    assert!(refused.to_string().contains("node 103, which is not given up"), "{refused}");
    guide.run_block("apply", 0);
    guide.assert_nothing_is_lost();
    guide.wait_for_problems(&["under_replicated"]);
    assert!(guide.run_block("status", 0).contains("1 of 3 replicas; add a node"));

    for index in lost_nodes {
        guide.cluster.nodes[index].start().unwrap();
    }
    guide.assert_full_strength();
}

#[test]
fn a_catalog_that_was_emptied_is_reported_until_it_has_an_item() {
    let guide = GuideCluster::start(1);
    eventually("the item exists", || guide.client.get("/v1/items/dune").unwrap().0 == 200);
    must(guide.client.delete("/v1/items/dune"));
    guide.wait_for_problems(&["empty_catalog"]);
    must(guide.client.put("/v1/items/emma", &json!({ "title": "Emma" })));
    guide.wait_for_problems(&[]);
}
