//! Decides whether a composite model trains its sequence model, and for how long.
//!
//! The cost is estimated from the number of operations and never measured, because a clock would make the model depend
//! on the machine.

use crate::channels::Continuation;
use docent_types::quality::sequence::{self, SequenceStatus};
use docent_types::training::SettingDefault::{Fixed, FromData};
use docent_types::training::{DatasetSize, integer};
use std::collections::BTreeMap;

docent_types::settings! {
    /// `node/algorithms/README.md#why-the-channels-work-this-way` says how long the sequence channel trains, and why.
    pub(crate) struct SequenceBudget {
        /// Estimated CPU seconds that a job may spend on its sequence model, on all nodes together; 0 turns it off
        sequence_budget: u32 = integer(0, 10_000_000), FromData("200, and more above 5 million positives", default_budget);
        /// Minimum number of events with an order, below which no sequence model is trained
        sequence_min_events: u32 = integer(1, 1 << 30), Fixed("50000");
    }
}

fn default_budget(size: DatasetSize) -> f64 {
    200.0 * size.budget_factor()
}

/// The approximate CPU seconds that an event costs in each epoch, apart from its negatives.
const SECONDS_PER_EVENT: f64 = 6e-6;
/// What each negative adds to that.
const SECONDS_PER_NEGATIVE: f64 = 6e-9;
/// The epochs that random rows need. A new model that gets fewer starts from smoothed rows, which in a longer run would
/// only make it repeat the transitions.
const MIN_EPOCHS_FROM_RANDOM_ROWS: u16 = 4;
const MAX_EPOCHS: u16 = 16;
/// Up to this many events, those epochs cost little. A run on more gets one, unless its data is dense.
const MAX_SMALL_DATA_EVENTS: u64 = 200_000;
/// Small data gets more than those epochs, until the run predicts this many events in all, or has twice as many.
const SMALL_RUN_EVENTS: u64 = 500_000;
/// Dense data gets an epoch for this many events per item, because its model keeps improving for longer.
const ITEM_EVENTS_PER_EPOCH: u64 = 16;
/// The number of events per item from which data that is not small counts as dense.
const MIN_DENSE_ITEM_EVENTS: u64 = 128;
/// The epochs of a run that continues an earlier model.
const MAX_CONTINUED_EPOCHS: u16 = 2;
/// A refit trains on this many of the newest events, which is twice the largest holdout. The evaluated model knows the
/// others.
const MAX_REFIT_EVENTS: u64 = 131_072;
/// A larger catalog needs more negatives for some of them to be similar to the target.
const ITEMS_PER_NEGATIVE: u64 = 64;
const MIN_NEGATIVES: u64 = 512;
const MAX_NEGATIVES: u64 = 1_024;

/// What one run may spend.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RunBudget {
    cpu_seconds: f64,
    max_events: u64,
    is_new_model: bool,
    pub(super) max_epochs: u16,
}

/// What a budget allows on some data.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RunSchedule {
    pub(crate) epochs: u16,
    pub(crate) negatives: u32,
    /// True if the rows are averaged with those of their neighbours before the first step.
    pub(crate) smooths_rows: bool,
    event_count: u64,
    cpu_seconds: f64,
}

fn negative_count(item_count: u64) -> u32 {
    (item_count / ITEMS_PER_NEGATIVE).clamp(MIN_NEGATIVES, MAX_NEGATIVES) as u32
}

fn seconds_per_event(item_count: u64) -> f64 {
    SECONDS_PER_EVENT + SECONDS_PER_NEGATIVE * f64::from(negative_count(item_count))
}

impl SequenceBudget {
    /// Returns [`SequenceStatus::Kept`] if the model is to be trained, and otherwise the reason to skip it.
    pub(crate) fn status(&self, ordered_events: u64) -> SequenceStatus {
        if self.sequence_budget == 0 {
            SequenceStatus::Disabled
        } else if ordered_events < u64::from(self.sequence_min_events) {
            SequenceStatus::TooFewEvents
        } else {
            SequenceStatus::Kept
        }
    }

    /// Returns one training run's share of the job's CPU budget.
    pub(super) fn for_run(&self, continuation: Option<Continuation>) -> RunBudget {
        let (share, max_epochs) =
            if continuation.is_some() { (0.25, MAX_CONTINUED_EPOCHS) } else { (0.75, MAX_EPOCHS) };
        let max_events = if continuation == Some(Continuation::Refit) { MAX_REFIT_EVENTS } else { u64::MAX };
        RunBudget {
            cpu_seconds: share * f64::from(self.sequence_budget),
            max_events,
            is_new_model: continuation.is_none(),
            max_epochs,
        }
    }
}

impl RunBudget {
    /// Returns the number of events that the run predicts at most, in a catalog of this size.
    pub(crate) fn max_events(&self, item_count: u64) -> u64 {
        self.max_events.min((self.cpu_seconds / seconds_per_event(item_count)) as u64)
    }

    /// Plans a run on at most [`Self::max_events`] events.
    pub(crate) fn schedule(&self, item_count: u64, event_count: u64) -> RunSchedule {
        let epoch_seconds = event_count.max(1) as f64 * seconds_per_event(item_count);
        let affordable = (self.cpu_seconds / epoch_seconds) as u16;
        let item_events = event_count / item_count.max(MIN_NEGATIVES);
        let usual = u64::from(MIN_EPOCHS_FROM_RANDOM_ROWS);
        let for_size = (SMALL_RUN_EVENTS / event_count.max(1)).clamp(usual, 2 * usual);
        let is_long_run_useful = event_count <= MAX_SMALL_DATA_EVENTS || item_events >= MIN_DENSE_ITEM_EVENTS;
        let useful = if is_long_run_useful { for_size.max(item_events / ITEM_EVENTS_PER_EPOCH) } else { 1 };
        let epochs = affordable.min(u16::try_from(useful).unwrap_or(u16::MAX)).clamp(1, self.max_epochs);
        let smooths_rows = self.is_new_model && epochs < MIN_EPOCHS_FROM_RANDOM_ROWS;
        let cpu_seconds = f64::from(epochs) * epoch_seconds;
        RunSchedule { epochs, negatives: negative_count(item_count), smooths_rows, event_count, cpu_seconds }
    }
}

impl RunSchedule {
    /// Stores the schedule in a version's metrics.
    pub(crate) fn record(&self, metrics: &mut BTreeMap<String, f64>) {
        metrics.insert(sequence::EPOCHS.to_owned(), f64::from(self.epochs));
        metrics.insert(sequence::TRAINED_EVENTS.to_owned(), self.event_count as f64);
        metrics.insert(sequence::CPU_SECONDS.to_owned(), self.cpu_seconds.ceil());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BUDGET: SequenceBudget = SequenceBudget { sequence_budget: 200, sequence_min_events: 50_000 };

    fn schedule(continuation: Option<Continuation>, event_count: u64) -> RunSchedule {
        let item_count = event_count / 20;
        let budget = BUDGET.for_run(continuation);
        budget.schedule(item_count, event_count.min(budget.max_events(item_count)))
    }

    #[test]
    fn larger_data_gets_fewer_epochs_and_then_fewer_events_within_the_budget() {
        let [small, medium, large] = [150_000, 4_000_000, 50_000_000].map(|events| schedule(None, events));
        assert_eq!((small.epochs, small.event_count, small.smooths_rows), (4, 150_000, false));
        assert_eq!(schedule(None, 50_000).epochs, 8);
        assert_eq!(BUDGET.for_run(None).schedule(3_500, 1_000_000).epochs, MAX_EPOCHS, "dense data");
        assert!(medium.epochs == 1 && medium.event_count == 4_000_000 && medium.negatives > small.negatives);
        assert_eq!((BUDGET.status(50_000_000), large.epochs), (SequenceStatus::Kept, 1));
        assert!(medium.smooths_rows && large.smooths_rows);
        let update = schedule(Some(Continuation::Incremental), 50_000_000);
        assert!((199.0..=200.0).contains(&(large.cpu_seconds + update.cpu_seconds)));
        let refit = schedule(Some(Continuation::Refit), 50_000_000);
        assert_eq!((refit.epochs, refit.event_count, refit.smooths_rows), (2, MAX_REFIT_EVENTS, false));
    }

    #[test]
    fn the_model_is_skipped_without_a_budget_or_without_order() {
        assert_eq!(SequenceBudget { sequence_budget: 0, ..BUDGET }.status(150_000), SequenceStatus::Disabled);
        assert_eq!(BUDGET.status(100), SequenceStatus::TooFewEvents);
    }
}
