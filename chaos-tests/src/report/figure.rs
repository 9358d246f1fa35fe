//! Renders each chart as an HTML figure with a title, legend, text description and data table.

use super::chart::{ReportCharts, SvgContent, WIDTH};
use super::chart_data::{ChartData, ChartPoint};
use super::page::MAX_TABLE_ROWS;
use crate::run::ChaosRun;
use maud::{Markup, PreEscaped, html};

/// A chart together with the text and table that make it accessible.
struct ChartFigure<'a> {
    id: &'static str,
    title: &'static str,
    description: String,
    legend: &'static [(&'static str, &'static str)],
    svg: &'a SvgContent,
    table: Markup,
}

impl ChartFigure<'_> {
    fn render(&self) -> Markup {
        let title = format!("{}-title", self.id);
        let desc = format!("{}-desc", self.id);
        html! {
            figure {
                figcaption {
                    b { (self.title) } " "
                    @for (class, what) in self.legend { span class={ "key " (class) } { i {} (what) } }
                }
                svg viewBox=(format!("0 0 {WIDTH} {}", self.svg.height)) role="img" aria-labelledby={ (title) " " (desc) }
                    xmlns="http://www.w3.org/2000/svg" {
                    title id=(title) { (self.title) }
                    desc id=(desc) { (self.description) }
                    (PreEscaped(&self.svg.markup))
                }
                details { summary { "the same as a table" } div class="scroll" { (self.table) } }
            }
        }
    }
}

/// Renders the section that contains all charts.
pub(super) fn render_figures(trial: &ChaosRun, story: &ChartData, charts: &ReportCharts) -> Markup {
    let figures = [
        timeline_figure(story, &charts.timeline),
        queries_figure(trial, story, &charts.queries),
        coverage_figure(story, &charts.shares),
        acked_figure(trial, story, &charts.acked),
        latency_figure(trial, story, &charts.latency),
    ];
    html! {
        section {
            h2 { "How it went" }
            p class="soft" {
                "Times are seconds of the run, the same on every drawing; shaded is where something was broken. A point stands for "
                (story.point_width_s) " s."
            }
            @for figure in &figures { (figure.render()) }
        }
    }
}

fn timeline_figure<'a>(story: &ChartData, svg: &'a SvgContent) -> ChartFigure<'a> {
    let table = html! {
        table {
            thead { tr { th class="n" { "from" } th class="n" { "until" } th { "who" } th { "what" } } }
            tbody {
                @for span in &story.phases {
                    tr { (time_cell(span.from_s)) (time_cell(span.until_s)) td { "phase" } td { (span.phase) } }
                }
                @for bar in story.bars.iter().take(MAX_TABLE_ROWS) {
                    tr { (time_cell(bar.from_s)) (time_cell(bar.until_s)) td { (bar.member) } td { (bar.kind) } }
                }
                @for change in story.leader_changes.iter().take(MAX_TABLE_ROWS) {
                    tr { (time_cell(change.at_s)) td {} td { (change.member) } td { "leads " (change.group) } }
                }
            }
        }
    };
    let says = format!(
        "{} phases; {} faults on {} members; {} times another leader was elected.",
        story.phases.len(),
        story.bars.len(),
        story.members.len(),
        story.leader_change_count
    );
    let title = "Phases, faults by member, and new leaders";
    ChartFigure { id: "timeline", title, description: says, legend: &[("blue", "another leader")], svg, table }
}

fn time_cell(at_s: f64) -> Markup {
    html! { td class="n" { (format!("{at_s:.1} s")) } }
}

/// A column's heading and the function that reads its value from a point.
type TableColumn = (&'static str, fn(&ChartPoint) -> Option<f64>);

/// Renders a data table with one row per chart point.
fn data_table(story: &ChartData, columns: &[TableColumn]) -> Markup {
    html! {
        table {
            thead { tr { th class="n" { "from" } @for (name, _) in columns { th class="n" { (name) } } } }
            tbody {
                @for point in &story.points {
                    tr {
                        (time_cell(point.at_s))
                        @for (_, of) in columns {
                            td class="n" { (of(point).map_or_else(String::new, |value| format!("{value:.1}"))) }
                        }
                    }
                }
            }
        }
    }
}

fn queries_figure<'a>(trial: &ChaosRun, builder: &ChartData, svg: &'a SvgContent) -> ChartFigure<'a> {
    let figures = &trial.figures;
    let says = format!(
        "{} queries were answered, {} of the answers were not personal though they could have been, {} queries failed through living nodes.",
        figures.queries, figures.impersonal, figures.queries_failed
    );
    let keys = &[("blue", "answered"), ("orange", "not personal"), ("red", "failed through living nodes")];
    let table = data_table(
        builder,
        &[
            ("answered a second", |point| Some(point.answered)),
            ("not personal a second", |point| Some(point.non_personalized)),
            ("failed a second", |point| Some(point.failed)),
        ],
    );
    ChartFigure { id: "queries", title: "Queries a second", description: says, legend: keys, svg, table }
}

fn coverage_figure<'a>(builder: &ChartData, svg: &'a SvgContent) -> ChartFigure<'a> {
    let worst = |of: fn(&ChartPoint) -> f64| builder.points.iter().map(of).fold(100.0, f64::min);
    let says = format!(
        "At worst {:.0} percent of the asked shards answered in a second, and {:.0} percent of the answers were personal.",
        worst(|point| point.coverage),
        worst(|point| point.personalized)
    );
    let keys = &[("blue", "asked shards that answered"), ("orange", "answers that used the user's own state")];
    let columns: [TableColumn; 2] =
        [("coverage %", |point| Some(point.coverage)), ("personal %", |point| Some(point.personalized))];
    let table = data_table(builder, &columns);
    ChartFigure {
        id: "coverage",
        title: "Coverage, percent, the worst second of each point",
        description: says,
        legend: keys,
        svg,
        table,
    }
}

fn acked_figure<'a>(trial: &ChaosRun, builder: &ChartData, svg: &'a SvgContent) -> ChartFigure<'a> {
    let says = format!("{} events were acked in all.", trial.figures.events_acked);
    let table = data_table(builder, &[("acked a second", |point| Some(point.acked))]);
    ChartFigure {
        id: "acked",
        title: "Events acked a second",
        description: says,
        legend: &[("blue", "acked")],
        svg,
        table,
    }
}

fn latency_figure<'a>(trial: &ChaosRun, builder: &ChartData, svg: &'a SvgContent) -> ChartFigure<'a> {
    let by_phase = trial.figures.latencies.iter();
    let by_phase: Vec<String> = by_phase
        .map(|one| {
            format!("{}: p50 {:.1} ms, p99 {:.1} ms, longest {:.1} ms", one.phase, one.p50_ms, one.p99_ms, one.max_ms)
        })
        .collect();
    let table = data_table(builder, &[("p50 ms", |point| point.p50_ms), ("p99 ms", |point| point.p99_ms)]);
    let title = "Latency of answered queries, milliseconds, logarithmic";
    let keys = &[("blue", "p50"), ("orange", "p99")];
    ChartFigure {
        id: "latency",
        title,
        description: format!("By phase: {}.", by_phase.join("; ")),
        legend: keys,
        svg,
        table,
    }
}
