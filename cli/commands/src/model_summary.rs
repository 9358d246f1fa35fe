//! Formats the result of a training job: the version, its headline figure and the cluster's notes on it.

use crate::output;
use docent_proto::convert::metadata::settings_from_proto;
use docent_proto::v1;
use docent_types::quality::headline::QualityHeadline;
use docent_types::quality::lists::ListReport;

/// Returns true if the version continues from another one.
pub(crate) fn is_incremental(model: &v1::Model) -> bool {
    let settings = settings_from_proto(model.settings.as_ref());
    settings.get("incremental") == Some(true) && settings.0.contains_key("warm_from")
}

/// Returns the figure by which a version is presented, or `None` if nothing was held out.
pub(crate) fn headline(model: &v1::Model) -> Option<QualityHeadline> {
    QualityHeadline::from_metrics(&model.metrics, is_incremental(model))
}

/// Returns the lines of a version's headline and its warnings, or of the reason why it has none.
pub(crate) fn headline_lines(model: &v1::Model) -> Vec<String> {
    let Some(headline) = headline(model) else { return output::wrap_text(not_evaluated_message(model)) };
    let mut lines = output::wrap_text(&headline.to_string());
    for warning in &headline.warnings {
        lines.extend(output::wrap_text(&format!("warning: {warning}")));
    }
    lines
}

/// Returns the lines on each kind of list except personal ones, whose figure is the headline.
pub(crate) fn list_lines(model: &v1::Model) -> Vec<String> {
    let [_personal, others @ ..] = ListReport::from_metrics(&model.metrics, is_incremental(model));
    others.iter().flat_map(|report| output::wrap_text(&report.text)).collect()
}

/// Explains why a version has no metrics.
pub(crate) fn not_evaluated_message(model: &v1::Model) -> &'static str {
    if is_incremental(model) {
        return "not measured: too few likes have arrived since the version from which it continues";
    }
    if settings_from_proto(model.settings.as_ref()).is_zero("holdout") {
        return "not measured: nothing was held out, because of --holdout 0, which daily training repeats";
    }
    "not measured: no user has enough likes yet to evaluate a model or to fit a ranker; later jobs will try again"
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
    lines.extend(list_lines(model));

    let mut notes: Vec<&str> = model.comparison.split("; ").collect();
    if let Some(headline) = headline(model) {
        // The cluster's notes begin with the headline and its warnings. They are printed last, where a reader looks.
        let headline_note_count = (1 + headline.warnings.len()).min(notes.len());
        notes.rotate_left(headline_note_count);
    } else {
        lines.extend(output::wrap_text(not_evaluated_message(model)));
    }
    lines.extend(notes.into_iter().flat_map(output::wrap_text));
    lines.join("\n")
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
