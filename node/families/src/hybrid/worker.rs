//! The worker's side of a hybrid. Each run's channel is trained by its own algorithm, and its parts are retained in the
//! job state. The session of the last run combines them and runs the hybrid's own phases.

use super::features::HybridScorer;
use super::index::HybridIndex;
use super::model::{HybridGlobal, HybridParameters, HybridVocabulary};
use super::ranker_training::fit_ranker;
use super::replay::{self, HybridRanker, REPLAY_POINTS_PER_VIRTUAL_WORKER, ReplayedUser};
use super::term_extraction::extract_terms;
use super::window_features::{self, DailyLikes, FeatureWindows};
use super::{HybridOptions, TrainedChannel};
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
    ItemInput, PartSink, PublishedPart, SLOTS_PER_VIRTUAL_WORKER, TrainError, TrainResponse, VIRTUAL_WORKERS,
    WorkerAssignment, wire,
};
use docent_types::{ItemId, item::Item, schema::Schema};
use futures::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

/// The number of blobs that a worker pulls concurrently.
const MAX_CONCURRENT_PULLS: usize = 4;

/// The hybrid's own phases, in the order in which they run. The response is `Exchanged` unless stated otherwise.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum HybridRequest {
    /// Asks a user worker to build [`HybridBlob::DailyLikes`], if a window feature needs them.
    CountDailyLikes,
    /// Asks an owner to build [`HybridBlob::Part`].
    AssembleParts,
    /// Asks a user worker to build [`HybridBlob::ContextUserCounts`].
    CountContextUsers,
    /// Asks a user worker to build [`HybridBlob::ContextLikes`].
    ShareContextLikes,
    /// Asks the chief worker to build [`HybridBlob::Global`]. `factors` is the global part of iALS.
    BuildGlobalPart { factors: Vec<u8>, scoring: Box<HybridScorer> },
    /// Asks a user worker to load the version and build [`HybridBlob::Examples`]. `items` is the number of items in
    /// each virtual worker.
    Replay { items: Vec<u32> },
    /// Asks the chief worker to fit the ranker. The response is the fitted ranker.
    FitRanker,
    /// Gives a user worker the rankers with which to evaluate each half of its users.
    SetRankers(Box<[Ranker; 2]>),
    /// Asks an owner to store its parts. The response is `Published`.
    Publish,
}

impl AlgorithmMessage for HybridRequest {
    const KIND: &'static str = "hybrid phase";
}

/// The blobs that workers pull from each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum HybridBlob {
    /// Served by a user worker: its users' likes of one virtual worker's items, by item and day.
    DailyLikes(u16),
    /// Served by an owner: the [`HybridPart`] of a virtual worker.
    Part(u16),
    /// Served by a user worker: the number of its users that have each context feature.
    ContextUserCounts,
    /// Served by a user worker: its users' likes under the context features that enough users share.
    ContextLikes,
    /// Served by the chief worker: the global part.
    Global,
    /// Served by a user worker: a [`ReplayedUser`] for each replayed user of a virtual worker.
    Examples(u16),
}

impl AlgorithmMessage for HybridBlob {
    const KIND: &'static str = "hybrid blob";
}

/// Returns the worker that runs the steps that are not distributed. Any worker would produce the same bytes.
pub(super) fn chief_worker(assignment: &WorkerAssignment) -> u64 {
    assignment.items[0]
}

/// What earlier runs of an attempt retain for the last one.
#[derive(Default)]
struct HybridJobState {
    /// The encoded parts, by virtual worker and channel.
    parts: Mutex<BTreeMap<(u16, TrainedChannel), Vec<u8>>>,
}

/// Retains one channel's parts in the job state.
struct HybridJobStatePartSink {
    job_state: Arc<HybridJobState>,
    channel: TrainedChannel,
}

impl PartSink for HybridJobStatePartSink {
    fn put(&self, parts: &mut dyn Iterator<Item = (PublishedPart, Vec<u8>)>) -> Result<(), TrainError> {
        for (part, bytes) in parts {
            if let Some((first_slot, _)) = part.slots {
                self.job_state.parts.lock().insert((first_slot / SLOTS_PER_VIRTUAL_WORKER, self.channel), bytes);
            }
        }
        Ok(())
    }
}

/// What the chief worker needs of one virtual worker's part to build the global part.
struct PartSummary {
    rows: part::VectorPart,
    contents: Vec<ItemContent>,
    /// The last day on which any of the items was liked.
    last_day: Option<u32>,
}

impl PartSummary {
    fn decode(bytes: &[u8]) -> Result<Self, part::PartFormatError> {
        let HybridPart { rows, contents, activity, .. } = HybridPart::decode(bytes)?;
        let last_day = activity.iter().filter_map(|days| days.last()).map(|(day, _)| *day).max();
        Ok(Self { rows, contents, last_day })
    }
}

/// One worker's state during one run of a hybrid.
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
    TrainError::out_of_order("run a phase of the hybrid", "an earlier phase has not run yet")
}

/// Extracts the content of the items with these `ids` from one virtual worker's metadata.
fn extract_contents(
    input: &dyn ItemInput,
    schema: &Schema,
    virtual_worker: u16,
    ids: &[&str],
) -> Result<Vec<ItemContent>, TrainError> {
    // An item without metadata gets the content of a stub, so that the model does not depend on whether its stub had
    // reached the item shard when the training snapshot was taken.
    let mut contents = Vec::with_capacity(ids.len());
    for id in ids {
        contents.push(extract_terms(&Item::stub(ItemId::new(id)?), &schema.attributes.items, &schema.features));
    }
    let indexes: BTreeMap<&str, usize> = ids.iter().copied().zip(0..).collect();
    input.visit_items(virtual_worker, &mut |item| {
        if let Some(index) = indexes.get(item.item_id.as_str()) {
            contents[*index] = extract_terms(item, &schema.attributes.items, &schema.features);
        }
    })?;
    Ok(contents)
}

impl HybridWorker {
    pub(super) fn new(model: Arc<dyn WorkerTrainer>, session: Arc<TrainingSession>) -> Result<Self, TrainError> {
        let options = Arc::new(HybridOptions::read(&session.request.algorithm)?);
        let job_state = session.shared_job_state()?;
        Ok(Self {
            session,
            options,
            model,
            job_state,
            blobs: Mutex::default(),
            counts: Mutex::default(),
            index: Mutex::default(),
            rankers: Mutex::default(),
        })
    }

    /// Pulls one blob per virtual worker from its node in `nodes`, and decodes it on the compute thread. The results
    /// are in the order of the virtual workers.
    async fn gather<T: Send + 'static>(
        &self,
        nodes: &[u64],
        blob: fn(u16) -> HybridBlob,
        decode: fn(&[u8]) -> Result<T, part::PartFormatError>,
    ) -> Result<Vec<T>, TrainError> {
        let pulls = stream::iter(0..VIRTUAL_WORKERS).map(|virtual_worker: u16| async move {
            let node = nodes[usize::from(virtual_worker)];
            let bytes = self.session.pull(node, blob(virtual_worker)).await?;
            let decoded = self.session.compute(move || decode(&bytes)).await?;
            decoded.map_err(|error| TrainError::Malformed { node, reason: error.to_string() })
        });
        pulls.buffered(MAX_CONCURRENT_PULLS).try_collect().await
    }

    /// Pulls `blob` from every user worker and sums the counts.
    async fn sum_context_counts(&self, blob: HybridBlob) -> Result<ContextLikeCounts, TrainError> {
        let mut sum = ContextLikeCounts::default();
        for node in self.session.request.assignment.user_nodes() {
            let bytes = self.session.pull(node, blob).await?;
            sum = self.session.compute(move || part::decode_exact(&bytes).map(|counts| sum.merge(counts))).await??;
        }
        Ok(sum)
    }

    /// Counts this worker's likes by context feature, and serves the number of users per feature.
    async fn count_context_users(&self) -> Result<(), TrainError> {
        let users = self.session.users()?;
        let options = self.options.clone();
        let counts = Arc::new(self.session.compute(move || replay::count_context_likes(&users.side, &options)).await?);
        *self.counts.lock() = counts.clone();
        let users = self.session.compute(move || wire::encode(&counts.without_likes())).await?;
        self.blobs.lock().insert(HybridBlob::ContextUserCounts, users.into());
        Ok(())
    }

    /// Serves the likes under the context features that enough users share. Those under a rare feature would reveal one
    /// person's history, so they stay on this worker.
    async fn share_context_likes(&self) -> Result<(), TrainError> {
        let user_counts = self.sum_context_counts(HybridBlob::ContextUserCounts).await?;
        let local_counts = self.counts.lock().clone();
        let shared = self.session.compute(move || wire::encode(&local_counts.select_frequent(&user_counts))).await?;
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
            let mut blobs = Vec::with_capacity(usize::from(VIRTUAL_WORKERS));
            for virtual_worker in 0..VIRTUAL_WORKERS {
                let encoded = wire::encode(&days.remove(&virtual_worker).unwrap_or_default());
                blobs.push((HybridBlob::DailyLikes(virtual_worker), Bytes::from(encoded)));
            }
            blobs
        };
        let blobs = self.session.compute(work).await?;
        self.blobs.lock().extend(blobs);
        Ok(())
    }

    /// Returns the daily likes of this owner's items, summed over all user workers.
    async fn sum_daily_likes(&self, side: &ItemSide) -> Result<DailyLikes, TrainError> {
        let mut sum = DailyLikes::new();
        for node in self.session.request.assignment.user_nodes() {
            for (virtual_worker, _) in &side.virtual_workers {
                let bytes = self.session.pull(node, HybridBlob::DailyLikes(*virtual_worker)).await?;
                let merge =
                    move || part::decode_exact(&bytes).map(|days| window_features::merge_daily_likes(sum, days));
                sum = self.session.compute(merge).await??;
            }
        }
        Ok(sum)
    }

    /// Combines the channels' parts with the items' content and activity into one [`HybridPart`] per virtual worker.
    async fn assemble_parts(&self) -> Result<(), TrainError> {
        let side = self.session.items()?;
        let input = self.session.item_input()?;
        let schema = input.schema();
        let is_replayed = self.session.request.hold_out.is_some();
        let days = if window_features::has_item_features(&schema.features) {
            self.sum_daily_likes(&side).await?
        } else {
            DailyLikes::new()
        };

        let job_state = self.job_state.clone();
        let virtual_workers = side.virtual_workers.clone();
        let threads = self.session.threads();
        let work = move || {
            parallel::map(threads, virtual_workers, |(virtual_worker, rows): (u16, Range<usize>)| {
                let ids: Vec<&str> = side.items[rows].iter().map(|(_, id)| &**id).collect();
                let activity: Vec<_> = ids
                    .iter()
                    .map(|id| window_features::item_activity(&days, id, &schema.features, is_replayed))
                    .collect();
                let contents = extract_contents(&*input, &schema, virtual_worker, &ids)?;
                let mut channel_parts = Vec::new();
                for channel in TrainedChannel::ALL {
                    channel_parts
                        .push(job_state.parts.lock().get(&(virtual_worker, channel)).cloned().ok_or_else(too_early)?);
                }
                let bytes = HybridPart::encode_from_parts(&channel_parts, &contents, &activity);
                Ok((HybridBlob::Part(virtual_worker), Bytes::from(bytes)))
            })
        };
        let parts = self.session.compute(work).await?.into_iter().collect::<Result<Vec<_>, TrainError>>()?;
        // The existing blobs stay, because other owners may still be pulling this worker's daily likes.
        self.blobs.lock().extend(parts);
        self.job_state.parts.lock().clear();
        Ok(())
    }

    /// Fits the vocabulary and the context priors on all items, and encodes the global part.
    async fn build_global_part(&self, factors: Vec<u8>, scoring: HybridScorer) -> Result<(), TrainError> {
        let session = &self.session;
        let mut parts = self.gather(&session.request.assignment.items, HybridBlob::Part, PartSummary::decode).await?;
        let schema = session.item_input()?.schema();
        let counts = self.sum_context_counts(HybridBlob::ContextLikes).await?;
        let options = self.options.clone();
        let work = move || {
            let embeddings = parts.iter().flat_map(|part| &part.contents).map(|content| &content.embedding);
            let projection = PcaProjection::fit(embeddings);
            let contents = parts.iter_mut().flat_map(|part| std::mem::take(&mut part.contents));
            let terms: Vec<_> = contents.map(|content| content.all_terms(&projection)).collect();
            let rows = parts.iter().flat_map(|part| part.rows.vectors.chunks_exact(part.rows.dim.into()));
            let term_vocabulary = Vocabulary::fit(&terms.iter().zip(rows).collect::<Vec<_>>());

            let items = parts.iter().flat_map(|part| &part.rows.items);
            let positives = items.map(|item| (fingerprint(&item.id), item.positives)).collect();
            let end_day = parts.iter().filter_map(|part| part.last_day).max().unwrap_or(0);
            let vocabulary = HybridVocabulary {
                attribute_types: schema.attributes.items.clone(),
                projection,
                vocabulary: term_vocabulary,
                priors: counts.fit(&positives),
                has_clock: options.time_context,
                trend_days: options.trend_days,
                windows: FeatureWindows { features: schema.features.clone(), end_day },
            };
            HybridGlobal { vocabulary, scoring, factors }.encode()
        };
        let global = session.compute(work).await?.map_err(part::PartFormatError::into_diverged)?;
        self.blobs.lock().insert(HybridBlob::Global, global.into());
        Ok(())
    }

    /// Loads the whole version into one index, and replays this worker's users against it.
    async fn replay(&self, numbering: &ItemNumbering) -> Result<(), TrainError> {
        let session = &self.session;
        let options = self.options.clone();
        let input = session.user_input()?;
        let users_max = REPLAY_POINTS_PER_VIRTUAL_WORKER as u32 * u32::from(VIRTUAL_WORKERS);
        let evaluation = session.prepare_evaluation(numbering, users_max).await?;
        let global = session.pull(chief_worker(&session.request.assignment), HybridBlob::Global).await?;
        let parts = self.gather(&session.request.assignment.items, HybridBlob::Part, HybridPart::decode).await?;
        let work = move || {
            let index =
                HybridIndex::from_training_snapshot(HybridParameters::new(HybridGlobal::decode(&global)?)?, parts)?;
            let examples = evaluation.users.side.virtual_workers.iter().map(|(virtual_worker, rows)| {
                let replayed = replay::replay_virtual_worker(
                    &index,
                    (&evaluation, &*input),
                    (*virtual_worker, rows.clone()),
                    &options,
                )?;
                Ok((HybridBlob::Examples(*virtual_worker), Bytes::from(wire::encode(&replayed))))
            });
            examples.collect::<Result<Vec<_>, TrainError>>().map(|examples| (examples, index))
        };
        let (examples, index) = session.compute(work).await??;
        self.blobs.lock().extend(examples);
        *self.index.lock() = Some(Arc::new(index));
        Ok(())
    }

    /// Pulls the examples of all user workers and fits the ranker.
    async fn fit_ranker(&self) -> Result<TrainResponse, TrainError> {
        let user_nodes = &self.session.request.assignment.users;
        let batches = self.gather(user_nodes, HybridBlob::Examples, part::decode_exact::<Vec<ReplayedUser>>).await?;
        let users: Vec<ReplayedUser> = batches.into_iter().flatten().collect();
        let options = self.options.clone();
        let threads = self.session.threads();
        let stop = self.session.stop.clone();
        let fitted = self.session.compute(move || fit_ranker(users, &options, threads, &stop)).await??;
        Ok(TrainResponse::Algorithm(fitted.to_encoded()))
    }

    /// Stores the parts that [`Self::assemble_parts`] built.
    async fn store_parts(&self) -> Result<TrainResponse, TrainError> {
        let writer = self.session.part_writer()?;
        let blobs = self.blobs.lock().clone();
        let work = move || {
            writer.write_parts(|virtual_worker, _| {
                let bytes = blobs.get(&HybridBlob::Part(virtual_worker)).ok_or_else(too_early)?;
                Ok((bytes.to_vec(), ()))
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
                return Err(TrainError::Diverged("a weight of the ranker is not finite".into()));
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
        let index = self.index.lock().clone().ok_or_else(too_early)?;
        let rankers = self.rankers.lock().clone().ok_or_else(too_early)?;
        Ok(Arc::new(HybridRanker { index, rankers }))
    }

    async fn publish(&self, mut writer: PartWriter) -> Result<PublishedOutput, TrainError> {
        let channel = TrainedChannel::for_run(self.session.request.key.run);
        writer.sink = Arc::new(HybridJobStatePartSink { job_state: self.job_state.clone(), channel });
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
        numbering: ItemNumbering,
    ) -> Result<PartialSums, TrainError> {
        self.model.restore(step, users, items, numbering).await
    }

    fn checkpoint(&self, side: MatrixSide, virtual_worker: u16, step: u32) -> Result<Bytes, TrainError> {
        self.model.checkpoint(side, virtual_worker, step)
    }

    fn final_step(&self, virtual_worker: u16) -> Option<u32> {
        self.model.final_step(virtual_worker)
    }
}
