//! Encodes and stores an owner's model parts.
use super::session::TrainingSession;
use crate::{PartSink, PublishedPart, SLOTS_PER_VIRTUAL_WORKER, TrainError, TrainResponse, shuffle::ItemSide};
use bytes::Bytes;
use docent_model::parallel;
use docent_runtime::task_output::TaskOutput;
use std::{
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

/// The number of parts that are written concurrently. A disk syncs several files in little more time than one.
const MAX_CONCURRENT_WRITES: usize = 8;

/// Writes an owner's model parts. It blocks, so it must be used on the compute thread.
pub struct PartWriter {
    pub items: Arc<ItemSide>,
    /// The node's part store, unless an algorithm replaces it to intercept the parts.
    pub sink: Arc<dyn PartSink>,
    node: u64,
    threads: usize,
    stop: Arc<AtomicBool>,
}

/// The result of publishing on one owner.
pub struct PublishedOutput {
    pub parts: Vec<PublishedPart>,
    /// This owner's input to the global part. The driver reads it as [`crate::message::BlobId::Summary`].
    pub summary: Bytes,
}

/// A model part that is ready to be stored.
struct EncodedPart {
    part: PublishedPart,
    bytes: Vec<u8>,
    extra: TaskOutput,
}

/// Encodes the part of a virtual worker from a range of rows; see `write_parts`.
type EncodePart<'a> = dyn Fn(u16, &Range<usize>) -> Result<(Vec<u8>, TaskOutput), TrainError> + Sync + 'a;

impl TrainingSession {
    /// Asks the algorithm to write this owner's parts.
    pub async fn publish(&self, writer: PartWriter) -> Result<TrainResponse, TrainError> {
        let PublishedOutput { parts, summary } = self.trainer()?.publish(writer).await?;
        self.state().summary = Some(summary);
        Ok(TrainResponse::Published { parts })
    }

    /// Returns a writer to the node's part store.
    pub fn part_writer(&self) -> Result<PartWriter, TrainError> {
        Ok(PartWriter {
            items: self.items()?,
            sink: self.context.dependencies.sink.clone(),
            node: self.node(),
            threads: self.threads(),
            stop: self.stop.clone(),
        })
    }
}

impl PartWriter {
    /// Returns the slots of a virtual worker as `[first, end)`.
    pub fn slots(virtual_worker: u16) -> (u16, u16) {
        (virtual_worker * SLOTS_PER_VIRTUAL_WORKER, (virtual_worker + 1) * SLOTS_PER_VIRTUAL_WORKER)
    }

    /// Encodes and stores one part for each of this owner's virtual workers. Encoding and writing overlap.
    ///
    /// `encode(virtual_worker, rows)` returns the part's bytes and an extra value of the caller's choice. The parts are
    /// returned with their extra values, sorted by slot.
    pub fn write_parts<R: Send + 'static>(
        &self,
        encode: impl Fn(u16, &Range<usize>) -> Result<(Vec<u8>, R), TrainError> + Sync,
    ) -> Result<Vec<(PublishedPart, R)>, TrainError> {
        let parts = self.encode_and_store(&|virtual_worker, rows| {
            let (bytes, extra) = encode(virtual_worker, rows)?;
            Ok((bytes, TaskOutput::new(extra)))
        })?;
        Ok(parts.into_iter().map(|(part, extra)| (part, extra.into_inner())).collect())
    }

    fn encode_and_store(&self, encode: &EncodePart<'_>) -> Result<Vec<(PublishedPart, TaskOutput)>, TrainError> {
        let batches = parallel::map_and_consume(
            self.threads,
            MAX_CONCURRENT_WRITES,
            self.items.virtual_workers.iter().collect(),
            |(virtual_worker, rows): &(u16, Range<usize>)| {
                if self.stop.load(Ordering::Relaxed) {
                    return Err(TrainError::Cancelled);
                }
                let (bytes, extra) = encode(*virtual_worker, rows)?;
                let part =
                    PublishedPart::from_bytes(&bytes, Some(Self::slots(*virtual_worker)), rows.len() as u64, self.node);
                Ok(EncodedPart { part, bytes, extra })
            },
            |encoded: &mut dyn Iterator<Item = Result<EncodedPart, TrainError>>| self.store(encoded),
        );

        let mut stored = Vec::new();
        for batch in batches {
            stored.extend(batch?);
        }
        stored.sort_unstable_by_key(|(part, _)| part.slots);
        Ok(stored)
    }

    /// Passes parts to the sink as they are encoded, and stops at the first one that failed to encode.
    fn store(
        &self,
        encoded: &mut dyn Iterator<Item = Result<EncodedPart, TrainError>>,
    ) -> Result<Vec<(PublishedPart, TaskOutput)>, TrainError> {
        let mut stored = Vec::new();
        let mut encode_error = None;
        let mut parts = encoded.map_while(|result| match result {
            Ok(EncodedPart { part, bytes, extra }) => {
                stored.push((part.clone(), extra));
                Some((part, bytes))
            }
            Err(error) => {
                encode_error = Some(error);
                None
            }
        });
        self.sink.put(&mut parts)?;
        encode_error.map_or(Ok(stored), Err)
    }
}
