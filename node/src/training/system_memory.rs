//! Reads how much memory this process may still use, under the machine's and its cgroups' limits. See proc_meminfo(5),
//! cgroups(7), and the kernel's documentation of the memory controller.

use std::path::Path;

/// A limit on memory, and how much is left under it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryHeadroom {
    pub limit_bytes: u64,
    /// This includes the page cache, which the kernel reclaims before it kills a process.
    pub available_bytes: u64,
}

/// The names under which one version of cgroups reports memory.
struct CgroupLayout {
    /// The memory controller's name in `/proc/self/cgroup`.
    controller: &'static str,
    mount_point: &'static str,
    limit_file: &'static str,
    usage_file: &'static str,
    /// The keys in `memory.stat` that add up to the page cache.
    page_cache_keys: [&'static str; 2],
}

const CGROUP_LAYOUTS: [CgroupLayout; 2] = [
    CgroupLayout {
        controller: "memory",
        mount_point: "sys/fs/cgroup/memory",
        limit_file: "memory.limit_in_bytes",
        usage_file: "memory.usage_in_bytes",
        page_cache_keys: ["total_active_file", "total_inactive_file"],
    },
    CgroupLayout {
        controller: "",
        mount_point: "sys/fs/cgroup",
        limit_file: "memory.max",
        usage_file: "memory.current",
        page_cache_keys: ["active_file", "inactive_file"],
    },
];

/// Returns the limit under which the least memory is left, or `None` on a system without `/proc`. `root` is the root of
/// the file system.
pub fn read_headroom(root: &Path) -> Option<MemoryHeadroom> {
    read_all_headrooms(root)?.into_iter().min_by_key(|headroom| headroom.available_bytes)
}

/// Returns the lowest limit, which does not depend on what other processes use.
pub fn read_limit_bytes(root: &Path) -> Option<u64> {
    read_all_headrooms(root)?.into_iter().map(|headroom| headroom.limit_bytes).min()
}

/// Returns what this process has left of `budget_bytes`. Mapped files count as available, as in a cgroup.
pub fn read_budget_headroom(root: &Path, budget_bytes: u64) -> Option<MemoryHeadroom> {
    let used_bytes = field(&read_file(&root.join("proc/self/status"))?, "RssAnon:")? * 1024;
    Some(MemoryHeadroom { limit_bytes: budget_bytes, available_bytes: budget_bytes.saturating_sub(used_bytes) })
}

fn read_all_headrooms(root: &Path) -> Option<Vec<MemoryHeadroom>> {
    let meminfo = read_file(&root.join("proc/meminfo"))?;
    let machine_bytes = field(&meminfo, "MemTotal:")? * 1024;
    let available_bytes = field(&meminfo, "MemAvailable:")? * 1024;
    let mut headrooms = vec![MemoryHeadroom { limit_bytes: machine_bytes, available_bytes }];

    let memberships = read_file(&root.join("proc/self/cgroup")).unwrap_or_default();
    for layout in &CGROUP_LAYOUTS {
        let Some(group) = memberships.lines().find_map(|line| layout.group_path(line)) else { continue };
        // The limit of every ancestor applies too. In a container, only the last ancestor may exist.
        for ancestor in group.ancestors() {
            headrooms.extend(layout.read_headroom(&root.join(layout.mount_point).join(ancestor), machine_bytes));
        }
    }
    Some(headrooms)
}

/// Returns the resident memory of this process.
pub fn read_resident_bytes(root: &Path) -> Option<u64> {
    Some(field(&read_file(&root.join("proc/self/status"))?, "VmRSS:")? * 1024)
}

impl CgroupLayout {
    /// Returns the relative path in a line of `/proc/self/cgroup` (`id:controllers:path`), if it is about memory.
    fn group_path<'a>(&self, line: &'a str) -> Option<&'a Path> {
        let (_, rest) = line.split_once(':')?;
        let (controllers, path) = rest.split_once(':')?;
        let has_controller = controllers.split(',').any(|name| name == self.controller);
        has_controller.then(|| Path::new(path.trim_start_matches('/')))
    }

    /// Returns `None` if the cgroup in `dir` does not exist, or has no limit below the machine's memory.
    fn read_headroom(&self, dir: &Path, machine_bytes: u64) -> Option<MemoryHeadroom> {
        let limit_bytes = read_number(&dir.join(self.limit_file)).filter(|limit| *limit < machine_bytes)?;
        let usage_bytes = read_number(&dir.join(self.usage_file))?;
        let stat = read_file(&dir.join("memory.stat"))?;
        let page_cache_bytes: u64 = self.page_cache_keys.iter().filter_map(|key| field(&stat, key)).sum();
        let available_bytes = limit_bytes.saturating_sub(usage_bytes.saturating_sub(page_cache_bytes));
        Some(MemoryHeadroom { limit_bytes, available_bytes })
    }
}

fn read_file(path: &Path) -> Option<String> {
    std::fs::read_to_string(path).ok()
}

fn read_number(path: &Path) -> Option<u64> {
    read_file(path)?.trim().parse().ok()
}

/// Returns the number that follows `key` at the start of a line.
fn field(text: &str, key: &str) -> Option<u64> {
    let mut words = text.lines().map(str::split_whitespace).find(|words| words.clone().next() == Some(key))?;
    words.nth(1)?.parse().ok()
}
