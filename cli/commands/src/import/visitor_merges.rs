//! Merges the visitors of an analytics export into the accounts with which they logged in.

use crate::error::{CliError, Result};
use crate::import::report::{ImportReport, SourceSummary};
use crate::output::{self, ProgressReporter};
use docent_api::imports::ImportCounts;
use docent_client::{ClusterClient, GrpcClient};
use docent_ingest::ga4::{LinkedVisitors, MAX_LINKED_VISITORS};
use docent_ingest::warnings::ImportWarnings;
use docent_proto::v1;
use docent_types::{Error, ErrorKind};
use futures::StreamExt;
use tokio::time::Instant;

/// The kind under which the summary lists the merges.
const MERGES_KIND: &str = "merges";
const MAX_CONCURRENT_MERGES: usize = 8;

/// What became of one visitor.
enum MergeOutcome {
    Merged,
    /// The visitor stays a user of their own, for this reason.
    Skipped(String),
}

/// Merges each visitor who has one account into it, and adds the counts to `report`. Repeating it changes nothing.
///
/// # Errors
/// The cluster cannot be reached, or the key may not read and merge users.
pub async fn run(
    cluster: &ClusterClient,
    visitors: LinkedVisitors,
    is_dry_run: bool,
    report: &mut ImportReport,
) -> Result<()> {
    let started = Instant::now();
    if visitors.is_truncated {
        let limit = output::format_count(MAX_LINKED_VISITORS as u64);
        let note = format!("only the first {limit} visitors are merged; import fewer files at a time for the others");
        report.add_plan_notes(vec![note]);
    }
    let mut progress = ProgressReporter::new(&report.next_step_label(MERGES_KIND), visitors.accounts.len() as u64);
    let merges = visitors.accounts.into_iter().map(|(visitor, account)| merge(cluster, visitor, account, is_dry_run));
    let mut outcomes = futures::stream::iter(merges).buffer_unordered(MAX_CONCURRENT_MERGES);

    let mut counts = ImportCounts::default();
    let warnings = ImportWarnings::default();
    let mut visitor_count = 0;
    while let Some(outcome) = outcomes.next().await {
        match outcome {
            Ok(MergeOutcome::Merged) => counts.accepted += 1,
            Ok(MergeOutcome::Skipped(reason)) => warnings.record(format!("the visitor is not merged: {reason}")),
            Err(error) => {
                let hint = "the events are imported, but not all visitors are merged; run the same import again, with \
                            a key that has the role personal-data";
                return Err(CliError::from(error).with_hint(hint));
            }
        }
        visitor_count += 1;
        progress.update(visitor_count, output::pluralize(visitor_count, "visitor"));
    }
    progress.clear();
    report.add_source(SourceSummary {
        name: "visitors".to_owned(),
        kind: MERGES_KIND,
        counts,
        warnings: warnings.counts(),
        elapsed: started.elapsed(),
    });
    Ok(())
}

async fn merge(
    cluster: &ClusterClient,
    visitor: String,
    account: Option<String>,
    is_dry_run: bool,
) -> Result<MergeOutcome, Error> {
    let Some(account) = account else {
        return Ok(MergeOutcome::Skipped("several accounts have used the same browser".to_owned()));
    };
    if is_dry_run {
        return Ok(MergeOutcome::Merged);
    }
    match merge_into_existing_account(cluster, visitor, account).await {
        Ok(()) => Ok(MergeOutcome::Merged),
        Err(error) if error.kind == ErrorKind::NotFound => {
            Ok(MergeOutcome::Skipped("the account was erased, or has no events".to_owned()))
        }
        Err(error) if matches!(error.kind, ErrorKind::Conflict | ErrorKind::Invalid) => {
            Ok(MergeOutcome::Skipped(error.message))
        }
        Err(error) => Err(error),
    }
}

async fn merge_into_existing_account(cluster: &ClusterClient, visitor: String, account: String) -> Result<(), Error> {
    // A merge creates its account, so an old export would otherwise bring back a person who was erased.
    cluster.call_idempotent(GrpcClient::get_user, v1::GetUserRequest { user_id: account.clone() }).await?;
    cluster.call_idempotent(GrpcClient::merge_user, v1::MergeUserRequest { user_id: account, from: visitor }).await?;
    Ok(())
}
