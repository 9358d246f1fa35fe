//! Import sources that yield a synthetic dataset directly, with the same records that `docent generate` writes to
//! files.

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
    /// Creates a source of all the dataset's events.
    pub fn new(dataset: Arc<SyntheticDataset>) -> GeneratedEventSource {
        GeneratedEventSource { total: dataset.settings().events, events: EventGenerator::new(dataset) }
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

/// An import source of synthetic items or users.
pub struct GeneratedEntitySource<T> {
    dataset: Arc<SyntheticDataset>,
    generate: fn(&SyntheticDataset, u64) -> T,
    next: u64,
    total: u64,
}

/// Returns a source of the dataset's items.
pub fn item_source(dataset: Arc<SyntheticDataset>) -> GeneratedEntitySource<Item> {
    GeneratedEntitySource { total: dataset.settings().items, dataset, generate: generate_item, next: 0 }
}

/// Returns a source of the dataset's users.
pub fn user_source(dataset: Arc<SyntheticDataset>) -> GeneratedEntitySource<User> {
    GeneratedEntitySource { total: dataset.settings().users, dataset, generate: generate_user, next: 0 }
}

fn generate_item(dataset: &SyntheticDataset, index: u64) -> Item {
    dataset.item(u32::try_from(index).expect("there are at most 20 million items"))
}

fn generate_user(dataset: &SyntheticDataset, index: u64) -> User {
    let Profile { user_id, attributes } = dataset.profile(index);
    User { user_id, attributes, consent: Some(FULL_CONSENT), ..User::default() }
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
        let record = (self.generate)(&self.dataset, self.next);
        self.next += 1;
        Ok(Some(SourceRow { line: self.next, record: Ok(record) }))
    }
}
