//! `docent data-quality`.

use crate::error::Result;
use crate::global_flags::GlobalFlags;
use crate::output::{self, format_count, pluralize};
use docent_api::text::format_date;
use docent_client::GrpcClient;
use docent_proto::v1;

/// Prints the warnings about the stored data, the size of their sample, and what lists have shown by day.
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
    if !report.exposure_days.is_empty() {
        print_exposure(&report.exposure_days);
    }
    if report.warnings.is_empty() {
        output::print_line("no problems found");
    }
    for warning in &report.warnings {
        print_finding("warning", &warning.message, &warning.fix);
    }
    for advice in &report.advice {
        print_finding("advice", &advice.message, &advice.fix);
    }
    Ok(())
}

fn print_exposure(days: &[v1::ExposureDay]) {
    let header = ["day (UTC)", "showings", "click rate", "items", "coverage", "concentration (top 10)", "new items"];
    let rows = days.iter().map(|day| {
        vec![
            format_date(day.start_ms),
            format_count(day.showings),
            format_percent(day.click_rate),
            format_count(day.shown_items),
            format_percent(day.catalog_coverage),
            format_percent(day.concentration),
            format_percent(day.new_item_share),
        ]
    });
    output::print_table(&header, &header[1..], rows);
}

fn format_percent(share: f64) -> String {
    format!("{:.1} %", 100.0 * share)
}

fn describe_extent(has_all: bool) -> &'static str {
    if has_all { "all" } else { "a sample" }
}

/// Prints a warning or an advice, which may quote the names that pages have sent.
fn print_finding(label: &str, message: &str, fix: &str) {
    output::print_suggestion(format!("{label}: {}\n  -> {}", output::single_line(message), output::single_line(fix)));
}
