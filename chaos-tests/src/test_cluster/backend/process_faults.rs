//! Injects process faults: kill, power loss, pause, restart and data wipe.

use super::{LocalBackend, ResolvedTargets, format_members};
use crate::test_cluster::disk::PowerLossDamage;
use anyhow::{Context, Result, bail};
use docent_checker::history::ObservationKind;
use docent_checker::{Fault, FaultTarget, InjectionResult, MemberKind, MemberName};
use nix::sys::signal::Signal;
use std::collections::BTreeSet;

impl LocalBackend {
    pub(super) fn apply_process(
        &mut self,
        fault: &Fault,
        resolve: impl Fn(&FaultTarget) -> ResolvedTargets,
    ) -> Result<InjectionResult> {
        let members = members_or_skip!(resolve(fault.target().context("the fault has no target")?));
        match fault {
            Fault::Kill(_) => self.kill_members(&members, false),
            Fault::KillPermanently(_) => {
                for name in &members {
                    self.observer.mark_removed(*name);
                }
                self.kill_members(&members, false)
            }
            Fault::PowerLoss(_) => self.kill_members(&members, true),
            Fault::Pause(_) => self.apply_to_each(&members, "paused", |backend, name| {
                backend.paused.insert(name);
                backend.member(name)?.signal(Signal::SIGSTOP)
            }),
            Fault::Continue(_) => self.apply_to_each(&members, "continued", LocalBackend::resume_process),
            Fault::Restart(_) => self.apply_to_each(&members, "restarted", LocalBackend::restart),
            Fault::Wipe(_) => self.wipe(&members),
            other => bail!("{other} is not a process fault"),
        }
    }

    /// Applies an action to each member in turn, and describes the result with the members' process ids.
    fn apply_to_each(
        &mut self,
        members: &BTreeSet<MemberName>,
        verb: &str,
        action: impl Fn(&mut LocalBackend, MemberName) -> Result<()>,
    ) -> Result<InjectionResult> {
        let mut descriptions = Vec::new();
        for name in members {
            action(self, *name).with_context(|| name.to_string())?;
            let pid = self.member(*name)?.pid().map(|pid| format!(" (pid {pid})")).unwrap_or_default();
            descriptions.push(format!("{name}{pid}"));
        }
        Ok(InjectionResult::injected(format!("{verb} {}", descriptions.join(", ")), members.iter().copied()))
    }

    /// Kills the members simultaneously, as a power failure would, then applies any data loss to their disks.
    pub(super) fn kill_members(
        &mut self,
        members: &BTreeSet<MemberName>,
        is_power_lost: bool,
    ) -> Result<InjectionResult> {
        let mut damage = PowerLossDamage::default();
        for name in members {
            // Signal every member before waiting for any of them.
            if let Ok(member) = self.member(*name) {
                let _already_exited = member.signal(Signal::SIGKILL);
            }
        }
        for name in members {
            self.member_mut(*name)?.kill()?;
            self.paused.remove(name);
        }
        for name in members {
            let is_torn = self.tearing_writes.remove(name);
            if self.losing_unsynced_writes.remove(name) || is_torn || is_power_lost {
                let disk = self
                    .member(*name)?
                    .sandbox
                    .disk
                    .as_ref()
                    .with_context(|| format!("{name} has no disk of its own"))?;
                damage += disk.lose_power(is_torn)?;
            }
        }
        self.observer.add_count(ObservationKind::LostUnsyncedWrites, damage.damaged_files);
        self.observer.add_count(ObservationKind::TornWrites, damage.torn_files);

        let names = format_members(members);
        let PowerLossDamage { damaged_files, torn_files } = damage;
        let description = if !is_power_lost && damage == PowerLossDamage::default() {
            format!("killed {names}")
        } else {
            format!("{names} lost power; files that lost unsynced writes: {damaged_files}, torn files: {torn_files}")
        };
        Ok(InjectionResult::injected(description, members.iter().copied()))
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

    fn wipe(&mut self, members: &BTreeSet<MemberName>) -> Result<InjectionResult> {
        self.apply_to_each(members, "wiped", |backend, name| {
            backend.member_mut(name)?.kill()?;
            backend.paused.remove(&name);
            match name.role {
                MemberKind::Node => backend.cluster.wipe_node(name.number as usize - 1)?,
                MemberKind::Coordinator => backend.member(name)?.wipe_data()?,
            }
            backend.member_mut(name)?.start()
        })
    }

    pub(super) fn heal_processes(&mut self, members: &BTreeSet<MemberName>) -> Result<()> {
        for name in members {
            self.resume_process(*name)?;
            self.member_mut(*name)?.take_exit_status()?;
            if self.member(*name)?.pid().is_none() && !self.observer.is_removed(*name) {
                self.restart(*name)?;
            }
        }
        Ok(())
    }
}
