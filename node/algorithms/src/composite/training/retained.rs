//! The model parts that an owner keeps in memory from one run of an attempt to the next.

use crate::channels::EarlierParts;
use crate::part::CompositePart;
use async_trait::async_trait;
use bytes::Bytes;
use docent_train::worker::TrainingSession;
use docent_train::{PartSink, PublishedPart, SLOTS_PER_VIRTUAL_WORKER, TrainError, WorkerAssignment};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Encoded parts, by virtual worker and by the index of their channel among the trained ones.
type PartsByChannel = BTreeMap<(u16, usize), Bytes>;

/// What earlier runs of an attempt retain for later ones.
#[derive(Default)]
pub(super) struct RetainedParts {
    /// The parts of the version that is being trained, until they are combined.
    pub(super) parts: Mutex<PartsByChannel>,
    /// The parts from which a later run continues.
    earlier: Mutex<PartsByChannel>,
}

impl RetainedParts {
    /// Keeps a channel's new parts for its refit.
    pub(super) fn keep_for_refit(&self, channel: usize) {
        let parts = self.parts.lock();
        let of_channel = parts.iter().filter(|((_, index), _)| *index == channel);
        self.earlier.lock().extend(of_channel.map(|(key, bytes)| (*key, bytes.clone())));
    }

    /// Frees the parts from which a channel has continued.
    pub(super) fn release_earlier(&self, channel: usize) {
        self.earlier.lock().retain(|(_, index), _| *index != channel);
    }
}

/// Retains one channel's parts instead of storing them.
pub(super) struct RetainingPartSink {
    pub(super) retained: Arc<RetainedParts>,
    pub(super) channel: usize,
}

impl PartSink for RetainingPartSink {
    fn put(&self, parts: &mut dyn Iterator<Item = (PublishedPart, Vec<u8>)>) -> Result<(), TrainError> {
        for (part, mut bytes) in parts {
            if let Some((first_slot, _)) = part.slots {
                bytes.shrink_to_fit();
                self.retained.parts.lock().insert((first_slot / SLOTS_PER_VIRTUAL_WORKER, self.channel), bytes.into());
            }
        }
        Ok(())
    }
}

/// The parts from which the channel of one run continues.
pub(in crate::composite) struct EarlierChannelParts {
    session: Arc<TrainingSession>,
    retained: Arc<RetainedParts>,
    channel: usize,
}

impl EarlierChannelParts {
    pub(in crate::composite) fn new(session: Arc<TrainingSession>, channel: usize) -> Result<Self, TrainError> {
        let retained = session.shared_job_state()?;
        Ok(Self { session, retained, channel })
    }

    async fn fetch_part(&self, virtual_worker: u16) -> Result<Bytes, TrainError> {
        let retained = self.retained.earlier.lock().get(&(virtual_worker, self.channel)).cloned();
        match retained {
            Some(part) => Ok(part),
            None if self.session.request.is_incremental() => self.fetch_from_parent(virtual_worker).await,
            None => Err(TrainError::out_of_order("refit a channel", "its evaluation run has not been trained")),
        }
    }

    /// Reads one of the parent's parts, and retains the data of this channel and of the later ones.
    async fn fetch_from_parent(&self, virtual_worker: u16) -> Result<Bytes, TrainError> {
        let stored = Bytes::from(self.session.fetch_parent_part(virtual_worker).await?);
        let retained = self.retained.clone();
        let own_channel = self.channel;
        let work = move || {
            let channels = CompositePart::decode(&stored)?.channels;
            let mut earlier = retained.earlier.lock();
            for (channel, bytes) in channels.iter().enumerate().skip(own_channel) {
                // A copy can be freed as soon as its channel has been updated.
                earlier.insert((virtual_worker, channel), Bytes::copy_from_slice(bytes));
            }
            let part = earlier.get(&(virtual_worker, own_channel)).cloned();
            part.ok_or_else(|| TrainError::Input("the version to continue from has other channels".into()))
        };
        self.session.compute(work).await?
    }
}

#[async_trait]
impl EarlierParts for EarlierChannelParts {
    async fn fetch(&self) -> Result<Vec<Bytes>, TrainError> {
        let owners = &self.session.request.assignment.items;
        let mut parts = Vec::new();
        for virtual_worker in WorkerAssignment::virtual_workers_on(owners, self.session.node()) {
            parts.push(self.fetch_part(virtual_worker).await?);
        }
        Ok(parts)
    }

    fn release(&self) {
        self.retained.release_earlier(self.channel);
    }
}
