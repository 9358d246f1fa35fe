//! A private file system for one member: ext4 on a loop device whose image is held in memory.
//!
//! It can fill up, become read-only, or lose power. A power loss discards everything that was neither synced nor
//! written back, and the kernel's own recovery runs at the next mount.
//!
//! Two properties limit what a power loss reveals. The kernel writes back data older than 30 s
//! (`vm.dirty_expire_centisecs`), so older writes survive. Also, ext4 commits its journal whenever any file is synced,
//! so a missing sync of a *directory* is seldom detected.

use crate::disk_faults::files_with_suffix;
use crate::test_cluster::host_tools::{self, is_process_alive, path_str, run};
use anyhow::{Context, Result, ensure};
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// The capacity of a member's disk. The image is sparse, so only written blocks use memory.
const DISK_BYTES: u64 = 1 << 30;
/// Appears in the path of every mount point, followed by the test's process id.
pub(crate) const PREFIX: &str = "docent-testcluster-";

/// A mounted file system.
#[derive(Debug)]
pub struct LoopDisk {
    image: PathBuf,
    mount_point: PathBuf,
    power_cut_tool: PathBuf,
}

/// A tmpfs that holds a test cluster's disk images, so that syncs do not wait for a physical device.
#[derive(Debug)]
pub struct DiskImages {
    dir: PathBuf,
}

/// Returns the reason why loop disks cannot be used on this machine, if any.
pub fn unavailable_reason() -> Option<String> {
    if !host_tools::is_root() {
        return Some("mounting needs root".to_owned());
    }
    let probe_result = create_work_dir().and_then(|dir| {
        let images = DiskImages::mount(&dir.path().join("images"))?;
        let disk = images.create_disk(dir.path(), "probe")?;
        fs::write(disk.root().join("unsynced"), "x")?;
        let damage = disk.lose_power(false)?;
        ensure!(damage.damaged_files == 1, "unsynced data survived a simulated power loss");
        Ok(())
    });
    probe_result.err().map(|error| format!("{error:#}"))
}

/// Creates a temporary directory whose name contains this process's id, so that leftover mounts can be traced to it.
pub fn create_work_dir() -> Result<tempfile::TempDir> {
    let prefix = format!("{PREFIX}{}-", std::process::id());
    Ok(tempfile::Builder::new().prefix(&prefix).tempdir()?)
}

impl DiskImages {
    /// Creates `dir` and mounts the tmpfs there.
    pub fn mount(dir: &Path) -> Result<DiskImages> {
        clean_up_leftovers();
        fs::create_dir_all(dir)?;
        run("mount", &["-t", "tmpfs", "-o", "mode=0700", "docent-testcluster", path_str(dir)?])?;
        Ok(DiskImages { dir: dir.to_owned() })
    }

    /// Formats a new disk and mounts it at `dir/SOURCE_NAME.disk`.
    pub fn create_disk(&self, dir: &Path, name: &str) -> Result<LoopDisk> {
        let image = self.dir.join(name);
        let mount_point = dir.join(format!("{name}.disk"));
        let disk = LoopDisk { image, mount_point, power_cut_tool: host_tools::POWER_CUT.build(&self.dir)? };
        fs::create_dir_all(&disk.mount_point)?;
        disk.format()?;
        disk.mount()?;
        Ok(disk)
    }
}

impl Drop for DiskImages {
    fn drop(&mut self) {
        let _ignored = run("umount", &["-l", &self.dir.to_string_lossy()]);
    }
}

impl LoopDisk {
    /// Returns the mount point.
    pub fn root(&self) -> &Path {
        &self.mount_point
    }

    fn format(&self) -> Result<()> {
        File::create(&self.image)?.set_len(DISK_BYTES)?;
        let options = ["-q", "-F", "-m", "0", "-J", "size=16", "-E", "lazy_itable_init=1,lazy_journal_init=1"];
        run("mkfs.ext4", &[&options[..], &[path_str(&self.image)?]].concat())?;
        Ok(())
    }

    fn mount(&self) -> Result<()> {
        // `commit=600` makes ext4 commit its journal on a sync rather than every five seconds, so a power loss has
        // unsynced data to discard.
        let options = "loop,noatime,commit=600,errors=remount-ro";
        run("mount", &["-t", "ext4", "-o", options, path_str(&self.image)?, path_str(&self.mount_point)?])?;
        Ok(())
    }

    fn unmount(&self) -> Result<()> {
        run("umount", &[path_str(&self.mount_point)?])?;
        Ok(())
    }

    /// Simulates a power loss, remounts the disk and returns the damage. No process may be using the disk.
    ///
    /// If `is_torn` is set, each of Docent's journal files keeps the first half of its unsynced bytes.
    pub fn lose_power(&self, is_torn: bool) -> Result<PowerLossDamage> {
        let before = DiskContents::read(&self.mount_point)?;
        run(path_str(&self.power_cut_tool)?, &[path_str(&self.mount_point)?])?;
        self.unmount()?;
        self.mount()?;
        before.compare(is_torn)
    }

    /// Replaces the disk with an empty one. No process may be using it.
    pub fn replace(&self) -> Result<()> {
        self.unmount()?;
        self.format()?;
        self.mount()
    }

    /// Uses up all free space with a filler file.
    pub fn fill(&self) -> Result<()> {
        let file = File::options().create(true).append(true).open(self.filler_path())?;
        let mut length = i64::try_from(file.metadata()?.len())?;
        let mut step = 64 << 20;
        while step >= 4096 {
            match nix::fcntl::posix_fallocate(&file, length, step) {
                Ok(()) => length += step,
                Err(nix::errno::Errno::ENOSPC) => step /= 4,
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// Triggers an ext4 error, which makes the file system read-only.
    pub fn fail_read_only(&self) -> Result<()> {
        let source = run("findmnt", &["-n", "-o", "SOURCE", path_str(&self.mount_point)?])?;
        let device = Path::new(source.trim()).file_name().context("the disk has no device")?.to_owned();
        let trigger = Path::new("/sys/fs/ext4").join(device).join("trigger_fs_error");
        fs::write(&trigger, "1").with_context(|| format!("cannot write {}", trigger.display()))?;
        let probe = File::create(self.mount_point.join("probe"));
        ensure!(
            probe.is_err_and(|error| error.kind() == std::io::ErrorKind::ReadOnlyFilesystem),
            "the disk is still writable after the injected error"
        );
        Ok(())
    }

    /// Returns true if the file system has become read-only.
    pub fn is_read_only(&self) -> bool {
        let stat = nix::sys::statvfs::statvfs(&self.mount_point);
        if stat.is_ok_and(|stat| stat.flags().contains(nix::sys::statvfs::FsFlags::ST_RDONLY)) {
            return true;
        }
        let probe = File::create(self.mount_point.join("probe"));
        probe.is_err_and(|error| error.kind() == std::io::ErrorKind::ReadOnlyFilesystem)
    }

    /// Runs `fsck` and remounts the disk. No process may be using it.
    pub fn repair(&self) -> Result<()> {
        self.unmount()?;
        // Exit code 1 means that errors were found and corrected.
        let fsck_output = std::process::Command::new("fsck.ext4").args(["-p", path_str(&self.image)?]).output()?;
        ensure!(fsck_output.status.code().is_some_and(|code| code <= 1), "fsck.ext4: {fsck_output:?}");
        self.mount()
    }

    /// Deletes the filler file, if it exists.
    pub fn remove_filler(&self) -> Result<()> {
        match fs::remove_file(self.filler_path()) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error.into()),
            _ => Ok(()),
        }
    }

    fn filler_path(&self) -> PathBuf {
        self.mount_point.join("filler-of-somebody-else")
    }
}

impl Drop for LoopDisk {
    fn drop(&mut self) {
        // Unmount lazily, because a failed test may have left a member running on this disk.
        let _ignored = run("umount", &["-l", &self.mount_point.to_string_lossy()]);
    }
}

/// The damage done by a power loss.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PowerLossDamage {
    /// The number of files whose contents changed.
    pub damaged_files: u64,
    /// The number of files that kept half of their unsynced bytes.
    pub torn_files: u64,
}

impl std::ops::AddAssign for PowerLossDamage {
    fn add_assign(&mut self, other: PowerLossDamage) {
        self.damaged_files += other.damaged_files;
        self.torn_files += other.torn_files;
    }
}

/// The contents of a disk's files before a power loss, including unsynced writes.
#[derive(Debug)]
struct DiskContents {
    files: Vec<(PathBuf, Vec<u8>)>,
}

impl DiskContents {
    fn read(dir: &Path) -> Result<DiskContents> {
        let mut files = Vec::new();
        for path in files_with_suffix(dir, "")? {
            let contents = fs::read(&path).with_context(|| path.display().to_string())?;
            files.push((path, contents));
        }
        Ok(DiskContents { files })
    }

    /// Counts the files that differ after the power loss. If `is_torn` is set, also restores the first half of each
    /// journal file's lost bytes, as a crash in the middle of a write would leave them.
    fn compare(self, is_torn: bool) -> Result<PowerLossDamage> {
        let mut damage = PowerLossDamage::default();
        for (path, written) in self.files {
            let surviving = fs::read(&path).unwrap_or_default();
            damage.damaged_files += u64::from(surviving != written);
            if is_torn
                && path.extension().is_some_and(|suffix| suffix == "journal")
                && write_torn_half(&path, &written, &surviving)?
            {
                damage.torn_files += 1;
            }
        }
        Ok(damage)
    }
}

/// Writes the first half of the range in which `written` differs from `surviving`. Returns true if it wrote anything.
fn write_torn_half(path: &Path, written: &[u8], surviving: &[u8]) -> Result<bool> {
    if surviving.is_empty() {
        return Ok(false);
    }
    let mut lost_offsets = (0..written.len()).filter(|&offset| surviving.get(offset) != Some(&written[offset]));
    let Some(first) = lost_offsets.next() else { return Ok(false) };
    let last = lost_offsets.next_back().unwrap_or(first);
    let half = (last + 1 - first).div_ceil(2);
    let file = File::options().write(true).open(path)?;
    file.write_all_at(&written[first..first + half], first as u64)?;
    file.sync_all()?;
    Ok(true)
}

/// Lists the mount points of all test clusters, innermost first, each with the id of the process that created it.
fn mounts() -> Vec<(String, u32)> {
    let table = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    let parse_mount = |line: &str| {
        let mount_point = line.split(' ').nth(1)?;
        let pid = mount_point.split(PREFIX).nth(1)?.split('-').next()?.parse().ok()?;
        Some((mount_point.to_owned(), pid))
    };
    let mut mounts: Vec<_> = table.lines().filter_map(parse_mount).collect();
    mounts.sort_by_key(|(mount_point, _)| std::cmp::Reverse(mount_point.len()));
    mounts
}

/// Returns the existing mount points that process `pid` created.
pub fn leftovers_for_pid(pid: u32) -> Vec<String> {
    mounts().into_iter().filter(|(_, owner)| *owner == pid).map(|(mount_point, _)| mount_point).collect()
}

/// Unmounts the file systems whose creating process has exited.
pub fn clean_up_leftovers() {
    for (mount_point, _) in mounts().into_iter().filter(|(_, pid)| !is_process_alive(*pid)) {
        let _ignored = run("umount", &["-l", &mount_point]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_torn_write_keeps_the_first_half_of_the_unsynced_bytes() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("1.journal");
        fs::write(&path, [1, 1, 0, 0, 0, 0, 0, 0]).unwrap();
        let surviving = [1, 1, 0, 0, 0, 0, 0, 0];
        let written = [1, 1, 2, 0, 2, 2, 0, 0];
        assert!(write_torn_half(&path, &written, &surviving).unwrap());
        assert_eq!(fs::read(&path).unwrap(), [1, 1, 2, 0, 0, 0, 0, 0]);
        assert!(!write_torn_half(&path, &surviving, &surviving).unwrap());
    }
}
