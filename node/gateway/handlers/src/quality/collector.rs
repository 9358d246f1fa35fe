//! Shows operators what the collector has not used: as a metric, and among the warnings of `docent data-quality`.
//!
//! Each node keeps its counts in memory, and the node that checks the data's quality asks all others for theirs.

use super::mappings::EventMappings;
use super::unused::UnusedCounts;
use crate::gateway::Gateway;
use crate::routing::concurrent::join_all;
use bytes::Bytes;
use docent_api::collector::UnusedReason;
use docent_api::data_quality::DataQualityWarning;
use docent_ingest::messages::{format_count, pluralize};
use docent_proto::internal::ServiceId;
use docent_proto::internal::collector::UnusedTotal;
use docent_runtime::Deadline;
use docent_types::placement::NodeState;
use docent_types::schema::Schema;
use docent_types::{NodeId, Result, codec};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

/// The time after its last occurrence at which a count is forgotten.
const RETENTION_MS: i64 = 24 * 3_600 * 1_000;
/// The most names that a node remembers for one reason. Anybody who has a publishable key can invent names.
const MAX_NAMES_PER_REASON: usize = 50;
/// The most names in one warning.
const MAX_SHOWN_NAMES: usize = 20;
/// The time within which a node must respond, or its counts are left out.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);

/// How often one kind of data was not used, and when that last happened.
#[derive(Clone, Copy, Debug, Default)]
struct UnusedDataCount {
    count: u64,
    last_seen_ms: i64,
}

/// The counts of one reason by name. `None` has those without a name, and those whose name was displaced.
type CountsByName = BTreeMap<Option<String>, UnusedDataCount>;

/// What one node has not used since it started, as far as it has occurred again within the last day.
#[derive(Debug, Default)]
pub(crate) struct RecentUnusedInput(BTreeMap<UnusedReason, CountsByName>);

impl RecentUnusedInput {
    fn add(&mut self, reason: UnusedReason, name: Option<String>, count: u64, now_ms: i64) {
        let counts = self.0.entry(reason).or_default();
        counts.retain(|_, recent| now_ms - recent.last_seen_ms < RETENTION_MS);
        if name.is_some() && !counts.contains_key(&name) && counts.len() >= MAX_NAMES_PER_REASON {
            forget_rarest_name(counts);
        }
        let recent = counts.entry(name).or_default();
        recent.count += count;
        recent.last_seen_ms = now_ms;
    }

    fn totals(&self, now_ms: i64) -> Vec<UnusedTotal> {
        let mut totals = Vec::new();
        for (reason, counts) in &self.0 {
            for (name, recent) in counts.iter().filter(|(_, recent)| now_ms - recent.last_seen_ms < RETENTION_MS) {
                totals.push(UnusedTotal { reason: reason.name().to_owned(), name: name.clone(), count: recent.count });
            }
        }
        totals
    }
}

/// Moves the smallest count that has a name to those without one.
fn forget_rarest_name(counts: &mut CountsByName) {
    let named = counts.iter().filter(|(name, _)| name.is_some());
    let Some((name, &rarest)) = named.min_by_key(|(_, recent)| (recent.count, recent.last_seen_ms)) else { return };
    let name = name.clone();
    counts.remove(&name);
    let unnamed = counts.entry(None).or_default();
    unnamed.count += rarest.count;
    unnamed.last_seen_ms = unnamed.last_seen_ms.max(rarest.last_seen_ms);
}

impl Gateway {
    pub(super) fn record_unused_input(&self, unused: &UnusedCounts) {
        let now_ms = self.inner.clock.now_ms();
        for ((reason, name), count) in unused.iter() {
            metrics::counter!("docent_collector_unused_total", "reason" => reason.name()).increment(count);
            self.inner.unused_collector_input.lock().add(*reason, name.clone(), count, now_ms);
        }
    }

    /// Returns what this node's collector has recently not used.
    pub fn unused_collector_input(&self) -> Vec<UnusedTotal> {
        self.inner.unused_collector_input.lock().totals(self.inner.clock.now_ms())
    }

    /// Returns one warning for each reason for which any node's collector has recently not used something.
    pub(crate) async fn collector_warnings(&self) -> Vec<DataQualityWarning> {
        let metadata = self.inner.router.cluster_metadata.borrow().clone();
        let members = metadata.nodes.values().filter(|node| node.state != NodeState::Removed);
        let responses = join_all(members.map(|node| self.fetch_unused_input(node.id))).await;

        let missing_node_count = responses.iter().filter(|response| response.is_err()).count();
        let totals: Vec<UnusedTotal> = responses.into_iter().flatten().flatten().collect();
        let mut warnings = to_warnings(&totals, &metadata.collection.schema);
        if missing_node_count > 0 {
            let note = format!(" (without {} that did not respond)", pluralize(missing_node_count as u64, "node"));
            for warning in &mut warnings {
                warning.message.push_str(&note);
            }
        }
        warnings
    }

    async fn fetch_unused_input(&self, node: NodeId) -> Result<Vec<UnusedTotal>> {
        let deadline = Deadline::after(NODE_TIMEOUT);
        let call = self.inner.router.peer_client.call(node, ServiceId::Collector, Bytes::new(), deadline);
        codec::decode("a node's unused input", &deadline.run_with_timeout("the node", call).await?)
    }
}

/// Adds up the totals of all nodes. Tracked events that `schema` has mapped in the meantime are left out.
fn to_warnings(totals: &[UnusedTotal], schema: &Schema) -> Vec<DataQualityWarning> {
    let mappings = EventMappings::new(schema);
    let mut warnings = Vec::new();
    for &reason in UnusedReason::ALL {
        let mut total_count = 0;
        let mut counts_by_name: BTreeMap<&str, u64> = BTreeMap::new();
        for total in totals.iter().filter(|total| total.reason == reason.name()) {
            if let Some(name) = &total.name {
                if reason == UnusedReason::UnmappedEvent && mappings.find(name).is_some() {
                    continue;
                }
                *counts_by_name.entry(name).or_default() += total.count;
            }
            total_count += total.count;
        }
        if total_count > 0 {
            warnings.push(DataQualityWarning {
                kind: format!("collector_{}", reason.name()),
                message: format!("collector: {}: {}", reason.problem(), describe_counts(total_count, counts_by_name)),
                fix: reason.fix().to_owned(),
            });
        }
    }
    warnings
}

/// Formats a count and its most frequent names, as in `12 in total, 9 of "Video Played", 3 of "Signed Up"`.
fn describe_counts(total_count: u64, counts_by_name: BTreeMap<&str, u64>) -> String {
    let mut counts: Vec<(&str, u64)> = counts_by_name.into_iter().collect();
    counts.sort_by_key(|(_, count)| Reverse(*count));
    let mut parts = vec![format!("{} in total", format_count(total_count))];
    for (name, count) in counts.into_iter().take(MAX_SHOWN_NAMES) {
        // The debug format escapes control characters, which would otherwise reach the operator's terminal.
        parts.push(format!("{} of {name:?}", format_count(count)));
    }
    parts.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::schema::collector::CollectorMapping;

    #[test]
    fn invented_names_neither_grow_the_counts_nor_displace_a_frequent_name() {
        let mut recent = RecentUnusedInput::default();
        recent.add(UnusedReason::UnmappedEvent, Some("Video Played".to_owned()), 5, 0);
        for number in 0..1_000 {
            recent.add(UnusedReason::UnmappedEvent, Some(format!("invented {number}")), 1, 1);
        }
        let totals = recent.totals(1);
        assert!(totals.len() <= MAX_NAMES_PER_REASON + 1);
        let message = &to_warnings(&totals, &Schema::default())[0].message;
        assert!(message.contains(r#": 1,005 in total, 5 of "Video Played", 1 of "invented"#), "{message}");
        assert_eq!(recent.totals(1 + RETENTION_MS), []);
    }

    #[test]
    fn the_warning_about_an_unmapped_event_ends_when_it_is_mapped() {
        let mut recent = RecentUnusedInput::default();
        recent.add(UnusedReason::UnmappedEvent, Some("Video Played".to_owned()), 1, 0);
        let mut schema = Schema::default();
        assert_eq!(to_warnings(&recent.totals(0), &schema)[0].kind, "collector_unmapped_event");
        schema.collector.insert("video_played".to_owned(), CollectorMapping::default());
        assert_eq!(to_warnings(&recent.totals(0), &schema), []);
    }
}
