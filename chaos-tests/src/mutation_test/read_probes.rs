//! Probes which check that queries return correct results on every node, despite kills, pauses and caching.

use super::helpers::{
    cluster_options, import_generated, like_event, node_leading_most_shards, pause, put_until_acked,
    read_recommend_consent, restart_all, resume, seed_events, set_recommend_consent, train_ials,
    wait_for_other_leaders,
};
use super::{ProbeInput, ProbeResult, ProbeViolation};
use crate::client::{NodeClient, item_ids};
use crate::test_cluster::{TestCluster, TestClusterOptions};
use anyhow::{Context, Result, bail, ensure};
use docent_checker::check::CheckerKind;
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
    let event_count = users.max(items) * 2;
    (0..event_count)
        .map(|n| like_event(&format!("click-{n}"), &format!("u{}", n % users), &format!("i{}", n % items)))
        .collect()
}

/// A request to one node.
type NodeRequest<'a, T> = Box<dyn Fn(&NodeClient) -> Result<T> + Send + 'a>;

/// Sends requests to a paused node, resumes it and returns the responses.
fn send_while_paused<T: Send>(
    cluster: &TestCluster,
    node: usize,
    requests: Vec<NodeRequest<'_, T>>,
) -> Result<Vec<Result<T>>> {
    let addr = &cluster.nodes[node].query_addr;
    std::thread::scope(|scope| {
        let threads: Vec<_> = requests
            .into_iter()
            .map(|request| scope.spawn(move || request(&NodeClient::with_timeout(addr, PAUSED_NODE_TIMEOUT))))
            .collect();
        // Give the requests time to reach the paused node's sockets.
        std::thread::sleep(Duration::from_millis(500));
        resume(cluster, node)?;
        let responses = threads.into_iter().map(|thread| thread.join().unwrap_or_else(|_| bail!("a client panicked")));
        Ok(responses.collect())
    })
}

/// Checks that a leader that was paused and replaced does not serve stale reads when it resumes.
pub(super) fn stale_read(input: &ProbeInput) -> ProbeResult {
    let cluster = TestCluster::start(&cluster_options(&input.binary))?;
    let users: Vec<String> = (0..40).map(|i| format!("u{i}")).collect();
    let mut violations = Vec::new();
    for round in 0..4 {
        let before = round % 2 == 0;
        for user in &users {
            set_recommend_consent(&cluster.client(0), user, before)?;
        }
        let paused_node = node_leading_most_shards(&cluster);
        pause(&cluster, paused_node)?;
        wait_for_other_leaders(&cluster, paused_node, 6, Duration::from_secs(30))?;
        let other = cluster.client((paused_node + 1) % 3);
        for user in &users {
            set_recommend_consent(&other, user, !before)?;
        }
        let request =
            |user| -> NodeRequest<'_, Option<bool>> { Box::new(move |client| read_recommend_consent(client, user)) };
        let requests = users.iter().map(|user| request(user)).collect();
        let responses = send_while_paused(&cluster, paused_node, requests)?;
        for (user, response) in users.iter().zip(responses) {
            if response.is_ok_and(|flag| flag == Some(before)) {
                let description = format!(
                    "`recommend` = {} was acked for {user}, but node {} later returned {before}",
                    !before,
                    paused_node + 1
                );
                violations.push(ProbeViolation::new(CheckerKind::Linearizability, description));
            }
        }
        if !violations.is_empty() {
            break;
        }
    }
    Ok(violations)
}

fn is_item_visible(client: &NodeClient, item: &str) -> Result<bool> {
    let (status, body) = client.get(ALL_ITEMS_PATH)?;
    Ok(status == 200 && item_ids(&body).iter().any(|id| id == item))
}

/// Checks that no node returns an item once its take-down has been acknowledged.
pub(super) fn take_down(input: &ProbeInput) -> ProbeResult {
    let cluster = TestCluster::start(&cluster_options(&input.binary))?;
    let clients: Vec<NodeClient> = (0..3).map(|i| cluster.client(i)).collect();
    seed_events(&clients[0], &like_events(60, 60))?;
    let mut violations = Vec::new();
    for i in 0..40 {
        let item = format!("i{i}");
        let (status, body) = clients[i % 3].post(&format!("/v1/items/{item}:take-down"), &json!({}))?;
        ensure!(status == 200, "take-down returned {status}: {body}");
        for (node, client) in clients.iter().enumerate() {
            if is_item_visible(client, &item)? {
                let description = format!("the take-down of {item} was acked, and node {} shows it", node + 1);
                violations.push(ProbeViolation::new(CheckerKind::Consent, description));
            }
        }
    }
    Ok(violations)
}

/// Checks that a replica that was paused beyond its staleness limit serves no items until it has heard from its leader,
/// so that a take-down it missed is still honored.
pub(super) fn paused_replica(input: &ProbeInput) -> ProbeResult {
    let cluster = TestCluster::start(&cluster_options(&input.binary))?;
    seed_events(&cluster.client(0), &like_events(60, 60))?;
    let mut violations = Vec::new();
    for round in 0..3 {
        let paused_node = 2;
        let item = format!("i{}", round * 7);
        pause(&cluster, paused_node)?;
        wait_for_other_leaders(&cluster, paused_node, 6, Duration::from_secs(30))?;
        let (status, body) = cluster.client(0).post(&format!("/v1/items/{item}:take-down"), &json!({}))?;
        ensure!(status == 200, "take-down returned {status}: {body}");
        let request = |_| -> NodeRequest<'_, bool> { Box::new(|client| is_item_visible(client, &item)) };
        let requests = (0..40).map(request).collect();
        let shown = send_while_paused(&cluster, paused_node, requests)?
            .into_iter()
            .filter(|shown| matches!(shown, Ok(true)))
            .count();
        if shown > 0 {
            let description =
                format!("the take-down of {item} was acked, but node 3 returned it {shown} times after resuming");
            violations.push(ProbeViolation::new(CheckerKind::Consent, description));
            break;
        }
    }
    Ok(violations)
}

/// Checks that no node recommends an item that the user has blocked.
pub(super) fn blocks(input: &ProbeInput) -> ProbeResult {
    let cluster = TestCluster::start(&cluster_options(&input.binary))?;
    let clients: Vec<NodeClient> = (0..3).map(|i| cluster.client(i)).collect();
    seed_events(&clients[0], &like_events(30, 60))?;
    let mut violations = Vec::new();
    for i in 0..12 {
        let user = format!("u{i}");
        let blocked =
            item_ids(&clients[0].recommend(&user, 20)?).into_iter().next().context("the response is empty")?;
        put_until_acked(&clients[i % 3], &format!("/v1/users/{user}/blocks"), &json!({ "item_ids": [blocked] }))?;
        for (node, client) in clients.iter().enumerate() {
            if item_ids(&client.recommend(&user, 60)?).contains(&blocked) {
                let description = format!("{user} blocked {blocked}, and node {} shows it", node + 1);
                violations.push(ProbeViolation::new(CheckerKind::Consent, description));
            }
        }
    }
    Ok(violations)
}

/// Checks that a response reports incomplete coverage when the only replica of an item shard is down.
pub(super) fn lost_shard(input: &ProbeInput) -> ProbeResult {
    let options = TestClusterOptions {
        replication: 1,
        item_shards: 4,
        coordinator_settings: "auto_balance = false".to_owned(),
        ..cluster_options(&input.binary)
    };
    let mut cluster = TestCluster::start(&options)?;
    seed_events(&cluster.client(0), &like_events(60, 100))?;
    let total_items = cluster.client(0).get(ALL_ITEMS_PATH)?.1["coverage"]["items"].as_u64().context("no coverage")?;
    cluster.nodes[2].kill()?;
    let (status, body) = cluster.client(0).get(&format!("{ALL_ITEMS_PATH}&deadline_ms=3000"))?;
    let coverage = &body["coverage"];
    let is_full = status == 200 && coverage["asked"] == coverage["answered"];
    let items = coverage["items"].as_u64().unwrap_or_default();
    if is_full && items < total_items {
        let description =
            format!("a response claims full coverage but covers {items} of {total_items} items: {coverage}");
        return Ok(vec![ProbeViolation::new(CheckerKind::Responses, description)]);
    }
    Ok(Vec::new())
}

/// Checks that the top `n` popular items are a prefix of the complete ranking, for several values of `n`.
pub(super) fn prefix(input: &ProbeInput) -> ProbeResult {
    let cluster = TestCluster::start(&TestClusterOptions { item_shards: 4, ..cluster_options(&input.binary) })?;
    seed_events(&cluster.client(0), &like_events(60, 200))?;
    // Wait for the popularity counts to propagate from the user shards to the item shards.
    std::thread::sleep(Duration::from_secs(3));
    let mut violations = Vec::new();
    let all = item_ids(&cluster.client(0).get(ALL_ITEMS_PATH)?.1);
    for (node, n) in [(0, 5), (1, 20), (2, 60), (0, 200)] {
        let (_, body) = cluster.client(node).get(&format!("/v1/popular?n={n}"))?;
        ensure!(body["coverage"]["asked"] == body["coverage"]["answered"], "incomplete coverage: {body}");
        let top_items = item_ids(&body);
        if top_items.len() != n || top_items[..] != all[..n] {
            let first_difference = top_items.iter().zip(&all).position(|(a, b)| a != b);
            let description = format!(
                "the top {n} ({} returned) are not a prefix of the ranking; first difference: {first_difference:?}",
                top_items.len()
            );
            violations.push(ProbeViolation::new(CheckerKind::Responses, description));
        }
    }
    Ok(violations)
}

/// Returns the users that the live model knows.
fn known_users(cluster: &TestCluster) -> Result<Vec<String>> {
    let exported = cluster.run_cli(&["export", "recommendations", "-n", "1"])?;
    let client = cluster.client(0);
    let mut users = Vec::new();
    for user in exported.lines().filter_map(|line| line.split('\t').next()) {
        if client.recommend(user, 1)?["items"][0]["source"] == "model" {
            users.push(user.to_owned());
        }
    }
    Ok(users)
}

/// Returns the items that the model recommends, each with the bits of its score, or `None` if the response is degraded.
fn model_items(client: &NodeClient, user: &str) -> Result<Option<Vec<(String, u32)>>> {
    let response = client.recommend(user, 20)?;
    let coverage = &response["coverage"];
    if coverage["degraded"].as_array().is_none_or(|degraded| !degraded.is_empty()) {
        return Ok(None);
    }
    let items = response["items"].as_array().context("no items")?;
    let id_and_score_bits = |item: &Value| {
        let score = item["score"].as_f64().unwrap_or(f64::NAN) as f32;
        (item["id"].as_str().unwrap_or_default().to_owned(), score.to_bits())
    };
    Ok(Some(items.iter().filter(|item| item["source"] == "model").map(id_and_score_bits).collect()))
}

/// Retries [`model_items`] for up to a minute, until it returns a non-empty list.
fn wait_for_model_items(client: &NodeClient, user: &str) -> Result<Vec<(String, u32)>> {
    let start = Instant::now();
    loop {
        match model_items(client, user) {
            Ok(Some(items)) if !items.is_empty() => return Ok(items),
            other if start.elapsed() > Duration::from_secs(60) => bail!("no complete response for {user}: {other:?}"),
            _ => std::thread::sleep(Duration::from_millis(50)),
        }
    }
}

/// Checks that caching does not change any response: results must be bit-identical after a full restart.
pub(super) fn cached_responses(input: &ProbeInput) -> ProbeResult {
    let mut cluster = TestCluster::start(&cluster_options(&input.binary))?;
    import_generated(&cluster, 300, 200, 8_000)?;
    train_ials(&cluster, 8, 2, 1)?;
    let users: Vec<String> = known_users(&cluster)?.into_iter().take(30).collect();
    for (i, user) in users.iter().enumerate() {
        wait_for_model_items(&cluster.client(i % 3), user)?;
    }
    train_ials(&cluster, 8, 3, 2)?;
    // Query half of the users on the new version, then add an event for each, which must invalidate what was just
    // cached.
    for (i, user) in users.iter().enumerate().filter(|(i, _)| i % 2 == 0) {
        let clicked = wait_for_model_items(&cluster.client(i % 3), user)?[0].0.clone();
        cluster.client((i + 1) % 3).ingest(&[like_event(&format!("late-{i}"), user, &clicked)])?;
    }

    let before = model_items_for_all(&cluster, &users)?;
    restart_all(&mut cluster, Duration::from_secs(60))?;
    let after = model_items_for_all(&cluster, &users)?;

    let mut violations = Vec::new();
    for (user, (before, after)) in users.iter().zip(before.iter().zip(&after)) {
        if before != after {
            let description = format!("the response for {user} changed after a restart, so a cache was stale");
            violations.push(ProbeViolation::new(CheckerKind::Responses, description));
        }
    }
    violations.truncate(5);
    Ok(violations)
}

/// Returns the model's items for each user, querying the three nodes round-robin.
fn model_items_for_all(cluster: &TestCluster, users: &[String]) -> Result<Vec<Vec<(String, u32)>>> {
    users.iter().enumerate().map(|(i, user)| wait_for_model_items(&cluster.client(i % 3), user)).collect()
}

/// Checks that activating a model in a fault-free cluster causes no failed or degraded response, and that versions
/// never go backwards.
///
/// The probe uses an HNSW index, which takes time to build, and a single replica per shard, so that no other replica
/// can hide an early activation.
pub(super) fn activation(input: &ProbeInput) -> ProbeResult {
    let node_settings = "serving.engine = \"hnsw\"".to_owned();
    let cluster = TestCluster::start(&TestClusterOptions {
        node_settings,
        replication: 1,
        coordinator_settings: "auto_balance = false".to_owned(),
        ..cluster_options(&input.binary)
    })?;
    import_generated(&cluster, 600, 8_000, 40_000)?;
    let stop = AtomicBool::new(false);
    let addresses = cluster.addresses();
    std::thread::scope(|scope| {
        let mut readers = Vec::new();
        for addr in addresses.iter().cycle().take(6) {
            readers.push(scope.spawn(|| collect_anomalies(addr, &stop)));
        }
        let training_result = (1..=2).try_for_each(|seed| train_ials(&cluster, 64, 1, seed));
        stop.store(true, Ordering::Relaxed);

        let anomalies: BTreeSet<String> =
            readers.into_iter().flat_map(|reader| reader.join().unwrap_or_default()).collect();
        training_result?;
        Ok(anomalies.into_iter().take(5).map(|anomaly| ProbeViolation::new(CheckerKind::Responses, anomaly)).collect())
    })
}

/// Queries one node until `stop` is set and returns the anomalies.
fn collect_anomalies(addr: &str, stop: &AtomicBool) -> Vec<String> {
    let client = NodeClient::new(addr);
    let mut anomalies = Vec::new();
    let mut newest = 0;
    for number in 0.. {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let response = match client.recommend(&format!("u{}", 1 + number % 200), 10) {
            Ok(response) => response,
            Err(error) => {
                anomalies.push(format!("a query failed although no fault was injected: {error:#}"));
                continue;
            }
        };
        let version = response["model"]["version"].as_u64().unwrap_or_default();
        if version < newest {
            anomalies.push(format!("a response of version {version} followed one of version {newest}"));
        }
        newest = newest.max(version);
        let degraded = &response["coverage"]["degraded"];
        if degraded.as_array().is_none_or(|degraded| !degraded.is_empty()) {
            anomalies.push(format!("version {version} is degraded although no fault was injected: {degraded}"));
        }
    }
    anomalies
}
