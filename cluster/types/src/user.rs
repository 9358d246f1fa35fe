//! Users, with their attributes, consent flags and block lists.

use crate::codec::FieldSince36;
use crate::error::{Error, Result};
use crate::event::{validate_attributes_with_limit, validate_total_size};
use crate::id::{ItemId, UserId};
use crate::limits;
use crate::opt_out_periods::OptOutPeriods;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A user's consent flags. Everything is allowed until the user opts out; a change takes effect once it is
/// acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Consent {
    /// The user's events may be stored.
    pub collect: bool,
    /// The stored data may be used to personalize the user's recommendations.
    pub recommend: bool,
    /// Models may be trained on this user's events.
    pub train: bool,
}

impl Default for Consent {
    fn default() -> Self {
        Consent { collect: true, recommend: true, train: true }
    }
}

impl Consent {
    /// Combines two sets of flags, so that an action is allowed only if both allow it.
    pub fn intersect(self, other: Consent) -> Consent {
        Consent {
            collect: self.collect && other.collect,
            recommend: self.recommend && other.recommend,
            train: self.train && other.train,
        }
    }
}

/// A user as clients see it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    pub user_id: UserId,
    /// Application-defined attributes, such as a country or an age group.
    pub attributes: BTreeMap<String, String>,
    pub consent: Consent,
    /// Items never to be shown to this user, sorted.
    pub blocks: Vec<ItemId>,
    /// Number of stored events.
    pub events: u64,
    /// The user this visitor was merged into. Events and queries are redirected to that user.
    pub merged_into: Option<UserId>,
    /// The visitors that were merged into this user.
    pub merged: Vec<UserId>,
    /// For a user who came back after an erasure, the time of that erasure in milliseconds since the Unix epoch. An
    /// import uses it to tell data that is newer than the erasure from data that was erased.
    pub last_erased_ms: Option<i64>,
    /// When the user had opted out of collection.
    #[serde(with = "FieldSince36::<9>")]
    pub opt_out_periods: OptOutPeriods,
}

impl User {
    /// Checks the attributes and the number of blocks.
    pub fn validate(&self) -> Result<()> {
        validate_user_attributes(&self.attributes)?;
        validate_blocks(&self.blocks)
    }
}

/// A user's attributes. Storing a profile replaces them and leaves consent, blocks and events unchanged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserProfile {
    pub user_id: UserId,
    /// Application-defined attributes, by name.
    pub attributes: BTreeMap<String, String>,
}

impl UserProfile {
    /// Checks the attributes.
    pub fn validate(&self) -> Result<()> {
        validate_user_attributes(&self.attributes)
    }
}

/// A partial update of a user and their [`Consent`]. It is a single log entry, so no concurrent update is lost.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserChange {
    /// New values of attributes; `None` removes one.
    pub attributes: BTreeMap<String, Option<String>>,
    pub collect: Option<bool>,
    pub recommend: Option<bool>,
    pub train: Option<bool>,
    /// Items to block.
    pub block: Vec<ItemId>,
    /// Items to unblock. An item that is in both lists ends up blocked.
    pub unblock: Vec<ItemId>,
    /// The time at which `collect` begins or ends an opt-out, in milliseconds since 1970. The gateway sets it.
    #[serde(with = "FieldSince36::<7>")]
    pub changed_ms: Option<i64>,
}

impl UserChange {
    /// Checks the limits that do not depend on the user's current state.
    ///
    /// # Errors
    /// `Invalid`, with the field.
    pub fn validate(&self) -> Result<()> {
        let texts = self.attributes.iter().map(|(key, value)| (key.clone(), value.clone().unwrap_or_default()));
        validate_user_attributes(&texts.collect())?;
        for (field, items) in [("block", &self.block), ("unblock", &self.unblock)] {
            validate_blocks(items).map_err(|error| Error { field: Some(field.to_owned()), ..error })?;
        }
        Ok(())
    }

    /// Applies the changes to attributes and consent. The caller applies `block` and `unblock`.
    pub fn apply_to(&self, attributes: &mut BTreeMap<String, String>, consent: &mut Consent) {
        for (key, value) in &self.attributes {
            if let Some(value) = value {
                attributes.insert(key.clone(), value.clone());
            } else {
                attributes.remove(key);
            }
        }
        consent.collect = self.collect.unwrap_or(consent.collect);
        consent.recommend = self.recommend.unwrap_or(consent.recommend);
        consent.train = self.train.unwrap_or(consent.train);
    }
}

/// Checks the number and the sizes of a user's attributes.
///
/// # Errors
/// `Invalid` for the field `attributes`, or for one of its entries.
pub fn validate_user_attributes(attributes: &BTreeMap<String, String>) -> Result<()> {
    limits::RecordLimits::CURRENT.validate_user_attributes(attributes)
}

impl limits::RecordLimits {
    /// Like [`validate_user_attributes`], with these limits.
    pub fn validate_user_attributes(&self, attributes: &BTreeMap<String, String>) -> Result<()> {
        validate_attributes_with_limit("attributes", attributes, self.max_attributes, self.max_user_value_bytes)?;
        validate_total_size(attributes, self.max_total_attribute_bytes)
    }
}

/// Checks the size of a block list.
pub fn validate_blocks(blocks: &[ItemId]) -> Result<()> {
    if blocks.len() > limits::MAX_BLOCKS {
        return Err(Error::invalid(
            "blocks",
            format!("the block list has {} items; at most {} are allowed", blocks.len(), limits::MAX_BLOCKS),
        ));
    }
    Ok(())
}
