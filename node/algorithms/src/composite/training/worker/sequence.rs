//! The worker's phases for the sequence channel, which a job may skip, drop or continue from its parent.

use super::CompositeWorker;
use crate::channels::Channel;
use crate::channels::sequence::SequenceChannel;
use crate::composite::CompositeGlobal;
use bytes::Bytes;
use docent_model::reduction_tree::ReductionNode;
use docent_train::timeline::UserTimeline;
use docent_train::{TrainError, TrainResponse};

/// Returns the number of a user's events that follow another one. Held-out repeats are included, which is near enough
/// for a budget.
fn following_event_count(timeline: &UserTimeline) -> usize {
    let repeats = timeline.side_features.as_ref().map_or(0, |features| features.repeated_events.len());
    if timeline.trained.is_empty() { 0 } else { timeline.trained.len() - 1 + repeats }
}

impl CompositeWorker {
    /// Responds with the number of events that a sequence model would predict and that have an order.
    pub(super) async fn count_sequence_events(&self) -> Result<TrainResponse, TrainError> {
        let users = self.session.users()?;
        let work = move || {
            let mut sums = Vec::new();
            for (virtual_worker, rows) in &users.side.virtual_workers {
                let timelines = users.side.timelines.users.range(rows.clone());
                let ordered: usize =
                    timelines.filter(UserTimeline::has_order).map(|timeline| following_event_count(&timeline)).sum();
                sums.push(ReductionNode { level: 0, index: *virtual_worker, value: vec![ordered as f64] });
            }
            sums
        };
        Ok(self.session.summed_response(self.session.compute(work).await?))
    }

    /// Returns the global section of the parent's sequence model, which is empty if it has none.
    pub(super) async fn parent_sequence_global(&self) -> Result<Bytes, TrainError> {
        let parent = self.session.fetch_parent_global().await?;
        let global = self.session.compute(move || CompositeGlobal::decode_with_vocabulary(&parent)).await??;
        Ok(global.channels.get(SequenceChannel.name()).cloned().unwrap_or_default())
    }

    /// Empties the sequence channel of the assembled parts.
    pub(super) fn drop_sequence_parts(&self) {
        self.retained.release_earlier(SequenceChannel.name());
        for part in self.results.lock().parts.values_mut() {
            part.clear_channel(SequenceChannel.name());
        }
    }
}
