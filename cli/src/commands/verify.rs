//! `docent verify`: whether all replicas of each shard have the same state at one index of its log.

use crate::cli::GlobalFlags;
use crate::client::{self, CallRetryPolicy, GrpcClient};
use crate::error::{CliError, Result};
use crate::output::{self, ProgressReporter};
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

/// Compares; fails where a replica differs or gave no digest.
pub async fn run(shared: &GlobalFlags, args: &VerifyArgs) -> Result<()> {
    if !(1..=3_600).contains(&args.shard_timeout) {
        return Err(CliError::usage(format!("--shard-timeout {}: must be 1 to 3600 seconds", args.shard_timeout)));
    }
    let cluster = shared.cluster_client()?;
    let call = |mut client: GrpcClient| {
        let request = v1::VerifyShardsRequest { shards: args.shards.clone(), deadline_ms: args.shard_timeout * 1_000 };
        async move { client.verify_shards(request).await }
    };
    let mut stream = cluster.call(CallRetryPolicy::Idempotent, call).await.map_err(client::to_cli_error)?;
    let mut progress = ProgressReporter::new("verifying", 0);
    let mut verdicts: Vec<v1::ShardVerification> = Vec::new();
    // Two shards may wait for their turn on a node, and the answer needs a moment.
    let patience = Duration::from_secs(u64::from(args.shard_timeout) * 2 + 10);
    loop {
        let next = tokio::time::timeout(patience, stream.message()).await;
        let next = next.map_err(|_| CliError::unreachable(format!("no answer within {} s", patience.as_secs())))?;
        match next.map_err(|status| client::to_cli_error(docent_proto::convert::error::from_status(&status)))? {
            None => break,
            Some(verdict) => {
                verdicts.push(verdict);
                progress.update(verdicts.len() as u64, output::pluralize(verdicts.len() as u64, "shard"));
            }
        }
    }
    drop(progress);
    match shared.is_json() {
        true => output::print_json(&json!({
            "is_consistent": verdicts.iter().all(|verdict| verdict.is_consistent),
            "shards": verdicts.iter().map(verification_json).collect::<Vec<_>>(),
        })),
        false => print_verifications(&verdicts),
    }
    check_consistency(&verdicts)
}

/// The majority's digest, or else that of the first replica that answered.
fn majority_digest(verdict: &v1::ShardVerification) -> Option<&v1::ReplicaDigest> {
    let answered = || verdict.replicas.iter().filter(|replica| replica.error.is_none());
    answered().find(|replica| !replica.is_divergent).or_else(|| answered().next())
}

fn verification_json(verdict: &v1::ShardVerification) -> Value {
    let message = |error: &Option<v1::ErrorDetail>| error.as_ref().map(|error| error.message.clone());
    let replica = |replica: &v1::ReplicaDigest| {
        json!({
            "node": replica.node, "replica": replica.replica, "records": replica.records, "digest": replica.content,
            "state": replica.state, "is_divergent": replica.is_divergent, "error": message(&replica.error),
        })
    };
    let digest = majority_digest(verdict);
    json!({
        "shard": verdict.shard, "index": verdict.index, "is_consistent": verdict.is_consistent, "error": message(&verdict.error),
        "records": digest.map(|digest| digest.records), "digest": digest.map(|digest| digest.content.clone()),
        "replicas": verdict.replicas.iter().map(replica).collect::<Vec<_>>(),
    })
}

fn print_verifications(verdicts: &[v1::ShardVerification]) {
    let rows = verdicts.iter().map(|verdict| {
        let digest = majority_digest(verdict);
        let answered = verdict.replicas.iter().filter(|replica| replica.error.is_none()).count();
        vec![
            verdict.shard.clone(),
            verdict.index.to_string(),
            format!("{answered} of {}", verdict.replicas.len()),
            digest.map_or_else(String::new, |digest| output::format_count(digest.records)),
            digest.map_or_else(String::new, |digest| digest.content.chars().take(16).collect()),
            if verdict.is_consistent { "agree" } else { "DO NOT AGREE" }.to_owned(),
        ]
    });
    let header = ["shard", "index", "replicas", "records", "digest", "states"];
    output::print_line(output::build_table(&header, &["index", "records"], rows).to_string());
}

fn check_consistency(verdicts: &[v1::ShardVerification]) -> Result<()> {
    let mut wrong = Vec::new();
    for verdict in verdicts.iter().filter(|verdict| !verdict.is_consistent) {
        if let Some(error) = &verdict.error {
            wrong.push(format!("shard {}: {}", verdict.shard, error.message));
        }
        for replica in &verdict.replicas {
            match &replica.error {
                Some(error) => {
                    wrong.push(format!(
                        "shard {}: node {} gave no digest: {}",
                        verdict.shard, replica.node, error.message
                    ));
                }
                None if replica.is_divergent => {
                    wrong.push(format!(
                        "shard {}: node {} has another state than it should",
                        verdict.shard, replica.node
                    ));
                }
                None => {}
            }
        }
    }
    match wrong.is_empty() {
        true => Ok(()),
        false => {
            let advice = "if a node gave no digest, check that it is running (`docent status`), then verify again; \
                          if its state differs, move its replica of that shard elsewhere to rebuild it (`docent \
                          shards move`)";
            Err(CliError::failed(wrong.join("\n")).with_hint(advice))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_and_a_missing_replica_are_told_by_node_and_shard() {
        let replica = |node, content: &str, differs| v1::ReplicaDigest {
            node,
            content: content.into(),
            is_divergent: differs,
            ..v1::ReplicaDigest::default()
        };
        let silent = v1::ReplicaDigest {
            node: 3,
            error: Some(v1::ErrorDetail { message: "down".into(), ..v1::ErrorDetail::default() }),
            ..v1::ReplicaDigest::default()
        };
        let verdict = v1::ShardVerification {
            shard: "users/1".into(),
            replicas: vec![replica(1, "bad", true), replica(2, "good", false), silent],
            ..v1::ShardVerification::default()
        };
        let told = check_consistency(std::slice::from_ref(&verdict)).unwrap_err().to_string();
        assert!(told.contains("users/1: node 1 has another state"), "{told}");
        assert!(told.contains("users/1: node 3 gave no digest: down"), "{told}");
        assert!(!told.contains("node 2"), "{told}");
        assert_eq!(verification_json(&verdict)["digest"], "good");
        assert!(check_consistency(&[v1::ShardVerification { is_consistent: true, ..verdict }]).is_ok());
    }
}
