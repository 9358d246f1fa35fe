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
use crate::logs::{self, LogReader};
use crate::run::process_backend::ProcessBackend;
use crate::run::topology::{self, ClusterTopology};
use crate::test_cluster;
use crate::workload::call;
use anyhow::{Context, Result, bail, ensure};
use cluster_file::ClusterFile;
use docent_trial::history::{CallOutcome, ClientCall, Observation, ObservationKind};
use docent_trial::{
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
        let tool = match &cluster.tool {
            Some(tool) => tool.clone(),
            None => test_cluster::docent_binary().unwrap_or_else(|_| PathBuf::from("docent")),
        };
        let logs = cluster
            .members
            .iter()
            .filter_map(|member| Some((member.name, LogReader::from_end(member.log_file.clone()?))));
        let mut gateways: Vec<(MemberName, String)> =
            cluster.members.iter().filter_map(|member| Some((member.name, member.query.clone()?))).collect();
        gateways.sort();
        let drill = DrillBackend {
            processes: cluster.members.iter().map(|member| DrillProcess::new(cluster, member)).collect(),
            gateways,
            logs: logs.collect(),
            cli_path: tool,
            election_timeout_max_ms: cluster.election_timeout_max_ms,
            coordinator_leader: None,
            draining: BTreeSet::new(),
            restarts: 0,
        };
        drill.verify_cluster_matches(cluster)?;
        Ok(drill)
    }

    /// Checks the cluster id and the list of nodes. With an incomplete list, the checkers would draw wrong conclusions.
    fn verify_cluster_matches(&self, cluster: &ClusterFile) -> Result<()> {
        let view = self.topology()?;
        if let Some(wanted) = &cluster.cluster_id {
            let there = view.cluster_id.as_deref().unwrap_or("none");
            ensure!(there == wanted, "the cluster at these addresses is {there}; the file's `cluster_id` is {wanted}");
        }
        let unnamed = view
            .nodes
            .iter()
            .find(|node| node.state != "removed" && view.member_for_node_id(node.id, &self.gateways).is_none());
        if let Some(node) = unnamed {
            bail!("the cluster has node {} at {}, which the file does not list", node.id, node.query_addr);
        }
        let stranger = self.gateways.iter().find(|(member, _)| view.node_id(*member, &self.gateways).is_none());
        match stranger {
            Some((member, addr)) => bail!("{member} at {addr} is no node of this cluster"),
            None => Ok(()),
        }
    }

    /// Fetches the cluster's topology from the first running node that responds.
    ///
    /// # Errors
    /// Fails if no node responds.
    pub fn topology(&self) -> Result<ClusterTopology> {
        topology::fetch_from_any(self.running_gateways().map(|(_, addr)| addr.as_str()))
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
        act: fn(&mut DrillProcess) -> Result<String>,
    ) -> InjectionResult {
        let members = target.resolve(roles, seed);
        if members.is_empty() {
            return InjectionResult::skipped(format!("nobody is {target} now"));
        }
        let mut told = Vec::new();
        let mut done = BTreeSet::new();
        for process in self.processes.iter_mut().filter(|process| members.contains(&process.member)) {
            match act(process) {
                Ok(what) => {
                    told.push(what);
                    done.insert(process.member);
                }
                // A failed command may still have affected the process.
                Err(error) => return InjectionResult::indeterminate(format!("{}: {error:#}", process.member)),
            }
        }
        InjectionResult::injected(told.join(", "), done)
    }

    fn restart(&mut self, target: &FaultTarget, roles: &ClusterRoles, seed: u64) -> InjectionResult {
        let applied = self.apply_to_processes(target, roles, seed, DrillProcess::restart);
        if let InjectionResult::Installed { on, .. } = &applied {
            self.restarts += on.len() as u64;
        }
        applied
    }

    /// Sends a placement request and returns the response body. A rejected request changes nothing.
    fn request_placement(&self, body: &Value) -> Result<Value> {
        let (_, addr) = self.running_gateways().next().context("no node is up")?;
        let (status, response) = NodeClient::new(addr).post("/v1/placement", body)?;
        ensure!(status == 200, "the cluster answered {status}: {}", response["error"]["message"]);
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
            target.resolve(roles, seed).into_iter().filter(|one| one.role == MemberKind::Node).collect();
        if nodes.is_empty() {
            return InjectionResult::skipped(format!("no node is {target} now"));
        }
        for node in &nodes {
            let id = self.topology().ok().and_then(|view| view.node_id(*node, &self.gateways));
            let Some(id) = id else { return InjectionResult::skipped(format!("{node} is no node of the cluster")) };
            if let Err(error) = self.request_placement(&json!({ "action": action, "node": id })) {
                return InjectionResult::indeterminate(format!("{action} {node}: {error:#}"));
            }
            match action {
                "drain" => drop(self.draining.insert(*node)),
                _ => drop(self.draining.remove(node)),
            }
        }
        let names: Vec<String> = nodes.iter().map(MemberName::to_string).collect();
        InjectionResult::injected(format!("{action} of {} ordered", names.join(", ")), nodes)
    }

    fn move_shard(
        &self,
        shard: GroupName,
        from: &FaultTarget,
        to: &FaultTarget,
        roles: &ClusterRoles,
        seed: u64,
    ) -> InjectionResult {
        let one = |target: &FaultTarget| target.resolve(roles, seed).into_iter().next();
        let (Some(from), Some(to)) = (one(from), one(to)) else {
            return InjectionResult::skipped(format!("nobody is {from} or {to} now"));
        };
        let ids = self
            .topology()
            .ok()
            .and_then(|view| Some((view.node_id(from, &self.gateways)?, view.node_id(to, &self.gateways)?)));
        let Some((from_id, to_id)) = ids else {
            return InjectionResult::skipped(format!("{from} or {to} is no node of the cluster"));
        };
        match self
            .request_placement(&json!({ "action": "move", "shard": shard.to_string(), "from": from_id, "to": to_id }))
        {
            Ok(_) => InjectionResult::injected(format!("{shard} moves from {from} to {to}"), [from, to]),
            Err(error) => InjectionResult::indeterminate(format!("{error:#}")),
        }
    }

    fn heal(&mut self, target: &FaultTarget, layer: FaultLayer, roles: &ClusterRoles, seed: u64) -> InjectionResult {
        let members = target.resolve(roles, seed);
        let mut told = Vec::new();
        let mut failed = Vec::new();
        let is_all = layer == FaultLayer::Everything;
        for process in self.processes.iter_mut().filter(|process| members.contains(&process.member)) {
            if is_all || layer == FaultLayer::Process {
                match process.heal() {
                    Ok(Some(what)) => told.push(what),
                    Ok(None) => {}
                    Err(error) => failed.push(format!("{}: {error:#}", process.member)),
                }
            }
        }
        if is_all || layer == FaultLayer::Operator {
            let draining: FaultTarget = self.draining.intersection(&members).copied().collect();
            if !matches!(&draining, FaultTarget::Many(none) if none.is_empty()) {
                let applied = self.apply_node_action("resume", &draining, roles, seed);
                if applied.is_injected() { told.push(applied.to_string()) } else { failed.push(applied.to_string()) }
            }
        }
        match failed.is_empty() {
            true if told.is_empty() => InjectionResult::injected("nothing was broken", members),
            true => InjectionResult::injected(told.join(", "), members),
            false => InjectionResult::indeterminate(failed.join("; ")),
        }
    }
}

impl FaultBackend for DrillBackend {
    fn kind(&self) -> BackendKind {
        BackendKind::Drill
    }

    fn check_support(&self, kind: FaultKind) -> Result<(), String> {
        let every =
            |what: &str, can: fn(&DrillProcess) -> bool| match self.processes.iter().find(|process| !can(process)) {
                Some(process) => Err(format!("the file has no way to {what} {}: give it a command", process.member)),
                None => Ok(()),
            };
        match kind {
            FaultKind::Kill => every("kill", DrillProcess::can_kill).and(every("start", DrillProcess::can_start)),
            FaultKind::Restart => every("stop", DrillProcess::can_stop).and(every("start", DrillProcess::can_start)),
            FaultKind::Pause | FaultKind::Continue => every("pause and resume", DrillProcess::can_pause),
            FaultKind::Drain | FaultKind::Resume | FaultKind::MoveShard | FaultKind::Heal => Ok(()),
            FaultKind::TransferLeader => {
                Err("the cluster has no order for it; `drain` hands leaderships over".to_owned())
            }
            FaultKind::Train | FaultKind::Activate | FaultKind::RollBack => {
                Err("a drill does not change which model is live".to_owned())
            }
            _ => Err("a drill can kill, pause, restart, drain and move; the lab can do this".to_owned()),
        }
    }

    fn cluster_roles(&mut self) -> ClusterRoles {
        match self.topology() {
            Ok(view) => view.cluster_roles(&self.gateways, |member| self.is_up(member), self.coordinator_leader),
            Err(_) => ClusterRoles::default(), // nobody tells: nobody plays a role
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
        let roles = self.cluster_roles();
        match fault {
            Fault::Kill(on) => self.apply_to_processes(on, &roles, seed, DrillProcess::kill),
            Fault::Pause(on) => self.apply_to_processes(on, &roles, seed, DrillProcess::pause),
            Fault::Continue(on) => self.apply_to_processes(on, &roles, seed, DrillProcess::resume),
            Fault::Restart(on) => self.restart(on, &roles, seed),
            Fault::Drain(on) => self.apply_node_action("drain", on, &roles, seed),
            Fault::Resume(on) => self.apply_node_action("resume", on, &roles, seed),
            Fault::MoveShard { shard, from, to } => self.move_shard(*shard, from, to, &roles, seed),
            Fault::Heal { on, layer } => {
                // Use the members in the file, so that healing also works when no node can report the topology.
                let everybody = self.processes.iter().map(|process| process.member).collect();
                let on = if *on == FaultTarget::All { &everybody } else { on };
                let roles = if roles.actors.is_empty() { self.members_without_roles() } else { roles };
                self.heal(on, *layer, &roles, seed)
            }
            other => InjectionResult::skipped(format!("a drill has no {}", other.kind())),
        }
    }
}

impl DrillBackend {
    fn members_without_roles(&self) -> ClusterRoles {
        let actor = |process: &DrillProcess| docent_trial::target::MemberRole::idle(process.member, process.is_up());
        ClusterRoles { actors: self.processes.iter().map(actor).collect(), ..ClusterRoles::default() }
    }
}

impl ProcessBackend for DrillBackend {
    fn gateways(&self) -> Vec<(MemberName, String)> {
        self.gateways.clone()
    }

    fn observe(&mut self) -> Vec<Observation> {
        let mut seen = Vec::new();
        for (member, log) in &mut self.logs {
            for line in log.read_new_lines() {
                if logs::announces_coordinator_leader(&line) {
                    self.coordinator_leader = Some(*member);
                }
                seen.extend(logs::parse_problem_line(*member, line));
            }
        }
        if self.restarts > 0 {
            seen.push(Observation::Seen { what: ObservationKind::Restarts, count: std::mem::take(&mut self.restarts) });
        }
        seen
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
    let is_gone =
        |call: &ClientCall| clients.iter().any(|client| matches!(call::execute(client, call), CallOutcome::Ok(_)));
    let left = users.chain(items).filter(|call| !is_gone(call)).count();
    match left {
        0 => format!("the users and items of the drill ({prefix}...) are removed from the cluster"),
        left => format!(
            "{left} users and items of the drill ({prefix}...) could not be removed: try again with the docent tool"
        ),
    }
}
