//! Curves of a job's course. Steps may be thinned out, so that what is of one pass is a difference of steps over a difference of passes.

use docent_proto::v1;

/// A drawing: what its axes are, its curves, and what it says in words.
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

/// A curve with its name.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct ChartCurve {
    pub(super) name: String,
    pub(super) points: Vec<(f64, f64)>,
}

/// Two steps of the course that follow each other.
struct ProgressInterval<'a> {
    phase: &'a str,
    epoch: u32,
    /// Passes done in it, 0 where another phase began.
    epoch_count: u32,
    end_seconds: f64,
    seconds: f64,
    bytes: f64,
    waited_seconds: f64,
    worker_count: f64,
    loss: Option<f64>,
}

/// The drawings of a course that say something; `positives` are what one pass goes over.
pub(super) fn build_charts(course: &[v1::ProgressSample], positives: Option<f64>) -> Vec<ReportChart> {
    let stretches = progress_intervals(course);
    let of_passes = |value: &dyn Fn(&ProgressInterval<'_>) -> Option<f64>| curves_by_phase(&stretches, value);
    let rate = |stretch: &ProgressInterval<'_>| {
        let passes = f64::from(stretch.epoch_count);
        Some(positives? * passes / stretch.seconds).filter(|rate| stretch.epoch_count > 0 && rate.is_finite())
    };
    let once = |stretch: &ProgressInterval<'_>| {
        (stretch.epoch_count > 0).then(|| stretch.seconds / f64::from(stretch.epoch_count))
    };
    let over_time = |name: &str, value: &dyn Fn(&ProgressInterval<'_>) -> f64| {
        let finite = stretches.iter().filter(|stretch| stretch.end_seconds.is_finite() && stretch.seconds.is_finite());
        let points = finite.map(|stretch| (stretch.end_seconds, value(stretch))).collect();
        vec![ChartCurve { name: name.to_owned(), points }]
    };
    let mut exchanged = 0.0;
    let mut bytes = over_time("bytes", &|stretch| stretch.bytes);
    for (_, value) in bytes.iter_mut().flat_map(|curve| &mut curve.points) {
        exchanged += *value / f64::from(1 << 20);
        *value = exchanged;
    }
    let waits = |stretch: &ProgressInterval<'_>| {
        let all = stretch.worker_count * stretch.seconds;
        if all > 0.0 { (100.0 * stretch.waited_seconds / all).clamp(0.0, 100.0) } else { 0.0 }
    };
    let figures = [
        ReportChart {
            title: "Objective",
            description: "Training loss after each pass. Held-out data is excluded while the model is being evaluated.",
            x_label: "pass",
            y_label: "loss",
            is_from_zero: false,
            curves: of_passes(&|stretch| stretch.loss),
        },
        ReportChart {
            title: "Time of a pass",
            description: "Seconds that each pass took.",
            x_label: "pass",
            y_label: "seconds",
            is_from_zero: true,
            curves: of_passes(&once),
        },
        ReportChart {
            title: "Throughput",
            description: "Positives processed per second in each pass, summed over all hosts.",
            x_label: "pass",
            y_label: "positives/s",
            is_from_zero: true,
            curves: of_passes(&rate),
        },
        ReportChart {
            title: "Exchanged between nodes",
            description: "Bytes that hosts have pulled from one another since the attempt began.",
            x_label: "seconds",
            y_label: "MiB",
            is_from_zero: true,
            curves: bytes,
        },
        ReportChart {
            title: "Waiting for the slowest host",
            description: "Share of time that hosts spend waiting for the slowest host after answering the driver.",
            x_label: "seconds",
            y_label: "% of time",
            is_from_zero: true,
            curves: over_time("waiting", &waits),
        },
    ];
    let is_drawn = |figure: &ReportChart| figure.curves.iter().any(|curve| curve.points.len() > 1);
    figures.into_iter().filter(is_drawn).collect()
}

fn progress_intervals(course: &[v1::ProgressSample]) -> Vec<ProgressInterval<'_>> {
    let empty = v1::ProgressSample { progress: Some(v1::JobProgress::default()), ..v1::ProgressSample::default() };
    let mut last = &empty;
    let mut stretches = Vec::with_capacity(course.len());
    for step in course {
        let (Some(now), Some(before)) = (&step.progress, &last.progress) else { continue };
        let begins = if now.phase == before.phase { before.epoch } else { 0 };
        stretches.push(ProgressInterval {
            phase: &now.phase,
            epoch: now.epoch,
            epoch_count: if is_epoch_phase(&now.phase) { now.epoch.saturating_sub(begins) } else { 0 },
            end_seconds: now.seconds,
            seconds: (now.seconds - before.seconds).max(0.0),
            bytes: now.bytes.saturating_sub(before.bytes) as f64,
            waited_seconds: (step.waited_seconds - last.waited_seconds).max(0.0),
            worker_count: f64::from(step.workers),
            loss: now.loss.filter(|_| is_epoch_phase(&now.phase)),
        });
        last = step;
    }
    stretches
}

/// Phases of which each step is one more pass over the data.
fn is_epoch_phase(phase: &str) -> bool {
    ["train", "count"].iter().any(|start| phase.starts_with(start))
}

/// A curve for each phase that has values, by pass.
fn curves_by_phase(
    stretches: &[ProgressInterval<'_>],
    value: &dyn Fn(&ProgressInterval<'_>) -> Option<f64>,
) -> Vec<ChartCurve> {
    let mut curves: Vec<ChartCurve> = Vec::new();
    for stretch in stretches.iter().filter(|stretch| stretch.epoch > 0) {
        let Some(value) = value(stretch).filter(|value| value.is_finite()) else { continue };
        let point = (f64::from(stretch.epoch), value);
        match curves.iter_mut().find(|curve| curve.name == stretch.phase) {
            Some(curve) => curve.points.push(point),
            None => curves.push(ChartCurve { name: stretch.phase.to_owned(), points: vec![point] }),
        }
    }
    curves
}
