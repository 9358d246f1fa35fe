//! Renders the HTML page around the charts. `maud` escapes all text that comes from a cluster, a file or a log.

use super::chart::ReportCharts;
use super::chart_data::ChartData;
use super::figure::{MAX_TABLE_ROWS, render_figures};
use crate::run::ChaosRun;
use crate::run::metrics::FaultImpact;
use docent_checker::check::{CheckVerdict, CheckerKind, Violation};
use docent_checker::{BackendKind, InjectionResult};
use maud::{DOCTYPE, Markup, PreEscaped, html};

/// The maximum length of external text, such as an error message, in characters.
const MAX_TEXT_CHARS: usize = 300;
const MAX_SCHEDULE_CHARS: usize = 20_000;

/// Truncates text to `max` characters, and appends a marker if anything was removed.
fn truncate(text: &str, max: usize) -> String {
    let mut truncated: String = text.chars().take(max).collect();
    if truncated.len() < text.len() {
        truncated.push_str(" [...]");
    }
    truncated
}

fn format_seconds(time: Option<f64>) -> String {
    time.map_or_else(|| "never".to_owned(), |time| format!("{time:.2} s"))
}

/// Renders the complete page.
pub(super) fn render(run: &ChaosRun, data: &ChartData, charts: &ReportCharts) -> Markup {
    let name = truncate(&run.scenario, MAX_TEXT_CHARS);
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (name) ": " (if run.is_passed { "passed" } else { "failed" }) }
                style { (PreEscaped(include_str!("style.css"))) }
            }
            body {
                (summary(run, &name))
                main {
                    (faults_section(run))
                    (render_figures(run, data, charts))
                    (verdicts_section(run))
                    (skipped_section(run))
                    (rerun_section(run))
                }
            }
        }
    }
}

fn summary(run: &ChaosRun, name: &str) -> Markup {
    let (class, verdict) = if run.is_passed { ("pass", "Passed") } else { ("fail", "Failed") };
    let header = &run.history.header;
    html! {
        header {
            p class={ "verdict " (class) } { (verdict) }
            h1 { (name) }
            p { (truncate(&run.description, MAX_TEXT_CHARS)) }
            p class="soft" {
                (describe_backend(run.backend)) ", seed " (run.seed) ", " (format!("{:.1}", run.metrics.seconds)) " s: "
                (header.nodes) " nodes, " (header.coordinators) " coordinators, " (header.replication) " replicas of each of "
                (header.user_shards) " user and " (header.item_shards) " item shards."
            }
            (metric_tiles(run))
        }
    }
}

fn describe_backend(backend: BackendKind) -> &'static str {
    match backend {
        BackendKind::Sim => "In the simulation",
        BackendKind::Local => "On a local test cluster",
        BackendKind::Drill => "On an existing cluster",
    }
}

/// Formats the worst case of a failover time over all faults, because that is what an operator has to plan for.
fn format_worst_failover(faults: &[FaultImpact], time_of: fn(&FaultImpact) -> Option<f64>) -> String {
    let times: Vec<Option<f64>> = faults.iter().filter(|impact| impact.leaders_lost > 0).map(time_of).collect();
    if times.is_empty() {
        return "no leader was lost".to_owned();
    }

    // This is `None` if any failover never completed.
    let times: Option<Vec<f64>> = times.into_iter().collect();
    format_seconds(times.map(|times| times.into_iter().fold(0.0, f64::max)))
}

fn metric_tiles(run: &ChaosRun) -> Markup {
    let metrics = &run.metrics;
    let lost = metrics.events_lost.map_or_else(|| "not audited".to_owned(), |lost| lost.to_string());
    let failed = format!("{} of {}", metrics.queries_failed, metrics.queries + metrics.queries_failed);
    let tiles = [
        ("longest time to a new leader", format_worst_failover(&metrics.faults, |impact| impact.detected_s)),
        (
            "longest time until all shards accepted writes",
            format_worst_failover(&metrics.faults, |impact| impact.recovered_s),
        ),
        ("queries failed on healthy nodes", failed),
        ("events acknowledged", metrics.events_acked.to_string()),
        ("acknowledged events lost", lost),
        ("events with an unknown outcome", metrics.events_unknown.to_string()),
        ("responses marked as degraded", metrics.degraded.to_string()),
        ("of these, not personalized", metrics.non_personalized.to_string()),
    ];
    html! {
        dl class="figures" {
            @for (label, value) in tiles { div { dt { (label) } dd { (value) } } }
        }
    }
}

fn faults_section(run: &ChaosRun) -> Markup {
    let faults = &run.metrics.faults;
    html! {
        section {
            h2 { "Injected faults" }
            @if faults.is_empty() { p { "No faults were injected." } }
            @else {
                div class="scroll" { table {
                    thead { tr {
                        th class="n" { "at" } th { "fault" } th { "result" } th class="n" { "leaders lost" }
                        th class="n" { "new leader after" } th class="n" { "writable after" }
                    } }
                    tbody { @for impact in faults.iter().take(MAX_TABLE_ROWS) { (fault_row(impact)) } }
                } }
                (omitted_rows_note(faults.len()))
            }
            @for note in run.metrics.notes.iter().take(MAX_TABLE_ROWS) { p { "Note: " (truncate(note, MAX_TEXT_CHARS)) } }
        }
    }
}

fn fault_row(impact: &FaultImpact) -> Markup {
    let time = |time: Option<f64>| if impact.leaders_lost == 0 { String::new() } else { format_seconds(time) };
    html! {
        tr {
            td class="n" { (format!("{:.2} s", impact.at_s)) }
            td { @if impact.is_end { "end of " } (truncate(&impact.fault, MAX_TEXT_CHARS)) }
            td { (truncate(&impact.applied, MAX_TEXT_CHARS)) }
            td class="n" { (impact.leaders_lost) }
            td class="n" { (time(impact.detected_s)) }
            td class="n" { (time(impact.recovered_s)) }
        }
    }
}

fn omitted_rows_note(count: usize) -> Markup {
    html! { @if count > MAX_TABLE_ROWS { p class="soft" { "and " (count - MAX_TABLE_ROWS) " more; see the history file" } } }
}

fn verdicts_section(run: &ChaosRun) -> Markup {
    html! {
        section {
            h2 { "Verdicts" }
            div class="scroll" { table {
                thead { tr { th { "checker" } th { "verdict" } th { "evidence" } } }
                tbody { @for (checker, verdict) in &run.check_results.verdicts { (self::verdict_row(*checker, verdict)) } }
            } }
        }
    }
}

fn verdict_row(checker: CheckerKind, verdict: &CheckVerdict) -> Markup {
    let (class, word) = match verdict {
        CheckVerdict::Pass { .. } => ("pass", "pass"),
        CheckVerdict::Fail { .. } => ("fail", "FAIL"),
        CheckVerdict::Unknown { .. } => ("open", "UNKNOWN (not a pass)"),
        CheckVerdict::NotApplicable { .. } => ("soft", "not applicable"),
    };
    html! {
        tr {
            td { (checker) }
            td class=(class) { (word) }
            td {
                @match verdict {
                    CheckVerdict::Pass { checked } => { (checked) " checked" }
                    CheckVerdict::Fail { count, evidence } => {
                        (count) (if *count == 1 { " violation" } else { " violations" })
                        ul { @for violation in evidence { (violation_item(violation)) } }
                    }
                    CheckVerdict::Unknown { reason } | CheckVerdict::NotApplicable { reason } => (truncate(reason, MAX_TEXT_CHARS)),
                }
            }
        }
    }
}

fn violation_item(violation: &Violation) -> Markup {
    let operations: Vec<String> = violation.operations.iter().take(8).map(u64::to_string).collect();
    html! {
        li {
            b { (truncate(&violation.kind, MAX_TEXT_CHARS)) } ": " (truncate(&violation.message, MAX_TEXT_CHARS))
            @if let Some(at_us) = violation.at_us { " (at " (format!("{:.3}", at_us as f64 / 1e6)) " s)" }
            @if !operations.is_empty() { span class="soft" { " operations " (operations.join(", ")) } }
        }
    }
}

/// Renders the skipped or indeterminate faults and the checks that were not made.
fn skipped_section(run: &ChaosRun) -> Markup {
    let mut faults = Vec::new();
    for record in &run.history.faults {
        let (status, reason) = match &record.result {
            InjectionResult::Injected { .. } => continue,
            InjectionResult::Skipped { reason } => ("skipped", reason),
            InjectionResult::Indeterminate { reason } => ("may or may not have been injected", reason),
        };
        faults.push((record.fault.to_string(), status, reason));
    }

    let mut verdicts = Vec::new();
    for (checker, verdict) in &run.check_results.verdicts {
        match verdict {
            CheckVerdict::Unknown { reason } => verdicts.push((checker, "was inconclusive", reason)),
            CheckVerdict::NotApplicable { reason } => verdicts.push((checker, "was not applicable", reason)),
            CheckVerdict::Pass { .. } | CheckVerdict::Fail { .. } => {}
        }
    }
    html! {
        section {
            h2 { "Skipped faults and checks" }
            @if faults.is_empty() && verdicts.is_empty() { p { "None: every fault was injected and every checker ran." } }
            ul {
                @for (fault, status, reason) in faults.iter().take(MAX_TABLE_ROWS) {
                    li { (truncate(fault, MAX_TEXT_CHARS)) " " b { (status) } ": " (truncate(reason, MAX_TEXT_CHARS)) }
                }
                @for (checker, status, reason) in verdicts {
                    li { "checker " (checker) " " b { (status) } ": " (truncate(reason, MAX_TEXT_CHARS)) }
                }
            }
            (omitted_rows_note(faults.len()))
        }
    }
}

fn rerun_section(run: &ChaosRun) -> Markup {
    html! {
        section {
            h2 { "Reproducing this run" }
            pre { (rerun_command(run)) }
            p { "This is the planned schedule. `docent-chaos replay --history FILE` applies it to another cluster." }
            pre { (truncate(&run.history.header.schedule, MAX_SCHEDULE_CHARS)) }
        }
    }
}

/// Quotes a word for a shell command line, if necessary.
fn shell_quote(word: &str) -> String {
    let is_plain = !word.is_empty() && word.chars().all(|c| c.is_ascii_alphanumeric() || "-_./".contains(c));
    if is_plain { word.to_owned() } else { format!("'{}'", word.replace('\'', "'\\''")) }
}

fn rerun_command(run: &ChaosRun) -> String {
    let name = shell_quote(&truncate(&run.scenario, MAX_TEXT_CHARS));
    let seed = run.seed;
    match run.backend {
        BackendKind::Sim => format!("docent-sim run --seed {seed}"),
        BackendKind::Local => format!("docent-chaos run --scenario {name} --seed {seed}"),
        BackendKind::Drill => {
            format!("docent-chaos run --scenario {name} --seed {seed} --cluster FILE --yes-break-this-cluster")
        }
    }
}
