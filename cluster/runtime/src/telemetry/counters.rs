//! Creates counters at zero when a process starts.
//!
//! Prometheus computes rates from differences between samples. If a series first appears with the value 1, that first
//! increase is lost, and an alert on a rare failure never fires.

use docent_types::ErrorKind;
use metrics::Label;

/// Creates the counter `name` at zero for every combination of the values of its labels. Each entry of `labels` is a
/// label's name and its possible values. Series that exist already keep their values.
pub fn register_counter(name: &'static str, labels: &[(&'static str, &[&'static str])]) {
    let mut combinations: Vec<Vec<Label>> = vec![Vec::new()];
    for (label, values) in labels {
        let mut extended_combinations = Vec::new();
        for combination in &combinations {
            for value in *values {
                let mut extended = combination.clone();
                extended.push(Label::new(*label, *value));
                extended_combinations.push(extended);
            }
        }
        combinations = extended_combinations;
    }
    for combination in combinations {
        metrics::counter!(name, combination).increment(0);
    }
}

/// Returns the values of a label that says how an operation ended: `ok`, and the name of each kind of error.
pub fn outcome_labels() -> Vec<&'static str> {
    std::iter::once("ok").chain(ErrorKind::ALL.map(ErrorKind::name)).collect()
}
