//! Formats the result of a training job: the version, its main quality metrics and how it compares with baselines.

use crate::output;
use docent_proto::convert::metadata::settings_from_proto;
use docent_proto::v1;

/// Explains why a version has no metrics.
pub(crate) fn not_evaluated_message(model: &v1::Model) -> &'static str {
    let settings = settings_from_proto(model.settings.as_ref());
    if settings.get("incremental") == Some(true) && settings.0.contains_key("warm_from") {
        return "not measured: too few likes have arrived since the version from which it continues";
    }
    "not measured: nothing was held out (--holdout 0, or no user has enough positives: a holdout of 0.1 needs five)"
}

/// Formats one setting of a job or model. The result is empty if the setting is absent.
pub(crate) fn format_setting(settings: Option<&v1::TrainSettings>, key: &str) -> String {
    settings_from_proto(settings).0.get(key).map(ToString::to_string).unwrap_or_default()
}

/// Summarizes a finished job and its model. No line exceeds the width of [`output::wrap_text`].
pub fn format_summary(job: &v1::Job, model: &v1::Model) -> String {
    let progress = job.progress.clone().unwrap_or_default();
    let mut lines = vec![format!(
        "version {} is {}: trained in {:.1} s, {} exchanged between nodes",
        model.version,
        model.state,
        progress.seconds,
        output::format_bytes(progress.bytes)
    )];

    if main_metrics(model).is_empty() {
        lines.extend(output::wrap_text(not_evaluated_message(model)));
    } else {
        lines.extend(metrics_table(model));
    }
    lines.extend(output::wrap_text(&model.comparison));
    lines.join("\n")
}

/// Returns the lines of a table with a header and one row for each main metric.
fn metrics_table(model: &v1::Model) -> Vec<String> {
    let mut lines = vec![format!("  {:<10}  {:>6}  95 % interval", "metric", "value")];
    for (name, value) in main_metrics(model) {
        let mut line = format!("  {name:<10}  {value:.4}");
        if let Some(interval) = confidence_interval(model, name) {
            line += &format!("  {interval}");
        }
        lines.push(line);
    }
    lines
}

/// Returns the names and values of recall and NDCG at each cutoff. `docent evaluate` shows all other metrics.
fn main_metrics(model: &v1::Model) -> Vec<(&str, f64)> {
    let mut metrics = Vec::new();
    for (name, value) in &model.metrics {
        // A dot marks an interval's bound or a breakdown, as in `recall@10.low`.
        if (name.starts_with("recall@") || name.starts_with("ndcg@")) && !name.contains('.') {
            metrics.push((name.as_str(), *value));
        }
    }
    metrics
}

/// Formats each main metric as `name value (low to high)`.
pub(crate) fn format_main_metrics(model: &v1::Model) -> Vec<String> {
    main_metrics(model)
        .into_iter()
        .map(|(name, value)| format!("{name} {value:.4}{}", format_confidence_interval(model, name)))
        .collect()
}

/// Formats a metric's 95 % confidence interval as ` (low to high)`. The result is empty if the metric has none.
pub(crate) fn format_confidence_interval(model: &v1::Model, name: &str) -> String {
    confidence_interval(model, name).map(|interval| format!(" ({interval})")).unwrap_or_default()
}

fn confidence_interval(model: &v1::Model, name: &str) -> Option<String> {
    let low = model.metrics.get(&format!("{name}.low"))?;
    let high = model.metrics.get(&format!("{name}.high"))?;
    Some(format!("{low:.4} to {high:.4}"))
}
