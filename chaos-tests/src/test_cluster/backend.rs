//! The local [`FaultBackend`], which injects faults into the real processes of a test cluster.
//!
//! A fault that this machine does not support is reported as skipped, with the reason. Network faults apply only
//! between members. Clients can still reach every node, so the responses of a partitioned node are checked too.
//!
//! Members exit with the thread that started them, so a backend must stay on the thread that created it.
//!
//! | module | responsibility |
//! |---|---|
//! | [`cluster_roles`] | the members' current roles |
//! | [`process_faults`], [`network_faults`], [`disk_faults`] | faults of processes, the network and disks |
//! | [`resource_faults`] | faults of clocks, CPU and memory |
//! | [`operator_actions`] | operator actions, run with the `docent` CLI |
//! | [`observer`] | log lines and counters for the history |

/// Unwraps the members that a fault targets, or returns early with a skipped result if there are none.
macro_rules! whom {
    ($hit:expr) => {
        match $hit {
            Ok(on) => on,
            Err(nobody) => return Ok(nobody),
        }
    };
}

mod cluster_roles;
mod disk_faults;
mod network_faults;
mod observer;
mod operator_actions;
mod process_faults;
mod resource_faults;

use crate::test_cluster::{self, HostCapabilities, TestCluster, TestClusterOptions};
use anyhow::{Context, Result};
use docent_trial::scenario::ClusterRequirements;
use docent_trial::{
    BackendKind, ClusterRoles, Fault, FaultBackend, FaultKind, FaultLayer, FaultTarget, FaultTrigger, InjectionResult,
    MemberKind, MemberName,
};
use observer::ClusterObserver;
use std::collections::BTreeSet;
use std::net::Ipv4Addr;

/// Injects faults into a local test cluster.
#[derive(Debug)]
pub struct LocalBackend {
    cluster: TestCluster,
    capabilities: HostCapabilities,
    /// The members that are paused with SIGSTOP.
    paused: BTreeSet<MemberName>,
    /// The members that will lose their unsynced writes when they are next killed.
    losing_unsynced_writes: BTreeSet<MemberName>,
    /// The members that will be left with a torn write when they are next killed.
    tearing_writes: BTreeSet<MemberName>,
    observer: ClusterObserver,
}

/// The members that a fault targets, or the skipped result to report if there are none.
type ResolvedTargets = std::result::Result<BTreeSet<MemberName>, InjectionResult>;

impl LocalBackend {
    /// Starts a cluster with every facility that the machine supports, and waits until every shard has a leader.
    pub fn start(options: &TestClusterOptions) -> Result<LocalBackend> {
        let abilities = HostCapabilities::detect().clone();
        let test_cluster =
            TestCluster::start(&TestClusterOptions { facilities: abilities.facilities(), ..options.clone() })?;
        let (paused, forgetful, tearing) = Default::default();
        Ok(LocalBackend {
            cluster: test_cluster,
            capabilities: abilities,
            paused,
            losing_unsynced_writes: forgetful,
            tearing_writes: tearing,
            observer: ClusterObserver::default(),
        })
    }

    /// Starts a cluster that meets a scenario's requirements.
    pub fn for_requirements(needs: &ClusterRequirements) -> Result<LocalBackend> {
        LocalBackend::start(&TestClusterOptions {
            nodes: needs.nodes as usize,
            coordinators: needs.coordinators as usize,
            replication: needs.replication as usize,
            user_shards: needs.user_shards.into(),
            item_shards: needs.item_shards.into(),
            zones: needs.zones.clone(),
            coordinator_settings: format!("repair_after_ms = {}\n", needs.repair_after_ms),
            ..TestClusterOptions::default()
        })
    }

    /// Returns the underlying test cluster.
    pub fn cluster(&self) -> &TestCluster {
        &self.cluster
    }

    /// Returns the underlying test cluster, for changes that are not faults.
    pub fn cluster_mut(&mut self) -> &mut TestCluster {
        &mut self.cluster
    }

    /// Returns the facilities that this machine supports.
    pub fn capabilities(&self) -> &HostCapabilities {
        &self.capabilities
    }

    /// Returns every member that was ever started, including dead and removed ones.
    pub fn members(&self) -> Vec<MemberName> {
        let coordinators = (1..=self.cluster.coordinators.len()).map(|number| MemberName::coordinator(number as u32));
        coordinators.chain((1..=self.cluster.nodes.len()).map(|number| MemberName::node(number as u32))).collect()
    }

    fn member(&self, name: MemberName) -> Result<&test_cluster::MemberProcess> {
        let all = if name.role == MemberKind::Node { &self.cluster.nodes } else { &self.cluster.coordinators };
        all.get(name.number as usize - 1).with_context(|| format!("the lab has no {name}"))
    }

    fn member_mut(&mut self, name: MemberName) -> Result<&mut test_cluster::MemberProcess> {
        let all = if name.role == MemberKind::Node { &mut self.cluster.nodes } else { &mut self.cluster.coordinators };
        all.get_mut(name.number as usize - 1).with_context(|| format!("the lab has no {name}"))
    }

    /// Returns true if the member's process is neither dead nor paused.
    fn is_up(&self, name: MemberName) -> bool {
        self.member(name).is_ok_and(|member| member.pid().is_some()) && !self.paused.contains(&name)
    }

    fn address(&self, name: MemberName) -> Result<Ipv4Addr> {
        let home = self.member(name)?.sandbox.namespace.as_ref();
        Ok(home.with_context(|| format!("{name} has no network of its own"))?.address)
    }

    fn try_apply_fault(&mut self, fault: &Fault, seed: u64) -> Result<InjectionResult> {
        let roles = if fault_targets(fault).iter().all(|target| target.is_fixed() || **target == FaultTarget::Rest) {
            self.members_without_roles()
        } else {
            self.cluster_roles()
        };
        let hit = |target: &FaultTarget| match target.resolve(&roles, seed) {
            nobody if nobody.is_empty() => Err(InjectionResult::skipped(format!("nobody is {target} now"))),
            somebody => Ok(somebody),
        };
        match fault.kind().layer() {
            FaultLayer::Process => self.apply_process(fault, hit),
            FaultLayer::Network => self.apply_network(fault, hit),
            FaultLayer::Disk => self.apply_disk(fault, seed, hit),
            FaultLayer::Clock | FaultLayer::Resource => self.apply_clock_or_resource(fault, hit),
            FaultLayer::Operator => self.apply_operator(fault, &roles, hit),
            FaultLayer::Everything => self.apply_heal(fault, hit),
        }
    }

    fn apply_heal(&mut self, fault: &Fault, hit: impl Fn(&FaultTarget) -> ResolvedTargets) -> Result<InjectionResult> {
        let Fault::Heal { on, layer } = fault else { anyhow::bail!("{fault} heals nothing") };
        let on = match hit(on) {
            Ok(on) => on,
            Err(nobody) => return Ok(nobody),
        };
        let is_meant = |one: FaultLayer| *layer == one || *layer == FaultLayer::Everything;
        if is_meant(FaultLayer::Network) {
            self.heal_network(&on)?;
        }
        if is_meant(FaultLayer::Disk) {
            self.heal_disks(&on)?;
        }
        if is_meant(FaultLayer::Clock) || is_meant(FaultLayer::Resource) {
            self.heal_clocks_and_resources(&on, is_meant(FaultLayer::Clock), is_meant(FaultLayer::Resource))?;
        }
        if is_meant(FaultLayer::Process) {
            self.heal_processes(&on)?;
        }
        if is_meant(FaultLayer::Operator) {
            self.resume_draining_nodes(&on)?;
        }
        Ok(InjectionResult::injected(format!("healed {layer} of {}", format_members(&on)), on))
    }
}

/// Formats members as `node-1, node-2`.
fn format_members(members: &BTreeSet<MemberName>) -> String {
    members.iter().map(MemberName::to_string).collect::<Vec<_>>().join(", ")
}

/// Returns all targets that a fault names, such as both sides of a partition.
fn fault_targets(fault: &Fault) -> Vec<&FaultTarget> {
    let mut all: Vec<&FaultTarget> = fault.target().into_iter().collect();
    match fault {
        Fault::Partition { from, .. } => all.push(from),
        Fault::OneWay { to, .. } | Fault::MoveShard { to, .. } => all.push(to),
        Fault::Bridge { from, through, .. } => all.extend([from, through]),
        _ => {}
    }
    all
}

impl FaultBackend for LocalBackend {
    fn kind(&self) -> BackendKind {
        BackendKind::Local
    }

    fn check_support(&self, kind: FaultKind) -> std::result::Result<(), String> {
        let HostCapabilities { network, packet_delay: lag, disks, shim, cgroups: cages } = &self.capabilities;
        match kind {
            FaultKind::Partition | FaultKind::OneWay | FaultKind::Bridge | FaultKind::Loss | FaultKind::Bandwidth => {
                network.clone()
            }
            FaultKind::Reset | FaultKind::Refuse => network.clone(),
            FaultKind::Delay | FaultKind::Jitter | FaultKind::Reorder | FaultKind::Duplicate => lag.clone(),
            FaultKind::PowerLoss
            | FaultKind::LostWrites
            | FaultKind::TornWrite
            | FaultKind::DiskFull
            | FaultKind::DiskReadOnly => disks.clone(),
            FaultKind::SyncError | FaultKind::SlowSync | FaultKind::ClockJump | FaultKind::ClockDrift => shim.clone(),
            FaultKind::Cpu | FaultKind::Memory => cages.clone(),
            FaultKind::TransferLeader => {
                Err("docent has no command that hands a shard to a leader of one's choice".to_owned())
            }
            _ => Ok(()),
        }
    }

    fn cluster_roles(&mut self) -> ClusterRoles {
        self.poll_roles()
    }

    fn is_triggered(&mut self, trigger: &FaultTrigger) -> std::result::Result<bool, String> {
        self.evaluate_trigger(trigger)
    }

    fn inject(&mut self, fault: &Fault, seed: u64) -> InjectionResult {
        if let Err(reason) = self.check_support(fault.kind()) {
            return InjectionResult::skipped(reason);
        }
        self.try_apply_fault(fault, seed)
            .unwrap_or_else(|error| InjectionResult::indeterminate(format!("{fault}: {error:#}")))
    }
}
