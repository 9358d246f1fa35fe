//! Tests shard splits under load and with crashes. No acknowledged write may be lost, no query may fail, and a split
//! must change neither scores, nor trained models, nor the contents of a backup.

use crate::membership::{cluster_status, options, seed_and_train, shards, under_load, wait_for};
use crate::moves::{kill_and_restart_node, leading_coordinator};
use crate::sharding::{part_hashes, scored_items};
use docent_chaos::gateway_pool::GatewayPool;
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use docent_chaos::traffic;
use serde_json::{Value, json};
use std::time::{Duration, Instant};

/// The steps of a split that has started, in order.
const STEPS: [&str; 4] = ["starting", "copying", "loading", "switching"];
/// The numbers of the users who send nothing while the shards are split.
const QUIET_USERS: std::ops::Range<usize> = 1_000..1_040;
/// A timeout far longer than a split takes.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);

fn shard_count(state: &Value, keyspace: &str) -> usize {
    shards(state).filter(|shard| shard["id"].as_str().unwrap().starts_with(keyspace)).count()
}

fn quiet_events() -> Vec<Value> {
    let events_of =
        |user: usize| (0..5).map(move |i| traffic::event(&format!("quiet-{user}-{i}"), user, user % 10 + 10 * i));
    QUIET_USERS.flat_map(events_of).collect()
}

/// Returns the scores that each quiet user gives to the same candidates, which are spread over all item shards.
fn candidate_scores(cluster: &TestCluster) -> Vec<Vec<(String, f32)>> {
    let candidates: Vec<String> = (100..140).map(|item| format!("i{item}")).collect();
    let scores_of = |user: usize| {
        let request = json!({ "user_id": format!("u{user}"), "candidates": candidates, "n": 40, "deadline_ms": 5_000 });
        let response = cluster.client(user % cluster.nodes.len()).recommend_with(request).unwrap();
        assert!(traffic::is_personalized(&response), "{response}");
        scored_items(&response)
    };
    QUIET_USERS.map(scores_of).collect()
}

/// Starts the split of a shard, and kills the shard's leader as soon as the split has reached `step`. A step can be too
/// short to be observed, so the kill may hit a later one.
fn kill_leader_at_step(cluster: &mut TestCluster, gateways: &GatewayPool, id: &str, step: usize) {
    let find_shard = |state: &Value| shards(state).find(|shard| shard["id"] == id).cloned();
    let state = wait_for(cluster, "a leader", |state| find_shard(state).is_some_and(|shard| shard["leader"].is_u64()));
    let leader = find_shard(&state).unwrap()["leader"].as_u64().unwrap();
    cluster.run_cli(&["shards", "split", id]).unwrap();

    let start = Instant::now();
    while let Some(shard) = find_shard(&cluster_status(cluster)) {
        if STEPS[step..].iter().any(|name| shard["split"]["step"] == *name) {
            break;
        }
        assert!(start.elapsed() < STEP_TIMEOUT, "the split is stuck: {shard}\n{}", cluster.log_tails(15));
        std::thread::sleep(Duration::from_millis(5)); // between polls of another process
    }
    kill_and_restart_node(cluster, gateways, leader, false);
    wait_for(cluster, "the end of the split", |state| find_shard(state).is_none());
}

#[test]
fn all_shards_are_split_under_load_while_members_are_killed() {
    let mut cluster = TestCluster::start(&options("moves_in_flight_max = 4")).unwrap();
    cluster.client(0).ingest(&quiet_events()).unwrap();
    seed_and_train(&cluster);
    let scores = candidate_scores(&cluster);
    assert!(scores.iter().all(|scores| scores.len() > 20), "{scores:?}");

    under_load(&mut cluster, "split", 3, |cluster, gateways| {
        for step in 0..STEPS.len() {
            kill_leader_at_step(cluster, gateways, &format!("users/{step}"), step);
        }
        kill_leader_at_step(cluster, gateways, "items/0", 2);
        for id in ["items/1", "users/4", "items/2", "users/5", "items/3", "users/6", "users/7"] {
            cluster.run_cli(&["shards", "split", id]).unwrap();
        }
        let coordinator = leading_coordinator(cluster);
        cluster.coordinators[coordinator].kill().unwrap();
        wait_for(cluster, "the end of all splits", |state| {
            (shard_count(state, "users"), shard_count(state, "items")) == (16, 8)
        });
        cluster.coordinators[coordinator].start().unwrap();
    });

    assert_eq!(candidate_scores(&cluster), scores);
    let outcomes = cluster.client(0).ingest(&quiet_events()).unwrap();
    assert!(outcomes.iter().all(|outcome| outcome == "duplicate"), "{outcomes:?}");
    cluster.run_cli(&["verify"]).unwrap();
}

fn sorted_export(cluster: &TestCluster, kind: &str) -> Vec<String> {
    let mut lines: Vec<String> = cluster.run_cli(&["export", kind]).unwrap().lines().map(str::to_owned).collect();
    lines.sort();
    lines
}

#[test]
fn splits_change_neither_the_data_nor_the_trained_model_and_their_backup_can_be_restored() {
    let small = TestClusterOptions {
        nodes: 1,
        coordinators: 1,
        replication: 1,
        user_shards: 2,
        item_shards: 1,
        ..options("split_advice_events = 1000\nauto_balance = false")
    };
    let cluster = TestCluster::start(&small).unwrap();
    cluster.run_cli(&["import", "generated", "--users", "300", "--items", "150", "--events", "6000"]).unwrap();
    let train = |cluster: &TestCluster| {
        let settings = ["--algorithm", "ials", "--dim", "8", "--epochs", "2", "--seed", "3"];
        cluster.run_cli(&[&["train", "--force", "--wait"][..], &settings].concat()).unwrap();
        part_hashes(cluster).unwrap()
    };
    let exports = |cluster: &TestCluster| ["events", "items"].map(|kind| sorted_export(cluster, kind));
    let (hashes, exported) = (train(&cluster), exports(&cluster));
    wait_for(&cluster, "the advice to split", |state| state.to_string().contains("`docent shards split users`"));

    let plan = cluster.run_cli(&["shards", "split", "users", "--dry-run"]).unwrap();
    assert!(plan.contains("2 shards would be split") && plan.contains("users/5"), "{plan}");
    assert!(shards(&cluster_status(&cluster)).all(|shard| shard["split"].is_null()));

    // The second split leaves shards of different sizes.
    for target in ["users", "users/3", "items"] {
        cluster.run_cli(&["shards", "split", target, "--wait"]).unwrap();
    }
    let error = cluster.run_cli(&["shards", "split", "users/3"]).unwrap_err().to_string();
    assert!(error.contains("has been split already, into users/6, users/7"), "{error}");
    assert_eq!(exports(&cluster), exported);
    assert_eq!(train(&cluster), hashes);

    let backups = cluster.dir().join("backups");
    cluster.run_cli(&["backup", "create", backups.to_str().unwrap(), "--name", "split"]).unwrap();
    let restored = cluster.start_another(&small).unwrap();
    restored.run_cli(&["backup", "restore", backups.join("split").to_str().unwrap()]).unwrap();
    let state = cluster_status(&restored);
    assert_eq!((shard_count(&state, "users"), shard_count(&state, "items")), (5, 2));
    assert_eq!(exports(&restored), exported);
    assert_eq!(train(&restored), hashes);
    assert_eq!(cluster.logged_problems(), Vec::<String>::new());
}

#[test]
fn user_shards_split_by_themselves_as_events_arrive() {
    let small = TestClusterOptions {
        nodes: 1,
        coordinators: 1,
        replication: 1,
        user_shards: 1,
        item_shards: 1,
        ..options("split_advice_events = 80")
    };
    let cluster = TestCluster::start(&small).unwrap();
    cluster.client(0).ingest(&quiet_events()).unwrap();
    wait_for(&cluster, "four user shards", |state| {
        shard_count(state, "users") == 4 && shards(state).all(|shard| shard["split"].is_null())
    });
    let outcomes = cluster.client(0).ingest(&quiet_events()).unwrap();
    assert!(outcomes.iter().all(|outcome| outcome == "duplicate"), "{outcomes:?}");
}
