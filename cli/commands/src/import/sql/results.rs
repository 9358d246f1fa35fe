//! Writes the rows of a query as CSV or JSON Lines, so that they are detected, mapped and checked like any file.

use crate::error::{CliError, Result};
use crate::import::report::ImportReport;
use crate::import::temporary_file::TemporaryFileWriter;
use crate::output::{self, ProgressReporter};
use docent_api::uploads::UploadFormat;
use rusqlite::Statement;
use rusqlite::types::ValueRef;
use serde_json::Value;

/// The number of rows between two updates of the progress.
const PROGRESS_ROWS: u64 = 10_000;

/// Runs the statement, which messages call `name`, and writes all its rows.
pub(super) fn write(
    name: &str,
    statement: &mut Statement<'_>,
    format: UploadFormat,
    report: &mut ImportReport,
) -> Result<TemporaryFileWriter> {
    let mut columns: Vec<String> = Vec::new();
    let mut indexes = Vec::new();
    for (index, column) in statement.column_names().enumerate() {
        if columns.iter().any(|earlier| earlier == column) {
            report.add_plan_notes(vec![format!("{name}: only the first column named {column} is used")]);
        } else {
            columns.push(column.to_owned());
            indexes.push(index);
        }
    }
    let mut writer = TemporaryFileWriter::create()?;
    if format == UploadFormat::Csv {
        let header: Vec<ValueRef<'_>> = columns.iter().map(|column| ValueRef::Text(column.as_bytes())).collect();
        writer.append(&csv_line(&header))?;
    }

    let mut progress = ProgressReporter::new(name, 0);
    let mut row_count: u64 = 0;
    let mut rows = statement.query(())?;
    while let Some(row) = rows.next()? {
        let values = indexes.iter().map(|index| row.get_ref(*index)).collect::<rusqlite::Result<Vec<_>>>()?;
        match format {
            UploadFormat::Csv => writer.append(&csv_line(&values))?,
            UploadFormat::Jsonl => writer.append(json_line(&columns, &values)?.as_bytes())?,
        }
        row_count += 1;
        if row_count.is_multiple_of(PROGRESS_ROWS) {
            progress.update(row_count, output::pluralize(row_count, "row"));
        }
    }
    Ok(writer)
}

/// Quotes every cell, so that none is taken for a delimiter or a blank line. Invalid UTF-8 is left to the reader.
fn csv_line(values: &[ValueRef<'_>]) -> Vec<u8> {
    let mut line = Vec::new();
    for value in values {
        if !line.is_empty() {
            line.push(b',');
        }
        line.push(b'"');
        match *value {
            ValueRef::Null => {}
            ValueRef::Integer(number) => line.extend(number.to_string().bytes()),
            ValueRef::Real(number) => line.extend(number.to_string().bytes()),
            ValueRef::Blob(bytes) => line.extend(hexadecimal(bytes).bytes()),
            ValueRef::Text(bytes) => {
                for &byte in bytes {
                    if byte == b'"' {
                        line.push(byte);
                    }
                    line.push(byte);
                }
            }
        }
        line.push(b'"');
    }
    line.push(b'\n');
    line
}

fn json_line(columns: &[String], values: &[ValueRef<'_>]) -> Result<String> {
    let mut object = serde_json::Map::new();
    for (column, value) in columns.iter().zip(values) {
        let json = match *value {
            ValueRef::Null => Value::Null,
            ValueRef::Integer(number) => Value::from(number),
            ValueRef::Real(number) => Value::from(number),
            ValueRef::Blob(bytes) => Value::from(hexadecimal(bytes)),
            ValueRef::Text(bytes) => match std::str::from_utf8(bytes) {
                Ok(text) => restore_json(text),
                Err(_) => return Err(CliError::failed(format!("the column {column} has text that is not UTF-8"))),
            },
        };
        object.insert(column.clone(), json);
    }
    Ok(format!("{}\n", Value::Object(object)))
}

/// Lists, objects and flags are text in a table.
fn restore_json(text: &str) -> Value {
    if (text.starts_with(['[', '{']) || matches!(text, "true" | "false"))
        && let Ok(value) = serde_json::from_str(text)
    {
        return value;
    }
    Value::from(text)
}

fn hexadecimal(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
