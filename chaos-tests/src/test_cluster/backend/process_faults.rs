//! Injects process faults: kill, power loss, pause, restart and data wipe.

use super::{LocalBackend, ResolvedTargets, format_members};
use crate::test_cluster::disk::PowerLossDamage;
use anyhow::{Context, Result, bail};
use docent_trial::history::ObservationKind;
use docent_trial::{Fault, FaultTarget, InjectionResult, MemberKind, MemberName};
use nix::sys::signal::Signal;
use std::collections::BTreeSet;

impl LocalBackend {
    pub(super) fn apply_process(
        &mut self,
        fault: &Fault,
        hit: impl Fn(&FaultTarget) -> ResolvedTargets,
    ) -> Result<InjectionResult> {
        let on = match hit(fault.target().context("nobody is named")?) {
            Ok(on) => on,
            Err(nobody) => return Ok(nobody),
        };
        match fault {
            Fault::Kill(_) => self.kill_members(&on, false),
            Fault::KillPermanently(_) => {
                on.iter().for_each(|name| self.observer.mark_removed(*name));
                self.kill_members(&on, false)
            }
            Fault::PowerLoss(_) => self.kill_members(&on, true),
            Fault::Pause(_) => self.apply_to_each(&on, "paused", |backend, name| {
                backend.paused.insert(name);
                backend.member(name)?.signal(Signal::SIGSTOP)
            }),
            Fault::Continue(_) => self.apply_to_each(&on, "continued", LocalBackend::resume_process),
            Fault::Restart(_) => self.apply_to_each(&on, "restarted", LocalBackend::restart),
            Fault::Wipe(_) => self.wipe(&on),
            other => bail!("{other} is no fault of a process"),
        }
    }

    /// Applies an action to each member in turn, and describes the result with the members' process ids.
    fn apply_to_each(
        &mut self,
        on: &BTreeSet<MemberName>,
        what: &str,
        act: impl Fn(&mut LocalBackend, MemberName) -> Result<()>,
    ) -> Result<InjectionResult> {
        let mut told = Vec::new();
        for name in on {
            act(self, *name).with_context(|| name.to_string())?;
            let pid = self.member(*name)?.pid().map(|pid| format!(" (pid {pid})")).unwrap_or_default();
            told.push(format!("{name}{pid}"));
        }
        Ok(InjectionResult::injected(format!("{what} {}", told.join(", ")), on.iter().copied()))
    }

    /// Kills the members simultaneously, as a power failure would, then applies any data loss to their disks.
    pub(super) fn kill_members(&mut self, on: &BTreeSet<MemberName>, is_power_lost: bool) -> Result<InjectionResult> {
        let mut loss = PowerLossDamage::default();
        for name in on {
            // Signal every member before waiting for any of them.
            if let Ok(member) = self.member(*name) {
                let _gone = member.signal(Signal::SIGKILL);
            }
        }
        for name in on {
            self.member_mut(*name)?.kill()?;
            self.paused.remove(name);
        }
        for name in on {
            let is_torn = self.tearing_writes.remove(name);
            if self.losing_unsynced_writes.remove(name) || is_torn || is_power_lost {
                let disk = self
                    .member(*name)?
                    .sandbox
                    .disk
                    .as_ref()
                    .with_context(|| format!("{name} has no disk of its own"))?;
                loss += disk.lose_power(is_torn)?;
            }
        }
        self.observer.add_count(ObservationKind::LostUnsyncedWrites, loss.damaged_files);
        self.observer.add_count(ObservationKind::TornWrites, loss.torn_files);
        let told = match (is_power_lost || loss != PowerLossDamage::default(), loss) {
            (false, _) => format!("killed {}", format_members(on)),
            (true, PowerLossDamage { damaged_files: files, torn_files: 0 }) => {
                format!("{} lost power; {files} files lost what was not synced", format_members(on))
            }
            (true, PowerLossDamage { damaged_files: files, torn_files: torn }) => {
                format!("{} lost power; {files} files lost writes, {torn} were torn", format_members(on))
            }
        };
        Ok(InjectionResult::injected(told, on.iter().copied()))
    }

    pub(super) fn resume_process(&mut self, name: MemberName) -> Result<()> {
        if self.paused.remove(&name) && self.member(name)?.pid().is_some() {
            self.member(name)?.signal(Signal::SIGCONT)?;
        }
        Ok(())
    }

    /// Starts a member. If it is running or paused, it is stopped gracefully first.
    pub(super) fn restart(&mut self, name: MemberName) -> Result<()> {
        self.resume_process(name)?;
        let member = self.member_mut(name)?;
        member.take_exit_status()?;
        if member.pid().is_some() {
            member.terminate()?;
        }
        member.start()?;
        self.observer.add_count(ObservationKind::Restarts, 1);
        Ok(())
    }

    fn wipe(&mut self, on: &BTreeSet<MemberName>) -> Result<InjectionResult> {
        self.apply_to_each(on, "wiped", |backend, name| {
            backend.member_mut(name)?.kill()?;
            backend.paused.remove(&name);
            match name.role {
                MemberKind::Node => backend.cluster.wipe_node(name.number as usize - 1)?,
                MemberKind::Coordinator => backend.member(name)?.wipe_data()?,
            }
            backend.member_mut(name)?.start()
        })
    }

    pub(super) fn heal_processes(&mut self, on: &BTreeSet<MemberName>) -> Result<()> {
        for name in on {
            self.resume_process(*name)?;
            self.member_mut(*name)?.take_exit_status()?;
            if self.member(*name)?.pid().is_none() && !self.observer.is_removed(*name) {
                self.restart(*name)?;
            }
        }
        Ok(())
    }
}
