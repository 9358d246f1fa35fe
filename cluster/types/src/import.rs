//! The registry of imports, which lets an operator undo an import by its number without having the file. This module
//! also defines the updates that an import makes to items and users, and their outcomes.

use crate::codec::{FieldSince34, FieldSince35, FieldSince36};
use crate::error::{Error, Result};
use crate::id::ItemId;
use crate::item::ItemChange;
use crate::user::User;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The number of recent imports that a cluster lists. Older ones can still be undone, because events keep their
/// import's number.
pub const MAX_IMPORTS: usize = 100;
/// The maximum length of [`ImportEntry::source`].
pub const MAX_SOURCE_BYTES: usize = 512;
/// The start of the [`ImportEntry::source`] of `docent import items`. Such an import has no events, so undoing it needs
/// neither a scan of all events nor the permission for one.
pub const ITEMS_SOURCE_PREFIX: &str = "items ";
/// The start of the `source` of a database connector's entry, whose `finished_ms` is the connector's position. Its
/// `started_ms` and its counts are those of the last reconciliation.
pub const CONNECTOR_SOURCE_PREFIX: &str = "connect database ";
/// How many of the latest imports that changed an item can be undone for it. All replicas must use the same value.
pub const UNDO_DEPTH: usize = 10;
/// The maximum number of fields that one update may remove. A sparse table has more columns than one item may have
/// attributes.
pub const MAX_REMOVED_FIELDS: usize = 10_000;

/// The bytes that a collection keeps of its imports' declarations. The oldest are dropped first.
pub const MAX_DECLARATION_BYTES: usize = 32 << 10;
/// The maximum length of [`ImportEntry::event_types`].
pub const MAX_IMPORT_EVENT_TYPES: usize = 16;

/// One setting of the schema that an import has changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SchemaDeclaration {
    /// The keys that lead to the setting in the schema's JSON, such as `types` and `rating`.
    pub path: Vec<String>,
    /// The JSON of the setting before the import, which is `null` if it was absent.
    pub before: String,
    /// The JSON of the setting as the import left it.
    pub after: String,
}

/// The record of one import.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportEntry {
    /// The import's number, counted from 1. In a request, 0 asks the cluster to assign the next number.
    pub number: u32,
    /// A description of the import command and its files, 1 to 512 bytes.
    pub source: String,
    /// The start time in milliseconds since 1970, by the clock of the machine that runs the import.
    pub started_ms: i64,
    /// The end time. It is `None` while the import runs, and stays `None` if the import was interrupted.
    pub finished_ms: Option<i64>,
    /// The number of events and items that were stored.
    pub accepted: u64,
    /// The number of events that already existed.
    pub duplicate: u64,
    /// The number of events and items that were rejected.
    pub rejected: u64,
    /// The time at which the import was undone.
    pub undone_ms: Option<i64>,
    /// The import's changes to the schema. An undone import keeps those on which a later one relies.
    #[serde(default, with = "FieldSince36::<9>")]
    pub declarations: Vec<SchemaDeclaration>,
    /// The types of the import's first events, whose declarations it relies on.
    #[serde(default, with = "FieldSince36::<10>")]
    pub event_types: Vec<String>,
}

impl ImportEntry {
    /// Returns the approximate size of the declarations.
    pub fn declaration_bytes(&self) -> usize {
        let mut bytes = 0;
        for SchemaDeclaration { path, before, after } in &self.declarations {
            bytes += path.iter().chain([before, after]).map(|text| text.len() + 2).sum::<usize>();
        }
        bytes
    }

    /// Checks the length of `source`, and the event types.
    ///
    /// # Errors
    /// `Invalid`, naming the field.
    pub fn validate(&self) -> Result<()> {
        if self.event_types.len() > MAX_IMPORT_EVENT_TYPES {
            let message = format!("event_types may have at most {MAX_IMPORT_EVENT_TYPES} entries");
            return Err(Error::invalid("event_types", message));
        }
        self.event_types.iter().try_for_each(|name| crate::event::validate_name("event_types", name))?;
        match self.source.len() {
            1..=MAX_SOURCE_BYTES => Ok(()),
            _ => Err(Error::invalid("source", format!("source must have 1 to {MAX_SOURCE_BYTES} bytes"))),
        }
    }
}

/// One line of an item import. The item is created if it does not exist.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ItemUpdate {
    pub item_id: ItemId,
    /// The fields that the line sets or removes.
    pub change: ItemChange,
    /// Takes the item down. `false` changes nothing, because an import never lifts a take-down.
    pub take_down: bool,
}

/// One line of a user import. The user is created if they do not exist.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct UserUpdate {
    /// The attributes to set. Opt-outs and blocks are added to the user's existing ones, none of which is removed.
    pub user: User,
    pub removed_attributes: Vec<String>,
    /// When the client made each change, in milliseconds since 1970, if that is known. Such a change is skipped if the
    /// attribute has had a newer one.
    #[serde(with = "FieldSince34::<3>")]
    pub attribute_times_ms: BTreeMap<String, i64>,
    /// A stored time after this one came from a wrong clock, and does not count as newer.
    #[serde(with = "FieldSince35::<4>")]
    pub max_valid_time_ms: Option<i64>,
}

/// How a batch of updates is applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdateOptions {
    /// Removes the fields that an update does not mention. By default they are kept.
    pub replace: bool,
    /// Brings back deleted items and erased users. By default they are left out.
    pub restore_deleted: bool,
}

/// The result of a batch of updates. Every update that is not listed here was applied.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdateOutcome {
    /// The indexes of updates whose item was deleted, or whose user was erased or could not be merged.
    pub skipped: Vec<u32>,
    /// The indexes of updates whose user is an alias or is being merged. The gateway forwards them to the account.
    pub redirected: Vec<u32>,
    pub rejected: Vec<RejectedUpdate>,
    /// The number of applied updates that removed a stored value.
    pub removals: u32,
}

/// An update that was not applied because the result would be invalid, for example with too many attributes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RejectedUpdate {
    /// The update's index in its batch.
    pub index: u32,
    pub error: Error,
}

/// The result of one step of undoing an import's changes to items. All counts are numbers of items.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UndoProgress {
    /// Items that were reverted to their values from before the import.
    pub reverted: u64,
    /// Items that the import had created, and that are deleted now.
    pub deleted: u64,
    /// Items that keep at least one value which was written after the import.
    pub changed_since: u64,
    /// Items that were not reverted because [`UNDO_DEPTH`] later imports have changed them.
    pub expired: u64,
    /// The slot at which the next step starts.
    pub next_slot: u16,
}
