//! The phases with which an incremental job builds its global part from that of its parent.
//!
//! The ranker, the vocabulary and the projection are taken over. The context priors and the end of the feature windows
//! follow the current likes.

use super::{CompositeWorker, too_early};
use crate::channels::Channel;
use crate::channels::ease::EaseChannel;
use crate::composite::training::message::{CompositeBlob, StatisticsReport};
use crate::composite::{CompositeGlobal, ModelParameters};
use crate::part::{ChannelSections, GlobalPart, PartFormatError};
use docent_placement::hash::fingerprint;
use docent_train::message::AlgorithmMessage;
use docent_train::{TrainError, TrainResponse, wire};
use serde::{Deserialize, Serialize};

/// What the chief worker needs to know about the items of one virtual worker in order to fit the priors.
#[derive(Serialize, Deserialize)]
struct ItemPositives {
    /// The fingerprint and the number of positives of every item.
    positives: Vec<(u64, u32)>,
    /// The last day on which any of the items was liked, if a window feature needs it.
    last_day: Option<u32>,
}

impl CompositeWorker {
    /// Builds [`CompositeBlob::ItemPositives`] for each of this owner's virtual workers.
    pub(super) async fn list_positives(&self) -> Result<(), TrainError> {
        let side = self.session.items()?;
        let results = self.results.clone();
        let work = move || {
            for (virtual_worker, rows) in &side.virtual_workers {
                let of_row = |row: usize| (fingerprint(&side.items[row].1), side.positive_counts[row]);
                let positives = rows.clone().map(of_row).collect();
                let mut results = results.lock();
                let activity = &results.parts.get(virtual_worker).ok_or_else(too_early)?.activity;
                let last_day = activity.iter().filter_map(|days| days.last()).map(|(day, _)| *day).max();
                let encoded = wire::encode(&ItemPositives { positives, last_day });
                results.blobs.insert(CompositeBlob::ItemPositives(*virtual_worker), encoded.into());
            }
            Ok(())
        };
        self.session.compute(work).await?
    }

    /// Builds the global part from the parent's and from the new `sections` of the channels that were trained.
    pub(super) async fn update_global_part(&self, sections: ChannelSections) -> Result<TrainResponse, TrainError> {
        let session = &self.session;
        let parent = session.fetch_parent_global().await?;
        let mut global = session.compute(move || CompositeGlobal::decode_with_vocabulary(&parent)).await??;
        // The parent's ranker knows only the parent's channels, so a newer channel waits for the next full run.
        global.channels.update(&sections);

        let mut report = StatisticsReport::default();
        if global.channels.get(EaseChannel.name()).is_some() {
            let section = self.refit_ease(&mut report.0).await?;
            global.channels.insert(EaseChannel.name(), section);
        }
        if self.options.is_some() {
            let owners = &session.request.assignment.items;
            let summaries: Vec<ItemPositives> = self.gather(owners, CompositeBlob::ItemPositives).await?;
            let context_likes = self.sum_context_likes(CompositeBlob::ContextLikes).await?;
            report.0.insert("context.pairs".to_owned(), context_likes.counted_pairs as f64);
            report.0.insert("context.dropped_pairs".to_owned(), context_likes.dropped_pairs as f64);
            let last_day = summaries.iter().filter_map(|summary| summary.last_day).max();
            global.statistics.windows.end_day = last_day.unwrap_or(0);
            let positives = summaries.into_iter().flat_map(|summary| summary.positives);
            global.statistics.priors = session.compute(move || context_likes.counts.fit(positives.collect())).await?;
        }
        let encoded = session.compute(move || global.encode()).await?;
        let encoded = encoded.map_err(PartFormatError::into_diverged)?;
        let preset = self.preset;
        let bytes = encoded.clone();
        let model = session.compute(move || ModelParameters::decode(&preset, &bytes)).await??;
        report.0.extend(model.ranker.term_metrics());
        self.serve(CompositeBlob::Global, encoded);
        Ok(TrainResponse::Algorithm(report.to_encoded()))
    }

    /// Evaluates all users with the version's own ranker. It needs no cross-fitting, because it was fitted before any of
    /// the held-out likes existed.
    pub(super) fn use_parent_ranker(&self) -> Result<(), TrainError> {
        let model = self.results.lock().model.clone().ok_or_else(too_early)?;
        self.set_rankers([model.ranker.clone(), model.ranker.clone()])
    }
}
