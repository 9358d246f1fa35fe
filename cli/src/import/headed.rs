//! A source whose first records are read before the first is sent, so that people are told what they say.

use crate::failure::Result;
use crate::import::remarks::Remarks;
use crate::import::row::{ImportRecord, Reason, Row, Source};
use std::collections::VecDeque;

/// The head ends early at this size.
const HEAD_BYTES_MAX: usize = 16 << 20;

/// Changes a record, or refuses it.
type Adjust<T> = Box<dyn FnMut(T) -> Result<T, Reason> + Send>;

/// See the module.
pub struct Headed<S: Source> {
    source: S,
    head: VecDeque<Row<S::Record>>,
    plan: Vec<String>,
    adjust: Option<Adjust<S::Record>>,
}

impl<S: Source> Headed<S> {
    /// Reads the first `records`.
    ///
    /// # Errors
    /// The source cannot be read.
    pub fn read(mut source: S, records: usize) -> Result<Headed<S>> {
        let mut head = VecDeque::new();
        let mut bytes = 0;
        while head.len() < records
            && bytes < HEAD_BYTES_MAX
            && let Some(row) = source.next_row()?
        {
            bytes += row.record.as_ref().map_or(0, ImportRecord::bytes);
            head.push_back(row);
        }
        Ok(Headed { source, head, plan: Vec::new(), adjust: None })
    }

    /// The first records that are well.
    pub fn head(&self) -> impl Iterator<Item = &S::Record> {
        self.head.iter().filter_map(|row| row.record.as_ref().ok())
    }

    /// Adds a line to the plan.
    pub fn tell(&mut self, text: &str) {
        self.plan.push(format!("{}: {text}", self.source.name()));
    }

    /// Passes every record through `adjust`: those of the head now, and the others as they are read.
    pub fn adjust(&mut self, mut adjust: Adjust<S::Record>) {
        let head = std::mem::take(&mut self.head).into_iter();
        self.head = head.map(|row| Row { line: row.line, record: row.record.and_then(&mut adjust) }).collect();
        self.adjust = Some(adjust);
    }
}

impl<S: Source> Source for Headed<S> {
    type Record = S::Record;

    fn name(&self) -> &str {
        self.source.name()
    }

    fn total(&self) -> u64 {
        self.source.total()
    }

    fn position(&self) -> u64 {
        self.source.position()
    }

    fn plan(&self) -> Vec<String> {
        let mut plan = self.source.plan();
        plan.extend(self.plan.iter().cloned());
        plan
    }

    fn remarks(&self) -> Remarks {
        self.source.remarks()
    }

    fn next_row(&mut self) -> Result<Option<Row<S::Record>>> {
        if let Some(row) = self.head.pop_front() {
            return Ok(Some(row));
        }
        match (self.source.next_row()?, &mut self.adjust) {
            (Some(row), Some(adjust)) => Ok(Some(Row { line: row.line, record: row.record.and_then(adjust) })),
            (row, _) => Ok(row),
        }
    }
}
