//! Computes the report's curves from a job's progress samples.
//!
//! The cluster drops samples from long histories, so two consecutive samples may be several epochs apart. Values per
//! epoch are therefore averages over the interval between two samples.

use docent_proto::v1;

/// The data and labels of one chart.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct ReportChart {
    pub(super) title: &'static str,
    pub(super) description: &'static str,
    pub(super) x_label: &'static str,
    pub(super) y_label: &'static str,
    /// Whether the vertical axis begins at 0.
    pub(super) is_from_zero: bool,
    pub(super) curves: Vec<ChartCurve>,
}

/// A named series of `(x, y)` points.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct ChartCurve {
    pub(super) name: String,
    pub(super) points: Vec<(f64, f64)>,
}

/// What happened between two consecutive progress samples.
struct ProgressInterval<'a> {
    phase: &'a str,
    /// The epoch at the end of the interval.
    epoch: u32,
    /// The number of epochs that finished in the interval. It is 0 for phases without epochs.
    epoch_count: u32,
    /// The end of the interval, in seconds since the attempt started.
    end_seconds: f64,
    seconds: f64,
    bytes: f64,
    waited_seconds: f64,
    worker_count: f64,
    loss: Option<f64>,
}

impl ProgressInterval<'_> {
    fn seconds_per_epoch(&self) -> Option<f64> {
        (self.epoch_count > 0).then(|| self.seconds / f64::from(self.epoch_count))
    }

    fn positives_per_second(&self, positives_per_epoch: f64) -> Option<f64> {
        (self.epoch_count > 0).then(|| positives_per_epoch * f64::from(self.epoch_count) / self.seconds)
    }

    /// Returns the percentage of the workers' time that they spent waiting for the slowest one.
    fn waiting_percent(&self) -> f64 {
        let worker_seconds = self.worker_count * self.seconds;
        if worker_seconds > 0.0 { (100.0 * self.waited_seconds / worker_seconds).clamp(0.0, 100.0) } else { 0.0 }
    }
}

/// Builds the charts for a progress history, skipping those with too few points to draw a line. `positives` is the
/// number of positives that one epoch processes.
pub(super) fn build_charts(history: &[v1::ProgressSample], positives: Option<f64>) -> Vec<ReportChart> {
    let intervals = progress_intervals(history);

    let mut exchanged = ChartCurve { name: "bytes".to_owned(), points: Vec::new() };
    let mut waiting = ChartCurve { name: "waiting".to_owned(), points: Vec::new() };
    let mut exchanged_mib = 0.0;
    for interval in intervals.iter().filter(|interval| interval.end_seconds.is_finite() && interval.seconds.is_finite())
    {
        exchanged_mib += interval.bytes / f64::from(1 << 20);
        exchanged.points.push((interval.end_seconds, exchanged_mib));
        waiting.points.push((interval.end_seconds, interval.waiting_percent()));
    }

    let mut charts = vec![
        ReportChart {
            title: "Objective",
            description: "Training loss after each epoch. Held-out data is excluded until the model is evaluated.",
            x_label: "epoch",
            y_label: "loss",
            is_from_zero: false,
            curves: curves_by_phase(&intervals, |interval| interval.loss),
        },
        ReportChart {
            title: "Time per epoch",
            description: "Seconds that each epoch took.",
            x_label: "epoch",
            y_label: "seconds",
            is_from_zero: true,
            curves: curves_by_phase(&intervals, |interval| interval.seconds_per_epoch()),
        },
        ReportChart {
            title: "Throughput",
            description: "Positives processed per second in each epoch, summed over all workers.",
            x_label: "epoch",
            y_label: "positives/s",
            is_from_zero: true,
            curves: curves_by_phase(&intervals, |interval| interval.positives_per_second(positives?)),
        },
        ReportChart {
            title: "Exchanged between nodes",
            description: "Bytes that workers have pulled from one another since the attempt started.",
            x_label: "seconds",
            y_label: "MiB",
            is_from_zero: true,
            curves: vec![exchanged],
        },
        ReportChart {
            title: "Waiting for the slowest worker",
            description: "Share of time that workers spend waiting for the slowest one to finish a step.",
            x_label: "seconds",
            y_label: "% of time",
            is_from_zero: true,
            curves: vec![waiting],
        },
    ];
    charts.retain(|chart| chart.curves.iter().any(|curve| curve.points.len() > 1));
    charts
}

fn progress_intervals(history: &[v1::ProgressSample]) -> Vec<ProgressInterval<'_>> {
    let start = v1::ProgressSample { progress: Some(v1::JobProgress::default()), ..v1::ProgressSample::default() };
    let mut previous = &start;
    let mut intervals = Vec::with_capacity(history.len());
    for sample in history {
        let (Some(now), Some(before)) = (&sample.progress, &previous.progress) else { continue };
        let first_epoch = if now.phase == before.phase { before.epoch } else { 0 };
        intervals.push(ProgressInterval {
            phase: &now.phase,
            epoch: now.epoch,
            epoch_count: if is_epoch_phase(&now.phase) { now.epoch.saturating_sub(first_epoch) } else { 0 },
            end_seconds: now.seconds,
            seconds: (now.seconds - before.seconds).max(0.0),
            bytes: now.bytes.saturating_sub(before.bytes) as f64,
            waited_seconds: (sample.waited_seconds - previous.waited_seconds).max(0.0),
            worker_count: f64::from(sample.workers),
            loss: now.loss.filter(|_| is_epoch_phase(&now.phase)),
        });
        previous = sample;
    }
    intervals
}

/// Returns true for the phases that report once per pass over the data.
fn is_epoch_phase(phase: &str) -> bool {
    phase.starts_with("train") || phase.starts_with("count")
}

/// Returns one curve of `value` over epochs for each phase. Missing and non-finite values are skipped.
fn curves_by_phase(
    intervals: &[ProgressInterval<'_>],
    value: impl Fn(&ProgressInterval<'_>) -> Option<f64>,
) -> Vec<ChartCurve> {
    let mut curves: Vec<ChartCurve> = Vec::new();
    for interval in intervals.iter().filter(|interval| interval.epoch > 0) {
        let Some(value) = value(interval).filter(|value| value.is_finite()) else { continue };
        let point = (f64::from(interval.epoch), value);
        match curves.iter_mut().find(|curve| curve.name == interval.phase) {
            Some(curve) => curve.points.push(point),
            None => curves.push(ChartCurve { name: interval.phase.to_owned(), points: vec![point] }),
        }
    }
    curves
}
