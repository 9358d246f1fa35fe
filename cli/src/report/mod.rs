//! The HTML report on a training job: its settings, its model's metrics, and charts of its progress.
//!
//! The report is a single file with no external resources. Each chart is also available as a table, and the page
//! follows the reader's light or dark theme.
//!
//! | module | contents |
//! |---|---|
//! | `progress_history` | computes the charts' curves from a job's progress samples |
//! | `chart` | renders one chart as SVG |
//! | `page` | renders the page around the charts |

mod chart;
mod page;
mod progress_history;

use docent_proto::v1;

/// Renders the report on a job and, if it produced one, its model.
///
/// # Errors
/// Returns a message if a chart cannot be drawn.
pub fn render_page(job: &v1::Job, model: Option<&v1::Model>) -> Result<String, String> {
    let positives = model.and_then(|model| model.metrics.get("positives").copied());
    let charts = progress_history::build_charts(&job.progress_history, positives);
    let mut charts_with_svg = Vec::new();
    for chart in &charts {
        charts_with_svg.push((chart, chart::render_svg(chart)?));
    }
    Ok(page::render(job, model, &charts_with_svg).into_string())
}

#[cfg(test)]
mod tests;
