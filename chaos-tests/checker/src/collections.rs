//! The workload of a run with several collections, as far as all backends share it.
//!
//! The default collection and a second one get the full load, with the same ids. A third is idle for long enough that
//! its Raft groups sleep. Each has its own history. Meanwhile, temporary collections are created and dropped.

use crate::history::{ClientCall, Observation};
use serde_json::{Value, json};

pub const DEFAULT_COLLECTION: &str = "default";
pub const SECOND_COLLECTION: &str = "second";
pub const IDLE_COLLECTION: &str = "idle";

/// The beginning of the id of the one item that a collection does not share with the others. Its name follows.
pub(crate) const OWN_ITEM_PREFIX: &str = "only-in-";
/// The number of users who like that item, which puts it into most lists.
const OWN_ITEM_FANS: u32 = 30;
/// The path of the only item of a temporary collection. Its title is the collection's name.
pub const MARKER_ITEM_PATH: &str = "/v1/items/marker";

/// Returns the events that make an item popular which only this collection has.
pub fn own_item_events(collection: &str) -> Vec<ClientCall> {
    let event = |number| ClientCall::Event {
        event_id: format!("fan-{number}"),
        user: format!("fan-{number}"),
        item: format!("{OWN_ITEM_PREFIX}{collection}"),
        event_type: "like".to_owned(),
    };
    (0..OWN_ITEM_FANS).map(event).collect()
}

/// A step in the life of a temporary collection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LifecycleStep {
    Create,
    PutMarker,
    /// Drops the collection, and keeps it for longer than the run lasts.
    Drop,
    Undrop,
    /// Drops the collection, and has it deleted at once.
    Delete,
}

/// The names of the temporary collections, with their steps. A client stops at the first step that fails, because that
/// may still take effect after any later one.
pub const TEMPORARY_COLLECTIONS: [(&str, &[LifecycleStep]); 4] = {
    use LifecycleStep::{Create, Delete, Drop, PutMarker, Undrop};
    [
        ("deleted", &[Create, PutMarker, Delete]),
        ("dropped", &[Create, PutMarker, Drop]),
        ("taken-back", &[Create, PutMarker, Drop, Undrop]),
        ("deleted-later", &[Create, PutMarker, Drop, Undrop, Delete]),
    ]
};

/// The HTTP request of a [`LifecycleStep`].
#[derive(Clone, Debug)]
pub struct LifecycleRequest {
    pub method: &'static str,
    pub path: String,
    pub body: Option<Value>,
}

impl LifecycleStep {
    /// Returns the request that takes this step for the collection `name`.
    pub fn request(self, name: &str) -> LifecycleRequest {
        let (method, path, body) = match self {
            LifecycleStep::Create => ("POST", "/v1/collections".to_owned(), Some(json!({ "name": name }))),
            LifecycleStep::PutMarker => {
                ("PUT", format!("{MARKER_ITEM_PATH}?collection={name}"), Some(json!({ "title": name })))
            }
            LifecycleStep::Drop => ("DELETE", format!("/v1/collections/{name}?confirm={name}&keep=7d"), None),
            LifecycleStep::Undrop => ("POST", format!("/v1/collections/{name}:undrop"), Some(json!({}))),
            LifecycleStep::Delete => ("DELETE", format!("/v1/collections/{name}?confirm={name}&keep=0s"), None),
        };
        LifecycleRequest { method, path, body }
    }

    /// Returns the record of the step's outcome. For the checker, a collection exists if its marker can be read.
    pub fn observation(self, name: &str, is_acked: bool) -> Observation {
        let object = name.to_owned();
        match self {
            LifecycleStep::Create => {
                let outcome = if is_acked { "succeeded" } else { "failed" };
                Observation::Note { text: format!("the creation of collection {name} {outcome}") }
            }
            LifecycleStep::PutMarker | LifecycleStep::Undrop if is_acked => {
                Observation::MetadataCreated { object, import_number: None }
            }
            _ => Observation::MetadataRemoved { object, is_acked },
        }
    }
}
