//! Draws the report's charts as SVG: a timeline of faults per member, and curves that share its time axis.
//!
//! The page's style sheet maps each color used here to a dark-mode equivalent. No information is conveyed by color
//! alone.

use super::chart_data::{ChartData, ChartPoint, FaultBar};
use anyhow::{Result, anyhow};
use docent_checker::FaultLayer;
use plotters::coord::Shift;
use plotters::coord::ranged1d::ValueFormatter;
use plotters::coord::types::RangedCoordf64;
use plotters::prelude::*;
use plotters::style::text_anchor::{HPos, Pos, VPos};

/// The width of every chart in SVG units. The page scales it to fit.
pub(super) const WIDTH: u32 = 960;
const CURVE_HEIGHT: u32 = 170;
/// The space for row names and axis labels. It is the same in every chart, so that their time axes line up.
const LEFT_MARGIN: u32 = 116;
const RIGHT_MARGIN: u32 = 16;
const LANE_HEIGHT: f64 = 20.0;
/// The maximum number of lanes per member. Further overlapping faults share the last lane.
const MAX_LANES: usize = 3;

const TEXT_COLOR: RGBColor = RGBColor(0x1f, 0x23, 0x28);
const MUTED_COLOR: RGBColor = RGBColor(0x65, 0x6d, 0x76);
const GRID_COLOR: RGBColor = RGBColor(0xd8, 0xde, 0xe4);
const FAULT_BAND_COLOR: RGBColor = RGBColor(0xfa, 0xf0, 0xe0);
const BLUE: RGBColor = RGBColor(0x09, 0x69, 0xda);
const RED: RGBColor = RGBColor(0xcf, 0x22, 0x2e);
const ORANGE: RGBColor = RGBColor(0xbc, 0x4c, 0x00);

type SvgArea<'a> = DrawingArea<SVGBackend<'a>, Shift>;
type SvgChart<'a, 'b, Y> = ChartContext<'a, SVGBackend<'b>, Cartesian2d<RangedCoordf64, Y>>;

type TimelineChart<'a, 'b> = SvgChart<'a, 'b, RangedCoordf64>;

/// The height and content of an `svg` element.
#[derive(Clone, Debug)]
pub(super) struct SvgContent {
    /// The height in SVG units. The width is always [`WIDTH`].
    pub(super) height: u32,
    /// Markup of the child elements.
    pub(super) markup: String,
}

/// All charts of a report.
#[derive(Clone, Debug)]
pub(super) struct ReportCharts {
    pub(super) timeline: SvgContent,
    pub(super) queries: SvgContent,
    pub(super) shares: SvgContent,
    pub(super) acked: SvgContent,
    pub(super) latency: SvgContent,
}

/// The color and values of one curve. The line has a gap wherever the value is `None`.
struct CurveSpec {
    color: RGBColor,
    value: fn(&ChartPoint) -> Option<f64>,
}

impl ReportCharts {
    /// Draws all charts from the given data.
    ///
    /// # Errors
    /// Fails if the plotting library returns an error.
    pub(super) fn draw(data: &ChartData) -> Result<ReportCharts> {
        let curve = |color: RGBColor, value: fn(&ChartPoint) -> Option<f64>| CurveSpec { color, value };
        let query_rates = [
            curve(BLUE, |point| Some(point.answered)),
            curve(ORANGE, |point| Some(point.non_personalized)),
            curve(RED, |point| Some(point.failed)),
        ];
        let shares = [curve(BLUE, |point| Some(point.coverage)), curve(ORANGE, |point| Some(point.personalized))];
        let acked = [curve(BLUE, |point| Some(point.acked))];
        let latency = [curve(BLUE, |point| point.p50_ms), curve(ORANGE, |point| point.p99_ms)];
        Ok(ReportCharts {
            timeline: render_timeline(data)?,
            queries: render_curves(data, &query_rates, AxisScale::FromZero)?,
            shares: render_curves(data, &shares, AxisScale::Percent)?,
            acked: render_curves(data, &acked, AxisScale::FromZero)?,
            latency: render_curves(data, &latency, AxisScale::Milliseconds)?,
        })
    }
}

#[derive(Clone, Copy)]
enum AxisScale {
    FromZero,
    Percent,
    /// The axis has a logarithmic scale, because latency in an outage can be a thousand times the normal value.
    Milliseconds,
}

/// Converts an error of `plotters`, whose type depends on the drawing backend.
fn chart_error<E: std::fmt::Display>(error: E) -> anyhow::Error {
    anyhow!("cannot draw a chart: {error}")
}

fn render_svg(height: u32, draw: impl FnOnce(&SvgArea<'_>) -> Result<()>) -> Result<SvgContent> {
    let mut text = String::new();
    {
        let area = SVGBackend::with_string(&mut text, (WIDTH, height)).into_drawing_area();
        draw(&area)?;
        area.present().map_err(chart_error)?;
    }
    // Strip the outer `svg` element, because the page supplies its own with a title and a description.
    let inside = text.split_once('>').and_then(|(_, rest)| rest.rsplit_once("</svg>")).map(|(inside, _)| inside);
    Ok(SvgContent { height, markup: inside.unwrap_or_default().trim().to_owned() })
}

fn font<'a>(size: u32, color: &RGBColor) -> TextStyle<'a> {
    ("sans-serif", size).into_font().color(color)
}

fn draw_grid<Y>(chart: &mut SvgChart<'_, '_, Y>, y_labels: usize) -> Result<()>
where
    Y: Ranged<ValueType = f64> + ValueFormatter<f64>,
{
    let number = |value: &f64| if value.fract() == 0.0 { format!("{value:.0}") } else { format!("{value}") };
    let seconds = |value: &f64| format!("{} s", number(value));
    let mut mesh = chart.configure_mesh();
    mesh.disable_x_mesh().bold_line_style(GRID_COLOR).light_line_style(TRANSPARENT).axis_style(GRID_COLOR);
    mesh.label_style(font(12, &MUTED_COLOR)).x_labels(10).y_labels(y_labels);
    mesh.x_label_formatter(&seconds).y_label_formatter(&number).draw().map_err(chart_error)
}

/// Shades the periods in which any fault was active.
fn shade_fault_windows<Y>(chart: &mut SvgChart<'_, '_, Y>, data: &ChartData, low: f64, high: f64) -> Result<()>
where
    Y: Ranged<ValueType = f64> + ValueFormatter<f64>,
{
    let mut times: Vec<(f64, f64)> = data.bars.iter().map(|bar| (bar.from_s, bar_end_s(bar, data))).collect();
    times.sort_by(|a, b| a.0.total_cmp(&b.0));
    let mut merged: Vec<(f64, f64)> = Vec::new();
    for (from, until) in times {
        match merged.last_mut().filter(|last| last.1 >= from) {
            Some(last) => last.1 = last.1.max(until),
            None => merged.push((from, until)),
        }
    }
    let band = |(from, until): (f64, f64)| Rectangle::new([(from, low), (until, high)], FAULT_BAND_COLOR.filled());
    chart.draw_series(merged.into_iter().map(band)).map(drop).map_err(chart_error)
}

/// Returns the time in seconds at which a bar is drawn to end. A minimum width keeps instantaneous faults visible.
fn bar_end_s(bar: &FaultBar, data: &ChartData) -> f64 {
    bar.until_s.max(bar.from_s + data.seconds * 0.004).min(data.seconds)
}

fn render_curves(data: &ChartData, curves: &[CurveSpec], scale: AxisScale) -> Result<SvgContent> {
    let values = curves.iter().flat_map(|curve| data.points.iter().filter_map(curve.value));
    let top = values.clone().fold(0.0, f64::max);
    render_svg(CURVE_HEIGHT, |area| {
        let mut builder = ChartBuilder::on(area);
        builder.margin_top(8).margin_right(RIGHT_MARGIN).x_label_area_size(24).y_label_area_size(LEFT_MARGIN);
        let time = 0.0..data.seconds;
        match scale {
            AxisScale::Milliseconds => {
                let low = values.clone().filter(|value| *value > 0.0).fold(1.0, f64::min).max(0.01);
                let high = top.max(low * 10.0) * 1.2;
                let mut chart = builder.build_cartesian_2d(time, (low..high).log_scale()).map_err(chart_error)?;
                draw_curves(&mut chart, data, curves, (low, high), 4)
            }
            _ => {
                let high = if matches!(scale, AxisScale::Percent) { 105.0 } else { (top * 1.1).max(1.0) };
                let mut chart = builder.build_cartesian_2d(time, 0.0..high).map_err(chart_error)?;
                draw_curves(&mut chart, data, curves, (0.0, high), 5)
            }
        }
    })
}

fn draw_curves<Y>(
    chart: &mut SvgChart<'_, '_, Y>,
    data: &ChartData,
    curves: &[CurveSpec],
    (low, high): (f64, f64),
    labels: usize,
) -> Result<()>
where
    Y: Ranged<ValueType = f64> + ValueFormatter<f64>,
{
    shade_fault_windows(chart, data, low, high)?;
    draw_grid(chart, labels)?;
    for curve in curves {
        let points: Vec<(f64, Option<f64>)> =
            data.points.iter().map(|point| (point.at_s, (curve.value)(point))).collect();
        for segment in points.split(|(_, value)| value.is_none()) {
            let line = segment.iter().filter_map(|(at_s, value)| Some((*at_s, value.map(|value| value.max(low))?)));
            chart.draw_series(LineSeries::new(line, curve.color.stroke_width(2))).map_err(chart_error)?;
        }
    }
    Ok(())
}

/// The timeline's layout, in lanes from the top: phases, members, leaders.
struct TimelineLayout {
    members: Vec<MemberRow>,
    lanes: usize,
}

/// The lanes of the timeline that belong to one member.
struct MemberRow {
    name: String,
    first_lane: usize,
    lane_count: usize,
}

impl TimelineLayout {
    fn new(data: &ChartData) -> TimelineLayout {
        let mut next_lane = 1;
        let mut members = Vec::new();
        for member in &data.members {
            let lanes = data.bars.iter().filter(|bar| bar.member == *member).map(|bar| bar.lane + 1).max();
            let lanes = lanes.unwrap_or(1).min(MAX_LANES);
            members.push(MemberRow { name: member.to_string(), first_lane: next_lane, lane_count: lanes });
            next_lane += lanes;
        }
        TimelineLayout { members, lanes: next_lane + 1 }
    }
}

fn render_timeline(data: &ChartData) -> Result<SvgContent> {
    let layout = TimelineLayout::new(data);
    let height = (layout.lanes as f64 * LANE_HEIGHT) as u32 + 32;
    render_svg(height, |area| {
        let mut builder = ChartBuilder::on(area);
        builder.margin_top(8).margin_right(RIGHT_MARGIN).margin_left(LEFT_MARGIN).x_label_area_size(24);
        let mut chart = builder.build_cartesian_2d(0.0..data.seconds, layout.lanes as f64..0.0).map_err(chart_error)?;
        draw_grid(&mut chart, 0)?;
        let draw_row_name = |text: &str, lane: f64| {
            let (x, y) = chart.backend_coord(&(0.0, lane));
            let style = font(12, &TEXT_COLOR).pos(Pos::new(HPos::Right, VPos::Center));
            area.draw(&Text::new(text.to_owned(), (x - 8, y), style)).map_err(chart_error)
        };
        draw_row_name("phases", 0.5)?;
        for row in &layout.members {
            draw_row_name(&row.name, row.first_lane as f64 + row.lane_count as f64 / 2.0)?;
        }
        draw_row_name("new leaders", layout.lanes as f64 - 0.5)?;
        draw_phases(area, &mut chart, data)?;
        draw_bars(area, &mut chart, data, &layout)?;
        draw_leader_changes(&mut chart, data, layout.lanes as f64)
    })
}

/// Draws text to the right of a point, or to its left if the point is near the right edge.
fn draw_label(
    area: &SvgArea<'_>,
    chart: &TimelineChart<'_, '_>,
    text: &str,
    (at_s, lane): (f64, f64),
    data: &ChartData,
) -> Result<()> {
    let (x, y) = chart.backend_coord(&(at_s, lane));
    let (side, shift) = if at_s > data.seconds * 0.85 { (HPos::Right, -4) } else { (HPos::Left, 4) };
    let style = font(11, &TEXT_COLOR).pos(Pos::new(side, VPos::Center));
    area.draw(&Text::new(text.to_owned(), (x + shift, y), style)).map_err(chart_error)
}

fn draw_phases(area: &SvgArea<'_>, chart: &mut TimelineChart<'_, '_>, data: &ChartData) -> Result<()> {
    for span in &data.phases {
        let edge = PathElement::new([(span.from_s, 0.0), (span.from_s, 1.0)], MUTED_COLOR.stroke_width(1));
        chart.draw_series([edge]).map_err(chart_error)?;
        // Short phases, such as healing, get no label, because it would overlap the next one.
        if span.until_s - span.from_s > data.seconds * 0.06 {
            draw_label(area, chart, span.phase.name(), (span.from_s, 0.5), data)?;
        }
    }
    Ok(())
}

fn draw_bars(
    area: &SvgArea<'_>,
    chart: &mut TimelineChart<'_, '_>,
    data: &ChartData,
    layout: &TimelineLayout,
) -> Result<()> {
    for bar in &data.bars {
        let name = bar.member.to_string();
        let Some(row) = layout.members.iter().find(|row| row.name == name) else { continue };
        let lane = (row.first_lane + bar.lane.min(row.lane_count - 1)) as f64;
        let corners = [(bar.from_s, lane + 0.12), (bar_end_s(bar, data), lane + 0.88)];
        chart.draw_series([Rectangle::new(corners, layer_color(bar.layer).filled())]).map_err(chart_error)?;
        draw_label(area, chart, bar.kind, (bar.from_s, lane + 0.5), data)?;
    }
    Ok(())
}

fn draw_leader_changes(chart: &mut TimelineChart<'_, '_>, data: &ChartData, lanes: f64) -> Result<()> {
    let tick = |at_s: f64| PathElement::new([(at_s, lanes - 0.85), (at_s, lanes - 0.15)], BLUE.stroke_width(2));
    chart.draw_series(data.leader_changes.iter().map(|change| tick(change.at_s))).map(drop).map_err(chart_error)
}

/// Returns the bar color of a fault layer. All colors are light enough for dark text to be readable on them.
fn layer_color(layer: FaultLayer) -> RGBColor {
    match layer {
        FaultLayer::Process => RGBColor(0xff, 0xc1, 0xba),
        FaultLayer::Network => RGBColor(0xff, 0xd8, 0xb5),
        FaultLayer::Disk => RGBColor(0xe2, 0xcf, 0xff),
        FaultLayer::Clock => RGBColor(0xb6, 0xe3, 0xff),
        FaultLayer::Resource => RGBColor(0xb3, 0xf0, 0xe4),
        FaultLayer::Operator | FaultLayer::Everything => RGBColor(0xd0, 0xd7, 0xde),
    }
}
