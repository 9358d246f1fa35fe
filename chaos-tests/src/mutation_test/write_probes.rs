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
use docent_trial::check::CheckerKind;
use serde_json::{Value, json};
use std::time::Duration;

/// Time-out for a cluster to recover.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// The number of clients that write concurrently.
const CLIENTS: usize = 12;

/// Checks a full event export against the acknowledged events.
fn audit(cluster: &TestCluster, ledger: &AckedEvents) -> ProbeResult {
    let exported = cluster.run_cli(&["export", "events"])?;
    let events: Vec<Value> = exported.lines().map(serde_json::from_str).collect::<Result<_, _>>()?;
    anyhow::ensure!(
        ledger.acked_count() > 100,
        "only {} events were acked: the run says nothing",
        ledger.acked_count()
    );
    let problems = ledger.violations(events.into_iter());
    Ok(problems.into_iter().take(10).map(|what| ProbeViolation::new(CheckerKind::Events, what)).collect())
}

/// Converts a failure to recover into a liveness violation, so that it is not mistaken for an inconclusive probe.
fn liveness_violations(outcome: Result<()>) -> Vec<ProbeViolation> {
    let told =
        |error: anyhow::Error| ProbeViolation::new(CheckerKind::Liveness, summarize_error(&format!("{error:#}")));
    outcome.err().map(told).into_iter().collect()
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
    fn run_on_leaders(&self, subject: &ProbeInput) -> ProbeResult {
        let options = cluster_options(&subject.binary);
        let groups = options.user_shards + options.item_shards;
        let mut lab = TestCluster::start(&options)?;
        let mut found = Vec::new();
        let ledger = with_write_load(&mut lab, self.name, self.clients, |lab| {
            for _ in 0..self.times {
                std::thread::sleep(self.load_duration); // how long the load lasts is what differs between rounds: there is no event to wait for
                let victim = node_leading_most_shards(lab);
                (self.take_down)(lab, victim)?;
                wait_for_other_leaders(lab, victim, groups, RECOVERY_TIMEOUT)?;
                (self.bring_back)(lab, victim)?;
                found.extend(liveness_violations(lab.wait_ready(RECOVERY_TIMEOUT)));
                if !found.is_empty() {
                    break;
                }
            }
            Ok(())
        })?;
        if found.is_empty() { audit(&lab, &ledger) } else { Ok(found) }
    }
}

/// Checks that no acknowledged event is lost or duplicated when the node that leads the most shards is killed.
pub(super) fn leader_killed(subject: &ProbeInput) -> ProbeResult {
    let kill = NodeOutage {
        name: "kill",
        clients: CLIENTS,
        times: 2,
        load_duration: Duration::from_millis(1_500 + subject.round * 130),
        take_down: |cluster, victim| cluster.nodes[victim].kill(),
        bring_back: |cluster, victim| cluster.nodes[victim].start(),
    };
    kill.run_on_leaders(subject)
}

/// Checks that no acknowledged event is lost or duplicated when a leader is paused through an election and resumes with
/// writes waiting in its sockets.
pub(super) fn leader_paused(subject: &ProbeInput) -> ProbeResult {
    let pause = NodeOutage {
        name: "pause",
        clients: CLIENTS * 2,
        times: 3,
        load_duration: Duration::from_millis(1_000 + subject.round * 70),
        take_down: |cluster, victim| pause(cluster, victim),
        bring_back: |cluster, victim| {
            resume(cluster, victim)?;
            std::thread::sleep(Duration::from_millis(1_500)); // what waited at its door is answered
            Ok(())
        },
    };
    pause.run_on_leaders(subject)
}

/// Checks that acknowledged consent changes survive `kill -9` of every process.
pub(super) fn restart(subject: &ProbeInput) -> ProbeResult {
    let mut lab = TestCluster::start(&cluster_options(&subject.binary))?;
    let users: Vec<String> = (0..40).map(|i| format!("u{i}")).collect();
    for (i, user) in users.iter().enumerate() {
        set_recommend_consent(&lab.client(i % 3), user, i % 2 == 0)?;
    }
    let gone = liveness_violations(restart_all(&mut lab, RECOVERY_TIMEOUT));
    if !gone.is_empty() {
        return Ok(gone);
    }
    let mut found = Vec::new();
    for (i, user) in users.iter().enumerate() {
        let now = read_recommend_consent(&lab.client((i + 1) % 3), user)?;
        if now != Some(i % 2 == 0) {
            found.push(ProbeViolation::new(
                CheckerKind::Linearizability,
                format!("consent `recommend` = {} was acked for {user}; after a restart it is {now:?}", i % 2 == 0),
            ));
        }
    }
    Ok(found)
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

fn audit_after_power_loss(cluster: &mut TestCluster, ledger: &AckedEvents) -> ProbeResult {
    lose_power(cluster)?;
    let gone = liveness_violations(cluster.wait_ready(RECOVERY_TIMEOUT));
    if gone.is_empty() { audit(cluster, ledger) } else { Ok(gone) }
}

/// Checks that acknowledged events survive a power loss of the whole cluster right after a period of writes.
pub(super) fn power_loss(subject: &ProbeInput) -> ProbeResult {
    let mut lab = TestCluster::start(&cluster_options_with_disks(&subject.binary))?;
    let wait = Duration::from_millis(2_500 + subject.round * 130);
    let ledger = with_write_load(&mut lab, "power", CLIENTS, |_| {
        std::thread::sleep(wait); // some load
        Ok(())
    })?;
    audit_after_power_loss(&mut lab, &ledger)
}

/// Checks that acknowledged events survive a power loss shortly after the Raft logs were purged.
pub(super) fn power_loss_after_purge(subject: &ProbeInput) -> ProbeResult {
    let node_settings = "raft.snapshot_entries = 60\nraft.purge_margin_entries = 0\nraft.catch_up_bytes_max = 0\nraft.compaction_interval_ms = 300";
    let options =
        TestClusterOptions { node_settings: node_settings.to_owned(), ..cluster_options_with_disks(&subject.binary) };
    let mut lab = TestCluster::start(&options)?;
    let ledger = with_write_load(&mut lab, "purge", CLIENTS, |_| {
        std::thread::sleep(Duration::from_millis(6_000)); // several purges a shard
        Ok(())
    })?;
    audit_after_power_loss(&mut lab, &ledger)
}

/// Checks that an erased user who returns has none of their old events, and that a resent old event is not stored.
pub(super) fn erasure(subject: &ProbeInput) -> ProbeResult {
    let cluster = TestCluster::start(&cluster_options(&subject.binary))?;
    let mut found = Vec::new();
    for i in 0..5 {
        let user = format!("gone{i}");
        let client = cluster.client(i % 3);
        let old: Vec<Value> = (0..10).map(|n| like_event(&format!("{user}-{n}"), &user, &format!("i{n}"))).collect();
        seed_events(&client, &old)?;
        put_until_acked(&client, &format!("/v1/users/{user}/blocks"), &json!({ "item_ids": ["i1"] }))?;
        let (status, body) = client.delete(&format!("/v1/users/{user}"))?;
        anyhow::ensure!(status == 200, "DELETE answered {status}: {body}");
        let other = cluster.client((i + 1) % 3);
        let outcomes = other.ingest(&[like_event(&format!("{user}-new"), &user, "i20"), old[0].clone()])?;
        let events = other.get(&format!("/v1/users/{user}"))?.1["events"].as_u64();
        if outcomes != ["accepted", "erased"] || events != Some(1) {
            let what = format!(
                "{user} was erased; after a new event and an old one there are {events:?} events, outcomes {outcomes:?}"
            );
            found.push(ProbeViolation::new(CheckerKind::Linearizability, what));
        }
    }
    Ok(found)
}
