//! Renders a chart as SVG. The page's style sheet matches these exact colors to replace them in dark mode.

use super::progress_history::ReportChart;
use plotters::prelude::*;

/// The width and height of every chart in SVG units. The page scales it to fit.
pub(super) const CHART_SIZE: (u32, u32) = (960, 220);

const LABEL_COLOR: RGBColor = RGBColor(0x65, 0x6d, 0x76);
const GRID_COLOR: RGBColor = RGBColor(0xd8, 0xde, 0xe4);
/// The colors of a chart's curves, in order. `page::CURVE_CLASSES` holds the matching CSS classes for the legend.
const CURVE_COLORS: [RGBColor; 3] =
    [RGBColor(0x09, 0x69, 0xda), RGBColor(0xbc, 0x4c, 0x00), RGBColor(0xcf, 0x22, 0x2e)];

/// Renders a chart as the contents of an `svg` element of [`CHART_SIZE`]. An error is a message for the user.
pub(super) fn render_svg(figure: &ReportChart) -> Result<String, String> {
    let mut text = String::new();
    {
        let area = SVGBackend::with_string(&mut text, CHART_SIZE).into_drawing_area();
        let points = figure.curves.iter().flat_map(|curve| &curve.points);
        let x_values = points.clone().map(|point| point.0);
        let y_values = points.map(|point| point.1);
        let mut chart = ChartBuilder::on(&area)
            .margin_top(8)
            .margin_right(16)
            .x_label_area_size(40)
            .y_label_area_size(96)
            .build_cartesian_2d(axis_range(x_values, false), axis_range(y_values, figure.is_from_zero))
            .map_err(describe_error)?;
        let label = ("sans-serif", 12).into_font().color(&LABEL_COLOR);
        let mut mesh = chart.configure_mesh();
        mesh.disable_x_mesh().bold_line_style(GRID_COLOR).light_line_style(TRANSPARENT).axis_style(GRID_COLOR);
        mesh.label_style(label.clone()).axis_desc_style(label).x_labels(10).y_labels(5).x_desc(figure.x_label);
        mesh.y_desc(figure.y_label)
            .x_label_formatter(&format_axis_label)
            .y_label_formatter(&format_axis_label)
            .draw()
            .map_err(describe_error)?;
        for (curve, color) in figure.curves.iter().zip(CURVE_COLORS.iter().cycle()) {
            chart.draw_series(LineSeries::new(curve.points.clone(), color.stroke_width(2))).map_err(describe_error)?;
        }
        area.present().map_err(describe_error)?;
    }
    Ok(strip_svg_element(&text).unwrap_or_default().trim().to_owned())
}

/// Returns the contents of the outer `svg` element. The page adds its own element, with a title and a description.
fn strip_svg_element(document: &str) -> Option<&str> {
    let (_opening_tag, rest) = document.split_once('>')?;
    let (contents, _) = rest.rsplit_once("</svg>")?;
    Some(contents)
}

/// Returns an axis range that covers `values` with a margin, so that it is not empty even if all values are equal.
fn axis_range(values: impl Iterator<Item = f64> + Clone, is_from_zero: bool) -> std::ops::Range<f64> {
    let low = if is_from_zero { 0.0 } else { values.clone().fold(f64::INFINITY, f64::min) };
    let high = values.fold(f64::NEG_INFINITY, f64::max);
    let margin = (high - low).max(high.abs() * 0.01).max(1e-9) * 0.05;
    if is_from_zero { 0.0..high + margin } else { low - margin..high + margin }
}

fn format_axis_label(value: &f64) -> String {
    match value.abs() {
        magnitude if magnitude >= 1e6 => format!("{:.1} M", value / 1e6),
        magnitude if magnitude >= 1e4 => format!("{:.0} k", value / 1e3),
        magnitude if magnitude >= 100.0 || value.fract() == 0.0 => format!("{value:.0}"),
        magnitude if magnitude >= 1.0 => format!("{value:.2}"),
        _ => format!("{value:.4}"),
    }
}

fn describe_error<E: std::fmt::Display>(error: E) -> String {
    format!("cannot draw a chart: {error}")
}
