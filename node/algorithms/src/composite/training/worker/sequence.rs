//! The worker's phases for the sequence channel, which a job may skip, drop or take over from its parent.

use super::CompositeWorker;
use crate::channels::sequence::SequenceChannel;
use crate::channels::{Channel, EarlierParts};
use crate::composite::training::EarlierChannelParts;
use bytes::Bytes;
use docent_model::reduction_tree::ReductionNode;
use docent_train::shuffle::ItemSide;
use docent_train::timeline::UserTimeline;
use docent_train::{TrainError, TrainResponse};
use std::collections::BTreeMap;

/// Returns the number of a user's events that follow another one. Held-out repeats are included, which is near enough
/// for a budget.
fn following_event_count(timeline: &UserTimeline) -> usize {
    let repeats = timeline.side_features.as_ref().map_or(0, |features| features.repeated_events.len());
    if timeline.trained.is_empty() { 0 } else { timeline.trained.len() - 1 + repeats }
}

impl CompositeWorker {
    /// Responds with two sums: the events that a sequence model would predict, and those of them that have an order.
    pub(super) async fn count_sequence_events(&self) -> Result<TrainResponse, TrainError> {
        let users = self.session.users()?;
        let work = move || {
            let mut sums = Vec::new();
            for (virtual_worker, rows) in &users.side.virtual_workers {
                let mut all = 0_usize;
                let mut ordered = 0_usize;
                for timeline in users.side.timelines.users.range(rows.clone()) {
                    let count = following_event_count(&timeline);
                    all += count;
                    if timeline.has_order() {
                        ordered += count;
                    }
                }
                sums.push(ReductionNode { level: 0, index: *virtual_worker, value: vec![all as f64, ordered as f64] });
            }
            sums
        };
        Ok(self.session.summed_response(self.session.compute(work).await?))
    }

    /// Returns the sequence parts that an incremental job takes over from its parent, by virtual worker.
    pub(super) async fn inherited_sequence_parts(&self, side: &ItemSide) -> Result<BTreeMap<u16, Bytes>, TrainError> {
        let channel = SequenceChannel.name();
        if !self.session.request.is_incremental() || self.preset.channel_index(channel).is_none() {
            return Ok(BTreeMap::new());
        }
        let parent = EarlierChannelParts::new(self.session.clone(), self.preset, channel)?;
        let parts = parent.fetch().await?;
        parent.release();
        Ok(side.virtual_workers.iter().map(|(virtual_worker, _)| *virtual_worker).zip(parts).collect())
    }

    /// Empties the sequence channel of the assembled parts.
    pub(super) fn drop_sequence_parts(&self) {
        for part in self.results.lock().parts.values_mut() {
            part.clear_channel(SequenceChannel.name());
        }
    }
}
