//! How a backup or a restore reports what it is doing.

use std::time::Duration;
use tokio::time::Instant;

/// The interval between two lines of progress in the log.
const LOG_INTERVAL: Duration = Duration::from_secs(5);

/// Receives notes and progress. The CLI shows them on the terminal, and a node uses [`LogObserver`].
pub trait BackupObserver {
    /// Reports something that the operator should know, such as a retry.
    fn note(&self, text: &str);

    /// Begins a step of `total` units, such as bytes, or 0 if that is unknown. It ends when the result is dropped.
    fn start_step(&self, label: &str, total: u64) -> Box<dyn StepProgress>;
}

/// The progress of one step.
pub trait StepProgress {
    /// Sets the number of finished units, and a message that describes them.
    fn update(&mut self, position: u64, message: String);
}

/// Writes notes, and the progress of long steps, to the process's log.
pub struct LogObserver;

impl BackupObserver for LogObserver {
    fn note(&self, text: &str) {
        tracing::info!("{text}");
    }

    fn start_step(&self, label: &str, _total: u64) -> Box<dyn StepProgress> {
        Box::new(LoggedStep { label: label.to_owned(), logged_at: Instant::now(), logged_message: String::new() })
    }
}

struct LoggedStep {
    label: String,
    logged_at: Instant,
    logged_message: String,
}

impl StepProgress for LoggedStep {
    fn update(&mut self, _position: u64, message: String) {
        if self.logged_at.elapsed() >= LOG_INTERVAL && message != self.logged_message {
            tracing::info!("{}: {message}", self.label);
            self.logged_at = Instant::now();
            self.logged_message = message;
        }
    }
}
