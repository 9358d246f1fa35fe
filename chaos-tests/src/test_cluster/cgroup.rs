//! Limits a member's CPU and memory with cgroups, created below our own group (v1) or below the root (v2). They are
//! removed on drop. [`clean_up_leftovers`] removes the empty groups that a killed run left behind.

use crate::test_cluster::host_tools::{self, is_process_alive};
use anyhow::{Context, Result, bail};
use std::fs;
use std::path::{Path, PathBuf};

/// The start of every cgroup's name. The test's process id follows it.
const PREFIX: &str = "docent-testcluster-";
const ROOT: &str = "/sys/fs/cgroup";
/// The CPU scheduler's period in microseconds, which is the default in both cgroup versions.
const PERIOD_US: u64 = 100_000;
const CONTROLLERS: [&str; 2] = ["cpu", "memory"];

/// The cgroups of one member: one directory per controller in v1, or a single directory in v2.
#[derive(Debug)]
pub struct Cgroup {
    cpu: PathBuf,
    memory: PathBuf,
    is_unified: bool,
}

/// Returns the reason why cgroups cannot be created on this machine, if any.
pub fn unavailable_reason() -> Option<String> {
    if !host_tools::is_root() {
        return Some("control groups need root".to_owned());
    }
    let probe_result = Cgroup::create("probe").and_then(|cgroup| cgroup.limit_cpu(Some(50)));
    probe_result.err().map(|error| format!("{error:#}"))
}

fn is_unified() -> bool {
    Path::new(ROOT).join("cgroup.controllers").exists()
}

/// Returns the directory in which groups for `controller` are created.
fn parent_dir(controller: &str) -> Result<PathBuf> {
    if is_unified() {
        let offered = fs::read_to_string(Path::new(ROOT).join("cgroup.controllers"))?;
        if !offered.split_whitespace().any(|name| name == controller) {
            bail!("the machine's control groups do not offer {controller}");
        }
        return Ok(PathBuf::from(ROOT));
    }
    let own = fs::read_to_string("/proc/self/cgroup")?;
    let path = own.lines().find_map(|line| cgroup_v1_path(line, controller));
    let path = path.with_context(|| format!("there is no control group for {controller}"))?;
    Ok(Path::new(ROOT).join(controller).join(path.trim_start_matches('/')))
}

/// Returns the path in a line of `/proc/self/cgroup` (`id:controllers:path`), if the line lists `controller`.
fn cgroup_v1_path<'a>(line: &'a str, controller: &str) -> Option<&'a str> {
    let (_, rest) = line.split_once(':')?;
    let (controllers, path) = rest.split_once(':')?;
    controllers.split(',').any(|name| name == controller).then_some(path)
}

fn write_control(path: &Path, value: &str) -> Result<()> {
    fs::write(path, value).with_context(|| format!("cannot write {value} to {}", path.display()))
}

impl Cgroup {
    /// Creates empty cgroups without limits.
    pub fn create(name: &str) -> Result<Cgroup> {
        clean_up_leftovers();
        let group_name = format!("{PREFIX}{}-{name}-{}", std::process::id(), host_tools::next_serial());
        let [cpu, memory] = CONTROLLERS.map(|controller| {
            let dir = parent_dir(controller)?.join(&group_name);
            fs::create_dir_all(&dir).with_context(|| format!("cannot create the control group {}", dir.display()))?;
            Ok::<_, anyhow::Error>(dir)
        });
        let cgroup = Cgroup { cpu: cpu?, memory: memory?, is_unified: is_unified() };
        if cgroup.is_unified {
            write_control(&Path::new(ROOT).join("cgroup.subtree_control"), "+cpu +memory")?;
        }
        Ok(cgroup)
    }

    /// Moves a process, with all of its threads, into the cgroups.
    pub fn add_process(&self, pid: i32) -> Result<()> {
        [&self.cpu, &self.memory].iter().try_for_each(|dir| write_control(&dir.join("cgroup.procs"), &pid.to_string()))
    }

    /// Limits CPU time to `percent` of one core. `None` removes the limit.
    pub fn limit_cpu(&self, percent: Option<u8>) -> Result<()> {
        let quota = percent.map(|percent| PERIOD_US * u64::from(percent.max(1)) / 100);
        if self.is_unified {
            let quota = quota.map_or_else(|| "max".to_owned(), |quota| quota.to_string());
            return write_control(&self.cpu.join("cpu.max"), &format!("{quota} {PERIOD_US}"));
        }
        write_control(
            &self.cpu.join("cpu.cfs_quota_us"),
            &quota.map_or_else(|| "-1".to_owned(), |quota| quota.to_string()),
        )
    }

    /// Limits memory to `mib` MiB, above which the kernel kills the process. `None` removes the limit.
    pub fn limit_memory(&self, mib: Option<u32>) -> Result<()> {
        let bytes = mib.map(|mib| (u64::from(mib) << 20).to_string());
        let (file, unlimited) = if self.is_unified { ("memory.max", "max") } else { ("memory.limit_in_bytes", "-1") };
        write_control(&self.memory.join(file), bytes.as_deref().unwrap_or(unlimited))
    }

    /// Returns how often the CPU limit has throttled the member since the cgroup was created.
    pub fn throttled_count(&self) -> Result<u64> {
        let stat = fs::read_to_string(self.cpu.join("cpu.stat"))?;
        let count = stat.lines().find_map(|line| line.strip_prefix("nr_throttled "));
        Ok(count.context("cpu.stat has no nr_throttled")?.trim().parse()?)
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        for dir in [&self.cpu, &self.memory] {
            // Only an empty cgroup can be removed, so move any remaining processes to the parent. Processes remain only
            // after a failed test.
            let remaining_pids = fs::read_to_string(dir.join("cgroup.procs")).unwrap_or_default();
            for pid in remaining_pids.lines() {
                let _moved = dir.parent().map(|parent| fs::write(parent.join("cgroup.procs"), pid));
            }
            let _ignored = fs::remove_dir(dir);
        }
    }
}

/// Lists the cgroups of all test clusters, each with the id of the process that created it.
fn test_cluster_cgroups() -> Vec<(PathBuf, u32)> {
    let parents = CONTROLLERS.iter().filter_map(|controller| parent_dir(controller).ok());
    let entries = parents.filter_map(|dir| fs::read_dir(dir).ok()).flatten().flatten();
    entries.filter_map(|entry| Some((entry.path(), owner_pid(&entry.file_name().to_string_lossy())?))).collect()
}

/// Extracts the process id from a cgroup's name. Returns `None` if no test cluster created the cgroup.
fn owner_pid(name: &str) -> Option<u32> {
    name.strip_prefix(PREFIX)?.split('-').next()?.parse().ok()
}

/// Returns the existing cgroups that process `pid` created.
pub fn leftovers_for_pid(pid: u32) -> Vec<PathBuf> {
    test_cluster_cgroups().into_iter().filter(|(_, owner)| *owner == pid).map(|(path, _)| path).collect()
}

/// Removes the cgroups whose creating process has exited.
pub fn clean_up_leftovers() {
    for (path, _) in test_cluster_cgroups().into_iter().filter(|(_, pid)| !is_process_alive(*pid)) {
        // This fails while the group still contains a process; a later clean-up removes it.
        let _ignored = fs::remove_dir(path);
    }
}
