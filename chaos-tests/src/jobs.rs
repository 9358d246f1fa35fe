//! Starts and polls training jobs through the HTTP API, as an operator would.

use crate::client::NodeClient;
use crate::test_cluster::{TestCluster, cpu_seconds};
use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;
use std::time::{Duration, Instant};

/// Queues a training job and returns its id.
pub fn start(client: &NodeClient, settings: &Value) -> Result<u64> {
    let (status, body) = client.post("/v1/jobs", settings)?;
    ensure!((200..300).contains(&status), "{status}: {body}");
    body["id"].as_u64().with_context(|| format!("the response has no job id: {body}"))
}

/// Returns a job's entry in `/v1/jobs`.
pub fn fetch_job(client: &NodeClient, id: u64) -> Result<Value> {
    let (_, body) = client.get("/v1/jobs")?;
    let jobs = body["jobs"].as_array().context("no jobs")?;
    jobs.iter().find(|job| job["id"] == id).cloned().with_context(|| format!("no job {id}: {body}"))
}

/// Polls a job until the predicate accepts it, and returns the job. Failed polls are retried until the timeout.
pub fn wait_until(
    client: &NodeClient,
    id: u64,
    expected_state: &str,
    timeout: Duration,
    mut predicate: impl FnMut(&Value) -> bool,
) -> Result<Value> {
    let start = Instant::now();
    loop {
        let found = fetch_job(client, id);
        if let Some(job) = found.as_ref().ok().filter(|job| predicate(job)) {
            return Ok(job.clone());
        }
        if start.elapsed() > timeout {
            bail!("the job is not {expected_state}: {found:?}");
        }
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Waits for a job to finish and returns it. Fails if the job did not succeed.
pub fn wait_for_success(client: &NodeClient, id: u64, timeout: Duration) -> Result<Value> {
    let is_finished = |job: &Value| ["succeeded", "failed", "cancelled"].iter().any(|state| job["state"] == *state);
    let job = wait_until(client, id, "finished", timeout, is_finished)?;
    ensure!(job["state"] == "succeeded", "{job}");
    Ok(job)
}

/// Returns true if the job is running and has completed the given fraction of its epochs, and at least one.
pub fn has_reached_fraction(job: &Value, fraction: f64) -> bool {
    let count = |name: &str| job["progress"][name].as_f64().unwrap_or(0.0);
    job["state"] == "running" && count("epoch") >= (count("epochs") * fraction).floor().max(1.0)
}

/// Returns when a finished job completed its shuffle, and how long each epoch of its last model took, in seconds.
pub fn epoch_durations(job: &Value) -> Result<(f64, Vec<f64>)> {
    let history = job["progress_history"].as_array().context("the job has no progress history")?;
    let seconds = |step: &Value| step["seconds"].as_f64().unwrap_or(0.0);
    let shuffle_end_s = history.iter().rfind(|step| step["phase"] == "shuffle").map(seconds);
    let shuffle_end_s = shuffle_end_s.context("the job has no shuffle phase")?;
    let epoch_ends_s: Vec<f64> = history.iter().filter(|step| step["phase"] == "train").map(seconds).collect();
    ensure!(epoch_ends_s.len() as u64 == job["settings"]["epochs"], "the progress history lacks epochs: {job}");
    let epoch_starts_s = std::iter::once(&shuffle_end_s).chain(&epoch_ends_s);
    let durations = epoch_starts_s.zip(&epoch_ends_s).map(|(start, end)| end - start).collect();
    Ok((shuffle_end_s, durations))
}

/// Formats the end time of each phase of a finished job on one line.
pub fn format_progress_history(job: &Value) -> String {
    let steps = job["progress_history"].as_array().into_iter().flatten();
    let step = |step: &Value| Some(format!("{} {:.2}", step["phase"].as_str()?, step["seconds"].as_f64()?));
    steps.filter_map(step).collect::<Vec<String>>().join(", ")
}

/// Returns the BLAKE3 hash of every part of a model version: the item parts in slot order, then the global part.
pub fn part_hashes(client: &NodeClient, version: u64) -> Result<Vec<(u64, String)>> {
    let (_, body) = client.get("/v1/models")?;
    let models = body["models"].as_array().context("no models")?;
    let model = models.iter().find(|model| model["version"] == version);
    let model = model.with_context(|| format!("no version {version}: {body}"))?;
    let slot_and_hash = |part: &Value| Some((part["slot_first"].as_u64()?, part["hash"].as_str()?.to_owned()));
    let mut hashes = Vec::new();
    for part in model["parts"].as_array().context("no parts")? {
        hashes.push(slot_and_hash(part).context("a part has no hash")?);
    }
    hashes.sort();
    ensure!(hashes.len() >= 64, "{} parts", hashes.len());
    hashes.push(slot_and_hash(&model["global"]).context("no global part")?);
    Ok(hashes)
}

/// Maps a node id to the node's index in the test cluster.
pub fn node_index(test_cluster: &TestCluster, client: &NodeClient, node: u64) -> Result<usize> {
    let (_, cluster) = client.get("/v1/cluster")?;
    let nodes = cluster["nodes"].as_array().context("no nodes")?;
    let addr = nodes.iter().find(|member| member["id"] == node).map(|member| member["query_addr"].clone());
    let addr = addr.with_context(|| format!("no node {node}: {cluster}"))?;
    test_cluster
        .nodes
        .iter()
        .position(|member| addr == member.query_addr)
        .with_context(|| format!("node {node} is not part of the test cluster"))
}

/// Returns the CPU seconds that each node has used since it started, or 0 for a node that is not running.
pub fn node_cpu_seconds(cluster: &TestCluster) -> Result<Vec<f64>> {
    cluster.nodes.iter().map(|node| node.pid().map_or(Ok(0.0), cpu_seconds)).collect()
}

/// Waits until the nodes are idle.
///
/// After an import, nodes still publish counts and compact tables, and after a job they load the new version. That work
/// would otherwise be attributed to the next measurement.
pub fn wait_until_idle(cluster: &TestCluster) -> Result<()> {
    /// Length of one CPU usage sample.
    const SAMPLE_DURATION: Duration = Duration::from_secs(2);
    /// The nodes count as idle when together they use less than this fraction of one core.
    const MAX_IDLE_CORES: f64 = 0.2;
    /// The timeout, which is far longer than the background work after importing 50 million events takes.
    const IDLE_TIMEOUT: Duration = Duration::from_secs(1_200);
    let start = Instant::now();
    loop {
        let before: f64 = node_cpu_seconds(cluster)?.iter().sum();
        std::thread::sleep(SAMPLE_DURATION);
        let spent = node_cpu_seconds(cluster)?.iter().sum::<f64>() - before;
        if spent < SAMPLE_DURATION.as_secs_f64() * MAX_IDLE_CORES {
            return Ok(());
        }
        ensure!(
            start.elapsed() < IDLE_TIMEOUT,
            "the nodes are still busy: {spent:.1} CPU seconds in {SAMPLE_DURATION:?}"
        );
    }
}
