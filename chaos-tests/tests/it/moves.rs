//! Tests replica moves under load, with crashes and with cancellations. No acknowledged write may be lost, no query may
//! fail, and no replica id may be reused.

use crate::membership::{
    cluster_status, has_no_moves, is_marked_down, node_id, options, seed_and_train, shards, under_load,
    under_load_without_failures, wait_for,
};
use docent_chaos::gateway_pool::GatewayPool;
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use nix::sys::signal::Signal;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::process::Output;
use std::time::Duration;

/// All replicas observed so far. It checks that an id always means the same shard and node, and that a removed id never
/// reappears.
#[derive(Debug, Default)]
struct ReplicaIdHistory {
    locations: BTreeMap<u64, (String, u64)>,
    current: BTreeSet<u64>,
    removed: BTreeSet<u64>,
}

impl ReplicaIdHistory {
    /// Checks and records a cluster status, which must be newer than all earlier ones.
    fn record(&mut self, state: &Value) {
        let mut current = BTreeSet::new();
        for shard in shards(state) {
            for replica in shard["replicas"].as_array().unwrap() {
                let id = replica["id"].as_u64().unwrap();
                let node = replica["node"].as_u64().unwrap();
                let location = (shard["id"].as_str().unwrap().to_owned(), node);
                let known = self.locations.entry(id).or_insert_with(|| location.clone());
                assert_eq!(*known, location, "the replica id {id} was reused for another shard or node");
                assert!(current.insert(id), "replica {id} is listed twice");
            }
        }
        self.removed.extend(self.current.difference(&current));
        let reappeared: Vec<&u64> = current.intersection(&self.removed).collect();
        assert!(reappeared.is_empty(), "the removed replicas {reappeared:?} have reappeared");
        self.current = current;
    }
}

/// Returns the number of moves to make: `DOCENT_MOVES` if it is set, and otherwise the given default.
fn move_count(default: usize) -> usize {
    let given = std::env::var("DOCENT_MOVES").ok().map(|text| text.parse().expect("DOCENT_MOVES must be a number"));
    given.unwrap_or(default)
}

fn shard<'a>(state: &'a Value, id: &str) -> &'a Value {
    shards(state).find(|shard| shard["id"] == id).unwrap_or_else(|| panic!("no shard {id} in {state:#}"))
}

fn nodes(shard: &Value) -> Vec<u64> {
    shard["nodes"].as_array().unwrap().iter().map(|node| node.as_u64().unwrap()).collect()
}

/// Returns a node from `all` that has no replica of the shard.
fn node_without_replica(shard: &Value, mut all: std::ops::RangeInclusive<u64>) -> u64 {
    let taken = nodes(shard);
    all.find(|node| !taken.contains(node)).unwrap_or_else(|| panic!("every node already has a replica of {shard}"))
}

fn start_move(cluster: &TestCluster, id: &str, from: u64, to: u64) {
    cluster.run_cli(&["shards", "move", id, "--from", &from.to_string(), "--to", &to.to_string()]).unwrap();
}

/// Every second move reverses the previous one. Set `DOCENT_MOVES=200` for the full-length test.
#[test]
fn random_moves_under_load_lose_nothing_and_reuse_no_replica_id() {
    let settings = "auto_balance = false\nmoves_in_flight_max = 4";
    let mut cluster = TestCluster::start(&TestClusterOptions { nodes: 4, ..options(settings) }).unwrap();
    seed_and_train(&cluster);
    let mut history = ReplicaIdHistory::default();
    let wanted = move_count(6).div_ceil(2);
    history.record(&cluster_status(&cluster));
    under_load_without_failures(&mut cluster, "moves", |cluster| {
        for number in 0..wanted {
            let state = cluster_status(cluster);
            let all: Vec<&Value> = shards(&state).collect();
            let chosen = all[number * 7 % all.len()];
            let from = nodes(chosen)[number % 3];
            let to = node_without_replica(chosen, 101..=104);
            let id = chosen["id"].as_str().unwrap();
            for (from, to) in [(from, to), (to, from)] {
                start_move(cluster, id, from, to);
                let state = wait_for(cluster, "the move", |state| {
                    let current = nodes(shard(state, id));
                    has_no_moves(state) && current.contains(&to) && !current.contains(&from)
                });
                let known = history.current.clone();
                history.record(&state);
                assert_eq!(
                    history.current.difference(&known).count(),
                    1,
                    "one move should create exactly one new replica"
                );
            }
        }
    });
    assert_eq!(history.removed.len(), wanted * 2);
    cluster.run_cli(&["verify"]).unwrap();
}

/// The member to kill during a move.
#[derive(Clone, Copy, Debug, PartialEq)]
enum KillTarget {
    Coordinator,
    Source,
    Target,
    Leader,
}

const KILL_TARGETS: [KillTarget; 4] =
    [KillTarget::Coordinator, KillTarget::Source, KillTarget::Target, KillTarget::Leader];

/// Returns the index of the coordinator whose log reports leadership in the highest term.
pub(crate) fn leading_coordinator(cluster: &TestCluster) -> usize {
    let term = |text: String| -> Option<u64> {
        let line = text.lines().rfind(|line| line.contains("this coordinator became the leader"))?.to_owned();
        let term = line.split("term").nth(1)?;
        term.trim_matches(|c: char| !c.is_ascii_digit()).split(|c: char| !c.is_ascii_digit()).next()?.parse().ok()
    };
    let terms = cluster.coordinators.iter().enumerate().map(|(index, member)| (term(member.log_tail(100_000)), index));
    terms.max().expect("the coordinators should have a leader").1
}

/// Interrupts each of four moves with a `kill -9`. Half of the killed members restart immediately, and the others only
/// after the cluster has reacted to their failure. Set `DOCENT_MOVES` for more moves.
#[test]
fn a_move_ends_and_loses_nothing_when_any_member_involved_is_killed() {
    let mut cluster = TestCluster::start(&TestClusterOptions { nodes: 4, ..options("auto_balance = false") }).unwrap();
    seed_and_train(&cluster);
    let mut history = ReplicaIdHistory::default();
    under_load(&mut cluster, "cut", 4, |cluster, gateways| {
        let interrupted =
            (0..move_count(4)).filter(|number| interrupt_move(cluster, gateways, &mut history, *number)).count();
        assert!(interrupted > 0, "every move had ended before the kill, so the test proves nothing");
        println!("{interrupted} of {} moves were in progress at the kill", move_count(4));
    });
    cluster.run_cli(&["verify"]).unwrap();
}

/// Starts a move, kills a member involved in it, and checks the result. Returns true if the move was still in progress
/// just before the kill.
fn interrupt_move(
    cluster: &mut TestCluster,
    gateways: &GatewayPool,
    history: &mut ReplicaIdHistory,
    number: usize,
) -> bool {
    let victim = KILL_TARGETS[number % 4];
    let waits_for_failover = (number + number / 4) % 2 == 1;
    let state = wait_for(cluster, "the end of all moves", |state| {
        has_no_moves(state) && shards(state).all(|shard| shard["leader"].is_u64())
    });
    history.record(&state);
    let all: Vec<&Value> = shards(&state).collect();
    let chosen = all[number * 7 % all.len()];
    let id = chosen["id"].as_str().unwrap();
    let leader = chosen["leader"].as_u64().unwrap();
    let mut sources = nodes(chosen);
    sources.retain(|node| victim != KillTarget::Leader || *node != leader);
    let from = sources[number / 4 % sources.len()];
    let to = node_without_replica(chosen, 101..=104);
    start_move(cluster, id, from, to);
    let has_begun = |state: &Value| !shard(state, id)["move"].is_null() || nodes(shard(state, id)).contains(&to);
    let started = wait_for(cluster, "the start of the move", has_begun)["metadata_index"].as_u64().unwrap();
    std::thread::sleep(Duration::from_millis(number as u64 * 67 % 400)); // to some moment of the move
    let was_in_progress = !shard(&cluster_status(cluster), id)["move"].is_null();
    match victim {
        KillTarget::Coordinator => {
            let index = leading_coordinator(cluster);
            cluster.coordinators[index].kill().unwrap();
            if waits_for_failover {
                wait_for(cluster, "the end of the move without that coordinator", |state| has_ended(state, started));
            }
            cluster.coordinators[index].start().unwrap();
        }
        KillTarget::Source => kill_and_restart_node(cluster, gateways, from, waits_for_failover),
        KillTarget::Target => kill_and_restart_node(cluster, gateways, to, waits_for_failover),
        KillTarget::Leader => kill_and_restart_node(cluster, gateways, leader, waits_for_failover),
    }
    let state = wait_for(cluster, "the move's end", |state| has_ended(state, started));
    let current = nodes(shard(&state, id));
    let exists = current.contains(&to);
    let is_gone = !current.contains(&from);
    let is_undone = victim == KillTarget::Target && !exists && !is_gone;
    assert!(
        exists && is_gone || is_undone,
        "{victim:?} was killed and the move of {id} from {from} to {to} is half done: {current:?}"
    );
    assert_eq!(current.iter().collect::<BTreeSet<_>>().len(), 3, "{state:#}");
    history.record(&state);
    was_in_progress
}

fn has_ended(state: &Value, started: u64) -> bool {
    state["metadata_index"].as_u64().unwrap() >= started && has_no_moves(state)
}

/// Kills a node with SIGKILL and restarts it, either immediately or after the coordinators have marked it as down.
pub(crate) fn kill_and_restart_node(
    cluster: &mut TestCluster,
    gateways: &GatewayPool,
    node: u64,
    waits_for_failover: bool,
) {
    let index = (0..cluster.nodes.len())
        .find(|index| node_id(cluster, *index) == node)
        .expect("the node belongs to the test cluster");
    gateways.mark_down(index);
    cluster.nodes[index].kill().unwrap();
    if waits_for_failover {
        wait_for(cluster, "the node's death", |state| is_marked_down(state, node));
    }
    cluster.nodes[index].start().unwrap();
    cluster.wait_ready(Duration::from_secs(90)).unwrap();
    gateways.mark_up(index, &cluster.nodes[index].query_addr);
}

/// Asserts that the command failed and returns its standard error.
fn failure_message(output: &Output) -> String {
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(
        !output.status.success(),
        "the command should have failed: {}{text}",
        String::from_utf8_lossy(&output.stdout)
    );
    text
}

#[track_caller]
fn assert_refused(cluster: &TestCluster, arguments: &[&str], reason: &str) {
    let text = failure_message(&cluster.run_cli_unchecked(arguments).unwrap());
    assert!(text.contains(reason), "docent {arguments:?} was rejected for an unexpected reason: {text}");
}

/// The target is paused, so the move can neither finish nor be rolled back until it resumes.
#[test]
fn a_move_to_a_paused_node_can_be_cancelled_and_started_again() {
    let mut cluster = TestCluster::start(&TestClusterOptions {
        nodes: 4,
        ..options("auto_balance = false\nnode_timeout_ms = 30000")
    })
    .unwrap();
    seed_and_train(&cluster);
    let before = cluster_status(&cluster);
    let mut history = ReplicaIdHistory::default();
    history.record(&before);
    assert_refused(&cluster, &["shards", "cancel", "users/2"], "nothing to cancel");
    let target = node_id(&cluster, 3);
    let id = shards(&before).find(|shard| !nodes(shard).contains(&target)).unwrap()["id"].as_str().unwrap();
    let from = nodes(shard(&before, id))[0];
    // The CLI must not connect to the paused node.
    let running_nodes = cluster.addresses()[..3].join(",");
    let docent = |cluster: &TestCluster, arguments: &[&str]| {
        let all: Vec<&str> = ["--node", &running_nodes].iter().chain(arguments).copied().collect();
        cluster.run_cli_unchecked(&all).unwrap()
    };
    let source = from.to_string();
    let destination = target.to_string();
    let move_command = ["shards", "move", id, "--from", &source, "--to", &destination];
    under_load(&mut cluster, "cancel", 3, |cluster, _| {
        cluster.nodes[3].signal(Signal::SIGSTOP).unwrap();
        assert!(docent(cluster, &move_command).status.success());
        let started = wait_for(cluster, "the start of the move", |state| !shard(state, id)["move"].is_null());
        assert_eq!(shard(&started, id)["move"]["to"], target);
        let again = failure_message(&docent(cluster, &move_command));
        assert!(again.contains("already being moved") && again.contains("cancel it"), "{again}");
        assert!(docent(cluster, &["shards", "cancel", id]).status.success());
        assert!(docent(cluster, &["shards", "cancel", id]).status.success(), "cancelling twice must succeed");
        cluster.nodes[3].signal(Signal::SIGCONT).unwrap();
        let ended = wait_for(cluster, "the end of the cancelled move", |state| {
            state["metadata_index"].as_u64() > started["metadata_index"].as_u64() && has_no_moves(state)
        });
        history.record(&ended);
        assert_eq!(
            nodes(shard(&ended, id)),
            nodes(shard(&before, id)),
            "a cancelled move must leave the replicas in place"
        );
    });
    assert!(history.removed.is_empty(), "{history:?}");
    cluster.run_cli(&[&move_command[..], &["--wait", "--wait-timeout", "60"]].concat()).unwrap();
    history.record(&cluster_status(&cluster));
    cluster.run_cli(&["verify"]).unwrap();
}

/// Runs two commands concurrently, and asserts that one succeeds and the other is rejected with the given message.
/// Returns the index of the one that succeeded.
fn assert_exactly_one_succeeds(cluster: &TestCluster, commands: [&[&str]; 2], reason: &str) -> usize {
    let spawned = commands.map(|command| cluster.spawn_cli(command).unwrap());
    let outputs = spawned.map(|child| child.wait_with_output().unwrap());
    let succeeded: Vec<usize> = (0..2).filter(|index| outputs[*index].status.success()).collect();
    assert_eq!(succeeded.len(), 1, "{commands:?}: {outputs:?}");
    let refused = failure_message(&outputs[1 - succeeded[0]]);
    assert!(refused.contains(reason), "{commands:?}: {refused}");
    succeeded[0]
}

#[test]
fn commands_that_endanger_replication_or_conflict_with_each_other_are_rejected() {
    let mut cluster = TestCluster::start(&TestClusterOptions { nodes: 4, ..options("auto_balance = false") }).unwrap();
    let state = cluster_status(&cluster);
    let ids: Vec<u64> = (0..4).map(|index| node_id(&cluster, index)).collect();
    let names: Vec<String> = ids.iter().map(u64::to_string).collect();
    assert_refused(&cluster, &["nodes", "remove", &names[0]], "is alive and has replicas of");
    let chosen = shards(&state).next().unwrap();
    let id = chosen["id"].as_str().unwrap();
    let to = node_without_replica(chosen, 101..=104).to_string();
    let sources = nodes(chosen).iter().map(u64::to_string).collect::<Vec<_>>();
    assert_refused(
        &cluster,
        &["shards", "move", id, "--from", &sources[0], "--to", &sources[1]],
        "has a replica of shard",
    );

    let commands = [0, 1].map(|index| ["shards", "move", id, "--from", sources[index].as_str(), "--to", to.as_str()]);
    assert_exactly_one_succeeds(&cluster, [&commands[0], &commands[1]], "shard");
    wait_for(&cluster, "the move of the first", |state| {
        has_no_moves(state) && nodes(shard(state, id)).contains(&to.parse().unwrap())
    });
    // Three of the four nodes must remain, so only one drain can be accepted.
    let drains = [["nodes", "drain", &names[2]], ["nodes", "drain", &names[3]]];
    let succeeded = assert_exactly_one_succeeds(&cluster, [&drains[0], &drains[1]], "add a node first");
    cluster.run_cli(&["nodes", "resume", &names[2 + succeeded]]).unwrap();
    wait_for(&cluster, "the end of all moves", has_no_moves);

    // Two nodes fail. The first can be removed, but removing the second would permanently cost some shards their
    // quorum.
    for index in [0, 1] {
        cluster.nodes[index].kill().unwrap();
    }
    wait_for(&cluster, "the detection of both failures", |state| {
        is_marked_down(state, ids[0]) && is_marked_down(state, ids[1])
    });
    assert_refused(&cluster, &["nodes", "drain", &names[2]], "add a node first");
    cluster.run_cli(&["nodes", "remove", &names[0]]).unwrap();
    assert_refused(&cluster, &["nodes", "remove", &names[1]], "no majority left");
}
