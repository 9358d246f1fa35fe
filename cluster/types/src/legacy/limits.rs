//! The lower limits of format 35. They hold until an upgrade is finalized, because members of that format check them
//! when they decode or apply a command.
//!
//! A log entry is applied with the limits of the format in which it is encoded, so every replica and every replay
//! agree on them.

use crate::codec;
use crate::command::{ItemCommand, UserCommand};
use crate::error::{Error, Result};
use crate::id::{EventId, ItemId};
use crate::import::ItemUpdate;
use crate::item::{Item, ItemChange};
use crate::limits::{MAX_TEXT_BYTES, RecordLimits};
use crate::metadata::ClusterMetadata;
use crate::pseudonym::has_valid_id_length;
use crate::rules::BusinessRules;
use crate::schema::attribute::{AttributeType, TAG_SEPARATOR};
use crate::upgrade::Feature;
use bytes::Bytes;
use serde::Serialize;

const MAX_EVENT_ID_BYTES: usize = 64;
const MAX_FILTER_BYTES: usize = 4_096;
const MAX_VECTOR_LENGTH: u16 = 1_536;

const RECORD_LIMITS: RecordLimits = RecordLimits {
    max_description_bytes: 16_384,
    max_attributes: 64,
    max_total_attribute_bytes: 64 * MAX_TEXT_BYTES,
    max_item_value_bytes: |value| {
        let is_numbers = value.contains(',') && value.bytes().all(|byte| b"0123456789,.-+eE ".contains(&byte));
        if is_numbers { 25 * usize::from(MAX_VECTOR_LENGTH) } else { MAX_TEXT_BYTES }
    },
    max_user_value_bytes: |value| if value.contains(TAG_SEPARATOR) { 32 << 10 } else { MAX_TEXT_BYTES },
};

impl RecordLimits {
    /// Returns the limits with which the encoded command of a log entry is applied.
    pub fn for_entry(payload: &[u8]) -> &'static RecordLimits {
        if codec::format_of(payload) >= Feature::HigherLimits.format() {
            &RecordLimits::CURRENT
        } else {
            &RECORD_LIMITS
        }
    }
}

impl UserCommand {
    /// Returns true if the result may depend on the [`RecordLimits`].
    pub fn may_change_attributes(&self) -> bool {
        matches!(
            self.innermost(),
            UserCommand::Change { .. }
                | UserCommand::SetConsent { .. }
                | UserCommand::SetBlocks { .. }
                | UserCommand::PutProfiles { .. }
                | UserCommand::ImportUsers { .. }
                | UserCommand::Merge { .. }
                | UserCommand::ImportUpdates { .. }
        )
    }
}

impl ClusterMetadata {
    /// Encodes a command whose result may depend on the [`RecordLimits`], so that it is applied with this cluster's.
    pub fn encode_with_limits<T: Serialize>(&self, command: &T) -> Bytes {
        let feature = Feature::HigherLimits;
        if self.supports(feature) { codec::encode_in_format(feature.format(), command) } else { codec::encode(command) }
    }

    /// Refuses a command whose items exceed the limits of this cluster's format.
    pub fn check_item_limits(&self, command: &ItemCommand) -> Result<()> {
        self.check_limit("an item of this size", || items_fit(command))
    }

    /// Refuses a command whose users exceed the limits of this cluster's format.
    pub fn check_user_limits(&self, command: &UserCommand) -> Result<()> {
        self.check_limit("a user of this size", || users_fit(command.innermost()))
    }

    /// Refuses an event id that exceeds the limit of this cluster's format.
    pub fn check_event_id_limit(&self, event_id: &EventId) -> Result<()> {
        let fits = || has_valid_id_length(event_id.as_str(), MAX_EVENT_ID_BYTES);
        self.check_limit("an event id of more than 64 bytes", fits)
            .map_err(|error| Error::invalid("event_id", error.message))
    }

    /// Refuses rules whose filters exceed the limit of this cluster's format.
    pub fn check_filter_limits(&self, rules: &BusinessRules) -> Result<()> {
        let mut filters = (rules.filter.iter())
            .chain(rules.filters.iter().flatten().map(|rule| &rule.filter))
            .chain(rules.boost.iter().flatten().map(|boost| &boost.filter))
            .chain(rules.reserve.iter().flatten().map(|reserve| &reserve.filter));
        self.check_limit("a filter of more than 4096 bytes", || filters.all(|text| text.len() <= MAX_FILTER_BYTES))
    }

    /// Refuses a type of attribute that exceeds the limit of this cluster's format.
    pub fn check_vector_limit(&self, attribute_type: AttributeType) -> Result<()> {
        let is_too_long = matches!(attribute_type, AttributeType::Vector(length) if length > MAX_VECTOR_LENGTH);
        self.check_limit("a vector of more than 1536 numbers", || !is_too_long)
    }

    fn check_limit(&self, subject: &str, fits: impl FnOnce() -> bool) -> Result<()> {
        let feature = Feature::HigherLimits;
        if self.supports(feature) || fits() { Ok(()) } else { self.require_format(feature.format(), subject) }
    }
}

fn items_fit(command: &ItemCommand) -> bool {
    let fits = |item: &Item| RECORD_LIMITS.validate_item(item).is_ok();
    let change_fits = |item_id: &ItemId, change: &ItemChange| {
        let mut item = Item::stub(item_id.clone());
        change.clone().apply_to(&mut item);
        // A change that is invalid under any limits gets the shard's own error.
        fits(&item) || item.validate().is_err()
    };
    match command {
        ItemCommand::Idempotent { command, .. } | ItemCommand::IfRevision { command, .. } => items_fit(command),
        ItemCommand::Put { items } => items.iter().all(fits),
        ItemCommand::Import { items, .. } => items.iter().all(|state| fits(&state.item)),
        ItemCommand::Change { changes } => changes.iter().all(|(item_id, change)| change_fits(item_id, change)),
        ItemCommand::ImportUpdates { updates, .. } => {
            updates.iter().all(|ItemUpdate { item_id, change, .. }| change_fits(item_id, change))
        }
        _ => true,
    }
}

fn users_fit(command: &UserCommand) -> bool {
    let fits = |attributes| RECORD_LIMITS.validate_user_attributes(attributes).is_ok();
    match command {
        UserCommand::PutProfiles { profiles } => profiles.iter().all(|profile| fits(&profile.attributes)),
        UserCommand::ImportUsers { users, .. } => users.iter().all(|user| fits(&user.attributes)),
        UserCommand::ImportUpdates { updates, .. } => updates.iter().all(|update| fits(&update.user.attributes)),
        _ => true,
    }
}
