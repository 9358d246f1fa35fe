//! Users: profile, consent, blocks.

use crate::error::{Error, Result};
use crate::event::validate_attributes;
use crate::id::{ItemId, UserId};
use crate::limits;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A user's consent flags. Everything is allowed until the user opts out; a change takes effect once it is
/// acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Consent {
    /// Events of this user are kept.
    pub collect: bool,
    /// Answers to this user may use what is kept.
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
    /// Allows only what both allow.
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
    /// Free attributes (country, age band, ...).
    pub attributes: BTreeMap<String, String>,
    pub consent: Consent,
    /// Items never to be shown to this user, sorted.
    pub blocks: Vec<ItemId>,
    /// Number of stored events.
    pub events: u64,
    /// The user this visitor was merged into. Events and queries are redirected to that user.
    pub merged_into: Option<UserId>,
    /// Visitors who turned out to be this user.
    pub merged: Vec<UserId>,
    /// For a user who came back after an erasure, the time of that erasure in milliseconds since the Unix epoch. An
    /// import uses it to tell data that is newer than the erasure from data that was erased.
    pub last_erased_ms: Option<i64>,
}

impl User {
    /// Checks the attributes and the number of blocks.
    pub fn validate(&self) -> Result<()> {
        validate_attributes("attributes", &self.attributes)?;
        validate_blocks(&self.blocks)
    }
}

/// A profile to put: replaces the attributes, leaves consent, blocks and events.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserProfile {
    pub user_id: UserId,
    /// Application-defined attributes, by name.
    pub attributes: BTreeMap<String, String>,
}

impl UserProfile {
    /// Checks the attributes.
    pub fn validate(&self) -> Result<()> {
        validate_attributes("attributes", &self.attributes)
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
    /// Items to be blocked.
    pub block: Vec<ItemId>,
    /// Items to be blocked no longer. One that is in both lists is blocked.
    pub unblock: Vec<ItemId>,
}

impl UserChange {
    /// Checks what can be checked without the user.
    ///
    /// # Errors
    /// `Invalid`, with the field.
    pub fn validate(&self) -> Result<()> {
        let texts = self.attributes.iter().map(|(key, value)| (key.clone(), value.clone().unwrap_or_default()));
        validate_attributes("attributes", &texts.collect())?;
        for (field, items) in [("block", &self.block), ("unblock", &self.unblock)] {
            validate_blocks(items).map_err(|error| Error { field: Some(field.to_owned()), ..error })?;
        }
        Ok(())
    }

    /// The attributes and flags after the change.
    pub fn apply_to(&self, attributes: &mut BTreeMap<String, String>, consent: &mut Consent) {
        for (key, value) in &self.attributes {
            match value {
                Some(value) => drop(attributes.insert(key.clone(), value.clone())),
                None => drop(attributes.remove(key)),
            }
        }
        let flags = [
            (self.collect, &mut consent.collect),
            (self.recommend, &mut consent.recommend),
            (self.train, &mut consent.train),
        ];
        flags.into_iter().for_each(|(new, flag)| *flag = new.unwrap_or(*flag));
    }
}

/// Checks the size of a block list.
pub fn validate_blocks(blocks: &[ItemId]) -> Result<()> {
    if blocks.len() > limits::MAX_BLOCKS {
        return Err(Error::invalid(
            "blocks",
            format!("{} blocked items; at most {}", blocks.len(), limits::MAX_BLOCKS),
        ));
    }
    Ok(())
}
