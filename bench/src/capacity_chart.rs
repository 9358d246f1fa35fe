//! `docent-bench capacity-chart`: plots capacity by the number of nodes, from the figures of `bench/scale_out.py`.

use anyhow::{Context, Result, ensure};
use plotters::prelude::*;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The kinds of request, with the labels of their axes.
const KINDS: [(&str, &str); 4] = [
    ("personal", "personal lists a second"),
    ("popular", "popular lists a second"),
    ("event", "single events a second"),
    ("page-view", "page views a second"),
];
const MEASURED_COLOR: RGBColor = RGBColor(0, 114, 178);
const PROPORTIONAL_COLOR: RGBColor = RGBColor(150, 150, 150);

/// Draws a panel for each kind of request. A grey line shows growth in proportion to the nodes.
#[derive(Debug, clap::Args)]
pub(crate) struct CapacityChartArgs {
    /// The JSON file with the figures
    figures: PathBuf,
    /// Output path for the SVG file
    out: PathBuf,
}

#[derive(Deserialize)]
struct ScaleOutResults {
    clusters: Vec<ClusterResult>,
}

#[derive(Deserialize)]
struct ClusterResult {
    nodes: u32,
    item_shards: u32,
    is_other_binary: bool,
    kinds: BTreeMap<String, RequestCost>,
}

#[derive(Deserialize)]
struct RequestCost {
    capacity: f64,
}

/// Pairs of a number of nodes and their capacity, with the fewest nodes first.
type CapacityCurve = Vec<(u32, f64)>;

/// Reads the figures and writes the chart.
pub(crate) fn run_command(args: CapacityChartArgs) -> Result<()> {
    let json = std::fs::read(&args.figures).with_context(|| format!("cannot read {}", args.figures.display()))?;
    let results: ScaleOutResults = serde_json::from_slice(&json)?;
    let mut curves = Vec::new();
    for (kind, label) in KINDS {
        let curve = capacity_curve(&results.clusters, kind);
        if curve.len() > 1 {
            curves.push((label, curve));
        }
    }
    ensure!(!curves.is_empty(), "{} has no capacities for different numbers of nodes", args.figures.display());
    draw_chart(&args.out, &curves)
}

/// Returns the capacities of the clusters that differ from the first one only in their number of nodes.
fn capacity_curve(clusters: &[ClusterResult], kind: &str) -> CapacityCurve {
    let mut curve = CapacityCurve::new();
    for cluster in clusters {
        let is_comparable = !cluster.is_other_binary && cluster.item_shards == clusters[0].item_shards;
        if is_comparable && let Some(cost) = cluster.kinds.get(kind) {
            curve.push((cluster.nodes, cost.capacity));
        }
    }
    curve.sort_by_key(|(nodes, _)| *nodes);
    curve
}

fn draw_chart(file: &Path, curves: &[(&str, CapacityCurve)]) -> Result<()> {
    let rows = curves.len().div_ceil(2);
    let area = SVGBackend::new(file, (960, 260 * rows as u32)).into_drawing_area();
    area.fill(&WHITE)?;
    for (panel, (label, curve)) in area.split_evenly((rows, 2)).iter().zip(curves) {
        let (min_nodes, base_capacity) = curve[0];
        let (max_nodes, _) = curve[curve.len() - 1];
        let proportional_capacity = base_capacity * f64::from(max_nodes) / f64::from(min_nodes);
        let top = curve.iter().map(|(_, capacity)| *capacity).fold(proportional_capacity, f64::max) * 1.1;

        let mut builder = ChartBuilder::on(panel);
        builder.margin(12).x_label_area_size(40).y_label_area_size(72);
        let mut chart = builder.build_cartesian_2d(0.0..f64::from(max_nodes + 1), 0.0_f64..top)?;
        let whole_number = |value: &f64| format!("{value:.0}");
        let mut mesh = chart.configure_mesh();
        mesh.disable_x_mesh()
            .max_light_lines(0)
            .x_labels(max_nodes.min(12) as usize + 2)
            .y_labels(6)
            .label_style(("sans-serif", 15));
        mesh.x_desc("nodes").y_desc(*label).x_label_formatter(&whole_number).y_label_formatter(&whole_number).draw()?;
        let proportional = [(f64::from(min_nodes), base_capacity), (f64::from(max_nodes), proportional_capacity)];
        let measured = curve.iter().map(|(nodes, capacity)| (f64::from(*nodes), *capacity));
        chart.draw_series(LineSeries::new(proportional, PROPORTIONAL_COLOR.stroke_width(1)))?;
        chart.draw_series(LineSeries::new(measured, MEASURED_COLOR.stroke_width(2)).point_size(3))?;
    }
    Ok(area.present()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster(nodes: u32, item_shards: u32, capacity: f64) -> ClusterResult {
        let kinds = BTreeMap::from([("event".to_owned(), RequestCost { capacity })]);
        ClusterResult { nodes, item_shards, is_other_binary: false, kinds }
    }

    #[test]
    fn a_curve_leaves_out_other_shard_counts_and_binaries() {
        let other_binary = ClusterResult { is_other_binary: true, ..cluster(3, 4, 5.0) };
        let clusters = [cluster(12, 4, 30.0), cluster(3, 4, 10.0), cluster(3, 32, 8.0), other_binary];
        assert_eq!(capacity_curve(&clusters, "event"), [(3, 10.0), (12, 30.0)]);
    }
}
