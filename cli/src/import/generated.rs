//! The generator as a source: what `docent generate` writes, without files in between.

use crate::generate::dataset::SyntheticDataset;
use crate::generate::events::EventGenerator;
use docent_ingest::Result;
use docent_ingest::entities::FULL_CONSENT;
use docent_ingest::row::{ImportRecord, ImportSource, SourceRow};
use docent_proto::v1::{Event, Item, Profile, User};
use std::sync::Arc;

const SOURCE_NAME: &str = "generated";

/// An import source of synthetic events.
pub struct GeneratedEventSource {
    events: EventGenerator,
    total: u64,
}

impl GeneratedEventSource {
    /// All events of a world.
    pub fn new(world: Arc<SyntheticDataset>) -> GeneratedEventSource {
        GeneratedEventSource { total: world.settings().events, events: EventGenerator::new(world) }
    }
}

impl ImportSource for GeneratedEventSource {
    type Record = Event;

    fn name(&self) -> &str {
        SOURCE_NAME
    }

    fn total_size(&self) -> u64 {
        self.total
    }

    fn position(&self) -> u64 {
        self.events.position()
    }

    fn next_row(&mut self) -> Result<Option<SourceRow<Event>>> {
        Ok(self.events.next().map(|event| SourceRow { line: self.events.position(), record: Ok(event) }))
    }
}

/// Generated items or users, by number.
pub struct GeneratedEntitySource<T> {
    dataset: Arc<SyntheticDataset>,
    generate: fn(&SyntheticDataset, u64) -> T,
    next: u64,
    total: u64,
}

/// An import source of the world's items.
pub fn item_source(world: Arc<SyntheticDataset>) -> GeneratedEntitySource<Item> {
    let make = |world: &SyntheticDataset, n: u64| world.item(u32::try_from(n).expect("at most 20 million items"));
    GeneratedEntitySource { total: world.settings().items, dataset: world, generate: make, next: 0 }
}

/// An import source of the world's users.
pub fn user_source(world: Arc<SyntheticDataset>) -> GeneratedEntitySource<User> {
    let make = |world: &SyntheticDataset, n: u64| {
        let Profile { user_id, attributes } = world.profile(n);
        User { user_id, attributes, consent: Some(FULL_CONSENT), ..User::default() }
    };
    GeneratedEntitySource { total: world.settings().users, dataset: world, generate: make, next: 0 }
}

impl<T: ImportRecord> ImportSource for GeneratedEntitySource<T> {
    type Record = T;

    fn name(&self) -> &str {
        SOURCE_NAME
    }

    fn total_size(&self) -> u64 {
        self.total
    }

    fn position(&self) -> u64 {
        self.next
    }

    fn next_row(&mut self) -> Result<Option<SourceRow<T>>> {
        if self.next == self.total {
            return Ok(None);
        }
        let thing = (self.generate)(&self.dataset, self.next);
        self.next += 1;
        Ok(Some(SourceRow { line: self.next, record: Ok(thing) }))
    }
}
