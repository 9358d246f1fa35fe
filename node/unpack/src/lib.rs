//! Unpacks a zip archive into its files, and a workbook into one CSV text for each sheet.
//!
//! | module | responsibility |
//! |---|---|
//! | `archive` | the files of an archive, and the limit on their size |
//! | `workbook` | sheets as CSV |
//! | `isolation` | the child process that bounds memory and time |

mod archive;
mod isolation;
#[cfg(test)]
mod tests;
mod workbook;

pub use isolation::{PackedFile, run_if_child, unpack};

use serde::{Deserialize, Serialize};
use std::io::{self, Write};

const ZIP_MAGIC: &[u8] = b"PK\x03\x04";
/// The start of a compound file: an `.xls` workbook, or any workbook with a password.
const COMPOUND_FILE_MAGIC: &[u8] = &[0xd0, 0xcf, 0x11, 0xe0];
/// The endings of the workbooks that an archive may hold.
pub const WORKBOOK_ENDINGS: [&str; 5] = [".xlsx", ".xlsm", ".xlsb", ".xls", ".ods"];
/// The most hidden sheets that a note names.
const MAX_LISTED_SHEETS: usize = 20;

/// Returns true for the first four bytes of a workbook or a zip archive.
pub fn is_packed(head: &[u8]) -> bool {
    head.starts_with(ZIP_MAGIC) || head.starts_with(COMPOUND_FILE_MAGIC)
}

/// What one workbook or archive may cost, including the workbooks in an archive.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct UnpackLimits {
    /// The size of all compressed entries once inflated. Those of a workbook are XML.
    pub max_inflated_bytes: u64,
    /// The size of all parts.
    pub max_output_bytes: u64,
    pub max_parts: usize,
    pub max_memory_bytes: u64,
    pub max_cpu_seconds: u64,
}

impl UnpackLimits {
    /// The limits of `docent import`.
    pub const COMMAND: UnpackLimits = UnpackLimits {
        max_inflated_bytes: 2 << 30,
        max_output_bytes: 2 << 30,
        max_parts: 100_000,
        max_memory_bytes: 448 << 20,
        max_cpu_seconds: 1_200,
    };
    /// The limits of a node that reads an upload.
    pub const UPLOAD: UnpackLimits = UnpackLimits {
        max_inflated_bytes: 256 << 20,
        max_output_bytes: 32 << 20,
        max_parts: 100,
        max_memory_bytes: 256 << 20,
        max_cpu_seconds: 30,
    };
}

/// A file of an archive, or a visible sheet that has cells.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Part {
    /// A relative path, such as `Orders` or `export/shop.xlsx/Orders`. The only sheet of a workbook has no name of its
    /// own, so this may be empty.
    pub name: String,
    pub is_sheet: bool,
    /// The position of the content in the output.
    pub bytes: std::ops::Range<u64>,
}

/// What a workbook or an archive holds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Contents {
    pub parts: Vec<Part>,
    /// The names of the sheets that are left out because they are hidden, in the form of [`Part::name`].
    pub hidden_sheets: Vec<String>,
}

impl Contents {
    /// Returns the note that tells the user of the hidden sheets, if there are any. It does not name the file.
    pub fn hidden_sheets_note(&self) -> Option<String> {
        let listed = self.hidden_sheets.chunks(MAX_LISTED_SHEETS).next()?;
        let more = if listed.len() < self.hidden_sheets.len() { " and more" } else { "" };
        Some(format!("skipped the hidden sheets {listed:?}{more}; unhide a sheet to import it"))
    }
}

/// Receives the parts of a file, one after the other, and enforces the limits on them.
struct PartWriter<'a> {
    output: &'a mut dyn Write,
    limits: UnpackLimits,
    parts: Vec<Part>,
    hidden_sheets: Vec<String>,
    inflated_bytes: u64,
    written_bytes: u64,
}

impl PartWriter<'_> {
    /// Makes a part of what has been written since the last one.
    fn finish_part(&mut self, name: String, is_sheet: bool) -> io::Result<()> {
        if self.parts.len() == self.limits.max_parts {
            return Err(io::Error::other(format!("it has more than {} files or sheets", self.limits.max_parts)));
        }
        let start = self.parts.last().map_or(0, |part| part.bytes.end);
        self.parts.push(Part { name, is_sheet, bytes: start..self.written_bytes });
        Ok(())
    }

    fn remaining_bytes(&self) -> u64 {
        self.limits.max_output_bytes - self.written_bytes
    }
}

impl Write for PartWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if bytes.len() as u64 > self.remaining_bytes() {
            return Err(too_large_error(self.limits.max_output_bytes));
        }
        let count = self.output.write(bytes)?;
        self.written_bytes += count as u64;
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.output.flush()
    }
}

fn too_large_error(max_bytes: u64) -> io::Error {
    io::Error::new(io::ErrorKind::FileTooLarge, format!("it unpacks to more than {} MiB", max_bytes >> 20))
}
