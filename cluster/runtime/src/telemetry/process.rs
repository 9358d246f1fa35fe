//! Process metrics from the operating system, under the standard Prometheus names. Hand-written, because the library's
//! counters cannot hold fractional seconds.

use nix::sys::resource::{Resource, UsageWho, getrlimit, getrusage};
use nix::sys::time::TimeVal;
use std::fmt::Write;

/// The text form, without what this system does not tell. `started_ms` is the start of the process, since 1970.
pub(super) fn render(started_ms: i64) -> String {
    let mut text = String::new();
    let mut add = |name: &str, kind: &str, help: &str, value: Option<f64>| {
        if let Some(value) = value {
            // A string takes whatever is written.
            let _ok = write!(text, "# HELP {name} {help}\n# TYPE {name} {kind}\n{name} {value}\n\n");
        }
    };
    let seconds = |time: TimeVal| time.tv_sec() as f64 + time.tv_usec() as f64 / 1e6;
    let cpu =
        getrusage(UsageWho::RUSAGE_SELF).ok().map(|usage| seconds(usage.user_time()) + seconds(usage.system_time()));
    add("process_cpu_seconds_total", "counter", "Total user and system CPU time spent in seconds.", cpu);
    let descriptors = getrlimit(Resource::RLIMIT_NOFILE).ok().map(|(soft, _)| soft as f64);
    add("process_max_fds", "gauge", "Maximum number of open file descriptors.", descriptors);
    // Without the one that reads the directory.
    let open = std::fs::read_dir("/proc/self/fd").ok().map(|open| open.count() as f64 - 1.0);
    add("process_open_fds", "gauge", "Number of open file descriptors.", open);
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let bytes = |key: &str| {
        let line = status.lines().find_map(|line| line.strip_prefix(key))?;
        line.trim().strip_suffix(" kB")?.parse::<f64>().ok().map(|kib| kib * 1024.0)
    };
    add("process_resident_memory_bytes", "gauge", "Resident memory size in bytes.", bytes("VmRSS:"));
    add("process_virtual_memory_bytes", "gauge", "Virtual memory size in bytes.", bytes("VmSize:"));
    let started = Some(started_ms as f64 / 1e3);
    add("process_start_time_seconds", "gauge", "Start time of the process since unix epoch in seconds.", started);
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_process_is_told_under_standard_names() {
        let text = render(1_500);
        for name in ["process_cpu_seconds_total ", "process_resident_memory_bytes ", "process_open_fds "] {
            let value = text.lines().find_map(|line| line.strip_prefix(name)).unwrap();
            assert!(value.parse::<f64>().unwrap() > 0.0, "{name}{value}");
        }
        assert!(text.contains("process_start_time_seconds 1.5\n"));
    }
}
