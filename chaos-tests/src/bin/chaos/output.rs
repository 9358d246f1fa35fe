//! Formats a run and its result as text.

use crate::OutputFormat;
use anyhow::{Context, Result};
use docent_chaos::run::ChaosRun;
use docent_chaos::run::metrics::{FaultImpact, RunMetrics};
use serde_json::json;
use std::path::Path;

/// Prints the result of a run in the given format.
pub(crate) fn print_run(run: &ChaosRun, output: OutputFormat) -> Result<()> {
    if output == OutputFormat::Json {
        println!("{:#}", json!(run));
        return Ok(());
    }
    let ChaosRun { scenario, description, backend, seed, check_results, metrics, .. } = run;
    println!("\n{scenario} on the {backend} backend, seed {seed}: {}", if run.is_passed { "passed" } else { "FAILED" });
    println!("  {description}");
    print_metrics(metrics);
    println!("verdicts:");
    for (checker, verdict) in &check_results.verdicts {
        println!("  {checker:<15} {verdict}");
    }
    Ok(())
}

fn print_metrics(metrics: &RunMetrics) {
    for impact in metrics.faults.iter().filter(|impact| !impact.is_end) {
        print_fault(impact);
    }
    let lost = metrics.events_lost.map_or_else(|| "not audited".to_owned(), |lost| format!("{lost} lost"));
    println!(
        "events: {} acked, {lost}, {} unknown; {} attempts failed on healthy nodes and were retried",
        metrics.events_acked, metrics.events_unknown, metrics.event_attempts_failed
    );
    println!(
        "queries: {} succeeded, {} failed on healthy nodes, {} on faulty nodes; {} degraded, {} not personalized",
        metrics.queries,
        metrics.queries_failed,
        metrics.queries_interrupted,
        metrics.degraded,
        metrics.non_personalized
    );
    for latency in &metrics.latencies {
        let docent_chaos::run::metrics::PhaseLatency { phase, p50_ms, p99_ms, max_ms } = latency;
        println!("  {phase:<9} p50 {p50_ms:.1} ms, p99 {p99_ms:.1} ms, max {max_ms:.1} ms");
    }
    let worst_coverage = metrics.curve.iter().map(|second| second.coverage).fold(1.0, f64::min);
    println!(
        "coverage: {:.0} % of the queried shards responded in the worst second; the run took {:.1} s",
        worst_coverage * 100.0,
        metrics.seconds
    );
    for note in &metrics.notes {
        println!("note: {note}");
    }
}

fn print_fault(impact: &FaultImpact) {
    print!("{:>7.1} s  {}: {}", impact.at_s, impact.fault, impact.applied);
    if impact.leaders_lost > 0 {
        let seconds = |time: Option<f64>| time.map_or_else(|| "never".to_owned(), |time| format!("{time:.2} s"));
        print!(
            "; leaders lost: {}, first new leader after {}, all shards writable after {}",
            impact.leaders_lost,
            seconds(impact.detected_s),
            seconds(impact.recovered_s)
        );
    }
    println!();
}

/// Writes the report to `path`, as JSON if the name ends in `.json` and as HTML otherwise.
pub(crate) fn write_report(run: &ChaosRun, path: &Path) -> Result<()> {
    let text = if path.extension().is_some_and(|extension| extension == "json") {
        format!("{:#}\n", json!(run))
    } else {
        docent_chaos::report::render_page(run)?
    };
    std::fs::write(path, text).with_context(|| format!("cannot write the report {}", path.display()))
}
