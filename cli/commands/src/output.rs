//! Command output: tables, JSON and progress.
//!
//! Ids, titles and names may come from strangers, so control characters are escaped in everything that is printed.

use crate::collection_flag::add_to_suggestions;
use comfy_table::{CellAlignment, ColumnConstraint, ContentArrangement, Table, Width, presets};
use docent_backup::observer::{BackupObserver, StepProgress};
use docent_ingest::escaping::escape_controls;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use serde::Serialize;
use std::io::{IsTerminal, Write};
use std::time::Duration;
use tokio::time::Instant;

pub use docent_api::text::{format_bytes, format_count, format_time, pluralize};

/// The maximum width of a table in characters, both on a terminal and in a pipe.
pub const MAX_TABLE_WIDTH: u16 = 120;
/// The maximum length of a line of wrapped text. It leaves a few of the 120 columns for indentation.
const MAX_TEXT_WIDTH: usize = 114;
/// Cells up to this many characters are never wrapped. That covers timestamps, addresses and states.
const MAX_UNWRAPPED_CELL_WIDTH: usize = 22;
/// The spaces on both sides of a cell, which count towards a column's width.
const CELL_PADDING: usize = 2;

/// The output format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum OutputFormat {
    /// Human-readable tables
    #[default]
    Table,
    /// One JSON document on stdout; everything else on stderr
    Json,
}

/// Writes a line to stdout. Write errors are ignored, because a closed pipe (`docent ... | head`) is not a failure.
pub fn print_line(text: impl AsRef<str>) {
    let mut out = std::io::stdout().lock();
    let _ = writeln!(out, "{}", escape_controls(text.as_ref(), &['\n', '\t']));
}

/// Writes a line to stdout that suggests a command in backticks.
pub fn print_suggestion(text: impl AsRef<str>) {
    print_line(add_to_suggestions(text.as_ref()));
}

/// Writes a line to stderr, which carries progress, notes and errors.
pub fn print_note(text: impl AsRef<str>) {
    let _ =
        writeln!(std::io::stderr().lock(), "{}", escape_controls(&add_to_suggestions(text.as_ref()), &['\n', '\t']));
}

/// Escapes line breaks too, for text that must not be able to pose as further lines or rows.
pub fn single_line(text: &str) -> String {
    escape_controls(text, &[])
}

/// Prints a JSON document.
pub fn print_json(value: &impl Serialize) {
    match serde_json::to_string_pretty(value) {
        Ok(text) => print_line(text),
        Err(error) => print_note(format!("error: cannot format the output as JSON: {error}")),
    }
}

/// Prints a value as one line of JSON.
pub fn print_json_line(value: &impl Serialize) {
    match serde_json::to_string(value) {
        Ok(text) => print_line(text),
        Err(error) => print_note(format!("error: cannot format the output as JSON: {error}")),
    }
}

/// Builds a table whose columns named in `right_aligned` are aligned to the right.
///
/// Long text is wrapped at spaces, so that the table fits 120 columns or a narrower terminal. Words are never split,
/// because ids and paths must stay intact for copying and searching; very long ones can make the table wider.
pub fn build_table(header: &[&str], right_aligned: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> Table {
    lay_out_table(header, right_aligned, &mut rows.into_iter(), &[])
}

fn lay_out_table(
    header: &[&str],
    right_aligned: &[&str],
    rows: &mut dyn Iterator<Item = Vec<String>>,
    kept_controls: &[char],
) -> Table {
    let mut table = Table::new();
    table.load_style(presets::UTF8_FULL_CONDENSED).set_content_arrangement(ContentArrangement::Dynamic);
    table.set_width(table.width().map_or(MAX_TABLE_WIDTH, |terminal_width| terminal_width.min(MAX_TABLE_WIDTH)));
    table.set_header(header.iter().copied().map(single_line).collect::<Vec<_>>());

    let mut min_widths: Vec<usize> = header.iter().map(|name| min_cell_width(name)).collect();
    for row in rows {
        let row: Vec<String> = row.iter().map(|cell| escape_controls(cell, kept_controls)).collect();
        for (min_width, cell) in min_widths.iter_mut().zip(&row) {
            *min_width = min_cell_width(cell).max(*min_width);
        }
        table.add_row(row);
    }

    for ((column, name), min_width) in table.column_iter_mut().zip(header).zip(min_widths) {
        let min_width = u16::try_from(min_width + CELL_PADDING).unwrap_or(MAX_TABLE_WIDTH);
        column.set_constraint(ColumnConstraint::LowerBoundary(Width::Fixed(min_width)));
        if right_aligned.contains(name) {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    table
}

/// Prints a table to stdout. See [`build_table`].
pub fn print_table(header: &[&str], right_aligned: &[&str], rows: impl IntoIterator<Item = Vec<String>>) {
    print_line(build_table(header, right_aligned, rows).to_string());
}

/// Prints a table whose cells keep their line breaks. It must hold no ids or texts of users, events or items.
pub fn print_multiline_table(header: &[&str], right_aligned: &[&str], rows: impl IntoIterator<Item = Vec<String>>) {
    print_line(lay_out_table(header, right_aligned, &mut rows.into_iter(), &['\n']).to_string());
}

/// Returns the width in characters below which a cell must not be wrapped.
fn min_cell_width(text: &str) -> usize {
    let longest_line = text.lines().map(|line| line.chars().count()).max().unwrap_or(0);
    let longest_word = text.split_whitespace().map(|word| word.chars().count()).max().unwrap_or(0);
    longest_line.min(MAX_UNWRAPPED_CELL_WIDTH).max(longest_word)
}

/// Breaks a text into lines that fit 120 columns even if they are indented. An empty text has no lines.
///
/// A line ends after a comma, colon or semicolon if it has one, so that a name stays next to its number. Words are never
/// split.
pub fn wrap_text(text: &str) -> Vec<String> {
    let mut lines = Vec::new();
    let mut rest = text.trim();
    while rest.len() > MAX_TEXT_WIDTH {
        let fitting = &rest[..rest.floor_char_boundary(MAX_TEXT_WIDTH)];
        let last_punctuation = [", ", ": ", "; "].iter().filter_map(|separator| fitting.rfind(separator)).max();
        let line_end = match last_punctuation {
            Some(position) => position + 1,
            None => fitting.rfind(' ').or(rest.find(' ')).unwrap_or(rest.len()),
        };
        lines.push(rest[..line_end].to_owned());
        rest = rest[line_end..].trim_start();
    }
    if !rest.is_empty() {
        lines.push(rest.to_owned());
    }
    lines
}

/// Formats a boolean as `yes` or `no`.
pub fn yes_no(value: bool) -> String {
    if value { "yes" } else { "no" }.to_owned()
}

/// Reports progress on stderr: as a bar on a terminal, and otherwise as a line every few seconds if it has changed. If
/// the total is known, both show the share that is done and the estimated time left.
///
/// Lines start with the reporter's label, unless that is empty.
pub struct ProgressReporter {
    bar: ProgressBar,
    label: String,
    started_at: Instant,
    next_log_at: Instant,
    last_logged_text: String,
    is_terminal: bool,
}

/// The interval between progress lines written to a log.
const LOG_INTERVAL: Duration = Duration::from_secs(5);
/// The time until the first of those lines, for work whose total is known.
const FIRST_ESTIMATE_DELAY: Duration = Duration::from_secs(1);

/// Describes partly done work for a log, as in `25 %, 500 at 50/s, about 30 seconds left`. The estimate assumes that
/// the average rate so far continues.
pub fn describe_progress(position: u64, total: u64, elapsed: Duration, message: &str) -> String {
    let position = position.min(total);
    let text = format!("{} %, {message}", 100 * position / total.max(1));
    let seconds_left = elapsed.as_secs_f64() * (total - position) as f64 / position as f64;
    // The conversion fails while nothing is done, because the estimate is then not finite.
    match Duration::try_from_secs_f64(seconds_left) {
        Ok(time_left) if position < total => format!("{text}, about {} left", indicatif::HumanDuration(time_left)),
        _ => text,
    }
}

impl ProgressReporter {
    /// Creates a reporter for work of `total` units, such as bytes or events. A `total` of 0 means that it is unknown.
    pub fn new(label: &str, total: u64) -> ProgressReporter {
        let is_terminal = std::io::stderr().is_terminal();
        let target = if is_terminal { ProgressDrawTarget::stderr() } else { ProgressDrawTarget::hidden() };
        let bar = ProgressBar::with_draw_target((total > 0).then_some(total), target);
        let template = match total {
            0 => "{prefix}  {spinner}  {msg}",
            _ => "{prefix}  {bar:24.cyan/dim} {percent:>3}%  {msg}  ETA {eta}",
        };
        if let Ok(style) = ProgressStyle::with_template(template) {
            bar.set_style(style);
        }
        bar.set_prefix(single_line(label));
        let started_at = Instant::now();
        ProgressReporter {
            bar,
            label: label.to_owned(),
            started_at,
            next_log_at: started_at + if total > 0 { FIRST_ESTIMATE_DELAY } else { LOG_INTERVAL },
            last_logged_text: String::new(),
            is_terminal,
        }
    }

    /// Sets the number of finished units and the message next to the bar.
    pub fn update(&mut self, position: u64, message: String) {
        self.bar.set_position(position);
        if !self.is_terminal && Instant::now() >= self.next_log_at {
            let text = match self.bar.length() {
                Some(total) => describe_progress(position, total, self.started_at.elapsed(), &message),
                None => message.clone(),
            };
            if text != self.last_logged_text {
                self.announce(&text);
            }
        }
        self.bar.set_message(single_line(&message));
    }

    /// Prints a permanent line for a new stage of the work. An update with the same text is not logged again.
    pub fn announce(&mut self, text: &str) {
        let separator = if self.label.is_empty() { "" } else { ": " };
        self.print_note(format!("   {}{separator}{text}", self.label));
        self.next_log_at = Instant::now() + LOG_INTERVAL;
        text.clone_into(&mut self.last_logged_text);
    }

    /// Writes a line to stderr without garbling the bar.
    pub fn print_note(&self, text: impl AsRef<str>) {
        self.bar.suspend(|| print_note(text));
    }

    /// Removes the bar from the terminal.
    pub fn clear(&self) {
        self.bar.finish_and_clear();
    }
}

impl Drop for ProgressReporter {
    fn drop(&mut self) {
        self.clear();
    }
}

impl StepProgress for ProgressReporter {
    fn update(&mut self, position: u64, message: String) {
        ProgressReporter::update(self, position, message);
    }
}

/// Shows the notes and the progress of the backup library on stderr.
pub struct TerminalObserver;

impl BackupObserver for TerminalObserver {
    fn note(&self, text: &str) {
        print_note(text);
    }

    fn start_step(&self, label: &str, total: u64) -> Box<dyn StepProgress> {
        Box::new(ProgressReporter::new(label, total))
    }
}
