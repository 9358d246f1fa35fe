//! The results of an ablation: a row for each name that was switched off, and a column for each measurement.

use crate::quality::scoring::MeanEstimate;
use anyhow::{Context, Result};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::path::PathBuf;

/// The text of each cell, by column and then by row.
type TableCells = BTreeMap<String, BTreeMap<String, String>>;

#[derive(Debug)]
pub(super) struct AblationTable {
    rows: Vec<String>,
    cells: Mutex<TableCells>,
    /// It is rewritten after every result, so an interrupted run leaves what it has measured.
    file: Option<PathBuf>,
}

impl AblationTable {
    /// Creates an empty table. Fails if the file cannot be written.
    pub(super) fn create(rows: Vec<String>, file: Option<PathBuf>) -> Result<AblationTable> {
        let table = AblationTable { rows, cells: Mutex::default(), file };
        table.save(&TableCells::new())?;
        Ok(table)
    }

    /// Records a difference, in bold if its interval excludes 0.
    pub(super) fn record_change(&self, column: &str, row: &str, change: MeanEstimate) -> Result<()> {
        let text = if change.mean.abs() > change.margin {
            format!("**{change:+}**")
        } else if change.margin == 0.0 {
            "0".to_owned()
        } else {
            format!("{change:+}")
        };
        self.record(column, row, text)
    }

    pub(super) fn record(&self, column: &str, row: &str, text: String) -> Result<()> {
        println!("  {column}, {row} off: {text}");
        let mut cells = self.cells.lock();
        cells.entry(column.to_owned()).or_default().insert(row.to_owned(), text);
        self.save(&cells)
    }

    pub(super) fn to_markdown(&self) -> String {
        self.render(&self.cells.lock())
    }

    fn save(&self, cells: &TableCells) -> Result<()> {
        let Some(file) = &self.file else { return Ok(()) };
        std::fs::write(file, self.render(cells)).with_context(|| format!("cannot write {}", file.display()))
    }

    fn render(&self, cells: &TableCells) -> String {
        let columns: Vec<&str> = cells.keys().map(String::as_str).collect();
        let mut text = format!("| switched off | {} |\n|---|{}\n", columns.join(" | "), "---|".repeat(columns.len()));
        for row in &self.rows {
            let values: Vec<&str> =
                cells.values().map(|column| column.get(row).map_or("not measured", String::as_str)).collect();
            text += &format!("| {row} | {} |\n", values.join(" | "));
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clear_unclear_absent_and_unmeasured_changes_look_different() {
        let table = AblationTable::create(vec!["b".to_owned(), "a".to_owned()], None).unwrap();
        table.record_change("x", "a", MeanEstimate { mean: 0.0, margin: 0.0 }).unwrap();
        table.record_change("x", "b", MeanEstimate { mean: -0.02, margin: 0.01 }).unwrap();
        table.record_change("y", "b", MeanEstimate { mean: 0.01, margin: 0.02 }).unwrap();
        let expected = "| switched off | x | y |\n\
                        |---|---|---|\n\
                        | b | **-0.0200 ±0.0100** | +0.0100 ±0.0200 |\n\
                        | a | 0 | not measured |\n";
        assert_eq!(table.to_markdown(), expected);
    }
}
