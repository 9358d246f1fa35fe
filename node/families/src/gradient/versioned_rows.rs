//! The rows of an owner: at the step that was applied last, and at those shortly before it for hosts that are behind.
use docent_model::{
    TrainingKernel,
    softmax::{adagrad::AdagradTable, gradients::SparseGradients},
};
use docent_train::TrainError;
use std::collections::VecDeque;

/// A step number and the tower outputs that other hosts read instead of the rows.
pub(super) type TowerOutputs = (u32, Vec<f32>);

/// Rows with the steps that were applied to them.
pub(super) struct VersionedRows {
    /// Steps that were applied.
    version: u32,
    pub(super) table: AdagradTable,
    /// With towers: what others read in place of rows, and at which step.
    pub(super) outputs: Option<TowerOutputs>,
    /// Changes made by the latest steps, oldest first.
    undo_log: VecDeque<UndoRecord>,
}

/// Rows as they were before a step changed them.
struct UndoRecord {
    /// In ascending order.
    row_indexes: Vec<u32>,
    rows: Vec<f32>,
}

/// All rows at a step.
pub(super) struct RowsAtVersion<'a> {
    dim: usize,
    rows: &'a [f32],
    undo_log: &'a VecDeque<UndoRecord>,
    /// Number of most recent steps hidden from the reader.
    hidden: usize,
}

impl VersionedRows {
    pub(super) fn new(version: u32, table: AdagradTable, outputs: Option<TowerOutputs>) -> Self {
        Self { version, table, outputs, undo_log: VecDeque::new() }
    }

    pub(super) fn check_version(&self, version: u32) -> Result<(), TrainError> {
        if self.version == version {
            return Ok(());
        }
        Err(TrainError::out_of_order("for a step", &format!("rows are at step {}, not {version}", self.version)))
    }

    /// The rows, `dim` values each, as readers see them at the latest step or a retained earlier one.
    pub(super) fn view_at(&self, dim: usize, version: u32) -> Result<RowsAtVersion<'_>, TrainError> {
        let hidden = self.version.checked_sub(version).map(|hidden| hidden as usize);
        let Some(hidden) = hidden.filter(|hidden| *hidden <= self.undo_log.len()) else {
            self.check_version(version)?;
            return Err(TrainError::Internal("rows are at no step".into()));
        };
        let rows = match &self.outputs {
            None => self.table.rows(),
            Some((of, outputs)) if *of == version => outputs,
            Some(_) => return Err(TrainError::out_of_order("for vectors", "the step's dense weights come first")),
        };
        Ok(RowsAtVersion { dim, rows, undo_log: &self.undo_log, hidden })
    }

    /// The rows as readers see them after the latest step.
    pub(super) fn latest(&self) -> Result<&[f32], TrainError> {
        Ok(self.view_at(1, self.version)?.rows)
    }

    /// Applies a step's gradients to the rows, of `dim` values. What the last `staleness` steps changed is remembered.
    pub(super) fn apply(
        &mut self,
        (kernel, dim): (TrainingKernel, usize),
        rate: f32,
        gradients: &SparseGradients,
        staleness: u32,
    ) -> Result<(), TrainError> {
        let before = (staleness > 0).then(|| self.undo_record(dim, gradients));
        self.table.apply(kernel, rate, gradients)?;
        self.undo_log.extend(before);
        self.end_step(staleness);
        Ok(())
    }

    /// Counts a step whose rows are changed.
    pub(super) fn end_step(&mut self, staleness: u32) {
        self.version += 1;
        while self.undo_log.len() > staleness as usize {
            self.undo_log.pop_front();
        }
    }

    fn undo_record(&self, dim: usize, gradients: &SparseGradients) -> UndoRecord {
        let rows = self.table.rows();
        let of_place = |place: &u32| rows.get(*place as usize * dim..).and_then(|rest| rest.get(..dim));
        let places: Vec<u32> = gradients.items().iter().copied().filter(|place| of_place(place).is_some()).collect();
        UndoRecord { rows: places.iter().filter_map(of_place).flatten().copied().collect(), row_indexes: places }
    }
}

impl<'a> RowsAtVersion<'a> {
    /// The row at a place, if there is one.
    pub(super) fn row(&self, place: u32) -> Option<&'a [f32]> {
        let dim = self.dim;
        // The first step that is not to be seen and changed the row has it as it was.
        let unseen = self.undo_log.iter().skip(self.undo_log.len() - self.hidden);
        let was = unseen.filter_map(|past| {
            let at = past.row_indexes.binary_search(&place).ok()?;
            past.rows.get(at * dim..(at + 1) * dim)
        });
        was.into_iter().next().or_else(|| self.rows.get(place as usize * dim..).and_then(|rest| rest.get(..dim)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn rows_of_the_last_steps_are_as_they_were(
            steps in prop::collection::vec(prop::collection::btree_map(0u32..6, -1.0f32..1.0, 0..6), 1..8), staleness in 0u32..4,
        ) {
            let kernel = TrainingKernel::detect();
            let first: Vec<f32> = (0u8..6).flat_map(|_| [1.0, 0.0]).collect();
            let mut versioned = VersionedRows::new(3, AdagradTable::new(2, first.clone()).unwrap(), None);
            let mut all = vec![first];
            for step in steps {
                let rows = step.values().flat_map(|value| [0.5, *value]).collect();
                let gradients = SparseGradients::from_parts(2, step.into_keys().collect(), rows).unwrap();
                versioned.apply((kernel, 2), 0.1, &gradients, staleness).unwrap();
                all.push(versioned.table.rows().to_vec());
            }
            let last = 3 + all.len() as u32 - 1;
            prop_assert!(versioned.check_version(last).is_ok());
            for (version, rows) in (3..).zip(&all) {
                if last - version > staleness {
                    prop_assert!(versioned.view_at(2, version).is_err(), "a step that is forgotten");
                    continue;
                }
                let at = versioned.view_at(2, version).unwrap();
                for (place, row) in (0..).zip(rows.chunks_exact(2)) {
                    prop_assert_eq!(at.row(place), Some(row), "place {} at {}", place, version);
                }
                prop_assert_eq!(at.row(6), None);
            }
            prop_assert!(versioned.view_at(2, last + 1).is_err(), "a step to come");
        }
    }
}
