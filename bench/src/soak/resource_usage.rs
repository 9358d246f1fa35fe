//! Tracks each member's resident memory, open descriptors and disk usage over time, and checks that they level off.

use anyhow::{Context, Result, anyhow};
use docent_chaos::client::NodeClient;
use docent_chaos::test_cluster::{MemberProcess, TestCluster};
use plotters::prelude::*;
use std::collections::BTreeSet;
use std::path::Path;

/// The initial fraction of a run that is ignored, because caches are filling and the first models are being trained.
const WARM_UP_FRACTION: f64 = 1.0 / 3.0;
/// Relative growth between the first and the last window that is below this fraction counts as noise.
const NOISE_FRACTION: f64 = 0.10;
/// A series is leveling off when its latest growth is less than this fraction of its earlier growth.
const LEVELING_OFF_RATIO: f64 = 0.6;
/// The time at the end of a run in which memory must be level.
const FINAL_PERIOD_S: f64 = 600.0;
const CHART_SIZE: (u32, u32) = (960, 260);
const COLORS: [RGBColor; 6] = [
    RGBColor(0x09, 0x69, 0xda),
    RGBColor(0xbc, 0x4c, 0x00),
    RGBColor(0x1a, 0x7f, 0x37),
    RGBColor(0x82, 0x50, 0xdf),
    RGBColor(0xcf, 0x22, 0x2e),
    RGBColor(0x65, 0x6d, 0x76),
];

/// The resource usage of one process at one point in time.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct ResourceUsage {
    /// Anonymous resident memory in MiB. Unlike file-backed pages, it cannot be dropped under memory pressure.
    pub(crate) memory_mib: f64,
    /// The part of that memory in caches and buffers, according to the node's gauges.
    pub(crate) caches_mib: f64,
    /// Open file descriptors, without those of the store's current tables. These grow with the stored data, up to
    /// `store.files_max`.
    pub(crate) descriptors: f64,
    /// The disk space allocated to the data directory, in MiB.
    pub(crate) disk_mib: f64,
}

impl ResourceUsage {
    /// Samples the current usage of `member`.
    ///
    /// # Errors
    /// Fails if the member is not running or `/proc` or its metrics cannot be read.
    pub(crate) fn sample(member: &MemberProcess) -> Result<ResourceUsage> {
        let pid = member.pid().with_context(|| format!("{} is not running", member.name))?;
        let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
        let anonymous = status.lines().find_map(|line| line.strip_prefix("RssAnon:")?.split_whitespace().next());
        let kib: f64 = anonymous.context("/proc has no RssAnon")?.parse()?;
        let descriptors = count_descriptors(&format!("/proc/{pid}/fd"))? as f64;
        let is_node = !member.query_addr.is_empty();
        let cache_bytes: f64 = if is_node {
            NodeClient::new(&member.query_addr).memory_parts("docent_memory_used_bytes")?.values().sum()
        } else {
            0.0
        };
        Ok(ResourceUsage {
            memory_mib: kib / 1024.0,
            caches_mib: cache_bytes / f64::from(1 << 20),
            descriptors,
            disk_mib: allocated_bytes(&member.data_dir) as f64 / f64::from(1 << 20),
        })
    }
}

/// Counts the descriptors in a process's `fd` directory, except one for each table of the store. A table that was
/// deleted or is open twice still counts, because that may be a leak.
fn count_descriptors(dir: &str) -> Result<usize> {
    let mut count = 0;
    let mut tables = BTreeSet::new();
    for entry in std::fs::read_dir(dir)? {
        // The descriptor may have been closed since it was listed.
        let Ok(target) = std::fs::read_link(entry?.path()) else { continue };
        count += 1;
        if target.parent().is_some_and(|parent| parent.ends_with("tables")) && target.exists() {
            tables.insert(target);
        }
    }
    Ok(count - tables.len())
}

/// Returns the bytes allocated to the files under `path`. Files that are deleted during the scan are not counted.
pub(crate) fn allocated_bytes(path: &Path) -> u64 {
    use std::os::unix::fs::MetadataExt;
    let Ok(entries) = std::fs::read_dir(path) else { return 0 };
    let mut total = 0;
    for entry in entries.flatten() {
        let Ok(metadata) = entry.metadata() else { continue };
        total += if metadata.is_dir() { allocated_bytes(&entry.path()) } else { metadata.blocks() * 512 };
    }
    total
}

/// One metric of one process over time, as pairs of seconds since the start and value.
pub(crate) type TimeSeries = Vec<(f64, f64)>;

/// A chart of one metric for every member.
#[derive(Clone, Debug)]
pub(crate) struct ResourceChart {
    /// The metric and its unit, such as `resident memory, MiB`.
    pub(crate) name: &'static str,
    /// One curve per member.
    pub(crate) curves: Vec<(String, TimeSeries)>,
}

impl ResourceChart {
    /// Returns the highest value of any member.
    pub(crate) fn peak(&self) -> f64 {
        let points = self.curves.iter().flat_map(|(_, curve)| curve);
        points.map(|(_, value)| *value).fold(0.0, f64::max)
    }

    /// Returns a violation for each member whose value ever exceeded `bound`.
    pub(crate) fn limit_violations(&self, bound: f64) -> Vec<String> {
        let mut violations = Vec::new();
        for (member, curve) in &self.curves {
            let peak = curve.iter().map(|(_, value)| *value).fold(0.0, f64::max);
            if peak > bound {
                violations.push(format!("{member}: {} reached {peak:.0}; the limit is {bound:.0}", self.name));
            }
        }
        violations
    }
}

/// All usage samples of a run.
#[derive(Clone, Debug, Default)]
pub(crate) struct UsageHistory {
    samples: Vec<UsageSample>,
}

#[derive(Clone, Debug)]
struct UsageSample {
    at_s: f64,
    /// The number of events acknowledged by that time.
    events: u64,
    is_training: bool,
    members: Vec<(String, ResourceUsage)>,
}

impl UsageHistory {
    /// Samples the usage of every member. `events` is the number of events acknowledged so far.
    ///
    /// # Errors
    /// Fails if a member is not running or `/proc` or its metrics cannot be read.
    pub(crate) fn sample(&mut self, cluster: &TestCluster, at_s: f64, events: u64, is_training: bool) -> Result<()> {
        let members = cluster.coordinators.iter().chain(&cluster.nodes);
        let members =
            members.map(|member| Ok((member.name.clone(), ResourceUsage::sample(member)?))).collect::<Result<_>>()?;
        self.samples.push(UsageSample { at_s, events, is_training, members });
        Ok(())
    }

    /// Returns one chart per metric. Disk usage is shown per event, because it is expected to grow with the number of
    /// stored events. The other metrics are absolute.
    pub(crate) fn charts(&self) -> [ResourceChart; 4] {
        let mut between_jobs = self.clone();
        between_jobs.samples.retain(|sample| !sample.is_training);
        [
            self.chart("resident memory, MiB", |usage, _| usage.memory_mib),
            between_jobs.chart("memory between jobs, without caches and buffers, MiB", |usage, _| {
                usage.memory_mib - usage.caches_mib
            }),
            self.chart("open descriptors", |usage, _| usage.descriptors),
            self.chart("disk, KiB per event", |usage, events| usage.disk_mib * 1024.0 / events.max(1) as f64),
        ]
    }

    /// Builds one chart. `metric` computes a value from a member's usage and the number of events at that time.
    fn chart(&self, name: &'static str, metric: fn(&ResourceUsage, u64) -> f64) -> ResourceChart {
        let members = self.samples.first().map(|sample| sample.members.as_slice()).unwrap_or_default();
        let mut curves = Vec::new();
        for (index, (member, _)) in members.iter().enumerate() {
            let mut curve = TimeSeries::new();
            for sample in &self.samples {
                if let Some((_, usage)) = sample.members.get(index) {
                    curve.push((sample.at_s, metric(usage, sample.events)));
                }
            }
            curves.push((member.clone(), curve));
        }
        ResourceChart { name, curves }
    }
}

/// The medians of a curve over four equal windows after the warm-up.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct GrowthTrend {
    /// The median of each window, oldest first.
    pub(crate) medians: [f64; 4],
}

impl GrowthTrend {
    /// Computes the trend of a series. Returns `None` if any window has fewer than three points.
    pub(crate) fn from_series(curve: &TimeSeries) -> Option<GrowthTrend> {
        let (first_s, _) = *curve.first()?;
        let (last_s, _) = *curve.last()?;
        let warm_up_end_s = first_s + (last_s - first_s) * WARM_UP_FRACTION;
        let window_s = (last_s - warm_up_end_s) / 4.0;

        let mut medians = [0.0; 4];
        for (index, median) in medians.iter_mut().enumerate() {
            let start_s = warm_up_end_s + window_s * index as f64;
            let end_s = warm_up_end_s + window_s * (index + 1) as f64;
            *median = median_between(curve, start_s, end_s)?;
        }
        Some(GrowthTrend { medians })
    }

    /// Returns true if the series grew in every window, by more than noise in total, and is not leveling off.
    pub(crate) fn is_unbounded(&self) -> bool {
        let [first, second, third, fourth] = self.medians;
        let is_rising = first < second && second < third && third < fourth;
        is_rising && fourth - first > first * NOISE_FRACTION && fourth - third > (second - first) * LEVELING_OFF_RATIO
    }
}

/// Returns the median of the values in a window, or `None` if it has fewer than three.
fn median_between(curve: &TimeSeries, start_s: f64, end_s: f64) -> Option<f64> {
    let points = curve.iter().filter(|(at_s, _)| (start_s..=end_s).contains(at_s));
    let values: Vec<f64> = points.map(|(_, value)| *value).collect();
    (values.len() >= 3).then(|| crate::cpu_usage::median(&values))
}

/// Returns how much a curve grows per minute in its last ten minutes. The curve has samples only from the pauses
/// between training jobs, so a gap of at least `job_gap_s` seconds starts a new pause. Returns `None` unless the ten
/// minutes have samples from two pauses that can be compared.
///
/// Memory falls for a while after each job, so a line through all points would depend on when the last job ended. This
/// is the seasonal Theil-Sen estimator: the median slope between points that are equally far into different pauses.
pub(crate) fn final_growth_per_minute(curve: &TimeSeries, job_gap_s: f64) -> Option<f64> {
    let (end_s, _) = *curve.last()?;
    let pauses: Vec<_> = curve.chunk_by(|(earlier_s, _), (later_s, _)| later_s - earlier_s < job_gap_s).collect();
    let mut slopes = Vec::new();
    for (index, earlier_pause) in pauses.iter().enumerate() {
        let pairs = pauses[index + 1..].iter().flat_map(|later_pause| earlier_pause.iter().zip(*later_pause));
        for ((earlier_s, earlier), (later_s, later)) in pairs {
            if *earlier_s >= end_s - FINAL_PERIOD_S {
                slopes.push(60.0 * (later - earlier) / (later_s - earlier_s));
            }
        }
    }
    (!slopes.is_empty()).then(|| crate::cpu_usage::median(&slopes))
}

/// Renders the charts as an HTML page.
///
/// # Errors
/// Fails if a chart cannot be drawn.
pub(crate) fn render_page(charts: &[ResourceChart]) -> Result<String> {
    let drawings = charts.iter().map(|chart| Ok((chart, draw(chart)?))).collect::<Result<Vec<_>>>()?;
    let page = maud::html! {
        (maud::DOCTYPE)
        html lang="en" {
            head { meta charset="utf-8"; title { "Docent: soak" } style { "body{font-family:sans-serif;margin:2rem}" } }
            body {
                h1 { "Resource usage of each member under steady load" }
                @for (chart, drawing) in &drawings {
                    h2 { (chart.name) }
                    p { @for ((name, _), ink) in chart.curves.iter().zip(COLORS.iter().cycle()) {
                        span style=(format!("color:rgb({},{},{});margin-right:1rem", ink.0, ink.1, ink.2)) { "— " (name) }
                    } }
                    (maud::PreEscaped(drawing))
                }
            }
        }
    };
    Ok(page.into_string())
}

fn draw(figure: &ResourceChart) -> Result<String> {
    let draw_error = |error: String| anyhow!("a chart cannot be drawn: {error}");
    let mut svg = String::new();
    let points = figure.curves.iter().flat_map(|(_, curve)| curve);
    let seconds = points.map(|(at_s, _)| *at_s).fold(1.0, f64::max);
    let top = figure.peak();
    {
        let area = SVGBackend::with_string(&mut svg, CHART_SIZE).into_drawing_area();
        let mut builder = ChartBuilder::on(&area);
        builder.margin(8).x_label_area_size(24).y_label_area_size(72);
        let mut chart = builder
            .build_cartesian_2d(0.0..seconds / 60.0, 0.0..top * 1.1 + 0.1)
            .map_err(|error| draw_error(error.to_string()))?;
        let minutes = |value: &f64| format!("{value:.0} min");
        chart
            .configure_mesh()
            .disable_x_mesh()
            .x_label_formatter(&minutes)
            .draw()
            .map_err(|error| draw_error(error.to_string()))?;
        for ((_, curve), color) in figure.curves.iter().zip(COLORS.iter().cycle()) {
            let line = LineSeries::new(curve.iter().map(|(at, value)| (at / 60.0, *value)), color.stroke_width(2));
            chart.draw_series(line).map_err(|error| draw_error(error.to_string()))?;
        }
        area.present().map_err(|error| draw_error(error.to_string()))?;
    }
    Ok(svg)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn curve(value: impl Fn(f64) -> f64) -> TimeSeries {
        (0..120).map(|at| (f64::from(at) * 10.0, value(f64::from(at) / 120.0))).collect()
    }

    #[test]
    fn a_leak_is_unbounded_and_a_filling_cache_is_not() {
        let is_unbounded = |value: fn(f64) -> f64| GrowthTrend::from_series(&curve(value)).unwrap().is_unbounded();
        assert!(is_unbounded(|t| 300.0 + 200.0 * t), "a steady leak should count as unbounded growth");
        assert!(is_unbounded(|t| 300.0 * 2.0_f64.powf(t)), "an accelerating leak should count as unbounded growth");
        assert!(
            !is_unbounded(|t| 300.0 + 400.0 * (1.0 - (-6.0 * t).exp())),
            "a cache that fills up should not count as unbounded growth"
        );
        assert!(
            !is_unbounded(|t| 300.0 + 50.0 * (t * 40.0).sin()),
            "a buffer that is emptied periodically should not count as unbounded growth"
        );
        assert!(!is_unbounded(|t| 300.0 + 10.0 * t), "growth within the noise should not count as unbounded");
        assert_eq!(GrowthTrend::from_series(&vec![(0.0, 1.0)]), None);
    }

    /// Returns [`final_growth_per_minute`] of a simulated run, which alternates one minute of training with a pause of
    /// two minutes.
    fn final_growth(minutes: u32, mib_at_minute: impl Fn(f64) -> f64) -> Option<f64> {
        let seconds = (0..=60 * minutes).step_by(5).filter(|at_s| at_s % 180 >= 60).map(f64::from);
        let curve: TimeSeries = seconds.map(|at_s| (at_s, mib_at_minute(at_s / 60.0))).collect();
        final_growth_per_minute(&curve, 15.0).map(|growth| (growth * 100.0).round() / 100.0)
    }

    #[test]
    fn final_growth_shows_a_slowed_rise_but_not_the_warm_up() {
        assert_eq!(final_growth(30, |minute| 9.0 * minute.min(15.0) + 6.0 * minute), Some(6.0));
        assert_eq!(final_growth(30, |minute| 15.0 * minute.min(20.0)), Some(0.0));
        assert_eq!(final_growth(2, |minute| minute), None);
    }

    #[test]
    fn final_growth_does_not_depend_on_when_the_last_job_ended() {
        let left_by_job = |minute: f64| 7.5 * (3.0 - minute % 3.0);
        for minutes in 30..33 {
            assert_eq!(final_growth(minutes, left_by_job), Some(0.0));
            assert_eq!(final_growth(minutes, |minute| left_by_job(minute) + 1.1 * minute), Some(1.1));
            assert_eq!(final_growth(minutes, |minute| left_by_job(minute) + 3.3 * (minute / 3.0).floor()), Some(1.1));
        }
    }

    #[test]
    fn charts_show_disk_usage_per_event_and_name_their_members() {
        let usage = |mib: f64| ResourceUsage { memory_mib: 100.0, caches_mib: 10.0, descriptors: 50.0, disk_mib: mib };
        let members = |at: u64| vec![("node-1".to_owned(), usage(at as f64))];
        let sample =
            |at: u64| UsageSample { at_s: at as f64, events: at * 1_024, is_training: at > 2, members: members(at) };
        let history = UsageHistory { samples: (1..=20).map(sample).collect() };
        let charts = history.charts();
        assert_eq!(charts[0].limit_violations(100.0), Vec::<String>::new());
        let above = charts[0].limit_violations(99.0);
        assert_eq!(above, ["node-1: resident memory, MiB reached 100; the limit is 99"]);
        assert_eq!(charts[1].curves[0].1, [(1.0, 90.0), (2.0, 90.0)]);
        assert!(charts[3].curves[0].1.iter().all(|(_, value)| (value - 1.0).abs() < 1e-9));
        let page = render_page(&charts).unwrap();
        assert!(page.contains("node-1") && page.matches("<svg").count() == 4);
    }
}
