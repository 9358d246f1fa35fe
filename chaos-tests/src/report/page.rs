//! Renders the HTML page around the charts. `maud` escapes all text that comes from a cluster, a file or a log.

use super::chart::ReportCharts;
use super::chart_data::ChartData;
use super::figure::render_figures;
use crate::run::ChaosRun;
use crate::run::metrics::FaultImpact;
use docent_trial::check::{CheckVerdict, CheckerKind, Violation};
use docent_trial::{BackendKind, InjectionResult};
use maud::{DOCTYPE, Markup, PreEscaped, html};

/// The maximum number of rows in a list or table.
pub(super) const MAX_TABLE_ROWS: usize = 200;
/// The maximum length of external text, such as an error message, in characters.
const MAX_TEXT_CHARS: usize = 300;
const MAX_SCHEDULE_CHARS: usize = 20_000;

/// Truncates text to `max` characters, and appends a marker if anything was removed.
fn truncate(text: &str, max: usize) -> String {
    let mut cut: String = text.chars().take(max).collect();
    if cut.len() < text.len() {
        cut.push_str(" [...]");
    }
    cut
}

fn format_seconds(time: Option<f64>) -> String {
    time.map_or_else(|| "never".to_owned(), |time| format!("{time:.2} s"))
}

/// Renders the complete page.
pub(super) fn render(trial: &ChaosRun, story: &ChartData, charts: &ReportCharts) -> Markup {
    let name = truncate(&trial.scenario, MAX_TEXT_CHARS);
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (name) ": " (if trial.is_passed { "passed" } else { "failed" }) }
                style { (PreEscaped(include_str!("style.css"))) }
            }
            body {
                (summary(trial, &name))
                main {
                    (faults_section(trial))
                    (render_figures(trial, story, charts))
                    (verdicts_section(trial))
                    (skipped_section(trial))
                    (rerun_section(trial))
                }
            }
        }
    }
}

fn summary(trial: &ChaosRun, name: &str) -> Markup {
    let (class, verdict) = if trial.is_passed { ("pass", "Passed") } else { ("fail", "Failed") };
    let header = &trial.history.header;
    html! {
        header {
            p class={ "verdict " (class) } { (verdict) }
            h1 { (name) }
            p { (truncate(&trial.shows, MAX_TEXT_CHARS)) }
            p class="soft" {
                (describe_backend(trial.world)) ", seed " (trial.seed) ", " (format!("{:.1}", trial.figures.seconds)) " s: "
                (header.nodes) " nodes, " (header.coordinators) " coordinators, " (header.replication) " replicas of each of "
                (header.user_shards) " user and " (header.item_shards) " item shards."
            }
            (metric_tiles(trial))
        }
    }
}

fn describe_backend(backend: BackendKind) -> &'static str {
    match backend {
        BackendKind::Sim => "In the simulation",
        BackendKind::Local => "In a lab of real processes",
        BackendKind::Drill => "On a cluster that an engineer named",
    }
}

fn metric_tiles(trial: &ChaosRun) -> Markup {
    let figures = &trial.figures;
    let felt = || figures.faults.iter().filter(|felt| felt.led > 0);
    // Show the worst case over all faults, because that is what an operator has to plan for.
    let longest = |of: fn(&FaultImpact) -> Option<f64>| {
        let all: Option<Vec<f64>> = felt().map(of).collect();
        let longest = all.map(|all| all.into_iter().fold(0.0, f64::max));
        if felt().next().is_none() { "no leader was lost".to_owned() } else { format_seconds(longest) }
    };
    let lost = figures.events_lost.map_or_else(|| "not audited".to_owned(), |lost| lost.to_string());
    let failed = format!("{} of {}", figures.queries_failed, figures.queries + figures.queries_failed);
    let tiles = [
        ("until another leader led, at worst", longest(|felt| felt.detected_s)),
        ("until every shard took writes, at worst", longest(|felt| felt.recovered_s)),
        ("queries failed through living nodes", failed),
        ("events acked", figures.events_acked.to_string()),
        ("acked events lost", lost),
        ("events of unknown outcome", figures.events_unknown.to_string()),
        ("answers that missed something and said so", figures.degraded.to_string()),
        ("of these, not personal", figures.impersonal.to_string()),
    ];
    html! {
        dl class="figures" {
            @for (what, figure) in tiles { div { dt { (what) } dd { (figure) } } }
        }
    }
}

fn faults_section(trial: &ChaosRun) -> Markup {
    let faults = &trial.figures.faults;
    html! {
        section {
            h2 { "What was done" }
            @if faults.is_empty() { p { "Nothing but load." } }
            @else {
                div class="scroll" { table {
                    thead { tr {
                        th class="n" { "at" } th { "fault" } th { "what came of it" } th class="n" { "leaders lost" }
                        th class="n" { "another led" } th class="n" { "all took writes" }
                    } }
                    tbody { @for felt in faults.iter().take(MAX_TABLE_ROWS) { (fault_row(felt)) } }
                } }
                (omitted_rows_note(faults.len()))
            }
            @for note in trial.figures.notes.iter().take(MAX_TABLE_ROWS) { p { "Note: " (truncate(note, MAX_TEXT_CHARS)) } }
        }
    }
}

fn fault_row(felt: &FaultImpact) -> Markup {
    let time = |time: Option<f64>| if felt.led == 0 { String::new() } else { format_seconds(time) };
    html! {
        tr {
            td class="n" { (format!("{:.2} s", felt.at_s)) }
            td { @if felt.is_end { "end of " } (truncate(&felt.fault, MAX_TEXT_CHARS)) }
            td { (truncate(&felt.applied, MAX_TEXT_CHARS)) }
            td class="n" { (felt.led) }
            td class="n" { (time(felt.detected_s)) }
            td class="n" { (time(felt.recovered_s)) }
        }
    }
}

fn omitted_rows_note(count: usize) -> Markup {
    html! { @if count > MAX_TABLE_ROWS { p class="soft" { "and " (count - MAX_TABLE_ROWS) " more, which the history has" } } }
}

fn verdicts_section(trial: &ChaosRun) -> Markup {
    html! {
        section {
            h2 { "Verdicts" }
            div class="scroll" { table {
                thead { tr { th { "judge" } th { "verdict" } th { "evidence" } } }
                tbody { @for (checker, verdict) in &trial.judgement.verdicts { (self::verdict_row(*checker, verdict)) } }
            } }
        }
    }
}

fn verdict_row(checker: CheckerKind, verdict: &CheckVerdict) -> Markup {
    let (class, word) = match verdict {
        CheckVerdict::Pass { .. } => ("pass", "pass"),
        CheckVerdict::Fail { .. } => ("fail", "FAIL"),
        CheckVerdict::Unknown { .. } => ("open", "UNKNOWN: no pass"),
        CheckVerdict::NotApplicable { .. } => ("soft", "nothing to judge"),
    };
    html! {
        tr {
            td { (checker) }
            td class=(class) { (word) }
            td {
                @match verdict {
                    CheckVerdict::Pass { judged } => { (judged) " judged" }
                    CheckVerdict::Fail { count, evidence } => {
                        (count) " violations"
                        ul { @for one in evidence { (violation_item(one)) } }
                    }
                    CheckVerdict::Unknown { why } | CheckVerdict::NotApplicable { why } => (truncate(why, MAX_TEXT_CHARS)),
                }
            }
        }
    }
}

fn violation_item(one: &Violation) -> Markup {
    let operations: Vec<String> = one.operations.iter().take(8).map(u64::to_string).collect();
    html! {
        li {
            b { (truncate(&one.kind, MAX_TEXT_CHARS)) } ": " (truncate(&one.what, MAX_TEXT_CHARS))
            @if let Some(at_us) = one.at_us { " (at " (format!("{:.3}", at_us as f64 / 1e6)) " s)" }
            @if !operations.is_empty() { span class="soft" { " operations " (operations.join(", ")) } }
        }
    }
}

/// Renders the skipped or indeterminate faults and the checks that were not made.
fn skipped_section(trial: &ChaosRun) -> Markup {
    let faults: Vec<(String, &'static str, &str)> = trial
        .history
        .faults
        .iter()
        .filter_map(|mark| {
            let (word, why) = match &mark.applied {
                InjectionResult::Installed { .. } => return None,
                InjectionResult::Skipped { why } => ("skipped", why),
                InjectionResult::Indeterminate { why } => ("may have happened or not", why),
            };
            Some((mark.fault.to_string(), word, why.as_str()))
        })
        .collect();
    let verdicts = trial.judgement.verdicts.iter().filter_map(|(checker, verdict)| match verdict {
        CheckVerdict::Unknown { why } => Some((checker, "could not tell", why)),
        CheckVerdict::NotApplicable { why } => Some((checker, "had nothing to judge", why)),
        _ => None,
    });
    let verdicts: Vec<_> = verdicts.collect();
    html! {
        section {
            h2 { "What was skipped, and why" }
            @if faults.is_empty() && verdicts.is_empty() { p { "Nothing: every fault was done, and every judge judged." } }
            ul {
                @for (fault, word, why) in faults.iter().take(MAX_TABLE_ROWS) {
                    li { (truncate(fault, MAX_TEXT_CHARS)) " " b { (word) } ": " (truncate(why, MAX_TEXT_CHARS)) }
                }
                @for (checker, word, why) in verdicts { li { "judge " (checker) " " b { (word) } ": " (truncate(why, MAX_TEXT_CHARS)) } }
            }
            (omitted_rows_note(faults.len()))
        }
    }
}

fn rerun_section(trial: &ChaosRun) -> Markup {
    html! {
        section {
            h2 { "To run it again" }
            pre { (rerun_command(trial)) }
            p { "The schedule as it was planned; `docent-chaos replay --history FILE` does the same to another cluster." }
            pre { (truncate(&trial.history.header.schedule, MAX_SCHEDULE_CHARS)) }
        }
    }
}

/// Quotes a word for a shell command line, if necessary.
fn shell_quote(word: &str) -> String {
    let is_plain = !word.is_empty() && word.chars().all(|c| c.is_ascii_alphanumeric() || "-_./".contains(c));
    if is_plain { word.to_owned() } else { format!("'{}'", word.replace('\'', "'\\''")) }
}

fn rerun_command(trial: &ChaosRun) -> String {
    let name = shell_quote(&truncate(&trial.scenario, MAX_TEXT_CHARS));
    let seed = trial.seed;
    match trial.world {
        BackendKind::Sim => format!("docent-sim run --seed {seed}"),
        BackendKind::Local => format!("docent-chaos run --scenario {name} --seed {seed}"),
        BackendKind::Drill => {
            format!("docent-chaos run --scenario {name} --seed {seed} --cluster FILE --yes-break-this-cluster")
        }
    }
}
