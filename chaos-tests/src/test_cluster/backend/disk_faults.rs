//! Injects disk faults: full and read-only disks, lost and torn writes, slow and failing syncs, stale copies and bit
//! rot.

use super::{LocalBackend, ResolvedTargets};
use crate::disk_faults::{files_with_suffix, flip_bits};
use crate::test_cluster;
use crate::test_cluster::disk::LoopDisk;
use anyhow::{Context, Result, bail};
use docent_trial::{Fault, FaultTarget, InjectionResult, MemberName};
use std::collections::BTreeSet;

impl LocalBackend {
    pub(super) fn apply_disk(
        &mut self,
        fault: &Fault,
        seed: u64,
        hit: impl Fn(&FaultTarget) -> ResolvedTargets,
    ) -> Result<InjectionResult> {
        let on = match hit(fault.target().context("nobody is named")?) {
            Ok(on) => on,
            Err(nobody) => return Ok(nobody),
        };
        match fault {
            Fault::DiskFull(_) => on.iter().try_for_each(|name| member_disk(self.member(*name)?)?.fill())?,
            Fault::DiskReadOnly(_) => {
                on.iter().try_for_each(|name| member_disk(self.member(*name)?)?.fail_read_only())?
            }
            Fault::LostWrites(_) => self.losing_unsynced_writes.extend(&on),
            Fault::TornWrite(_) => self.tearing_writes.extend(&on),
            Fault::SyncError(_) => self.update_shim_settings(&on, |settings| settings.syncs_fail = true)?,
            Fault::SlowSync { ms, .. } => self.update_shim_settings(&on, |settings| settings.sync_delay_ms = *ms)?,
            Fault::CopyDisk(_) => on.iter().try_for_each(|name| self.member(*name)?.copy_data())?,
            Fault::RestoreDisk(_) => return self.restore_data_copy(on),
            Fault::BitRot { bits, .. } => return self.inject_bit_rot(on, *bits, seed),
            other => bail!("{other} is no fault of a disk"),
        }
        Ok(InjectionResult::injected(fault.to_string(), on))
    }

    /// Applies `change` to the clock and sync faults of each member.
    pub(super) fn update_shim_settings(
        &mut self,
        on: &BTreeSet<MemberName>,
        change: impl Fn(&mut test_cluster::shim::ShimSettings),
    ) -> Result<()> {
        for name in on {
            let shim = self.member_mut(*name)?.sandbox.shim.as_mut();
            let shim = shim.with_context(|| format!("nothing is preloaded into {name}"))?;
            let mut settings = shim.settings();
            change(&mut settings);
            shim.set(settings)?;
        }
        Ok(())
    }

    /// Restarts the members, replacing the data directory of each with its saved copy if it has one.
    fn restore_data_copy(&mut self, on: BTreeSet<MemberName>) -> Result<InjectionResult> {
        let mut done = BTreeSet::new();
        for name in on {
            let member = self.member_mut(name)?;
            member.kill()?;
            if member.restore_data()? {
                done.insert(name);
            }
            self.restart(name)?;
        }
        if done.is_empty() {
            Ok(InjectionResult::skipped("there is no copy"))
        } else {
            Ok(InjectionResult::injected(format!("{} went on from an old copy", super::format_members(&done)), done))
        }
    }

    /// Corrupts `bits` bytes in each member's data directory, at files and offsets derived from the seed.
    fn inject_bit_rot(&mut self, on: BTreeSet<MemberName>, bits: u32, seed: u64) -> Result<InjectionResult> {
        let mut told = Vec::new();
        for name in &on {
            let mut kept = files_with_suffix(&self.member(*name)?.data_dir, "")?;
            kept.retain(|path| path.metadata().is_ok_and(|meta| meta.len() > 0));
            if kept.is_empty() {
                return Ok(InjectionResult::skipped(format!("{name} has no files that could rot")));
            }
            for bit in 0..bits as usize {
                // Fibonacci hashing spreads the choices and is deterministic for a seed.
                let drawn = seed.wrapping_add(bit as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 16;
                let path = &kept[drawn as usize % kept.len()];
                let offset = drawn % path.metadata()?.len();
                flip_bits(path, offset, 1)?;
                told.push(format!("{} of {name} at {offset}", path.file_name().unwrap_or_default().to_string_lossy()));
            }
        }
        Ok(InjectionResult::injected(format!("rotten: {}", told.join(", ")), on))
    }

    /// Clears disk faults. A read-only disk can be repaired only while unused, so its member is killed and restarted.
    pub(super) fn heal_disks(&mut self, on: &BTreeSet<MemberName>) -> Result<()> {
        for name in on {
            self.losing_unsynced_writes.remove(name);
            self.tearing_writes.remove(name);
            let member = self.member_mut(*name)?;
            let has_run = member.pid().is_some();
            if let Some(disk) = &member.sandbox.disk
                && disk.is_read_only()
            {
                member.kill()?;
                sandbox_disk(&member.sandbox)?.repair()?;
                if has_run {
                    self.restart(*name)?;
                }
            }
            let member = self.member(*name)?;
            member.sandbox.disk.as_ref().map_or(Ok(()), LoopDisk::remove_filler)?;
            if member.sandbox.shim.is_some() {
                self.update_shim_settings(&[*name].into(), |settings| {
                    (settings.syncs_fail, settings.sync_delay_ms) = (false, 0)
                })?;
            }
        }
        Ok(())
    }
}

fn member_disk(member: &test_cluster::MemberProcess) -> Result<&LoopDisk> {
    sandbox_disk(&member.sandbox).with_context(|| member.name.clone())
}

fn sandbox_disk(site: &test_cluster::MemberSandbox) -> Result<&LoopDisk> {
    site.disk.as_ref().context("it has no disk of its own")
}
