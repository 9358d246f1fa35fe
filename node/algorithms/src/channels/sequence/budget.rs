//! Decides whether a composite model trains its sequence model, and for how long.
//!
//! The cost is estimated from the number of operations and never measured, because a clock would make the model depend
//! on the machine.

use docent_model::sequence::SequenceHyperparameters;
use docent_model::softmax::plan::steps_per_epoch;
use docent_types::quality::sequence::SequenceStatus;
use docent_types::training::SettingDefault::Fixed;
use docent_types::training::integer;

docent_types::settings! {
    /// Decision 0070 has the measurements.
    pub(crate) struct SequenceBudget {
        /// Estimated CPU seconds that a job may spend on its sequence model, on all nodes together; 0 turns it off
        sequence_budget: u32 = integer(0, 10_000_000), Fixed("200");
        /// Minimum number of events with an order, below which no sequence model is trained
        sequence_min_events: u32 = integer(1, 1 << 30), Fixed("50000");
    }
}

/// The rate of a step's matrix products on one core with AVX-512, if the rest of the step is charged to them.
const OPERATIONS_PER_SECOND: f64 = 70e9;
/// The evaluation run and the refit each get half of the budget.
const RUNS_PER_JOB: f64 = 2.0;
/// A model that the budget allows fewer epochs is not trained.
const MIN_EPOCHS: u32 = 5;

/// The numbers of training events on all workers.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct EventCounts {
    /// The events that follow another one of the same user.
    pub(crate) all: u64,
    /// Those of them whose user has events at different times.
    pub(crate) ordered: u64,
}

/// What the budget allows on some data.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct SequencePlan {
    /// [`SequenceStatus::Kept`] if the model is to be trained, and otherwise the reason to skip it.
    pub(crate) status: SequenceStatus,
    pub(crate) epochs: u32,
    /// The estimated cost of these epochs, or of the minimum number if that is more.
    pub(crate) cpu_seconds: f64,
}

/// Estimates the CPU seconds of one step. Each multiply-add of the forward pass has two more in the backward pass.
fn seconds_per_step(settings: &SequenceHyperparameters) -> f64 {
    let dim = f64::from(settings.base.dim);
    let outputs_per_event = f64::from(settings.base.negatives) + 3.0 * dim + 2.0 * f64::from(settings.hidden);
    6.0 * f64::from(settings.base.batch) * dim * outputs_per_event / OPERATIONS_PER_SECOND
}

impl SequenceBudget {
    /// Returns the number of steps that one run may take.
    pub(super) fn max_steps(&self, settings: &SequenceHyperparameters) -> u32 {
        (f64::from(self.sequence_budget) / RUNS_PER_JOB / seconds_per_step(settings)) as u32
    }

    pub(super) fn plan(&self, settings: &SequenceHyperparameters, events: EventCounts) -> SequencePlan {
        let steps = steps_per_epoch(&settings.base, events.all);
        let epochs = (self.max_steps(settings) / steps).min(settings.base.epochs.into());
        let status = if self.sequence_budget == 0 {
            SequenceStatus::Disabled
        } else if events.ordered < self.sequence_min_events.into() {
            SequenceStatus::TooFewEvents
        } else if epochs < MIN_EPOCHS {
            SequenceStatus::OverBudget
        } else {
            SequenceStatus::Kept
        };
        let step_count = RUNS_PER_JOB * f64::from(epochs.max(MIN_EPOCHS)) * f64::from(steps);
        SequencePlan { status, epochs, cpu_seconds: (step_count * seconds_per_step(settings)).ceil() }
    }
}

#[cfg(test)]
mod tests {
    use super::super::channel::default_hyperparameters;
    use super::*;

    fn plan(sequence_budget: u32, all: u64, ordered: u64) -> SequencePlan {
        let budget = SequenceBudget { sequence_budget, sequence_min_events: 50_000 };
        budget.plan(&default_hyperparameters().unwrap(), EventCounts { all, ordered })
    }

    #[test]
    fn larger_data_gets_fewer_epochs_until_the_model_is_skipped() {
        let [small, medium, large] = [150_000, 1_000_000, 5_000_000].map(|events| plan(200, events, events));
        assert_eq!((small.status, small.epochs), (SequenceStatus::Kept, 20));
        assert!(medium.status == SequenceStatus::Kept && medium.epochs < 20 && medium.cpu_seconds <= 200.0);
        assert_eq!(large.status, SequenceStatus::OverBudget);
        let with_advised_budget = plan(large.cpu_seconds as u32, 5_000_000, 5_000_000);
        assert_eq!((with_advised_budget.status, with_advised_budget.epochs), (SequenceStatus::Kept, MIN_EPOCHS));
    }

    #[test]
    fn the_model_is_skipped_without_a_budget_or_without_order() {
        assert_eq!(plan(0, 150_000, 150_000).status, SequenceStatus::Disabled);
        assert_eq!(plan(200, 150_000, 100).status, SequenceStatus::TooFewEvents);
    }
}
