//! Checks that sharding changes neither the recommendations nor the trained model, compared with a single machine.

use crate::support::start_cluster;
use crate::{blend, graph};
use anyhow::{Context, Result, ensure};
use docent_chaos::client::item_ids;
use docent_chaos::jobs;
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// The number of users whose recommendations are compared with the brute-force oracle.
const ORACLE_USERS: usize = 100;
/// The number of items that share a category and have no events. Their initial vectors are equal, which produces tied
/// scores.
const TIED_ITEMS: usize = 40;

/// Imports a generated dataset, and adds a group of items with tied scores.
fn load_data(cluster: &TestCluster) -> Result<()> {
    cluster.run_cli(&[
        "import",
        "generated",
        "--users",
        "500",
        "--items",
        "250",
        "--events",
        "10000",
        "--seed",
        "7",
    ])?;
    // Use one of the generator's categories. The model learns those, so a new item in one gets an initial vector.
    let category = trained_category(cluster)?;
    let items =
        (0..TIED_ITEMS).map(|i| json!({ "item_id": format!("tied-{i:02}"), "title": "tie", "categories": [category] }));
    let (status, body) = cluster.client(0).put("/v1/items", &json!({ "items": items.collect::<Vec<_>>() }))?;
    ensure!(status == 200, "items answered {status}: {body}");
    Ok(())
}

fn trained_category(cluster: &TestCluster) -> Result<String> {
    let exported = cluster.run_cli(&["export", "items"])?;
    let item: Value = serde_json::from_str(exported.lines().next().context("no items")?)?;
    Ok(item["categories"][0].as_str().context("an item without a category")?.to_owned())
}

fn train(cluster: &TestCluster) -> Result<()> {
    cluster
        .run_cli(&["train", "--algorithm", "ials", "--dim", "16", "--epochs", "3", "--seed", "3", "--force", "--wait"])
        .map(drop)
}

/// Exports the vectors of a keyspace, keyed by id.
fn vectors(cluster: &TestCluster, keyspace: &str) -> Result<BTreeMap<String, Vec<f32>>> {
    let exported = cluster.run_cli(&["export", "vectors", "--keyspace", keyspace])?;
    let parse = |line: &str| -> Result<(String, Vec<f32>)> {
        let line: Value = serde_json::from_str(line)?;
        let values = line["values"].as_array().context("no values")?;
        let values = values.iter().map(|value| value.as_f64().unwrap_or(f64::NAN) as f32).collect();
        Ok((line["id"].as_str().context("no id")?.to_owned(), values))
    };
    exported.lines().map(parse).collect()
}

/// Returns each user's hidden items, which are the rated ones. The generator's purchases are too old to hide anything.
fn seen(cluster: &TestCluster) -> Result<BTreeMap<String, BTreeSet<String>>> {
    let mut seen: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for line in cluster.run_cli(&["export", "events"])?.lines() {
        let event: Value = serde_json::from_str(line)?;
        let text = |key: &str| event[key].as_str().unwrap_or_default().to_owned();
        let hidden = seen.entry(text("user_id")).or_default();
        if event["type"] == "rating" {
            hidden.insert(text("item_id"));
        }
    }
    Ok(seen)
}

/// Computes the score as documented: components are summed in index order, and each product and sum is rounded to f32.
pub(crate) fn dot(a: &[f32], b: &[f32]) -> f32 {
    a.iter().zip(b).fold(0.0, |sum, (x, y)| sum + x * y)
}

/// Returns the exact top `n` unseen items, as a single machine holding all items would compute them.
fn brute_force(
    user: &[f32],
    items: &BTreeMap<String, Vec<f32>>,
    seen: &BTreeSet<String>,
    n: usize,
) -> Vec<(String, f32)> {
    let allowed = items.iter().filter(|(id, _)| !seen.contains(*id));
    let mut scored: Vec<(String, f32)> = allowed.map(|(id, row)| (id.clone(), dot(user, row))).collect();
    scored.sort_by(|a, b| b.1.total_cmp(&a.1).then_with(|| a.0.cmp(&b.0)));
    scored.truncate(n);
    scored
}

pub(crate) fn scored_items(response: &Value) -> Vec<(String, f32)> {
    let items = response["items"].as_array().map(Vec::as_slice).unwrap_or_default();
    let pair = |item: &Value| {
        (item["id"].as_str().unwrap_or_default().to_owned(), item["score"].as_f64().unwrap_or(f64::NAN) as f32)
    };
    items.iter().map(pair).collect()
}

/// Queries the gateways in turn, and compares ids, order and scores exactly with the oracle. It checks the top 20, and
/// for every twentieth user the top 500, which includes the tied items. Returns the number of ties encountered.
fn compare_with_oracle(cluster: &TestCluster) -> Result<usize> {
    let users = vectors(cluster, "users")?;
    let items = vectors(cluster, "items")?;
    let seen = seen(cluster)?;
    ensure!(items.len() >= 250 + TIED_ITEMS - 50, "only {} items have vectors", items.len());
    let empty = BTreeSet::new();
    let clients: Vec<_> = (0..cluster.nodes.len()).map(|i| cluster.client(i)).collect();
    let mut ties = 0;
    for (i, (user, vector)) in users.iter().take(ORACLE_USERS).enumerate() {
        let n = if i % 20 == 0 { 500 } else { 20 };
        let expected = brute_force(vector, &items, seen.get(user).unwrap_or(&empty), n);
        let response = clients[i % clients.len()].recommend(user, u32::try_from(n)?)?;
        let found = scored_items(&response);
        ensure!(
            found == expected,
            "user {user} through node {}:\nfound    {found:?}\nexpected {expected:?}",
            i % clients.len()
        );
        let coverage = &response["coverage"];
        ensure!(coverage["asked"] == coverage["answered"], "{coverage}");
        ties += expected.windows(2).filter(|pair| pair[0].1.to_bits() == pair[1].1.to_bits()).count();
    }
    ensure!(users.len() >= ORACLE_USERS, "only {} users have vectors", users.len());
    Ok(ties)
}

/// Returns the BLAKE3 hash of every part of the live model.
pub(crate) fn part_hashes(cluster: &TestCluster) -> Result<Vec<(u64, String)>> {
    let client = cluster.client(0);
    let (_, body) = client.get("/v1/models")?;
    let live = body["models"].as_array().context("no models")?.iter().find(|model| model["state"] == "live");
    let version = live.and_then(|model| model["version"].as_u64()).context("no live model")?;
    jobs::part_hashes(&client, version)
}

/// Trains and checks several algorithms on a cluster of this size. Returns the hashes of their model parts, and the
/// number of ties encountered.
fn train_and_check_on(nodes: usize) -> Result<(Vec<(u64, String)>, usize)> {
    let replication = nodes.min(3);
    let mut cluster = TestCluster::start(&TestClusterOptions {
        nodes,
        coordinators: 1,
        replication,
        coordinator_settings: "auto_balance = false".to_owned(),
        ..TestClusterOptions::default()
    })?;
    load_data(&cluster)?;
    train(&cluster)?;
    let ties = compare_with_oracle(&cluster)?;
    let mut hashes = part_hashes(&cluster)?;
    let steps = ["--dim", "16", "--epochs", "3", "--batch", "4096", "--negatives", "128"];
    let bias = ["--popularity-bias", "0.5"];
    for algorithm in [&["sequence", "--hidden", "16"][..], &["softmax"][..], &[&["softmax"][..], &bias].concat()] {
        cluster.run_cli(&[&["train", "--force", "--wait", "--algorithm"][..], algorithm, &steps].concat())?;
        compare_with_oracle(&cluster)?;
        hashes.extend(part_hashes(&cluster)?);
    }
    let softmax_export =
        blend::VectorModelExport { users: vectors(&cluster, "users")?, items: vectors(&cluster, "items")? };
    hashes.extend(graph::compare_with_formula(&cluster)?);
    hashes.extend(blend::compare_with_formula(&cluster, &softmax_export, &[&steps[..], &bias].concat())?);
    let problems = cluster.logged_problems();
    ensure!(problems.is_empty(), "{problems:#?}");
    cluster.members().try_for_each(|member| member.kill())?;
    Ok((hashes, ties))
}

/// With five nodes and three replicas, some gateway hosts neither the user's shard nor all item shards, so remote reads
/// are tested too.
#[test]
fn one_and_five_nodes_give_the_same_model_and_match_brute_force() {
    let (one, ties) = train_and_check_on(1).unwrap();
    assert!(ties > 0, "no response contained tied scores, so tie-breaking was not tested");
    let (five, _) = train_and_check_on(5).unwrap();
    assert_eq!(five, one, "the model trained on five nodes differs from the model trained on one");
}

/// The coverage of a popular-items response must report all items in a healthy cluster, and only the reachable ones
/// after a shard is lost.
#[test]
fn coverage_reports_lost_shards_and_the_number_of_reachable_items() {
    let mut cluster = TestCluster::start(&TestClusterOptions {
        coordinators: 1,
        replication: 1,
        coordinator_settings: "auto_balance = false".to_owned(),
        ..TestClusterOptions::default()
    })
    .unwrap();
    load_data(&cluster).unwrap();
    let healthy = cluster.client(0).get("/v1/popular?n=1000").unwrap().1;
    let total = healthy["coverage"]["items"].as_u64().unwrap();
    assert_eq!(healthy["coverage"]["answered"], healthy["coverage"]["asked"]);
    assert_eq!(item_ids(&healthy).len() as u64, total.min(1_000));

    let victim = cluster.nodes.len() - 1;
    cluster.nodes[victim].kill().unwrap();
    let degraded = cluster.client(0).get("/v1/popular?n=1000&deadline_ms=3000").unwrap().1;
    let coverage = &degraded["coverage"];
    let missing =
        coverage["degraded"].as_array().unwrap().iter().filter(|what| what["kind"] == "missing_shard").count() as u64;
    assert!(missing > 0, "{coverage}");
    assert_eq!(coverage["asked"].as_u64().unwrap(), coverage["answered"].as_u64().unwrap() + missing);
    // The response contains exactly the items of the shards that responded.
    let left = item_ids(&degraded);
    assert_eq!(left.len() as u64, coverage["items"].as_u64().unwrap());
    let all: BTreeSet<String> = item_ids(&healthy).into_iter().collect();
    assert!(left.len() < all.len() && left.iter().all(|id| all.contains(id)));

    cluster.nodes[victim].start().unwrap();
    cluster.wait_ready(std::time::Duration::from_secs(60)).unwrap();
    assert_eq!(cluster.client(0).get("/v1/popular?n=1000").unwrap().1["coverage"]["items"].as_u64().unwrap(), total);
}

/// Liked items are excluded however long the user's history is, and a new like takes effect immediately.
#[test]
fn a_user_with_thousands_of_likes_gets_only_unseen_items() {
    const ITEMS: usize = 3_200;
    let cluster = start_cluster();
    let client = cluster.client(0);
    let like = |user: &str, item: usize| json!({ "event_id": format!("{user}-{item}"), "user_id": user, "item_id": format!("i{item}"), "type": "like" });
    let everybody = (0..ITEMS).map(|item| like(&format!("u{}", item % 150), item));
    let crawler = (0..ITEMS - 5).map(|item| like("crawler", item));
    for batch in everybody.chain(crawler).collect::<Vec<_>>().chunks(1_000) {
        client.ingest(batch).unwrap();
    }
    let recommended = |client: &docent_chaos::client::NodeClient| -> BTreeSet<String> {
        item_ids(&client.recommend("crawler", 20).unwrap()).into_iter().collect()
    };
    let expected = |from: usize| (from..ITEMS).map(|item| format!("i{item}")).collect::<BTreeSet<_>>();
    for algorithm in ["ials", "graph"] {
        cluster.run_cli(&["train", "--algorithm", algorithm, "--holdout", "0", "--wait"]).unwrap();
        for node in 0..3 {
            assert_eq!(recommended(&cluster.client(node)), expected(ITEMS - 5), "{algorithm}");
        }
        // Training uses only 3,000 items of such a history, to avoid quadratic work. The model's metrics report the
        // truncation.
        let (_, listed) = client.get("/v1/models").unwrap();
        let live = listed["models"].as_array().unwrap().iter().find(|model| model["state"] == "live").unwrap();
        let metric = |name: &str| live["metrics"][name].as_f64();
        assert_eq!(
            metric("positives"),
            Some((ITEMS + 3_000) as f64),
            "{algorithm} did not train on the expected number of positives"
        );
        assert_eq!((metric("truncated_users"), metric("truncated_positives")), (Some(1.0), Some(195.0)), "{live}");
    }
    client.ingest(&[like("crawler", ITEMS - 5)]).unwrap();
    assert_eq!(recommended(&cluster.client(1)), expected(ITEMS - 4));
    let (_, user) = client.get("/v1/users/crawler").unwrap();
    assert_eq!(user["events"], ITEMS - 4, "{user}");
}
