//! Renders a chaos run as an HTML report: the verdict, the injected faults, charts, and the command that repeats the
//! run.
//!
//! The report is a single file without external resources. It is printable, supports light and dark mode, and offers
//! the data of each chart as a table. Its size is bounded however long the history is: curves have at most
//! [`chart_data::MAX_POINTS`] points, and long lists are truncated with a note.
//!
//! | module | responsibility |
//! |---|---|
//! | [`chart_data`] | extracting the data to draw from a history, without I/O |
//! | [`chart`] | drawing the charts as SVG |
//! | [`figure`] | combining a chart with its description and data table |
//! | [`page`] | the surrounding HTML page |

mod chart;
mod chart_data;
mod figure;
mod page;

use crate::run::ChaosRun;
use anyhow::Result;

/// Returns the HTML report of a run.
///
/// # Errors
/// Fails if a chart cannot be drawn.
pub fn render_page(run: &ChaosRun) -> Result<String> {
    let data = chart_data::ChartData::from_run(run);
    let charts = chart::ReportCharts::draw(&data)?;
    Ok(page::render(run, &data, &charts).into_string())
}

#[cfg(test)]
mod tests;
