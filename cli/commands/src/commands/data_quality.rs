//! `docent data-quality`.

use crate::error::Result;
use crate::global_flags::GlobalFlags;
use crate::output::{self, pluralize};
use docent_client::GrpcClient;
use docent_proto::v1;

/// Prints the warnings about the stored data, and the size of the sample that they are based on.
pub async fn run(flags: &GlobalFlags) -> Result<()> {
    let cluster = flags.cluster_client()?;
    let report = cluster.call_idempotent(GrpcClient::get_data_quality, v1::GetDataQualityRequest {}).await?;
    if flags.is_json() {
        output::print_json(&report);
        return Ok(());
    }
    let sample = report.sample.unwrap_or_default();
    output::print_line(format!(
        "checked {} of {} ({}) and {} ({})",
        pluralize(sample.events, "event"),
        pluralize(sample.users, "user"),
        describe_extent(sample.has_all_events),
        pluralize(sample.items, "item"),
        describe_extent(sample.has_all_items)
    ));
    if report.warnings.is_empty() {
        output::print_line("no problems found");
    }
    for warning in &report.warnings {
        output::print_line(format!("warning: {}\n  -> {}", warning.message, warning.fix));
    }
    Ok(())
}

fn describe_extent(has_all: bool) -> &'static str {
    if has_all { "all" } else { "a sample" }
}
