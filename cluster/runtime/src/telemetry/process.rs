//! Process metrics from the operating system, under the standard Prometheus names. Hand-written, because the library's
//! counters cannot hold fractional seconds.

use nix::sys::resource::{Resource, UsageWho, getrlimit, getrusage};
use nix::sys::time::TimeVal;
use std::fmt::Write;

/// Renders the process metrics in the Prometheus text format, omitting those that this system does not provide.
/// `started_ms` is the start time of the process in milliseconds since the Unix epoch.
pub(super) fn render(started_ms: i64) -> String {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let resident_bytes = status_field_bytes(&status, "VmRSS:");
    let virtual_bytes = status_field_bytes(&status, "VmSize:");
    let start_seconds = Some(started_ms as f64 / 1e3);
    let metrics = [
        ("process_cpu_seconds_total", "counter", "Total user and system CPU time spent in seconds.", cpu_seconds()),
        ("process_max_fds", "gauge", "Maximum number of open file descriptors.", max_descriptors()),
        ("process_open_fds", "gauge", "Number of open file descriptors.", open_descriptors()),
        ("process_resident_memory_bytes", "gauge", "Resident memory size in bytes.", resident_bytes),
        ("process_virtual_memory_bytes", "gauge", "Virtual memory size in bytes.", virtual_bytes),
        (
            "process_start_time_seconds",
            "gauge",
            "Start time of the process since unix epoch in seconds.",
            start_seconds,
        ),
    ];

    let mut text = String::new();
    for (name, kind, help, value) in metrics {
        if let Some(value) = value {
            // Writing to a `String` cannot fail.
            let _ = write!(text, "# HELP {name} {help}\n# TYPE {name} {kind}\n{name} {value}\n\n");
        }
    }
    text
}

fn cpu_seconds() -> Option<f64> {
    let usage = getrusage(UsageWho::RUSAGE_SELF).ok()?;
    Some(to_seconds(usage.user_time()) + to_seconds(usage.system_time()))
}

fn to_seconds(time: TimeVal) -> f64 {
    time.tv_sec() as f64 + time.tv_usec() as f64 / 1e6
}

fn max_descriptors() -> Option<f64> {
    let (soft_limit, _) = getrlimit(Resource::RLIMIT_NOFILE).ok()?;
    Some(soft_limit as f64)
}

fn open_descriptors() -> Option<f64> {
    let entries = std::fs::read_dir("/proc/self/fd").ok()?;
    // Do not count the descriptor that reads the directory.
    Some(entries.count() as f64 - 1.0)
}

/// Parses a line of `/proc/self/status` such as `VmRSS: 1234 kB` and returns its value in bytes.
fn status_field_bytes(status: &str, key: &str) -> Option<f64> {
    let value = status.lines().find_map(|line| line.strip_prefix(key))?;
    let kibibytes: f64 = value.trim().strip_suffix(" kB")?.parse().ok()?;
    Some(kibibytes * 1024.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_metrics_have_the_standard_names() {
        let text = render(1_500);
        for name in ["process_cpu_seconds_total ", "process_resident_memory_bytes ", "process_open_fds "] {
            let value = text.lines().find_map(|line| line.strip_prefix(name)).unwrap();
            assert!(value.parse::<f64>().unwrap() > 0.0, "{name}{value}");
        }
        assert!(text.contains("process_start_time_seconds 1.5\n"));
    }
}
