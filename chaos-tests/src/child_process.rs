//! Runs a program that may hang.

use anyhow::{Result, bail};
use std::fs::File;
use std::io::{Read, Seek};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// The pause between checks of whether a child process has exited.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The exit code and output of a finished process.
#[derive(Debug)]
pub struct ProcessOutput {
    /// `None` if a signal ended the process.
    pub code: Option<i32>,
    pub stdout: String,
    stderr: String,
}

impl ProcessOutput {
    /// Returns the last line of standard error that is not blank, which usually names the cause of a failure.
    pub fn last_stderr_line(&self) -> String {
        self.stderr.lines().rev().find(|line| !line.trim().is_empty()).unwrap_or("no output").to_owned()
    }
}

/// Runs a command, and kills it after `timeout`. Its standard error is written to `log`, which is kept either way.
pub fn run_with_timeout(mut command: Command, timeout: Duration, log: &Path) -> Result<ProcessOutput> {
    let mut stdout = tempfile::tempfile()?;
    let mut stderr = File::options().read(true).write(true).create(true).truncate(true).open(log)?;
    let mut child = command.stdin(Stdio::null()).stdout(stdout.try_clone()?).stderr(stderr.try_clone()?).spawn()?;
    let start = Instant::now();
    let status = loop {
        if let Some(status) = child.try_wait()? {
            break status;
        }
        if start.elapsed() > timeout {
            child.kill()?;
            child.wait()?;
            bail!("timed out after {} s; see {}", timeout.as_secs(), log.display());
        }
        std::thread::sleep(POLL_INTERVAL);
    };
    Ok(ProcessOutput { code: status.code(), stdout: read_text(&mut stdout)?, stderr: read_text(&mut stderr)? })
}

fn read_text(file: &mut File) -> Result<String> {
    let mut bytes = Vec::new();
    file.rewind()?;
    file.read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_keeps_its_log_whether_it_fails_or_is_killed() {
        let dir = tempfile::tempdir().unwrap();
        let run = |script: &str, timeout: Duration, log: &Path| {
            let mut command = Command::new("sh");
            command.args(["-c", script]);
            run_with_timeout(command, timeout, log)
        };

        let log = dir.path().join("failed.log");
        let output = run("echo reason >&2; exit 3", Duration::MAX, &log).unwrap();
        assert_eq!((output.code, output.last_stderr_line().as_str()), (Some(3), "reason"));
        assert_eq!(std::fs::read_to_string(&log).unwrap(), "reason\n");

        let log = dir.path().join("killed.log");
        let error = run("exec sleep 300", Duration::ZERO, &log).unwrap_err();
        assert_eq!(error.to_string(), format!("timed out after 0 s; see {}", log.display()));
        assert!(log.is_file());
    }
}
