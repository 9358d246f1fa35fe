//! Derives current roles and operations in progress from the nodes' gauges, the cluster state and the coordinators'
//! logs.

use super::LocalBackend;
use super::move_trigger::MoveTriggerState;
use crate::client::NodeClient;
use crate::leaders::{self, GaugesByGroup};
use docent_checker::target::MemberRole;
use docent_checker::{ClusterRoles, FaultTrigger, GroupName, MemberKind, MemberName};
use docent_types::ShardId;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The timeout of a poll. A node that does not respond in time is treated as having no role.
const POLL_TIMEOUT: Duration = Duration::from_millis(1_500);

impl LocalBackend {
    /// Returns the members without their roles, which requires no polling.
    pub(super) fn members_without_roles(&self) -> ClusterRoles {
        let role =
            |member: MemberName| MemberRole { zone: self.zone(member), ..MemberRole::idle(member, self.is_up(member)) };
        ClusterRoles { members: self.members().into_iter().map(role).collect(), moving: None, driver: None }
    }

    fn zone(&self, name: MemberName) -> String {
        let zones = &self.cluster.options.zones;
        match name.role {
            MemberKind::Node if !zones.is_empty() => zones[(name.number as usize - 1) % zones.len()].clone(),
            _ => String::new(),
        }
    }

    /// Polls the cluster for every member's roles, the current replica move and the training driver.
    pub(super) fn poll_roles(&mut self) -> ClusterRoles {
        self.observer.read_logs(&self.cluster);
        let mut roles = self.members_without_roles();
        let gauges = self.poll_replica_gauges();
        let coordinator_leader = self.observer.coordinator_leader();
        for role in &mut roles.members {
            if role.member.role == MemberKind::Coordinator {
                role.holds.insert(GroupName::Metadata);
                if role.is_up && Some(role.member) == coordinator_leader {
                    role.leads.insert(GroupName::Metadata);
                }
            } else if let Some(replicas) = gauges.get(&role.member) {
                role.holds = replicas.keys().filter_map(|group| group_from_number(*group)).collect();
                role.leads = leaders::led_groups(replicas).into_iter().filter_map(group_from_number).collect();
            }
        }
        // A partitioned leader keeps reporting itself as leader for a while, so the highest term wins.
        retain_highest_term_leaders(&mut roles, &gauges);
        if self.move_trigger == MoveTriggerState::Fired {
            // The trigger has just read the move, and asking the coordinators again would delay the fault.
            roles.moving = self.observer.track_move(None);
        } else if let Some(status) = self.cluster_status() {
            let ids = self.node_ids(&status);
            let name = |id: &Value| member_with_id(&ids, id);
            let shards = status["shards"].as_array().map(Vec::as_slice).unwrap_or_default();
            let moving = shards.iter().map(|shard| &shard["move"]).find(|replica_move| !replica_move.is_null());
            // Remember the last move, because its old replica may still be leaving after the cluster metadata has
            // dropped the move.
            let moving = moving.map(|replica_move| (name(&replica_move["from"]), name(&replica_move["to"])));
            roles.moving = self.observer.track_move(moving);
            roles.driver = self.running_job().and_then(|job| name(&job["driver"]));
            self.serving_replicas = serving_replicas(shards, &ids);
        }
        // The gauges include serving replicas, but a fault on a follower or a majority must hit voters.
        for role in &mut roles.members {
            role.holds.retain(|group| !self.serving_replicas.contains(&(role.member, *group)));
        }
        roles
    }

    /// Polls every live node for the state of its replicas.
    pub(super) fn poll_replica_gauges(&self) -> BTreeMap<MemberName, GaugesByGroup> {
        let nodes = self.members().into_iter().filter(|name| name.role == MemberKind::Node && self.is_up(*name));
        std::thread::scope(|scope| {
            let polls: Vec<_> = nodes.map(|name| (name, scope.spawn(move || self.fetch_gauges(name)))).collect();
            polls.into_iter().filter_map(|(name, poll)| Some((name, poll.join().ok()??))).collect()
        })
    }

    /// Returns the state of one node's replicas, or `None` if the node does not respond.
    fn fetch_gauges(&self, name: MemberName) -> Option<GaugesByGroup> {
        let client = NodeClient::with_timeout(&self.member(name).ok()?.query_addr, POLL_TIMEOUT);
        leaders::fetch_replica_gauges(&client).ok()
    }

    /// Sends a GET request to all running nodes concurrently and returns the first successful body. Asking them in turn
    /// would delay the schedule, because a partitioned node first waits for the coordinators.
    pub(super) fn get_from_any_node(&self, path: &str) -> Option<Value> {
        let nodes = self.members().into_iter().filter(|name| name.role == MemberKind::Node && self.is_up(*name));
        let (sender, responses) = std::sync::mpsc::sync_channel(self.cluster.nodes.len());
        for node in nodes.filter_map(|name| self.member(name).ok()) {
            let client = NodeClient::with_timeout(&node.query_addr, POLL_TIMEOUT);
            let sender = sender.clone();
            let path = path.to_owned();
            std::thread::spawn(move || drop(sender.send(client.get(&path))));
        }
        drop(sender);
        responses.into_iter().flatten().find_map(|(status, body)| (status == 200).then_some(body))
    }

    /// Returns the body of `GET /v1/cluster` from any node.
    pub(super) fn cluster_status(&self) -> Option<Value> {
        self.get_from_any_node("/v1/cluster")
    }

    /// Maps each node's name to its node id. A wiped node has had several ids, of which the newest is used.
    pub(super) fn node_ids(&self, cluster: &Value) -> BTreeMap<MemberName, u64> {
        let nodes = cluster["nodes"].as_array().map(Vec::as_slice).unwrap_or_default();
        let newest_id_at = |addr: &str| {
            nodes.iter().filter(|node| node["query_addr"] == addr).filter_map(|node| node["id"].as_u64()).max()
        };
        let indexed_nodes = self.cluster.nodes.iter().enumerate();
        indexed_nodes
            .filter_map(|(index, node)| Some((MemberName::node(index as u32 + 1), newest_id_at(&node.query_addr)?)))
            .collect()
    }

    fn running_job(&self) -> Option<Value> {
        let jobs = self.get_from_any_node("/v1/jobs")?;
        jobs["jobs"].as_array()?.iter().find(|job| job["state"] == "running").cloned()
    }

    pub(super) fn evaluate_trigger(&mut self, trigger: &FaultTrigger) -> Result<bool, String> {
        let no_response = || "no node responds".to_owned();
        match trigger {
            FaultTrigger::Training { percent } => Ok(self.running_job().is_some_and(|job| has_trained(&job, *percent))),
            FaultTrigger::Staged => {
                let models = self.get_from_any_node("/v1/models").ok_or_else(no_response)?;
                let models = models["models"].as_array().map(Vec::as_slice).unwrap_or_default();
                Ok(models.iter().any(|model| model["state"] == "staged"))
            }
            FaultTrigger::Move(phase) => self.has_move_in_phase(*phase).map_err(|error| format!("{error:#}")),
        }
    }

    /// Returns the shards of which a replica is moving, and remembers the members of the first move.
    pub(super) fn poll_moving_shards(&mut self) -> Vec<String> {
        let Some(status) = self.cluster_status() else { return Vec::new() };
        let ids = self.node_ids(&status);
        let shards = status["shards"].as_array().map(Vec::as_slice).unwrap_or_default();
        let moves: Vec<&Value> =
            shards.iter().map(|shard| &shard["move"]).filter(|replica_move| !replica_move.is_null()).collect();
        let name = |id: &Value| member_with_id(&ids, id);
        if let Some(replica_move) = moves.first() {
            self.observer.track_move(Some((name(&replica_move["from"]), name(&replica_move["to"]))));
        }
        moves.iter().map(|replica_move| replica_move["shard"].as_str().unwrap_or_default().to_owned()).collect()
    }
}

/// Returns the member whose node id is the JSON number `id`.
fn member_with_id(node_ids: &BTreeMap<MemberName, u64>, id: &Value) -> Option<MemberName> {
    let id = id.as_u64()?;
    node_ids.iter().find(|(_, node_id)| **node_id == id).map(|(name, _)| *name)
}

/// Returns the default collection's serving replicas, given the shards of `GET /v1/cluster`.
fn serving_replicas(shards: &[Value], node_ids: &BTreeMap<MemberName, u64>) -> BTreeSet<(MemberName, GroupName)> {
    let mut replicas = BTreeSet::new();
    for shard in shards {
        let Ok(shard_id) = shard["id"].as_str().unwrap_or_default().parse::<ShardId>() else { continue };
        let Some(group) = group_from_number(shard_id.group()) else { continue };
        for id in shard["serving_nodes"].as_array().into_iter().flatten() {
            replicas.extend(member_with_id(node_ids, id).map(|member| (member, group)));
        }
    }
    replicas
}

/// Returns true if a job has completed at least `percent` of its epochs.
fn has_trained(job: &Value, percent: u8) -> bool {
    let count = |key: &str| job["progress"][key].as_f64().unwrap_or(0.0);
    count("epochs") > 0.0 && count("epoch") * 100.0 >= count("epochs") * f64::from(percent)
}

/// Converts the numeric group label of a gauge to its Raft group. Faults target the roles in the default collection.
pub(super) fn group_from_number(number: u64) -> Option<GroupName> {
    let shard = ShardId::from_group(number).filter(|shard| shard.collection.is_default())?;
    shard.to_string().parse().ok()
}

/// Where several nodes claim to lead a group, keeps only the claim with the highest term.
fn retain_highest_term_leaders(roles: &mut ClusterRoles, gauges: &BTreeMap<MemberName, GaugesByGroup>) {
    let mut newest: BTreeMap<GroupName, (u64, MemberName)> = BTreeMap::new();
    for (member, replicas) in gauges {
        for (number, replica) in replicas.iter().filter(|(_, replica)| replica.is_leader) {
            if let Some(group) = group_from_number(*number) {
                let best = newest.entry(group).or_insert((replica.term, *member));
                *best = (*best).max((replica.term, *member));
            }
        }
    }
    for role in roles.members.iter_mut().filter(|role| role.member.role == MemberKind::Node) {
        role.leads.retain(|group| newest.get(group).is_none_or(|(_, member)| *member == role.member));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn numeric_group_labels_map_to_shards() {
        assert_eq!(
            (group_from_number(65539), group_from_number(131072), group_from_number(7)),
            (Some(GroupName::Users(3)), Some(GroupName::Items(0)), None)
        );
    }

    #[test]
    fn serving_replicas_are_told_from_voters() {
        let node_ids = BTreeMap::from([(MemberName::node(1), 102), (MemberName::node(2), 101)]);
        let shards = [
            json!({ "id": "items/0", "nodes": [101], "serving_nodes": [102] }),
            json!({ "id": "items/1", "nodes": [102] }),
        ];
        assert_eq!(serving_replicas(&shards, &node_ids), BTreeSet::from([(MemberName::node(1), GroupName::Items(0))]));
    }

    #[test]
    fn training_progress_is_compared_with_the_requested_percentage() {
        assert!(!has_trained(&json!({ "state": "running" }), 0));
        let job = json!({ "progress": { "epoch": 9, "epochs": 10 } });
        assert!(has_trained(&job, 90) && !has_trained(&job, 91));
    }
}
