//! The processes of a local cluster, which run this executable as `docent coordinator` and `docent node`.
//!
//! No process outlives its parent. Each child arranges to be terminated when the parent dies for any reason (see
//! [`exit_with_parent`]), and children are killed when their handle is dropped.

use crate::error::{CliError, Result};
use crate::local::layout::{LocalClusterLayout, LocalMember, LocalMemberKind};
use futures::FutureExt;
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::{Read, Seek, SeekFrom};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

/// The environment variable that passes the parent's process id to a child.
pub const PARENT_PID_ENV: &str = "DOCENT_PARENT_PID";
/// The number of log lines to show for a member that exited.
const TAIL_LINES: usize = 15;
/// The number of bytes at the end of a log in which those lines are looked for.
const TAIL_BYTES: u64 = 16 << 10;

/// Arranges for this process to receive SIGTERM when its parent dies. It does nothing unless [`PARENT_PID_ENV`] is set.
///
/// Call it while the process has only one thread. The signal is sent when the parent's *thread* that started the child
/// ends, so the parent must start its children from its main thread.
pub fn exit_with_parent() -> Result<()> {
    let Ok(parent) = std::env::var(PARENT_PID_ENV) else { return Ok(()) };
    if let Err(error) = request_signal_at_parent_exit() {
        return Err(CliError::failed(format!("cannot watch the parent process {parent}: {error}")));
    }
    // The parent may have died before the request above took effect.
    if parent.parse() != Ok(Pid::parent().as_raw()) {
        return Err(CliError::failed(format!("the parent process {parent} has already exited")));
    }
    Ok(())
}

#[cfg(target_os = "linux")]
fn request_signal_at_parent_exit() -> std::io::Result<()> {
    Ok(nix::sys::prctl::set_pdeathsig(Signal::SIGTERM)?)
}

/// Only Linux sends such a signal. Elsewhere a thread notices that the process has been given a new parent.
#[cfg(not(target_os = "linux"))]
fn request_signal_at_parent_exit() -> std::io::Result<()> {
    const POLL_INTERVAL: Duration = Duration::from_millis(200);
    let parent = Pid::parent();
    std::thread::Builder::new().name("parent-watcher".to_owned()).spawn(move || {
        while Pid::parent() == parent {
            std::thread::sleep(POLL_INTERVAL);
        }
        kill(Pid::this(), Signal::SIGTERM).expect("a process may always signal itself");
    })?;
    Ok(())
}

/// The exit of a member's process.
#[derive(Debug)]
pub struct MemberExit {
    pub member: LocalMember,
    pub status: std::io::Result<ExitStatus>,
}

impl MemberExit {
    /// Describes the exit, as in `node-2 exited (exit status: 1)`.
    pub fn describe(&self) -> String {
        match &self.status {
            Ok(status) => format!("{} exited ({status})", self.member.name()),
            Err(error) => format!("cannot wait for {}: {error}", self.member.name()),
        }
    }
}

/// The running processes.
pub struct MemberProcesses {
    exits: FuturesUnordered<BoxFuture<'static, MemberExit>>,
    alive: BTreeMap<LocalMember, Pid>,
}

impl MemberProcesses {
    /// Starts every member of `layout`. Call it on the main thread; see [`exit_with_parent`].
    pub fn start(layout: &LocalClusterLayout) -> Result<MemberProcesses> {
        check_ports_are_free(layout)?;
        let mut children = MemberProcesses { exits: FuturesUnordered::new(), alive: BTreeMap::new() };
        for member in layout.members() {
            children.spawn(layout, member)?;
        }
        Ok(children)
    }

    /// Starts a member that is not running. Call it on the main thread.
    pub fn spawn(&mut self, layout: &LocalClusterLayout, member: LocalMember) -> Result<()> {
        let path = layout.log_path(member);
        let log = OpenOptions::new().create(true).append(true).mode(0o600).open(&path);
        let log = log.map_err(|error| CliError::io("write", &path, &error))?;
        let mut child = spawn_process(layout, member, log)
            .map_err(|error| CliError::failed(format!("cannot start {}: {error}", member.name())))?;
        if let Some(pid) = child.id().and_then(|pid| i32::try_from(pid).ok()) {
            self.alive.insert(member, Pid::from_raw(pid));
        }
        self.exits.push(async move { MemberExit { member, status: child.wait().await } }.boxed());
        Ok(())
    }

    /// Returns the process id of each member that has not been seen to exit.
    pub fn alive(&self) -> &BTreeMap<LocalMember, Pid> {
        &self.alive
    }

    /// Waits for the next process to exit, or returns `None` if all have. It is cancel safe.
    pub async fn next_exit(&mut self) -> Option<MemberExit> {
        let exit = self.exits.next().await?;
        self.alive.remove(&exit.member);
        Some(exit)
    }

    /// Ends a member with SIGKILL and waits for its exit. Fails if another member exits first.
    pub async fn kill(&mut self, member: LocalMember) -> Result<MemberExit> {
        let not_running = || CliError::failed(format!("{} is not running", member.name()));
        let pid = self.alive.get(&member).ok_or_else(not_running)?;
        kill(*pid, Signal::SIGKILL).map_err(|_| not_running())?;
        let exit = self.next_exit().await.ok_or_else(not_running)?;
        if exit.member == member { Ok(exit) } else { Err(CliError::failed(exit.describe())) }
    }

    /// Stops the nodes and then the coordinators. Each group gets SIGTERM, and SIGKILL if it is still running after
    /// `timeout`.
    pub async fn stop(&mut self, timeout: Duration) {
        for kind in [LocalMemberKind::Node, LocalMemberKind::Coordinator] {
            for signal in [Signal::SIGTERM, Signal::SIGKILL] {
                self.send_signal(kind, signal);
                // A timeout needs no handling: processes that are still in `alive` get the next signal.
                let _ = tokio::time::timeout(timeout, self.wait_for_exits(kind)).await;
            }
        }
    }

    async fn wait_for_exits(&mut self, kind: LocalMemberKind) {
        while self.alive.keys().any(|member| member.kind == kind) {
            if self.next_exit().await.is_none() {
                return;
            }
        }
    }

    fn send_signal(&self, kind: LocalMemberKind, signal: Signal) {
        for (_, pid) in self.alive.iter().filter(|(member, _)| member.kind == kind) {
            // The process has not been reaped, so its id cannot have been reused. It may have just exited, which is
            // fine.
            let _ = kill(*pid, signal);
        }
    }
}

/// Runs this executable as a member, with its output appended to `log`.
fn spawn_process(
    layout: &LocalClusterLayout,
    member: LocalMember,
    log: File,
) -> std::io::Result<tokio::process::Child> {
    let mut command = tokio::process::Command::new(std::env::current_exe()?);
    if layout.ignores_settings_in_environment {
        for (name, _) in std::env::vars_os() {
            let text = name.to_string_lossy();
            if text.starts_with("DOCENT_NODE__") || text.starts_with("DOCENT_COORDINATOR__") {
                command.env_remove(&name);
            }
        }
    }
    if layout.credentials.is_some() {
        // The settings file says the same, but inherited variables would override it.
        command.env("DOCENT_NODE__GATEWAY__TLS", "true").env("DOCENT_NODE__GATEWAY__REQUIRE_KEYS", "true");
    }
    command
        .arg(member.kind.subcommand())
        .arg("--config")
        .arg(layout.config_path(member))
        // A coordinator ignores the variables of nodes.
        .env("DOCENT_NODE__DATA_KEY_FILE", &layout.data_key_file)
        .env(PARENT_PID_ENV, std::process::id().to_string())
        .current_dir(&layout.dir)
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log)
        .kill_on_drop(true)
        .spawn()
}

/// Checks all ports before any process starts, so that a conflict gives one clear error rather than one in every log.
fn check_ports_are_free(layout: &LocalClusterLayout) -> Result<()> {
    for member in layout.members() {
        let mut addrs = vec![layout.internal_addr(member)];
        addrs.extend(layout.member_query_addr(member));
        for addr in &addrs {
            if let Err(error) = std::net::TcpListener::bind(addr) {
                return Err(CliError::failed(format!("{} cannot listen on {addr}: {error}", member.name())).with_hint(
                    "stop the process using the port, or create a cluster elsewhere: --data-dir D --base-port P",
                ));
            }
        }
    }
    Ok(())
}

/// Returns the last lines of a member's log, indented under a heading.
pub fn log_tail(layout: &LocalClusterLayout, member: LocalMember) -> String {
    let path = layout.log_path(member);
    let text = read_tail(&path).unwrap_or_else(|error| format!("(cannot be read: {error})"));
    let lines: Vec<&str> = text.lines().collect();
    let first_line = lines.len().saturating_sub(TAIL_LINES);
    let tail: String = lines[first_line..].iter().map(|line| format!("    {line}\n")).collect();
    format!("  end of {}:\n{tail}", path.display())
}

fn read_tail(path: &Path) -> std::io::Result<String> {
    let mut file = File::open(path)?;
    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(TAIL_BYTES)))?;
    let mut bytes = Vec::new();
    file.take(TAIL_BYTES).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
