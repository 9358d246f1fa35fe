//! A hybrid on a host. Each run's model is trained by its own family and publishes to a shelf; the last run does the rest.

use super::features::HybridScorer;
use super::index::HybridIndex;
use super::model::{HybridGlobal, HybridParameters, HybridVocabulary};
use super::ranker_training::fit_ranker;
use super::replay::{self, HybridRanker, REPLAY_POINTS_PER_VIRTUAL_WORKER, ReplayedUser};
use super::term_extraction::extract_terms;
use super::window_features::{self, DailyLikes, FeatureWindows};
use super::{HybridOptions, MODEL_COUNT};
use crate::part::{self, GlobalPart, HybridPart, ItemContent};
use async_trait::async_trait;
use bytes::Bytes;
use docent_model::{
    content::Vocabulary, embedding::PcaProjection, parallel, priors::ContextLikeCounts, ranker::Ranker,
};
use docent_placement::hash::fingerprint;
use docent_train::algorithm::{EvaluationRanker, WorkerTrainer};
use docent_train::blob::BlobContent;
use docent_train::message::{AlgorithmMessage, EncodedMessage, MatrixSide, PartialSums};
use docent_train::shuffle::ItemSide;
use docent_train::worker::{ItemNumbering, PartWriter, PublishedOutput, TrainingSession, VirtualWorkerStates};
use docent_train::{
    PartSink, PublishedPart, SLOTS_PER_VIRTUAL_WORKER, TrainError, TrainResponse, VIRTUAL_WORKERS, WorkerAssignment,
    wire,
};
use docent_types::{ItemId, item::Item};
use futures::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

/// Blobs that a host reads at a time.
const MAX_CONCURRENT_PULLS: usize = 4;

/// A phase of the hybrid itself, in their order. The answer is `Exchanged` unless another is named.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum HybridRequest {
    /// Has a user host make [`HybridBlob::DailyLikes`], if a declared feature needs them.
    CountDailyLikes,
    /// Has an owner make [`HybridBlob::Part`].
    AssembleParts,
    /// Has a user host make [`HybridBlob::ContextUserCounts`].
    CountContextUsers,
    /// Has a user host make [`HybridBlob::ContextLikes`].
    ShareContextLikes,
    /// Has the lead make [`HybridBlob::Global`], given that of iALS.
    BuildGlobalPart { factors: Vec<u8>, scoring: Box<HybridScorer> },
    /// Has a user host load the version and make [`HybridBlob::Examples`]; `items` are those of each virtual worker.
    Replay { items: Vec<u32> },
    /// Has the lead learn the ranker, which is the answer.
    FitRanker,
    /// Gives a user host the rankers to measure each half of its users by.
    SetRankers(Box<[Ranker; 2]>),
    /// Has an owner store its parts. Answer: `Published`.
    Publish,
}

impl AlgorithmMessage for HybridRequest {
    const KIND: &'static str = "hybrid phase";
}

/// Data that hosts read of one another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum HybridBlob {
    /// From a user host: its likes of a virtual worker's items, by item and day.
    DailyLikes(u16),
    /// From an owner: the [`HybridPart`] of a virtual worker.
    Part(u16),
    /// From a user host: the number of its users with each cue.
    ContextUserCounts,
    /// From a user host: its likes under the cues that enough users share.
    ContextLikes,
    /// From the lead: the global part.
    Global,
    /// From a user host: a [`ReplayedUser`] for each replayed user of a virtual worker.
    Examples(u16),
}

impl AlgorithmMessage for HybridBlob {
    const KIND: &'static str = "hybrid blob";
}

/// The host that does what cannot be split. Any would come to the same bytes.
pub(super) fn chief_worker(hosts: &WorkerAssignment) -> u64 {
    hosts.items[0]
}

/// The parts of an attempt's models, by virtual worker and model.
#[derive(Default)]
struct HybridJobState(Mutex<BTreeMap<(u16, u8), Vec<u8>>>);

/// Puts the parts of one model on the shelf.
struct HybridJobStatePartSink(Arc<HybridJobState>, u8);

impl PartSink for HybridJobStatePartSink {
    fn put(&self, parts: &mut dyn Iterator<Item = (PublishedPart, Vec<u8>)>) -> Result<(), TrainError> {
        for (part, bytes) in parts {
            self.0.0.lock().extend(part.slots.map(|(first, _)| ((first / SLOTS_PER_VIRTUAL_WORKER, self.1), bytes)));
        }
        Ok(())
    }
}

/// A host's side of a run.
pub(super) struct HybridWorker {
    session: Arc<TrainingSession>,
    options: Arc<HybridOptions>,
    model: Arc<dyn WorkerTrainer>,
    job_state: Arc<HybridJobState>,
    blobs: Mutex<BTreeMap<HybridBlob, Bytes>>,
    counts: Mutex<Arc<ContextLikeCounts>>,
    index: Mutex<Option<Arc<HybridIndex>>>,
    rankers: Mutex<Option<[Ranker; 2]>>,
}

fn too_early() -> TrainError {
    TrainError::out_of_order("of a hybrid", "an earlier phase comes first")
}

impl HybridWorker {
    pub(super) fn new(model: Arc<dyn WorkerTrainer>, session: Arc<TrainingSession>) -> Result<Self, TrainError> {
        let (own, shelf) = (Arc::new(HybridOptions::read(&session.request.algorithm)?), session.shared_job_state()?);
        Ok(Self {
            session,
            options: own,
            model,
            job_state: shelf,
            blobs: Mutex::default(),
            counts: Mutex::default(),
            index: Mutex::default(),
            rankers: Mutex::default(),
        })
    }

    /// A blob of each virtual worker from its host, in their order, read on the compute thread.
    async fn gather<T: Send + 'static>(
        &self,
        hosts: &[u64],
        blob: fn(u16) -> HybridBlob,
        read: fn(&[u8]) -> Result<T, part::PartFormatError>,
    ) -> Result<Vec<T>, TrainError> {
        let one = |vworker: u16| async move {
            let node = hosts[usize::from(vworker)];
            let bytes = self.session.pull(node, blob(vworker)).await?;
            let read = self.session.compute(move || read(&bytes)).await?;
            read.map_err(|error| TrainError::Malformed { node, reason: error.to_string() })
        };
        stream::iter(0..VIRTUAL_WORKERS).map(one).buffered(MAX_CONCURRENT_PULLS).try_collect().await
    }

    /// The sum of all user hosts' counts.
    async fn sum_context_counts(&self, blob: HybridBlob) -> Result<ContextLikeCounts, TrainError> {
        let mut sum = ContextLikeCounts::default();
        for node in self.session.request.assignment.user_nodes() {
            let bytes = self.session.pull(node, blob).await?;
            sum = self.session.compute(move || part::decode_exact(&bytes).map(|of_host| sum.merge(of_host))).await??;
        }
        Ok(sum)
    }

    /// Counts this host's likes by cue.
    async fn count_context_users(&self) -> Result<(), TrainError> {
        let (users, own) = (self.session.users()?, self.options.clone());
        let counts = Arc::new(self.session.compute(move || replay::count_context_likes(&users.side, &own)).await?);
        *self.counts.lock() = counts.clone();
        let users = self.session.compute(move || wire::encode(&counts.without_likes())).await?;
        self.blobs.lock().insert(HybridBlob::ContextUserCounts, users.into());
        Ok(())
    }

    /// The likes under a rare cue are one person's history, and stay here.
    async fn share_context_likes(&self) -> Result<(), TrainError> {
        let (all, own) = (self.sum_context_counts(HybridBlob::ContextUserCounts).await?, self.counts.lock().clone());
        let shared = self.session.compute(move || wire::encode(&own.select_frequent(&all))).await?;
        self.blobs.lock().insert(HybridBlob::ContextLikes, shared.into());
        Ok(())
    }

    async fn count_daily_likes(&self) -> Result<(), TrainError> {
        if !window_features::has_item_features(&self.session.item_input()?.schema().features) {
            return Ok(());
        }
        let users = self.session.users()?;
        let work = move || {
            let mut days = window_features::count_daily_likes(&users.side.timelines);
            let blob = |vworker| {
                (HybridBlob::DailyLikes(vworker), wire::encode(&days.remove(&vworker).unwrap_or_default()).into())
            };
            (0..VIRTUAL_WORKERS).map(blob).collect::<Vec<_>>()
        };
        let blobs = self.session.compute(work).await?;
        self.blobs.lock().extend(blobs);
        Ok(())
    }

    /// The likes of this owner's items by day, summed over all user hosts.
    async fn sum_daily_likes(&self, side: &ItemSide) -> Result<DailyLikes, TrainError> {
        let mut sum = DailyLikes::new();
        for node in self.session.request.assignment.user_nodes() {
            for (vworker, _) in &side.virtual_workers {
                let bytes = self.session.pull(node, HybridBlob::DailyLikes(*vworker)).await?;
                sum = self
                    .session
                    .compute(move || {
                        part::decode_exact(&bytes).map(|days| window_features::merge_daily_likes(sum, days))
                    })
                    .await??;
            }
        }
        Ok(sum)
    }

    async fn assemble_parts(&self) -> Result<(), TrainError> {
        let (side, input, shelf) = (self.session.items()?, self.session.item_input()?, self.job_state.clone());
        let (vworkers, schema, threads) = (side.virtual_workers.clone(), input.schema(), self.session.threads());
        let is_replayed = self.session.request.hold_out.is_some();
        let days = if window_features::has_item_features(&schema.features) {
            self.sum_daily_likes(&side).await?
        } else {
            DailyLikes::new()
        };
        let part = move |(vworker, rows): (u16, Range<usize>)| {
            let describe = |item: &Item| extract_terms(item, &schema.attributes.items, &schema.features);
            let ids = side.items[rows].iter().map(|(_, id)| &**id);
            let places: BTreeMap<&str, usize> = ids.clone().zip(0..).collect();
            let activity: Vec<_> = ids
                .clone()
                .map(|id| window_features::item_activity(&days, id, &schema.features, is_replayed))
                .collect();
            // The bytes must not depend on whether an item's stub had arrived at the cut.
            let stubs = ids.map(|id| ItemId::new(id).map(|id| describe(&Item::stub(id))));
            let mut descriptions: Vec<ItemContent> = stubs.collect::<Result<_, _>>()?;
            input.visit_items(vworker, &mut |item| {
                places.get(item.item_id.as_str()).into_iter().for_each(|at| descriptions[*at] = describe(item));
            })?;

            let models: Option<Vec<_>> =
                (0..MODEL_COUNT).map(|model| shelf.0.lock().get(&(vworker, model)).cloned()).collect();
            Ok((
                HybridBlob::Part(vworker),
                HybridPart::encode_from_parts(&models.ok_or_else(too_early)?, &descriptions, &activity).into(),
            ))
        };
        let parts = self.session.compute(move || parallel::map(threads, vworkers, part)).await?;
        // Other owners may still be reading this host's days.
        self.blobs.lock().extend(parts.into_iter().collect::<Result<Vec<_>, TrainError>>()?);
        self.job_state.0.lock().clear();
        Ok(())
    }

    async fn build_global_part(&self, factors: Vec<u8>, scoring: HybridScorer) -> Result<(), TrainError> {
        let (session, has_clock, trend_days) = (&self.session, self.options.time_context, self.options.trend_days);
        let read = |bytes: &[u8]| {
            let HybridPart { rows, contents: descriptions, activity, .. } = HybridPart::decode(bytes)?;
            Ok((rows, descriptions, activity.iter().filter_map(|days| Some(days.last()?.0)).max()))
        };
        let mut parts = self.gather(&session.request.assignment.items, HybridBlob::Part, read).await?;
        let (schema, counts) =
            (session.item_input()?.schema(), self.sum_context_counts(HybridBlob::ContextLikes).await?);
        let work = move || {
            let embeddings = parts.iter().flat_map(|(_, descriptions, _)| descriptions).map(|of| &of.embedding);
            let projection = PcaProjection::fit(embeddings);
            let with_embedding = |description: ItemContent| description.all_terms(&projection);
            let terms: Vec<_> = parts
                .iter_mut()
                .flat_map(|(_, descriptions, _)| std::mem::take(descriptions))
                .map(with_embedding)
                .collect();
            let rows = parts.iter().flat_map(|(rows, ..)| rows.vectors.chunks_exact(rows.dim.into()));
            let vocabulary = Vocabulary::fit(&terms.iter().zip(rows).collect::<Vec<_>>());
            let positives =
                parts.iter().flat_map(|(rows, ..)| &rows.items).map(|row| (fingerprint(&row.id), row.positives));
            let end_day = parts.iter().filter_map(|(.., last_day)| *last_day).max().unwrap_or(0);
            let (declared, windows) =
                (schema.attributes.items.clone(), FeatureWindows { features: schema.features.clone(), end_day });
            let lexicon = HybridVocabulary {
                attribute_types: declared,
                projection,
                vocabulary,
                priors: counts.fit(&positives.collect()),
                has_clock,
                trend_days,
                windows,
            };
            HybridGlobal { vocabulary: lexicon, scoring, factors }.encode()
        };
        let global = session.compute(work).await?.map_err(part::PartFormatError::into_diverged)?;
        self.blobs.lock().insert(HybridBlob::Global, global.into());
        Ok(())
    }

    async fn replay(&self, order: &ItemNumbering) -> Result<(), TrainError> {
        let (session, own, input) = (&self.session, self.options.clone(), self.session.user_input()?);
        let measure = session
            .prepare_evaluation(order, REPLAY_POINTS_PER_VIRTUAL_WORKER as u32 * u32::from(VIRTUAL_WORKERS))
            .await?;
        let global = session.pull(chief_worker(&session.request.assignment), HybridBlob::Global).await?;
        let parts = self.gather(&session.request.assignment.items, HybridBlob::Part, HybridPart::decode).await?;
        let work = move || {
            let index =
                HybridIndex::from_training_snapshot(HybridParameters::new(HybridGlobal::decode(&global)?)?, parts)?;
            let examples = measure.users.side.virtual_workers.iter().map(|(vworker, rows)| {
                let replayed =
                    replay::replay_virtual_worker(&index, (&measure, &*input), (*vworker, rows.clone()), &own)?;
                Ok((HybridBlob::Examples(*vworker), Bytes::from(wire::encode(&replayed))))
            });
            examples.collect::<Result<Vec<_>, TrainError>>().map(|examples| (examples, index))
        };
        let (examples, index) = session.compute(work).await??;
        self.blobs.lock().extend(examples);
        *self.index.lock() = Some(Arc::new(index));
        Ok(())
    }

    async fn fit_ranker(&self) -> Result<TrainResponse, TrainError> {
        let (session, own) = (&self.session, self.options.clone());
        let users = self
            .gather(&session.request.assignment.users, HybridBlob::Examples, part::decode_exact::<Vec<ReplayedUser>>)
            .await?;
        let (users, threads, stop) =
            (Vec::from_iter(users.into_iter().flatten()), session.threads(), session.stop.clone());
        Ok(TrainResponse::Algorithm(
            session.compute(move || fit_ranker(users, &own, threads, &stop)).await??.to_encoded(),
        ))
    }

    async fn store_parts(&self) -> Result<TrainResponse, TrainError> {
        let (writer, blobs) = (self.session.part_writer()?, self.blobs.lock().clone());
        let work = move || {
            writer.write_parts(|vworker, _| {
                Ok((blobs.get(&HybridBlob::Part(vworker)).ok_or_else(too_early)?.to_vec(), ()))
            })
        };
        let stored = self.session.compute(work).await??;
        Ok(TrainResponse::Published { parts: stored.into_iter().map(|(part, ())| part).collect() })
    }
}

#[async_trait]
impl WorkerTrainer for HybridWorker {
    async fn run_phase(&self, phase: &EncodedMessage) -> Result<TrainResponse, TrainError> {
        if !phase.is::<HybridRequest>() {
            return self.model.run_phase(phase).await;
        }
        match phase.decode()? {
            HybridRequest::CountDailyLikes => self.count_daily_likes().await?,
            HybridRequest::AssembleParts => self.assemble_parts().await?,
            HybridRequest::CountContextUsers => self.count_context_users().await?,
            HybridRequest::ShareContextLikes => self.share_context_likes().await?,
            HybridRequest::BuildGlobalPart { factors, scoring } => self.build_global_part(factors, *scoring).await?,
            HybridRequest::Replay { items } => self.replay(&ItemNumbering::new(&items)?).await?,
            HybridRequest::FitRanker => return self.fit_ranker().await,
            HybridRequest::SetRankers(rankers) if rankers.iter().all(Ranker::is_valid) => {
                *self.rankers.lock() = Some(*rankers)
            }
            HybridRequest::SetRankers(_) => {
                return Err(TrainError::Diverged("a number of the ranker is not finite".into()));
            }
            HybridRequest::Publish => return self.store_parts().await,
        }
        Ok(self.session.exchanged_response())
    }

    async fn serve_blob(&self, blob: &EncodedMessage) -> Result<BlobContent, TrainError> {
        if !blob.is::<HybridBlob>() {
            return self.model.serve_blob(blob).await;
        }
        self.blobs.lock().get(&blob.decode::<HybridBlob>()?).cloned().map(BlobContent::from).ok_or_else(too_early)
    }

    async fn build_ranker(&self, _: &ItemNumbering) -> Result<Arc<dyn EvaluationRanker>, TrainError> {
        let (index, rankers) = self.index.lock().clone().zip(self.rankers.lock().clone()).ok_or_else(too_early)?;
        Ok(Arc::new(HybridRanker { index, rankers }))
    }

    async fn publish(&self, mut writer: PartWriter) -> Result<PublishedOutput, TrainError> {
        writer.sink =
            Arc::new(HybridJobStatePartSink(self.job_state.clone(), self.session.request.key.run % MODEL_COUNT));
        self.model.publish(writer).await
    }

    async fn initialize_items(&self, items: Arc<ItemSide>) -> Result<PartialSums, TrainError> {
        self.model.initialize_items(items).await
    }

    async fn restore(
        &self,
        step: u32,
        users: VirtualWorkerStates,
        items: VirtualWorkerStates,
        order: ItemNumbering,
    ) -> Result<PartialSums, TrainError> {
        self.model.restore(step, users, items, order).await
    }

    fn checkpoint(&self, side: MatrixSide, vworker: u16, step: u32) -> Result<Bytes, TrainError> {
        self.model.checkpoint(side, vworker, step)
    }

    fn final_step(&self, vworker: u16) -> Option<u32> {
        self.model.final_step(vworker)
    }
}
