//! Derives current roles and operations in progress from the nodes' gauges, the cluster state and the coordinators'
//! logs.

use super::LocalBackend;
use crate::client::NodeClient;
use crate::leaders::{self, GaugesByGroup};
use docent_trial::schedule::MovePhase;
use docent_trial::target::MemberRole;
use docent_trial::{ClusterRoles, FaultTrigger, GroupName, MemberKind, MemberName};
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;

/// The timeout of a poll. A node that does not respond in time is treated as having no role.
const POLL_TIMEOUT: Duration = Duration::from_millis(1_500);

impl LocalBackend {
    /// Returns the members without their roles, which requires no polling.
    pub(super) fn members_without_roles(&self) -> ClusterRoles {
        let actor =
            |member: MemberName| MemberRole { zone: self.zone(member), ..MemberRole::idle(member, self.is_up(member)) };
        ClusterRoles { actors: self.members().into_iter().map(actor).collect(), moving: None, driver: None }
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
        let mut scene = self.members_without_roles();
        let gauges = self.poll_replica_gauges();
        let leading = self.observer.coordinator_leader();
        for actor in &mut scene.actors {
            if actor.member.role == MemberKind::Coordinator {
                actor.holds.insert(GroupName::Metadata);
                if actor.is_up && Some(actor.member) == leading {
                    actor.leads.insert(GroupName::Metadata);
                }
            } else if let Some(replicas) = gauges.get(&actor.member) {
                actor.holds = replicas.keys().filter_map(|group| group_from_number(*group)).collect();
                actor.leads = leaders::led_groups(replicas).into_iter().filter_map(group_from_number).collect();
            }
        }
        // A partitioned leader keeps reporting itself as leader for a while, so the highest term wins.
        retain_highest_term_leaders(&mut scene, &gauges);
        if let Some(state) = self.cluster_status() {
            let ids = self.node_ids(&state);
            let name = |id: &Value| ids.iter().find(|(_, known)| id.as_u64() == Some(**known)).map(|(name, _)| *name);
            let shards = state["shards"].as_array().map(Vec::as_slice).unwrap_or_default();
            let moving = shards.iter().map(|shard| &shard["move"]).find(|change| !change.is_null());
            // Remember the last move, because its old replica may still be leaving after the cluster metadata has
            // dropped the move.
            let moving = moving.map(|change| (name(&change["from"]), name(&change["to"])));
            scene.moving = self.observer.track_move(moving);
            scene.driver = self.running_job().and_then(|job| name(&job["driver"]));
        }
        scene
    }

    /// Polls every live node for the state of its replicas.
    pub(super) fn poll_replica_gauges(&self) -> BTreeMap<MemberName, GaugesByGroup> {
        let nodes = self.members().into_iter().filter(|name| name.role == MemberKind::Node && self.is_up(*name));
        let ask = |name: MemberName| {
            let client = NodeClient::with_timeout(&self.member(name).ok()?.query_addr, POLL_TIMEOUT);
            Some((name, leaders::fetch_replica_gauges(&client).ok()?))
        };
        let asked = |names: Vec<MemberName>| {
            std::thread::scope(|scope| {
                let asking: Vec<_> = names.into_iter().map(|name| scope.spawn(move || ask(name))).collect();
                asking.into_iter().filter_map(|one| one.join().ok().flatten()).collect()
            })
        };
        asked(nodes.collect())
    }

    /// Sends a GET request to all running nodes concurrently and returns the first successful body. Asking them in turn
    /// would delay the schedule, because a partitioned node first waits for the coordinators.
    fn get_from_any_node(&self, path: &'static str) -> Option<Value> {
        let nodes = self.members().into_iter().filter(|name| name.role == MemberKind::Node && self.is_up(*name));
        let (tell, responses) = std::sync::mpsc::sync_channel(self.cluster.nodes.len());
        for node in nodes.filter_map(|name| self.member(name).ok()) {
            let client = NodeClient::with_timeout(&node.query_addr, POLL_TIMEOUT);
            let tell = tell.clone();
            std::thread::spawn(move || drop(tell.send(client.get(path))));
        }
        drop(tell);
        responses.into_iter().flatten().find_map(|(status, body)| (status == 200).then_some(body))
    }

    /// Returns the body of `GET /v1/cluster` from any node.
    pub(super) fn cluster_status(&self) -> Option<Value> {
        self.get_from_any_node("/v1/cluster")
    }

    /// Maps each node's name to its node id. A wiped node has had several ids, of which the newest is used.
    pub(super) fn node_ids(&self, cluster: &Value) -> BTreeMap<MemberName, u64> {
        let nodes = cluster["nodes"].as_array().map(Vec::as_slice).unwrap_or_default();
        let id_of = |addr: &str| {
            nodes.iter().filter(|node| node["query_addr"] == addr).filter_map(|node| node["id"].as_u64()).max()
        };
        let named = self.cluster.nodes.iter().enumerate();
        named.filter_map(|(place, node)| Some((MemberName::node(place as u32 + 1), id_of(&node.query_addr)?))).collect()
    }

    fn running_job(&self) -> Option<Value> {
        let jobs = self.get_from_any_node("/v1/jobs")?;
        jobs["jobs"].as_array()?.iter().find(|job| job["state"] == "running").cloned()
    }

    pub(super) fn evaluate_trigger(&mut self, trigger: &FaultTrigger) -> Result<bool, String> {
        let nobody = || "no node answers".to_owned();
        match trigger {
            FaultTrigger::Training { percent } => Ok(self.running_job().is_some_and(|job| has_trained(&job, *percent))),
            FaultTrigger::Staged => {
                let models = self.get_from_any_node("/v1/models").ok_or_else(nobody)?;
                let models = models["models"].as_array().map(Vec::as_slice).unwrap_or_default();
                Ok(models.iter().any(|model| model["state"] == "staged"))
            }
            FaultTrigger::Move(phase) => self.has_move_in_phase(*phase).ok_or_else(nobody),
        }
    }

    /// Returns whether any replica move is in the given phase, or `None` if no node responds.
    ///
    /// Joint consensus is not observable. It starts as soon as the learner has caught up, so a caught-up learner is
    /// taken as that phase.
    fn has_move_in_phase(&mut self, phase: MovePhase) -> Option<bool> {
        let state = self.cluster_status()?;
        let ids = self.node_ids(&state);
        let shards = state["shards"].as_array().map(Vec::as_slice).unwrap_or_default();
        let moving: Vec<&Value> =
            shards.iter().map(|shard| &shard["move"]).filter(|change| !change.is_null()).collect();
        let name = |id: &Value| ids.iter().find(|(_, known)| id.as_u64() == Some(**known)).map(|(name, _)| *name);
        if let Some(change) = moving.first() {
            self.observer.track_move(Some((name(&change["from"]), name(&change["to"]))));
        }
        self.observer.read_logs(&self.cluster);
        let is_learning = |change: &&Value| {
            self.observer.last_step(change["shard"].as_str().unwrap_or_default()) == Some("AddLearner")
        };
        Some(match phase {
            MovePhase::Begun => !moving.is_empty(),
            MovePhase::Learner => moving.iter().any(is_learning),
            MovePhase::Leaving => self.observer.has_swapped(),
            MovePhase::Joint => {
                let gauges = self.poll_replica_gauges();
                moving.iter().filter(|change| is_learning(change)).any(|change| {
                    let learner = name(&change["to"]).and_then(|to| gauges.get(&to));
                    learner.is_some_and(|learner| {
                        is_caught_up(change["shard"].as_str().unwrap_or_default(), learner, &gauges)
                    })
                })
            }
        })
    }
}

/// Returns true if a replica has applied at least as many entries as every other replica of its shard.
fn is_caught_up(shard: &str, own: &GaugesByGroup, all: &BTreeMap<MemberName, GaugesByGroup>) -> bool {
    let of = |replicas: &GaugesByGroup| {
        replicas
            .iter()
            .find(|(group, _)| leaders::shard_name(**group) == shard)
            .map(|(_, replica)| replica.applied_index)
    };
    of(own).is_some_and(|own| own > 0 && all.values().filter_map(of).all(|other| own >= other))
}

/// Returns true if a job has completed at least `percent` of its epochs.
fn has_trained(job: &Value, percent: u8) -> bool {
    let count = |key: &str| job["progress"][key].as_f64().unwrap_or(0.0);
    count("epochs") > 0.0 && count("epoch") * 100.0 >= count("epochs") * f64::from(percent)
}

/// Converts the numeric group label of a gauge to its Raft group.
pub(super) fn group_from_number(number: u64) -> Option<GroupName> {
    leaders::shard_name(number).parse().ok()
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
    for actor in roles.actors.iter_mut().filter(|actor| actor.member.role == MemberKind::Node) {
        actor.leads.retain(|group| newest.get(group).is_none_or(|(_, member)| *member == actor.member));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn groups_of_gauges_have_names() {
        assert_eq!(
            (group_from_number(65539), group_from_number(131072), group_from_number(7)),
            (Some(GroupName::Users(3)), Some(GroupName::Items(0)), None)
        );
    }

    #[test]
    fn a_job_that_has_not_begun_has_done_nothing() {
        assert!(!has_trained(&json!({ "state": "running" }), 0));
        let job = json!({ "progress": { "epoch": 9, "epochs": 10 } });
        assert!(has_trained(&job, 90) && !has_trained(&job, 91));
    }
}
