//! Reads the first rows of a file, and finds columns in them by name and by content.

use super::names::spell_out;
use super::plan::ReadingPlan;
use crate::columns::{self, FieldSynonyms};
use crate::csv::CsvDialect;
use crate::error::{IngestError, Result};
use crate::file::InputFile;
use crate::json::JsonObject;
use crate::names::simplify;
use crate::object_mapper::ObjectMapper;
use crate::object_reader::reject_json_document;
use crate::sql_names::quote_name;
use crate::table::{LONG_SAMPLE, SHORT_SAMPLE, SampleLimits, SampledRows, TableReader, is_missing};
use docent_api::uploads::UploadFormat;
use itertools::Itertools;

/// The columns and the first rows of a file.
pub struct TableSample {
    pub(super) input: InputFile,
    pub(super) dialect: CsvDialect,
    pub(super) format: UploadFormat,
    /// The plan that has only what the user has said.
    pub(super) given: ReadingPlan,
    pub(super) names: Vec<String>,
    pub(super) simple_names: Vec<String>,
    spelled_names: Vec<String>,
    pub(crate) rows: Vec<Vec<String>>,
    /// Set if the rows were taken out of change records, which is done only for order lines.
    pub(super) change_mapper: Option<ObjectMapper>,
}

impl TableSample {
    /// Reads the start of a file. `Jsonl` stands for Parquet too. Bad rows are left for the import to report.
    ///
    /// # Errors
    /// The file or its header cannot be read, or the dialect's map has a constant that does not fit the file.
    pub fn read(input: &InputFile, dialect: &CsvDialect, format: UploadFormat) -> Result<TableSample> {
        reject_json_document(input)?;
        TableSample::read_up_to(input, dialect, format, SHORT_SAMPLE)
    }

    /// Reads a longer sample, as repeated ids in an unsorted file need. A failure is left for the import to report.
    pub(super) fn read_extended(&self) -> Option<TableSample> {
        TableSample::read_up_to(&self.input, &self.dialect, self.format, LONG_SAMPLE).ok()
    }

    fn read_up_to(input: &InputFile, dialect: &CsvDialect, format: UploadFormat, limits: SampleLimits) -> Result<Self> {
        let rows = TableReader::open(input, dialect, format)?.read_sample(limits);
        let has_change_records = rows.has_change_records;
        let sample = TableSample::new(rows, input, dialect, format)?;
        if !has_change_records {
            return Ok(sample);
        }
        let mut dialect = dialect.clone();
        for (_, path) in &mut dialect.map {
            *path = path.trim_start_matches("payload.").trim_start_matches("after.").to_owned();
        }
        let change_mapper = Some(ObjectMapper { map: dialect.map.clone(), ..ObjectMapper::default() });
        let mut reader = TableReader::open(input, &dialect, format)?;
        reader.change_mapper.clone_from(&change_mapper);
        let changed_rows = TableSample::new(reader.read_sample(limits), input, &dialect, format).ok();
        let changed_rows = changed_rows.map(|rows| TableSample { change_mapper, ..rows });
        Ok(changed_rows.filter(TableSample::has_order_lines).unwrap_or(sample))
    }

    fn new(sampled: SampledRows, input: &InputFile, dialect: &CsvDialect, format: UploadFormat) -> Result<TableSample> {
        let rows = sampled.rows.into_iter().map(|(_, cells)| cells).collect();
        let mut names = sampled.names;
        let given = ReadingPlan::from_map(&dialect.map);
        for (name, _) in &given.constants {
            if format == UploadFormat::Csv && !dialect.has_header {
                return Err(IngestError::invalid_options(format!(
                    "the constant for {name} needs a file with a header"
                )));
            }
            if names.contains(name) {
                let message = format!("{} has a column {name}, which a constant cannot replace", input.name());
                return Err(IngestError::invalid_options(message));
            }
            names.push(name.clone());
        }
        let simple_names = names.iter().map(|name| simplify(columns::strip_type_suffix(name))).collect();
        let spelled_names = names.iter().map(|name| spell_out(columns::strip_type_suffix(name))).collect();
        Ok(TableSample {
            input: input.clone(),
            dialect: dialect.clone(),
            format,
            given,
            names,
            simple_names,
            spelled_names,
            rows,
            change_mapper: None,
        })
    }

    /// Returns the names of the columns.
    pub fn column_names(&self) -> &[String] {
        &self.names
    }

    /// Returns an object that has the columns as its keys.
    pub(crate) fn keys(&self) -> JsonObject {
        self.names.iter().map(|name| (name.clone(), serde_json::Value::Null)).collect()
    }

    /// Returns a column's name as a query over the file writes it.
    pub(super) fn quoted(&self, column: usize) -> String {
        if self.dialect.has_header { quote_name(&self.names[column]) } else { format!("column{}", column + 1) }
    }

    /// Finds a column by its exact name or its number, as a map names it.
    pub(super) fn index_of(&self, column: &str) -> Option<usize> {
        columns::find_by_name_or_number(&self.names, column)
    }

    /// Returns the columns that have one of the names in a list of [`super::names`], the best first.
    pub(super) fn named(&self, names: &str) -> Vec<usize> {
        let forms = [&self.simple_names, &self.spelled_names].into_iter().cartesian_product(names.split(' '));
        forms.filter_map(|(forms, wanted)| forms.iter().position(|name| name == wanted)).unique().collect()
    }

    pub(super) fn has_named(&self, names: &str) -> bool {
        !self.named(names).is_empty()
    }

    /// Returns the columns that a source would take for `field` without a plan, the best first.
    pub(super) fn synonyms_of(&self, fields: &[FieldSynonyms], field: &str) -> Vec<usize> {
        let Some((_, synonyms)) = fields.iter().find(|(name, _)| *name == field) else { return Vec::new() };
        let names: Vec<String> = self.names.iter().map(|name| columns::normalize_name(name)).collect();
        crate::names::each(synonyms).filter_map(|wanted| names.iter().position(|name| name == wanted)).collect()
    }

    /// Returns true if a source would find a column for `field` without a plan.
    pub(super) fn has_field(&self, fields: &[FieldSynonyms], field: &str) -> bool {
        self.given.column_of(field).is_some() || !self.synonyms_of(fields, field).is_empty()
    }

    /// Returns the cells of a column that are not missing.
    pub(super) fn values(&self, column: usize) -> impl Iterator<Item = &str> {
        self.rows.iter().filter_map(move |row| row.get(column)).map(|cell| cell.trim()).filter(|cell| !is_missing(cell))
    }

    pub(super) fn distinct_count(&self, column: usize) -> usize {
        self.values(column).unique().count()
    }

    /// Returns the number of different combinations that the rows have in some columns.
    pub(super) fn combination_count<const N: usize>(&self, columns: [usize; N]) -> usize {
        self.rows.iter().map(|row| columns.map(|column| row.get(column))).unique().count()
    }

    /// Returns true if the user keeps a column as the context of events.
    pub(super) fn is_context(&self, column: usize) -> bool {
        self.dialect.context_columns.contains(&self.names[column])
    }

    /// Returns true if a key of JSON objects holds lists or further objects.
    pub(super) fn is_nested(&self, column: usize) -> bool {
        self.format == UploadFormat::Jsonl
            && self.values(column).any(|cell| cell.starts_with("{\"") || (cell.starts_with('[') && cell.ends_with(']')))
    }
}
