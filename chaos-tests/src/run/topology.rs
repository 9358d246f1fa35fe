//! Reads a cluster's members, shards, leaders, replica moves and jobs through the nodes' public HTTP API.

use crate::client::NodeClient;
use crate::leaders::{self, GaugesByGroup};
use crate::run::history_writer::CheckedCollection;
use anyhow::{Context, Result, ensure};
use docent_checker::schedule::MovePhase;
use docent_checker::target::MemberRole;
use docent_checker::{ClusterRoles, FaultTrigger, GroupName, MemberName};
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Time-out for polling a node.
const POLL_TIMEOUT: Duration = Duration::from_secs(1);

/// The response of `GET /v1/cluster`.
#[derive(Clone, Debug, Deserialize)]
pub struct ClusterTopology {
    pub cluster_id: Option<String>,
    /// The version of the live model, or 0 if there is none.
    pub live_version: u64,
    /// The desired number of replicas per shard.
    pub replication: u32,
    pub coordinators: Vec<TopologyCoordinator>,
    pub nodes: Vec<TopologyNode>,
    pub shards: Vec<TopologyShard>,
}

#[derive(Clone, Debug, Deserialize)]
pub struct TopologyCoordinator {
    /// The coordinator's id, which is also the number in its member name.
    pub id: u64,
    /// Whether the cluster has heard from this coordinator recently.
    pub is_alive: bool,
}

#[derive(Clone, Debug, Deserialize)]
pub struct TopologyNode {
    /// The node id that the cluster assigned.
    pub id: u64,
    /// The client-facing address.
    pub query_addr: String,
    /// The node's failure domain.
    pub zone: String,
    /// Whether the cluster has heard from this node recently.
    pub is_alive: bool,
    /// One of `active`, `draining` and `removed`.
    pub state: String,
}

#[derive(Clone, Debug, Deserialize)]
pub struct TopologyShard {
    pub id: GroupName,
    /// The leader, as far as the queried node knows.
    pub leader: Option<u64>,
    pub replicas: Vec<TopologyReplica>,
    /// The replica move in progress, if any.
    #[serde(rename = "move", default)]
    pub active_move: Option<TopologyMove>,
    /// Present while a split of the shard is queued or in progress.
    #[serde(default)]
    pub split: Option<serde::de::IgnoredAny>,
}

#[derive(Clone, Debug, Deserialize)]
pub struct TopologyReplica {
    /// The replica id, which is never reused.
    pub id: u64,
    /// The id of the node that hosts the replica.
    pub node: u64,
}

/// A replica move in progress.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub struct TopologyMove {
    /// The source node; `None` if the shard only gains a replica.
    pub from: Option<u64>,
    /// The destination node.
    pub to: u64,
}

#[derive(Deserialize)]
struct JobListBody {
    jobs: Vec<JobListEntry>,
}

#[derive(Deserialize)]
struct JobListEntry {
    state: String,
    driver: Option<u64>,
    progress: Option<EpochProgress>,
}

#[derive(Deserialize)]
struct EpochProgress {
    epoch: u64,
    epochs: u64,
}

/// Fetches the topology from one node, with the shards of one collection.
fn fetch(client: &NodeClient, collection: CheckedCollection) -> Result<ClusterTopology> {
    let mut body: serde_json::Value = get_json(&collection.client(client), "/v1/cluster")?;
    if let Some(shards) = body.get_mut("shards").and_then(serde_json::Value::as_array_mut) {
        shards.retain(|shard| collection.has_shard(shard["id"].as_str().unwrap_or_default()));
    }
    serde_json::from_value(body).context("cannot parse the response of /v1/cluster")
}

/// Tries the addresses in order and returns a collection's topology from the first that responds.
///
/// # Errors
/// Returns the last error if none responds.
pub fn fetch_from_any<'a>(
    addrs: impl Iterator<Item = &'a str>,
    collection: CheckedCollection,
) -> Result<ClusterTopology> {
    let mut last_error = anyhow::anyhow!("no node is known");
    for addr in addrs {
        match fetch(&NodeClient::with_timeout(addr, POLL_TIMEOUT), collection) {
            Ok(topology) => return Ok(topology),
            Err(error) => last_error = error.context(format!("cannot fetch the cluster topology from {addr}")),
        }
    }
    Err(last_error)
}

fn get_json<T: serde::de::DeserializeOwned>(client: &NodeClient, path: &str) -> Result<T> {
    let (status, body) = client.get(path)?;
    ensure!(status == 200, "{path} returned {status}: {body}");
    serde_json::from_value(body).with_context(|| format!("cannot parse the response of {path}"))
}

impl ClusterTopology {
    /// Returns the member with the given node id, matched by its query address.
    pub fn member_for_node_id(&self, id: u64, gateways: &[(MemberName, String)]) -> Option<MemberName> {
        let node = self.nodes.iter().find(|node| node.id == id)?;
        gateways.iter().find(|(_, addr)| *addr == node.query_addr).map(|(member, _)| *member)
    }

    /// Returns the node id of a member, matched by its query address.
    pub fn node_id(&self, member: MemberName, gateways: &[(MemberName, String)]) -> Option<u64> {
        let (_, addr) = gateways.iter().find(|(name, _)| *name == member)?;
        self.nodes.iter().find(|node| node.query_addr == *addr).map(|node| node.id)
    }

    /// Returns true if a shard has fewer replicas on live, active nodes than the replication factor and the number of
    /// such nodes allow.
    pub fn is_under_replicated(&self, shard: &TopologyShard) -> bool {
        let alive_nodes: BTreeSet<u64> =
            self.nodes.iter().filter(|node| node.is_alive && node.state == "active").map(|node| node.id).collect();
        let alive_replica_count = shard.replicas.iter().filter(|replica| alive_nodes.contains(&replica.node)).count();
        alive_replica_count < alive_nodes.len().min(self.replication as usize)
    }

    /// Returns the replica moves in progress, by shard.
    pub fn moves(&self) -> BTreeMap<GroupName, TopologyMove> {
        self.shards.iter().filter_map(|shard| Some((shard.id, shard.active_move.clone()?))).collect()
    }

    /// Builds the cluster roles against which fault targets are resolved. The backend supplies `is_up` and the
    /// coordinator leader; shard leaders are polled from every live node.
    pub fn cluster_roles(
        &self,
        gateways: &[(MemberName, String)],
        is_up: impl Fn(MemberName) -> bool,
        coordinator_leader: Option<MemberName>,
    ) -> ClusterRoles {
        let mut members: Vec<MemberRole> = gateways
            .iter()
            .map(|(member, addr)| self.node_role(CheckedCollection::DEFAULT, *member, addr, is_up(*member)))
            .collect();
        for coordinator in &self.coordinators {
            let member = MemberName::coordinator(u32::try_from(coordinator.id).unwrap_or(u32::MAX));
            let leads = if coordinator_leader == Some(member) { [GroupName::Metadata].into() } else { BTreeSet::new() };
            let holds = [GroupName::Metadata].into();
            members.push(MemberRole { member, zone: String::new(), is_up: is_up(member), leads, holds });
        }
        let moving = self.moves().into_values().next().map(|TopologyMove { from, to }| {
            (from.and_then(|from| self.member_for_node_id(from, gateways)), self.member_for_node_id(to, gateways))
        });
        let addrs = gateways.iter().filter(|(member, _)| is_up(*member)).map(|(_, addr)| addr.as_str());
        let driver = running_job(addrs).and_then(|job| self.member_for_node_id(job.driver?, gateways));
        ClusterRoles { members, moving, driver }
    }

    /// Returns a node's role in the collection for which this topology was fetched.
    pub(super) fn node_role(
        &self,
        collection: CheckedCollection,
        member: MemberName,
        addr: &str,
        is_up: bool,
    ) -> MemberRole {
        let node = self.nodes.iter().find(|node| node.query_addr == addr);
        let holds = |shard: &&TopologyShard| {
            shard.replicas.iter().any(|replica| Some(replica.node) == node.map(|node| node.id))
        };
        let gauges = if is_up { fetch_gauges(addr) } else { GaugesByGroup::new() };
        MemberRole {
            member,
            zone: node.map(|node| node.zone.clone()).unwrap_or_default(),
            is_up,
            leads: leaders::led_groups(&gauges).into_iter().filter_map(|group| collection.group_name(group)).collect(),
            holds: self.shards.iter().filter(holds).map(|shard| shard.id).collect(),
        }
    }
}

fn fetch_gauges(addr: &str) -> GaugesByGroup {
    leaders::fetch_replica_gauges(&NodeClient::with_timeout(addr, POLL_TIMEOUT)).unwrap_or_default()
}

fn running_job<'a>(addrs: impl Iterator<Item = &'a str>) -> Option<JobListEntry> {
    let fetch_jobs =
        |addr: &str| get_json::<JobListBody>(&NodeClient::with_timeout(addr, POLL_TIMEOUT), "/v1/jobs").ok();
    addrs.filter_map(fetch_jobs).next()?.jobs.into_iter().find(|job| job.state == "running")
}

/// Returns whether the condition that a schedule step waits for is met, using only the nodes' public API.
///
/// # Errors
/// Fails if no node responds, or if the API does not expose the condition.
pub fn evaluate_trigger(trigger: &FaultTrigger, addrs: &[String]) -> Result<bool, String> {
    let node_addrs = || addrs.iter().map(String::as_str);
    match trigger {
        FaultTrigger::Training { percent } => {
            let progress = running_job(node_addrs()).and_then(|job| job.progress);
            Ok(progress.is_some_and(|progress| progress.epoch * 100 >= progress.epochs.max(1) * u64::from(*percent)))
        }
        FaultTrigger::Move(MovePhase::Begun) => {
            let view =
                fetch_from_any(node_addrs(), CheckedCollection::DEFAULT).map_err(|error| format!("{error:#}"))?;
            Ok(!view.moves().is_empty())
        }
        FaultTrigger::Move(phase) => {
            Err(format!("the API does not report the move phase `{phase}`; wait for `move begun` instead"))
        }
        FaultTrigger::Staged => {
            let models: serde_json::Value = node_addrs()
                .find_map(|addr| get_json(&NodeClient::with_timeout(addr, POLL_TIMEOUT), "/v1/models").ok())
                .ok_or("no node responds")?;
            let states = models["models"].as_array().map(Vec::as_slice).unwrap_or_default();
            Ok(states.iter().any(|model| model["state"] == "staged"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn view() -> ClusterTopology {
        let node = |id: u64| json!({ "id": id, "query_addr": format!("h{id}:1"), "zone": "a", "is_alive": true, "state": "active" });
        let body = json!({
            "cluster_id": "c", "live_version": 2, "replication": 3, "coordinators": [{ "id": 1, "is_alive": true }],
            "nodes": [node(101), node(102)],
            "shards": [{ "id": "users/3", "leader": 102, "replicas": [{ "id": 7, "node": 101 }], "move": { "from": 101, "to": 102, "cause": "drain" } }],
        });
        serde_json::from_value(body).unwrap()
    }

    #[test]
    fn members_are_matched_by_address_and_given_their_roles() {
        let gateways = [(MemberName::node(1), "h102:1".to_owned()), (MemberName::node(2), "h101:1".to_owned())];
        let view = view();
        assert_eq!(
            (view.member_for_node_id(101, &gateways), view.node_id(MemberName::node(1), &gateways)),
            (Some(MemberName::node(2)), Some(102))
        );
        let roles = view.cluster_roles(&gateways, |_| false, Some(MemberName::coordinator(1)));
        assert_eq!(roles.moving, Some((Some(MemberName::node(2)), Some(MemberName::node(1)))));
        assert_eq!(roles.members[1].holds, [GroupName::Users(3)].into());
        assert_eq!(roles.members[2].leads, [GroupName::Metadata].into());
    }
}
