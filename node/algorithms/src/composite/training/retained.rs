//! The model parts that an owner keeps from one run of an attempt to the next.

use super::retained_bytes::RetainedBytes;
use crate::channels::EarlierParts;
use crate::composite::CompositePreset;
use crate::part::{ChannelSections, CompositePart, ItemActivity};
use async_trait::async_trait;
use bytes::Bytes;
use docent_train::worker::TrainingSession;
use docent_train::{PartSink, PublishedPart, SLOTS_PER_VIRTUAL_WORKER, TrainError, WorkerAssignment};
use docent_types::scratch::ScratchSpace;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Encoded parts, by virtual worker and by the name of their channel.
type PartsByChannel = BTreeMap<(u16, &'static str), RetainedBytes>;

/// A [`CompositePart`] that waits to be indexed or stored.
#[derive(Clone)]
pub(super) struct AssembledPart {
    pub(super) channels: Vec<(&'static str, RetainedBytes)>,
    pub(super) activity: Vec<ItemActivity>,
    pub(super) repeaters: Vec<u32>,
}

impl AssembledPart {
    /// Returns the size of the channels' parts.
    pub(super) fn channel_bytes(&self) -> usize {
        self.channels.iter().map(|(_, section)| section.size_bytes()).sum()
    }

    /// Empties the section of a channel.
    pub(super) fn clear_channel(&mut self, channel: &str) {
        for (name, section) in &mut self.channels {
            if *name == channel {
                *section = RetainedBytes::InMemory(Bytes::new());
            }
        }
    }

    /// Reads the channels' parts. May block.
    pub(super) fn load(self) -> Result<CompositePart, TrainError> {
        let mut channels = ChannelSections::default();
        for (name, section) in self.channels {
            channels.insert(name, section.load()?);
        }
        Ok(CompositePart { channels, activity: self.activity, repeaters: self.repeaters })
    }
}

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
    pub(super) fn keep_for_refit(&self, channel: &str) {
        let parts = self.parts.lock();
        let of_channel = parts.iter().filter(|((_, name), _)| *name == channel);
        self.earlier.lock().extend(of_channel.map(|(key, bytes)| (*key, bytes.clone())));
    }

    /// Frees the parts from which a channel has continued.
    pub(super) fn release_earlier(&self, channel: &str) {
        self.earlier.lock().retain(|(_, name), _| *name != channel);
    }
}

/// Retains one channel's parts instead of storing them.
pub(super) struct RetainingPartSink {
    pub(super) retained: Arc<RetainedParts>,
    pub(super) channel: &'static str,
    pub(super) scratch: Arc<dyn ScratchSpace>,
}

impl PartSink for RetainingPartSink {
    fn put(&self, parts: &mut dyn Iterator<Item = (PublishedPart, Vec<u8>)>) -> Result<(), TrainError> {
        for (part, bytes) in parts {
            if let Some((first_slot, _)) = part.slots {
                let bytes = RetainedBytes::spill(&*self.scratch, bytes.into());
                self.retained.parts.lock().insert((first_slot / SLOTS_PER_VIRTUAL_WORKER, self.channel), bytes);
            }
        }
        Ok(())
    }
}

/// The parts of a channel that an earlier run has trained for the same version. There are none if no run has.
pub(in crate::composite) struct TrainedChannelParts {
    session: Arc<TrainingSession>,
    retained: Arc<RetainedParts>,
    channel: &'static str,
}

impl TrainedChannelParts {
    pub(in crate::composite) fn new(session: Arc<TrainingSession>, channel: &'static str) -> Result<Self, TrainError> {
        Ok(Self { retained: session.shared_job_state()?, session, channel })
    }
}

#[async_trait]
impl EarlierParts for TrainedChannelParts {
    async fn fetch(&self) -> Result<Vec<Bytes>, TrainError> {
        let mut parts = self.retained.parts.lock().clone();
        parts.retain(|(_, channel), _| *channel == self.channel);
        self.session.compute(move || parts.values().map(RetainedBytes::load).collect()).await?
    }
}

/// The parts from which the channel of one run continues.
pub(in crate::composite) struct EarlierChannelParts {
    session: Arc<TrainingSession>,
    retained: Arc<RetainedParts>,
    preset: CompositePreset,
    channel: &'static str,
}

impl EarlierChannelParts {
    pub(in crate::composite) fn new(
        session: Arc<TrainingSession>,
        preset: CompositePreset,
        channel: &'static str,
    ) -> Result<Self, TrainError> {
        let retained = session.shared_job_state()?;
        Ok(Self { session, retained, preset, channel })
    }

    async fn fetch_part(&self, virtual_worker: u16) -> Result<RetainedBytes, TrainError> {
        let retained = self.retained.earlier.lock().get(&(virtual_worker, self.channel)).cloned();
        match retained {
            Some(part) => Ok(part),
            None if self.session.request.is_incremental() => self.fetch_from_parent(virtual_worker).await,
            None => Err(TrainError::out_of_order("refit a channel", "its evaluation run has not been trained")),
        }
    }

    /// Reads one of the parent's parts, and retains the data of this channel and of the later ones.
    async fn fetch_from_parent(&self, virtual_worker: u16) -> Result<RetainedBytes, TrainError> {
        let stored = Bytes::from(self.session.fetch_parent_part(virtual_worker).await?);
        let retained = self.retained.clone();
        let preset = self.preset;
        let own_channel = self.channel;
        let scratch = self.session.scratch_space();
        let work = move || {
            let channels = CompositePart::decode(&stored)?.channels;
            let names = preset.trained_channels().map(|channel| channel.name());
            for name in names.skip_while(|name| *name != own_channel) {
                if let Some(bytes) = channels.get(name) {
                    let section = RetainedBytes::spill(&*scratch, bytes.clone());
                    retained.earlier.lock().insert((virtual_worker, name), section);
                }
            }
            let part = retained.earlier.lock().get(&(virtual_worker, own_channel)).cloned();
            part.ok_or_else(|| {
                TrainError::Input(format!("the version to continue from lacks the channel {own_channel:?}"))
            })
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
        self.session
            .compute(move || parts.iter().map(RetainedBytes::load).collect::<Result<Vec<Bytes>, TrainError>>())
            .await?
    }

    fn release(&self) {
        self.retained.release_earlier(self.channel);
    }
}
