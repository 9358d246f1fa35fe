//! Runs the protocols that need only users, items and times on the output of `docent generate`. This takes the place
//! of the public data sets where they are missing. No result is required, because the thresholds belong to those sets.

use crate::quality::QualityArgs;
use crate::quality::acceptance::{later_visit, next_days};
use crate::quality::datasets::{self, IdNumbering};
use crate::quality::scoring::{QualityReport, QualityRequirement};
use anyhow::{Context, Result, ensure};
use docent_chaos::corpus::{CorpusEvent, CorpusMetadata};
use docent_chaos::test_cluster;
use serde::Deserialize;
use std::process::Command;

pub(crate) fn later_visit(args: &QualityArgs, report: &mut QualityReport) -> Result<()> {
    report.ignore_requirements();
    later_visit::measure_later_visit(args, report, generate_likes(args)?)
}

pub(crate) fn clicks(args: &QualityArgs, report: &mut QualityReport) -> Result<()> {
    report.ignore_requirements();
    later_visit::measure_clicks(args, report, generate_likes(args)?, CorpusMetadata::default())
}

pub(crate) fn next_days(args: &QualityArgs, report: &mut QualityReport) -> Result<()> {
    report.ignore_requirements();
    let events = generate_likes(args)?;
    let end_ms = events.iter().map(|event| event.time_ms).max().context("docent generate wrote no events")?;
    let protocol = next_days::split_at_time(events, end_ms - next_days::TEST_PERIOD_MS, args.validation);
    next_days::measure(args, report, protocol, "The next 28 days", QualityRequirement::Unconstrained)
}

#[derive(Deserialize)]
struct GeneratedEvent {
    user_id: String,
    item_id: String,
    timestamp: i64,
}

/// Returns each user's first event with each item as a like, sorted by user and time.
fn generate_likes(args: &QualityArgs) -> Result<Vec<CorpusEvent>> {
    let binary = args.binary.clone().map_or_else(test_cluster::docent_binary, Ok)?;
    let flags = ["--users", "3000", "--items", "2000", "--events", "150000", "--seed", "7", "--format", "jsonl"];
    let output = Command::new(binary).arg("generate").args(flags).output()?;
    ensure!(output.status.success(), "docent generate: {}", String::from_utf8_lossy(&output.stderr));

    let mut users = IdNumbering::default();
    let mut items = IdNumbering::default();
    let mut likes = Vec::new();
    for line in String::from_utf8(output.stdout)?.lines() {
        let event: GeneratedEvent = serde_json::from_str(line)?;
        likes.push(CorpusEvent::like(
            users.number_of(&event.user_id),
            items.number_of(&event.item_id),
            event.timestamp,
        ));
    }
    likes.sort_by_key(|event| (event.user, event.time_ms));
    Ok(datasets::without_repeats(likes))
}
