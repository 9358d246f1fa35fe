//! What a training job did about its optional sequence model, as metrics of the version and in words.

use super::SIGNIFICANCE_STANDARD_ERRORS;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The number of training events of users whose events have an order.
pub const ORDERED_EVENTS: &str = "sequence.ordered_events";
/// The number of events that the evaluated model predicted in each epoch: the newest that the budget allows.
pub const TRAINED_EVENTS: &str = "sequence.trained_events";
/// The number of epochs that the budget allows.
pub const EPOCHS: &str = "sequence.epochs";
/// The estimated CPU seconds of those epochs. For [`SequenceStatus::OverBudget`], the smallest budget that would do.
pub const CPU_SECONDS: &str = "sequence.cpu_seconds";
/// The cross-validated gain in NDCG@20 that the model gives the linear ranker, and its standard error.
pub const GAIN_METRICS: [&str; 2] = ["sequence.gain", "sequence.gain.standard_error"];

/// Whether a version has a sequence model, and why not.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SequenceStatus {
    /// The budget was 0.
    Disabled = 0,
    /// It was trained, and is part of the version.
    Kept = 1,
    /// It did not improve the ranking of held-out events, in this job or in the one whose choices it reuses.
    Dropped = 2,
    /// It was skipped because too few events have an order.
    TooFewEvents = 3,
    /// It was skipped because the budget allowed too few epochs. Only stored versions have this status.
    OverBudget = 4,
}

impl SequenceStatus {
    /// Returns the status that is stored as this number.
    pub(crate) fn from_number(number: u64) -> Option<SequenceStatus> {
        let all = [Self::Disabled, Self::Kept, Self::Dropped, Self::TooFewEvents, Self::OverBudget];
        all.into_iter().find(|status| *status as u64 == number)
    }
}

/// Says whether the sequence model was kept, dropped or skipped, and why.
pub(super) fn describe(metrics: &BTreeMap<String, f64>, status: SequenceStatus) -> Option<String> {
    let gain = match GAIN_METRICS.map(|name| metrics.get(name)) {
        [Some(gain), error] => format!(": {gain:+.4} ±{:.4}", SIGNIFICANCE_STANDARD_ERRORS * error.unwrap_or(&0.0)),
        [None, _] => String::new(),
    };
    let outcome = match status {
        SequenceStatus::Disabled => "skipped, because its budget is 0".to_owned(),
        SequenceStatus::Kept => {
            let events = metrics.get(TRAINED_EVENTS).map(|count| format!(" on {count} events")).unwrap_or_default();
            format!("kept, after {} epochs{events}{gain}", metrics.get(EPOCHS)?)
        }
        SequenceStatus::Dropped => format!("dropped, because it did not clearly improve the ranker{gain}"),
        SequenceStatus::TooFewEvents => {
            format!("skipped, because {} ordered events are too few", metrics.get(ORDERED_EVENTS)?)
        }
        SequenceStatus::OverBudget => {
            format!("skipped, because it needs a budget of at least {} CPU seconds", metrics.get(CPU_SECONDS)?)
        }
    };
    Some(format!("the sequence model was {outcome}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_status_is_described_with_its_reason() {
        let values = [(ORDERED_EVENTS, 900.0), (EPOCHS, 20.0), (CPU_SECONDS, 310.0), (GAIN_METRICS[0], 0.004)];
        let metrics: BTreeMap<String, f64> = values.map(|(name, value)| (name.to_owned(), value)).into();
        for (status, words) in [
            (SequenceStatus::Disabled, "skipped, because its budget is 0"),
            (SequenceStatus::Kept, "kept, after 20 epochs: +0.0040"),
            (SequenceStatus::Dropped, "dropped, because"),
            (SequenceStatus::TooFewEvents, "skipped, because 900 ordered events"),
            (SequenceStatus::OverBudget, "at least 310 CPU seconds"),
        ] {
            assert!(describe(&metrics, status).unwrap().contains(words), "{status:?}");
        }
    }
}
