//! One process of a test cluster, and the sandbox in which it runs.

use crate::test_cluster::cgroup::Cgroup;
use crate::test_cluster::disk::LoopDisk;
use crate::test_cluster::host_tools::{path_str, run};
use crate::test_cluster::namespace::NetworkNamespace;
use crate::test_cluster::shim::PreloadShim;
use anyhow::{Context, Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// A process's optional network namespace, disk, preloaded shim and cgroup.
#[derive(Debug, Default)]
pub struct MemberSandbox {
    pub namespace: Option<NetworkNamespace>,
    pub disk: Option<LoopDisk>,
    /// Injects clock and sync faults.
    pub shim: Option<PreloadShim>,
    /// Limits CPU and memory.
    pub cgroup: Option<Cgroup>,
}

/// A coordinator or node process of a test cluster.
#[derive(Debug)]
pub struct MemberProcess {
    /// The member's name, such as `coordinator-1` or `node-1`.
    pub name: String,
    pub(super) kind: &'static str,
    pub(super) config: PathBuf,
    /// Whether to pass the settings file at the next start. Without it, `environment` must hold the settings.
    pub uses_settings_file: bool,
    pub(super) log: PathBuf,
    pub(super) child: Option<Child>,
    /// Arguments that follow the path of the settings file.
    pub arguments: Vec<&'static str>,
    /// Environment variables to set at the next start.
    pub environment: Vec<(String, String)>,
    /// The binary to run at the next start.
    pub binary: PathBuf,
    /// The client-facing address; empty for a coordinator.
    pub query_addr: String,
    /// The data directory.
    pub data_dir: PathBuf,
    pub sandbox: MemberSandbox,
}

/// Describes a member that is about to be created.
pub(super) struct MemberSpec {
    pub(super) name: String,
    /// The subcommand of `docent` that the member runs: `coordinator` or `node`.
    pub(super) kind: &'static str,
    /// The contents of the member's settings file.
    pub(super) settings: String,
    pub(super) binary: PathBuf,
    pub(super) query_addr: String,
    pub(super) data_dir: PathBuf,
    pub(super) sandbox: MemberSandbox,
}

impl MemberProcess {
    /// Writes the member's settings file. The process is not started.
    pub(super) fn create(dir: &Path, log_dir: &Path, spec: MemberSpec) -> Result<MemberProcess> {
        let MemberSpec { name, kind, settings, binary, query_addr, data_dir, sandbox } = spec;
        let config = dir.join(format!("{name}.toml"));
        std::fs::write(&config, settings)?;
        let log = log_dir.join(format!("{name}.log"));
        Ok(MemberProcess {
            name,
            kind,
            config,
            uses_settings_file: true,
            log,
            child: None,
            arguments: Vec::new(),
            environment: Vec::new(),
            binary,
            query_addr,
            data_dir,
            sandbox,
        })
    }

    /// Starts the process. It exits when the calling *thread* does, so call this from a thread that outlives the
    /// cluster.
    pub fn start(&mut self) -> Result<()> {
        let log = File::options().create(true).append(true).open(&self.log)?;
        let command_line = self.command_line()?;
        let mut command = Command::new(&command_line[0]);
        command.args(&command_line[1..]).arg(self.kind).stdin(Stdio::null());
        if self.uses_settings_file {
            command.arg("--config").arg(&self.config);
        }
        command.args(&self.arguments).envs(self.environment.iter().cloned());
        command.stdout(log.try_clone()?).stderr(log).env("DOCENT_PARENT_PID", std::process::id().to_string());
        if let Some(shim) = &self.sandbox.shim {
            shim.preload_into(&mut command);
        }
        self.child = Some(command.spawn().with_context(|| format!("cannot start {}", command_line[0]))?);
        match (&self.sandbox.cgroup, self.pid()) {
            (Some(cgroup), Some(pid)) => cgroup.add_process(pid),
            _ => Ok(()),
        }
    }

    /// Returns the words that run the member's binary in its network namespace.
    fn command_line(&self) -> Result<Vec<String>> {
        let mut words = self.sandbox.namespace.as_ref().map(NetworkNamespace::command_prefix).unwrap_or_default();
        words.push(path_str(&self.binary)?.to_owned());
        Ok(words)
    }

    /// Runs `docent recover --coordinator` in the place of this coordinator, which must be stopped.
    pub fn run_coordinator_recovery(&self) -> Result<()> {
        let command_line = self.command_line()?;
        let mut command = Command::new(&command_line[0]);
        command.args(&command_line[1..]).args(["recover", "--accept-loss", "--coordinator"]).arg(&self.config);
        let output = command.envs(self.environment.iter().cloned()).output()?;
        ensure!(output.status.success(), "docent recover: {}", String::from_utf8_lossy(&output.stderr).trim());
        Ok(())
    }

    /// Deletes all of the member's data. Fails if the process is running.
    pub fn wipe_data(&self) -> Result<()> {
        ensure!(self.child.is_none(), "cannot delete the data of {} while it is running", self.name);
        match &self.sandbox.disk {
            Some(disk) => disk.replace(),
            None => Ok(std::fs::remove_dir_all(&self.data_dir)?),
        }
    }

    fn data_copy_path(&self) -> PathBuf {
        self.config.with_extension("copy")
    }

    /// Saves a copy of the running member's data directory next to its settings file.
    pub fn copy_data(&self) -> Result<()> {
        let from = &self.data_dir;
        let to = self.data_copy_path();
        if to.exists() {
            std::fs::remove_dir_all(&to)?;
        }
        // Pause the process so that the copy reflects a single point in time, like a VM snapshot.
        self.signal(Signal::SIGSTOP)?;
        let copied = run("cp", &["-a", "--sparse=always", path_str(from)?, path_str(&to)?]);
        self.signal(Signal::SIGCONT)?;
        copied.map(drop)
    }

    /// Replaces the data directory with the saved copy. Returns false if there is no copy. The process must not be
    /// running.
    pub fn restore_data(&self) -> Result<bool> {
        let copy = self.data_copy_path();
        if !copy.exists() {
            return Ok(false);
        }
        ensure!(self.child.is_none(), "cannot replace the data of {} while it is running", self.name);
        std::fs::remove_dir_all(&self.data_dir)?;
        run("cp", &["-a", "--sparse=always", path_str(&copy)?, path_str(&self.data_dir)?])?;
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
    pub fn take_exit_status(&mut self) -> Result<Option<std::process::ExitStatus>> {
        let Some(child) = &mut self.child else { return Ok(None) };
        let status = child.try_wait()?;
        if status.is_some() {
            self.child = None;
        }
        Ok(status)
    }

    /// Waits until the process exits on its own, and returns its exit status.
    pub fn wait_for_exit(&mut self, timeout: Duration) -> Result<std::process::ExitStatus> {
        ensure!(self.pid().is_some(), "{} is not running", self.name);
        let start = Instant::now();
        loop {
            if let Some(status) = self.take_exit_status()? {
                return Ok(status);
            }
            ensure!(
                start.elapsed() < timeout,
                "{} has not exited after {timeout:?}:\n{}",
                self.name,
                self.log_tail(20)
            );
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Sends a signal.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        let pid = self.pid().context("not running")?;
        Ok(kill(Pid::from_raw(pid), signal)?)
    }

    /// Reads the member's settings file.
    pub fn settings(&self) -> Result<toml::Table> {
        Ok(std::fs::read_to_string(&self.config)?.parse()?)
    }

    pub fn log_path(&self) -> &Path {
        &self.log
    }

    /// Returns the last `lines` lines of the member's log.
    pub fn log_tail(&self, lines: usize) -> String {
        crate::logs::tail(&self.log, lines)
    }
}

impl Drop for MemberProcess {
    fn drop(&mut self) {
        // The error is ignored because the process may already have exited.
        let _ignored = self.kill();
    }
}
