//! The fault backend for drills, which run against an existing cluster that an operator describes in a file.
//!
//! Processes are controlled through shell commands or process ids. Everything else goes through the nodes' query ports.
//!
//! | module | responsibility |
//! |---|---|
//! | [`cluster_file`] | parsing the file that describes the cluster |
//! | [`process`] | killing, pausing and starting the cluster's processes |

pub mod cluster_file;
pub mod process;

use crate::client::NodeClient;
use crate::credentials;
use crate::logs::{self, LogReader};
use crate::run::history_writer::CheckedCollection;
use crate::run::process_backend::ProcessBackend;
use crate::run::topology::{self, ClusterTopology};
use crate::test_cluster;
use crate::workload::call;
use anyhow::{Context, Result, bail, ensure};
use cluster_file::ClusterFile;
use docent_checker::history::{CallOutcome, ClientCall, Observation, ObservationKind};
use docent_checker::{
    BackendKind, ClusterRoles, Fault, FaultBackend, FaultKind, FaultLayer, FaultTarget, FaultTrigger, GroupName,
    InjectionResult, MemberKind, MemberName, Workload,
};
use process::DrillProcess;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::path::PathBuf;

/// Injects faults into an existing cluster.
#[derive(Debug)]
pub struct DrillBackend {
    processes: Vec<DrillProcess>,
    gateways: Vec<(MemberName, String)>,
    logs: Vec<(MemberName, LogReader)>,
    cli_path: PathBuf,
    election_timeout_max_ms: u64,
    coordinator_leader: Option<MemberName>,
    /// The ids of all coordinators, whether or not the cluster file lists them.
    coordinator_ids: Vec<u64>,
    /// The nodes that this drill started to drain. Healing resumes only these.
    draining: BTreeSet<MemberName>,
    restarts: u64,
}

impl DrillBackend {
    /// Connects to the cluster that the file describes, and verifies that the description is complete.
    ///
    /// # Errors
    /// Fails if no node responds, if the cluster id differs, or if the file and the cluster list different nodes.
    pub fn connect(cluster: &ClusterFile) -> Result<DrillBackend> {
        let cli_path = match &cluster.tool {
            Some(cli_path) => cli_path.clone(),
            None => test_cluster::docent_binary().unwrap_or_else(|_| PathBuf::from("docent")),
        };
        let logs = cluster
            .members
            .iter()
            .filter_map(|member| Some((member.name, LogReader::from_end(member.log_file.clone()?))));
        let mut gateways: Vec<(MemberName, String)> =
            cluster.members.iter().filter_map(|member| Some((member.name, member.query.clone()?))).collect();
        gateways.sort();
        let client_credentials = cluster.credentials()?;
        for (_, addr) in &gateways {
            credentials::register(addr, &client_credentials);
        }
        let mut drill = DrillBackend {
            processes: cluster.members.iter().map(|member| DrillProcess::new(cluster, member)).collect(),
            gateways,
            logs: logs.collect(),
            cli_path,
            election_timeout_max_ms: cluster.election_timeout_max_ms,
            coordinator_leader: None,
            coordinator_ids: Vec::new(),
            draining: BTreeSet::new(),
            restarts: 0,
        };
        drill.verify_cluster_matches(cluster)?;
        drill.coordinator_ids = drill.topology()?.coordinators.iter().map(|coordinator| coordinator.id).collect();
        Ok(drill)
    }

    /// Checks the cluster id and the list of nodes. With an incomplete list, the checkers would draw wrong conclusions.
    fn verify_cluster_matches(&self, cluster: &ClusterFile) -> Result<()> {
        let topology = self.topology()?;
        if let Some(expected_id) = &cluster.cluster_id {
            let actual_id = topology.cluster_id.as_deref().unwrap_or("none");
            ensure!(
                actual_id == expected_id,
                "the cluster at these addresses is {actual_id}; the file's `cluster_id` is {expected_id}"
            );
        }
        let unlisted_node = topology
            .nodes
            .iter()
            .find(|node| node.state != "removed" && topology.member_for_node_id(node.id, &self.gateways).is_none());
        if let Some(node) = unlisted_node {
            bail!("the cluster has node {} at {}, which the file does not list", node.id, node.query_addr);
        }
        let unknown_member =
            self.gateways.iter().find(|(member, _)| topology.node_id(*member, &self.gateways).is_none());
        match unknown_member {
            Some((member, addr)) => bail!("{member} at {addr} is not a node of this cluster"),
            None => Ok(()),
        }
    }

    /// Fetches the cluster's topology from the first running node that responds.
    ///
    /// # Errors
    /// Fails if no node responds.
    pub fn topology(&self) -> Result<ClusterTopology> {
        topology::fetch_from_any(self.running_gateways().map(|(_, addr)| addr.as_str()), CheckedCollection::DEFAULT)
    }

    fn running_gateways(&self) -> impl Iterator<Item = &(MemberName, String)> {
        self.gateways.iter().filter(|(member, _)| self.is_up(*member))
    }

    fn is_up(&self, member: MemberName) -> bool {
        self.processes.iter().find(|process| process.member == member).is_none_or(DrillProcess::is_up)
    }

    fn apply_to_processes(
        &mut self,
        target: &FaultTarget,
        roles: &ClusterRoles,
        seed: u64,
        action: fn(&mut DrillProcess) -> Result<String>,
    ) -> InjectionResult {
        let members = target.resolve(roles, seed);
        if members.is_empty() {
            return InjectionResult::skipped(format!("no member currently matches {target}"));
        }
        let mut descriptions = Vec::new();
        let mut affected = BTreeSet::new();
        for process in self.processes.iter_mut().filter(|process| members.contains(&process.member)) {
            match action(process) {
                Ok(description) => {
                    descriptions.push(description);
                    affected.insert(process.member);
                }
                // A failed command may still have affected the process.
                Err(error) => return InjectionResult::indeterminate(format!("{}: {error:#}", process.member)),
            }
        }
        InjectionResult::injected(descriptions.join(", "), affected)
    }

    fn restart(&mut self, target: &FaultTarget, roles: &ClusterRoles, seed: u64) -> InjectionResult {
        let result = self.apply_to_processes(target, roles, seed, DrillProcess::restart);
        if let InjectionResult::Injected { members, .. } = &result {
            self.restarts += members.len() as u64;
        }
        result
    }

    /// Sends a placement request and returns the response body. A rejected request changes nothing.
    fn request_placement(&self, body: &Value) -> Result<Value> {
        let (_, addr) = self.running_gateways().next().context("no node is up")?;
        let (status, response) = NodeClient::new(addr).post("/v1/placement", body)?;
        ensure!(status == 200, "the cluster returned {status}: {}", response["error"]["message"]);
        Ok(response)
    }

    fn apply_node_action(
        &mut self,
        action: &str,
        target: &FaultTarget,
        roles: &ClusterRoles,
        seed: u64,
    ) -> InjectionResult {
        let nodes: Vec<MemberName> =
            target.resolve(roles, seed).into_iter().filter(|member| member.role == MemberKind::Node).collect();
        if nodes.is_empty() {
            return InjectionResult::skipped(format!("no node currently matches {target}"));
        }
        for node in &nodes {
            let id = self.topology().ok().and_then(|topology| topology.node_id(*node, &self.gateways));
            let Some(id) = id else { return InjectionResult::skipped(format!("{node} is not a node of the cluster")) };
            if let Err(error) = self.request_placement(&json!({ "action": action, "node": id })) {
                return InjectionResult::indeterminate(format!("{action} {node}: {error:#}"));
            }
            if action == "drain" {
                self.draining.insert(*node);
            } else {
                self.draining.remove(node);
            }
        }
        let names: Vec<String> = nodes.iter().map(MemberName::to_string).collect();
        InjectionResult::injected(format!("requested {action} of {}", names.join(", ")), nodes)
    }

    fn move_shard(
        &self,
        shard: GroupName,
        from: &FaultTarget,
        to: &FaultTarget,
        roles: &ClusterRoles,
        seed: u64,
    ) -> InjectionResult {
        let first_member = |target: &FaultTarget| target.resolve(roles, seed).into_iter().next();
        let (Some(from), Some(to)) = (first_member(from), first_member(to)) else {
            return InjectionResult::skipped(format!("no member currently matches {from} or {to}"));
        };
        let topology = self.topology().ok();
        let node_id = |member: MemberName| topology.as_ref()?.node_id(member, &self.gateways);
        let (Some(from_id), Some(to_id)) = (node_id(from), node_id(to)) else {
            return InjectionResult::skipped(format!("{from} or {to} is not a node of the cluster"));
        };

        let request = json!({ "action": "move", "shard": shard.to_string(), "from": from_id, "to": to_id });
        match self.request_placement(&request) {
            Ok(_) => InjectionResult::injected(format!("{shard} moves from {from} to {to}"), [from, to]),
            Err(error) => InjectionResult::indeterminate(format!("{error:#}")),
        }
    }

    fn heal(&mut self, target: &FaultTarget, layer: FaultLayer, roles: &ClusterRoles, seed: u64) -> InjectionResult {
        let members = target.resolve(roles, seed);
        let mut descriptions = Vec::new();
        let mut failures = Vec::new();
        if matches!(layer, FaultLayer::Process | FaultLayer::Everything) {
            for process in self.processes.iter_mut().filter(|process| members.contains(&process.member)) {
                match process.heal() {
                    Ok(Some(description)) => descriptions.push(description),
                    Ok(None) => {}
                    Err(error) => failures.push(format!("{}: {error:#}", process.member)),
                }
            }
        }
        if matches!(layer, FaultLayer::Operator | FaultLayer::Everything) && !self.draining.is_disjoint(&members) {
            let draining: FaultTarget = self.draining.intersection(&members).copied().collect();
            let result = self.apply_node_action("resume", &draining, roles, seed);
            if result.is_injected() {
                descriptions.push(result.to_string());
            } else {
                failures.push(result.to_string());
            }
        }

        if !failures.is_empty() {
            InjectionResult::indeterminate(failures.join("; "))
        } else if descriptions.is_empty() {
            InjectionResult::injected("nothing to heal", members)
        } else {
            InjectionResult::injected(descriptions.join(", "), members)
        }
    }

    /// Stops all coordinators, recovers the first among `targets`, and starts the others on empty directories. Their
    /// data is set aside only after the recovery has succeeded, so healing undoes a refused recovery.
    fn recover_coordinators(&mut self, targets: &BTreeSet<MemberName>) -> Result<InjectionResult> {
        let mut coordinators: Vec<&mut DrillProcess> =
            self.processes.iter_mut().filter(|process| process.member.role == MemberKind::Coordinator).collect();
        let Some(position) = coordinators.iter().position(|process| targets.contains(&process.member)) else {
            return Ok(InjectionResult::skipped("the target is not a coordinator"));
        };
        let members: Vec<MemberName> = coordinators.iter().map(|process| process.member).collect();
        for coordinator in &mut coordinators {
            coordinator.ensure_killed()?;
        }
        let recovered = coordinators.remove(position);
        recovered.run_command(|commands| &commands.recover)?;
        for other in &coordinators {
            other.run_command(|commands| &commands.set_data_aside)?;
        }
        recovered.restart()?;
        for other in coordinators {
            other.restart()?;
        }
        Ok(InjectionResult::injected(format!("recovered the coordinators on {}", recovered.member), members))
    }

    /// Fails unless the cluster file lists every coordinator with the commands for a recovery. One that was left
    /// running would compete with the recovered one.
    fn require_recovery_commands(&self) -> Result<(), String> {
        for coordinator in &self.coordinator_ids {
            let member = MemberName::coordinator(u32::try_from(*coordinator).unwrap_or(u32::MAX));
            if !self.processes.iter().any(|process| process.member == member && process.can_recover()) {
                return Err(format!("list {member} in the cluster file, with `recover` and `set_data_aside` commands"));
            }
        }
        Ok(())
    }

    /// Fails unless the cluster file provides a way to perform `action` on every member.
    fn require_for_all(&self, action: &str, is_supported: fn(&DrillProcess) -> bool) -> Result<(), String> {
        match self.processes.iter().find(|process| !is_supported(process)) {
            Some(process) => Err(format!("cannot {action} {}: add a command to the cluster file", process.member)),
            None => Ok(()),
        }
    }
}

impl FaultBackend for DrillBackend {
    fn kind(&self) -> BackendKind {
        BackendKind::Drill
    }

    fn check_support(&self, kind: FaultKind) -> Result<(), String> {
        match kind {
            FaultKind::Kill => {
                self.require_for_all("kill", DrillProcess::can_kill)?;
                self.require_for_all("start", DrillProcess::can_start)
            }
            FaultKind::Restart => {
                self.require_for_all("stop", DrillProcess::can_stop)?;
                self.require_for_all("start", DrillProcess::can_start)
            }
            FaultKind::RecoverCoordinators => {
                self.check_support(FaultKind::Kill)?;
                self.require_recovery_commands()
            }
            FaultKind::Pause | FaultKind::Continue => self.require_for_all("pause and resume", DrillProcess::can_pause),
            FaultKind::Drain | FaultKind::Resume | FaultKind::MoveShard | FaultKind::Heal => Ok(()),
            FaultKind::SplitShard | FaultKind::CancelSplit => {
                Err("a drill does not split shards, because a split cannot be undone".to_owned())
            }
            FaultKind::TransferLeader => {
                Err("the API cannot transfer leadership directly; use `drain` instead".to_owned())
            }
            FaultKind::Train
            | FaultKind::ImportVectors
            | FaultKind::ImportRanker
            | FaultKind::Activate
            | FaultKind::RollBack => Err("a drill does not change which model is live".to_owned()),
            _ => {
                Err("a drill can only kill, pause, restart, drain, move and recover; use `--backend local`".to_owned())
            }
        }
    }

    fn cluster_roles(&mut self) -> ClusterRoles {
        match self.topology() {
            Ok(topology) => {
                topology.cluster_roles(&self.gateways, |member| self.is_up(member), self.coordinator_leader)
            }
            // Without a topology no role is known, so faults that target a role are skipped.
            Err(_) => ClusterRoles::default(),
        }
    }

    fn is_triggered(&mut self, trigger: &FaultTrigger) -> Result<bool, String> {
        let addrs: Vec<String> = self.running_gateways().map(|(_, addr)| addr.clone()).collect();
        topology::evaluate_trigger(trigger, &addrs)
    }

    fn inject(&mut self, fault: &Fault, seed: u64) -> InjectionResult {
        if let Err(reason) = self.check_support(fault.kind()) {
            return InjectionResult::skipped(reason);
        }
        let mut roles = self.cluster_roles();
        // No node may be able to report the topology, but the file has the members that a fault names.
        if roles.members.is_empty() && !needs_roles(fault) {
            roles = self.members_without_roles();
        }
        match fault {
            Fault::Kill(on) => self.apply_to_processes(on, &roles, seed, DrillProcess::kill),
            Fault::Pause(on) => self.apply_to_processes(on, &roles, seed, DrillProcess::pause),
            Fault::Continue(on) => self.apply_to_processes(on, &roles, seed, DrillProcess::resume),
            Fault::Restart(on) => self.restart(on, &roles, seed),
            Fault::RecoverCoordinators(on) => self
                .recover_coordinators(&on.resolve(&roles, seed))
                .unwrap_or_else(|error| InjectionResult::indeterminate(format!("{error:#}"))),
            Fault::Drain(on) => self.apply_node_action("drain", on, &roles, seed),
            Fault::Resume(on) => self.apply_node_action("resume", on, &roles, seed),
            Fault::MoveShard { shard, from, to } => self.move_shard(*shard, from, to, &roles, seed),
            Fault::Heal { on, layer } => {
                let all_members = self.processes.iter().map(|process| process.member).collect();
                let on = if *on == FaultTarget::All { &all_members } else { on };
                self.heal(on, *layer, &roles, seed)
            }
            other => InjectionResult::skipped(format!("a drill cannot inject {}", other.kind())),
        }
    }
}

/// Returns true if a fault cannot be injected without knowing what each member holds and leads.
fn needs_roles(fault: &Fault) -> bool {
    match fault {
        Fault::Kill(on) | Fault::Pause(on) | Fault::Continue(on) | Fault::Restart(on) => !on.is_fixed(),
        Fault::RecoverCoordinators(on) => !on.is_fixed(),
        Fault::Heal { .. } => false,
        _ => true,
    }
}

impl DrillBackend {
    fn members_without_roles(&self) -> ClusterRoles {
        let idle_role =
            |process: &DrillProcess| docent_checker::target::MemberRole::idle(process.member, process.is_up());
        ClusterRoles { members: self.processes.iter().map(idle_role).collect(), ..ClusterRoles::default() }
    }
}

impl ProcessBackend for DrillBackend {
    fn gateways(&self) -> Vec<(MemberName, String)> {
        self.gateways.clone()
    }

    fn observe(&mut self) -> Vec<Observation> {
        let mut observations = Vec::new();
        for (member, log) in &mut self.logs {
            for line in log.read_new_lines() {
                if logs::announces_coordinator_leader(&line) {
                    self.coordinator_leader = Some(*member);
                }
                observations.extend(logs::parse_problem_line(*member, line));
            }
        }
        if self.restarts > 0 {
            observations.push(Observation::Counter {
                counter: ObservationKind::Restarts,
                count: std::mem::take(&mut self.restarts),
            });
        }
        observations
    }

    fn cli_path(&self) -> PathBuf {
        self.cli_path.clone()
    }

    fn election_timeout_max_ms(&self) -> u64 {
        self.election_timeout_max_ms
    }

    fn log_paths(&self) -> Vec<(MemberName, PathBuf)> {
        self.logs.iter().map(|(member, log)| (*member, log.path().to_owned())).collect()
    }
}

/// Erases the users and deletes the items that a drill created. Returns a summary for the operator.
pub fn delete_drill_data(gateways: &[(MemberName, String)], workload: &Workload, prefix: &str) -> String {
    let users = (0..workload.users).map(|user| ClientCall::EraseUser { user: format!("{prefix}u{user}") });
    let items = (0..workload.items).map(|item| ClientCall::DeleteItem { item: format!("{prefix}i{item}") });
    let clients: Vec<NodeClient> = gateways.iter().map(|(_, addr)| NodeClient::new(addr)).collect();
    let try_delete =
        |call: &ClientCall| clients.iter().any(|client| matches!(call::execute(client, call), CallOutcome::Ok(_)));
    let failed_count = users.chain(items).filter(|call| !try_delete(call)).count();
    if failed_count == 0 {
        format!("removed the drill's users and items ({prefix}...) from the cluster")
    } else {
        format!("could not remove {failed_count} of the drill's users and items ({prefix}...): delete them manually")
    }
}
