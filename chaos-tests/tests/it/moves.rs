//! Tests replica moves under load, with crashes and with cancellations. No acknowledged write may be lost, no query may
//! fail, and no replica id may be reused.

use crate::membership::{
    cluster, id_of, is_at_rest, is_dead, options, seed_and_train, shards, under_calm_load, under_load, wait_for,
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
struct MoveTestHistory {
    homes: BTreeMap<u64, (String, u64)>,
    now: BTreeSet<u64>,
    gone: BTreeSet<u64>,
}

impl MoveTestHistory {
    /// Checks and records a cluster status, which must be newer than all earlier ones.
    fn note(&mut self, state: &Value) {
        let mut now = BTreeSet::new();
        for shard in shards(state) {
            for replica in shard["replicas"].as_array().unwrap() {
                let id = replica["id"].as_u64().unwrap();
                let node = replica["node"].as_u64().unwrap();
                let home = (shard["id"].as_str().unwrap().to_owned(), node);
                let known = self.homes.entry(id).or_insert_with(|| home.clone());
                assert_eq!(*known, home, "replica {id} was another one before");
                assert!(now.insert(id), "replica {id} is there twice");
            }
        }
        self.gone.extend(self.now.difference(&now));
        let back: Vec<&u64> = now.intersection(&self.gone).collect();
        assert!(back.is_empty(), "replicas {back:?} came back");
        self.now = now;
    }
}

/// Returns the number of moves to make: `DOCENT_MOVES` if it is set, and otherwise the given default.
fn moves(usually: usize) -> usize {
    let given = std::env::var("DOCENT_MOVES").ok().map(|text| text.parse().expect("DOCENT_MOVES: a number"));
    given.unwrap_or(usually)
}

fn shard<'a>(state: &'a Value, id: &str) -> &'a Value {
    shards(state).find(|shard| shard["id"] == id).unwrap_or_else(|| panic!("no shard {id} in {state:#}"))
}

fn nodes(shard: &Value) -> Vec<u64> {
    shard["nodes"].as_array().unwrap().iter().map(|node| node.as_u64().unwrap()).collect()
}

/// Returns a node from `all` that has no replica of the shard.
fn elsewhere(shard: &Value, mut all: std::ops::RangeInclusive<u64>) -> u64 {
    let taken = nodes(shard);
    all.find(|node| !taken.contains(node)).unwrap_or_else(|| panic!("{shard} is everywhere"))
}

fn start_move(cluster: &TestCluster, id: &str, from: u64, to: u64) {
    cluster.run_cli(&["shards", "move", id, "--from", &from.to_string(), "--to", &to.to_string()]).unwrap();
}

/// Every second move reverses the previous one. Set `DOCENT_MOVES=200` for the full-length test.
#[test]
fn random_moves_under_load_lose_nothing_and_reuse_no_replica_id() {
    let settings = "auto_balance = false\nmoves_in_flight_max = 4";
    let mut lab = TestCluster::start(&TestClusterOptions { nodes: 4, ..options(settings) }).unwrap();
    seed_and_train(&lab);
    let mut history = MoveTestHistory::default();
    let wanted = moves(6).div_ceil(2);
    history.note(&cluster(&lab));
    under_calm_load(&mut lab, "moves", |lab| {
        for number in 0..wanted {
            let state = cluster(lab);
            let all: Vec<&Value> = shards(&state).collect();
            let chosen = all[number * 7 % all.len()];
            let from = nodes(chosen)[number % 3];
            let to = elsewhere(chosen, 101..=104);
            let id = chosen["id"].as_str().unwrap();
            for (from, to) in [(from, to), (to, from)] {
                start_move(lab, id, from, to);
                let state = wait_for(lab, "the move", |state| {
                    let now = nodes(shard(state, id));
                    is_at_rest(state) && now.contains(&to) && !now.contains(&from)
                });
                let known = history.now.clone();
                history.note(&state);
                assert_eq!(history.now.difference(&known).count(), 1, "one replica is new after one move");
            }
        }
    });
    assert_eq!(history.gone.len(), wanted * 2);
    lab.run_cli(&["verify"]).unwrap();
}

/// The member to kill during a move.
#[derive(Clone, Copy, Debug, PartialEq)]
enum KillTarget {
    Coordinator,
    Source,
    Target,
    Leader,
}

const VICTIMS: [KillTarget; 4] = [KillTarget::Coordinator, KillTarget::Source, KillTarget::Target, KillTarget::Leader];

/// Returns the index of the coordinator whose log reports leadership in the highest term.
fn leading_coordinator(cluster: &TestCluster) -> usize {
    let term = |text: String| -> Option<u64> {
        let line = text.lines().rfind(|line| line.contains("this coordinator leads"))?.to_owned();
        let term = line.split("term").nth(1)?;
        term.trim_matches(|c: char| !c.is_ascii_digit()).split(|c: char| !c.is_ascii_digit()).next()?.parse().ok()
    };
    let terms = cluster.coordinators.iter().enumerate().map(|(index, member)| (term(member.log_tail(100_000)), index));
    terms.max().expect("a coordinator leads").1
}

/// Interrupts each of four moves with a `kill -9`. Half of the killed members restart immediately, and the others only
/// after the cluster has reacted to their failure. Set `DOCENT_MOVES` for more moves.
#[test]
fn a_move_cut_by_the_death_of_any_of_its_parties_ends_by_itself_and_loses_nothing() {
    let mut lab = TestCluster::start(&TestClusterOptions { nodes: 4, ..options("auto_balance = false") }).unwrap();
    seed_and_train(&lab);
    let mut history = MoveTestHistory::default();
    under_load(&mut lab, "cut", 4, |lab, gateways| {
        let cut = (0..moves(4)).filter(|number| cut_move(lab, gateways, &mut history, *number)).count();
        assert!(cut > 0, "every move had ended before somebody died");
        println!("{cut} of {} moves were under way when somebody died", moves(4));
    });
    lab.run_cli(&["verify"]).unwrap();
}

/// Starts a move, kills a member involved in it, and checks the result. Returns true if the move was still in progress
/// just before the kill.
fn cut_move(
    test_cluster: &mut TestCluster,
    gateways: &GatewayPool,
    history: &mut MoveTestHistory,
    number: usize,
) -> bool {
    let victim = VICTIMS[number % 4];
    let is_given_up = (number + number / 4) % 2 == 1;
    let state =
        wait_for(test_cluster, "rest", |state| is_at_rest(state) && shards(state).all(|shard| shard["leader"] != 0));
    history.note(&state);
    let all: Vec<&Value> = shards(&state).collect();
    let chosen = all[number * 7 % all.len()];
    let id = chosen["id"].as_str().unwrap();
    let leader = chosen["leader"].as_u64().unwrap();
    let mut sources = nodes(chosen);
    sources.retain(|node| victim != KillTarget::Leader || *node != leader);
    let from = sources[number / 4 % sources.len()];
    let to = elsewhere(chosen, 101..=104);
    start_move(test_cluster, id, from, to);
    let has_begun = |state: &Value| !shard(state, id)["move"].is_null() || nodes(shard(state, id)).contains(&to);
    let started = wait_for(test_cluster, "the move's begin", has_begun)["metadata_index"].as_u64().unwrap();
    std::thread::sleep(Duration::from_millis(number as u64 * 67 % 400)); // to some moment of the move
    let is_cut = !shard(&cluster(test_cluster), id)["move"].is_null();
    match victim {
        KillTarget::Coordinator => {
            let index = leading_coordinator(test_cluster);
            test_cluster.coordinators[index].kill().unwrap();
            if is_given_up {
                wait_for(test_cluster, "the end without it", |state| has_ended(state, started));
            }
            test_cluster.coordinators[index].start().unwrap();
        }
        KillTarget::Source => cut_node(test_cluster, gateways, from, is_given_up),
        KillTarget::Target => cut_node(test_cluster, gateways, to, is_given_up),
        KillTarget::Leader => cut_node(test_cluster, gateways, leader, is_given_up),
    }
    let state = wait_for(test_cluster, "the move's end", |state| has_ended(state, started));
    let now = nodes(shard(&state, id));
    let exists = now.contains(&to);
    let is_gone = !now.contains(&from);
    let is_undone = victim == KillTarget::Target && !exists && !is_gone;
    assert!(exists && is_gone || is_undone, "{victim:?} died when {id} moved from {from} to {to}: {now:?}");
    assert_eq!(now.iter().collect::<BTreeSet<_>>().len(), 3, "{state:#}");
    history.note(&state);
    is_cut
}

fn has_ended(state: &Value, started: u64) -> bool {
    state["metadata_index"].as_u64().unwrap() >= started && is_at_rest(state)
}

/// Kills a node with SIGKILL and restarts it, either immediately or after the coordinators have marked it as down.
fn cut_node(cluster: &mut TestCluster, gateways: &GatewayPool, node: u64, is_given_up: bool) {
    let index = (0..cluster.nodes.len()).find(|index| id_of(cluster, *index) == node).expect("a node of the lab");
    gateways.mark_down(index);
    cluster.nodes[index].kill().unwrap();
    if is_given_up {
        wait_for(cluster, "the node's death", |state| is_dead(state, node));
    }
    cluster.nodes[index].start().unwrap();
    cluster.wait_ready(Duration::from_secs(90)).unwrap();
    gateways.mark_up(index, &cluster.nodes[index].query_addr);
}

/// Asserts that the command failed and returns its standard error.
fn refusal(output: &Output) -> String {
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(!output.status.success(), "it was not refused: {}{text}", String::from_utf8_lossy(&output.stdout));
    text
}

#[track_caller]
fn assert_refused(cluster: &TestCluster, arguments: &[&str], reason: &str) {
    let text = refusal(&cluster.run_cli_unchecked(arguments).unwrap());
    assert!(text.contains(reason), "docent {arguments:?} is refused with: {text}");
}

/// The target is paused, so the move can neither finish nor be rolled back until it resumes.
#[test]
fn a_move_to_a_hanging_node_is_cancelled_and_ends_and_can_begin_again() {
    let mut lab = TestCluster::start(&TestClusterOptions {
        nodes: 4,
        ..options("auto_balance = false\nnode_timeout_ms = 30000")
    })
    .unwrap();
    seed_and_train(&lab);
    let before = cluster(&lab);
    let mut history = MoveTestHistory::default();
    history.note(&before);
    assert_refused(&lab, &["shards", "cancel", "users/2"], "nothing to cancel");
    let target = id_of(&lab, 3);
    let id = shards(&before).find(|shard| !nodes(shard).contains(&target)).unwrap()["id"].as_str().unwrap();
    let from = nodes(shard(&before, id))[0];
    // The CLI must not connect to the paused node.
    let living = lab.addresses()[..3].join(",");
    let docent = |lab: &TestCluster, arguments: &[&str]| {
        let all: Vec<&str> = ["--node", &living].iter().chain(arguments).copied().collect();
        lab.run_cli_unchecked(&all).unwrap()
    };
    let source = from.to_string();
    let goal = target.to_string();
    let begin = ["shards", "move", id, "--from", &source, "--to", &goal];
    under_load(&mut lab, "cancel", 3, |lab, _| {
        lab.nodes[3].signal(Signal::SIGSTOP).unwrap();
        assert!(docent(lab, &begin).status.success());
        let started = wait_for(lab, "the move's begin", |state| !shard(state, id)["move"].is_null());
        assert_eq!(shard(&started, id)["move"]["to"], target);
        let again = refusal(&docent(lab, &begin));
        assert!(again.contains("already being moved") && again.contains("cancel it"), "{again}");
        assert!(docent(lab, &["shards", "cancel", id]).status.success());
        assert!(docent(lab, &["shards", "cancel", id]).status.success(), "a second operator wants the same");
        lab.nodes[3].signal(Signal::SIGCONT).unwrap();
        let ended = wait_for(lab, "the end of the cancelled move", |state| {
            state["metadata_index"].as_u64() > started["metadata_index"].as_u64() && is_at_rest(state)
        });
        history.note(&ended);
        assert_eq!(nodes(shard(&ended, id)), nodes(shard(&before, id)), "it is as it was");
    });
    assert!(history.gone.is_empty(), "{history:?}");
    lab.run_cli(&[&begin[..], &["--wait", "--wait-timeout", "60"]].concat()).unwrap();
    history.note(&cluster(&lab));
    lab.run_cli(&["verify"]).unwrap();
}

/// Runs two commands concurrently, and asserts that one succeeds and the other is rejected with the given message.
/// Returns the index of the one that succeeded.
fn assert_one_of_two(cluster: &TestCluster, commands: [&[&str]; 2], reason: &str) -> usize {
    let spawned = commands.map(|command| cluster.spawn_cli(command).unwrap());
    let outputs = spawned.map(|child| child.wait_with_output().unwrap());
    let served: Vec<usize> = (0..2).filter(|place| outputs[*place].status.success()).collect();
    assert_eq!(served.len(), 1, "{commands:?}: {outputs:?}");
    let refused = refusal(&outputs[1 - served[0]]);
    assert!(refused.contains(reason), "{commands:?}: {refused}");
    served[0]
}

#[test]
fn what_would_leave_shards_short_is_refused_and_so_is_the_second_of_two_operators() {
    let mut test_cluster =
        TestCluster::start(&TestClusterOptions { nodes: 4, ..options("auto_balance = false") }).unwrap();
    let state = cluster(&test_cluster);
    let ids: Vec<u64> = (0..4).map(|index| id_of(&test_cluster, index)).collect();
    let names: Vec<String> = ids.iter().map(u64::to_string).collect();
    assert_refused(&test_cluster, &["nodes", "remove", &names[0]], "is alive and has replicas of");
    let chosen = shards(&state).next().unwrap();
    let id = chosen["id"].as_str().unwrap();
    let to = elsewhere(chosen, 101..=104).to_string();
    let froms = nodes(chosen).iter().map(u64::to_string).collect::<Vec<_>>();
    assert_refused(
        &test_cluster,
        &["shards", "move", id, "--from", &froms[0], "--to", &froms[1]],
        "has a replica of shard",
    );

    let commands = [0, 1].map(|place| ["shards", "move", id, "--from", froms[place].as_str(), "--to", to.as_str()]);
    assert_one_of_two(&test_cluster, [&commands[0], &commands[1]], "shard");
    wait_for(&test_cluster, "the move of the first", |state| {
        is_at_rest(state) && nodes(shard(state, id)).contains(&to.parse().unwrap())
    });
    // Three of the four nodes must remain, so only one drain can be accepted.
    let drains = [["nodes", "drain", &names[2]], ["nodes", "drain", &names[3]]];
    let served = assert_one_of_two(&test_cluster, [&drains[0], &drains[1]], "add a node first");
    test_cluster.run_cli(&["nodes", "resume", &names[2 + served]]).unwrap();
    wait_for(&test_cluster, "rest", is_at_rest);

    // Two nodes fail. The first can be removed, but removing the second would permanently cost some shards their
    // quorum.
    for index in [0, 1] {
        test_cluster.nodes[index].kill().unwrap();
    }
    wait_for(&test_cluster, "their death", |state| is_dead(state, ids[0]) && is_dead(state, ids[1]));
    assert_refused(&test_cluster, &["nodes", "drain", &names[2]], "add a node first");
    test_cluster.run_cli(&["nodes", "remove", &names[0]]).unwrap();
    assert_refused(&test_cluster, &["nodes", "remove", &names[1]], "no majority left");
}
