//! `docent verify`: checks that all replicas of each shard have the same state at one log index.

use crate::commands::status::shard_label;
use crate::error::{CliError, Result};
use crate::global_flags::GlobalFlags;
use crate::local::readiness;
use crate::output::{self, ProgressReporter};
use docent_client::GrpcClient;
use docent_proto::v1;
use serde_json::{Value, json};
use std::time::Duration;

/// Flags of `docent verify`.
#[derive(Debug, clap::Args)]
pub struct VerifyArgs {
    /// Verify only this shard, such as users/3; may be repeated
    #[arg(long = "shard", value_name = "SHARD")]
    shards: Vec<String>,
    /// Time limit per shard; each shard is read in full
    #[arg(long, value_name = "SECONDS", default_value_t = 60)]
    shard_timeout: u32,
}

/// Runs `docent verify`. It fails if a replica differs from the others, or a voter returned no digest.
pub async fn run(flags: &GlobalFlags, args: &VerifyArgs) -> Result<()> {
    if !(1..=3_600).contains(&args.shard_timeout) {
        return Err(CliError::usage(format!("--shard-timeout {}: must be 1 to 3600 seconds", args.shard_timeout)));
    }
    let cluster = flags.cluster_client()?;
    let request = v1::VerifyShardsRequest { shards: args.shards.clone(), deadline_ms: args.shard_timeout * 1_000 };
    let mut stream = cluster.call_idempotent(GrpcClient::verify_shards, request).await?;
    let mut progress = ProgressReporter::new("verifying", 0);
    let mut verdicts: Vec<v1::ShardVerification> = Vec::new();
    // A shard may have to wait for another one on the same node, and the response needs some time to arrive.
    let stall_timeout = Duration::from_secs(u64::from(args.shard_timeout) * 2 + 10);
    loop {
        let Ok(message) = tokio::time::timeout(stall_timeout, stream.message()).await else {
            return Err(CliError::unreachable(format!("no response within {} s", stall_timeout.as_secs())));
        };
        let message = message.map_err(|status| docent_proto::convert::error::from_status(&status))?;
        let Some(verdict) = message else { break };
        verdicts.push(verdict);
        progress.update(verdicts.len() as u64, output::pluralize(verdicts.len() as u64, "shard"));
    }
    drop(progress);
    if flags.is_json() {
        output::print_json(&json!({
            "is_consistent": verdicts.iter().all(|verdict| verdict.is_consistent),
            "shards": verdicts.iter().map(verification_json).collect::<Vec<_>>(),
        }));
    } else {
        // The status only supplies the names of collections, so the verdicts are printed even without it.
        print_verifications(&readiness::fetch_cluster_status(&cluster).await.unwrap_or_default(), &verdicts);
        print_unverified_serving_replicas(&verdicts);
    }
    check_consistency(&verdicts)
}

/// Returns the majority's digest, or that of the first replica that responded if there is no majority.
fn majority_digest(verdict: &v1::ShardVerification) -> Option<&v1::ReplicaDigest> {
    let mut responding = verdict.replicas.iter().filter(|replica| replica.error.is_none());
    let in_majority = responding.clone().find(|replica| !replica.is_divergent);
    in_majority.or_else(|| responding.next())
}

fn error_message(error: Option<&v1::ErrorDetail>) -> Option<&str> {
    error.map(|error| error.message.as_str())
}

fn replica_json(replica: &v1::ReplicaDigest) -> Value {
    json!({
        "node": replica.node, "replica": replica.replica, "records": replica.records, "digest": replica.content,
        "state": replica.state, "is_divergent": replica.is_divergent, "error": error_message(replica.error.as_ref()),
    })
}

pub fn verification_json(verdict: &v1::ShardVerification) -> Value {
    let digest = majority_digest(verdict);
    json!({
        "shard": verdict.shard,
        "index": verdict.index,
        "is_consistent": verdict.is_consistent,
        "error": error_message(verdict.error.as_ref()),
        "records": digest.map(|digest| digest.records),
        "digest": digest.map(|digest| digest.content.clone()),
        "replicas": verdict.replicas.iter().map(replica_json).collect::<Vec<_>>(),
    })
}

fn print_verifications(state: &v1::Cluster, verdicts: &[v1::ShardVerification]) {
    let rows = verdicts.iter().map(|verdict| {
        let digest = majority_digest(verdict);
        let responding = verdict.replicas.iter().filter(|replica| replica.error.is_none()).count();
        vec![
            shard_label(state, &verdict.shard),
            verdict.index.to_string(),
            format!("{responding} of {}", verdict.replicas.len()),
            digest.map_or_else(String::new, |digest| output::format_count(digest.records)),
            digest.map_or_else(String::new, |digest| digest.content.chars().take(16).collect()),
            if verdict.is_consistent { "agree" } else { "DO NOT AGREE" }.to_owned(),
        ]
    });
    let header = ["shard", "index", "replicas", "records", "digest", "states"];
    output::print_table(&header, &["index", "records"], rows);
}

/// In a consistent shard, only serving replicas can lack a digest. [`check_consistency`] reports on the other shards.
fn print_unverified_serving_replicas(verdicts: &[v1::ShardVerification]) {
    for verdict in verdicts.iter().filter(|verdict| verdict.is_consistent) {
        for replica in &verdict.replicas {
            if let Some(error) = &replica.error {
                output::print_note(format!(
                    "shard {}: the serving replica on node {} was not verified: {}",
                    verdict.shard, replica.node, error.message
                ));
            }
        }
    }
}

pub fn check_consistency(verdicts: &[v1::ShardVerification]) -> Result<()> {
    let mut problems = Vec::new();
    for verdict in verdicts.iter().filter(|verdict| !verdict.is_consistent) {
        let shard = &verdict.shard;
        if let Some(error) = &verdict.error {
            problems.push(format!("shard {shard}: {}", error.message));
        }
        for replica in &verdict.replicas {
            if let Some(error) = &replica.error {
                problems.push(format!("shard {shard}: node {} gave no digest: {}", replica.node, error.message));
            } else if replica.is_divergent {
                problems.push(format!("shard {shard}: node {} has diverged from the other replicas", replica.node));
            }
        }
    }
    if problems.is_empty() {
        return Ok(());
    }
    let hint = "if a node gave no digest, check that it is running (`docent status`), then verify again; if its \
                replica has diverged, rebuild the replica by moving it to another node (`docent shards move`)";
    Err(CliError::failed(problems.join("\n")).with_hint(hint))
}
