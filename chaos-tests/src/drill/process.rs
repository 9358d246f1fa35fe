//! Kills, pauses and starts one process in a drill, using the operator's shell commands or a local process id.

use crate::drill::cluster_file::{ClusterFile, MemberEntry, ProcessCommands};
use anyhow::{Context, Result, bail, ensure};
use docent_checker::MemberName;
use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// The pause between checks of whether a process has exited.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The state in which the drill's last action left the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DrillProcessState {
    Running,
    Dead,
    Paused,
}

/// Controls one member's process.
#[derive(Debug)]
pub struct DrillProcess {
    pub member: MemberName,
    entry: MemberEntry,
    cluster: ClusterFile,
    state: DrillProcessState,
    timeout: Duration,
}

impl DrillProcess {
    /// Creates the controller for a member, which is assumed to be running.
    pub fn new(cluster: &ClusterFile, entry: &MemberEntry) -> DrillProcess {
        let timeout = Duration::from_millis(cluster.command_timeout_ms);
        DrillProcess {
            member: entry.name,
            entry: entry.clone(),
            cluster: cluster.clone(),
            state: DrillProcessState::Running,
            timeout,
        }
    }

    /// Returns true unless the drill has killed or paused the process. The process itself is not inspected.
    pub fn is_up(&self) -> bool {
        self.state == DrillProcessState::Running
    }

    /// Returns true if the member has a `kill` command or a pid file.
    pub fn can_kill(&self) -> bool {
        self.has_command_or_pid(|commands| &commands.kill)
    }

    /// Returns true if the member has a `stop` command or a pid file.
    pub fn can_stop(&self) -> bool {
        self.has_command_or_pid(|commands| &commands.stop)
    }

    /// Returns true if the member has both `pause` and `resume` commands, or a pid file.
    pub fn can_pause(&self) -> bool {
        self.has_command_or_pid(|commands| &commands.pause) && self.has_command_or_pid(|commands| &commands.resume)
    }

    /// Returns true if the member has a `start` command.
    pub fn can_start(&self) -> bool {
        self.cluster.command(&self.entry, |commands| &commands.start).is_some()
    }

    /// Returns true if the member has both `recover` and `set_data_aside` commands.
    pub fn can_recover(&self) -> bool {
        self.cluster.command(&self.entry, |commands| &commands.recover).is_some()
            && self.cluster.command(&self.entry, |commands| &commands.set_data_aside).is_some()
    }

    /// Kills the process, unless the drill has already done so.
    pub(super) fn ensure_killed(&mut self) -> Result<()> {
        if self.state != DrillProcessState::Dead {
            self.kill()?;
        }
        Ok(())
    }

    /// Runs one of the member's commands.
    pub(super) fn run_command(&self, pick: fn(&ProcessCommands) -> &Option<String>) -> Result<()> {
        let command = self.cluster.command(&self.entry, pick).context("the cluster file lacks a command")?;
        self.run_shell(&command)
    }

    fn has_command_or_pid(&self, pick: fn(&ProcessCommands) -> &Option<String>) -> bool {
        self.entry.pid_file.is_some() || self.cluster.command(&self.entry, pick).is_some()
    }

    /// Kills the process, by default with SIGKILL, and waits for it to exit.
    ///
    /// # Errors
    /// Fails if the command or signal fails, or if the process is still running after the timeout.
    pub fn kill(&mut self) -> Result<String> {
        let pid = self.entry.pid().ok();
        self.signal(|commands| &commands.kill, Signal::SIGKILL)?;
        self.state = DrillProcessState::Dead;
        self.wait_for_exit(pid)?;
        Ok(format!("killed {}", self.describe(pid)))
    }

    /// Pauses the process, by default with SIGSTOP.
    ///
    /// # Errors
    /// Fails if the command or signal fails.
    pub fn pause(&mut self) -> Result<String> {
        self.signal(|commands| &commands.pause, Signal::SIGSTOP)?;
        self.state = DrillProcessState::Paused;
        Ok(format!("paused {}", self.describe(self.entry.pid().ok())))
    }

    /// Resumes the process, by default with SIGCONT.
    ///
    /// # Errors
    /// Fails if the command or signal fails.
    pub fn resume(&mut self) -> Result<String> {
        self.signal(|commands| &commands.resume, Signal::SIGCONT)?;
        self.state = DrillProcessState::Running;
        Ok(format!("resumed {}", self.describe(self.entry.pid().ok())))
    }

    /// Starts the process. If it is running or paused, it is stopped gracefully first.
    ///
    /// # Errors
    /// Fails if there is no `start` command, if a command or signal fails, or if the process does not exit in time.
    pub fn restart(&mut self) -> Result<String> {
        if self.state == DrillProcessState::Paused {
            self.resume()?;
        }
        if self.state == DrillProcessState::Running {
            let pid = self.entry.pid().ok();
            self.signal(|commands| &commands.stop, Signal::SIGTERM)?;
            self.state = DrillProcessState::Dead;
            self.wait_for_exit(pid)?;
        }
        let start =
            self.cluster.command(&self.entry, |commands| &commands.start).context("there is no `start` command")?;
        self.run_shell(&start)?;
        self.state = DrillProcessState::Running;
        Ok(format!("started {}", self.describe(self.entry.pid().ok())))
    }

    /// Resumes or restarts the process and describes the action; `None` if it was running. Also restarts one that
    /// exited by itself, if that is detectable.
    ///
    /// # Errors
    /// Fails if the process cannot be resumed or restarted.
    pub fn heal(&mut self) -> Result<Option<String>> {
        if self.state == DrillProcessState::Running && self.has_exited() {
            self.state = DrillProcessState::Dead;
        }
        match self.state {
            DrillProcessState::Running => Ok(None),
            DrillProcessState::Paused => self.resume().map(Some),
            DrillProcessState::Dead => self.restart().map(Some),
        }
    }

    /// Returns true if the `is_running` command or the pid file shows that the process has exited.
    fn has_exited(&self) -> bool {
        if let Some(command) = self.cluster.command(&self.entry, |commands| &commands.is_running) {
            return self.run_shell(&command).is_err();
        }
        self.entry.pid().is_ok_and(|pid| !is_alive(pid))
    }

    fn signal(&self, pick: fn(&ProcessCommands) -> &Option<String>, signal: Signal) -> Result<()> {
        match self.cluster.command(&self.entry, pick) {
            Some(command) => self.run_shell(&command),
            None => {
                let pid = self.entry.pid()?;
                match kill(Pid::from_raw(pid), signal) {
                    // The process has already exited, which is all that a kill has to achieve.
                    Err(Errno::ESRCH) if signal == Signal::SIGKILL => Ok(()),
                    other => other.with_context(|| format!("{signal} to process {pid}")),
                }
            }
        }
    }

    /// Waits for a local process to exit. Without a pid it returns immediately, relying on the command to have waited.
    fn wait_for_exit(&self, pid: Option<i32>) -> Result<()> {
        let start = Instant::now();
        while pid.is_some_and(is_alive) {
            ensure!(start.elapsed() < self.timeout, "the process is still running after {:?}", self.timeout);
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    fn describe(&self, pid: Option<i32>) -> String {
        pid.map_or_else(|| self.member.to_string(), |pid| format!("{} (pid {pid})", self.member))
    }

    /// Runs a shell command with empty input. If it fails, the error includes its output.
    fn run_shell(&self, command: &str) -> Result<()> {
        let file = tempfile::tempfile()?;
        // Output goes to a file, because a daemon started by the command would keep a pipe open.
        let mut child = Command::new("sh")
            .args(["-c", command])
            .stdin(Stdio::null())
            .stdout(file.try_clone()?)
            .stderr(file.try_clone()?)
            .spawn()
            .with_context(|| format!("cannot start `{command}`"))?;
        let start = Instant::now();
        loop {
            if let Some(status) = child.try_wait()? {
                ensure!(status.success(), "`{command}` ended with {status}: {}", read_output(file).trim());
                return Ok(());
            }
            if start.elapsed() > self.timeout {
                child.kill().and_then(|()| child.wait())?;
                bail!("`{command}` timed out after {:?}", self.timeout);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

fn read_output(mut file: std::fs::File) -> String {
    use std::io::{Read, Seek};
    let mut bytes = Vec::new();
    // The output only adds detail to an error that is reported anyway, so a failed read is ignored.
    let _unread = file.rewind().and_then(|()| file.read_to_end(&mut bytes));
    String::from_utf8_lossy(&bytes).chars().take(500).collect()
}

/// Returns true if a local process is running. A zombie counts as exited.
fn is_alive(pid: i32) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"));
    stat.is_ok_and(|stat| stat.rsplit(')').next().is_some_and(|rest| !rest.trim_start().starts_with(['Z', 'X'])))
}
