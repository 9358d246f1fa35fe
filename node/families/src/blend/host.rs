//! A blend on a host: the model of each run is trained by its own family, and leaves its ranking or its parts on a shelf.

use super::rank::{Blended, Chosen, Models};
use crate::part;
use async_trait::async_trait;
use bytes::Bytes;
use docent_model::blend::{Blend, Weights};
use docent_train::blob::Content;
use docent_train::family::{Host, Ranking};
use docent_train::link::ItemSide;
use docent_train::message::{Message, Opaque, Side, Sums};
use docent_train::worker::{Order, Published, Session, States, Writer};
use docent_train::{Error, PartInfo, PartSink, TrainResponse};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A phase of the blend itself.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Request {
    /// Keeps what ranks by this run's model, for the blend that it is part of. Answer: `Exchanged`.
    Rank {
        /// Items of each virtual worker.
        items: Vec<u32>,
    },
    /// Scores what the models of a blend find for users with something held out. Answer: `Stepped` with the sums of the graph filter's
    /// best scores (`docent_model::blend::Bests`).
    Candidates {
        /// Items of each virtual worker.
        items: Vec<u32>,
        /// As in `Evaluate`.
        users_max: u32,
    },
    /// By how much proposed weights are ahead of a blend's. Answer: `Stepped` with users, sum and squares of each proposal.
    Gains {
        /// The blend as it is.
        blend: Blend,
        /// One weight a channel.
        proposals: Vec<Vec<Weights>>,
        /// The users who are asked ([`docent_model::blend::search::half_of`]); none: all.
        half: Option<u8>,
    },
    /// Makes the host rank by these blends, one for each half of the users. Answer: `Done`.
    Adopt { blends: [Blend; 2] },
    /// As `Publish`, but keeps the parts for the blend that they are part of. Answer: `Published`.
    Shelve,
    /// Writes this owner's parts of a blend. Answer: `Published`.
    Compose,
}

impl Message for Request {
    const KIND: &'static str = "blend phase";
}

/// As [`PartInfo`] has them.
type Slots = Option<(u16, u16)>;

/// The leavings of an attempt's runs.
#[derive(Default)]
struct Shelf {
    /// Keyed by run number.
    rankings: Mutex<BTreeMap<u8, Arc<dyn Ranking>>>,
    /// By slots: the graph filter's, then the other model's.
    parts: Mutex<BTreeMap<Slots, [Option<Vec<u8>>; 2]>>,
}

/// Puts the parts of a run on the shelf.
struct Shelving(Arc<Shelf>, u8);

impl PartSink for Shelving {
    fn put(&self, parts: &mut dyn Iterator<Item = (PartInfo, Vec<u8>)>) -> Result<(), Error> {
        let Shelving(shelf, run) = self;
        parts.for_each(|(part, bytes)| {
            shelf.parts.lock().entry(part.slots).or_default()[usize::from(run % 2)] = Some(bytes)
        });
        Ok(())
    }
}

impl Shelf {
    fn models(&self) -> Result<Models, Error> {
        let models: Vec<_> = self.rankings.lock().values().cloned().collect();
        models.try_into().map_err(|_| Error::out_of_turn("to blend", "both models are ranked first"))
    }

    /// Takes the parts of both models for a virtual worker, and makes one of them.
    fn compose(&self, vworker: u16) -> Result<Vec<u8>, Error> {
        let Some([Some(neighbours), Some(rows)]) = self.parts.lock().remove(&Some(Writer::slots(vworker))) else {
            return Err(Error::out_of_turn("to compose", "both models are shelved first"));
        };
        let (neighbours, rows) = (part::Neighbours::decode(&neighbours)?, part::Items::decode(&rows)?);
        part::Blended { neighbours, rows }.encode().map_err(part::Error::diverged)
    }
}

/// A host's side of a run.
pub(super) struct Blending {
    session: Arc<Session>,
    model: Arc<dyn Host>,
    shelf: Arc<Shelf>,
    /// The candidates that weights are found on.
    chosen: Mutex<Option<Arc<Chosen>>>,
    adopted: Mutex<Option<[Blend; 2]>>,
}

impl Blending {
    pub(super) fn new(model: Arc<dyn Host>, session: Arc<Session>) -> Result<Self, Error> {
        let shelf: Arc<Shelf> = session.shared()?;
        if session.open.hold_out.is_none() {
            // Measuring is over, and a ranking is as large as its model.
            shelf.rankings.lock().clear();
        }
        Ok(Self { session, model, shelf, chosen: Mutex::default(), adopted: Mutex::default() })
    }

    async fn own_phase(&self, request: Request) -> Result<TrainResponse, Error> {
        let (session, shelf, run) = (&self.session, self.shelf.clone(), self.session.open.key.run);
        match request {
            Request::Rank { items } => {
                let ranking = self.model.ranking(&Order::new(&items)?).await?;
                shelf.rankings.lock().insert(run, ranking);
                Ok(session.exchanged())
            }
            Request::Candidates { items, users_max } => {
                let (measure, models) = (session.measure(&Order::new(&items)?, users_max).await?, shelf.models()?);
                let (chosen, sums) = session.compute(move || Chosen::new(&models, &measure)).await??;
                *self.chosen.lock() = Some(Arc::new(chosen));
                Ok(session.stepped(sums))
            }
            Request::Gains { blend, proposals, half } => {
                let (chosen, threads) = (self.chosen.lock().clone(), session.threads());
                let chosen = chosen.ok_or_else(|| Error::out_of_turn("to weigh", "candidates come first"))?;
                Ok(session.stepped(session.compute(move || chosen.gains(&blend, &proposals, half, threads)).await??))
            }
            Request::Adopt { blends } => {
                blends.iter().try_for_each(Blend::validate)?;
                *self.adopted.lock() = Some(blends);
                Ok(TrainResponse::Done)
            }
            Request::Shelve => {
                let mut writer = session.writer()?;
                writer.sink = Arc::new(Shelving(shelf, run));
                session.publish(writer).await
            }
            Request::Compose => {
                let writer = session.writer()?;
                let stored =
                    session.compute(move || writer.each(|vworker, _| Ok((shelf.compose(vworker)?, ())))).await??;
                Ok(TrainResponse::Published { parts: stored.into_iter().map(|(part, ())| part).collect() })
            }
        }
    }
}

#[async_trait]
impl Host for Blending {
    async fn link(&self, items: Arc<ItemSide>) -> Result<Sums, Error> {
        self.model.link(items).await
    }

    async fn phase(&self, phase: &Opaque) -> Result<TrainResponse, Error> {
        if phase.is::<Request>() { self.own_phase(phase.read()?).await } else { self.model.phase(phase).await }
    }

    async fn serve(&self, blob: &Opaque) -> Result<Content, Error> {
        self.model.serve(blob).await
    }

    fn checkpoint(&self, side: Side, vworker: u16, step: u32) -> Result<Bytes, Error> {
        self.model.checkpoint(side, vworker, step)
    }

    fn settled(&self, vworker: u16) -> Option<u32> {
        self.model.settled(vworker)
    }

    async fn restore(&self, step: u32, users: States, items: States, order: Order) -> Result<Sums, Error> {
        self.model.restore(step, users, items, order).await
    }

    async fn ranking(&self, _: &Order) -> Result<Arc<dyn Ranking>, Error> {
        let blends = self.adopted.lock().clone().ok_or_else(|| Error::out_of_turn("to rank", "weights come first"))?;
        Ok(Arc::new(Blended { blends, models: self.shelf.models()?, chosen: self.chosen.lock().take() }))
    }

    async fn publish(&self, writer: Writer) -> Result<Published, Error> {
        self.model.publish(writer).await
    }
}
