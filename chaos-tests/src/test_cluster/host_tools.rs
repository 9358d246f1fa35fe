//! Runs system tools for the test cluster, and compiles the C helpers in `shim/` on demand.

use anyhow::{Context, Result, ensure};
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

/// Runs a tool and returns its standard output. On failure, the error includes the command line and standard error.
pub fn run(name: &str, arguments: &[&str]) -> Result<String> {
    run_with_input(name, arguments, "")
}

/// As [`run`], with `input` on its standard input.
pub fn run_with_input(name: &str, arguments: &[&str], input: &str) -> Result<String> {
    let mut command = Command::new(name);
    command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().with_context(|| format!("cannot start {name}: is it installed?"))?;
    if let Some(mut stdin) = child.stdin.take() {
        // A tool that exits without reading its input reports the reason through its exit status.
        let _closed = stdin.write_all(input.as_bytes());
    }
    let output = child.wait_with_output()?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{name} {}: {}", arguments.join(" "), stderr.trim());
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Converts a path to a command-line argument. Fails if the path is not UTF-8.
pub fn path_str(path: &Path) -> Result<&str> {
    path.to_str().with_context(|| format!("{} is not UTF-8", path.display()))
}

/// A C source file from `shim/`. It is compiled with `cc`, which is available because Rust uses it as its linker.
#[derive(Clone, Copy, Debug)]
pub struct CSource {
    name: &'static str,
    text: &'static str,
    flags: &'static [&'static str],
}

/// Shifts a process's wall clock and makes its syncs slow or fail.
pub const SHIM: CSource =
    CSource { name: "shim.so", text: include_str!("../../shim/shim.c"), flags: &["-shared", "-fPIC", "-ldl"] };
/// Delays, duplicates and reorders packets.
pub const DELAY_PROXY: CSource = CSource { name: "lag", text: include_str!("../../shim/lag.c"), flags: &[] };
/// Shuts a file system down abruptly, as a power loss would.
pub const POWER_CUT: CSource = CSource { name: "cut", text: include_str!("../../shim/cut.c"), flags: &[] };
/// Records what a process writes and syncs.
pub const RECORDER: CSource =
    CSource { name: "record.so", text: include_str!("../../shim/record.c"), flags: &["-shared", "-fPIC", "-pthread"] };

impl CSource {
    /// Compiles the source into `dir`, unless it is already there, and returns the path of the result.
    pub fn build(&self, dir: &Path) -> Result<PathBuf> {
        let built = dir.join(self.name);
        if !built.exists() {
            let mut arguments = vec!["-O2", "-Wall", "-Werror", "-x", "c", "-", "-o", path_str(&built)?];
            arguments.extend(self.flags);
            run_with_input("cc", &arguments, self.text)?;
        }
        Ok(built)
    }
}

/// Returns a number that is unique within this process, for naming the resources of its test clusters.
pub fn next_serial() -> u32 {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

/// Returns true if this process runs as root.
pub fn is_root() -> bool {
    std::fs::metadata("/proc/self").is_ok_and(|metadata| metadata.uid() == 0)
}

/// Returns true if a process with this id exists. This distinguishes resources in use from those that a killed run left
/// behind.
pub fn is_process_alive(pid: u32) -> bool {
    Path::new("/proc").join(pid.to_string()).exists()
}
