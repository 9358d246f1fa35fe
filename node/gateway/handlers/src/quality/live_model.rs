//! The advice about how the live version was trained.

use super::warning;
use docent_api::data_quality::DataQualityWarning;
use docent_types::metadata::RegisteredModel;
use docent_types::quality::left_out_users;

/// With fewer likes, neither an evaluation nor a larger model would make a measurable difference.
const MIN_POSITIVES: f64 = 1_000.0;
/// Vectors count as small up to this length, a quarter of the default.
const MAX_SMALL_DIM: u16 = 16;

/// Says what keeps the live version smaller or less tested than the data allows.
pub(super) fn advice(live: &RegisteredModel) -> Vec<DataQualityWarning> {
    let mut found = Vec::from_iter(outgrown_settings(live));
    if let Some(message) = left_out_users::describe(&live.metrics) {
        let fix = "to train on everybody, add nodes or memory; memory_budget_bytes and train.memory_bytes_max limit it";
        found.push(warning("users_left_out", message, fix));
    }
    found
}

/// Names explicit settings that suit only a first try. Retraining repeats them however much the collection grows.
fn outgrown_settings(live: &RegisteredModel) -> Option<DataQualityWarning> {
    let positives = *live.metrics.get("positives")?;
    // The fix would replace an uploaded model, whose settings say nothing about how it was trained.
    if positives < MIN_POSITIVES || live.settings.upload_id().is_some() {
        return None;
    }
    let mut causes = Vec::new();
    if live.settings.holdout <= 0.0 {
        causes.push("--holdout 0, so it was not evaluated and has no learned ranker".to_owned());
    }
    if let Ok(dim) = live.settings.algorithm.get::<u16>("dim")
        && dim <= MAX_SMALL_DIM
    {
        causes.push(format!("--dim {dim}, which is far below the default"));
    }
    if causes.is_empty() {
        return None;
    }
    let message =
        format!("live version {} was trained on {positives} likes with {}", live.version, causes.join(", and with "));
    let fix =
        "retraining repeats these flags: run `docent train --wait` without them, and take them out of any schedule";
    Some(warning("outgrown_settings", message, fix))
}
