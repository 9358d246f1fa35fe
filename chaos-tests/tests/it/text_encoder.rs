//! Tests the text encoder on clusters, with all-MiniLM-L6-v2 from Hugging Face. The download is kept in `target/tmp`.

mod hub;

use crate::support::{eventually, must, start_cluster};
use docent_chaos::client::{NodeClient, item_ids};
use docent_chaos::docs::code_block;
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

const MODEL: &str = "sentence-transformers/all-MiniLM-L6-v2";
/// Each subject with a wish and some titles. No word of a wish occurs in a title.
const SUBJECTS: [(&str, &str, [&str; 4]); 3] = [
    ("pets", "puppy", ["Training your dog", "Dog breeds for families", "Walking a terrier", "Feeding a labrador"]),
    ("sky", "astronomy", ["Rings of Saturn", "A distant galaxy", "Choosing a telescope", "Craters on the moon"]),
    ("money", "finance", ["Buying stocks", "Mortgage rates rise", "Opening a bank account", "Paying less tax"]),
];

fn single_node() -> TestClusterOptions {
    TestClusterOptions {
        nodes: 1,
        coordinators: 1,
        replication: 1,
        user_shards: 1,
        item_shards: 2,
        ..Default::default()
    }
}

fn download_cache() -> PathBuf {
    Path::new(env!("CARGO_TARGET_TMPDIR")).join("huggingface")
}

fn run(cluster: &TestCluster, command: &str) -> String {
    cluster.run_cli(&Vec::from_iter(command.split(' '))).unwrap()
}

fn encoder_set(cluster: &TestCluster, model: &str) -> Command {
    let mut command = cluster.cli_command(&["encoder", "set", model]).unwrap();
    command.env("HF_HUB_CACHE", download_cache());
    command
}

#[track_caller]
fn succeed(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

#[track_caller]
fn assert_fails_with(command: &mut Command, expected: &str) {
    let output = command.output().unwrap();
    let printed = String::from_utf8_lossy(&output.stderr).split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(!output.status.success() && printed.contains(expected), "expected {expected:?} in {printed:?}");
}

/// Stores the articles. Every other one has a vector of the client's too, which says nothing about its subject.
fn publish(client: &NodeClient) {
    let mut items = Vec::new();
    for (subject, _, titles) in SUBJECTS {
        for (number, title) in titles.iter().enumerate() {
            let attributes = if number % 2 == 0 { json!({ "look": format!("{number}.5,1,2") }) } else { json!({}) };
            items.push(json!({ "item_id": format!("{subject}-{number}"), "title": title, "attributes": attributes }));
        }
    }
    must(client.put("/v1/items", &json!({ "items": items })));
}

fn search(client: &NodeClient, text: &str) -> Value {
    must(client.post("/v1/recommend", &json!({ "text": text, "n": 2, "deadline_ms": 30_000 })))
}

fn finds_by_meaning(client: &NodeClient) -> bool {
    SUBJECTS.iter().all(|(subject, wish, _)| {
        let ids = item_ids(&search(client, wish));
        ids.len() == 2 && ids.iter().all(|id| id.starts_with(subject))
    })
}

fn status(client: &NodeClient) -> Value {
    must(client.get("/v1/encoder"))
}

fn encoded_count(cluster: &TestCluster, node: usize) -> f64 {
    cluster.client(node).metric("docent_texts_encoded_total").unwrap()
}

fn total_encoded_count(cluster: &TestCluster) -> f64 {
    (0..cluster.nodes.len()).map(|node| encoded_count(cluster, node)).sum()
}

fn has_encoder_problem(client: &NodeClient) -> bool {
    must(client.get("/v1/cluster"))["problems"]
        .as_array()
        .unwrap()
        .iter()
        .any(|problem| problem["kind"] == "encoder_failing")
}

#[test]
fn texts_are_encoded_once_and_survive_a_dead_node_a_split_and_a_restore() {
    let mut cluster = start_cluster();
    let client = cluster.client(0);
    publish(&client);
    let unencoded = (must(client.get("/v1/items/sky-0")), client.etag("/v1/items/sky-0").unwrap());
    let guide = code_block("docs/text-encoder.md", "set").unwrap();
    assert_eq!(Vec::from_iter(guide.lines()), [&format!("docent encoder set {MODEL}"), "docent train --wait"]);
    succeed(&mut encoder_set(&cluster, MODEL));
    run(&cluster, "train --wait");
    assert_eq!(status(&client)["is_complete"], true, "the job did not wait for the embeddings");
    eventually("wishes find their subjects", || finds_by_meaning(&client));
    assert_eq!((must(client.get("/v1/items/sky-0")), client.etag("/v1/items/sky-0").unwrap()), unencoded);

    // Only the changed text is encoded again, and it counts without a new version.
    publish(&client);
    must(client.patch("/v1/items/money-0", &json!({ "title": "Planets and stars" })));
    eventually("the new text counts", || {
        let request = json!({ "text": "astronomy", "n": 5, "deadline_ms": 30_000 });
        item_ids(&must(client.post("/v1/recommend", &request))).contains(&"money-0".to_owned())
    });
    eventually("the new text is counted", || total_encoded_count(&cluster) >= 13.0);
    assert_eq!(total_encoded_count(&cluster), 13.0);

    let before = Vec::from_iter((0..3).map(|node| encoded_count(&cluster, node)));
    let fillers =
        (0..1_000).map(|number| json!({ "item_id": format!("filler-{number}"), "title": format!("Chair {number}") }));
    must(client.put("/v1/items", &json!({ "items": Vec::from_iter(fillers) })));
    let busy_node = || (0..3).find(|node| encoded_count(&cluster, *node) > before[*node]);
    eventually("a node is encoding", || busy_node().is_some());
    let victim = busy_node().unwrap();
    cluster.nodes[victim].kill().unwrap();
    let survivor = cluster.client((victim + 1) % 3);
    eventually("the other nodes have encoded the rest", || status(&survivor)["is_complete"] == true);
    cluster.nodes[victim].start().unwrap();
    cluster.wait_ready(Duration::from_secs(60)).unwrap();
    run(&cluster, "verify");

    let count_before_split = total_encoded_count(&cluster);
    run(&cluster, "shards split items/0 --wait");
    eventually("the new shards are checked", || status(&client)["is_complete"] == true);
    assert_eq!(total_encoded_count(&cluster), count_before_split);
    check_restore(&cluster);
}

fn check_restore(source: &TestCluster) {
    let dir = tempfile::tempdir().unwrap();
    let backups = dir.path().to_str().unwrap();
    source.run_cli(&["backup", "create", backups, "--name", "first"]).unwrap();
    source.run_cli(&["collections", "create", "other"]).unwrap();
    assert_eq!(status(&source.client(0).with_collection("other"))["encoder"], Value::Null);

    let options = TestClusterOptions { nodes: 1, coordinators: 1, replication: 1, ..TestClusterOptions::default() };
    let restored = source.start_another(&options).unwrap();
    restored.run_cli(&["backup", "restore", &format!("{backups}/first")]).unwrap();
    let client = restored.client(0);
    let expected = search(&source.client(0), "puppy")["items"].clone();
    eventually("the restored cluster gives the same list", || search(&client, "puppy")["items"] == expected);
    eventually("the restored items are checked", || status(&client)["is_complete"] == true);
    assert_eq!(status(&client), status(&source.client(0)));
    assert_eq!(total_encoded_count(&restored), 0.0);

    must(client.put("/v1/items", &json!({ "items": [{ "item_id": "new", "title": "A kitten" }] })));
    eventually("the restored encoder encodes a new item", || total_encoded_count(&restored) == 1.0);
}

/// Copies the downloaded model into a plain folder.
fn copy_model(dir: &Path) -> PathBuf {
    let cache = download_cache().join(format!("models--{}", MODEL.replace('/', "--")));
    let snapshot = cache.join("snapshots").join(std::fs::read_to_string(cache.join("refs/main")).unwrap());
    let copy = dir.join("model");
    succeed(Command::new("cp").arg("-RL").arg(snapshot).arg(&copy));
    copy
}

fn damage_large_parts(data_dir: &Path) {
    for entry in std::fs::read_dir(data_dir.join("parts")).unwrap() {
        let path = entry.unwrap().path();
        let mut bytes = std::fs::read(&path).unwrap();
        if bytes.len() == docent_types::model_import::MAX_MODEL_CHUNK_BYTES {
            bytes[100] ^= 1;
            std::fs::write(&path, bytes).unwrap();
        }
    }
}

#[test]
fn a_damaged_encoder_is_a_problem_and_lists_go_on_by_words_until_it_is_set_again() {
    let mut cluster = TestCluster::start(&single_node()).unwrap();
    let client = cluster.client(0);
    publish(&client);
    assert!(succeed(encoder_set(&cluster, MODEL).arg("--wait")).contains("items: all encoded"));
    run(&cluster, "train --wait");
    eventually("wishes find their subjects", || finds_by_meaning(&client));
    let original = status(&client)["encoder"].clone();

    // A model that does not load changes nothing.
    let dir = tempfile::tempdir().unwrap();
    let folder = copy_model(dir.path());
    let weights = std::fs::File::options().write(true).open(folder.join("model.safetensors")).unwrap();
    weights.set_len(1 << 20).unwrap();
    assert_fails_with(&mut encoder_set(&cluster, folder.to_str().unwrap()), "model.safetensors: it ends too early");
    std::fs::remove_file(folder.join("tokenizer.json")).unwrap();
    assert_fails_with(&mut encoder_set(&cluster, folder.to_str().unwrap()), "has no tokenizer.json");
    std::fs::write(folder.join("config.json"), r#"{"model_type": "mpnet"}"#).unwrap();
    assert_fails_with(&mut encoder_set(&cluster, folder.to_str().unwrap()), "model_type is \"mpnet\"");
    assert_eq!(status(&client)["encoder"], original);
    std::fs::remove_dir_all(&folder).unwrap();

    cluster.nodes[0].kill().unwrap();
    damage_large_parts(&cluster.nodes[0].data_dir);
    cluster.nodes[0].start().unwrap();
    cluster.wait_ready(Duration::from_secs(60)).unwrap();
    eventually("the status reports the encoder", || has_encoder_problem(&client));
    must(client.put("/v1/items", &json!({ "items": [{ "item_id": "new", "title": "A violin" }] })));
    let by_words = search(&client, "violin");
    assert_eq!(item_ids(&by_words)[0], "new");
    assert!(by_words["warnings"].to_string().contains("by its words alone"), "{by_words}");
    eventually("the encoder says why it has stopped", || {
        status(&client)["error"].as_str().is_some_and(|error| error.contains("missing or damaged"))
    });

    // The same files from a folder are the same encoder, so only the new item is encoded.
    succeed(encoder_set(&cluster, copy_model(dir.path()).to_str().unwrap()).arg("--wait"));
    assert_eq!(status(&client)["encoder"]["hash"], original["hash"]);
    eventually("the problem has ended", || !has_encoder_problem(&client));
    eventually("wishes find their subjects again", || finds_by_meaning(&client));
    assert_eq!(total_encoded_count(&cluster), 1.0);

    check_removal(&cluster);
}

fn check_removal(cluster: &TestCluster) {
    let client = cluster.client(0);
    run(cluster, "encoder remove");
    assert!(finds_by_meaning(&client), "the live version must keep its encoder");
    run(cluster, "train --wait --force");
    eventually("the new version goes by words", || !finds_by_meaning(&client));
    run(cluster, "models rollback");
    eventually("the first version has its encoder again", || finds_by_meaning(&client));
    assert_eq!(total_encoded_count(cluster), 1.0);

    // Once no stored version has the encoder, the embeddings go, which shows when it is set again.
    run(cluster, "train --wait --force");
    let item_log_indexes = || {
        let metrics = client.metrics().unwrap();
        let applied =
            metrics.lines().filter(|line| line.starts_with("docent_raft_applied_index") && line.contains("items/"));
        Vec::from_iter(applied.map(str::to_owned))
    };
    let before = item_log_indexes();
    run(cluster, "train --wait --force");
    eventually("both item shards have written", || item_log_indexes().iter().all(|line| !before.contains(line)));
    succeed(encoder_set(cluster, MODEL).arg("--wait").env("HF_HUB_OFFLINE", "1"));
    assert_eq!(total_encoded_count(cluster), 14.0);
}
