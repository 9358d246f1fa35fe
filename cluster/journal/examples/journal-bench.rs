//! Measures the journal's throughput for 512-byte entries with 256 in flight. The baseline is a plain file with one
//! write and one `fdatasync` per batch.
//!
//! `cargo run --release -p docent-journal --example journal-bench [-- DIR [SECONDS]]`

use std::error::Error;
use std::fs::OpenOptions;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use crossbeam::channel::bounded;
use docent_journal::{Journal, JournalEntry, JournalOptions};
use docent_runtime::disk::RealDisk;

const PAYLOAD_BYTES: usize = 512;
const IN_FLIGHT: usize = 256;
const GROUPS: u64 = 16;

fn main() -> Result<(), Box<dyn Error>> {
    let mut args = std::env::args().skip(1);
    let dir = args.next().map_or_else(std::env::temp_dir, PathBuf::from).join("docent-journal-bench");
    let duration = Duration::from_secs_f64(args.next().map_or(Ok(2.0), |seconds| seconds.parse())?);
    println!(
        "{PAYLOAD_BYTES} B entries, {IN_FLIGHT} in flight, {GROUPS} groups, {duration:?} each, in {}",
        dir.display()
    );
    for round in 1..=3 {
        std::fs::create_dir_all(&dir)?;
        let raw = measure_raw_file(&dir.join("raw"), duration)?;
        let journal = measure_journal(&dir.join("journal"), duration)?;
        println!("round {round}: raw {raw:.0} entries/s, journal {journal:.0} entries/s, ratio {:.2}", journal / raw);
        std::fs::remove_dir_all(&dir)?;
    }
    Ok(())
}

#[allow(clippy::disallowed_methods, reason = "a benchmark measures wall time")]
fn now() -> Instant {
    Instant::now()
}

/// Returns the entries per second that a plain file achieves.
fn measure_raw_file(path: &Path, duration: Duration) -> Result<f64, Box<dyn Error>> {
    let file = OpenOptions::new().create(true).truncate(true).write(true).open(path)?;
    let batch = vec![7; IN_FLIGHT * PAYLOAD_BYTES];
    let start = now();
    let mut entries = 0;
    while start.elapsed() < duration {
        file.write_all_at(&batch, (entries * PAYLOAD_BYTES) as u64)?;
        file.sync_data()?;
        entries += IN_FLIGHT;
    }
    Ok(entries as f64 / start.elapsed().as_secs_f64())
}

/// Returns the entries per second that the journal achieves.
fn measure_journal(dir: &Path, duration: Duration) -> Result<f64, Box<dyn Error>> {
    let journal = Journal::open(JournalOptions::new(dir), Arc::new(RealDisk))?;
    let logs: Vec<_> = (0..GROUPS).map(|id| journal.group(id)).collect();
    let (sender, completions) = bounded(IN_FLIGHT);
    let payload = Bytes::from(vec![7; PAYLOAD_BYTES]);
    let start = now();
    let mut sent = 0usize;
    let mut completed = 0usize;
    while start.elapsed() < duration {
        while sent - completed < IN_FLIGHT {
            let group = sent as u64 % GROUPS;
            let index = sent as u64 / GROUPS;
            let sender = sender.clone();
            let entry = JournalEntry { index, term: 1, payload: payload.clone() };
            let log = &logs[usize::try_from(group)?];
            log.append(vec![entry], Box::new(move |result| drop(sender.send(result))));
            // Purge periodically, as Raft does.
            if index % 20_000 == 19_999 {
                log.purge_to(index - 1000, Bytes::new(), Box::new(drop));
            }
            sent += 1;
        }
        completions.recv()??;
        completed += 1;
        while let Ok(result) = completions.try_recv() {
            result?;
            completed += 1;
        }
    }
    Ok(completed as f64 / start.elapsed().as_secs_f64())
}
