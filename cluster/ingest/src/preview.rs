//! A source whose first records are read before the first is sent, so that people are told what they say.

use crate::error::Result;
use crate::row::{ImportRecord, ImportSource, RejectReason, SourceRow};
use crate::warnings::ImportWarnings;
use std::collections::VecDeque;

/// The head ends early at this size.
const MAX_PREVIEW_BYTES: usize = 16 << 20;

/// Changes a record, or refuses it.
type RecordTransform<T> = Box<dyn FnMut(T) -> Result<T, RejectReason> + Send>;

/// See the module.
pub struct PreviewedSource<S: ImportSource> {
    source: S,
    preview_rows: VecDeque<SourceRow<S::Record>>,
    plan_notes: Vec<String>,
    transform: Option<RecordTransform<S::Record>>,
}

impl<S: ImportSource> PreviewedSource<S> {
    /// Reads the first `records`.
    ///
    /// # Errors
    /// The source cannot be read.
    pub fn read(mut source: S, records: usize) -> Result<PreviewedSource<S>> {
        let mut head = VecDeque::new();
        let mut bytes = 0;
        while head.len() < records
            && bytes < MAX_PREVIEW_BYTES
            && let Some(row) = source.next_row()?
        {
            bytes += row.record.as_ref().map_or(0, ImportRecord::size_bytes);
            head.push_back(row);
        }
        Ok(PreviewedSource { source, preview_rows: head, plan_notes: Vec::new(), transform: None })
    }

    /// The first records that are well.
    pub fn preview_records(&self) -> impl Iterator<Item = &S::Record> {
        self.preview_rows.iter().filter_map(|row| row.record.as_ref().ok())
    }

    /// Adds a line to the plan.
    pub fn add_plan_note(&mut self, text: &str) {
        self.plan_notes.push(format!("{}: {text}", self.source.name()));
    }

    /// Passes every record through `adjust`: those of the head now, and the others as they are read.
    pub fn set_transform(&mut self, mut adjust: RecordTransform<S::Record>) {
        let head = std::mem::take(&mut self.preview_rows).into_iter();
        self.preview_rows =
            head.map(|row| SourceRow { line: row.line, record: row.record.and_then(&mut adjust) }).collect();
        self.transform = Some(adjust);
    }
}

impl<S: ImportSource> ImportSource for PreviewedSource<S> {
    type Record = S::Record;

    fn name(&self) -> &str {
        self.source.name()
    }

    fn total_size(&self) -> u64 {
        self.source.total_size()
    }

    fn position(&self) -> u64 {
        self.source.position()
    }

    fn plan_notes(&self) -> Vec<String> {
        let mut plan = self.source.plan_notes();
        plan.extend(self.plan_notes.iter().cloned());
        plan
    }

    fn warnings(&self) -> ImportWarnings {
        self.source.warnings()
    }

    fn next_row(&mut self) -> Result<Option<SourceRow<S::Record>>> {
        if let Some(row) = self.preview_rows.pop_front() {
            return Ok(Some(row));
        }
        match (self.source.next_row()?, &mut self.transform) {
            (Some(row), Some(adjust)) => Ok(Some(SourceRow { line: row.line, record: row.record.and_then(adjust) })),
            (row, _) => Ok(row),
        }
    }
}
