//! Finds shard leaders from the gauges that each node exports for its replicas.

use crate::client::NodeClient;
use anyhow::Result;
use docent_types::ShardId;
use std::collections::BTreeMap;

/// The state of one replica, as reported by its node's gauges.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct ReplicaGauges {
    /// Whether the replica believes that it is the leader.
    pub is_leader: bool,
    pub term: u64,
    /// The last applied log index.
    pub applied_index: u64,
}

/// A node's replicas, keyed by Raft group id.
pub type GaugesByGroup = BTreeMap<u64, ReplicaGauges>;

/// Reads the state of a node's replicas from its metrics.
pub fn fetch_replica_gauges(client: &NodeClient) -> Result<GaugesByGroup> {
    Ok(parse_gauges(&client.metrics()?))
}

fn parse_gauges(text: &str) -> GaugesByGroup {
    let mut replicas = GaugesByGroup::new();
    for line in text.lines() {
        let Some((name, rest)) = line.split_once("{shard=\"") else { continue };
        let Some((shard, value)) = rest.split_once("\"} ") else { continue };
        let (Some(group), Ok(value)) = (group_number(shard), value.parse::<f64>()) else { continue };
        let replica: &mut ReplicaGauges = replicas.entry(group).or_default();
        match name {
            "docent_raft_is_leader" => replica.is_leader = value > 0.0,
            "docent_raft_term" => replica.term = value as u64,
            "docent_raft_applied_index" => replica.applied_index = value as u64,
            _ => {}
        }
    }
    replicas
}

/// Returns the shard name for a Raft group id, such as `users/3` or `items/0`, as it appears in log positions.
pub fn shard_name(group: u64) -> String {
    ShardId::from_group(group).map_or_else(|| format!("other/{group}"), |shard| shard.to_string())
}

/// Parses a shard name into its Raft group id.
fn group_number(shard: &str) -> Option<u64> {
    shard.parse().ok().map(ShardId::group)
}

/// Returns the Raft groups that a node leads.
pub fn led_groups(replicas: &GaugesByGroup) -> Vec<u64> {
    replicas.iter().filter(|(_, replica)| replica.is_leader).map(|(group, _)| *group).collect()
}

/// Returns true if, for every group in `others`, `replicas` has applied at least as many log entries.
pub fn has_caught_up(replicas: &GaugesByGroup, others: &[GaugesByGroup]) -> bool {
    others
        .iter()
        .flatten()
        .all(|(group, other)| replicas.get(group).is_some_and(|own| own.applied_index >= other.applied_index))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replica_gauges_are_parsed_and_other_metrics_are_ignored() {
        let text = "# TYPE docent_raft_term gauge\ndocent_raft_term{shard=\"users/3\"} 4\ndocent_raft_is_leader{shard=\"users/3\"} 1\n\
                    docent_raft_applied_index{shard=\"items/0\"} 70\ndocent_raft_snapshots_total{shard=\"users/3\",what=\"built\"} 3\n";
        let replicas = parse_gauges(text);
        assert_eq!(replicas[&65539], ReplicaGauges { is_leader: true, term: 4, applied_index: 0 });
        assert_eq!(
            (led_groups(&replicas), shard_name(65539), shard_name(131072)),
            (vec![65539], "users/3".into(), "items/0".into())
        );
        assert!(has_caught_up(&replicas, std::slice::from_ref(&replicas)));
        assert!(!has_caught_up(&GaugesByGroup::new(), &[replicas]));
    }
}
