//! Client calls and their outcomes.

use super::UserListCall;
use crate::names::{GroupName, MemberName, RecordedLogPosition};
use crate::text::named;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// One call of one client.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClientOperation {
    /// An id that is unique within the history.
    pub id: u64,
    /// The caller. A client waits for a response before its next call. The events of one batch are separate operations
    /// with identical times.
    pub client: u32,
    pub gateway: MemberName,
    pub call: ClientCall,
    pub called_us: u64,
    /// The time at which the response arrived or the call timed out; `None` if the run ended first.
    #[serde(default)]
    pub returned_us: Option<u64>,
    pub outcome: CallOutcome,
}

impl ClientOperation {
    /// Returns the time of the acknowledgement, by which the call has definitely taken effect, or `None` if there was
    /// none.
    pub fn acked_us(&self) -> Option<u64> {
        match self.outcome {
            CallOutcome::Ok(_) => self.returned_us,
            CallOutcome::Rejected(_) | CallOutcome::Unknown(_) => None,
        }
    }

    /// Returns the response if the call succeeded.
    pub fn response(&self) -> Option<&CallResponse> {
        match &self.outcome {
            CallOutcome::Ok(response) => Some(response),
            _ => None,
        }
    }

    /// Returns the recommendation if the call was a successful query.
    pub fn recommendation(&self) -> Option<&RecordedRecommendation> {
        match self.response() {
            Some(CallResponse::Recommendations(recommendation)) => Some(recommendation),
            _ => None,
        }
    }

    /// Returns how long the client waited, or `None` if the call never returned.
    pub fn latency_us(&self) -> Option<u64> {
        self.returned_us.map(|returned_us| returned_us.saturating_sub(self.called_us))
    }
}

/// A user's consent flags.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RecordedConsent {
    /// The user's events may be stored.
    pub collect: bool,
    /// Recommendations may be personalized.
    pub recommend: bool,
    /// Models may be trained on the events.
    pub train: bool,
}

impl Default for RecordedConsent {
    /// Allows everything, as for a user who has not opted out.
    fn default() -> RecordedConsent {
        RecordedConsent { collect: true, recommend: true, train: true }
    }
}

/// A client request.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "op", rename_all = "snake_case", deny_unknown_fields)]
pub enum ClientCall {
    /// Sends one event. Resending it under the same id is a separate operation.
    Event {
        /// Identifies the event uniquely within the run.
        event_id: String,
        user: String,
        item: String,
        /// The event's type, such as `click` or `view`.
        #[serde(rename = "type")]
        event_type: String,
    },
    /// Deletes an event.
    DeleteEvent { event_id: String, user: String },
    /// Sets all three of a user's consent flags.
    SetConsent { user: String, consent: RecordedConsent },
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
    /// Looks up items by title.
    FindItems { title: String },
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
    /// Requests the items whose likes are rising most.
    Trending {
        /// Number of items requested.
        n: u32,
    },
    /// Requests another list for a user, alone or as a row of a page.
    UserList(UserListCall),
    /// Sets a schema that declares only the weight of a like. Returns [`CallResponse::Schema`].
    SetSchema {
        /// The weight of a like, which must be positive.
        weight: u32,
    },
    /// Reads the schema. Returns [`CallResponse::Schema`].
    ReadSchema {},
    /// Reads the cluster metadata. Returns [`CallResponse::Metadata`].
    ReadMetadata {},
    /// Activates a model version. Returns [`CallResponse::Activated`].
    Activate { version: u64 },
    /// Reactivates the previous model version. Returns [`CallResponse::Activated`].
    RollBack {},
    /// Starts a training job.
    Train {},
}

impl ClientCall {
    /// Returns the call's name in JSON.
    pub fn name(&self) -> &'static str {
        match self {
            ClientCall::Event { .. } => "event",
            ClientCall::DeleteEvent { .. } => "delete_event",
            ClientCall::SetConsent { .. } => "set_consent",
            ClientCall::ReadConsent { .. } => "read_consent",
            ClientCall::SetBlocks { .. } => "set_blocks",
            ClientCall::ReadBlocks { .. } => "read_blocks",
            ClientCall::PutUser { .. } => "put_user",
            ClientCall::ReadUser { .. } => "read_user",
            ClientCall::EraseUser { .. } => "erase_user",
            ClientCall::PutItem { .. } => "put_item",
            ClientCall::ReadItem { .. } => "read_item",
            ClientCall::FindItems { .. } => "find_items",
            ClientCall::DeleteItem { .. } => "delete_item",
            ClientCall::TakeDown { .. } => "take_down",
            ClientCall::Restore { .. } => "restore",
            ClientCall::Recommend { .. } => "recommend",
            ClientCall::Similar { .. } => "similar",
            ClientCall::Popular { .. } => "popular",
            ClientCall::Trending { .. } => "trending",
            ClientCall::UserList(_) => "user_list",
            ClientCall::SetSchema { .. } => "set_schema",
            ClientCall::ReadSchema {} => "read_schema",
            ClientCall::ReadMetadata {} => "read_metadata",
            ClientCall::Activate { .. } => "activate",
            ClientCall::RollBack {} => "roll_back",
            ClientCall::Train {} => "train",
        }
    }

    /// Returns true if the call requests recommendations.
    pub fn is_query(&self) -> bool {
        matches!(
            self,
            ClientCall::Recommend { .. }
                | ClientCall::Similar { .. }
                | ClientCall::Popular { .. }
                | ClientCall::Trending { .. }
                | ClientCall::UserList(_)
        )
    }

    /// Returns the request if the call is a [`ClientCall::UserList`].
    pub fn user_list(&self) -> Option<&UserListCall> {
        match self {
            ClientCall::UserList(call) => Some(call),
            _ => None,
        }
    }

    /// Returns true if the call changes no state.
    pub fn is_read(&self) -> bool {
        let is_lookup = matches!(
            self,
            ClientCall::ReadConsent { .. }
                | ClientCall::ReadBlocks { .. }
                | ClientCall::ReadUser { .. }
                | ClientCall::ReadItem { .. }
                | ClientCall::FindItems { .. }
                | ClientCall::ReadMetadata {}
                | ClientCall::ReadSchema {}
        );
        is_lookup || self.is_query()
    }

    /// Returns the user that the call concerns, if any.
    pub fn user(&self) -> Option<&str> {
        match self {
            ClientCall::Event { user, .. }
            | ClientCall::DeleteEvent { user, .. }
            | ClientCall::SetConsent { user, .. }
            | ClientCall::ReadConsent { user }
            | ClientCall::SetBlocks { user, .. }
            | ClientCall::ReadBlocks { user }
            | ClientCall::PutUser { user, .. }
            | ClientCall::ReadUser { user }
            | ClientCall::EraseUser { user }
            | ClientCall::Recommend { user, .. }
            | ClientCall::UserList(UserListCall { user, .. }) => Some(user),
            _ => None,
        }
    }
}

/// The outcome of a call.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CallOutcome {
    /// The call succeeded. For a write, this is the acknowledgement.
    Ok(CallResponse),
    /// The call definitely had no effect.
    Rejected(CallError),
    /// The call may have taken effect, may do so later, or may never. This covers timeouts, broken connections, and the
    /// error kinds `unknown` and `deadline_exceeded`.
    Unknown(CallError),
}

/// The error of a failed call.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CallError {
    /// Docent's error kind, or `timeout`, `reset` or `refused` if no response arrived.
    pub kind: String,
    /// A human-readable description.
    #[serde(default)]
    pub message: String,
    /// True if the gateway itself was down, paused or partitioned. Such an error does not count against availability.
    #[serde(default)]
    pub is_gateway_down: bool,
}

impl CallError {
    /// Creates an error that is not attributed to a fault of the gateway.
    pub fn new(kind: impl Into<String>, message: impl Into<String>) -> CallError {
        CallError { kind: kind.into(), message: message.into(), is_gateway_down: false }
    }
}

named! {
    /// The status that the cluster returned for an event.
    "outcome of an event" RecordedEventOutcome {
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

impl RecordedEventOutcome {
    /// Returns true if the cluster has stored the event.
    pub fn is_stored(self) -> bool {
        matches!(self, RecordedEventOutcome::Accepted | RecordedEventOutcome::Duplicate)
    }
}

/// The response to a successful call.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CallResponse {
    /// The write was acknowledged.
    Done {},
    /// The response to [`ClientCall::Event`].
    Event {
        outcome: RecordedEventOutcome,
        /// The event's position in its shard's log.
        #[serde(default)]
        position: Option<RecordedLogPosition>,
    },
    /// The user, item or version does not exist, or the version has no orders. This counts as a successful call.
    Absent {},
    /// The response to [`ClientCall::ReadConsent`].
    Consent(RecordedConsent),
    /// The response to [`ClientCall::ReadBlocks`].
    Blocks(BTreeSet<String>),
    /// The response to [`ClientCall::ReadUser`].
    User {
        consent: RecordedConsent,
        /// The ids of the blocked items.
        blocks: BTreeSet<String>,
        #[serde(default)]
        attributes: BTreeMap<String, String>,
        /// The number of stored events.
        events: u64,
    },
    /// The response to [`ClientCall::FindItems`]: for each item, whether it is marked as taken down.
    FoundItems(BTreeMap<String, bool>),
    /// The response to [`ClientCall::ReadItem`].
    Item {
        #[serde(default)]
        title: String,
        is_taken_down: bool,
        /// The number of events counted for the item.
        events: u64,
    },
    /// Recommended items.
    Recommendations(RecordedRecommendation),
    /// The response to [`ClientCall::ReadMetadata`].
    Metadata {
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
    "source" RecordedItemSource {
        /// Retrieved with the user's own vector.
        Model = "model",
        /// Retrieved by popularity.
        Popular = "popular",
        /// Retrieved by similarity to the query's item.
        Similar = "similar",
        /// Retrieved by the orders that contain the query's item.
        BoughtTogether = "bought_together",
        /// One of the user's purchases, ranked without a model.
        History = "history",
        /// Given its position to learn its click rate.
        Trial = "trial",
        /// Ranked by a search engine's score alone.
        Search = "search",
    }
}

/// A recommended item.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RecordedItem {
    pub id: String,
    /// The item's score; higher is better.
    pub score: f32,
    pub source: RecordedItemSource,
}

named! {
    /// The way in which a response is degraded.
    "degradation" RecordedDegradationKind {
        /// A shard did not respond.
        MissingShard = "missing_shard",
        /// The user's state was unavailable, so the response is not personalized.
        UserState = "user_state",
        /// A lagging replica served the items.
        StaleItems = "stale_items",
        /// A replica ranked the items before it had the counts of every user shard.
        IncompleteCounts = "incomplete_counts",
    }
}

/// A degradation that a response reports, and the shard that caused it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RecordedDegradation {
    pub kind: RecordedDegradationKind,
    pub shard: GroupName,
}

/// The extent of the data on which a response is based.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RecordedCoverage {
    /// The number of shards queried.
    pub asked: u32,
    /// The number of shards that responded.
    pub answered: u32,
    /// The number of items in those shards.
    #[serde(default)]
    pub items: u64,
    #[serde(default)]
    pub degraded: Vec<RecordedDegradation>,
}

/// The response to a recommendation query.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RecordedRecommendation {
    /// The recommended items, best first.
    pub items: Vec<RecordedItem>,
    /// The model version: 0 if none is live, and `None` if the response omitted it.
    pub version: Option<u64>,
    /// The shard coverage; `None` if the response omitted it.
    pub coverage: Option<RecordedCoverage>,
    /// Token for the next query.
    #[serde(default)]
    pub session: Option<String>,
    /// The expected items, if the backend can compute them by brute force from the state at the time of the query.
    #[serde(default)]
    pub oracle: Option<Vec<RecordedItem>>,
}

impl RecordedRecommendation {
    /// Returns true if any item was retrieved with the user's own vector or from the user's purchases.
    pub fn is_personalized(&self) -> bool {
        self.has_source(RecordedItemSource::Model) || self.has_source(RecordedItemSource::History)
    }

    /// Returns true if any item has the given source.
    pub fn has_source(&self, source: RecordedItemSource) -> bool {
        self.items.iter().any(|item| item.source == source)
    }

    /// Returns true if the response reports the given kind of degradation.
    pub fn has_degradation(&self, kind: RecordedDegradationKind) -> bool {
        self.coverage.iter().flat_map(|coverage| &coverage.degraded).any(|degradation| degradation.kind == kind)
    }

    /// Returns true if every queried shard responded and no degradation is reported.
    pub fn has_full_coverage(&self) -> bool {
        self.coverage
            .as_ref()
            .is_some_and(|coverage| coverage.asked == coverage.answered && coverage.degraded.is_empty())
    }
}
