//! Tails the members' log files, so that every warning, error and panic is recorded in the run's history.

use docent_checker::MemberName;
use docent_checker::history::{LogLevel, Observation};
use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

/// An incremental reader of one member's local log file.
#[derive(Debug)]
pub struct LogReader {
    path: PathBuf,
    /// The number of bytes read so far.
    offset: u64,
    /// The start of a line whose newline has not been written yet.
    partial_line: Vec<u8>,
}

impl LogReader {
    /// Creates a reader that starts at the beginning of the file.
    pub fn new(path: PathBuf) -> LogReader {
        LogReader { path, offset: 0, partial_line: Vec::new() }
    }

    /// Creates a reader that starts at the current end of the file, skipping lines from before this run.
    pub fn from_end(path: PathBuf) -> LogReader {
        let offset = std::fs::metadata(&path).map_or(0, |meta| meta.len());
        LogReader { path, offset, partial_line: Vec::new() }
    }

    /// Returns the complete lines written since the last call, or no lines if the file cannot be read.
    pub fn read_new_lines(&mut self) -> Vec<String> {
        let Ok(mut file) = File::open(&self.path) else { return Vec::new() };
        if file.metadata().is_ok_and(|meta| meta.len() < self.offset) {
            // The file has shrunk, so it was rotated.
            self.offset = 0;
            self.partial_line.clear();
        }
        let mut bytes = Vec::new();
        if file.seek(SeekFrom::Start(self.offset)).and_then(|_| file.read_to_end(&mut bytes)).is_err() {
            return Vec::new();
        }
        self.offset += bytes.len() as u64;
        self.partial_line.extend(bytes);
        let end = self.partial_line.iter().rposition(|byte| *byte == b'\n').map_or(0, |last| last + 1);
        let complete_lines: Vec<u8> = self.partial_line.drain(..end).collect();
        String::from_utf8_lossy(&complete_lines).lines().map(str::to_owned).collect()
    }

    pub fn path(&self) -> &Path {
        &self.path
    }
}

/// Returns the last `lines` lines of a log, or an empty string if it cannot be read.
pub fn tail(path: &Path, lines: usize) -> String {
    let text = std::fs::read_to_string(path).unwrap_or_default();
    let all_lines: Vec<&str> = text.lines().collect();
    all_lines[all_lines.len().saturating_sub(lines)..].join("\n")
}

/// Converts a warning, error or panic line into an observation. Returns `None` for any other line.
pub fn parse_problem_line(member: MemberName, line: String) -> Option<Observation> {
    let level = if line.contains("panicked at") {
        LogLevel::Panic
    } else if line.contains(" ERROR ") {
        LogLevel::Error
    } else if line.contains(" WARN ") {
        LogLevel::Warn
    } else {
        return None;
    };
    Some(Observation::Log { member, level, line })
}

/// Returns true if the log line announces that its coordinator has become the leader.
pub fn announces_coordinator_leader(line: &str) -> bool {
    line.contains("this coordinator became the leader")
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;

    #[test]
    fn each_complete_line_is_read_once_even_after_a_rotation() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        let mut file = File::create(&path).unwrap();
        file.write_all(b"one\ntw").unwrap();
        let mut log = LogReader::new(path.clone());
        assert_eq!(log.read_new_lines(), ["one"]);
        file.write_all(b"o\n").unwrap();
        assert_eq!((log.read_new_lines(), log.read_new_lines()), (vec!["two".to_owned()], vec![]));
        std::fs::write(&path, "3\n").unwrap();
        assert_eq!((log.read_new_lines(), tail(log.path(), 1)), (vec!["3".to_owned()], "3".to_owned()));
    }

    #[test]
    fn only_warnings_errors_and_panics_become_observations() {
        let parse = |line: &str| parse_problem_line(MemberName::node(1), line.to_owned());
        assert!(matches!(parse("t  WARN x: y"), Some(Observation::Log { level: LogLevel::Warn, .. })));
        assert!(matches!(parse("thread 'a' panicked at b"), Some(Observation::Log { level: LogLevel::Panic, .. })));
        assert!(parse("t  INFO x: y").is_none());
    }
}
