//! Lets a job take over the model selection of the live version, if the data has grown only a little since.
//!
//! Showing that trees, a sequence model or a short memory of popular items help takes more replayed requests than
//! fitting them, and the answers rarely change overnight. Only those answers are taken over. Keeping the ranker too
//! would save more, but would keep what it learned from people who have since been erased or have opted out.

use crate::ranker::learned::ReusedRankerChoices;
use docent_train::plan::DatasetCounts;
use docent_types::job_choices::{JobChoices, ModelSelection, TreeSelection};
use docent_types::quality::sequence::SequenceStatus;
use serde::{Deserialize, Serialize};

/// With fewer positives, every job selects its model itself. That is cheap there, and a result depends more on chance.
const MIN_POSITIVES: u64 = 100_000;
/// A selection holds until the positives have grown by one in this many.
const MAX_GROWTH_DIVISOR: u64 = 10;
/// With daily jobs, one in a week selects again.
const MAX_REUSES: u8 = 6;

/// What a job does not decide again.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct ReusedChoices {
    /// The selection as this job records it.
    pub(super) selection: ModelSelection,
    sequence_model: Option<SequenceStatus>,
    pub(super) popularity_half_life_hours: Option<u16>,
}

fn all_positives(counts: &DatasetCounts) -> u64 {
    counts.positives + counts.held_out
}

/// Returns the record of a selection that a job has made on this data, or `None` if no later job should reuse it.
pub(super) fn new_selection(trees: TreeSelection, counts: &DatasetCounts) -> Option<ModelSelection> {
    let positives = all_positives(counts);
    (positives >= MIN_POSITIVES).then_some(ModelSelection { trees, positives, reuse_count: 0 })
}

impl ReusedChoices {
    /// Returns those of the `live` version's choices that hold for the data of an evaluation run. There are none for
    /// the data on which they were made, so that repeating a job gives the same model.
    pub(super) fn new(live: &JobChoices, counts: &DatasetCounts) -> Option<ReusedChoices> {
        let selection = live.selection.filter(|selection| selection.reuse_count < MAX_REUSES)?;
        let growth = all_positives(counts).saturating_sub(selection.positives);
        (1..=selection.positives / MAX_GROWTH_DIVISOR).contains(&growth).then_some(ReusedChoices {
            selection: ModelSelection { reuse_count: selection.reuse_count + 1, ..selection },
            sequence_model: live.sequence_model,
            popularity_half_life_hours: live.popularity_half_life_hours,
        })
    }

    pub(super) fn drops_sequence_model(self) -> bool {
        self.sequence_model == Some(SequenceStatus::Dropped)
    }

    pub(super) fn for_ranker(self) -> ReusedRankerChoices {
        let keeps_sequence_model = self.sequence_model == Some(SequenceStatus::Kept);
        ReusedRankerChoices { trees: self.selection.trees, keeps_sequence_model }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TREES: TreeSelection = TreeSelection { within_visit: true, visit_start: false };

    fn counts(positives: u64) -> DatasetCounts {
        DatasetCounts { positives: positives - 1_000, held_out: 1_000, ..DatasetCounts::default() }
    }

    fn reuse(selection: Option<ModelSelection>, positives: u64) -> Option<ModelSelection> {
        let live = JobChoices { selection, ..JobChoices::default() };
        ReusedChoices::new(&live, &counts(positives)).map(|reused| reused.selection)
    }

    #[test]
    fn a_selection_holds_only_for_large_data_that_has_grown_by_up_to_a_tenth() {
        let selection = new_selection(TREES, &counts(200_000));
        let is_reused = |positives| reuse(selection, positives).is_some();
        assert_eq!([199_999, 200_000, 200_001, 220_000, 220_001].map(is_reused), [false, false, true, true, false]);
        assert_eq!(new_selection(TREES, &counts(99_999)), None);
    }

    #[test]
    fn every_seventh_job_selects_again_and_growth_counts_from_the_selection() {
        let chain_len = |daily_positives: u64| {
            let first = new_selection(TREES, &counts(200_000));
            let next = |selection: &ModelSelection| {
                reuse(Some(*selection), 200_000 + daily_positives * u64::from(selection.reuse_count + 1))
            };
            std::iter::successors(first, next).count()
        };
        assert_eq!([chain_len(100), chain_len(8_000)], [7, 3]);
    }
}
