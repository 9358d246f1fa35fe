//! Records of the identity workload: calls under ids that may be merged, and copies of the users' state.
//!
//! They are separate from [`super::ClientOperation`], whose checkers treat each user id as an independent object. That
//! does not hold for merged ids.

use super::RecordedConsent;
use crate::names::MemberName;
use crate::text::named;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

named! {
    /// One of the three flags of [`RecordedConsent`].
    "consent flag" ConsentFlag {
        Collect = "collect",
        Recommend = "recommend",
        Train = "train",
    }
}

impl RecordedConsent {
    /// Returns the value of one flag.
    pub fn allows(self, flag: ConsentFlag) -> bool {
        match flag {
            ConsentFlag::Collect => self.collect,
            ConsentFlag::Recommend => self.recommend,
            ConsentFlag::Train => self.train,
        }
    }
}

/// A request under one user id. This workload never removes a block or an opt-out. A block may therefore be missing
/// only after an erasure, and an opt-out may never be missing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "op", rename_all = "snake_case", deny_unknown_fields)]
pub enum IdentityCall {
    /// Sends an event. Its id is unique in the run, and is only ever sent under one user id.
    Event { event_id: String },
    /// Deletes an event, under the user id that sent it.
    DeleteEvent { event_id: String },
    /// Merges the user, as a visitor, into `account`.
    Merge { account: String },
    /// Turns one consent flag off.
    OptOut { flag: ConsentFlag },
    /// Blocks an item that no other call for this person blocks.
    Block { item: String },
    /// Writes an attribute. This creates the user's record, which reveals the opt-outs that an erasure left.
    SetAttribute {},
    /// Erases the person.
    Erase {},
    /// Asks for recommendations.
    Recommend {},
    /// Reads the user's record.
    ReadUser {},
    /// Reads the user's stored recommendations.
    ReadStoredRecommendations {},
}

/// The result of an [`IdentityCall`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum IdentityOutcome {
    /// The write was acknowledged; an event is stored.
    Done {},
    /// There is no such user or event.
    Absent {},
    /// The cluster rejected the call with status 409, so it must have no effect.
    Conflict { message: String },
    /// The call certainly had no effect, for another reason.
    Rejected { message: String },
    /// The call may take effect at any later time, or never.
    Unknown { message: String },
    /// The user's record.
    User(RecordedUserState),
    /// A list of recommendations. `has_user_state` is false if it reports that the user's shard did not respond.
    Recommendations { recommendation_id: String, items: Vec<String>, is_personal: bool, has_user_state: bool },
    /// The ids of the stored recommendations.
    StoredRecommendations(Vec<String>),
}

/// A finished call of the identity workload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct IdentityOperation {
    pub user: String,
    pub call: IdentityCall,
    pub gateway: MemberName,
    pub called_us: u64,
    /// The time of the response, or at which the client gave up.
    pub returned_us: u64,
    pub outcome: IdentityOutcome,
}

impl IdentityOperation {
    /// Returns true unless the call certainly had no effect.
    pub fn may_apply(&self) -> bool {
        !matches!(self.outcome, IdentityOutcome::Conflict { .. } | IdentityOutcome::Rejected { .. })
    }

    /// Returns the time by which the call has had all its effect, or `u64::MAX` if its outcome is unknown.
    pub fn effect_complete_us(&self) -> u64 {
        match self.outcome {
            IdentityOutcome::Unknown { .. } => u64::MAX,
            _ => self.returned_us,
        }
    }

    /// Returns true if the cluster confirmed the call before `at_us`.
    pub fn is_acked_before(&self, at_us: u64) -> bool {
        self.may_apply() && self.effect_complete_us() < at_us
    }

    /// Returns true if the call may have taken effect between the two times.
    pub fn may_apply_within(&self, from_us: u64, until_us: u64) -> bool {
        self.may_apply() && self.called_us <= until_us && self.effect_complete_us() >= from_us
    }
}

impl fmt::Display for IdentityOperation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let IdentityOperation { user, call, gateway, called_us, returned_us, .. } = self;
        write!(f, "{call:?} under {user} ({gateway}, {} to {} ms)", called_us / 1_000, returned_us / 1_000)
    }
}

/// The parts of a user's record that merges and erasures change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RecordedUserState {
    pub consent: RecordedConsent,
    pub blocks: BTreeSet<String>,
    /// The account of which this id is an alias.
    pub merged_into: Option<String>,
    /// The aliases of this account.
    pub merged: BTreeSet<String>,
}

named! {
    /// The way in which a [`RecordedUserSnapshot`] was read.
    "source of a snapshot" UserSnapshotSource {
        /// A backup of every user shard, restored into empty shards.
        Backup = "backup",
        /// An export of users and events.
        Export = "export",
    }
}

/// An event in a [`RecordedUserSnapshot`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SnapshotEvent {
    /// The id under which the client sent it. A merge gives the event another one.
    pub sent_as: String,
    /// The user id under which it is stored.
    pub user: String,
}

/// The identity workload's users and events in a backup or export that reported success.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RecordedUserSnapshot {
    pub source: UserSnapshotSource,
    pub started_us: u64,
    pub finished_us: u64,
    pub users: BTreeMap<String, RecordedUserState>,
    pub events: Vec<SnapshotEvent>,
}
