//! Injects disk faults into one node at the operating-system level: failing syncs, a full file system and corrupted
//! bytes.
//!
//! Some machines do not allow tracing or mounting. The checks for those return a reason, so that a test can say why it
//! was skipped.

use anyhow::{Context, Result, bail, ensure};
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// The pause between polls of another process.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Uses `strace` to make every sync of a running process fail with EIO, until it is dropped or the process exits.
#[derive(Debug)]
pub struct FailingSyncs {
    tracer: Child,
    trace: PathBuf,
}

/// Returns the reason why sync failures cannot be injected on this machine, if there is one.
pub fn tracing_unavailable_reason() -> Option<String> {
    let mut tracee = Command::new("sleep").arg("30").spawn().ok()?;
    let spawned = Command::new("strace")
        .args(["-e", "trace=fsync", "-o", "/dev/null", "-p", &tracee.id().to_string()])
        .stderr(Stdio::piped())
        .spawn();
    let reason = match spawned {
        Err(error) => Some(format!("cannot start strace ({error}): install it")),
        Ok(mut tracer) => match wait_until_attached(&mut tracer, tracee.id()) {
            Ok(()) => None,
            Err(error) => Some(format!("strace is not permitted on this machine: {error:#}")),
        },
    };
    // An error is ignored, because the `sleep` process may already have exited.
    let _ignored = tracee.kill().and_then(|()| tracee.wait());
    reason
}

/// Waits until `tracer` has attached to the process `pid`.
fn wait_until_attached(tracer: &mut Child, pid: u32) -> Result<()> {
    let start = Instant::now();
    loop {
        if let Some(status) = tracer.try_wait()? {
            bail!("strace ended with {status}");
        }
        let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
        let tracer_pid = status.lines().find_map(|line| line.strip_prefix("TracerPid:")).map(str::trim);
        if tracer_pid == Some(tracer.id().to_string().as_str()) {
            return Ok(());
        }
        ensure!(start.elapsed() < Duration::from_secs(10), "strace did not attach");
        std::thread::sleep(POLL_INTERVAL);
    }
}

impl FailingSyncs {
    /// Makes every subsequent `fsync` and `fdatasync` of the process fail. The failed calls are logged to `trace`.
    pub fn attach(pid: i32, trace: PathBuf) -> Result<FailingSyncs> {
        let mut command = Command::new("strace");
        command.args(["-f", "-y", "-e", "trace=fsync,fdatasync", "-e", "inject=fsync,fdatasync:error=EIO", "-o"]);
        let mut tracer = command.arg(&trace).args(["-p", &pid.to_string()]).stderr(Stdio::null()).spawn()?;
        wait_until_attached(&mut tracer, u32::try_from(pid)?)?;
        Ok(FailingSyncs { tracer, trace })
    }

    /// Returns the file of each failed sync, in order. A file appears again if its sync was retried.
    pub fn failed_files(&self) -> Result<Vec<String>> {
        let text = fs::read_to_string(&self.trace)?;
        Ok(text.lines().filter_map(synced_file).map(str::to_owned).collect())
    }
}

/// Extracts the path from a line of `strace -y`, such as `fsync(7</data/1.journal>) = -1 EIO`.
fn synced_file(line: &str) -> Option<&str> {
    let (_, arguments) = line.split_once("sync(")?;
    let (_, rest) = arguments.split_once('<')?;
    let (path, _) = rest.split_once('>')?;
    Some(path)
}

impl Drop for FailingSyncs {
    fn drop(&mut self) {
        // `strace` exits together with the traced process, so it may already be gone.
        let _ignored = self.tracer.kill().and_then(|()| self.tracer.wait());
    }
}

/// A small file system mounted over a directory. Dropping it unmounts the file system.
#[derive(Debug)]
pub struct SmallDisk {
    dir: PathBuf,
}

/// Returns the reason why file systems cannot be mounted on this machine, if there is one.
pub fn mounting_unavailable_reason() -> Option<String> {
    let dir = tempfile::tempdir().ok()?;
    SmallDisk::mount_over(dir.path(), 1 << 20)
        .err()
        .map(|error| format!("cannot mount a tmpfs, which needs root: {error:#}"))
}

impl SmallDisk {
    /// Mounts a tmpfs of size `bytes` over `dir` and moves the directory's contents onto it. No process may use the
    /// directory during the call.
    pub fn mount_over(dir: &Path, bytes: u64) -> Result<SmallDisk> {
        let original_dir = dir.with_extension("before");
        fs::rename(dir, &original_dir)?;
        fs::create_dir(dir)?;
        let size = format!("size={bytes},mode=0700");
        let mounted = run_tool(
            "mount",
            &["-t".as_ref(), "tmpfs".as_ref(), "-o".as_ref(), size.as_ref(), "none".as_ref(), dir.as_ref()],
        );
        if let Err(error) = mounted {
            fs::remove_dir(dir)?;
            fs::rename(&original_dir, dir)?;
            return Err(error);
        }
        let disk = SmallDisk { dir: dir.to_owned() };
        let contents = original_dir.join(".");
        run_tool("cp", &["-a".as_ref(), contents.as_ref(), dir.as_ref()])?;
        fs::remove_dir_all(&original_dir)?;
        Ok(disk)
    }

    /// Returns the number of bytes that can still be written.
    pub fn free_bytes(&self) -> Result<u64> {
        let stat = nix::sys::statvfs::statvfs(&self.dir)?;
        Ok(stat.blocks_available() * stat.fragment_size())
    }

    /// Grows a filler file in small steps until only `free_bytes` are free, as an unrelated process might.
    pub fn fill_leaving(&self, free_bytes: u64) -> Result<()> {
        let file = File::options().create(true).append(true).open(self.filler_path())?;
        let zeros = vec![0; 64 << 10];
        let mut length = file.metadata()?.len();
        loop {
            let write_bytes = usize::try_from(self.free_bytes()?.saturating_sub(free_bytes))?.min(zeros.len());
            match file.write_at(&zeros[..write_bytes], length) {
                Ok(0) => return Ok(()),
                Ok(written) => length += written as u64,
                Err(error) if error.kind() == std::io::ErrorKind::StorageFull => return Ok(()),
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Deletes the filler file, which frees its space.
    pub fn remove_filler(&self) -> Result<()> {
        Ok(fs::remove_file(self.filler_path())?)
    }

    fn filler_path(&self) -> PathBuf {
        self.dir.join("filler")
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Unmount lazily, because a failed test may have left a node running that still uses the file system.
        let _unmounted = run_tool("umount", &["-l".as_ref(), self.dir.as_ref()]);
    }
}

fn run_tool(name: &str, arguments: &[&std::ffi::OsStr]) -> Result<()> {
    let output = Command::new(name).args(arguments).output().with_context(|| format!("cannot start {name}"))?;
    ensure!(output.status.success(), "{name}: {}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(())
}

/// Returns the files under `dir` whose names end in `suffix`, sorted by path.
pub fn files_with_suffix(dir: &Path, suffix: &str) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir).with_context(|| format!("cannot list {}", dir.display()))? {
        let path = entry?.path();
        if path.is_dir() {
            files.extend(files_with_suffix(&path, suffix)?);
        } else if path.to_string_lossy().ends_with(suffix) {
            files.push(path);
        }
    }
    files.sort();
    Ok(files)
}

/// Corrupts `count` bytes of a file, starting at `offset`, by flipping bits.
pub fn flip_bits(path: &Path, offset: u64, count: usize) -> Result<()> {
    let file = File::options().read(true).write(true).open(path)?;
    let mut bytes = vec![0; count];
    file.read_exact_at(&mut bytes, offset)?;
    bytes.iter_mut().for_each(|byte| *byte ^= 0x5a);
    Ok(file.write_all_at(&bytes, offset)?)
}

/// Truncates a file to `length` bytes.
pub fn truncate_file(path: &Path, length: u64) -> Result<()> {
    Ok(File::options().write(true).open(path)?.set_len(length)?)
}

/// Returns a file's length in bytes, excluding trailing zeros, because the journal preallocates zeroed space.
pub fn written_length(path: &Path) -> Result<u64> {
    let bytes = fs::read(path)?;
    Ok(bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last as u64 + 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_can_be_found_measured_corrupted_and_truncated() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a").join("x.part");
        fs::create_dir(dir.path().join("a")).unwrap();
        fs::write(&path, [1, 2, 3, 0, 0]).unwrap();
        assert_eq!(
            (files_with_suffix(dir.path(), ".part").unwrap(), written_length(&path).unwrap()),
            (vec![path.clone()], 3)
        );
        flip_bits(&path, 1, 1).unwrap();
        truncate_file(&path, 2).unwrap();
        assert_eq!(fs::read(&path).unwrap(), [1, 2 ^ 0x5a]);
    }
}
