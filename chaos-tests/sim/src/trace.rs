//! The ordered trace of a run: messages, faults, applied entries and client operations. Two runs are identical if their
//! digests are equal.

use parking_lot::Mutex;
use std::io::Write;
use std::sync::Arc;
use std::time::Duration;

/// The trace of a run. Clones append to the same trace.
#[derive(Clone)]
pub struct RunTrace {
    shared: Arc<Mutex<TraceState>>,
}

/// Identifies a trace, so that two runs can be compared.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TraceDigest {
    pub line_count: u64,
    /// A hash of all lines, in 16 hexadecimal digits.
    pub hash: String,
}

struct TraceState {
    hasher: blake3::Hasher,
    lines: u64,
    file: Option<std::io::BufWriter<std::fs::File>>,
}

impl RunTrace {
    /// Creates an empty trace. If `file` is given, every line is also written to it.
    pub fn new(file: Option<std::fs::File>) -> RunTrace {
        let shared = TraceState { hasher: blake3::Hasher::new(), lines: 0, file: file.map(std::io::BufWriter::new) };
        RunTrace { shared: Arc::new(Mutex::new(shared)) }
    }

    /// Appends a line with the simulated time, the kind of entry and its description.
    pub fn record(&self, at: Duration, kind: &str, description: std::fmt::Arguments<'_>) {
        let line = format!("{:>9.3} {kind} {description}\n", at.as_secs_f64());
        let mut shared = self.shared.lock();
        shared.hasher.update(line.as_bytes());
        shared.lines += 1;
        if let Some(file) = &mut shared.file {
            // A write error is ignored, because the file is only a debugging aid and the digest is unaffected.
            let _ignored = file.write_all(line.as_bytes());
        }
    }

    /// Flushes the trace file, and returns the digest of all lines so far.
    pub fn digest(&self) -> TraceDigest {
        let mut shared = self.shared.lock();
        if let Some(file) = &mut shared.file {
            let _ignored = file.flush();
        }
        TraceDigest { line_count: shared.lines, hash: shared.hasher.finalize().to_hex()[..16].to_owned() }
    }
}
