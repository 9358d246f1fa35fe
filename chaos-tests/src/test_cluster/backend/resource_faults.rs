//! Injects wall clock faults and CPU and memory limits.

use super::{LocalBackend, ResolvedTargets};
use crate::test_cluster::cgroup::Cgroup;
use anyhow::{Context, Result, bail};
use docent_trial::{Fault, FaultTarget, InjectionResult, MemberName};
use std::collections::BTreeSet;

impl LocalBackend {
    pub(super) fn apply_clock_or_resource(
        &mut self,
        fault: &Fault,
        hit: impl Fn(&FaultTarget) -> ResolvedTargets,
    ) -> Result<InjectionResult> {
        let on = match hit(fault.target().context("nobody is named")?) {
            Ok(on) => on,
            Err(nobody) => return Ok(nobody),
        };
        match fault {
            Fault::ClockJump { ms, .. } => self.update_shim_settings(&on, |settings| settings.clock_offset_ms += ms)?,
            Fault::ClockDrift { ppm, .. } => {
                self.update_shim_settings(&on, |settings| settings.clock_drift_ppm = *ppm)?
            }
            Fault::Cpu { percent, .. } => {
                on.iter().try_for_each(|name| self.ensure_cgroup(*name)?.limit_cpu(Some(*percent)))?
            }
            Fault::Memory { mib, .. } => {
                on.iter().try_for_each(|name| self.ensure_cgroup(*name)?.limit_memory(Some(*mib)))?
            }
            other => bail!("{other} is no fault of a clock, a processor or memory"),
        }
        Ok(InjectionResult::injected(fault.to_string(), on))
    }

    /// Returns the member's cgroup. On first use, creates it and moves the process into it.
    fn ensure_cgroup(&mut self, name: MemberName) -> Result<&Cgroup> {
        let member = self.member_mut(name)?;
        if member.sandbox.cgroup.is_none() {
            let cage = Cgroup::create(&member.name)?;
            if let Some(pid) = member.pid() {
                cage.add_process(pid)?;
            }
            member.sandbox.cgroup = Some(cage);
        }
        member.sandbox.cgroup.as_ref().with_context(|| format!("{name} has no cage"))
    }

    pub(super) fn heal_clocks_and_resources(
        &mut self,
        on: &BTreeSet<MemberName>,
        clocks: bool,
        resources: bool,
    ) -> Result<()> {
        for name in on {
            if clocks && self.member(*name)?.sandbox.shim.is_some() {
                self.update_shim_settings(&[*name].into(), |settings| {
                    (settings.clock_offset_ms, settings.clock_drift_ppm) = (0, 0)
                })?;
            }
            if let Some(cage) = self.member(*name)?.sandbox.cgroup.as_ref().filter(|_| resources) {
                cage.limit_cpu(None)?;
                cage.limit_memory(None)?;
            }
        }
        Ok(())
    }
}
