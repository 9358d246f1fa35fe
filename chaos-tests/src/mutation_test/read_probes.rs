//! Probes which check that queries return correct results on every node, despite kills, pauses and caching.

use super::helpers::{
    cluster_options, like_event, node_leading_most_shards, pause, put_until_acked, read_recommend_consent, restart_all,
    resume, seed_events, set_recommend_consent, wait_for_other_leaders,
};
use super::{ProbeInput, ProbeResult, ProbeViolation};
use crate::client::{NodeClient, item_ids};
use crate::test_cluster::{TestCluster, TestClusterOptions};
use anyhow::{Context, Result, bail, ensure};
use docent_trial::check::CheckerKind;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// A query whose limit is high enough to return every item that a probe creates.
const ALL_ITEMS_PATH: &str = "/v1/popular?n=1000";
/// The timeout of requests that wait for a paused node to resume.
const PAUSED_NODE_TIMEOUT: Duration = Duration::from_secs(20);

/// Builds `like` events that cover every user and every item at least twice.
fn like_events(users: usize, items: usize) -> Vec<Value> {
    let of = |n: usize| like_event(&format!("click-{n}"), &format!("u{}", n % users), &format!("i{}", n % items));
    (0..users.max(items) * 2).map(of).collect()
}

/// A request to one node.
type NodeRequest<'a, T> = Box<dyn Fn(&NodeClient) -> Result<T> + Send + 'a>;

/// Sends requests to a paused node, resumes it and returns the responses.
fn send_while_paused<T: Send>(
    cluster: &TestCluster,
    node: usize,
    asks: Vec<NodeRequest<'_, T>>,
) -> Result<Vec<Result<T>>> {
    let addr = &cluster.nodes[node].query_addr;
    std::thread::scope(|scope| {
        let running: Vec<_> = asks
            .into_iter()
            .map(|ask| scope.spawn(move || ask(&NodeClient::with_timeout(addr, PAUSED_NODE_TIMEOUT))))
            .collect();
        std::thread::sleep(Duration::from_millis(500)); // they are in its sockets
        resume(cluster, node)?;
        let ended = running.into_iter().map(|thread| thread.join().unwrap_or_else(|_| bail!("a client panicked")));
        Ok(ended.collect())
    })
}

/// Checks that a leader that was paused and replaced does not serve stale reads when it resumes.
pub(super) fn stale_read(subject: &ProbeInput) -> ProbeResult {
    let cluster = TestCluster::start(&cluster_options(&subject.binary))?;
    let users: Vec<String> = (0..40).map(|i| format!("u{i}")).collect();
    let mut found = Vec::new();
    for round in 0..4 {
        let before = round % 2 == 0;
        for user in &users {
            set_recommend_consent(&cluster.client(0), user, before)?;
        }
        let stopped = node_leading_most_shards(&cluster);
        pause(&cluster, stopped)?;
        wait_for_other_leaders(&cluster, stopped, 6, Duration::from_secs(30))?;
        let other = cluster.client((stopped + 1) % 3);
        for user in &users {
            set_recommend_consent(&other, user, !before)?;
        }
        let ask =
            |user| -> NodeRequest<'_, Option<bool>> { Box::new(move |client| read_recommend_consent(client, user)) };
        let asks = users.iter().map(|user| ask(user)).collect();
        let responses = send_while_paused(&cluster, stopped, asks)?;
        for (user, response) in users.iter().zip(responses) {
            if response.is_ok_and(|flag| flag == Some(before)) {
                let what = format!(
                    "`recommend` = {} was acked for {user}, and node {} said {before} after that",
                    !before,
                    stopped + 1
                );
                found.push(ProbeViolation::new(CheckerKind::Linearizability, what));
            }
        }
        if !found.is_empty() {
            break;
        }
    }
    Ok(found)
}

fn is_item_visible(client: &NodeClient, item: &str) -> Result<bool> {
    let (status, body) = client.get(ALL_ITEMS_PATH)?;
    Ok(status == 200 && item_ids(&body).iter().any(|id| id == item))
}

/// Checks that no node returns an item once its take-down has been acknowledged.
pub(super) fn take_down(subject: &ProbeInput) -> ProbeResult {
    let cluster = TestCluster::start(&cluster_options(&subject.binary))?;
    let clients: Vec<NodeClient> = (0..3).map(|i| cluster.client(i)).collect();
    seed_events(&clients[0], &like_events(60, 60))?;
    let mut found = Vec::new();
    for i in 0..40 {
        let item = format!("i{i}");
        let (status, body) = clients[i % 3].post(&format!("/v1/items/{item}:take-down"), &json!({}))?;
        ensure!(status == 200, "take-down answered {status}: {body}");
        for (node, client) in clients.iter().enumerate() {
            if is_item_visible(client, &item)? {
                let what = format!("the take-down of {item} was acked, and node {} shows it", node + 1);
                found.push(ProbeViolation::new(CheckerKind::Consent, what));
            }
        }
    }
    Ok(found)
}

/// Checks that a replica that was paused beyond its staleness limit serves no items until it has heard from its leader,
/// so that a take-down it missed is still honored.
pub(super) fn paused_replica(subject: &ProbeInput) -> ProbeResult {
    let cluster = TestCluster::start(&cluster_options(&subject.binary))?;
    seed_events(&cluster.client(0), &like_events(60, 60))?;
    let mut found = Vec::new();
    for round in 0..3 {
        let stopped = 2;
        let item = format!("i{}", round * 7);
        pause(&cluster, stopped)?;
        wait_for_other_leaders(&cluster, stopped, 6, Duration::from_secs(30))?;
        let (status, body) = cluster.client(0).post(&format!("/v1/items/{item}:take-down"), &json!({}))?;
        ensure!(status == 200, "take-down answered {status}: {body}");
        let ask = |_| -> NodeRequest<'_, bool> { Box::new(|client| is_item_visible(client, &item)) };
        let asks = (0..40).map(ask).collect();
        let shown =
            send_while_paused(&cluster, stopped, asks)?.into_iter().filter(|shown| matches!(shown, Ok(true))).count();
        if shown > 0 {
            let what = format!("the take-down of {item} was acked, and node 3 showed it {shown} times when it went on");
            found.push(ProbeViolation::new(CheckerKind::Consent, what));
            break;
        }
    }
    Ok(found)
}

/// Checks that no node recommends an item that the user has blocked.
pub(super) fn blocks(subject: &ProbeInput) -> ProbeResult {
    let cluster = TestCluster::start(&cluster_options(&subject.binary))?;
    let clients: Vec<NodeClient> = (0..3).map(|i| cluster.client(i)).collect();
    seed_events(&clients[0], &like_events(30, 60))?;
    let mut found = Vec::new();
    for i in 0..12 {
        let user = format!("u{i}");
        let blocked = item_ids(&clients[0].recommend(&user, 20)?).into_iter().next().context("an empty answer")?;
        put_until_acked(&clients[i % 3], &format!("/v1/users/{user}/blocks"), &json!({ "item_ids": [blocked] }))?;
        for (node, client) in clients.iter().enumerate() {
            if item_ids(&client.recommend(&user, 60)?).contains(&blocked) {
                let what = format!("{user} blocked {blocked}, and node {} shows it", node + 1);
                found.push(ProbeViolation::new(CheckerKind::Consent, what));
            }
        }
    }
    Ok(found)
}

/// Checks that a response reports incomplete coverage when the only replica of an item shard is down.
pub(super) fn lost_shard(subject: &ProbeInput) -> ProbeResult {
    let options = TestClusterOptions { replication: 1, item_shards: 4, ..cluster_options(&subject.binary) };
    let mut cluster = TestCluster::start(&options)?;
    seed_events(&cluster.client(0), &like_events(60, 100))?;
    let whole = cluster.client(0).get(ALL_ITEMS_PATH)?.1["coverage"]["items"].as_u64().context("no coverage")?;
    cluster.nodes[2].kill()?;
    let (status, body) = cluster.client(0).get(&format!("{ALL_ITEMS_PATH}&deadline_ms=3000"))?;
    let coverage = &body["coverage"];
    let is_full = status == 200 && coverage["asked"] == coverage["answered"];
    let items = coverage["items"].as_u64().unwrap_or_default();
    let what = format!("an answer says that every shard answered, and saw {items} of {whole} items: {coverage}");
    Ok((is_full && items < whole).then(|| ProbeViolation::new(CheckerKind::Responses, what)).into_iter().collect())
}

/// Checks that the top `n` popular items are a prefix of the complete ranking, for several values of `n`.
pub(super) fn prefix(subject: &ProbeInput) -> ProbeResult {
    let cluster = TestCluster::start(&TestClusterOptions { item_shards: 4, ..cluster_options(&subject.binary) })?;
    seed_events(&cluster.client(0), &like_events(60, 200))?;
    // Wait for the popularity counts to propagate from the user shards to the item shards.
    std::thread::sleep(Duration::from_secs(3));
    let mut found = Vec::new();
    let all = item_ids(&cluster.client(0).get(ALL_ITEMS_PATH)?.1);
    for (node, n) in [(0, 5), (1, 20), (2, 60), (0, 200)] {
        let (_, body) = cluster.client(node).get(&format!("/v1/popular?n={n}"))?;
        ensure!(body["coverage"]["asked"] == body["coverage"]["answered"], "no full answer: {body}");
        let few = item_ids(&body);
        if few.len() != n || few[..] != all[..n] {
            let differ = few.iter().zip(&all).position(|(a, b)| a != b);
            let what = format!(
                "the {n} most popular items are {} items that are not the first {n} of all (from place {differ:?} on)",
                few.len()
            );
            found.push(ProbeViolation::new(CheckerKind::Responses, what));
        }
    }
    Ok(found)
}

fn train(cluster: &TestCluster, seed: &str, epochs: &str) -> Result<()> {
    cluster
        .run_cli(&[
            "train",
            "--algorithm",
            "ials",
            "--dim",
            "8",
            "--epochs",
            epochs,
            "--seed",
            seed,
            "--wait",
            "--force",
        ])
        .map(drop)
}

fn import_generated(cluster: &TestCluster) -> Result<()> {
    cluster.run_cli(&[
        "import",
        "generated",
        "--users",
        "300",
        "--items",
        "200",
        "--events",
        "8000",
        "--seed",
        "11",
    ])?;
    Ok(())
}

/// Returns the users that the live model knows.
fn known_users(cluster: &TestCluster) -> Result<Vec<String>> {
    let exported = cluster.run_cli(&["export", "recommendations", "-n", "1"])?;
    Ok(exported.lines().filter_map(|line| line.split('\t').next()).map(str::to_owned).collect())
}

/// Returns the items that the model recommends, each with the bits of its score, or `None` if the response is degraded.
fn model_items(client: &NodeClient, user: &str) -> Result<Option<Vec<(String, u32)>>> {
    let response = client.recommend(user, 20)?;
    let coverage = &response["coverage"];
    if coverage["degraded"].as_array().is_none_or(|degraded| !degraded.is_empty()) {
        return Ok(None);
    }
    let items = response["items"].as_array().context("no items")?;
    let of = |item: &Value| {
        let score = item["score"].as_f64().unwrap_or(f64::NAN) as f32;
        (item["id"].as_str().unwrap_or_default().to_owned(), score.to_bits())
    };
    Ok(Some(items.iter().filter(|item| item["source"] == "model").map(of).collect()))
}

/// Retries [`model_items`] for up to a minute, until it returns a non-empty list.
fn wait_for_model_items(client: &NodeClient, user: &str) -> Result<Vec<(String, u32)>> {
    let start = Instant::now();
    loop {
        match model_items(client, user) {
            Ok(Some(items)) if !items.is_empty() => return Ok(items),
            other if start.elapsed() > Duration::from_secs(60) => bail!("no whole answer for {user}: {other:?}"),
            _ => std::thread::sleep(Duration::from_millis(50)), // between polls
        }
    }
}

/// Checks that caching does not change any response: results must be bit-identical after a full restart.
pub(super) fn cached_responses(subject: &ProbeInput) -> ProbeResult {
    let mut lab = TestCluster::start(&cluster_options(&subject.binary))?;
    import_generated(&lab)?;
    train(&lab, "1", "2")?;
    let users: Vec<String> = known_users(&lab)?.into_iter().take(30).collect();
    for (i, user) in users.iter().enumerate() {
        wait_for_model_items(&lab.client(i % 3), user)?;
    }
    train(&lab, "2", "3")?;
    // Query half of the users on the new version, then add an event for each, which must invalidate what was just
    // cached.
    for (i, user) in users.iter().enumerate().filter(|(i, _)| i % 2 == 0) {
        let clicked = wait_for_model_items(&lab.client(i % 3), user)?[0].0.clone();
        lab.client((i + 1) % 3).ingest(&[like_event(&format!("late-{i}"), user, &clicked)])?;
    }
    let asked = |lab: &TestCluster| -> Result<Vec<_>> {
        users.iter().enumerate().map(|(i, user)| wait_for_model_items(&lab.client(i % 3), user)).collect()
    };
    let before = asked(&lab)?;
    restart_all(&mut lab, Duration::from_secs(60))?;
    let after = asked(&lab)?;
    let differ = users.iter().zip(before.iter().zip(&after)).filter(|(_, (before, after))| before != after);
    let told = differ.map(|(user, _)| {
        let what = format!("the answer for {user} is another one after a restart: what was cached was not this version's or not this user's");
        ProbeViolation::new(CheckerKind::Responses, what)
    });
    Ok(told.take(5).collect())
}

/// Checks that activating a model in a fault-free cluster causes no failed or degraded response, and that versions
/// never go backwards.
///
/// The probe uses an HNSW index, which takes time to build, and a single replica per shard, so that no other replica
/// can hide an early activation.
pub(super) fn activation(subject: &ProbeInput) -> ProbeResult {
    let node_settings = "serving.engine = \"hnsw\"".to_owned();
    let cluster =
        TestCluster::start(&TestClusterOptions { node_settings, replication: 1, ..cluster_options(&subject.binary) })?;
    cluster.run_cli(&[
        "import",
        "generated",
        "--users",
        "600",
        "--items",
        "8000",
        "--events",
        "40000",
        "--seed",
        "11",
    ])?;
    let stop = AtomicBool::new(false);
    let addresses = cluster.addresses();
    std::thread::scope(|scope| {
        let watch = |thread: usize| {
            let addr = addresses[thread % 3].clone();
            let stop = &stop;
            scope.spawn(move || collect_anomalies(&addr, stop))
        };
        let running: Vec<_> = (0..6).map(watch).collect();
        let train = |seed: &str| {
            cluster.run_cli(&[
                "train",
                "--algorithm",
                "ials",
                "--dim",
                "64",
                "--epochs",
                "1",
                "--seed",
                seed,
                "--wait",
                "--force",
            ])
        };
        let trained = ["1", "2"].into_iter().try_for_each(|seed| train(seed).map(drop));
        stop.store(true, Ordering::Relaxed);
        let told: BTreeSet<String> = running.into_iter().flat_map(|thread| thread.join().unwrap_or_default()).collect();
        trained?;
        Ok(told.into_iter().take(5).map(|what| ProbeViolation::new(CheckerKind::Responses, what)).collect())
    })
}

/// Queries one node until `stop` is set and returns the anomalies.
fn collect_anomalies(addr: &str, stop: &AtomicBool) -> Vec<String> {
    let client = NodeClient::new(addr);
    let mut odd = Vec::new();
    let mut newest = 0;
    for number in 0.. {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let response = match client.recommend(&format!("u{}", 1 + number % 200), 10) {
            Ok(response) => response,
            Err(error) => {
                odd.push(format!("a query without any fault failed: {error:#}"));
                continue;
            }
        };
        let version = response["model"]["version"].as_u64().unwrap_or_default();
        if version < newest {
            odd.push(format!("an answer of version {version} came after one of {newest}"));
        }
        newest = newest.max(version);
        let degraded = &response["coverage"]["degraded"];
        if degraded.as_array().is_none_or(|degraded| !degraded.is_empty()) {
            odd.push(format!("version {version} answers without what it should have, without any fault: {degraded}"));
        }
    }
    odd
}
