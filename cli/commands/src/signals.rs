//! The signals that ask a long-running command to stop.

use crate::error::{CliError, Result};
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Listens for SIGINT, SIGTERM and SIGHUP.
pub struct ShutdownSignals {
    interrupt: Signal,
    terminate: Signal,
    hangup: Signal,
}

impl ShutdownSignals {
    /// Installs the signal handlers. From then on, these signals no longer kill the process.
    pub fn listen() -> Result<ShutdownSignals> {
        Ok(ShutdownSignals {
            interrupt: listen_for("SIGINT", SignalKind::interrupt())?,
            terminate: listen_for("SIGTERM", SignalKind::terminate())?,
            hangup: listen_for("SIGHUP", SignalKind::hangup())?,
        })
    }

    /// Waits for the next signal and returns its name.
    pub async fn next(&mut self) -> &'static str {
        tokio::select! {
            _ = self.interrupt.recv() => "SIGINT",
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.hangup.recv() => "SIGHUP",
        }
    }
}

fn listen_for(name: &str, kind: SignalKind) -> Result<Signal> {
    signal(kind).map_err(|error| CliError::failed(format!("cannot install a handler for {name}: {error}")))
}
