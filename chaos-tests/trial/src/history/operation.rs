//! Client calls and their outcomes.

use crate::name::{Group, Member, Position};
use crate::text::named;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// One call of one client.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Operation {
    /// An id that is unique within the history.
    pub id: u64,
    /// The caller. A client waits for a response before its next call. The events of one batch are separate operations
    /// with identical times.
    pub client: u32,
    pub gateway: Member,
    pub call: Call,
    pub called_us: u64,
    /// The time at which the response arrived or the call timed out; `None` if the run ended first.
    #[serde(default)]
    pub returned_us: Option<u64>,
    pub outcome: Outcome,
}

impl Operation {
    /// Returns the time of the acknowledgement, by which the call has definitely taken effect, or `None` if there was
    /// none.
    pub fn acked_us(&self) -> Option<u64> {
        matches!(self.outcome, Outcome::Ok(_)).then_some(self.returned_us).flatten()
    }

    /// Returns the response if the call succeeded.
    pub fn answer(&self) -> Option<&Answer> {
        match &self.outcome {
            Outcome::Ok(answer) => Some(answer),
            _ => None,
        }
    }

    /// Returns the recommendation if the call was a successful query.
    pub fn listing(&self) -> Option<&Listing> {
        match self.answer() {
            Some(Answer::Listing(listing)) => Some(listing),
            _ => None,
        }
    }

    /// Returns how long the client waited, or `None` if the call never returned.
    pub fn took_us(&self) -> Option<u64> {
        self.returned_us.map(|returned| returned.saturating_sub(self.called_us))
    }
}

/// A user's consent flags.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Consent {
    /// The user's events may be stored.
    pub collect: bool,
    /// Recommendations may be personalized.
    pub recommend: bool,
    /// Models may be trained on the events.
    pub train: bool,
}

impl Default for Consent {
    /// Allows everything, as for a user who has not opted out.
    fn default() -> Consent {
        Consent { collect: true, recommend: true, train: true }
    }
}

/// A client request.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "do", rename_all = "snake_case", deny_unknown_fields)]
pub enum Call {
    /// Sends one event. Resending it under the same id is a separate operation.
    Event {
        /// Identifies the event uniquely within the run.
        event_id: String,
        user: String,
        item: String,
        /// `click`, `view`, ...
        #[serde(rename = "type")]
        event_type: String,
    },
    /// Deletes an event.
    TakeBack { event_id: String, user: String },
    /// Sets all three of a user's consent flags.
    SetConsent { user: String, consent: Consent },
    /// Reads a user's consent flags.
    ReadConsent { user: String },
    /// Replaces the block list.
    SetBlocks { user: String, items: BTreeSet<String> },
    /// Reads a user's block list.
    ReadBlocks { user: String },
    /// Replaces the attributes of a user.
    PutUser { user: String, attributes: BTreeMap<String, String> },
    /// Reads a user's entire record in one call.
    ReadUser { user: String },
    /// Erases everything stored about a user.
    EraseUser { user: String },
    /// Replaces an item's metadata.
    PutItem { item: String, title: String },
    /// Reads an item.
    ReadItem { item: String },
    /// Deletes an item. It stays deleted until it is put again.
    DeleteItem { item: String },
    /// Takes an item down.
    TakeDown { item: String },
    /// Lifts an item's take-down.
    Restore { item: String },
    /// Requests recommendations for a user.
    Recommend {
        user: String,
        /// Number of items requested.
        n: u32,
        #[serde(default)]
        exclude: BTreeSet<String>,
        /// The session token of an earlier response, if the client sent one.
        #[serde(default)]
        session: Option<String>,
    },
    /// Requests items that are similar to `item`.
    Similar {
        item: String,
        /// Number of items requested.
        n: u32,
    },
    /// Requests the most popular items.
    Popular {
        /// Number of items requested.
        n: u32,
    },
    /// Sets a schema that declares only the weight of a like. Returns [`CallResponse::Schema`].
    SetSchema {
        /// The weight of a like, which must be positive.
        weight: u32,
    },
    /// Reads the schema. Returns [`CallResponse::Schema`].
    ReadSchema {},
    /// Reads the cluster metadata. Returns [`CallResponse::Catalog`].
    ReadCatalog {},
    /// Activates a model version. Returns [`CallResponse::Activated`].
    Activate { version: u64 },
    /// Reactivates the previous model version. Returns [`CallResponse::Activated`].
    RollBack {},
    /// Starts a training job.
    Train {},
}

impl Call {
    /// Returns the call's name in JSON.
    pub fn name(&self) -> &'static str {
        match self {
            Call::Event { .. } => "event",
            Call::TakeBack { .. } => "take_back",
            Call::SetConsent { .. } => "set_consent",
            Call::ReadConsent { .. } => "read_consent",
            Call::SetBlocks { .. } => "set_blocks",
            Call::ReadBlocks { .. } => "read_blocks",
            Call::PutUser { .. } => "put_user",
            Call::ReadUser { .. } => "read_user",
            Call::EraseUser { .. } => "erase_user",
            Call::PutItem { .. } => "put_item",
            Call::ReadItem { .. } => "read_item",
            Call::DeleteItem { .. } => "delete_item",
            Call::TakeDown { .. } => "take_down",
            Call::Restore { .. } => "restore",
            Call::Recommend { .. } => "recommend",
            Call::Similar { .. } => "similar",
            Call::Popular { .. } => "popular",
            Call::SetSchema { .. } => "set_schema",
            Call::ReadSchema {} => "read_schema",
            Call::ReadCatalog {} => "read_catalog",
            Call::Activate { .. } => "activate",
            Call::RollBack {} => "roll_back",
            Call::Train {} => "train",
        }
    }

    /// Returns true if the call requests recommendations.
    pub fn is_query(&self) -> bool {
        matches!(self, Call::Recommend { .. } | Call::Similar { .. } | Call::Popular { .. })
    }

    /// Returns true if the call changes no state.
    pub fn is_read(&self) -> bool {
        let reads = matches!(
            self,
            Call::ReadConsent { .. }
                | Call::ReadBlocks { .. }
                | Call::ReadUser { .. }
                | Call::ReadItem { .. }
                | Call::ReadCatalog {}
                | Call::ReadSchema {}
        );
        reads || self.is_query()
    }

    /// Returns the user that the call concerns, if any.
    pub fn user(&self) -> Option<&str> {
        match self {
            Call::Event { user, .. } | Call::SetConsent { user, .. } | Call::ReadConsent { user } => Some(user),
            Call::SetBlocks { user, .. } | Call::ReadBlocks { user } | Call::PutUser { user, .. } => Some(user),
            Call::ReadUser { user } | Call::EraseUser { user } | Call::Recommend { user, .. } => Some(user),
            Call::TakeBack { user, .. } => Some(user),
            _ => None,
        }
    }
}

/// The outcome of a call.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// The call succeeded. For a write, this is the acknowledgement.
    Ok(Answer),
    /// The call definitely had no effect.
    Rejected(Refusal),
    /// The call may have taken effect, may do so later, or may never. This covers timeouts, broken connections, and the
    /// error kinds `unknown` and `deadline_exceeded`.
    Unknown(Refusal),
}

/// The error of a failed call.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Refusal {
    /// Docent's error kind, or `timeout`, `reset` or `refused` if no response arrived.
    pub kind: String,
    /// A human-readable description.
    #[serde(default)]
    pub message: String,
    /// True if the gateway itself was down, paused or partitioned. Such an error does not count against availability.
    #[serde(default)]
    pub is_of_gateway: bool,
}

impl Refusal {
    /// Creates an error that is not attributed to a fault of the gateway.
    pub fn new(kind: impl Into<String>, message: impl Into<String>) -> Refusal {
        Refusal { kind: kind.into(), message: message.into(), is_of_gateway: false }
    }
}

named! {
    /// The status that the cluster returned for an event.
    "outcome of an event" EventOutcome {
        /// The event is new and was stored.
        Accepted = "accepted",
        /// The event was already stored.
        Duplicate = "duplicate",
        /// The event was dropped because the user opted out of collection.
        NotCollected = "not_collected",
        /// The event was dropped because it predates its user's erasure.
        Erased = "erased",
    }
}

impl EventOutcome {
    /// Returns true if the cluster has stored the event.
    pub fn is_kept(self) -> bool {
        matches!(self, EventOutcome::Accepted | EventOutcome::Duplicate)
    }
}

/// The response to a successful call.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Answer {
    /// The write was acknowledged.
    Done {},
    /// The response to [`ClientCall::Event`].
    Event {
        outcome: EventOutcome,
        /// The event's position in its shard's log.
        #[serde(default)]
        position: Option<Position>,
    },
    /// The user, item or version does not exist. This counts as a successful call.
    Absent {},
    /// The response to [`ClientCall::ReadConsent`].
    Consent(Consent),
    /// The response to [`ClientCall::ReadBlocks`].
    Blocks(BTreeSet<String>),
    /// The response to [`ClientCall::ReadUser`].
    User {
        consent: Consent,
        /// The ids of the blocked items.
        blocks: BTreeSet<String>,
        #[serde(default)]
        attributes: BTreeMap<String, String>,
        /// The number of stored events.
        events: u64,
    },
    /// The response to [`ClientCall::ReadItem`].
    Item {
        #[serde(default)]
        title: String,
        is_taken_down: bool,
        /// The number of events counted for the item.
        events: u64,
    },
    /// Recommended items.
    Listing(Listing),
    /// The response to [`ClientCall::ReadCatalog`].
    Catalog {
        /// The live model version; 0 for none.
        live_version: u64,
        /// The latest index of the cluster metadata that the node has seen.
        index: u64,
    },
    /// The response to [`ClientCall::SetSchema`] and [`ClientCall::ReadSchema`].
    Schema {
        /// The schema revision, which increases with every change.
        revision: u64,
        /// The weight of a like.
        weight: u32,
    },
    /// The response to [`ClientCall::Activate`] and [`ClientCall::RollBack`].
    Activated {
        /// The model version that is now live.
        version: u64,
        /// The epoch of the activation, which orders it among all activations.
        epoch: u64,
    },
    /// The response to [`ClientCall::Train`].
    Job { job: u64 },
}

named! {
    /// The retrieval source of a recommended item.
    "source" Source {
        /// Retrieved with the user's own vector. This is the only personalized source.
        Model = "model",
        /// Retrieved by popularity.
        Popular = "popular",
        /// Retrieved by similarity to the query's item.
        Similar = "similar",
    }
}

/// A recommended item.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Scored {
    pub id: String,
    /// Higher is better.
    pub score: f32,
    pub source: Source,
}

named! {
    /// The way in which a response is degraded.
    "degradation" Missing {
        /// A shard did not respond.
        MissingShard = "missing_shard",
        /// The user's state was unavailable, so the response is not personalized.
        UserState = "user_state",
        /// A lagging replica served the items.
        StaleItems = "stale_items",
    }
}

/// A degradation that a response reports, and the shard that caused it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Degraded {
    pub what: Missing,
    pub shard: Group,
}

/// The extent of the data on which a response is based.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Coverage {
    /// The number of shards queried.
    pub asked: u32,
    /// The number of shards that responded.
    pub answered: u32,
    /// The number of items in those shards.
    #[serde(default)]
    pub items: u64,
    #[serde(default)]
    pub degraded: Vec<Degraded>,
}

/// The response to a recommendation query.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Listing {
    /// The recommended items, best first.
    pub items: Vec<Scored>,
    /// The model version: 0 if none is live, and `None` if the response omitted it.
    pub version: Option<u64>,
    /// The shard coverage; `None` if the response omitted it.
    pub coverage: Option<Coverage>,
    /// Token for the next query.
    #[serde(default)]
    pub session: Option<String>,
    /// The expected items, if the backend can compute them by brute force from the state at the time of the query.
    #[serde(default)]
    pub oracle: Option<Vec<Scored>>,
}

impl Listing {
    /// Returns true if any item was retrieved with the user's own vector.
    pub fn is_personal(&self) -> bool {
        self.items.iter().any(|item| item.source == Source::Model)
    }

    /// Returns true if the response reports the given kind of degradation.
    pub fn misses(&self, what: Missing) -> bool {
        self.coverage.iter().flat_map(|coverage| &coverage.degraded).any(|degraded| degraded.what == what)
    }

    /// Returns true if every queried shard responded and no degradation is reported.
    pub fn is_full(&self) -> bool {
        self.coverage
            .as_ref()
            .is_some_and(|coverage| coverage.asked == coverage.answered && coverage.degraded.is_empty())
    }
}
