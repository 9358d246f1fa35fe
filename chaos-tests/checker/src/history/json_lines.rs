//! Reads and writes a history as JSON Lines: one record per line, with the header first. See `chaos-tests/HISTORIES.md`.

use super::{History, HistoryHeader, HistoryRecord};
use std::io::{self, BufRead, Write};

/// The version of the history format. A history of any other version is rejected.
pub const HISTORY_FORMAT_VERSION: u32 = 2;
/// Bounds the reader's memory use. It is far above the size of any real record.
const MAX_LINE_BYTES: usize = 4 << 20;

/// An error in reading a history.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum HistoryReadError {
    /// A line is not a valid record.
    #[error("line {line} of the history is not a valid record: {reason}")]
    InvalidRecord {
        /// One-based line number.
        line: usize,
        reason: String,
    },
    /// The input could not be read.
    #[error("line {line} of the history cannot be read")]
    Io {
        /// One-based line number.
        line: usize,
        #[source]
        source: io::Error,
    },
}

fn invalid_record(line: usize, reason: String) -> HistoryReadError {
    HistoryReadError::InvalidRecord { line, reason }
}

/// Reads records one at a time, keeping only the current line in memory.
#[derive(Debug)]
pub struct HistoryReader<R> {
    input: R,
    line_number: usize,
    is_finished: bool,
}

impl<R: BufRead> HistoryReader<R> {
    pub fn new(input: R) -> HistoryReader<R> {
        HistoryReader { input, line_number: 0, is_finished: false }
    }

    /// Reads all records into a history.
    ///
    /// # Errors
    /// Fails with the line number if a line is unreadable or invalid, or if the header is missing, repeated or of
    /// another format version.
    pub fn read_history(mut self) -> Result<History, HistoryReadError> {
        let Some(HistoryRecord::Header(header)) = self.next().transpose()? else {
            return Err(invalid_record(1, "the first record must be the header".to_owned()));
        };
        if header.format != HISTORY_FORMAT_VERSION {
            let reason =
                format!("its format is {}, but this build reads only format {HISTORY_FORMAT_VERSION}", header.format);
            return Err(invalid_record(1, reason));
        }

        let mut history = History::new(header);
        while let Some(record) = self.next().transpose()? {
            if matches!(record, HistoryRecord::Header(_)) {
                return Err(invalid_record(self.line_number, "a history must have only one header".to_owned()));
            }
            history.push(record);
        }
        Ok(history)
    }

    fn read_record(&mut self) -> Result<Option<HistoryRecord>, HistoryReadError> {
        loop {
            self.line_number += 1;
            let line = self.line_number;
            let mut bytes = Vec::new();
            let mut limited_input = io::Read::take(&mut self.input, MAX_LINE_BYTES as u64 + 1);
            let bytes_read =
                limited_input.read_until(b'\n', &mut bytes).map_err(|source| HistoryReadError::Io { line, source })?;

            if bytes_read == 0 {
                return Ok(None);
            }
            if bytes_read > MAX_LINE_BYTES {
                return Err(invalid_record(line, format!("it is longer than {MAX_LINE_BYTES} bytes")));
            }
            if !bytes.trim_ascii().is_empty() {
                let record = serde_json::from_slice(&bytes).map_err(|error| invalid_record(line, error.to_string()))?;
                return Ok(Some(record));
            }
        }
    }
}

impl<R: BufRead> Iterator for HistoryReader<R> {
    type Item = Result<HistoryRecord, HistoryReadError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.is_finished {
            return None;
        }
        let record = self.read_record().transpose();
        self.is_finished = !matches!(record, Some(Ok(_)));
        record
    }
}

/// Writes one record, followed by a newline.
///
/// # Errors
/// Returns any error of the underlying writer.
pub fn write_record(output: &mut impl Write, record: &HistoryRecord) -> io::Result<()> {
    serde_json::to_writer(&mut *output, record)?;
    output.write_all(b"\n")
}

impl History {
    /// Writes all records, with the header first.
    ///
    /// # Errors
    /// Returns any error of the underlying writer.
    pub fn write(&self, output: &mut impl Write) -> io::Result<()> {
        let header = HistoryHeader { format: HISTORY_FORMAT_VERSION, ..self.header.clone() };
        write_record(output, &HistoryRecord::Header(header))?;
        for phase in &self.phases {
            write_record(output, &HistoryRecord::Phase(*phase))?;
        }
        for fault in &self.faults {
            write_record(output, &HistoryRecord::Fault(fault.clone()))?;
        }
        for record in self.operations_and_observations() {
            write_record(output, &record)?;
        }
        for (name, history) in &self.collections {
            let header = HistoryRecord::Header(history.header.clone());
            for record in std::iter::once(header).chain(history.operations_and_observations()) {
                write_record(
                    output,
                    &HistoryRecord::InCollection { collection: name.clone(), content: record.into() },
                )?;
            }
        }
        Ok(())
    }

    fn operations_and_observations(&self) -> impl Iterator<Item = HistoryRecord> {
        let operations = self.operations.iter().cloned().map(HistoryRecord::Operation);
        operations.chain(self.observations.iter().cloned().map(HistoryRecord::Observation))
    }

    /// Reads a complete history.
    ///
    /// # Errors
    /// See [`HistoryReader::read_history`].
    pub fn read(input: impl BufRead) -> Result<History, HistoryReadError> {
        HistoryReader::new(input).read_history()
    }
}

#[cfg(test)]
mod tests {
    use super::super::{
        CallError, CallOutcome, CallResponse, ClientCall, LogLevel, Observation, ObservationKind, RecordedEventOutcome,
        RecordedItemSource, RecordedRecommendation, TimedObservation,
    };
    use super::*;
    use crate::backend::{InjectionResult, RunPhase};
    use crate::check::history_builder::{HistoryBuilder, blocks, consent, event, header, recorded_recommendation};
    use crate::names::{GroupName, MemberName};
    use crate::target::ClusterRoles;
    use proptest::prelude::*;

    fn sample_history() -> History {
        let mut builder = HistoryBuilder::new();
        builder.phase(0, RunPhase::Baseline).phase(5, RunPhase::Chaos);
        builder.fault(6, "kill leader-of:users/1", &[MemberName::node(2)]);
        builder
            .event((0, 1), "a", RecordedEventOutcome::Accepted, "users/0@1t4")
            .done((2, 3), consent(false))
            .done((2, 3), blocks(&["i1"]));
        builder.unknown((4, 5), event("b")).rejected((4, 5), ClientCall::RollBack {});
        let recommendation = recorded_recommendation(RecordedItemSource::Model, &["i1", "i2"]);
        let oracle = Some(recommendation.items.clone());
        builder.recommendation((6, 7), "u1", RecordedRecommendation { oracle, ..recommendation });
        builder.call(
            (8, 9),
            ClientCall::ReadMetadata {},
            CallOutcome::Ok(CallResponse::Metadata { live_version: 1, index: 4 }),
        );
        builder.export(&["a"]);
        let group = GroupName::Metadata;
        let member = MemberName::coordinator(1);
        builder
            .observe(9, Observation::Leader { group, term: 3, member })
            .observe(9, Observation::Counter { counter: ObservationKind::Truncations, count: 2 });
        builder.observe(9, Observation::Log { member, level: LogLevel::Warn, line: "x \" y".to_owned() });
        builder
            .observe(9, Observation::Roles { roles: ClusterRoles::default() })
            .observe(9, Observation::ScoreRange { version: 1, min: 0.1, max: 1e30 });
        let mut history = builder.history;
        history.faults[0].result = InjectionResult::indeterminate("no answer");
        history.operations[0].returned_us = None;
        history.operations[3].outcome =
            CallOutcome::Unknown(CallError { is_gateway_down: true, ..CallError::new("reset", "gone") });
        history
    }

    #[test]
    fn a_history_round_trips_through_json_lines() {
        let history = sample_history();
        let mut lines = Vec::new();
        history.write(&mut lines).unwrap();
        assert_eq!(History::read(&lines[..]).unwrap(), history);
    }

    /// External checkers rely on the encodings in `chaos-tests/HISTORIES.md`, so these must not change within a format
    /// version.
    #[test]
    fn the_json_encoding_of_records_is_stable() {
        let to_json = |record: &HistoryRecord| serde_json::to_string(record).unwrap();
        let mut history = sample_history();
        let operation = HistoryRecord::Operation(history.operations.swap_remove(0));
        assert_eq!(
            to_json(&operation),
            r#"{"record":"operation","id":0,"client":1,"gateway":"node-1","call":{"op":"event","event_id":"a","user":"u1","item":"item-of-a","type":"click"},"called_us":0,"returned_us":null,"outcome":{"ok":{"event":{"outcome":"accepted","position":"users/0@1t4"}}}}"#
        );
        assert_eq!(
            to_json(&HistoryRecord::Fault(history.faults.remove(0))),
            r#"{"record":"fault","from_us":6,"at_us":6,"step":null,"fault":"kill leader-of:users/1","is_end":false,"result":"indeterminate","reason":"no answer"}"#
        );
        let observation = TimedObservation {
            at_us: 9,
            fact: Observation::Exported { event_id: "a".into(), user: "u".into(), item: "i".into() },
        };
        assert_eq!(
            to_json(&HistoryRecord::Observation(observation)),
            r#"{"record":"observation","at_us":9,"kind":"exported","event_id":"a","user":"u","item":"i"}"#
        );
        assert_eq!(
            to_json(&HistoryRecord::Phase(history.phases.remove(0))),
            r#"{"record":"phase","at_us":0,"phase":"baseline"}"#
        );
    }

    #[test]
    fn an_invalid_history_is_rejected_with_its_line_number() {
        let text = |lines: &[&str]| lines.join("\n");
        let header = serde_json::to_string(&HistoryRecord::Header(header())).unwrap();
        let newer = header.replace("\"format\":2", "\"format\":9");
        let cases = [
            (String::new(), "line 1"),
            (text(&["{}"]), "line 1"),
            (newer, "format is 9"),
            (text(&[&header, "", "{\"record\":\"operation\"}"]), "line 3"),
            (text(&[&header, "{\"record\":\"dance\"}"]), "line 2"),
            (text(&[&header, &header]), "one header"),
        ];
        for (text, expected) in cases {
            let error = History::read(text.as_bytes()).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
        let endless = std::io::BufReader::new(std::io::repeat(b'x'));
        assert!(
            History::read(endless).unwrap_err().to_string().contains("longer than"),
            "an overlong line should be rejected"
        );
    }

    proptest! {
        #[test]
        fn a_reader_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..400), length in 0..4_000usize, offset in 0..4_000usize) {
            let _arbitrary = History::read(&bytes[..]);
            let mut lines = Vec::new();
            sample_history().write(&mut lines).unwrap();
            lines.truncate(length.max(1));
            let index = offset % lines.len();
            lines[index] = bytes.first().copied().unwrap_or(b'{');
            let _corrupted = History::read(&lines[..]);
        }
    }
}
