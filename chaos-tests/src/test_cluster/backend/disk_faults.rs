//! Injects disk faults: full and read-only disks, lost and torn writes, slow and failing syncs, stale copies and bit
//! rot.

use super::{LocalBackend, ResolvedTargets};
use crate::disk_faults::{files_with_suffix, flip_bits};
use crate::test_cluster;
use crate::test_cluster::disk::LoopDisk;
use anyhow::{Context, Result, bail};
use docent_checker::{Fault, FaultTarget, InjectionResult, MemberName};
use std::collections::BTreeSet;

impl LocalBackend {
    pub(super) fn apply_disk(
        &mut self,
        fault: &Fault,
        seed: u64,
        resolve: impl Fn(&FaultTarget) -> ResolvedTargets,
    ) -> Result<InjectionResult> {
        let members = members_or_skip!(resolve(fault.target().context("the fault has no target")?));
        match fault {
            Fault::DiskFull(_) => members.iter().try_for_each(|name| member_disk(self.member(*name)?)?.fill())?,
            Fault::DiskReadOnly(_) => {
                members.iter().try_for_each(|name| member_disk(self.member(*name)?)?.fail_read_only())?
            }
            Fault::LostWrites(_) => self.losing_unsynced_writes.extend(&members),
            Fault::TornWrite(_) => self.tearing_writes.extend(&members),
            Fault::SyncError(_) => self.update_shim_settings(&members, |settings| settings.syncs_fail = true)?,
            Fault::SlowSync { ms, .. } => {
                self.update_shim_settings(&members, |settings| settings.sync_delay_ms = *ms)?
            }
            Fault::CopyDisk(_) => members.iter().try_for_each(|name| self.member(*name)?.copy_data())?,
            Fault::RestoreDisk(_) => return self.restore_data_copy(members),
            Fault::BitRot { bits, .. } => return self.inject_bit_rot(members, *bits, seed),
            other => bail!("{other} is not a disk fault"),
        }
        Ok(InjectionResult::injected(fault.to_string(), members))
    }

    /// Applies `change` to the clock and sync faults of each member.
    pub(super) fn update_shim_settings(
        &mut self,
        members: &BTreeSet<MemberName>,
        change: impl Fn(&mut test_cluster::shim::ShimSettings),
    ) -> Result<()> {
        for name in members {
            let shim = self.member_mut(*name)?.sandbox.shim.as_mut();
            let shim = shim.with_context(|| format!("{name} runs without the preloaded shim"))?;
            let mut settings = shim.settings();
            change(&mut settings);
            shim.set(settings)?;
        }
        Ok(())
    }

    /// Restarts the members, replacing the data directory of each with its saved copy if it has one.
    fn restore_data_copy(&mut self, members: BTreeSet<MemberName>) -> Result<InjectionResult> {
        let mut restored = BTreeSet::new();
        for name in members {
            let member = self.member_mut(name)?;
            member.kill()?;
            if member.restore_data()? {
                restored.insert(name);
            }
            self.restart(name)?;
        }
        if restored.is_empty() {
            Ok(InjectionResult::skipped("no copy of the data directory was saved"))
        } else {
            Ok(InjectionResult::injected(
                format!("restarted {} from a stale data directory", super::format_members(&restored)),
                restored,
            ))
        }
    }

    /// Corrupts `bits` bytes in each member's data directory, at files and offsets derived from the seed.
    fn inject_bit_rot(&mut self, members: BTreeSet<MemberName>, bits: u32, seed: u64) -> Result<InjectionResult> {
        let mut locations = Vec::new();
        for name in &members {
            let mut files = files_with_suffix(&self.member(*name)?.data_dir, "")?;
            files.retain(|path| path.metadata().is_ok_and(|meta| meta.len() > 0));
            if files.is_empty() {
                return Ok(InjectionResult::skipped(format!("{name} has no files to corrupt")));
            }
            for bit in 0..bits as usize {
                // Fibonacci hashing spreads the choices and is deterministic for a seed.
                let random = seed.wrapping_add(bit as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 16;
                let path = &files[random as usize % files.len()];
                let offset = random % path.metadata()?.len();
                flip_bits(path, offset, 1)?;
                locations
                    .push(format!("{} of {name} at {offset}", path.file_name().unwrap_or_default().to_string_lossy()));
            }
        }
        Ok(InjectionResult::injected(format!("corrupted {}", locations.join(", ")), members))
    }

    /// Clears disk faults. A read-only disk can be repaired only while unused, so its member is killed and restarted.
    pub(super) fn heal_disks(&mut self, members: &BTreeSet<MemberName>) -> Result<()> {
        for name in members {
            self.losing_unsynced_writes.remove(name);
            self.tearing_writes.remove(name);
            let member = self.member_mut(*name)?;
            let was_running = member.pid().is_some();
            if let Some(disk) = &member.sandbox.disk
                && disk.is_read_only()
            {
                member.kill()?;
                sandbox_disk(&member.sandbox)?.repair()?;
                if was_running {
                    self.restart(*name)?;
                }
            }
            let member = self.member(*name)?;
            if let Some(disk) = &member.sandbox.disk {
                disk.remove_filler()?;
            }
            if member.sandbox.shim.is_some() {
                self.update_shim_settings(&[*name].into(), |settings| {
                    settings.syncs_fail = false;
                    settings.sync_delay_ms = 0;
                })?;
            }
        }
        Ok(())
    }
}

fn member_disk(member: &test_cluster::MemberProcess) -> Result<&LoopDisk> {
    sandbox_disk(&member.sandbox).with_context(|| member.name.clone())
}

fn sandbox_disk(sandbox: &test_cluster::MemberSandbox) -> Result<&LoopDisk> {
    sandbox.disk.as_ref().context("the member has no loop disk")
}
