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
    body["id"].as_u64().with_context(|| format!("a job without an id: {body}"))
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
    what: &str,
    within: Duration,
    mut is_there: impl FnMut(&Value) -> bool,
) -> Result<Value> {
    let start = Instant::now();
    loop {
        let found = fetch_job(client, id);
        if let Some(job) = found.as_ref().ok().filter(|job| is_there(job)) {
            return Ok(job.clone());
        }
        if start.elapsed() > within {
            bail!("the job is not {what}: {found:?}");
        }
        std::thread::sleep(Duration::from_millis(50)); // between polls of another process
    }
}

/// Waits for a job to finish and returns it. Fails if the job did not succeed.
pub fn wait_for_success(client: &NodeClient, id: u64, within: Duration) -> Result<Value> {
    let is_finished = |job: &Value| ["succeeded", "failed", "cancelled"].iter().any(|state| job["state"] == *state);
    let job = wait_until(client, id, "over", within, is_finished)?;
    ensure!(job["state"] == "succeeded", "{job}");
    Ok(job)
}

/// Returns true if the job is running and has completed the given fraction of its epochs, and at least one.
pub fn has_reached_fraction(job: &Value, share: f64) -> bool {
    let count = |name: &str| job["progress"][name].as_f64().unwrap_or(0.0);
    job["state"] == "running" && count("epoch") >= (count("epochs") * share).floor().max(1.0)
}

/// Returns when a finished job completed its shuffle, and how long each epoch of its last model took, in seconds.
pub fn epoch_durations(job: &Value) -> Result<(f64, Vec<f64>)> {
    let course = job["progress_history"].as_array().context("a job without a course")?;
    let seconds = |step: &Value| step["seconds"].as_f64().unwrap_or(0.0);
    let linked = course.iter().rfind(|step| step["phase"] == "link").map(seconds);
    let linked = linked.context("a job that was not linked")?;
    let ends: Vec<f64> = course.iter().filter(|step| step["phase"] == "train").map(seconds).collect();
    ensure!(ends.len() as u64 == job["settings"]["epochs"], "a course without its passes: {job}");
    Ok((linked, std::iter::once(&linked).chain(&ends).zip(&ends).map(|(from, to)| to - from).collect()))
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
    let part = |part: &Value| Some((part["slot_first"].as_u64()?, part["hash"].as_str()?.to_owned()));
    let parts = model["parts"].as_array().context("no parts")?.iter();
    let mut hashes: Vec<_> = parts.map(|p| part(p).context("a part without a hash")).collect::<Result<_>>()?;
    hashes.sort();
    ensure!(hashes.len() >= 64, "{} parts", hashes.len());
    hashes.push(part(&model["global"]).context("no global part")?);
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
        .with_context(|| format!("node {node} is not here"))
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
    const WINDOW: Duration = Duration::from_secs(2);
    /// The nodes count as idle when together they use less than this fraction of one core.
    const IDLE: f64 = 0.2;
    /// The timeout, which is far longer than the background work after importing 50 million events takes.
    const GUARD: Duration = Duration::from_secs(1_200);
    let start = Instant::now();
    loop {
        let before: f64 = node_cpu_seconds(cluster)?.iter().sum();
        std::thread::sleep(WINDOW); // a measured span of time
        let spent = node_cpu_seconds(cluster)?.iter().sum::<f64>() - before;
        if spent < WINDOW.as_secs_f64() * IDLE {
            return Ok(());
        }
        ensure!(start.elapsed() < GUARD, "the nodes do not come to rest: {spent:.1} CPU seconds in {WINDOW:?}");
    }
}
