//! Injects wall clock and sync faults into a process through a preloaded library (`shim/shim.c`).

use crate::test_cluster::host_tools::{self, path_str};
use anyhow::{Context, Result, ensure};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The `errno` value for an I/O error.
const EIO: i64 = 5;

/// The size of the library's `struct controls`. The next constants are the offsets of two of its fields.
const CONTROLS_BYTES: u64 = 56;
const FAILED_SYNCS_OFFSET: u64 = 40;
const SYNC_HOLD_OFFSET: u64 = 48;
/// The value that the library writes there when a hold begins.
const SYNC_HOLD_BEGUN: i64 = 2;
/// The longest time for which the library holds one sync.
pub const MAX_SYNC_HOLD_MS: u32 = 5_000;

/// The faults that the library injects into one process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShimSettings {
    /// The offset added to the wall clock.
    pub clock_offset_ms: i64,
    /// How much faster the wall clock runs, in parts per million. Negative values slow it down.
    pub clock_drift_ppm: i32,
    /// The delay added to each sync.
    pub sync_delay_ms: u32,
    /// Whether syncs fail with EIO.
    pub syncs_fail: bool,
}

/// The preloaded library of one process, and the control file from which it reads its settings.
#[derive(Debug)]
pub struct PreloadShim {
    library: PathBuf,
    controls: PathBuf,
    settings: ShimSettings,
    /// Start of the current drift, on the monotonic clock.
    drift_from_ns: i64,
}

/// Returns the reason why the library cannot be preloaded on this machine, if any.
pub fn unavailable_reason() -> Option<String> {
    let probe_result = tempfile::tempdir().map_err(anyhow::Error::from).and_then(|dir| {
        let mut shim = PreloadShim::build(dir.path(), "probe")?;
        shim.set(ShimSettings { clock_offset_ms: -1_000_000_000_000, ..ShimSettings::default() })?;
        let mut date = Command::new("date");
        shim.preload_into(&mut date);
        let year: i32 = String::from_utf8(date.arg("+%Y").output()?.stdout)?.trim().parse()?;
        // An offset of 10^12 ms is 31.7 years.
        ensure!(year < 2010, "the preloaded library has no effect on the clock");
        Ok(())
    });
    probe_result.err().map(|error| format!("{error:#}"))
}

impl PreloadShim {
    /// Compiles the library into `dir` and creates the control file for member `name` there.
    pub fn build(dir: &Path, name: &str) -> Result<PreloadShim> {
        let library = host_tools::SHIM.build(dir)?;
        let mut shim = PreloadShim {
            library,
            controls: dir.join(format!("{name}.controls")),
            settings: ShimSettings::default(),
            drift_from_ns: 0,
        };
        path_str(&shim.controls)?;
        File::create(&shim.controls)?.set_len(CONTROLS_BYTES)?;
        shim.set(ShimSettings::default())?;
        Ok(shim)
    }

    /// Configures a command so that its process preloads the library.
    pub fn preload_into(&self, command: &mut Command) {
        command.env("LD_PRELOAD", &self.library).env("DOCENT_SHIM", &self.controls);
    }

    pub fn settings(&self) -> ShimSettings {
        self.settings
    }

    /// Returns the number of sync failures that the library has injected.
    pub fn failed_sync_count(&self) -> Result<u64> {
        let mut bytes = [0; 8];
        File::open(&self.controls)?.read_exact_at(&mut bytes, FAILED_SYNCS_OFFSET)?;
        Ok(u64::from_ne_bytes(bytes))
    }

    /// Returns true while the process's syncs wait because a group has entered joint consensus.
    pub fn is_holding_syncs(&self) -> Result<bool> {
        let mut bytes = [0; 8];
        File::open(&self.controls)?.read_exact_at(&mut bytes, SYNC_HOLD_OFFSET)?;
        Ok(i64::from_ne_bytes(bytes) == SYNC_HOLD_BEGUN)
    }

    /// If `is_armed`, the process's syncs wait from the moment that it logs that a group has entered joint consensus.
    /// The group cannot leave that phase meanwhile, because it must first store its final membership. Passing false
    /// lets the syncs continue.
    pub fn hold_joint_consensus(&self, is_armed: bool) -> Result<()> {
        let file = File::options().write(true).open(&self.controls)?;
        Ok(file.write_all_at(&i64::from(is_armed).to_ne_bytes(), SYNC_HOLD_OFFSET)?)
    }

    /// Replaces the injected faults, both for the running process and for later restarts. Changing the drift rate
    /// discards the drift accumulated so far.
    pub fn set(&mut self, settings: ShimSettings) -> Result<()> {
        if settings.clock_drift_ppm != self.settings.clock_drift_ppm {
            // The uptime approximates the monotonic clock to within 10 ms, because both count from boot.
            let uptime = std::fs::read_to_string("/proc/uptime")?;
            let seconds: f64 = uptime.split(' ').next().context("/proc/uptime is empty")?.parse()?;
            self.drift_from_ns = (seconds * 1e9) as i64;
        }
        // The order and units must match `struct controls` in `shim/shim.c`.
        let words = [
            settings.clock_offset_ms * 1_000_000,
            i64::from(settings.clock_drift_ppm),
            self.drift_from_ns,
            i64::from(settings.sync_delay_ms) * 1_000,
            if settings.syncs_fail { EIO } else { 0 },
        ];
        let bytes: Vec<u8> = words.iter().flat_map(|word| word.to_ne_bytes()).collect();
        let file = File::options().write(true).open(&self.controls);
        file.and_then(|file| file.write_all_at(&bytes, 0)).with_context(|| format!("{}", self.controls.display()))?;
        self.settings = settings;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn syncs_fail_only_while_the_shim_is_set_to_fail_them() {
        if let Some(reason) = unavailable_reason() {
            println!("SKIPPED: {reason}");
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        let mut shim = PreloadShim::build(dir.path(), "dd").unwrap();
        let can_sync = |shim: &PreloadShim| {
            let mut dd = Command::new("dd");
            shim.preload_into(&mut dd);
            let to = format!("of={}", dir.path().join("x").display());
            dd.args(["if=/dev/zero", &to, "bs=512", "count=1", "conv=fsync"]).output().unwrap().status.success()
        };
        assert!(can_sync(&shim));
        shim.set(ShimSettings { syncs_fail: true, ..ShimSettings::default() }).unwrap();
        assert!(!can_sync(&shim), "dd must report the failed sync");
        assert_eq!(shim.failed_sync_count().unwrap(), 1);
        shim.set(ShimSettings::default()).unwrap();
        assert!(can_sync(&shim));
    }
}
