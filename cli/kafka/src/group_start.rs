//! Chooses the consumer group, and where it starts if Kafka has no offsets for it.
//!
//! Kafka discards the offsets of a group that has had no member for a week, by default. Only the cluster can tell such a
//! group from a new one, because it remembers the connectors that have reported to it.

use super::config::KafkaConfig;
use super::group_names::{DefaultGroups, connector_name, has_reported};
use super::offsets::{OffsetClient, PartitionOffsets};
use super::report::ConnectorReport;
use docent_commands::commands::connect::{RecordKind, StartPosition};
use docent_commands::error::{CliError, Result};
use docent_proto::v1;
use std::sync::Arc;
use std::time::Duration;

/// What decides a connector's group and its first offsets.
pub(super) struct GroupStarter {
    pub(super) config: KafkaConfig,
    pub(super) kind: RecordKind,
    pub(super) start: StartPosition,
    /// The collection. It was described before any lookup here, so a group that had reported has applied `--start`.
    pub(super) placement: v1::Placement,
    pub(super) report: Arc<ConnectorReport>,
    /// The time limit of one lookup.
    pub(super) timeout: Duration,
}

/// A group that is ready to be joined.
pub(super) struct StartedGroup {
    pub(super) offsets: OffsetClient,
    /// The group that this one replaces, and which the cluster should therefore no longer expect.
    pub(super) predecessor: Option<String>,
}

impl GroupStarter {
    /// Returns the group, after committing its first offsets unless it starts with the oldest records. Blocks.
    ///
    /// # Errors
    /// The brokers do not respond, or deny access to the group.
    pub(super) fn start(&self) -> Result<StartedGroup> {
        if self.config.is_group_given {
            return self.start_named_group(&self.config.group);
        }
        let groups = DefaultGroups::new(&self.placement, &self.config.topics, self.kind);
        // A node that has not been upgraded cannot tell whether the shared group holds this collection's position.
        if self.placement.connectors.is_none() {
            return self.start_named_group(&groups.shared);
        }

        let has_read_as_shared = has_reported(&self.placement, &groups.shared);
        let offsets = self.connect(&groups.own)?;
        match offsets.fetch_position()? {
            None if has_read_as_shared => {
                tracing::warn!("the brokers deny access to group {}; staying in group {}", groups.own, groups.shared);
                return self.start_named_group(&groups.shared);
            }
            None => {
                return Err(CliError::failed(format!("the brokers deny access to group {}", groups.own))
                    .with_hint("give the Kafka user the permission Read on it, or choose another with --group"));
            }
            Some(position) if !position.is_empty() => {}
            Some(_) if has_reported(&self.placement, &groups.own) => report_missing_offsets(&groups.own),
            Some(_) if has_read_as_shared => self.take_over_position(&groups.shared, &offsets)?,
            Some(_) => self.start_new_group(&groups, &offsets)?,
        }
        // Very long names are cut to the same one.
        let has_predecessor = has_read_as_shared && connector_name(&groups.shared) != connector_name(&groups.own);
        Ok(StartedGroup { offsets, predecessor: has_predecessor.then_some(groups.shared) })
    }

    fn start_named_group(&self, group: &str) -> Result<StartedGroup> {
        let offsets = self.connect(group)?;
        if self.start == StartPosition::Latest && !has_reported(&self.placement, group) {
            offsets.start_new_topics_at(&offsets.fetch_end_offsets()?)?;
        }
        Ok(StartedGroup { offsets, predecessor: None })
    }

    fn take_over_position(&self, predecessor: &str, offsets: &OffsetClient) -> Result<()> {
        let position = self.fetch_position_of(predecessor)?;
        if position.is_empty() {
            report_missing_offsets(predecessor);
            return Ok(());
        }
        tracing::info!("group {} continues at the offsets of group {predecessor}", offsets.group());
        offsets.start_new_topics_at(&position)
    }

    fn start_new_group(&self, groups: &DefaultGroups, offsets: &OffsetClient) -> Result<()> {
        self.leave_shared_group_to_its_reader(&groups.shared)?;
        if self.start == StartPosition::Earliest {
            return Ok(());
        }
        // What arrived after the backup lies before both the end and the ancestor's position.
        for ancestor in &groups.ancestors {
            if !self.fetch_position_of(ancestor)?.is_empty() {
                tracing::info!(
                    "the backup's source read as group {ancestor}, so this copy starts at the oldest record"
                );
                return Ok(());
            }
        }
        offsets.start_new_topics_at(&offsets.fetch_end_offsets()?)
    }

    /// Points out a position that may be another cluster's. Only an offset beyond a partition's end is changed: it is
    /// nobody's position, and whoever resumed there after the partition had grown would skip all records before it.
    fn leave_shared_group_to_its_reader(&self, group: &str) -> Result<()> {
        let shared = self.connect(group)?;
        let Some(position) = shared.fetch_position()?.filter(|position| !position.is_empty()) else { return Ok(()) };
        tracing::info!(
            "group {group} has a position, but has not reported to this collection; to continue there, add --group {group}"
        );
        match shared.rewind_offsets_beyond_end(position) {
            Ok(0) => {}
            Ok(_) => {
                tracing::warn!("group {group} was beyond the end of the topics, and is now at their oldest records")
            }
            // The brokers refuse this while the group has members, which reset their offsets themselves.
            Err(error) => tracing::info!("the offsets of group {group} stay as they are: {error}"),
        }
        Ok(())
    }

    /// Returns the offsets of another group, or none if the Kafka user may not read them.
    fn fetch_position_of(&self, group: &str) -> Result<PartitionOffsets> {
        Ok(self.connect(group)?.fetch_position()?.unwrap_or_default())
    }

    fn connect(&self, group: &str) -> Result<OffsetClient> {
        OffsetClient::new(&self.config.with_group(group), self.report.clone(), self.timeout)
    }
}

fn report_missing_offsets(group: &str) {
    tracing::info!("group {group} has run before, but Kafka has no offsets for it; continuing with the oldest record");
}
