//! Reports an import's rejected lines and prints its summary.

use crate::error::{CliError, Result};
use crate::import::command_line::ImportCommandLine;
use crate::output;
use docent_api::imports::ImportCounts;
use docent_ingest::plausibility::DoubtfulReading;
use docent_ingest::row::RejectReason;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufWriter, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The maximum number of rejected lines that are printed. The `--rejects` file gets all of them.
const MAX_PRINTED_REJECTIONS: u64 = 20;

/// What is reported in place of a comparison with a catalog that lacks the items of the same command.
pub(crate) const ITEMS_NOT_LOOKED_UP: &str =
    "the real import will look up the items in the catalog, after it has stored those of this command";

/// One source's part of the summary.
#[derive(Clone, Debug)]
pub struct SourceSummary {
    /// The source's display name.
    pub name: String,
    /// `events`, `items`, `users` or `merges`.
    pub kind: &'static str,
    pub counts: ImportCounts,
    /// Number of lines per warning.
    pub warnings: BTreeMap<String, u64>,
    pub elapsed: Duration,
}

impl SourceSummary {
    fn per_second(&self) -> f64 {
        #[allow(clippy::cast_precision_loss, reason = "the rate is only displayed")]
        let total = self.counts.total() as f64;
        total / self.elapsed.as_secs_f64().max(1e-3)
    }

    fn to_json(&self) -> Value {
        let counts = &self.counts;
        json!({
            "source": self.name, "kind": self.kind, "accepted": counts.accepted, "duplicate": counts.duplicate,
            "not_collected": counts.not_collected, "deleted": counts.deleted, "expired": counts.expired,
            "rejected": counts.rejected,
            "warnings": self.warnings, "seconds": self.elapsed.as_secs_f64(), "per_second": self.per_second(),
        })
    }
}

/// Collects the plan notes, rejected lines and per-source counts of an import.
pub struct ImportReport {
    max_errors: u64,
    rejects_file: Option<(PathBuf, BufWriter<File>)>,
    rejected_count: u64,
    plan_notes: Vec<String>,
    prints_plan: bool,
    sources: Vec<SourceSummary>,
    /// The number of sources that the import is expected to read.
    planned_steps: Option<usize>,
    is_dry_run: bool,
    is_undo: bool,
    import_number: Option<u32>,
    /// Whether a dry run has read items, which a real import would have added to the catalog by now.
    pub(crate) has_unsent_items: bool,
    /// Whether any source had orders.
    pub(crate) has_orders: bool,
    /// The user's command, if a doubtful reading is to stop the import.
    pub(crate) command_line: Option<ImportCommandLine>,
}

impl ImportReport {
    /// Creates a report that tolerates `max_errors` rejected lines, and writes all rejections to the file `rejects` if
    /// given.
    pub fn new(max_errors: u64, rejects: Option<&Path>, is_dry_run: bool) -> Result<ImportReport> {
        let mut rejects_file = None;
        if let Some(path) = rejects {
            // The reasons quote the input, which may be personal data.
            let created = File::options().write(true).create(true).truncate(true).mode(0o600).open(path);
            let file = created.map_err(|error| CliError::io("write", path, &error))?;
            rejects_file = Some((path.to_owned(), BufWriter::new(file)));
        }
        Ok(ImportReport {
            max_errors,
            rejects_file,
            rejected_count: 0,
            plan_notes: Vec::new(),
            prints_plan: true,
            sources: Vec::new(),
            planned_steps: None,
            is_dry_run,
            is_undo: false,
            import_number: None,
            has_unsent_items: false,
            has_orders: false,
            command_line: None,
        })
    }

    /// Marks the report as that of an undo, which changes its column names and hints.
    pub fn for_undo(self) -> ImportReport {
        ImportReport { is_undo: true, ..self }
    }

    /// Sets the import number that the summary offers for `docent imports undo`.
    pub fn with_import_number(self, import: Option<u32>) -> ImportReport {
        ImportReport { import_number: import, ..self }
    }

    /// Sets the number of sources that the import will read. Only the first call counts, so that the parts of a larger
    /// import do not replace its total with their own.
    pub fn plan_steps(&mut self, source_count: usize) {
        self.planned_steps.get_or_insert(source_count);
    }

    /// Adds a step that was not known when the steps were planned.
    pub fn add_step(&mut self) {
        *self.planned_steps.get_or_insert(0) += 1;
    }

    /// Names the step that imports the next source, as in `step 2 of 3: events`.
    pub fn next_step_label(&self, kind: &str) -> String {
        let step = self.sources.len() + 1;
        format!("step {step} of {}: {kind}", self.planned_steps.unwrap_or(0).max(step))
    }

    /// Records a rejected line, and returns the text to print unless too many have been printed already.
    pub fn record_rejection(&mut self, source: &str, line: u64, reason: &RejectReason) -> Result<Option<String>> {
        self.rejected_count += 1;
        // The reason may quote the input, which must neither add lines nor control the terminal that shows them.
        let text = output::single_line(&format!("{source}:{line}: {reason}"));
        if let Some((path, file)) = &mut self.rejects_file {
            writeln!(file, "{text}").map_err(|error| CliError::io("write", path, &error))?;
        }
        if self.rejected_count <= MAX_PRINTED_REJECTIONS {
            return Ok(Some(text));
        }
        if self.rejected_count > MAX_PRINTED_REJECTIONS + 1 {
            return Ok(None);
        }
        // The first rejection that is not printed is replaced by a pointer to the rest.
        match &self.rejects_file {
            Some((path, _)) => Ok(Some(format!("... more rejected lines are in {}", path.display()))),
            None => Ok(Some("... more rejected lines; --rejects FILE writes all of them".to_owned())),
        }
    }

    /// Returns true if any line has been rejected so far.
    pub fn has_rejections(&self) -> bool {
        self.rejected_count > 0
    }

    /// Returns true if more lines have been rejected than `--max-errors` allows.
    pub fn has_too_many_rejections(&self) -> bool {
        self.rejected_count > self.max_errors
    }

    /// Prints notes on how a source will be interpreted, and keeps them for the JSON summary.
    pub fn add_plan_notes(&mut self, lines: Vec<String>) {
        if self.prints_plan {
            lines.iter().for_each(output::print_note);
        }
        self.plan_notes.extend(lines);
    }

    /// Stops the import if the reading of a source is doubtful. Where the reading is settled, the doubt is only noted.
    pub fn check_reading(&mut self, source: &str, doubt: Option<&DoubtfulReading>) -> Result<()> {
        let Some(doubt) = doubt else { return Ok(()) };
        if let Some(command_line) = &self.command_line {
            return Err(command_line.stop(source, doubt));
        }
        self.add_plan_notes(vec![format!("{source}: {}", doubt.describe())]);
        Ok(())
    }

    /// Keeps the notes on how files are read from being printed, for files whose layout is known.
    pub fn without_printed_plan(self) -> ImportReport {
        ImportReport { prints_plan: false, ..self }
    }

    /// Adds the summary of a finished source.
    pub fn add_source(&mut self, source: SourceSummary) {
        self.sources.push(source);
    }

    /// Makes the latest summary, whose records were orders, count lines as all others do.
    pub fn count_lines_of_orders(&mut self, lines: ImportCounts, unread_count: u64) {
        self.has_orders = true;
        if let Some(source) = self.sources.last_mut() {
            source.counts = ImportCounts { rejected: source.counts.rejected + unread_count, ..lines };
        }
    }

    /// Sums the counts of all sources of events and items so far. Users and merges cannot be undone.
    pub fn undoable_counts(&self) -> ImportCounts {
        let mut total = ImportCounts::default();
        for source in self.sources.iter().filter(|source| matches!(source.kind, "events" | "items")) {
            total.add(source.counts);
        }
        total
    }

    /// Returns the summaries of the finished sources.
    pub fn sources(&self) -> &[SourceSummary] {
        &self.sources
    }

    /// Prints the summary. Fails if more lines were rejected than `--max-errors` allows.
    pub fn finish(mut self, format: output::OutputFormat) -> Result<()> {
        if let Some((path, file)) = &mut self.rejects_file {
            file.flush().map_err(|error| CliError::io("write", path, &error))?;
        }
        match format {
            output::OutputFormat::Json => self.print_json_summary(),
            output::OutputFormat::Table => self.print_text_summary(),
        }
        if self.has_too_many_rejections() {
            let allowed = format!("--max-errors allows {}", output::format_count(self.max_errors));
            let message = format!("{} rejected; {allowed}", output::pluralize(self.rejected_count, "line"));
            let hint = if self.is_dry_run {
                "nothing was sent: correct the lines, or specify columns and formats; `docent import --help` lists \
                 the flags"
            } else if self.is_undo {
                "everything else was undone"
            } else {
                "everything else was imported: correct the lines and import again, nothing is added twice"
            };
            return Err(CliError::rejected(message).with_hint(hint));
        }
        Ok(())
    }

    fn print_json_summary(&self) {
        let sources: Vec<Value> = self.sources.iter().map(SourceSummary::to_json).collect();
        output::print_json(&json!({
            "sources": sources, "rejected": self.rejected_count, "plan": self.plan_notes,
            "is_dry_run": self.is_dry_run, "is_undo": self.is_undo, "import": self.import_number,
        }));
    }

    fn print_text_summary(&self) {
        output::print_line(self.table().to_string());
        self.sources.iter().filter_map(format_skipped_notice).for_each(output::print_line);
        self.sources.iter().filter_map(format_expired_notice).for_each(output::print_line);
        self.sources.iter().flat_map(format_warnings).for_each(output::print_suggestion);
        if let Some(import) = self.import_number {
            output::print_suggestion(format!(
                "this was import {import}; `docent imports undo {import}` reverts its events and item changes"
            ));
        }
        if self.is_dry_run {
            output::print_line("dry run: nothing was sent, and \"accepted\" counts the lines that could be sent");
        }
    }

    fn table(&self) -> comfy_table::Table {
        let [accepted, duplicate] =
            if self.is_undo { ["undone", "not there or from elsewhere"] } else { ["accepted", "duplicate"] };
        let header = ["source", "kind", accepted, duplicate, "not collected", "rejected", "seconds", "per second"];
        let rows = self.sources.iter().map(|source| {
            let counts = &source.counts;
            #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "the rate is only displayed")]
            let rate = source.per_second() as u64;
            vec![
                source.name.clone(),
                source.kind.to_owned(),
                output::format_count(counts.accepted),
                output::format_count(counts.duplicate),
                output::format_count(counts.not_collected),
                output::format_count(counts.rejected),
                format!("{:.1}", source.elapsed.as_secs_f64()),
                output::format_count(rate),
            ]
        });
        output::build_table(&header, &header[2..], rows)
    }
}

fn format_warnings(source: &SourceSummary) -> impl Iterator<Item = String> + '_ {
    source
        .warnings
        .iter()
        .map(|(warning, lines)| format!("{}: {}: {warning}", source.name, output::pluralize(*lines, "line")))
        .map(|text| output::single_line(&text))
}

/// Returns a notice about skipped records of deleted items or erased users, if there were any.
fn format_skipped_notice(source: &SourceSummary) -> Option<String> {
    let SourceSummary { name, kind, counts, .. } = source;
    let count = output::pluralize(counts.deleted, "line");
    let explanation = match *kind {
        "items" => "of deleted items, which stay deleted; --restore-deleted brings them back",
        "users" => {
            "of erased users, or of users whose merge conflicts with one in this cluster; --restore-deleted restores \
             erased users"
        }
        _ => "of erased users, from before their erasure",
    };
    (counts.deleted > 0).then(|| format!("{name}: left out {count} {explanation}"))
}

/// Returns a notice about events that had expired before they arrived, if there were any.
fn format_expired_notice(source: &SourceSummary) -> Option<String> {
    let count = output::pluralize(source.counts.expired, "line");
    let notice = format!("{}: left out {count} older than the retention period (keep_days in the schema)", source.name);
    (source.counts.expired > 0).then_some(notice)
}
