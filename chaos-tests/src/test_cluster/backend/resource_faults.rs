//! Injects wall clock faults and CPU and memory limits.

use super::{LocalBackend, ResolvedTargets};
use crate::test_cluster::cgroup::Cgroup;
use anyhow::{Context, Result, bail};
use docent_checker::{Fault, FaultTarget, InjectionResult, MemberName};
use std::collections::BTreeSet;

impl LocalBackend {
    pub(super) fn apply_clock_or_resource(
        &mut self,
        fault: &Fault,
        resolve: impl Fn(&FaultTarget) -> ResolvedTargets,
    ) -> Result<InjectionResult> {
        let members = members_or_skip!(resolve(fault.target().context("the fault has no target")?));
        match fault {
            Fault::ClockJump { ms, .. } => {
                self.update_shim_settings(&members, |settings| settings.clock_offset_ms += ms)?
            }
            Fault::ClockDrift { ppm, .. } => {
                self.update_shim_settings(&members, |settings| settings.clock_drift_ppm = *ppm)?
            }
            Fault::Cpu { percent, .. } => {
                members.iter().try_for_each(|name| self.ensure_cgroup(*name)?.limit_cpu(Some(*percent)))?
            }
            Fault::Memory { mib, .. } => {
                members.iter().try_for_each(|name| self.ensure_cgroup(*name)?.limit_memory(Some(*mib)))?
            }
            other => bail!("{other} is not a clock, CPU or memory fault"),
        }
        Ok(InjectionResult::injected(fault.to_string(), members))
    }

    /// Returns the member's cgroup. On first use, creates it and moves the process into it.
    fn ensure_cgroup(&mut self, name: MemberName) -> Result<&Cgroup> {
        let member = self.member_mut(name)?;
        if member.sandbox.cgroup.is_none() {
            let cgroup = Cgroup::create(&member.name)?;
            if let Some(pid) = member.pid() {
                cgroup.add_process(pid)?;
            }
            member.sandbox.cgroup = Some(cgroup);
        }
        member.sandbox.cgroup.as_ref().with_context(|| format!("{name} has no cgroup"))
    }

    pub(super) fn heal_clocks_and_resources(
        &mut self,
        members: &BTreeSet<MemberName>,
        should_heal_clocks: bool,
        should_heal_resources: bool,
    ) -> Result<()> {
        for name in members {
            if should_heal_clocks && self.member(*name)?.sandbox.shim.is_some() {
                self.update_shim_settings(&[*name].into(), |settings| {
                    settings.clock_offset_ms = 0;
                    settings.clock_drift_ppm = 0;
                })?;
            }
            if should_heal_resources && let Some(cgroup) = &self.member(*name)?.sandbox.cgroup {
                cgroup.limit_cpu(None)?;
                cgroup.limit_memory(None)?;
            }
        }
        Ok(())
    }
}
