//! One process of a test cluster, and the sandbox in which it runs.

use crate::lab::cage::Cage;
use crate::lab::disk::Disk;
use crate::lab::net::Home;
use crate::lab::shim::Shim;
use crate::lab::tool::{run, text};
use anyhow::{Context, Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

/// A process's optional network namespace, disk, preloaded shim and cgroup.
#[derive(Debug, Default)]
pub struct Site {
    pub home: Option<Home>,
    pub disk: Option<Disk>,
    /// Injects clock and sync faults.
    pub shim: Option<Shim>,
    /// Limits CPU and memory.
    pub cage: Option<Cage>,
}

/// A coordinator or node process of a test cluster.
#[derive(Debug)]
pub struct Member {
    /// The member's name, such as `coordinator-1` or `node-1`.
    pub name: String,
    pub(super) kind: &'static str,
    pub(super) config: PathBuf,
    pub(super) log: PathBuf,
    pub(super) child: Option<Child>,
    /// The binary to run at the next start.
    pub binary: PathBuf,
    /// The client-facing address; empty for a coordinator.
    pub query_addr: String,
    /// The data directory.
    pub data: PathBuf,
    pub site: Site,
}

impl Member {
    /// Writes the member's settings file. The process is not started.
    pub(super) fn write(
        dir: &Path,
        (name, kind): (String, &'static str),
        text: &str,
        binary: PathBuf,
        (query_addr, data, site): (String, PathBuf, Site),
    ) -> Result<Member> {
        let config = dir.join(format!("{name}.toml"));
        std::fs::write(&config, text)?;
        let log = dir.join(format!("{name}.log"));
        Ok(Member { name, kind, config, log, child: None, binary, query_addr, data, site })
    }

    /// Starts the process. It exits when the calling *thread* does, so call this from a thread that outlives the
    /// cluster.
    pub fn start(&mut self) -> Result<()> {
        let log = File::options().create(true).append(true).open(&self.log)?;
        let mut words = self.site.home.as_ref().map(Home::wrap).unwrap_or_default();
        words.push(self.binary.to_str().context("the binary's path is not UTF-8")?.to_owned());
        let mut command = Command::new(&words[0]);
        command.args(&words[1..]).arg(self.kind).arg("--config").arg(&self.config).stdin(Stdio::null());
        command.stdout(log.try_clone()?).stderr(log).env("DOCENT_PARENT_PID", std::process::id().to_string());
        if let Some(shim) = &self.site.shim {
            shim.equip(&mut command);
        }
        self.child = Some(command.spawn().with_context(|| format!("{} does not start", words[0]))?);
        match (&self.site.cage, self.pid()) {
            (Some(cage), Some(pid)) => cage.admit(pid),
            _ => Ok(()),
        }
    }

    /// Deletes all of the member's data. Fails if the process is running.
    pub fn lose_data(&self) -> Result<()> {
        ensure!(self.child.is_none(), "{} runs: its data cannot go", self.name);
        match &self.site.disk {
            Some(disk) => disk.replace(),
            None => Ok(std::fs::remove_dir_all(&self.data)?),
        }
    }

    fn copy(&self) -> PathBuf {
        self.config.with_extension("copy")
    }

    /// Saves a copy of the running member's data directory next to its settings file.
    pub fn copy_data(&self) -> Result<()> {
        let (from, to) = (&self.data, self.copy());
        if to.exists() {
            std::fs::remove_dir_all(&to)?;
        }
        // Pause the process so that the copy reflects a single point in time, like a VM snapshot.
        self.signal(Signal::SIGSTOP)?;
        let copied = run("cp", &["-a", "--sparse=always", text(from)?, text(&to)?]);
        self.signal(Signal::SIGCONT)?;
        copied.map(drop)
    }

    /// Replaces the data directory with the saved copy. Returns false if there is no copy. The process must not be
    /// running.
    pub fn restore_data(&self) -> Result<bool> {
        let copy = self.copy();
        if !copy.exists() {
            return Ok(false);
        }
        ensure!(self.child.is_none(), "{} runs: its data cannot go", self.name);
        std::fs::remove_dir_all(&self.data)?;
        run("cp", &["-a", "--sparse=always", text(&copy)?, text(&self.data)?])?;
        std::fs::remove_dir_all(&copy)?;
        Ok(true)
    }

    /// Returns the process id, if the process was started and has not been reaped. Until then the id cannot be reused.
    pub fn pid(&self) -> Option<i32> {
        self.child.as_ref().and_then(|child| i32::try_from(child.id()).ok())
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub fn kill(&mut self) -> Result<()> {
        if let Some(mut child) = self.child.take() {
            child.kill()?;
            child.wait()?;
        }
        Ok(())
    }

    /// Sends SIGTERM, waits for the process to exit and returns its exit status.
    pub fn terminate(&mut self) -> Result<std::process::ExitStatus> {
        let mut child = self.child.take().context("not running")?;
        kill(Pid::from_raw(i32::try_from(child.id())?), Signal::SIGTERM)?;
        Ok(child.wait()?)
    }

    /// Returns the exit status once if the process exited on its own. Returns `None` while it runs or if the test
    /// stopped it.
    pub fn ended(&mut self) -> Result<Option<std::process::ExitStatus>> {
        let Some(child) = &mut self.child else { return Ok(None) };
        let status = child.try_wait()?;
        if status.is_some() {
            self.child = None;
        }
        Ok(status)
    }

    /// Sends a signal.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        let pid = self.pid().context("not running")?;
        Ok(kill(Pid::from_raw(pid), signal)?)
    }

    pub fn log(&self) -> &Path {
        &self.log
    }

    /// Returns the last `lines` lines of the member's log.
    pub fn tail(&self, lines: usize) -> String {
        let text = std::fs::read_to_string(&self.log).unwrap_or_default();
        let all: Vec<&str> = text.lines().collect();
        all[all.len().saturating_sub(lines)..].join("\n")
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        // The error is ignored because the process may already have exited.
        let _gone = self.kill();
    }
}
