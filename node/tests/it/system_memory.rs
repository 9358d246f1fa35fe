//! Tests the reading of the machine's and the cgroups' memory limits.

use docent_node::training::system_memory::{read_budget_headroom, read_headroom};

/// Returns the limit and the available bytes on a machine with 8,192,000 bytes and these further files.
fn headroom_with(files: &[(&str, &str)]) -> (u64, u64) {
    let root = tempfile::tempdir().unwrap();
    for (path, text) in [("proc/meminfo", "MemTotal: 8000 kB\nMemAvailable:  5000 kB\n")].iter().chain(files) {
        let path = root.path().join(path);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    }
    let headroom = read_headroom(root.path()).unwrap();
    (headroom.limit_bytes, headroom.available_bytes)
}

#[test]
fn the_tightest_limit_applies_and_the_page_cache_counts_as_available() {
    assert_eq!(headroom_with(&[]), (8_192_000, 5_120_000));
    let limited_parent_in_v2 = [
        ("proc/self/cgroup", "0::/pod/node\n"),
        ("sys/fs/cgroup/pod/node/memory.max", "max\n"),
        ("sys/fs/cgroup/pod/memory.max", "1000\n"),
        ("sys/fs/cgroup/pod/memory.current", "900\n"),
        ("sys/fs/cgroup/pod/memory.stat", "anon 600\ninactive_file 200\nactive_file 100\n"),
    ];
    assert_eq!(headroom_with(&limited_parent_in_v2), (1_000, 400));
    let container_in_v1 = [
        ("proc/self/cgroup", "5:cpu,cpuacct:/\n4:memory:/docker/1f\n0::/\n"),
        ("sys/fs/cgroup/memory/memory.limit_in_bytes", "2000\n"),
        ("sys/fs/cgroup/memory/memory.usage_in_bytes", "900\n"),
        ("sys/fs/cgroup/memory/memory.stat", "active_file 1\ntotal_active_file 50\ntotal_inactive_file 50\n"),
    ];
    assert_eq!(headroom_with(&container_in_v1), (2_000, 1_200));
}

#[test]
fn only_anonymous_memory_counts_towards_the_nodes_budget() {
    let root = tempfile::tempdir().unwrap();
    std::fs::create_dir_all(root.path().join("proc/self")).unwrap();
    std::fs::write(root.path().join("proc/self/status"), "VmRSS: 9 kB\nRssAnon: 2 kB\n").unwrap();
    let available = [3_000, 1_000].map(|budget| read_budget_headroom(root.path(), budget).unwrap().available_bytes);
    assert_eq!(available, [952, 0]);
}
