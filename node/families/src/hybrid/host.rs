//! A hybrid on a host. Each run's model is trained by its own family and publishes to a shelf; the last run does the rest.

use super::describe::describe;
use super::features::Scoring;
use super::index::HybridIndex;
use super::learn::learn;
use super::replay::{self, MOMENTS, Ranked, Replayed};
use super::version::{HybridGlobal, Lexicon, Version};
use super::windows::{self, Days, Windows};
use super::{MODELS, Own};
use crate::part::{self, Description, Global, Pieces};
use async_trait::async_trait;
use bytes::Bytes;
use docent_model::{content::Vocabulary, embedding::Projection, parallel, priors::Counts, ranker::Ranker};
use docent_placement::hash::fingerprint;
use docent_train::blob::Content;
use docent_train::family::{Host, Ranking};
use docent_train::link::ItemSide;
use docent_train::message::{Message, Opaque, Side, Sums};
use docent_train::worker::{Order, Published, Session, States, Writer};
use docent_train::{Error, Hosts, PartInfo, PartSink, SLOTS_OF_VWORKER, TrainResponse, VWORKERS, wire};
use docent_types::{ItemId, item::Item};
use futures::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

/// Blobs that a host reads at a time.
const PULLS_MAX: usize = 4;

/// A phase of the hybrid itself, in their order. The answer is `Exchanged` unless another is named.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Request {
    /// Has a user host make [`Blob::Days`], if a declared feature needs them.
    Date,
    /// Has an owner make [`Blob::Part`].
    Assemble,
    /// Has a user host make [`Blob::CueUsers`].
    Count,
    /// Has a user host make [`Blob::Cues`].
    Share,
    /// Has the lead make [`Blob::Global`], given that of iALS.
    Survey { factors: Vec<u8>, scoring: Box<Scoring> },
    /// Has a user host load the version and make [`Blob::Examples`]; `items` are those of each virtual worker.
    Replay { items: Vec<u32> },
    /// Has the lead learn the ranker, which is the answer.
    Learn,
    /// Gives a user host the rankers to measure each half of its users by.
    Adopt(Box<[Ranker; 2]>),
    /// Has an owner store its parts. Answer: `Published`.
    Publish,
}

impl Message for Request {
    const KIND: &'static str = "hybrid phase";
}

/// Data that hosts read of one another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Blob {
    /// From a user host: its likes of a virtual worker's items, by item and day.
    Days(u16),
    /// From an owner: the [`Pieces`] of a virtual worker.
    Part(u16),
    /// From a user host: the number of its users with each cue.
    CueUsers,
    /// From a user host: its likes under the cues that enough users share.
    Cues,
    /// From the lead: the global part.
    Global,
    /// From a user host: a [`Replayed`] for each replayed user of a virtual worker.
    Examples(u16),
}

impl Message for Blob {
    const KIND: &'static str = "hybrid blob";
}

/// The host that does what cannot be split. Any would come to the same bytes.
pub(super) fn lead(hosts: &Hosts) -> u64 {
    hosts.items[0]
}

/// The parts of an attempt's models, by virtual worker and model.
#[derive(Default)]
struct Shelf(Mutex<BTreeMap<(u16, u8), Vec<u8>>>);

/// Puts the parts of one model on the shelf.
struct Shelving(Arc<Shelf>, u8);

impl PartSink for Shelving {
    fn put(&self, parts: &mut dyn Iterator<Item = (PartInfo, Vec<u8>)>) -> Result<(), Error> {
        for (part, bytes) in parts {
            self.0.0.lock().extend(part.slots.map(|(first, _)| ((first / SLOTS_OF_VWORKER, self.1), bytes)));
        }
        Ok(())
    }
}

/// A host's side of a run.
pub(super) struct Assembling {
    session: Arc<Session>,
    own: Arc<Own>,
    model: Arc<dyn Host>,
    shelf: Arc<Shelf>,
    blobs: Mutex<BTreeMap<Blob, Bytes>>,
    counts: Mutex<Arc<Counts>>,
    index: Mutex<Option<Arc<HybridIndex>>>,
    rankers: Mutex<Option<[Ranker; 2]>>,
}

fn too_early() -> Error {
    Error::out_of_turn("of a hybrid", "an earlier phase comes first")
}

impl Assembling {
    pub(super) fn new(model: Arc<dyn Host>, session: Arc<Session>) -> Result<Self, Error> {
        let (own, shelf) = (Arc::new(Own::read(&session.open.algorithm)?), session.shared()?);
        Ok(Self {
            session,
            own,
            model,
            shelf,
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
        blob: fn(u16) -> Blob,
        read: fn(&[u8]) -> Result<T, part::Error>,
    ) -> Result<Vec<T>, Error> {
        let one = |vworker: u16| async move {
            let node = hosts[usize::from(vworker)];
            let bytes = self.session.pull(node, blob(vworker)).await?;
            let read = self.session.compute(move || read(&bytes)).await?;
            read.map_err(|error| Error::Malformed { node, reason: error.to_string() })
        };
        stream::iter(0..VWORKERS).map(one).buffered(PULLS_MAX).try_collect().await
    }

    /// The sum of all user hosts' counts.
    async fn counts(&self, blob: Blob) -> Result<Counts, Error> {
        let mut sum = Counts::default();
        for node in self.session.open.hosts.user_nodes() {
            let bytes = self.session.pull(node, blob).await?;
            sum = self.session.compute(move || part::whole(&bytes).map(|of_host| sum.merged(of_host))).await??;
        }
        Ok(sum)
    }

    /// Counts this host's likes by cue.
    async fn count(&self) -> Result<(), Error> {
        let (users, own) = (self.session.users()?, self.own.clone());
        let counts = Arc::new(self.session.compute(move || replay::cued_likes(&users.side, &own)).await?);
        *self.counts.lock() = counts.clone();
        let users = self.session.compute(move || wire::encode(&counts.without_likes())).await?;
        self.blobs.lock().insert(Blob::CueUsers, users.into());
        Ok(())
    }

    /// The likes under a rare cue are one person's history, and stay here.
    async fn share(&self) -> Result<(), Error> {
        let (all, own) = (self.counts(Blob::CueUsers).await?, self.counts.lock().clone());
        let shared = self.session.compute(move || wire::encode(&own.common_in(&all))).await?;
        self.blobs.lock().insert(Blob::Cues, shared.into());
        Ok(())
    }

    async fn date(&self) -> Result<(), Error> {
        if !windows::has_items(&self.session.item_input()?.declared().features) {
            return Ok(());
        }
        let users = self.session.users()?;
        let work = move || {
            let mut days = windows::days(&users.side.timelines);
            let blob = |vworker| (Blob::Days(vworker), wire::encode(&days.remove(&vworker).unwrap_or_default()).into());
            (0..VWORKERS).map(blob).collect::<Vec<_>>()
        };
        let blobs = self.session.compute(work).await?;
        self.blobs.lock().extend(blobs);
        Ok(())
    }

    /// The likes of this owner's items by day, summed over all user hosts.
    async fn days(&self, side: &ItemSide) -> Result<Days, Error> {
        let mut sum = Days::new();
        for node in self.session.open.hosts.user_nodes() {
            for (vworker, _) in &side.vworkers {
                let bytes = self.session.pull(node, Blob::Days(*vworker)).await?;
                sum =
                    self.session.compute(move || part::whole(&bytes).map(|days| windows::merged(sum, days))).await??;
            }
        }
        Ok(sum)
    }

    async fn assemble(&self) -> Result<(), Error> {
        let (side, input, shelf) = (self.session.items()?, self.session.item_input()?, self.shelf.clone());
        let (vworkers, schema, threads) = (side.vworkers.clone(), input.declared(), self.session.threads());
        let is_replayed = self.session.open.hold_out.is_some();
        let days = if windows::has_items(&schema.features) { self.days(&side).await? } else { Days::new() };
        let part = move |(vworker, rows): (u16, Range<usize>)| {
            let describe = |item: &Item| describe(item, &schema.attributes.items, &schema.features);
            let ids = side.items[rows].iter().map(|(_, id)| &**id);
            let places: BTreeMap<&str, usize> = ids.clone().zip(0..).collect();
            let activity: Vec<_> =
                ids.clone().map(|id| windows::activity(&days, id, &schema.features, is_replayed)).collect();
            // The bytes must not depend on whether an item's stub had arrived at the cut.
            let stubs = ids.map(|id| ItemId::new(id).map(|id| describe(&Item::stub(id))));
            let mut descriptions: Vec<Description> = stubs.collect::<Result<_, _>>()?;
            input.visit(vworker, &mut |item| {
                places.get(item.item_id.as_str()).into_iter().for_each(|at| descriptions[*at] = describe(item));
            })?;

            let models: Option<Vec<_>> =
                (0..MODELS).map(|model| shelf.0.lock().get(&(vworker, model)).cloned()).collect();
            Ok((Blob::Part(vworker), Pieces::join(&models.ok_or_else(too_early)?, &descriptions, &activity).into()))
        };
        let parts = self.session.compute(move || parallel::map(threads, vworkers, part)).await?;
        // Other owners may still be reading this host's days.
        self.blobs.lock().extend(parts.into_iter().collect::<Result<Vec<_>, Error>>()?);
        self.shelf.0.lock().clear();
        Ok(())
    }

    async fn survey(&self, factors: Vec<u8>, scoring: Scoring) -> Result<(), Error> {
        let (session, has_clock, trend_days) = (&self.session, self.own.clock, self.own.trend_days);
        let read = |bytes: &[u8]| {
            let Pieces { rows, descriptions, activity, .. } = Pieces::decode(bytes)?;
            Ok((rows, descriptions, activity.iter().filter_map(|days| Some(days.last()?.0)).max()))
        };
        let mut parts = self.gather(&session.open.hosts.items, Blob::Part, read).await?;
        let (schema, counts) = (session.item_input()?.declared(), self.counts(Blob::Cues).await?);
        let work = move || {
            let embeddings = parts.iter().flat_map(|(_, descriptions, _)| descriptions).map(|of| &of.embedding);
            let projection = Projection::fit(embeddings);
            let with_embedding = |description: Description| description.all_terms(&projection);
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
                (schema.attributes.items.clone(), Windows { features: schema.features.clone(), end_day });
            let lexicon = Lexicon {
                declared,
                projection,
                vocabulary,
                priors: counts.fit(&positives.collect()),
                has_clock,
                trend_days,
                windows,
            };
            HybridGlobal { lexicon, scoring, factors }.encode()
        };
        let global = session.compute(work).await?.map_err(part::Error::diverged)?;
        self.blobs.lock().insert(Blob::Global, global.into());
        Ok(())
    }

    async fn replay(&self, order: &Order) -> Result<(), Error> {
        let (session, own, input) = (&self.session, self.own.clone(), self.session.user_input()?);
        let measure = session.measure(order, MOMENTS as u32 * u32::from(VWORKERS)).await?;
        let global = session.pull(lead(&session.open.hosts), Blob::Global).await?;
        let parts = self.gather(&session.open.hosts.items, Blob::Part, Pieces::decode).await?;
        let work = move || {
            let index = HybridIndex::at_cut(Version::new(HybridGlobal::decode(&global)?)?, parts)?;
            let examples = measure.users.side.vworkers.iter().map(|(vworker, rows)| {
                let replayed = replay::vworker(&index, (&measure, &*input), (*vworker, rows.clone()), &own)?;
                Ok((Blob::Examples(*vworker), Bytes::from(wire::encode(&replayed))))
            });
            examples.collect::<Result<Vec<_>, Error>>().map(|examples| (examples, index))
        };
        let (examples, index) = session.compute(work).await??;
        self.blobs.lock().extend(examples);
        *self.index.lock() = Some(Arc::new(index));
        Ok(())
    }

    async fn learn(&self) -> Result<TrainResponse, Error> {
        let (session, own) = (&self.session, self.own.clone());
        let users = self.gather(&session.open.hosts.users, Blob::Examples, part::whole::<Vec<Replayed>>).await?;
        let (users, threads, stop) =
            (Vec::from_iter(users.into_iter().flatten()), session.threads(), session.stop.clone());
        Ok(TrainResponse::Family(session.compute(move || learn(users, &own, threads, &stop)).await??.opaque()))
    }

    async fn store(&self) -> Result<TrainResponse, Error> {
        let (writer, blobs) = (self.session.writer()?, self.blobs.lock().clone());
        let work =
            move || writer.each(|vworker, _| Ok((blobs.get(&Blob::Part(vworker)).ok_or_else(too_early)?.to_vec(), ())));
        let stored = self.session.compute(work).await??;
        Ok(TrainResponse::Published { parts: stored.into_iter().map(|(part, ())| part).collect() })
    }
}

#[async_trait]
impl Host for Assembling {
    async fn phase(&self, phase: &Opaque) -> Result<TrainResponse, Error> {
        if !phase.is::<Request>() {
            return self.model.phase(phase).await;
        }
        match phase.read()? {
            Request::Date => self.date().await?,
            Request::Assemble => self.assemble().await?,
            Request::Count => self.count().await?,
            Request::Share => self.share().await?,
            Request::Survey { factors, scoring } => self.survey(factors, *scoring).await?,
            Request::Replay { items } => self.replay(&Order::new(&items)?).await?,
            Request::Learn => return self.learn().await,
            Request::Adopt(rankers) if rankers.iter().all(Ranker::is_valid) => *self.rankers.lock() = Some(*rankers),
            Request::Adopt(_) => return Err(Error::Diverged("a number of the ranker is not finite".into())),
            Request::Publish => return self.store().await,
        }
        Ok(self.session.exchanged())
    }

    async fn serve(&self, blob: &Opaque) -> Result<Content, Error> {
        if !blob.is::<Blob>() {
            return self.model.serve(blob).await;
        }
        self.blobs.lock().get(&blob.read::<Blob>()?).cloned().map(Content::from).ok_or_else(too_early)
    }

    async fn ranking(&self, _: &Order) -> Result<Arc<dyn Ranking>, Error> {
        let (index, rankers) = self.index.lock().clone().zip(self.rankers.lock().clone()).ok_or_else(too_early)?;
        Ok(Arc::new(Ranked { index, rankers }))
    }

    async fn publish(&self, mut writer: Writer) -> Result<Published, Error> {
        writer.sink = Arc::new(Shelving(self.shelf.clone(), self.session.open.key.run % MODELS));
        self.model.publish(writer).await
    }

    async fn link(&self, items: Arc<ItemSide>) -> Result<Sums, Error> {
        self.model.link(items).await
    }

    async fn restore(&self, step: u32, users: States, items: States, order: Order) -> Result<Sums, Error> {
        self.model.restore(step, users, items, order).await
    }

    fn checkpoint(&self, side: Side, vworker: u16, step: u32) -> Result<Bytes, Error> {
        self.model.checkpoint(side, vworker, step)
    }

    fn settled(&self, vworker: u16) -> Option<u32> {
        self.model.settled(vworker)
    }
}
