//! Starts purges, and records how far each replica is purged and who writes the erasure list.

use super::{ApplyResult, CommandEffect, CommandOutput, CoordinatorState, conflict};
use docent_types::backup::BackupReport;
use docent_types::purge::PurgeReport;
use docent_types::{CollectionId, NodeId};

impl CoordinatorState {
    pub(super) fn start_purge_schedule(&mut self, now_ms: i64) -> CommandEffect {
        if self.metadata.purges.started_ms.is_some() {
            return CommandEffect::Unchanged(CommandOutput::Done);
        }
        self.metadata_mut().purges.started_ms = Some(now_ms);
        CommandEffect::Changed(CommandOutput::Done)
    }

    /// Starts a new purge even if one is running, because that one does not cover what was deleted since its start.
    pub(super) fn start_purge(&mut self, now_ms: i64, is_partial: bool) -> ApplyResult {
        if self.metadata.shards().next().is_none() {
            return Err(conflict("there is nothing to purge, because the cluster has no shards yet"));
        }
        let purges = &mut self.metadata_mut().purges;
        purges.latest += 1;
        purges.partial_count = if is_partial { purges.partial_count + 1 } else { 0 };
        purges.started_ms = Some(now_ms);
        purges.incomplete_since_ms.get_or_insert(now_ms);
        Ok(CommandEffect::Changed(CommandOutput::Done))
    }

    pub(super) fn record_backup_report(&mut self, collection: CollectionId, report: BackupReport) -> ApplyResult {
        let mut backups = self.metadata.backups.clone();
        let effect = self.edit_collection(collection, |editor| {
            let mut restore = editor.collection.restore.clone();
            report.apply_to(&mut backups, &mut restore);
            if restore == editor.collection.restore {
                return Ok(CommandEffect::Unchanged(CommandOutput::Done));
            }
            editor.collection_mut().restore = restore;
            Ok(CommandEffect::Changed(CommandOutput::Done))
        })?;
        if backups == self.metadata.backups {
            return Ok(effect);
        }
        self.metadata_mut().backups = backups;
        Ok(CommandEffect::Changed(CommandOutput::Done))
    }

    /// Records a node's report. A node can report only on its own replicas, and only on a purge that has started.
    pub(super) fn record_purge_report(&mut self, node: NodeId, report: PurgeReport) -> ApplyResult {
        let mut purges = self.metadata.purges.clone();
        match report {
            // A delayed report must not outlive the purge that it describes.
            PurgeReport::Progress(_) if !purges.pending_nodes().contains(&node) => {}
            PurgeReport::Progress(progress) => {
                purges.progress.insert(node, progress);
            }
            PurgeReport::Finished { number, .. } if number > purges.latest => {
                return Err(conflict(format!("node {node} reports purge {number}, which has not started")));
            }
            PurgeReport::Finished { number, hosted, deleted } => {
                purges.progress.remove(&node);
                purges.replicas.retain(|id, replica| replica.node != node || !deleted.contains(id));
                for (id, replica) in &mut purges.replicas {
                    if replica.node == node && hosted.contains(id) {
                        replica.purged_through = replica.purged_through.max(number);
                    }
                }
            }
        }
        if purges == self.metadata.purges {
            return Ok(CommandEffect::Unchanged(CommandOutput::Done));
        }
        self.metadata_mut().purges = purges;
        Ok(CommandEffect::Changed(CommandOutput::Done))
    }
}
