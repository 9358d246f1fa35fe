//! Fault injection in the simulation.

use crate::cluster::{ProcessState, SimCluster};
use crate::links::{LinkFaults, MachineState};
use crate::member::collection_id;
use crate::operator::OperatorRequest;
use docent_checker::backend::{BackendKind, FaultBackend, InjectionResult};
use docent_checker::collections::{DEFAULT_COLLECTION, SECOND_COLLECTION};
use docent_checker::fault::{Fault, FaultKind, FaultLayer};
use docent_checker::history::ObservationKind;
use docent_checker::names::MemberKind;
use docent_checker::schedule::FaultTrigger;
use docent_checker::target::{ClusterRoles, FaultTarget};
use docent_checker::{GroupName, MemberName};
use docent_runtime::disk::{CrashKind, DiskSnapshot};
use docent_types::ShardId;
use docent_types::collection::CollectionId;
use serde_json::json;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

/// The fault kinds that the simulation supports.
const SUPPORTED_FAULTS: &[FaultKind] = &[
    FaultKind::Kill,
    FaultKind::Pause,
    FaultKind::Continue,
    FaultKind::Restart,
    FaultKind::Wipe,
    FaultKind::KillPermanently,
    FaultKind::PowerLoss,
    FaultKind::Partition,
    FaultKind::OneWay,
    FaultKind::Bridge,
    FaultKind::Loss,
    FaultKind::Delay,
    FaultKind::Jitter,
    FaultKind::Reset,
    FaultKind::Bandwidth,
    FaultKind::Refuse,
    FaultKind::DiskFull,
    FaultKind::SyncError,
    FaultKind::SlowSync,
    FaultKind::TornWrite,
    FaultKind::LostWrites,
    FaultKind::CopyDisk,
    FaultKind::RestoreDisk,
    FaultKind::ClockJump,
    FaultKind::Drain,
    FaultKind::Resume,
    FaultKind::LosePermanently,
    FaultKind::RecoverCoordinators,
    FaultKind::MoveShard,
    FaultKind::SplitShard,
    FaultKind::CancelSplit,
    FaultKind::Train,
    FaultKind::Activate,
    FaultKind::RollBack,
    FaultKind::Heal,
];

impl FaultBackend for SimCluster {
    fn kind(&self) -> BackendKind {
        BackendKind::Sim
    }

    fn check_support(&self, kind: FaultKind) -> Result<(), String> {
        if SUPPORTED_FAULTS.contains(&kind) {
            Ok(())
        } else {
            Err(format!("the simulation does not support the fault {kind}"))
        }
    }

    fn cluster_roles(&mut self) -> ClusterRoles {
        self.roles_in(CollectionId::DEFAULT)
    }

    fn is_triggered(&mut self, trigger: &FaultTrigger) -> Result<bool, String> {
        match trigger {
            FaultTrigger::Move(phase) => Ok(self.is_move_in_phase(*phase)),
            FaultTrigger::Staged => Ok(self.has_staged_model()),
            FaultTrigger::Training { .. } => Err(format!("the simulation does not support the trigger `{trigger}`")),
        }
    }

    fn inject(&mut self, fault: &Fault, seed: u64) -> InjectionResult {
        let result = self.inject_fault(fault, seed);
        self.record_trace("fault", format_args!("{fault}: {result}"));
        if result.is_injected() {
            self.count(ObservationKind::Faults, 1);
        }
        result
    }
}

impl SimCluster {
    fn inject_fault(&mut self, fault: &Fault, seed: u64) -> InjectionResult {
        if let Err(reason) = self.check_support(fault.kind()) {
            return InjectionResult::skipped(reason);
        }
        let roles = self.roles_in(CollectionId::DEFAULT);
        let targets = fault.target().map(|target| target.resolve(&roles, seed)).unwrap_or_default();
        if fault.target().is_some() && targets.is_empty() {
            return InjectionResult::skipped("no member has the targeted role");
        }
        if matches!(fault, Fault::Kill(_) | Fault::Pause(_) | Fault::PowerLoss(_) | Fault::Partition { .. }) {
            let sleeping_count = targets.iter().map(|member| self.hosts[member].handle.sleeping_count()).sum();
            self.count(ObservationKind::SleepingReplicasHit, sleeping_count);
        }
        match fault {
            Fault::Partition { side, from } | Fault::Bridge { side, from, .. } => {
                self.partition(side, from, &roles, seed, true)
            }
            Fault::OneWay { from, to } => self.partition(from, to, &roles, seed, false),
            Fault::MoveShard { .. }
            | Fault::SplitShard(_)
            | Fault::CancelSplit(_)
            | Fault::Train
            | Fault::RollBack
            | Fault::Activate { .. } => self.queue_in_busy_collections(fault, &roles, seed),
            Fault::RecoverCoordinators(_) => self.start_coordinator_recovery(fault, &targets),
            Fault::LosePermanently(_) => self.lose_nodes(fault, &targets),
            other => {
                let affected: BTreeSet<MemberName> =
                    targets.into_iter().filter(|member| self.inject_into_member(*member, other, seed)).collect();
                if affected.is_empty() {
                    return InjectionResult::skipped("the targets are already in that state");
                }
                let coordinator_count = affected.iter().filter(|member| member.role == MemberKind::Coordinator).count();
                let is_majority = 2 * coordinator_count > self.topology.coordinators as usize;
                if is_majority && matches!(other, Fault::Wipe(_) | Fault::RestoreDisk(_)) {
                    self.recoveries.is_metadata_log_lost = true;
                }
                InjectionResult::injected(format!("{} {}", other.kind(), join_names(&affected)), affected)
            }
        }
    }

    /// Injects a fault into one member. Returns false if it had no effect.
    fn inject_into_member(&mut self, member: MemberName, fault: &Fault, seed: u64) -> bool {
        let Some(state) = self.hosts.get(&member).map(|host| host.process_state) else { return false };
        match fault {
            Fault::Kill(_) if state != ProcessState::Down => {
                self.crash(member, CrashKind::KillProcess, MachineState::NotListening)
            }
            Fault::PowerLoss(_) if state != ProcessState::Down => {
                let crash = if seed.is_multiple_of(2) { CrashKind::DropUnsynced } else { CrashKind::Tear(seed) };
                self.crash(member, crash, MachineState::Unreachable);
            }
            Fault::KillPermanently(_) if state != ProcessState::Down => {
                self.crash(member, CrashKind::KillProcess, MachineState::NotListening);
                if let Some(host) = self.hosts.get_mut(&member) {
                    host.is_permanently_down = true;
                }
            }
            Fault::Wipe(_) => return self.restart_with_files(member, &DiskSnapshot::default()),
            Fault::RestoreDisk(_) => {
                let copy = self.hosts.get_mut(&member).and_then(|host| host.disk_copy.take());
                return copy.is_some_and(|copy| self.restart_with_files(member, &copy));
            }
            Fault::Restart(_) if state == ProcessState::Down => self.start(member),
            Fault::Restart(_) if state == ProcessState::Up => self.hosts[&member].handle.request_shutdown(),
            Fault::Pause(_) if state == ProcessState::Up => self.set_paused(member, true),
            Fault::Continue(_) if state == ProcessState::Paused => self.set_paused(member, false),
            Fault::Heal { layer, .. } => return self.heal(member, *layer),
            other => return self.inject_environment_fault(member, other, seed),
        }
        true
    }

    /// Injects a network, disk or clock fault, or queues a drain or resume. Returns false if the fault does not apply.
    fn inject_environment_fault(&mut self, member: MemberName, fault: &Fault, seed: u64) -> bool {
        match fault {
            Fault::Loss { percent, .. } => self.update_all_links(member, |link| link.loss_percent = *percent),
            Fault::Delay { ms, .. } => self.update_all_links(member, |link| link.delay_ms = *ms),
            Fault::Jitter { ms, .. } => self.update_all_links(member, |link| link.jitter_ms = *ms),
            Fault::Bandwidth { kbit, .. } => {
                let member_ip = self.hosts[&member].handle.ip;
                for host in self.hosts.values().map(|host| host.handle.ip).filter(|host| *host != member_ip) {
                    self.links.update_faults((member_ip, host), |link| link.kbit = *kbit);
                }
            }
            Fault::Reset(_) => self.links.reset(self.hosts[&member].handle.ip),
            Fault::Refuse(_) => self.refuse_connections(member, !seed.is_multiple_of(3)),
            Fault::Drain(_) if member.role == MemberKind::Node => self.queue_node_action(member, "drain"),
            Fault::Resume(_) if member.role == MemberKind::Node => self.queue_node_action(member, "resume"),
            other => {
                let Some(host) = self.hosts.get_mut(&member) else { return false };
                match other {
                    Fault::DiskFull(_) => {
                        host.is_disk_broken = true;
                        host.handle.disk.set_capacity(Some(host.handle.disk.used_bytes()));
                    }
                    Fault::SyncError(_) => {
                        host.is_disk_broken = true;
                        host.handle.disk.fail_syncs_after(0);
                        *self.observation_counts.entry(ObservationKind::SyncErrors).or_default() += 1;
                    }
                    Fault::SlowSync { ms, .. } => host.handle.slow_sync_ms.store(u64::from(*ms), Ordering::Relaxed),
                    Fault::TornWrite(_) => host.next_crash = Some(CrashKind::Tear(seed)),
                    Fault::LostWrites(_) => host.next_crash = Some(CrashKind::DropUnsynced),
                    Fault::CopyDisk(_) => host.disk_copy = Some(host.handle.disk.snapshot()),
                    Fault::ClockJump { ms, .. } => drop(host.handle.clock_offset_ms.fetch_add(*ms, Ordering::Relaxed)),
                    _ => return false,
                }
            }
        }
        true
    }

    /// Kills a member's process if it is running, replaces its disk contents with `files`, and restarts it. Returns
    /// false if the member is permanently down or no join token could be issued.
    pub(crate) fn restart_with_files(&mut self, member: MemberName, files: &DiskSnapshot) -> bool {
        self.kill_if_running(member);
        let Some(host) = self.hosts.get(&member).filter(|host| !host.is_permanently_down) else { return false };
        host.handle.disk.restore_snapshot(files);
        if files.is_empty() && member.role == MemberKind::Node && self.renew_token(member).is_err() {
            return false;
        }
        self.start(member);
        true
    }

    /// Pauses or resumes a member by making it unreachable. Unlike with SIGSTOP, its timers keep running, so real
    /// pauses are covered only by the test cluster.
    fn set_paused(&mut self, member: MemberName, is_paused: bool) {
        let Some(host) = self.hosts.get_mut(&member) else { return };
        host.process_state = if is_paused { ProcessState::Paused } else { ProcessState::Up };
        self.links.set_machine(host.handle.ip, if is_paused { MachineState::Unreachable } else { MachineState::Up });
    }

    fn update_all_links(&self, member: MemberName, change: impl Fn(&mut LinkFaults)) {
        let member_ip = self.hosts[&member].handle.ip;
        for host in self.hosts.values().map(|host| host.handle.ip).filter(|host| *host != member_ip) {
            self.links.update_faults((member_ip, host), &change);
            self.links.update_faults((host, member_ip), &change);
        }
    }

    /// Refuses connections from other members to this one, and also its outgoing ones if `is_symmetric` is set.
    /// Clients can still connect.
    fn refuse_connections(&self, member: MemberName, is_symmetric: bool) {
        let member_ip = self.hosts[&member].handle.ip;
        for host in self.hosts.values().map(|host| host.handle.ip).filter(|host| *host != member_ip) {
            self.links.refuse((host, member_ip));
            if is_symmetric {
                self.links.refuse((member_ip, host));
            }
        }
    }

    fn partition(
        &mut self,
        side: &FaultTarget,
        other: &FaultTarget,
        roles: &ClusterRoles,
        seed: u64,
        is_symmetric: bool,
    ) -> InjectionResult {
        let members = side.resolve(roles, seed);
        let other = other.resolve(roles, seed);
        // `FaultTarget::Rest` means every member that is not on the other side, and may be given for either side.
        let (side, other) = match side {
            FaultTarget::Rest => (&members - &other, other),
            _ => (members.clone(), &other - &members),
        };
        if side.is_empty() || other.is_empty() {
            return InjectionResult::skipped("the other side has no members");
        }
        for sender in &side {
            for receiver in &other {
                let sender_ip = self.hosts[sender].handle.ip;
                let receiver_ip = self.hosts[receiver].handle.ip;
                self.links.update_faults((sender_ip, receiver_ip), |link| link.is_partitioned = true);
                if is_symmetric {
                    self.links.update_faults((receiver_ip, sender_ip), |link| link.is_partitioned = true);
                }
            }
        }
        let separator = if is_symmetric { "and" } else { "to" };
        let description = format!("blocked traffic: {} {separator} {}", join_names(&side), join_names(&other));
        InjectionResult::injected(description, side)
    }

    fn heal(&mut self, member: MemberName, layer: FaultLayer) -> bool {
        let should_heal = |candidate: FaultLayer| layer == candidate || layer == FaultLayer::Everything;
        let Some(host) = self.hosts.get_mut(&member) else { return false };
        if should_heal(FaultLayer::Disk) {
            host.is_disk_broken = false;
            host.handle.disk.set_capacity(None);
            host.handle.disk.fail_syncs_after(u64::MAX);
            host.handle.slow_sync_ms.store(0, Ordering::Relaxed);
            host.next_crash = None;
        }
        if should_heal(FaultLayer::Clock) {
            host.handle.clock_offset_ms.store(0, Ordering::Relaxed);
        }
        if should_heal(FaultLayer::Network) {
            self.links.heal(host.handle.ip);
        }
        if should_heal(FaultLayer::Process) {
            match host.process_state {
                ProcessState::Up => {}
                ProcessState::Paused => self.set_paused(member, false),
                ProcessState::Down => self.start(member),
            }
        }
        if should_heal(FaultLayer::Operator) && member.role == MemberKind::Node {
            self.queue_node_action(member, "resume");
        }
        true
    }

    /// Queues an action on shards or models for the operator. Its outcome in the default collection is recorded later,
    /// as that of the fault.
    fn queue_in_busy_collections(&mut self, fault: &Fault, roles: &ClusterRoles, seed: u64) -> InjectionResult {
        if let Ok(request) = self.build_request(SECOND_COLLECTION, fault, roles, seed) {
            self.operator_requests.push(request);
        }
        match self.build_request(DEFAULT_COLLECTION, fault, roles, seed) {
            Ok(request) => {
                let description = format!("queued the operator request {}", request.path);
                self.operator_requests.push(OperatorRequest { fault: Some(fault.clone()), ..request });
                InjectionResult::indeterminate(description)
            }
            Err(reason) => InjectionResult::skipped(reason),
        }
    }

    /// Returns the request for an action in one collection, or the reason why it is not possible there.
    fn build_request(
        &self,
        collection: &'static str,
        fault: &Fault,
        roles: &ClusterRoles,
        seed: u64,
    ) -> Result<OperatorRequest, &'static str> {
        let id = collection_id(self.moves.cluster_metadata(), collection).ok_or("there is no such collection")?;
        let shard_id = |name: &GroupName| format!("{name}@{id}").parse::<ShardId>().map_err(|_| "it is not a shard");
        let request = match fault {
            Fault::MoveShard { shard, from, to } => {
                let shard = shard_id(shard)?;
                let (from, to) = self
                    .choose_move_endpoints(shard, &from.resolve(roles, seed), &to.resolve(roles, seed))
                    .ok_or("no source has a replica of the shard, or every target already has one")?;
                let [from, to] = [from, to].map(|node| crate::topology::internal_addr(self.hosts[&node].handle.ip));
                let body = json!({ "action": "move", "shard": shard.to_string(), "from": from, "to": to });
                OperatorRequest::new("/v1/placement", body)
            }
            Fault::SplitShard(shard) | Fault::CancelSplit(shard) => {
                let action = if fault.kind() == FaultKind::SplitShard { "split" } else { "cancel" };
                let body = json!({ "action": action, "shard": shard_id(shard)?.to_string() });
                OperatorRequest::new("/v1/placement", body)
            }
            Fault::Train => OperatorRequest::new("/v1/jobs", json!({})),
            Fault::RollBack => OperatorRequest::new("/v1/models:rollback", json!({})),
            Fault::Activate { version } => {
                let version = version.or(self.activatable_version(id)).ok_or("no model version can be activated")?;
                OperatorRequest::new(&format!("/v1/models/{version}:activate"), json!({}))
            }
            _ => return Err("it is not an action on shards or models"),
        };
        Ok(OperatorRequest { collection, ..request })
    }

    fn queue_node_action(&mut self, node: MemberName, action: &str) {
        // Node ids are assigned in join order and differ from member numbers, so the operator looks the id up by
        // address.
        let addr = crate::topology::internal_addr(self.hosts[&node].handle.ip);
        let body = json!({ "action": action, "node": addr });
        self.operator_requests.push(OperatorRequest::new("/v1/placement", body));
    }
}

/// Formats members as a fault target, such as `node-1+node-3`.
fn join_names(members: &BTreeSet<MemberName>) -> String {
    let names: Vec<String> = members.iter().map(ToString::to_string).collect();
    names.join("+")
}
