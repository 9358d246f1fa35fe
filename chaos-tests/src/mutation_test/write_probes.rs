//! Probes which check that every acknowledged write is stored exactly once, despite crashes and power loss.

use super::helpers::{
    cluster_options, cluster_options_with_disks, like_event, node_leading_most_shards, pause, put_until_acked,
    read_recommend_consent, restart_all, resume, seed_events, set_recommend_consent, wait_for_other_leaders,
    with_write_load,
};
use super::{ProbeInput, ProbeResult, ProbeViolation, summarize_error};
use crate::acked_events::AckedEvents;
use crate::test_cluster::{MemberProcess, TestCluster, TestClusterOptions};
use anyhow::{Context, Result};
use docent_checker::check::CheckerKind;
use serde_json::{Value, json};
use std::time::Duration;

/// Time-out for a cluster to recover.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// The number of clients that write concurrently.
const CLIENTS: usize = 12;

/// Checks a full event export against the acknowledged events.
fn audit(cluster: &TestCluster, acked: &AckedEvents) -> ProbeResult {
    let exported = cluster.run_cli(&["export", "events"])?;
    let events: Vec<Value> = exported.lines().map(serde_json::from_str).collect::<Result<_, _>>()?;
    anyhow::ensure!(
        acked.acked_count() > 100,
        "only {} events were acked, which is too few to draw a conclusion",
        acked.acked_count()
    );
    let problems = acked.violations(events.into_iter());
    Ok(problems.into_iter().take(10).map(|description| ProbeViolation::new(CheckerKind::Events, description)).collect())
}

/// Converts a failure to recover into a liveness violation, so that it is not mistaken for an inconclusive probe.
fn liveness_violations(outcome: Result<()>) -> Vec<ProbeViolation> {
    match outcome {
        Ok(()) => Vec::new(),
        Err(error) => vec![ProbeViolation::new(CheckerKind::Liveness, summarize_error(&format!("{error:#}")))],
    }
}

/// A way to take a node down and bring it back.
struct NodeOutage {
    name: &'static str,
    clients: usize,
    times: u32,
    /// How long the load runs before each outage. It varies by round, so that the outage meets the cluster in different
    /// states.
    load_duration: Duration,
    take_down: fn(&mut TestCluster, usize) -> Result<()>,
    bring_back: fn(&mut TestCluster, usize) -> Result<()>,
}

impl NodeOutage {
    /// Under write load, repeatedly takes down the node that leads the most shards until the others have taken over,
    /// and brings it back. Then audits the events.
    fn run_on_leaders(&self, input: &ProbeInput) -> ProbeResult {
        let options = cluster_options(&input.binary);
        let groups = options.user_shards + options.item_shards;
        let mut cluster = TestCluster::start(&options)?;
        let mut violations = Vec::new();
        let acked = with_write_load(&mut cluster, self.name, self.clients, |cluster| {
            for _ in 0..self.times {
                std::thread::sleep(self.load_duration);
                let victim = node_leading_most_shards(cluster);
                (self.take_down)(cluster, victim)?;
                wait_for_other_leaders(cluster, victim, groups, RECOVERY_TIMEOUT)?;
                (self.bring_back)(cluster, victim)?;
                violations.extend(liveness_violations(cluster.wait_ready(RECOVERY_TIMEOUT)));
                if !violations.is_empty() {
                    break;
                }
            }
            Ok(())
        })?;
        if violations.is_empty() { audit(&cluster, &acked) } else { Ok(violations) }
    }
}

/// Checks that no acknowledged event is lost or duplicated when the node that leads the most shards is killed.
pub(super) fn leader_killed(input: &ProbeInput) -> ProbeResult {
    let kill = NodeOutage {
        name: "kill",
        clients: CLIENTS,
        times: 2,
        load_duration: Duration::from_millis(1_500 + input.round * 130),
        take_down: |cluster, victim| cluster.nodes[victim].kill(),
        bring_back: |cluster, victim| cluster.nodes[victim].start(),
    };
    kill.run_on_leaders(input)
}

/// Checks that no acknowledged event is lost or duplicated when a leader is paused through an election and resumes with
/// writes waiting in its sockets.
pub(super) fn leader_paused(input: &ProbeInput) -> ProbeResult {
    let pause = NodeOutage {
        name: "pause",
        clients: CLIENTS * 2,
        times: 3,
        load_duration: Duration::from_millis(1_000 + input.round * 70),
        take_down: |cluster, victim| pause(cluster, victim),
        bring_back: |cluster, victim| {
            resume(cluster, victim)?;
            // Let the node process the requests that queued up in its sockets.
            std::thread::sleep(Duration::from_millis(1_500));
            Ok(())
        },
    };
    pause.run_on_leaders(input)
}

/// Checks that acknowledged consent changes survive `kill -9` of every process.
pub(super) fn restart(input: &ProbeInput) -> ProbeResult {
    let mut cluster = TestCluster::start(&cluster_options(&input.binary))?;
    let users: Vec<String> = (0..40).map(|i| format!("u{i}")).collect();
    for (i, user) in users.iter().enumerate() {
        set_recommend_consent(&cluster.client(i % 3), user, i % 2 == 0)?;
    }
    let recovery_failures = liveness_violations(restart_all(&mut cluster, RECOVERY_TIMEOUT));
    if !recovery_failures.is_empty() {
        return Ok(recovery_failures);
    }
    let mut violations = Vec::new();
    for (i, user) in users.iter().enumerate() {
        let stored_flag = read_recommend_consent(&cluster.client((i + 1) % 3), user)?;
        if stored_flag != Some(i % 2 == 0) {
            violations.push(ProbeViolation::new(
                CheckerKind::Linearizability,
                format!(
                    "consent `recommend` = {} was acked for {user}; after a restart it is {stored_flag:?}",
                    i % 2 == 0
                ),
            ));
        }
    }
    Ok(violations)
}

/// Kills every member, discards the unsynced data on its disk, and starts it again.
fn lose_power(cluster: &mut TestCluster) -> Result<()> {
    cluster.members().try_for_each(MemberProcess::kill)?;
    for member in cluster.members() {
        let disk = member.sandbox.disk.as_ref().with_context(|| format!("{} has no disk of its own", member.name))?;
        disk.lose_power(false)?;
    }
    cluster.members().try_for_each(MemberProcess::start)
}

fn audit_after_power_loss(cluster: &mut TestCluster, acked: &AckedEvents) -> ProbeResult {
    lose_power(cluster)?;
    let recovery_failures = liveness_violations(cluster.wait_ready(RECOVERY_TIMEOUT));
    if recovery_failures.is_empty() { audit(cluster, acked) } else { Ok(recovery_failures) }
}

/// Checks that acknowledged events survive a power loss of the whole cluster right after a period of writes.
pub(super) fn power_loss(input: &ProbeInput) -> ProbeResult {
    let mut cluster = TestCluster::start(&cluster_options_with_disks(&input.binary))?;
    let wait = Duration::from_millis(2_500 + input.round * 130);
    let acked = with_write_load(&mut cluster, "power", CLIENTS, |_| {
        std::thread::sleep(wait);
        Ok(())
    })?;
    audit_after_power_loss(&mut cluster, &acked)
}

/// Checks that acknowledged events survive a power loss shortly after the Raft logs were purged.
pub(super) fn power_loss_after_purge(input: &ProbeInput) -> ProbeResult {
    let node_settings = "raft.snapshot_entries = 60\nraft.purge_margin_entries = 0\nraft.catch_up_bytes_max = 0\nraft.compaction_interval_ms = 300";
    let options =
        TestClusterOptions { node_settings: node_settings.to_owned(), ..cluster_options_with_disks(&input.binary) };
    let mut cluster = TestCluster::start(&options)?;
    let acked = with_write_load(&mut cluster, "purge", CLIENTS, |_| {
        // Write for long enough that every shard purges its log several times.
        std::thread::sleep(Duration::from_millis(6_000));
        Ok(())
    })?;
    audit_after_power_loss(&mut cluster, &acked)
}

/// Checks that an erased user who returns has none of their old events, and that a resent old event is not stored.
pub(super) fn erasure(input: &ProbeInput) -> ProbeResult {
    let cluster = TestCluster::start(&cluster_options(&input.binary))?;
    let mut violations = Vec::new();
    for i in 0..5 {
        let user = format!("gone{i}");
        let client = cluster.client(i % 3);
        let old: Vec<Value> = (0..10).map(|n| like_event(&format!("{user}-{n}"), &user, &format!("i{n}"))).collect();
        seed_events(&client, &old)?;
        put_until_acked(&client, &format!("/v1/users/{user}/blocks"), &json!({ "item_ids": ["i1"] }))?;
        let (status, body) = client.delete(&format!("/v1/users/{user}"))?;
        anyhow::ensure!(status == 200, "DELETE returned {status}: {body}");
        let other = cluster.client((i + 1) % 3);
        let outcomes = other.ingest(&[like_event(&format!("{user}-new"), &user, "i20"), old[0].clone()])?;
        let events = other.get(&format!("/v1/users/{user}"))?.1["events"].as_u64();
        if outcomes != ["accepted", "erased"] || events != Some(1) {
            let description =
                format!("erased {user} has {events:?} events after a new and a resent event; outcomes: {outcomes:?}");
            violations.push(ProbeViolation::new(CheckerKind::Linearizability, description));
        }
    }
    Ok(violations)
}
