//! An owner's rows, with an undo log through which workers can read the versions of the last few steps.
use docent_model::{
    TrainingKernel,
    softmax::{adagrad::AdagradTable, gradients::SparseGradients},
};
use docent_train::TrainError;
use std::collections::VecDeque;

/// An owner's rows and their version.
pub(super) struct VersionedRows {
    /// The number of steps that have been applied.
    version: u32,
    pub(super) table: AdagradTable,
    /// Changes made by the latest steps, oldest first.
    undo_log: VecDeque<UndoRecord>,
}

/// Rows as they were before a step changed them.
struct UndoRecord {
    /// The indexes of the changed rows, in ascending order.
    row_indexes: Vec<u32>,
    rows: Vec<f32>,
}

/// A read-only view of all rows at one version.
pub(super) struct RowsAtVersion<'a> {
    dim: usize,
    rows: &'a [f32],
    undo_log: &'a VecDeque<UndoRecord>,
    /// Number of most recent steps hidden from the reader.
    hidden: usize,
}

impl VersionedRows {
    pub(super) fn new(version: u32, table: AdagradTable) -> Self {
        Self { version, table, undo_log: VecDeque::new() }
    }

    pub(super) fn check_version(&self, version: u32) -> Result<(), TrainError> {
        if self.version == version {
            return Ok(());
        }
        Err(TrainError::out_of_order(
            "run a step",
            &format!("the item rows are at step {}, not {version}", self.version),
        ))
    }

    /// Returns a view of the rows, `dim` values each, at the latest version or at one that the undo log covers.
    pub(super) fn view_at(&self, dim: usize, version: u32) -> Result<RowsAtVersion<'_>, TrainError> {
        let hidden = self.version.checked_sub(version).map(|hidden| hidden as usize);
        let Some(hidden) = hidden.filter(|hidden| *hidden <= self.undo_log.len()) else {
            self.check_version(version)?;
            return Err(TrainError::Internal("the latest version of the rows is unreadable".into()));
        };
        Ok(RowsAtVersion { dim, rows: self.table.rows(), undo_log: &self.undo_log, hidden })
    }

    /// Applies one step's gradients to the rows of `dim` values, and retains undo records for the last `staleness`
    /// steps.
    pub(super) fn apply(
        &mut self,
        kernel: TrainingKernel,
        dim: usize,
        rate: f32,
        gradients: &SparseGradients,
        staleness: u32,
    ) -> Result<(), TrainError> {
        let undo_record = (staleness > 0).then(|| self.undo_record(dim, gradients));
        self.table.apply(kernel, rate, gradients)?;
        self.undo_log.extend(undo_record);
        self.end_step(staleness);
        Ok(())
    }

    /// Advances the version, and drops the undo records that no reader can need any more.
    fn end_step(&mut self, staleness: u32) {
        self.version += 1;
        while self.undo_log.len() > staleness as usize {
            self.undo_log.pop_front();
        }
    }

    fn undo_record(&self, dim: usize, gradients: &SparseGradients) -> UndoRecord {
        let mut record = UndoRecord { row_indexes: Vec::new(), rows: Vec::new() };
        for &row_index in gradients.items() {
            if let Some(row) = row_at(self.table.rows(), row_index, dim) {
                record.row_indexes.push(row_index);
                record.rows.extend_from_slice(row);
            }
        }
        record
    }
}

fn row_at(rows: &[f32], row_index: u32, dim: usize) -> Option<&[f32]> {
    rows.get(row_index as usize * dim..)?.get(..dim)
}

impl<'a> RowsAtVersion<'a> {
    /// Returns a row as it was at this version, or `None` if the index is out of range.
    pub(super) fn row(&self, row_index: u32) -> Option<&'a [f32]> {
        // The oldest hidden step that changed the row has saved its value at this version.
        for record in self.undo_log.iter().skip(self.undo_log.len() - self.hidden) {
            if let Ok(index) = record.row_indexes.binary_search(&row_index) {
                return row_at(&record.rows, index as u32, self.dim);
            }
        }
        row_at(self.rows, row_index, self.dim)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn recent_versions_are_readable_through_the_undo_log(
            steps in prop::collection::vec(prop::collection::btree_map(0u32..6, -1.0f32..1.0, 0..6), 1..8),
            staleness in 0u32..4,
        ) {
            let kernel = TrainingKernel::detect();
            let first: Vec<f32> = (0u8..6).flat_map(|_| [1.0, 0.0]).collect();
            let mut versioned = VersionedRows::new(3, AdagradTable::new(2, first.clone()).unwrap());
            let mut history = vec![first];
            for step in steps {
                let rows = step.values().flat_map(|value| [0.5, *value]).collect();
                let gradients = SparseGradients::from_parts(2, step.into_keys().collect(), rows).unwrap();
                versioned.apply(kernel, 2, 0.1, &gradients, staleness).unwrap();
                history.push(versioned.table.rows().to_vec());
            }
            let last = 3 + history.len() as u32 - 1;
            prop_assert!(versioned.check_version(last).is_ok());
            for (version, rows) in (3..).zip(&history) {
                if last - version > staleness {
                    prop_assert!(
                        versioned.view_at(2, version).is_err(),
                        "a version that is too old is no longer readable"
                    );
                    continue;
                }
                let view = versioned.view_at(2, version).unwrap();
                for (row_index, row) in (0..).zip(rows.as_chunks::<2>().0) {
                    prop_assert_eq!(view.row(row_index), Some(&row[..]), "row {} at version {}", row_index, version);
                }
                prop_assert_eq!(view.row(6), None);
            }
            prop_assert!(versioned.view_at(2, last + 1).is_err(), "a future version is not readable");
        }
    }
}
