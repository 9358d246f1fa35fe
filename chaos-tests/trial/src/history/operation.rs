//! Client calls and their outcomes.

use crate::name::{Group, Member, Position};
use crate::text::named;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// One call of one client.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Operation {
    /// Unique in a history.
    pub id: u64,
    /// The caller. A client waits for an answer before its next call; the events of one batch are operations with
    /// identical times.
    pub client: u32,
    pub gateway: Member,
    pub call: Call,
    pub called_us: u64,
    /// The time the answer arrived or the client gave up; `None` if the run ended first.
    #[serde(default)]
    pub returned_us: Option<u64>,
    pub outcome: Outcome,
}

impl Operation {
    /// From when on its effect is there for certain: its return, if it was acked.
    pub fn acked_us(&self) -> Option<u64> {
        matches!(self.outcome, Outcome::Ok(_)).then_some(self.returned_us).flatten()
    }

    /// The answer, if there is one.
    pub fn answer(&self) -> Option<&Answer> {
        match &self.outcome {
            Outcome::Ok(answer) => Some(answer),
            _ => None,
        }
    }

    /// The recommended items, where it is an answer with some.
    pub fn listing(&self) -> Option<&Listing> {
        match self.answer() {
            Some(Answer::Listing(listing)) => Some(listing),
            _ => None,
        }
    }

    /// The time the client waited.
    pub fn took_us(&self) -> Option<u64> {
        self.returned_us.map(|returned| returned.saturating_sub(self.called_us))
    }
}

/// A user's consent flags.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Consent {
    /// Events are kept.
    pub collect: bool,
    /// Answers may be personal.
    pub recommend: bool,
    /// Models may be trained on the events.
    pub train: bool,
}

impl Default for Consent {
    /// Everything is allowed until somebody says otherwise.
    fn default() -> Consent {
        Consent { collect: true, recommend: true, train: true }
    }
}

/// A client request.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "do", rename_all = "snake_case", deny_unknown_fields)]
pub enum Call {
    /// One event. Sent again under the same id it is another operation.
    Event {
        /// Unique among all that the run sends.
        event_id: String,
        user: String,
        item: String,
        /// `click`, `view`, ...
        #[serde(rename = "type")]
        event_type: String,
    },
    /// Takes an event back.
    TakeBack { event_id: String, user: String },
    /// Sets all three of a user's consent.
    SetConsent { user: String, consent: Consent },
    /// Reads a user's consent flags.
    ReadConsent { user: String },
    /// Replaces the block list.
    SetBlocks { user: String, items: BTreeSet<String> },
    /// Reads a user's block list.
    ReadBlocks { user: String },
    /// Replaces the attributes of a user.
    PutUser { user: String, attributes: BTreeMap<String, String> },
    /// Reads everything kept about a user in one.
    ReadUser { user: String },
    /// Erases everything kept about a user.
    EraseUser { user: String },
    /// Replaces an item's metadata.
    PutItem { item: String, title: String },
    /// Reads an item.
    ReadItem { item: String },
    /// Removes an item, until somebody puts it again.
    DeleteItem { item: String },
    /// Takes an item down.
    TakeDown { item: String },
    /// Shows it again.
    Restore { item: String },
    /// The best items for a user.
    Recommend {
        user: String,
        /// Number of items requested.
        n: u32,
        #[serde(default)]
        exclude: BTreeSet<String>,
        /// The token of an earlier answer, if one was sent.
        #[serde(default)]
        session: Option<String>,
    },
    /// Items like another.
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
    /// Declares what likes weigh, and nothing else: answered with [`Answer::Schema`].
    SetSchema {
        /// So much, above 0.
        weight: u32,
    },
    /// Reads that: answered with [`Answer::Schema`].
    ReadSchema {},
    /// Reads the state of the cluster: answered with [`Answer::Catalog`].
    ReadCatalog {},
    /// Makes a version live: answered with [`Answer::Activated`].
    Activate { version: u64 },
    /// Makes the version before live: answered with [`Answer::Activated`].
    RollBack {},
    /// Begins a training job.
    Train {},
}

impl Call {
    /// Its name in JSON.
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

    /// Whether it asks for recommendations.
    pub fn is_query(&self) -> bool {
        matches!(self, Call::Recommend { .. } | Call::Similar { .. } | Call::Popular { .. })
    }

    /// Whether it changes nothing.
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

    /// The user that the call concerns, if any.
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
    /// It was answered; a write is acked.
    Ok(Answer),
    /// It surely did not happen.
    Rejected(Refusal),
    /// It may have happened, may yet happen, or neither: a time-out, a broken connection, the kinds `unknown` and `deadline_exceeded`.
    Unknown(Refusal),
}

/// The reason a call has no answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Refusal {
    /// The kind of Docent's error, or `timeout`, `reset`, `refused` where there was no answer at all.
    pub kind: String,
    /// For a person.
    #[serde(default)]
    pub message: String,
    /// Whether the gateway itself was dead, paused or cut off: then it is no failure of a living node.
    #[serde(default)]
    pub is_of_gateway: bool,
}

impl Refusal {
    /// Of this kind.
    pub fn new(kind: impl Into<String>, message: impl Into<String>) -> Refusal {
        Refusal { kind: kind.into(), message: message.into(), is_of_gateway: false }
    }
}

named! {
    /// The status that the cluster returned for an event.
    "outcome of an event" EventOutcome {
        /// It is kept.
        Accepted = "accepted",
        /// It was kept before.
        Duplicate = "duplicate",
        /// The user does not allow it.
        NotCollected = "not_collected",
        /// It is from before the erasure of its user.
        Erased = "erased",
    }
}

impl EventOutcome {
    /// Whether the cluster has it.
    pub fn is_kept(self) -> bool {
        matches!(self, EventOutcome::Accepted | EventOutcome::Duplicate)
    }
}

/// The response to a successful call.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Answer {
    /// A write is done.
    Done {},
    /// Answers [`Call::Event`].
    Event {
        outcome: EventOutcome,
        /// The event's position in its shard's log.
        #[serde(default)]
        position: Option<Position>,
    },
    /// There is no such user, item or version: an answer, not a failure.
    Absent {},
    /// Answers [`Call::ReadConsent`].
    Consent(Consent),
    /// Answers [`Call::ReadBlocks`].
    Blocks(BTreeSet<String>),
    /// Answers [`Call::ReadUser`].
    User {
        /// As it is.
        consent: Consent,
        /// As they are.
        blocks: BTreeSet<String>,
        /// As they are.
        #[serde(default)]
        attributes: BTreeMap<String, String>,
        /// Events that are kept.
        events: u64,
    },
    /// Answers [`Call::ReadItem`].
    Item {
        /// As it is.
        #[serde(default)]
        title: String,
        /// As it is.
        is_taken_down: bool,
        /// Events that are counted.
        events: u64,
    },
    /// Recommended items.
    Listing(Listing),
    /// Answers [`Call::ReadCatalog`].
    Catalog {
        /// The live model version; 0 for none.
        live_version: u64,
        /// The latest catalog index that the node knows.
        index: u64,
    },
    /// Answers [`Call::SetSchema`] and [`Call::ReadSchema`].
    Schema {
        /// Rises with every change.
        revision: u64,
        /// The weight of a like.
        weight: u32,
    },
    /// Answers [`Call::Activate`] and [`Call::RollBack`].
    Activated {
        /// The model version that is now live.
        version: u64,
        /// Of the activation.
        epoch: u64,
    },
    /// Answers [`Call::Train`].
    Job { job: u64 },
}

named! {
    /// The retrieval source of an item in an answer.
    "source" Source {
        /// The user's own vector: the only personal one.
        Model = "model",
        /// Everybody likes it.
        Popular = "popular",
        /// It is like the item that was asked about.
        Similar = "similar",
    }
}

/// An item of an answer.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Scored {
    pub id: String,
    /// Higher is better.
    pub score: f32,
    pub source: Source,
}

named! {
    /// The data that a degraded answer lacks.
    "degradation" Missing {
        /// A shard did not answer.
        MissingShard = "missing_shard",
        /// The user's own state: the answer is not personal.
        UserState = "user_state",
        /// A replica that is behind answered.
        StaleItems = "stale_items",
    }
}

/// One thing that an answer is missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Degraded {
    pub what: Missing,
    pub shard: Group,
}

/// The extent of the data on which an answer is based.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Coverage {
    /// Shards that were asked.
    pub asked: u32,
    /// Shards that answered.
    pub answered: u32,
    /// Items that they hold.
    #[serde(default)]
    pub items: u64,
    #[serde(default)]
    pub degraded: Vec<Degraded>,
}

/// Recommended items with everything that was said of them.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Listing {
    /// Best first.
    pub items: Vec<Scored>,
    /// The model's; 0 while none is live, `None` where the answer did not say.
    pub version: Option<u64>,
    /// `None` where the answer did not say.
    pub coverage: Option<Coverage>,
    /// Token for the next query.
    #[serde(default)]
    pub session: Option<String>,
    /// The true answer, where the world knows it: the best items by brute force, over what was there when it was asked.
    #[serde(default)]
    pub oracle: Option<Vec<Scored>>,
}

impl Listing {
    /// Whether something in it came from the user's own vector.
    pub fn is_personal(&self) -> bool {
        self.items.iter().any(|item| item.source == Source::Model)
    }

    /// Whether it says that this was missing.
    pub fn misses(&self, what: Missing) -> bool {
        self.coverage.iter().flat_map(|coverage| &coverage.degraded).any(|degraded| degraded.what == what)
    }

    /// Whether it saw everything.
    pub fn is_full(&self) -> bool {
        self.coverage
            .as_ref()
            .is_some_and(|coverage| coverage.asked == coverage.answered && coverage.degraded.is_empty())
    }
}
