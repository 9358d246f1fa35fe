//! Renders the page of metrics from the table of their help texts.

use super::markdown;
use docent_runtime::telemetry::descriptions::{METRICS, MetricKind};

const INTRODUCTION: &str = "\
# Metrics

Nodes and coordinators serve these metrics at `GET /metrics`. [Monitoring](../monitoring.md) explains how to
scrape them, and [Telemetry](telemetry.md#labels) lists their labels.
";

pub(super) fn page() -> String {
    let mut rows = Vec::new();
    for (name, kind, help) in METRICS {
        let kind = match kind {
            MetricKind::Counter => "counter",
            MetricKind::Gauge => "gauge",
            MetricKind::Histogram => "histogram",
        };
        rows.push([format!("`{name}`"), kind.to_owned(), (*help).to_owned()]);
    }
    format!("{INTRODUCTION}{}", markdown::table(["name", "type", "description"], &rows))
}
