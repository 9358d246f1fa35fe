//! Shows operators what the collector has not used, among the warnings of `docent data-quality`.
//!
//! Each node keeps its counts in memory, and the node that checks the data's quality asks all others for theirs.

use super::QualityHandlers;
use crate::event_mappings::EventMappings;
use docent_api::collector::UnusedReason;
use docent_api::data_quality::DataQualityWarning;
use docent_gateway::routing::concurrent::join_all;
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

/// The most names in one warning.
const MAX_SHOWN_NAMES: usize = 20;
/// The time within which a node must respond, or its counts are left out.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);

impl QualityHandlers<'_> {
    /// Returns one warning for each reason for which any node's collector has recently not used something.
    pub(super) async fn collector_warnings(self) -> Vec<DataQualityWarning> {
        let metadata = self.gateway.newest_metadata();
        let members = metadata.nodes.values().filter(|node| node.state != NodeState::Removed);
        let responses = join_all(members.map(|node| self.fetch_unused_input(node.id))).await;

        let missing_node_count = responses.iter().filter(|response| response.is_err()).count();
        let totals: Vec<UnusedTotal> = responses.into_iter().flatten().flatten().collect();
        let mut warnings = to_warnings(&totals, &self.gateway.current_schema());
        if missing_node_count > 0 {
            let note = format!(" (without {} that did not respond)", pluralize(missing_node_count as u64, "node"));
            for warning in &mut warnings {
                warning.message.push_str(&note);
            }
        }
        warnings
    }

    async fn fetch_unused_input(self, node: NodeId) -> Result<Vec<UnusedTotal>> {
        let deadline = Deadline::after(NODE_TIMEOUT);
        let call = self.gateway.router().peer_client.call(
            node,
            ServiceId::Collector,
            self.gateway.statistics_request(),
            deadline,
        );
        codec::decode("a node's unused input", &deadline.run_with_timeout("the node", call).await?)
    }
}

/// Adds up the totals of all nodes. Tracked events that `schema` has mapped in the meantime are left out.
pub fn to_warnings(totals: &[UnusedTotal], schema: &Schema) -> Vec<DataQualityWarning> {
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
