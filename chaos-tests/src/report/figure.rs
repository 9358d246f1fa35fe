//! Renders each chart as an HTML figure with a title, legend, text description and data table.

use super::chart::{ReportCharts, SvgContent, WIDTH};
use super::chart_data::{ChartData, ChartPoint};
use crate::run::ChaosRun;
use maud::{Markup, PreEscaped, html};

/// The maximum number of rows in a list or table.
pub(super) const MAX_TABLE_ROWS: usize = 200;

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
                    @for (class, label) in self.legend { span class={ "key " (class) } { i {} (label) } }
                }
                svg viewBox=(format!("0 0 {WIDTH} {}", self.svg.height)) role="img" aria-labelledby={ (title) " " (desc) }
                    xmlns="http://www.w3.org/2000/svg" {
                    title id=(title) { (self.title) }
                    desc id=(desc) { (self.description) }
                    (PreEscaped(&self.svg.markup))
                }
                details { summary { "Show as a table" } div class="scroll" { (self.table) } }
            }
        }
    }
}

/// Renders the section that contains all charts.
pub(super) fn render_figures(run: &ChaosRun, data: &ChartData, charts: &ReportCharts) -> Markup {
    let figures = [
        timeline_figure(data, &charts.timeline),
        queries_figure(run, data, &charts.queries),
        coverage_figure(data, &charts.shares),
        acked_figure(run, data, &charts.acked),
        latency_figure(run, data, &charts.latency),
    ];
    html! {
        section {
            h2 { "Charts" }
            p class="soft" {
                "All charts share one time axis, in seconds since the start of the run. "
                "Shading marks active faults. Each point covers "
                (data.point_width_s) " s."
            }
            @for figure in &figures { (figure.render()) }
        }
    }
}

fn timeline_figure<'a>(data: &ChartData, svg: &'a SvgContent) -> ChartFigure<'a> {
    let table = html! {
        table {
            thead { tr { th class="n" { "from" } th class="n" { "until" } th { "member" } th { "event" } } }
            tbody {
                @for span in &data.phases {
                    tr { (time_cell(span.from_s)) (time_cell(span.until_s)) td { "phase" } td { (span.phase) } }
                }
                @for bar in data.bars.iter().take(MAX_TABLE_ROWS) {
                    tr { (time_cell(bar.from_s)) (time_cell(bar.until_s)) td { (bar.member) } td { (bar.kind) } }
                }
                @for change in data.leader_changes.iter().take(MAX_TABLE_ROWS) {
                    tr { (time_cell(change.at_s)) td {} td { (change.member) } td { "leads " (change.group) } }
                }
            }
        }
    };
    let description = format!(
        "Phases: {}. Faults: {}. Members: {}. Leader changes: {}.",
        data.phases.len(),
        data.bars.len(),
        data.members.len(),
        data.leader_change_count
    );
    let title = "Phases, faults by member, and new leaders";
    ChartFigure { id: "timeline", title, description, legend: &[("blue", "leader change")], svg, table }
}

fn time_cell(at_s: f64) -> Markup {
    html! { td class="n" { (format!("{at_s:.1} s")) } }
}

/// A column's heading and the function that reads its value from a point.
type TableColumn = (&'static str, fn(&ChartPoint) -> Option<f64>);

/// Renders a data table with one row per chart point.
fn data_table(data: &ChartData, columns: &[TableColumn]) -> Markup {
    html! {
        table {
            thead { tr { th class="n" { "from" } @for (name, _) in columns { th class="n" { (name) } } } }
            tbody {
                @for point in &data.points {
                    tr {
                        (time_cell(point.at_s))
                        @for (_, value_of) in columns {
                            td class="n" { (value_of(point).map_or_else(String::new, |value| format!("{value:.1}"))) }
                        }
                    }
                }
            }
        }
    }
}

fn queries_figure<'a>(run: &ChaosRun, data: &ChartData, svg: &'a SvgContent) -> ChartFigure<'a> {
    let metrics = &run.metrics;
    let description = format!(
        "Successful queries: {}, of which not personalized: {}. Queries that failed on healthy nodes: {}.",
        metrics.queries, metrics.non_personalized, metrics.queries_failed
    );
    let legend = &[("blue", "successful"), ("orange", "not personalized"), ("red", "failed on healthy nodes")];
    let table = data_table(
        data,
        &[
            ("successful per second", |point| Some(point.answered)),
            ("not personalized per second", |point| Some(point.non_personalized)),
            ("failed per second", |point| Some(point.failed)),
        ],
    );
    ChartFigure { id: "queries", title: "Queries per second", description, legend, svg, table }
}

fn coverage_figure<'a>(data: &ChartData, svg: &'a SvgContent) -> ChartFigure<'a> {
    let worst = |value_of: fn(&ChartPoint) -> f64| data.points.iter().map(value_of).fold(100.0, f64::min);
    let description = format!(
        "In the worst second, {:.0} % of the queried shards responded and {:.0} % of the responses were personalized.",
        worst(|point| point.coverage),
        worst(|point| point.personalized)
    );
    let legend = &[("blue", "queried shards that responded"), ("orange", "personalized responses")];
    let columns: [TableColumn; 2] =
        [("coverage %", |point| Some(point.coverage)), ("personalized %", |point| Some(point.personalized))];
    let table = data_table(data, &columns);
    ChartFigure {
        id: "coverage",
        title: "Coverage in percent (worst second of each interval)",
        description,
        legend,
        svg,
        table,
    }
}

fn acked_figure<'a>(run: &ChaosRun, data: &ChartData, svg: &'a SvgContent) -> ChartFigure<'a> {
    let description = format!("Acknowledged events in total: {}.", run.metrics.events_acked);
    let table = data_table(data, &[("acknowledged per second", |point| Some(point.acked))]);
    ChartFigure {
        id: "acked",
        title: "Acknowledged events per second",
        description,
        legend: &[("blue", "acknowledged")],
        svg,
        table,
    }
}

fn latency_figure<'a>(run: &ChaosRun, data: &ChartData, svg: &'a SvgContent) -> ChartFigure<'a> {
    let by_phase = run.metrics.latencies.iter();
    let by_phase: Vec<String> = by_phase
        .map(|latency| {
            format!(
                "{}: p50 {:.1} ms, p99 {:.1} ms, longest {:.1} ms",
                latency.phase, latency.p50_ms, latency.p99_ms, latency.max_ms
            )
        })
        .collect();
    let table = data_table(data, &[("p50 ms", |point| point.p50_ms), ("p99 ms", |point| point.p99_ms)]);
    let title = "Latency of successful queries in milliseconds (log scale)";
    let legend = &[("blue", "p50"), ("orange", "p99")];
    ChartFigure { id: "latency", title, description: format!("By phase: {}.", by_phase.join("; ")), legend, svg, table }
}
