//! Buffers the first records of a source, so that they can be inspected before any is sent.

use crate::error::Result;
use crate::personal_data::PersonalDataFilter;
use crate::row::{ImportRecord, ImportSource, RejectReason, SourceRow};
use crate::warnings::ImportWarnings;
use docent_types::schema::AttributeTypes;
use std::collections::VecDeque;

/// The preview stops early once its records reach this size.
pub(crate) const MAX_PREVIEW_BYTES: usize = 16 << 20;

/// Changes or rejects a record.
type RecordTransform<T> = Box<dyn FnMut(&mut T) -> Result<(), RejectReason> + Send>;

/// What a source said about a row just after it had read it.
struct RowDetails {
    has_more_rows_in_line: bool,
    rejected_id: Option<String>,
}

/// Wraps a source whose first rows have been read ahead. Reading it still yields every row, in order.
pub struct PreviewedSource<S: ImportSource> {
    source: S,
    preview_rows: VecDeque<SourceRow<S::Record>>,
    /// There is one entry for each of `preview_rows`.
    preview_details: VecDeque<RowDetails>,
    /// Set if the last returned row was buffered, because the source has moved on since.
    last_details: Option<RowDetails>,
    plan_notes: Vec<String>,
    transform: Option<RecordTransform<S::Record>>,
    personal_data: Option<PersonalDataFilter>,
}

impl<S: ImportSource> PreviewedSource<S> {
    /// Reads ahead up to `max_rows` rows.
    ///
    /// # Errors
    /// The source cannot be read.
    pub fn read(mut source: S, max_rows: usize) -> Result<PreviewedSource<S>> {
        let mut preview_rows = VecDeque::new();
        let mut preview_details = VecDeque::new();
        let mut bytes = 0;
        while preview_rows.len() < max_rows
            && bytes < MAX_PREVIEW_BYTES
            && let Some(row) = source.next_row()?
        {
            bytes += row.record.as_ref().map_or(0, ImportRecord::size_bytes);
            preview_rows.push_back(row);
            preview_details.push_back(RowDetails {
                has_more_rows_in_line: source.has_more_rows_in_line(),
                rejected_id: source.rejected_id().map(str::to_owned),
            });
        }
        Ok(PreviewedSource {
            source,
            preview_rows,
            preview_details,
            last_details: None,
            plan_notes: Vec::new(),
            transform: None,
            personal_data: None,
        })
    }

    /// Returns the buffered records that were not rejected and are to be stored.
    pub fn preview_records(&self) -> impl Iterator<Item = &S::Record> {
        self.preview_rows.iter().filter_map(|row| row.record.as_ref().ok()).filter(|record| !record.is_removal())
    }

    /// Adds a note to the plan that is shown before the import starts.
    pub fn add_plan_note(&mut self, text: &str) {
        self.plan_notes.push(format!("{}: {text}", self.source.name()));
    }

    /// Applies `transform` to every record: to the buffered ones now, and to the others as they are read.
    pub fn set_transform(&mut self, mut transform: RecordTransform<S::Record>) {
        self.preview_rows.iter_mut().for_each(|row| row.update(&mut transform));
        self.transform = Some(transform);
    }

    /// Removes the values that identify people from every record, unless their fields are `declared`.
    pub fn leave_out_personal_data(&mut self, declared: AttributeTypes) {
        let mut filter = PersonalDataFilter::new(declared, self.source.warnings());
        filter.apply_to_rows(&mut self.preview_rows);
        self.personal_data = Some(filter);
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
        let mut notes = self.source.plan_notes();
        notes.extend(self.plan_notes.iter().cloned());
        notes
    }

    fn warnings(&self) -> ImportWarnings {
        self.source.warnings()
    }

    fn has_more_rows_in_line(&self) -> bool {
        match &self.last_details {
            Some(details) => details.has_more_rows_in_line,
            None => self.source.has_more_rows_in_line(),
        }
    }

    fn rejected_id(&self) -> Option<&str> {
        match &self.last_details {
            Some(details) => details.rejected_id.as_deref(),
            None => self.source.rejected_id(),
        }
    }

    fn next_row(&mut self) -> Result<Option<SourceRow<S::Record>>> {
        self.last_details = self.preview_details.pop_front();
        if let Some(row) = self.preview_rows.pop_front() {
            return Ok(Some(row));
        }
        let mut next = self.source.next_row();
        if let (Some(transform), Ok(Some(row))) = (&mut self.transform, &mut next) {
            row.update(transform);
        }
        if let (Some(filter), Ok(Some(row))) = (&mut self.personal_data, &mut next) {
            filter.apply_to_rows([row]);
        }
        next
    }
}
