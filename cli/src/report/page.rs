//! Renders the report's HTML. maud escapes all text that comes from the cluster.

use super::chart::CHART_SIZE;
use super::progress_history::ReportChart;
use crate::model_summary;
use crate::output;
use docent_proto::convert::metadata::settings_from_proto;
use docent_proto::v1;
use maud::{DOCTYPE, Markup, PreEscaped, html};

/// The CSS classes of a chart's curves, in order.
const CURVE_CLASSES: [&str; 3] = ["blue", "orange", "red"];

/// Renders the whole page. `charts` pairs each chart with its SVG.
pub(super) fn render(job: &v1::Job, model: Option<&v1::Model>, charts: &[(&ReportChart, String)]) -> Markup {
    let title = format!("Training job {}", job.id);
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (title) }
                style { (PreEscaped(include_str!("style.css"))) }
            }
            body {
                h1 { (title) ": " (job.state) }
                @if !job.error.is_empty() { p class="fail" { (job.error) } }
                (render_summary(job, model))
                @if charts.is_empty() {
                    p class="soft" { "The history of this job is not kept: only the latest ten jobs have one." }
                } @else {
                    h2 { "Training progress" }
                    @for (index, (figure, svg)) in charts.iter().enumerate() { (render_chart(index, figure, svg)) }
                }
                @if let Some(model) = model { (render_metrics(model)) }
                (render_settings(job))
            }
        }
    }
}

fn render_summary(job: &v1::Job, model: Option<&v1::Model>) -> Markup {
    let progress = job.progress.clone().unwrap_or_default();
    let worker_count = job.progress_history.last().map_or(0, |sample| sample.workers);
    let mut facts = vec![
        ("algorithm", model_summary::format_setting(job.settings.as_ref(), "algorithm")),
        ("created", output::format_time(job.created_ms)),
        ("attempt", job.attempt.to_string()),
        ("seconds", format!("{:.1}", progress.seconds)),
        ("workers", worker_count.to_string()),
        ("exchanged", output::format_bytes(progress.bytes)),
        ("mode", "synchronous: staleness 0".to_owned()),
    ];
    if let Some(model) = model {
        facts.push(("version", format!("{}, {}", model.version, model.state)));
        let model_bytes = model.parts.iter().chain(&model.global).map(|part| part.bytes).sum();
        facts.push(("size", output::format_bytes(model_bytes)));
        for name in ["users", "items", "positives"] {
            if let Some(count) = model.metrics.get(name) {
                facts.push((name, output::format_count(*count as u64)));
            }
        }
    }
    html! {
        dl class="figures" {
            @for (name, value) in facts { div { dt { (name) } dd { (value) } } }
        }
    }
}

fn render_chart(index: usize, figure: &ReportChart, svg: &str) -> Markup {
    let title_id = format!("title-{index}");
    let description_id = format!("desc-{index}");
    let view_box = format!("0 0 {} {}", CHART_SIZE.0, CHART_SIZE.1);
    html! {
        figure {
            figcaption {
                b { (figure.title) } " "
                @for (curve, key) in figure.curves.iter().zip(CURVE_CLASSES.iter().cycle()) {
                    span class={ "key " (key) } { i {} (curve.name) }
                }
            }
            svg viewBox=(view_box) role="img" aria-labelledby={ (title_id) " " (description_id) }
                xmlns="http://www.w3.org/2000/svg" {
                title id=(title_id) { (figure.title) }
                desc id=(description_id) { (figure.description) }
                (PreEscaped(svg))
            }
            p class="soft" { (figure.description) }
            details { summary { "Show as a table" } div class="scroll" { (render_chart_table(figure)) } }
        }
    }
}

fn render_chart_table(figure: &ReportChart) -> Markup {
    html! {
        table {
            thead { tr { th { "curve" } th class="n" { (figure.x_label) } th class="n" { (figure.y_label) } } }
            tbody {
                @for curve in &figure.curves {
                    @for (x, y) in &curve.points {
                        tr { td { (curve.name) } td class="n" { (format!("{x:.3}")) } td class="n" { (format!("{y:.6}")) } }
                    }
                }
            }
        }
    }
}

/// Renders all of the model's metrics, each with its 95 % confidence interval if it has one.
fn render_metrics(model: &v1::Model) -> Markup {
    let mut names: Vec<&String> = model.metrics.keys().filter(|name| !is_interval_bound(name)).collect();
    names.sort();
    html! {
        h2 { "Metrics" }
        @if !model.held_back.is_empty() { p class="fail" { "Held back: " (model.held_back) } }
        @else if !model.comparison.is_empty() { p { (model.comparison) } }
        div class="scroll" { table {
            thead { tr { th { "metric" } th class="n" { "value" } th { "95 % interval" } } }
            tbody {
                @for name in names {
                    tr {
                        td { (name) }
                        td class="n" { (format_metric(model.metrics[name])) }
                        td { (model_summary::format_confidence_interval(model, name)) }
                    }
                }
            }
        } }
    }
}

fn is_interval_bound(metric_name: &str) -> bool {
    metric_name.ends_with(".low") || metric_name.ends_with(".high")
}

/// Formats a metric with six decimals, or with none if it is a count.
fn format_metric(value: f64) -> String {
    if value.fract() == 0.0 && value > 1.0 { format!("{value:.0}") } else { format!("{value:.6}") }
}

fn render_settings(job: &v1::Job) -> Markup {
    let settings = settings_from_proto(job.settings.as_ref());
    html! {
        h2 { "Settings" }
        div class="scroll" { table {
            thead { tr { th { "setting" } th { "value" } } }
            tbody {
                @for (name, value) in &settings.0 { tr { td { (name) } td { (value.to_string()) } } }
            }
        } }
    }
}
