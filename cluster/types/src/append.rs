//! The command that stores events, and the one that folds single events into blocks.

use crate::command::UserCommand;
use crate::error::{Error, ErrorKind, Result};
use crate::event::Event;
use crate::event_block::{BlockWriter, EventBlock};
use crate::event_record::EventRecord;
use crate::experiment::ORDER_ID_KEY;
use crate::id::{EventId, UserId};
use crate::legacy;
use crate::metadata::ClusterMetadata;
use crate::upgrade::Feature;
use serde::de::Visitor;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;

/// What an append does with an event whose id is stored, and with one that its user no longer consents to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AppendPolicy {
    /// The stored event stays. The events of users who opted out of collection are dropped.
    Keep,
    /// Like `Keep`, but an event that differs as its [`Comparison`] says, or the next state of an order line, replaces
    /// the stored one. The command must be idempotent, or a delayed retry could bring an old value back.
    Replace,
    /// Like `Keep`, but events are stored despite an opt-out, because they were collected with consent. Those of
    /// unknown users are dropped, because a user who is missing from an export was erased while it ran.
    FromExport,
}

/// The differences that make an event replace the stored one with its id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Comparison {
    /// Another value of the same item and type.
    Value,
    /// Another item, type or value.
    Content,
    /// That, or a time that differs by a second or more. Many exports drop the milliseconds.
    ContentAndTime,
}

impl Comparison {
    /// Returns the comparison for an event that is sent to replace.
    pub fn for_replacement(event: &EventRecord<'_>) -> Comparison {
        let has_own_time = !event.origin.is_dated_on_arrival && !event.origin.is_undated;
        if event.is_from_browser() || event.is_list() {
            Comparison::Value
        } else if has_own_time && event.context_value(ORDER_ID_KEY).is_none() {
            Comparison::ContentAndTime
        } else {
            // A reloaded confirmation page reports its order again, with a later time.
            Comparison::Content
        }
    }
}

/// The events of an append, in columns and in the order in which the client sent them.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct EventBatch {
    /// Each run of events of one user, with its length.
    users: Vec<(UserId, u32)>,
    has_browser_events: bool,
    block: BlockBytes,
    attempt: Option<BatchAttempt>,
}

/// One attempt of a client to store a batch, which may take several commands on each shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BatchAttempt {
    /// The client's random number, which all attempts share.
    pub batch_key: u64,
    /// The gateway's random number for this attempt.
    pub id: u64,
}

impl EventBatch {
    /// Encodes events.
    pub fn new<'a>(events: impl IntoIterator<Item = &'a Event>) -> EventBatch {
        let mut users: Vec<(UserId, u32)> = Vec::new();
        let mut has_browser_events = false;
        let mut writer = BlockWriter::default();
        for event in events {
            match users.last_mut() {
                Some((user_id, count)) if *user_id == event.user_id => *count += 1,
                _ => users.push((event.user_id.clone(), 1)),
            }
            has_browser_events |= event.has_browser_mark();
            writer.push(&event.into());
        }
        EventBatch { users, has_browser_events, block: BlockBytes(writer.finish()), attempt: None }
    }

    /// Names the attempt. In an idempotent command, events that an earlier attempt has stored are then no duplicates.
    pub fn set_attempt(&mut self, attempt: Option<BatchAttempt>) {
        self.attempt = attempt;
    }

    pub fn attempt(&self) -> Option<BatchAttempt> {
        self.attempt
    }

    /// Returns the number of events. The impressions of a list count as one.
    pub fn event_count(&self) -> usize {
        self.users.iter().map(|(_, count)| *count as usize).sum()
    }

    /// Returns the users, some perhaps more than once.
    pub fn user_ids(&self) -> impl Iterator<Item = &UserId> {
        self.users.iter().map(|(user_id, _)| user_id)
    }

    /// Returns true if a browser has sent any of the events.
    pub fn has_browser_events(&self) -> bool {
        self.has_browser_events
    }

    /// Decodes the columns, from which [`Self::records`] borrows.
    ///
    /// # Errors
    /// The same as [`EventBlock::decode`].
    pub fn decode(&self) -> Result<EventBlock> {
        EventBlock::decode(&self.block.0)
    }

    /// Returns each event with its user. `block` is the result of [`Self::decode`].
    pub fn records<'a>(&'a self, block: &'a EventBlock) -> impl Iterator<Item = Result<(&'a UserId, EventRecord<'a>)>> {
        let mut records = block.events();
        let user_ids = self.users.iter().flat_map(|(user_id, count)| std::iter::repeat_n(user_id, *count as usize));
        user_ids.map(move |user_id| match records.next() {
            Some(record) => Ok((user_id, record?)),
            None => Err(Error::new(ErrorKind::Corrupt, "an append has fewer events than it states")),
        })
    }

    /// Copies the events.
    ///
    /// # Errors
    /// `Corrupt` or `Unsupported` if they cannot be decoded.
    pub fn to_events(&self) -> Result<Vec<Event>> {
        let block = self.decode()?;
        self.records(&block).map(|row| row.and_then(|(user_id, record)| record.to_event(user_id.clone()))).collect()
    }
}

/// An encoded [`EventBlock`] in a message. Unlike a `Vec<u8>`, serde copies it at once.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BlockBytes(pub Vec<u8>);

impl Serialize for BlockBytes {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for BlockBytes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<BlockBytes, D::Error> {
        deserializer.deserialize_bytes(BlockBytes::default())
    }
}

impl Visitor<'_> for BlockBytes {
    type Value = BlockBytes;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a block of events")
    }

    fn visit_bytes<E>(self, bytes: &[u8]) -> Result<BlockBytes, E> {
        Ok(BlockBytes(bytes.to_vec()))
    }
}

impl UserCommand {
    /// Returns the command that stores `events` in a cluster with [`Feature::EventBlocks`].
    pub fn append(events: &[Event], policy: AppendPolicy) -> UserCommand {
        UserCommand::AppendEvents { events: EventBatch::new(events), policy }
    }
}

impl ClusterMetadata {
    /// Returns the command that stores `events` in this cluster.
    pub fn append_command(&self, events: &[Event], policy: AppendPolicy) -> UserCommand {
        if self.supports(Feature::EventBlocks) {
            UserCommand::append(events, policy)
        } else {
            legacy::append_command(events, policy)
        }
    }
}

/// One step of a leader's pass over a shard, which moves single events into their users' blocks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FoldStep {
    /// Starts a pass. Single events that arrive from now on count towards the next one.
    Begin,
    /// Folds the single events of some users.
    Fold {
        user_ids: Vec<UserId>,
        /// The first user's events up to this id are left out.
        after: Option<EventId>,
        /// The last user's events after this id are left out.
        through: Option<EventId>,
        /// The first slot that the pass has yet to finish, or `None` at its end.
        next_slot: Option<u16>,
    },
}

/// What a user shard stores about folding. A shard without this record has only events of format 35.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FoldState {
    /// Whether the shard is known to have no event of format 35.
    pub is_migrated: bool,
    /// The number of single events that were stored since the latest pass began.
    pub single_count: u64,
    /// The first slot that the running pass has yet to finish.
    pub next_slot: Option<u16>,
}
