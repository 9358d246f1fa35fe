//! Writing an owner's parts.
use super::session::TrainingSession;
use crate::{PartSink, PublishedPart, SLOTS_PER_VIRTUAL_WORKER, TrainError, TrainResponse, shuffle::ItemSide};
use bytes::Bytes;
use docent_model::parallel;
use std::{
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

/// Parts that are on their way to the disk at a time: it makes several durable in little more time than one.
const MAX_CONCURRENT_WRITES: usize = 8;

/// Writes an owner's parts; for the compute thread.
pub struct PartWriter {
    pub items: Arc<ItemSide>,
    /// The node's own, unless a family puts another one here.
    pub sink: Arc<dyn PartSink>,
    node: u64,
    threads: usize,
    stop: Arc<AtomicBool>,
}

/// An owner's share of a model.
pub struct PublishedOutput {
    pub parts: Vec<PublishedPart>,
    /// Anything that the global part needs of this owner; the driver reads it as [`crate::message::Blob::Summary`].
    pub summary: Bytes,
}

impl TrainingSession {
    /// Has the family write this owner's parts.
    pub async fn publish(&self, writer: PartWriter) -> Result<TrainResponse, TrainError> {
        let PublishedOutput { parts, summary } = self.trainer()?.publish(writer).await?;
        self.state().summary = Some(summary);
        Ok(TrainResponse::Published { parts })
    }

    /// A writer to the node's sink.
    pub fn part_writer(&self) -> Result<PartWriter, TrainError> {
        let (sink, stop) = (self.context.dependencies.sink.clone(), self.stop.clone());
        Ok(PartWriter { items: self.items()?, sink, node: self.node(), threads: self.threads(), stop })
    }
}

impl PartWriter {
    /// The slots of a virtual worker, `[first, end)`.
    pub fn slots(vworker: u16) -> (u16, u16) {
        (vworker * SLOTS_PER_VIRTUAL_WORKER, (vworker + 1) * SLOTS_PER_VIRTUAL_WORKER)
    }

    /// Stores the part that `make` makes of each of this owner's virtual workers and their rows, while it makes the next ones. Gives what else it
    /// made, in their order.
    pub fn write_parts<R: Send>(
        &self,
        make: impl Fn(u16, &Range<usize>) -> Result<(Vec<u8>, R), TrainError> + Sync,
    ) -> Result<Vec<(PublishedPart, R)>, TrainError> {
        let make = |(vworker, range): &(u16, Range<usize>)| {
            if self.stop.load(Ordering::Relaxed) {
                return Err(TrainError::Cancelled);
            }
            let (bytes, rest) = make(*vworker, range)?;
            let info = PublishedPart::from_bytes(&bytes, Some(Self::slots(*vworker)), range.len() as u64, self.node);
            Ok((info, bytes, rest))
        };
        let store = |made: &mut dyn Iterator<Item = Result<(PublishedPart, Vec<u8>, R), TrainError>>| {
            let (mut stored, mut failed) = (Vec::new(), None);
            let mut parts = made.map_while(|made| match made {
                Ok((info, bytes, rest)) => {
                    stored.push((info.clone(), rest));
                    Some((info, bytes))
                }
                Err(error) => {
                    failed = Some(error);
                    None
                }
            });
            self.sink.put(&mut parts)?;
            failed.map_or(Ok(stored), Err)
        };
        let vworkers = self.items.virtual_workers.iter().collect();
        let stored = parallel::map_and_consume(self.threads, MAX_CONCURRENT_WRITES, vworkers, make, store);
        let mut stored = stored.into_iter().collect::<Result<Vec<_>, _>>()?.into_iter().flatten().collect::<Vec<_>>();
        stored.sort_unstable_by_key(|(info, _)| info.slots);
        Ok(stored)
    }
}
