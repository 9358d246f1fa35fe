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
//! | [`move_trigger`] | waiting for a phase of a replica move, and holding the move there |
//! | [`process_faults`], [`network_faults`], [`disk_faults`] | faults of processes, the network and disks |
//! | [`resource_faults`] | faults of clocks, CPU and memory |
//! | [`operator_actions`] | operator actions, run with the `docent` CLI |
//! | [`observer`] | log lines and counters for the history |

/// Unwraps the members that a fault targets, or returns early with a skipped result if there are none.
macro_rules! members_or_skip {
    ($resolved:expr) => {
        match $resolved {
            Ok(members) => members,
            Err(skipped) => return Ok(skipped),
        }
    };
}

mod cluster_roles;
mod disk_faults;
mod move_trigger;
mod network_faults;
mod observer;
mod operator_actions;
mod process_faults;
mod resource_faults;

use crate::test_cluster::{self, HostCapabilities, TestCluster, TestClusterOptions};
use anyhow::{Context, Result};
use docent_checker::scenario::ClusterRequirements;
use docent_checker::{
    BackendKind, ClusterRoles, Fault, FaultBackend, FaultKind, FaultLayer, FaultTarget, FaultTrigger, GroupName,
    InjectionResult, MemberKind, MemberName,
};
use move_trigger::MoveTriggerState;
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
    /// The replicas that do not vote, as of the last poll that read the cluster's status.
    serving_replicas: BTreeSet<(MemberName, GroupName)>,
    /// The members that will lose their unsynced writes when they are next killed.
    losing_unsynced_writes: BTreeSet<MemberName>,
    /// The members that will be left with a torn write when they are next killed.
    tearing_writes: BTreeSet<MemberName>,
    observer: ClusterObserver,
    move_trigger: MoveTriggerState,
    /// Whether actions on shards and models are repeated in the second collection.
    has_collections: bool,
}

/// The members that a fault targets, or the skipped result to report if there are none.
type ResolvedTargets = std::result::Result<BTreeSet<MemberName>, InjectionResult>;

impl LocalBackend {
    /// Starts a cluster with every facility that the machine supports, and waits until every shard has a leader.
    pub fn start(options: &TestClusterOptions) -> Result<LocalBackend> {
        let capabilities = HostCapabilities::detect().clone();
        let cluster =
            TestCluster::start(&TestClusterOptions { facilities: capabilities.facilities(), ..options.clone() })?;
        Ok(LocalBackend {
            cluster,
            capabilities,
            paused: BTreeSet::new(),
            serving_replicas: BTreeSet::new(),
            losing_unsynced_writes: BTreeSet::new(),
            tearing_writes: BTreeSet::new(),
            observer: ClusterObserver::default(),
            move_trigger: MoveTriggerState::Idle,
            has_collections: false,
        })
    }

    /// Starts a cluster that meets a scenario's requirements, with TLS and keys.
    pub fn for_requirements(requirements: &ClusterRequirements) -> Result<LocalBackend> {
        let mut backend = LocalBackend::start(&TestClusterOptions {
            nodes: requirements.nodes as usize,
            coordinators: requirements.coordinators as usize,
            replication: requirements.replication as usize,
            user_shards: requirements.user_shards.into(),
            item_shards: requirements.item_shards.into(),
            zones: requirements.zones.clone(),
            is_secure: true,
            node_settings: "fold_interval_s = 3\n".to_owned(),
            // Frequent purges make them coincide with the faults and with the workload's erasures.
            has_node_names: true,
            coordinator_settings: format!(
                "repair_after_ms = {}\npurge_interval_s = 20\n",
                requirements.repair_after_ms
            ),
            ..TestClusterOptions::default()
        })?;
        backend.has_collections = requirements.has_collections;
        Ok(backend)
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
        let processes = if name.role == MemberKind::Node { &self.cluster.nodes } else { &self.cluster.coordinators };
        processes.get(name.number as usize - 1).with_context(|| format!("the test cluster has no {name}"))
    }

    fn member_mut(&mut self, name: MemberName) -> Result<&mut test_cluster::MemberProcess> {
        let processes =
            if name.role == MemberKind::Node { &mut self.cluster.nodes } else { &mut self.cluster.coordinators };
        processes.get_mut(name.number as usize - 1).with_context(|| format!("the test cluster has no {name}"))
    }

    /// Returns true if the member's process is neither dead nor paused.
    fn is_up(&self, name: MemberName) -> bool {
        self.member(name).is_ok_and(|member| member.pid().is_some()) && !self.paused.contains(&name)
    }

    fn address(&self, name: MemberName) -> Result<Ipv4Addr> {
        let namespace = self.member(name)?.sandbox.namespace.as_ref();
        Ok(namespace.with_context(|| format!("{name} has no network namespace"))?.address)
    }

    fn try_apply_fault(&mut self, fault: &Fault, seed: u64) -> Result<InjectionResult> {
        let roles = if fault_targets(fault).iter().all(|target| target.is_fixed() || **target == FaultTarget::Rest) {
            self.members_without_roles()
        } else {
            self.cluster_roles()
        };
        let resolve = |target: &FaultTarget| resolve_target(target, &roles, seed);
        match fault.kind().layer() {
            FaultLayer::Process => self.apply_process(fault, resolve),
            FaultLayer::Network => self.apply_network(fault, resolve),
            FaultLayer::Disk => self.apply_disk(fault, seed, resolve),
            FaultLayer::Clock | FaultLayer::Resource => self.apply_clock_or_resource(fault, resolve),
            FaultLayer::Operator => self.apply_operator(fault, &roles, resolve),
            FaultLayer::Everything => self.apply_heal(fault, resolve),
        }
    }

    fn apply_heal(
        &mut self,
        fault: &Fault,
        resolve: impl Fn(&FaultTarget) -> ResolvedTargets,
    ) -> Result<InjectionResult> {
        let Fault::Heal { on, layer } = fault else { anyhow::bail!("{fault} is not a heal step") };
        let members = members_or_skip!(resolve(on));
        let should_heal = |candidate: FaultLayer| *layer == candidate || *layer == FaultLayer::Everything;
        if should_heal(FaultLayer::Network) {
            self.heal_network(&members)?;
        }
        if should_heal(FaultLayer::Disk) {
            self.heal_disks(&members)?;
        }
        if should_heal(FaultLayer::Clock) || should_heal(FaultLayer::Resource) {
            self.heal_clocks_and_resources(
                &members,
                should_heal(FaultLayer::Clock),
                should_heal(FaultLayer::Resource),
            )?;
        }
        if should_heal(FaultLayer::Process) {
            self.heal_processes(&members)?;
        }
        if should_heal(FaultLayer::Operator) {
            self.resume_draining_nodes(&members)?;
        }
        Ok(InjectionResult::injected(format!("healed {layer} of {}", format_members(&members)), members))
    }
}

/// Returns the members that `target` currently refers to.
fn resolve_target(target: &FaultTarget, roles: &ClusterRoles, seed: u64) -> ResolvedTargets {
    let members = target.resolve(roles, seed);
    if members.is_empty() {
        return Err(InjectionResult::skipped(format!("no member currently matches {target}")));
    }
    Ok(members)
}

/// Formats members as `node-1, node-2`.
fn format_members(members: &BTreeSet<MemberName>) -> String {
    members.iter().map(MemberName::to_string).collect::<Vec<_>>().join(", ")
}

/// Returns all targets that a fault names, such as both sides of a partition.
fn fault_targets(fault: &Fault) -> Vec<&FaultTarget> {
    let mut targets: Vec<&FaultTarget> = fault.target().into_iter().collect();
    match fault {
        Fault::Partition { from, .. } => targets.push(from),
        Fault::OneWay { to, .. } | Fault::MoveShard { to, .. } => targets.push(to),
        Fault::Bridge { from, through, .. } => targets.extend([from, through]),
        _ => {}
    }
    targets
}

impl FaultBackend for LocalBackend {
    fn kind(&self) -> BackendKind {
        BackendKind::Local
    }

    fn check_support(&self, kind: FaultKind) -> std::result::Result<(), String> {
        let HostCapabilities { network, packet_delay, disks, shim, cgroups } = &self.capabilities;
        match kind {
            FaultKind::Partition | FaultKind::OneWay | FaultKind::Bridge | FaultKind::Loss | FaultKind::Bandwidth => {
                network.clone()
            }
            FaultKind::Reset | FaultKind::Refuse => network.clone(),
            FaultKind::Delay | FaultKind::Jitter | FaultKind::Reorder | FaultKind::Duplicate => packet_delay.clone(),
            FaultKind::PowerLoss
            | FaultKind::LostWrites
            | FaultKind::TornWrite
            | FaultKind::DiskFull
            | FaultKind::DiskReadOnly => disks.clone(),
            FaultKind::SyncError | FaultKind::SlowSync | FaultKind::ClockJump | FaultKind::ClockDrift => shim.clone(),
            FaultKind::Cpu | FaultKind::Memory => cgroups.clone(),
            FaultKind::TransferLeader => {
                Err("docent has no command that transfers leadership to a chosen node".to_owned())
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
        let mut result = match self.check_support(fault.kind()) {
            Ok(()) => self.try_apply_fault(fault, seed),
            Err(reason) => Ok(InjectionResult::skipped(reason)),
        };
        let heals_everything = matches!(fault, Fault::Heal { layer: FaultLayer::Everything, .. });
        if self.move_trigger == MoveTriggerState::Fired || heals_everything {
            result = self.release_moves().and(result);
        }
        result.unwrap_or_else(|error| InjectionResult::indeterminate(format!("{fault}: {error:#}")))
    }
}
