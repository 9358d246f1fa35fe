//! The messages of the protocol that merges a visitor into an account and erases a person under all of their ids.
//!
//! A visitor and an account usually live on different shards, so neither operation can be one log entry.
//! `docs/design/feedback-and-orders.md#merges` describes the protocol. `docent-shard` applies the steps, and
//! `docent-gateway` sends them in order.

use crate::codec::FieldSince34;
use crate::error::{Error, ErrorKind};
use crate::event::Event;
use crate::experiment::Enrollment;
use crate::id::{EventId, UserId};
use crate::order::ReplacedEvent;
use crate::user::{Consent, User};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Identifies one attempt to merge a visitor into an account.
///
/// Every step names its attempt, so a step that arrives late cannot affect a later merge of the same ids.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MergeLink {
    pub visitor: UserId,
    pub account: UserId,
    /// A random number, drawn by the gateway that started the merge.
    pub merge_id: u64,
}

/// A step of a merge or of an erasure. Every step is idempotent.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum MergeStep {
    /// On the visitor's shard: stops all writes to the visitor and records that the merge must be finished.
    Freeze,
    /// On the account's shard: accepts or rejects the visitor. Accepting takes over consent, blocks and attributes.
    ///
    /// The decision must be the same for every sender, so the step is always sent inside a
    /// [`UserCommand::Idempotent`](crate::command::UserCommand::Idempotent) whose key is the merge id.
    AcceptVisitor {
        /// The visitor's profile, read after its writes were stopped. With `None`, the step only returns an earlier
        /// decision, and rejects the merge if there is none.
        profile: Option<Box<User>>,
        /// The visitor's arms. The account inherits those of the experiments in which it has none.
        enrollments: Vec<Enrollment>,
        /// Whether an account that keeps its arm takes the visitor's time of enrollment, if that is earlier. It is
        /// false in log entries that lack the field, whose effect must not change.
        #[serde(with = "FieldSince34::<3>")]
        backdates_enrollments: bool,
    },
    /// On the account's shard: stores a page of the visitor's events, if it is the page that the account expects.
    CopyEvents {
        /// The visitor's event id after which the page starts; `None` for the first page.
        after: Option<EventId>,
        /// The events, already under the account's id and with their new event ids.
        events: Vec<Event>,
        /// The visitor's event id after which the next page starts; `None` if this page is the last.
        next: Option<EventId>,
    },
    /// On the visitor's shard: deletes the visitor's data and makes the id an alias of the account.
    Commit,
    /// On the visitor's shard: cancels the merge and allows writes to the visitor again, because the account did not
    /// accept it.
    Abort,
    /// On the visitor's shard: erases the id, because the account was erased.
    EraseAlias {
        /// The time of the account's erasure, in milliseconds since the Unix epoch.
        erased_ms: i64,
        /// The account's consent flags at the time of the erasure. Any opt-out among them still applies if this id is
        /// used again.
        consent: Consent,
    },
    /// On the account's shard: records that [`MergeStep::EraseAlias`] is done.
    ConfirmAliasErased,
    /// On the account's shard: takes over what imports have replaced of the visitor's events. Since format 36.
    CopyReplaced(Vec<ReplacedEvent>),
}

impl MergeStep {
    /// Returns the id whose shard applies this step.
    pub fn target<'a>(&self, link: &'a MergeLink) -> &'a UserId {
        match self {
            MergeStep::Freeze | MergeStep::Commit | MergeStep::Abort | MergeStep::EraseAlias { .. } => &link.visitor,
            MergeStep::AcceptVisitor { .. }
            | MergeStep::CopyEvents { .. }
            | MergeStep::ConfirmAliasErased
            | MergeStep::CopyReplaced(_) => &link.account,
        }
    }
}

/// What a merge did with the visitor's data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MergeCounts {
    /// Events that were moved to the account.
    pub events: u64,
    /// Events that were dropped, because the account has opted out of collection, had done so when they happened,
    /// or was erased after they happened.
    pub not_collected: u64,
    /// Attributes that were dropped, because the account would have had too many.
    pub attributes_dropped: u64,
}

/// How much of a visitor's history the account has received.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyProgress {
    /// The `after` of the page that the account expects next.
    pub after: Option<EventId>,
    /// Whether the last page has arrived.
    pub is_complete: bool,
    pub counts: MergeCounts,
}

/// The state of a user id that is being merged, or has been merged, into an account.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum VisitorState {
    /// The merge has begun. The id's data cannot change until the merge is committed or aborted.
    Frozen { link: MergeLink, profile: User, enrollments: Vec<Enrollment> },
    /// The merge is committed. The id has no data of its own and is an alias of the account.
    Alias(MergeLink),
}

/// An alias of an erased account that has not been erased itself yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingAliasErasure {
    pub link: MergeLink,
    /// The time of the account's erasure, in milliseconds since the Unix epoch.
    pub erased_ms: i64,
    /// The account's consent flags at the time of the erasure.
    pub consent: Consent,
}

/// Everything that is needed to continue the merge or the erasure of one id.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MergeState {
    /// `None` if the id is neither frozen nor an alias.
    pub visitor: Option<VisitorState>,
    pub pending_erasures: Vec<PendingAliasErasure>,
}

/// The unfinished merges and erasures of one user shard.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MergeActivity {
    /// Increases with every merge or erasure step that changes the shard. If two reads see the same version, no such
    /// step came between them.
    pub version: u64,
    /// The visitors whose merge is in progress, and the erased accounts whose aliases have not all been erased yet.
    #[serde(with = "crate::codec::each_after_namespace")]
    pub pending: BTreeSet<UserId>,
}

/// The tombstone of an erased user, in the form in which it is exported to another cluster.
///
/// It does not contain the id. Whoever has `hash_key` can test a known id against it, but cannot read an id from it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErasureMark {
    /// The key of the hashes below. It belongs to the cluster in which the user was erased.
    pub hash_key: [u8; 16],
    pub user_hash: u64,
    /// Events up to this time are rejected, in milliseconds since the Unix epoch.
    pub erased_ms: i64,
    /// The user's consent flags at the time of the erasure. Any opt-out among them still applies if the id is used
    /// again.
    pub consent: Consent,
    /// Hashes of the ids of the newest erased events, at most
    /// [`MAX_ERASED_EVENT_IDS`](crate::limits::MAX_ERASED_EVENT_IDS).
    pub event_hashes: Vec<[u8; 4]>,
}

/// The maximum number of times that one request is redirected because its user was merged or erased while it was in
/// flight.
pub const MAX_REDIRECTS: usize = 6;

/// Returns the error for a request that has used up its [`MAX_REDIRECTS`].
pub fn too_many_redirects() -> Error {
    Error::new(ErrorKind::Unavailable, "the user was merged or erased repeatedly during this request; try again")
}
