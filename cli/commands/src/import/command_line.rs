//! Rewrites the user's command into those that settle a doubtful reading.

use crate::error::CliError;
use crate::import::inputs::InputLocation;
use docent_ingest::columns::{format_map_pair, parse_map_pairs};
use docent_ingest::plausibility::{CONFIRM_FLAG, DoubtfulReading, ReadingCorrection, shell_quote};
use reqwest::Url;
use std::collections::BTreeMap;
use std::path::Path;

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
    /// The query of each result, by its name. It is `None` if it reads another result, which no command can name.
    pub queries: BTreeMap<String, Option<String>>,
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
    /// Returns the command of this process, with nothing known about its files.
    pub fn from_process() -> ImportCommandLine {
        let words = std::env::args_os().map(|word| word.to_string_lossy().into_owned()).collect();
        ImportCommandLine { words, ..ImportCommandLine::default() }
    }

    /// Notes that the input `name` is the result of `sql`. `read_names` must include any other results that it reads.
    pub fn add_query(&mut self, name: &str, sql: &str, read_names: &[&str]) {
        let reads_only_files = read_names.iter().all(|read| !self.queries.contains_key(*read));
        self.queries.insert(name.to_owned(), reads_only_files.then(|| sql.to_owned()));
    }

    /// Returns the command with further queries.
    pub fn with_queries(&self, queries: &[String]) -> String {
        let flags: Vec<String> = queries.iter().map(|sql| sql_flag(sql)).collect();
        join(&self.words, &flags.join(" "))
    }

    /// Returns the command with further flags, which are quoted already.
    pub fn with_flags(&self, flags: &str) -> String {
        join(&self.words, flags)
    }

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
        // A query reads one file. It would replace the user's own queries, and leave out any other file.
        let reads_one_file = self.queries.is_empty() && self.files.len() <= 1;
        if correction.query.is_some() && !reads_one_file {
            return None;
        }
        if self.has_subcommand {
            return Some(join(&remove_replaced_flags(&self.words, correction), &flags));
        }
        let file = self.files.iter().find(|file| file.name == name)?;
        let (alike, others): (Vec<&DetectedFile>, Vec<&DetectedFile>) =
            self.files.iter().partition(|other| other.columns == file.columns && other.subcommand == file.subcommand);
        // Each command with a query opens all locations, but standard input can be read only once.
        if !others.is_empty() && !self.queries.is_empty() && self.reads_standard_input() {
            return None;
        }
        let keeps_inputs = others.is_empty() && self.queries.is_empty();
        let mut words = if keeps_inputs { self.words.clone() } else { self.with_files(&alike)? };
        let position = words.iter().position(|word| word == "import")?;
        let subcommand = if correction.is_for_items() { "items" } else { file.subcommand };
        words.insert(position + 1, subcommand.to_owned());
        // This flag is meant for the files of items and users.
        words.retain(|word| word != "--replace");
        let command = join(&words, &flags);
        Some(if others.is_empty() { command } else { format!("{} && {command}", join(&self.with_files(&others)?, "")) })
    }

    /// Returns the words that import only `files`, or `None` if just some of them are the results of queries.
    fn with_files(&self, files: &[&DetectedFile]) -> Option<Vec<String>> {
        if files.iter().all(|file| !self.queries.contains_key(&file.name)) {
            let kept = self.words.iter().filter(|word| !self.is_location(word)).cloned();
            return Some(kept.chain(files.iter().map(|file| self.argument_for(&file.name))).collect());
        }
        let mut words = self.words.clone();
        while let Some(position) = words.iter().position(|word| word == "--sql") {
            let end = words.len().min(position + 2);
            words.drain(position..end);
        }
        words.retain(|word| !word.starts_with("--sql="));
        for file in files {
            let sql = self.queries.get(&file.name)?.as_ref()?;
            let position = end_of_flags(&words);
            words.insert(position, format!("--sql={sql}"));
        }
        Some(words)
    }

    fn is_location(&self, word: &str) -> bool {
        InputLocation::parse(Path::new(word)).is_ok_and(|location| self.locations.contains(&location.to_string()))
    }

    fn reads_standard_input(&self) -> bool {
        self.is_location("-")
    }

    /// Returns the argument that opens the input `name`. The name of a stream has gained an ending if it holds JSON.
    fn argument_for(&self, name: &str) -> String {
        let stream = match name.strip_suffix(".jsonl").unwrap_or(name) {
            "stdin" => "-",
            other => other,
        };
        if !self.is_location(name) && self.is_location(stream) { stream.to_owned() } else { name.to_owned() }
    }
}

/// Returns the flag that runs a query, quoted for a shell. Its names come from files, and must not become commands.
pub fn sql_flag(sql: &str) -> String {
    format!("--sql {}", shell_quote(sql))
}

/// Removes the credentials and parameters of a web address, and the password of any other. A database's parameters
/// stay, because they choose its TLS, and an import accepts none that is secret.
fn redact(word: &str) -> String {
    if word.contains(['@', '?', '#'])
        && let Ok(address @ InputLocation::Web(_)) = InputLocation::parse(Path::new(word))
    {
        return address.to_string();
    }
    if let Ok(mut url) = Url::parse(word)
        && url.password().is_some()
        && url.set_password(None).is_ok()
    {
        return url.to_string();
    }
    word.to_owned()
}

fn end_of_flags(words: &[String]) -> usize {
    words.iter().position(|word| word == "--").unwrap_or(words.len())
}

/// Quotes a command without its secrets, and adds flags that are quoted already.
fn join(words: &[String], flags: &str) -> String {
    let mut quoted: Vec<String> = words.iter().map(|word| shell_quote(&redact(word))).collect();
    if !flags.is_empty() {
        quoted.insert(end_of_flags(words), flags.to_owned());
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
        let mut pairs = parse_map_pairs(value).unwrap_or_default();
        pairs.retain(|(field, column)| !is_replaced(field, column, correction));
        let pairs: Vec<String> = pairs.iter().map(|(field, column)| format_map_pair(field, column)).collect();
        if flag == "--map" && !pairs.is_empty() {
            kept.extend([flag.to_owned(), pairs.join(",")]);
        }
    }
    kept
}

fn is_replaced(field: &str, column: &str, correction: &ReadingCorrection) -> bool {
    correction.map.iter().any(|(new_field, new_column)| new_field == field || new_column == column)
}
