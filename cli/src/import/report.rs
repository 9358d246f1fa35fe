//! Rejected lines and the summary of an import.

use crate::failure::{Failure, Result};
use crate::import::row::Reason;
use crate::show;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Rejected lines printed; all go to `--rejects FILE`.
const PRINTED_MAX: u64 = 20;

/// Record counts of one source, by outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Durable, counted once.
    pub accepted: u64,
    /// Already stored.
    pub duplicate: u64,
    /// Not kept because the user does not allow it.
    pub not_collected: u64,
    /// Left out, because their item was deleted or their user erased.
    pub deleted: u64,
    /// Refused, here or by the cluster.
    pub rejected: u64,
}

impl Counts {
    /// Adds what became of more records.
    pub fn add(&mut self, more: Counts) {
        self.accepted += more.accepted;
        self.duplicate += more.duplicate;
        self.not_collected += more.not_collected;
        self.deleted += more.deleted;
        self.rejected += more.rejected;
    }

    /// The total over all outcomes.
    pub fn sum(&self) -> u64 {
        self.accepted + self.duplicate + self.not_collected + self.deleted + self.rejected
    }
}

/// One source's part of the summary.
#[derive(Clone, Debug)]
pub struct Part {
    /// The source's display name.
    pub name: String,
    /// `events`, `items` or `users`.
    pub what: &'static str,
    pub counts: Counts,
    /// Number of lines per warning.
    pub remarks: BTreeMap<String, u64>,
    pub elapsed: Duration,
}

impl Part {
    fn per_second(&self) -> f64 {
        #[allow(clippy::cast_precision_loss, reason = "a rate for people")]
        let n = self.counts.sum() as f64;
        n / self.elapsed.as_secs_f64().max(1e-3)
    }

    fn json(&self) -> Value {
        let c = &self.counts;
        json!({
            "source": self.name, "what": self.what, "accepted": c.accepted, "duplicate": c.duplicate,
            "not_collected": c.not_collected, "deleted": c.deleted, "rejected": c.rejected,
            "remarks": self.remarks, "seconds": self.elapsed.as_secs_f64(), "per_second": self.per_second(),
        })
    }
}

/// Collects what an import has to say.
pub struct Report {
    max_errors: u64,
    rejects: Option<(PathBuf, BufWriter<File>)>,
    rejected: u64,
    plan: Vec<String>,
    parts: Vec<Part>,
    is_dry_run: bool,
    is_undo: bool,
    import: Option<u32>,
}

impl Report {
    /// `max_errors`: rejected lines that do not spoil the exit code; `rejects`: a file for all of them.
    pub fn new(max_errors: u64, rejects: Option<&Path>, is_dry_run: bool) -> Result<Report> {
        let open = |path: &Path| match File::create(path) {
            Ok(file) => Ok((path.to_owned(), BufWriter::new(file))),
            Err(error) => Err(Failure::io("write", path, &error)),
        };
        Ok(Report {
            max_errors,
            rejects: rejects.map(open).transpose()?,
            rejected: 0,
            plan: Vec::new(),
            parts: Vec::new(),
            is_dry_run,
            is_undo: false,
            import: None,
        })
    }

    /// The summary of an import that is taken back.
    pub fn of_undo(self) -> Report {
        Report { is_undo: true, ..self }
    }

    /// The summary of an import that brought events or items under this number.
    pub fn numbered(self, import: Option<u32>) -> Report {
        Report { import, ..self }
    }

    /// Takes a rejected line; gives the text to print, as long as there are few.
    pub fn reject(&mut self, source: &str, line: u64, reason: &Reason) -> Result<Option<String>> {
        self.rejected += 1;
        let text = format!("{source}:{line}: {reason}");
        if let Some((path, file)) = &mut self.rejects {
            writeln!(file, "{text}").map_err(|error| Failure::io("write", path, &error))?;
        }
        Ok(match self.rejected {
            1..=PRINTED_MAX => Some(text),
            n if n == PRINTED_MAX + 1 => Some(match &self.rejects {
                Some((path, _)) => format!("... more rejected lines are in {}", path.display()),
                None => "... more rejected lines; --rejects FILE writes all of them".to_owned(),
            }),
            _ => None,
        })
    }

    /// Tells what is made of a source, before it is sent.
    pub fn plan(&mut self, lines: Vec<String>) {
        lines.iter().for_each(show::note);
        self.plan.extend(lines);
    }

    /// Takes a finished source.
    pub fn part(&mut self, part: Part) {
        self.parts.push(part);
    }

    /// Sums the counts of all sources of events and items so far. An import of users cannot be undone.
    pub fn undoable(&self) -> Counts {
        let mut all = Counts::default();
        self.parts.iter().filter(|part| part.what != "users").for_each(|part| all.add(part.counts));
        all
    }

    /// The finished sources.
    pub fn parts(&self) -> &[Part] {
        &self.parts
    }

    /// Prints the summary; fails above `--max-errors`.
    pub fn finish(mut self, output: show::Output) -> Result<()> {
        if let Some((path, file)) = &mut self.rejects {
            file.flush().map_err(|error| Failure::io("write", path, &error))?;
        }
        match output {
            show::Output::Json => {
                let parts: Vec<Value> = self.parts.iter().map(Part::json).collect();
                let told = json!({ "sources": parts, "rejected": self.rejected, "plan": self.plan, "is_dry_run": self.is_dry_run, "is_undo": self.is_undo, "import": self.import });
                show::json(&told);
            }
            show::Output::Table => {
                show::say(self.table().to_string());
                self.parts.iter().filter_map(left_out).for_each(show::say);
                self.parts.iter().flat_map(remarks).for_each(show::say);
                if let Some(import) = self.import {
                    show::say(format!(
                        "this was import {import}; `docent imports undo {import}` takes back its events and item changes"
                    ));
                }
                if self.is_dry_run {
                    show::say("a dry run: nothing was sent, and \"accepted\" counts the lines that could be sent");
                }
            }
        }
        if self.rejected > self.max_errors {
            let allowed = format!("--max-errors allows {}", show::count(self.max_errors));
            let message = format!("{} rejected; {allowed}", show::plural(self.rejected, "line"));
            let advice = match self.is_dry_run {
                true => {
                    "nothing was sent: correct the lines, or specify columns and formats; `docent import --help` lists the flags"
                }
                false if self.is_undo => "everything else was taken back",
                false => "everything else was imported: correct the lines and import again, nothing is added twice",
            };
            return Err(Failure::rejected(message).advise(advice));
        }
        Ok(())
    }

    fn table(&self) -> comfy_table::Table {
        let [accepted, duplicate] = if self.is_undo { ["taken back", "not there"] } else { ["accepted", "duplicate"] };
        let header = ["source", "what", accepted, duplicate, "not collected", "rejected", "seconds", "per second"];
        let rows = self.parts.iter().map(|part| {
            let c = &part.counts;
            #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a rate for people")]
            let rate = part.per_second() as u64;
            vec![
                part.name.clone(),
                part.what.to_owned(),
                show::count(c.accepted),
                show::count(c.duplicate),
                show::count(c.not_collected),
                show::count(c.rejected),
                format!("{:.1}", part.elapsed.as_secs_f64()),
                show::count(rate),
            ]
        });
        show::table(&header, &header[2..], rows)
    }
}

fn remarks(part: &Part) -> impl Iterator<Item = String> + '_ {
    part.remarks.iter().map(|(remark, lines)| format!("{}: {}: {remark}", part.name, show::plural(*lines, "line")))
}

/// A notice about skipped records of deleted items or erased users, if there were any.
fn left_out(Part { name, what, counts, .. }: &Part) -> Option<String> {
    let count = show::plural(counts.deleted, "line");
    let why = match *what {
        "items" => "of deleted items, which stay deleted; --restore-deleted brings them back",
        "users" => {
            "of users who were erased and stay so, or whose merge conflicts with one made here; --restore-deleted brings erased ones back"
        }
        _ => "of erased users, from before their erasure",
    };
    (counts.deleted > 0).then(|| format!("{name}: left out {count} {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::Exit;

    #[test]
    fn every_rejected_line_is_written_few_are_printed_and_many_spoil_the_exit_code() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("rejects");
        let mut report = Report::new(99, Some(&path), false).unwrap();
        let reason = Reason::of("value", "must be a finite number");
        let printed: Vec<String> =
            (1..=100).filter_map(|line| report.reject("f.csv", line, &reason).unwrap()).collect();
        assert_eq!(printed.len(), 21);
        assert_eq!(printed[0], "f.csv:1: value: must be a finite number");
        let failure = report.finish(show::Output::Json).unwrap_err();
        assert_eq!(failure.exit, Exit::Rejected);
        assert_eq!(std::fs::read_to_string(&path).unwrap().lines().count(), 100);
        let mut report = Report::new(1, None, false).unwrap();
        report.reject("f", 1, &reason).unwrap();
        assert!(report.finish(show::Output::Json).is_ok());
    }
}
