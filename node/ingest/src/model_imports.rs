//! Reads the tables of an imported model from CSV, JSON Lines or Parquet: vectors with ids, and a ranker's sample rows.
//!
//! Unlike in the other readers, one bad row fails the file, because a model with gaps would go unnoticed.

use crate::csv::CsvDialect;
use crate::error::{IngestError, Result};
use crate::file::InputFile;
use crate::item_files::{has_json_objects, row_format};
use crate::row::SourceRow;
use crate::table::{TableReader, is_missing};
use docent_types::limits::MAX_BATCH_SIZE;
use docent_types::model_import::{MAX_SAMPLE_FEATURES, RankerSamples};

/// The names of a column that holds a whole vector.
const VECTOR_COLUMNS: [&str; 4] = ["vector", "embedding", "factors", "features"];
/// The column of the sample rows that holds the trainer's scores.
const SCORE_COLUMN: &str = "score";

/// The vector of one item or user.
#[derive(Clone, Debug, PartialEq)]
pub struct NamedVector {
    pub id: String,
    pub values: Vec<f32>,
}

/// Reads one vector from each row: from a column with a list, or in CSV from all columns but the id's.
pub struct VectorReader<'a> {
    input: &'a InputFile,
    table: TableReader,
    id_column: &'a str,
}

impl<'a> VectorReader<'a> {
    /// Opens a file whose ids are in `id_column`, or else in `id`.
    ///
    /// # Errors
    /// The file or its header cannot be read.
    pub fn open(input: &'a InputFile, id_column: &'a str) -> Result<VectorReader<'a>> {
        Ok(VectorReader { input, table: open_table(input)?, id_column })
    }

    /// Returns the next vector, or `None` after the last.
    ///
    /// # Errors
    /// The row cannot be read, lacks its id or its vector, or has a value that is not a finite number.
    pub fn next_vector(&mut self) -> Result<Option<NamedVector>> {
        let Some(SourceRow { line, record }) = self.table.next_row()? else { return Ok(None) };
        let cells = record.map_err(|reason| row_error(self.input, line, reason))?;
        self.parse_row(cells).map(Some).map_err(|reason| row_error(self.input, line, reason))
    }

    fn parse_row(&self, mut cells: Vec<String>) -> Result<NamedVector, String> {
        let names = &self.table.names;
        if cells.len() != names.len() {
            return Err(format!("it has {} cells, but the header has {}", cells.len(), names.len()));
        }
        let Some(id_index) = find_column(names, &[self.id_column, "id"]).filter(|index| !cells[*index].is_empty())
        else {
            return Err(format!("it has no {}", self.id_column));
        };
        let id = std::mem::take(&mut cells[id_index]);
        let values = if let Some(index) = find_column(names, &VECTOR_COLUMNS) {
            parse_list(&cells[index])?
        } else if has_json_objects(self.input) {
            // The keys of an object have no order, so separate columns could end up permuted.
            return Err("it has no column vector with a list of numbers".to_owned());
        } else if names.iter().any(String::is_empty) {
            return Err("a column has no name; if it is a data frame's index, write the file without it".to_owned());
        } else {
            cells.remove(id_index);
            cells.iter().map(|cell| parse_value(cell)).collect::<Result<_, _>>()?
        };
        Ok(NamedVector { id, values })
    }
}

/// Reads the first rows of a table with a column `score`. Every other column without text counts as a feature.
///
/// # Errors
/// A row cannot be read, or there is no such column of numbers.
pub fn read_ranker_samples(input: &InputFile) -> Result<RankerSamples> {
    /// Keeps the request well below its size limit.
    const MAX_CELLS: usize = 512 * MAX_SAMPLE_FEATURES;
    let mut table = open_table(input)?;
    let mut rows: Vec<Vec<Option<f64>>> = Vec::new();
    while rows.len() < MAX_BATCH_SIZE && rows.len() * table.names.len() < MAX_CELLS {
        let Some(SourceRow { line, record }) = table.next_row()? else { break };
        let cells = record.map_err(|reason| row_error(input, line, reason))?;
        rows.push(cells.iter().map(|cell| if is_missing(cell) { Some(f64::NAN) } else { cell.parse().ok() }).collect());
    }

    let is_numeric = |index: &usize| rows.iter().all(|row| row.get(*index) != Some(&None));
    let Some(score_index) = find_column(&table.names, &[SCORE_COLUMN]).filter(is_numeric) else {
        let message = format!("{} has no column {SCORE_COLUMN} with the model's raw predictions", input.name());
        return Err(IngestError::invalid_options(message));
    };
    let columns: Vec<usize> = (0..table.names.len()).filter(|index| *index != score_index).filter(is_numeric).collect();
    let features = columns.iter().map(|index| table.names[*index].clone()).collect();
    let mut samples = RankerSamples { features, ..RankerSamples::default() };
    for row in rows {
        let value = |index: usize| row.get(index).copied().flatten().unwrap_or(f64::NAN);
        samples.values.extend(columns.iter().copied().map(value));
        samples.scores.push(value(score_index));
    }
    Ok(samples)
}

fn open_table(input: &InputFile) -> Result<TableReader> {
    TableReader::open(input, &CsvDialect::default(), row_format(input))
}

fn find_column(names: &[String], candidates: &[&str]) -> Option<usize> {
    candidates.iter().find_map(|candidate| names.iter().position(|name| name == candidate))
}

/// Parses a list as JSON and pgvector write it, or with the spaces of NumPy.
fn parse_list(cell: &str) -> Result<Vec<f32>, String> {
    let list = cell.trim().trim_matches(['[', ']']);
    if list.contains(',') {
        list.split(',').map(parse_value).collect()
    } else {
        list.split_whitespace().map(parse_value).collect()
    }
}

fn parse_value(text: &str) -> Result<f32, String> {
    let value = text.trim().parse().ok().filter(|value: &f32| value.is_finite());
    value.ok_or_else(|| format!("{:?} is not a finite number", format!("{text:.40}")))
}

fn row_error(input: &InputFile, line: u64, reason: impl std::fmt::Display) -> IngestError {
    let unit = if input.is_parquet() { "row" } else { "line" };
    IngestError::unreadable(format!("{}, {unit} {line}: {reason}", input.name()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::temp_input;

    fn first_vector(text: &str) -> Result<Option<NamedVector>> {
        let (_dir, input) = temp_input(text);
        VectorReader::open(&input, "item_id")?.next_vector()
    }

    #[test]
    fn a_vector_is_a_list_or_all_other_columns_in_their_order() {
        for text in
            ["f2,item_id,f10\n0.1,7,-2\n", "id,title,vector\n7,tea,\"[0.1, -2]\"\n", "id,embedding\n7,[ 1e-1 -2. ]\n"]
        {
            assert_eq!(first_vector(text).unwrap(), Some(NamedVector { id: "7".into(), values: vec![0.1, -2.0] }));
        }
    }

    #[test]
    fn a_doubtful_row_fails_the_file() {
        for text in [",id,a\n0,7,1\n", "id,a,b\n7,1\n", "id,a\n7,nan\n", "sku,a\n7,1\n", "id,vector\n7,[1 ... 2]\n"] {
            assert!(first_vector(text).unwrap_err().to_string().contains("line 2"), "{text}");
        }
    }

    #[test]
    fn samples_keep_missing_values_and_leave_out_text() {
        let (_dir, input) = temp_input("user_id,graph,score\nann,,0.5\n7,2,1.5\n");
        let samples = read_ranker_samples(&input).unwrap();
        assert_eq!((samples.features, samples.scores), (vec!["graph".to_owned()], vec![0.5, 1.5]));
        assert!(matches!(samples.values[..], [first, 2.0] if first.is_nan()));
    }
}
