//! The formats of an export, and a writer that encodes records in any of them.

use crate::error::{CliError, Result};
use crate::output;
use crate::output_file::{OutputFile, OutputName};
use clap::ValueEnum;
use docent_ingest::parquet::writer::{Column, ParquetWriter};
use docent_object_storage::Location;
use std::fmt;
use std::io::{self, IsTerminal, Write};

/// The formats of events and of stored recommendations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum TableFormat {
    /// One JSON object per line
    Jsonl,
    /// Comma-separated with a header
    Csv,
    /// Typed columns, compressed with zstd
    Parquet,
}

/// The formats of records with lists or maps, which CSV cannot hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum NestedFormat {
    /// One JSON object per line
    Jsonl,
    /// Typed columns, compressed with zstd
    Parquet,
}

impl NestedFormat {
    /// Returns the name of a file in this format.
    pub fn file_name(self, stem: &str) -> String {
        match self {
            NestedFormat::Jsonl => format!("{stem}.jsonl"),
            NestedFormat::Parquet => format!("{stem}.parquet"),
        }
    }
}

impl From<NestedFormat> for TableFormat {
    fn from(format: NestedFormat) -> TableFormat {
        match format {
            NestedFormat::Jsonl => TableFormat::Jsonl,
            NestedFormat::Parquet => TableFormat::Parquet,
        }
    }
}

/// The formats of the recommendations for all users.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum ListFormat {
    /// One line for each user: user<TAB>item item ...
    Text,
    /// The columns user_id and item_ids
    Parquet,
}

impl From<NestedFormat> for ListFormat {
    fn from(format: NestedFormat) -> ListFormat {
        match format {
            NestedFormat::Jsonl => ListFormat::Text,
            NestedFormat::Parquet => ListFormat::Parquet,
        }
    }
}

/// Returns the format that the flag names, or else the one that the file's extension names, or else `default`.
///
/// # Errors
/// Parquet would be written to a terminal.
pub fn choose_format<F: ValueEnum + PartialEq>(flag: Option<F>, out: Option<&Location>, default: F) -> Result<F> {
    let name = out.map(Location::name).unwrap_or_default();
    let extension = name.rsplit_once('.').map_or("", |(_, extension)| extension);
    if flag.is_none() && is_unavailable_format::<F>(extension) {
        output::print_note(format!(
            "this export cannot be {extension}, so {name} gets the default format; see --format"
        ));
    }
    let from_extension = F::from_str(extension, true).ok();
    let format = flag.or(from_extension).unwrap_or(default);
    let is_parquet = F::from_str("parquet", false).is_ok_and(|parquet| parquet == format);
    if is_parquet && out.is_none() && io::stdout().is_terminal() {
        return Err(CliError::usage("Parquet is not written to a terminal").with_hint("name a file with --out"));
    }
    Ok(format)
}

/// Returns true if `extension` names a format of other exports that is not among the formats `F`.
pub fn is_unavailable_format<F: ValueEnum>(extension: &str) -> bool {
    TableFormat::from_str(extension, true).is_ok() && F::from_str(extension, true).is_err()
}

/// The number of records that were written. It is displayed as a number of lines or of rows.
#[derive(Clone, Copy)]
pub(super) struct WrittenCount {
    pub(super) records: u64,
    unit: &'static str,
}

impl fmt::Display for WrittenCount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&output::pluralize(self.records, self.unit))
    }
}

/// Writes one record as text, with its line break.
type LineEncoder<'a, R> = Box<dyn FnMut(&mut dyn Write, &R) -> io::Result<()> + 'a>;

/// Writes records of type `R` to an output, as lines of text or as Parquet.
pub(super) struct RecordWriter<'a, R> {
    encoder: RecordEncoder<'a, R>,
    output_name: &'a OutputName,
    written: WrittenCount,
}

enum RecordEncoder<'a, R> {
    Lines { out: &'a mut (dyn Write + Send), encode: LineEncoder<'a, R> },
    Parquet(Box<ParquetWriter<'a, R>>),
}

impl<'a, R> RecordWriter<'a, R> {
    pub(super) fn lines(
        target: &'a mut OutputFile,
        encode: impl FnMut(&mut dyn Write, &R) -> io::Result<()> + 'a,
    ) -> RecordWriter<'a, R> {
        let (out, output_name) = target.writer();
        let encoder = RecordEncoder::Lines { out, encode: Box::new(encode) };
        RecordWriter { encoder, output_name, written: WrittenCount { records: 0, unit: "line" } }
    }

    pub(super) fn parquet(target: &'a mut OutputFile, columns: Vec<Column<R>>) -> Result<RecordWriter<'a, R>> {
        let (out, output_name) = target.writer();
        let writer = ParquetWriter::new(out, columns).map_err(|error| output_name.write_error(&error))?;
        let encoder = RecordEncoder::Parquet(Box::new(writer));
        Ok(RecordWriter { encoder, output_name, written: WrittenCount { records: 0, unit: "row" } })
    }

    pub(super) fn write(&mut self, record: &R) -> Result<()> {
        let written = match &mut self.encoder {
            RecordEncoder::Lines { out, encode } => encode(*out, record),
            RecordEncoder::Parquet(writer) => writer.write(record),
        };
        written.map_err(|error| self.output_name.write_error(&error))?;
        self.written.records += 1;
        Ok(())
    }

    /// Returns the number of records so far.
    pub(super) fn written(&self) -> WrittenCount {
        self.written
    }

    /// Ends the encoding. The output itself still has to be finished.
    pub(super) fn finish(self) -> Result<WrittenCount> {
        if let RecordEncoder::Parquet(writer) = self.encoder {
            writer.finish().map_err(|error| self.output_name.write_error(&error))?;
        }
        Ok(self.written)
    }
}
