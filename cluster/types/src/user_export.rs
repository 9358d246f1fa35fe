//! The export of everything that is stored about one person, for a data-subject access request.

use crate::codec::FieldSince34;
use crate::event::Event;
use crate::experiment::{Enrollment, ExperimentRef};
use crate::id::{EventId, UserId};
use crate::merge::MergeCounts;
use crate::recommendation_store::RecommendationWithEvents;
use crate::user::{Consent, User};
use crate::user_vector::UserVector;
use serde::{Deserialize, Serialize};

/// What is stored about an id or a person, apart from the events.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct UserRecords {
    /// The profile, consent, blocks and aliases; `None` if the id is unknown or erased.
    pub user: Option<User>,
    /// What the merge of each alias did with its data.
    pub merges: Vec<(UserId, MergeCounts)>,
    pub erasures: Vec<UserErasure>,
    /// The stored recommendations, newest first, including expired ones that have not been removed yet.
    pub recommendations: Vec<RecommendationWithEvents>,
    pub enrollments: Vec<Enrollment>,
    /// The imported vectors, each with the id of its vector set.
    #[serde(with = "FieldSince34::<6>")]
    pub vectors: Vec<(u64, UserVector)>,
}

/// The contents of an erasure mark, with the id that it was found under.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserErasure {
    pub user_id: UserId,
    /// Events up to this time, in milliseconds since 1970, are rejected.
    pub erased_ms: i64,
    /// The consent flags at the time of the erasure.
    pub consent: Consent,
    /// The number of erased events whose ids are remembered as 4-byte hashes.
    pub event_id_hashes: u32,
}

/// A page of what one shard stores under one id, read from one state of the shard.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StoredUserPage {
    /// A hash that changes when the id takes part in a merge or is erased. Pages with different hashes may describe
    /// different people.
    pub identity_hash: u64,
    /// True if the id is being merged into an account, which may have a part of its data already.
    pub is_being_merged: bool,
    /// Empty except on the first page.
    pub records: UserRecords,
    pub events: Vec<Event>,
    /// The event id after which the next page starts; `None` on the last page.
    pub next: Option<EventId>,
}

/// A page of a person's export, as the caller receives it.
#[derive(Clone, Debug, PartialEq)]
pub struct UserExportPage {
    /// Empty except on the first page.
    pub records: UserRecords,
    /// The names for each of the records' enrollments, or `None` if the experiment was removed.
    pub enrollment_names: Vec<Option<ExperimentRef>>,
    pub events: Vec<Event>,
    /// The cursor of the next page; `None` on the last page.
    pub next_cursor: Option<String>,
}
