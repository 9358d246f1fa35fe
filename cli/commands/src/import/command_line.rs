//! Rewrites the user's command into those that settle a doubtful reading.

use crate::error::CliError;
use docent_ingest::plausibility::{CONFIRM_FLAG, DoubtfulReading, ReadingCorrection, shell_quote};

/// The command that started an import.
#[derive(Clone, Debug, Default)]
pub struct ImportCommandLine {
    /// The program and its arguments.
    pub words: Vec<String>,
    /// Whether the command takes flags such as `--map`.
    pub has_subcommand: bool,
    /// Without a subcommand, the arguments that name files or folders, and the files that were found there.
    pub locations: Vec<String>,
    pub files: Vec<DetectedFile>,
}

/// A file whose content is detected.
#[derive(Clone, Debug)]
pub struct DetectedFile {
    pub name: String,
    /// The subcommand that would read it as events.
    pub subcommand: &'static str,
    /// Files with the same columns get the same correction.
    pub columns: Vec<String>,
}

impl ImportCommandLine {
    /// Returns the error with which the import stops at the file `name`. Each command has a line of its own.
    pub fn stop(&self, name: &str, doubt: &DoubtfulReading) -> CliError {
        let mut hint = "nothing of this file was stored".to_owned();
        if let Some(correction) = &doubt.correction {
            hint += &match self.corrected(name, correction) {
                Some(command) => format!("; to correct the reading, run\n       {command}"),
                None => format!("; a file would be corrected with {}", correction.to_flags()),
            };
        }
        hint += &format!("\n     if the reading is right, run\n       {}", join(&self.words, CONFIRM_FLAG));
        CliError::usage(format!("{name}: {}", doubt.reason)).with_hint(hint)
    }

    /// Returns the command that reads the file `name` with a correction, or `None` if it cannot take such flags.
    pub fn corrected(&self, name: &str, correction: &ReadingCorrection) -> Option<String> {
        let flags = correction.to_flags();
        if self.has_subcommand {
            return Some(join(&remove_replaced_flags(&self.words, correction), &flags));
        }
        let file = self.files.iter().find(|file| file.name == name)?;
        let first_location = self.words.iter().position(|word| self.locations.contains(word))?;
        let (alike, others): (Vec<&DetectedFile>, Vec<&DetectedFile>) =
            self.files.iter().partition(|other| other.columns == file.columns && other.subcommand == file.subcommand);
        let mut words = if others.is_empty() { self.words.clone() } else { self.with_files(&alike) };
        let position = self.words[..first_location].iter().rposition(|word| word == "import")?;
        words.insert(position + 1, file.subcommand.to_owned());
        // This flag is meant for the files of items and users.
        words.retain(|word| word != "--replace");
        let command = join(&words, &flags);
        Some(if others.is_empty() { command } else { format!("{} && {command}", join(&self.with_files(&others), "")) })
    }

    fn with_files(&self, files: &[&DetectedFile]) -> Vec<String> {
        let kept = self.words.iter().filter(|word| !self.locations.contains(word));
        kept.chain(files.iter().map(|file| &file.name)).cloned().collect()
    }
}

/// Quotes a command, and adds flags that are quoted already.
fn join(words: &[String], flags: &str) -> String {
    let mut quoted: Vec<String> = words.iter().map(|word| shell_quote(word)).collect();
    if !flags.is_empty() {
        quoted.insert(words.iter().position(|word| word == "--").unwrap_or(words.len()), flags.to_owned());
    }
    quoted.join(" ")
}

fn remove_replaced_flags(words: &[String], correction: &ReadingCorrection) -> Vec<String> {
    let mut kept = Vec::new();
    let mut rest = words.iter().map(String::as_str);
    while let Some(word) = rest.next() {
        let flag = word.split('=').next().unwrap_or(word);
        let is_affected = match flag {
            "--map" => true,
            "--type" => correction.event_type.is_some(),
            "--unrated" => correction.unrated.is_some(),
            _ => false,
        };
        if !is_affected {
            kept.push(word.to_owned());
            continue;
        }
        let value = word.get(flag.len() + 1..).or_else(|| rest.next()).unwrap_or_default();
        let pairs: Vec<&str> = value.split(',').filter(|pair| !is_replaced(pair, correction)).collect();
        if flag == "--map" && !pairs.is_empty() {
            kept.extend([flag.to_owned(), pairs.join(",")]);
        }
    }
    kept
}

fn is_replaced(pair: &str, correction: &ReadingCorrection) -> bool {
    let (field, column) = pair.split_once('=').unwrap_or_default();
    correction.map.iter().any(|(new_field, new_column)| new_field == field.trim() || new_column == column.trim())
}
