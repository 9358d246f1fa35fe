//! The messages of the protocol that merges a visitor into an account and erases a person under all of their ids.
//!
//! A visitor and an account usually live on different shards, so neither operation can be one log entry. Decision 0054
//! describes the protocol. `docent-shard` applies the steps, and `docent-gateway` sends them in order.

use crate::error::{Error, ErrorKind};
use crate::event::Event;
use crate::id::{EventId, TenantId, UserId};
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

/// A step of a merge or of an erasure. Every step can be repeated without effect.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum MergeStep {
    /// On the visitor's shard: stops all writes to the visitor and records that the merge must be finished.
    Freeze,
    /// On the account's shard: accepts or rejects the visitor. Accepting takes over consent, blocks and attributes.
    ///
    /// The decision must be the same for every sender, so the step is always sent inside a
    /// [`UserCommand::Idempotent`](crate::command::UserCommand::Idempotent) whose key is the merge id.
    AcceptVisitor {
        /// The frozen visitor. `None` only asks for the decision, and rejects the merge if there is none yet.
        profile: Option<User>,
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
    /// On the visitor's shard: makes the id independent again, because the account does not have this merge.
    Abort,
    /// On the visitor's shard: erases the id, because the account was erased.
    EraseAlias {
        /// The time of the account's erasure, in milliseconds since the Unix epoch.
        erased_ms: i64,
        /// The person's consent at the erasure. Its opt-outs continue to hold for this id.
        consent: Consent,
    },
    /// On the account's shard: records that [`MergeStep::EraseAlias`] is done.
    ConfirmAliasErased,
}

impl MergeStep {
    /// Returns the id whose shard applies this step.
    pub fn target<'a>(&self, link: &'a MergeLink) -> &'a UserId {
        match self {
            MergeStep::Freeze | MergeStep::Commit | MergeStep::Abort | MergeStep::EraseAlias { .. } => &link.visitor,
            MergeStep::AcceptVisitor { .. } | MergeStep::CopyEvents { .. } | MergeStep::ConfirmAliasErased => {
                &link.account
            }
        }
    }
}

/// What a merge did with the visitor's data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MergeCounts {
    /// Events that the account has now.
    pub events: u64,
    /// Events that were dropped, because the account has opted out of collection or was erased after they happened.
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

/// The merge that an id takes part in as the visitor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum VisitorState {
    /// The merge has begun. The id's data cannot change until the merge is committed or aborted.
    Frozen { link: MergeLink, profile: User },
    /// The merge is committed. The id has no data of its own and stands for the account.
    Alias(MergeLink),
}

/// An alias of an erased account that has not been erased itself yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingAliasErasure {
    pub link: MergeLink,
    /// The time of the account's erasure, in milliseconds since the Unix epoch.
    pub erased_ms: i64,
    /// The person's consent at the erasure.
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
    /// The frozen visitors, and the erased accounts that still have aliases.
    pub pending: BTreeSet<(TenantId, UserId)>,
}

/// What remains of an erased user, in the form in which an export carries it to another cluster.
///
/// It does not contain the id. Whoever has `hash_key` can test a known id against it, but cannot read an id from it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErasureMark {
    /// The key of the hashes below. It belongs to the cluster in which the user was erased.
    pub hash_key: [u8; 16],
    pub user_hash: u64,
    /// Events up to this time are rejected, in milliseconds since the Unix epoch.
    pub erased_ms: i64,
    /// The user's consent at the erasure. Its opt-outs continue to hold.
    pub consent: Consent,
    /// Hashes of the ids of the newest erased events, at most
    /// [`MAX_ERASED_EVENT_IDS`](crate::limits::MAX_ERASED_EVENT_IDS).
    pub event_hashes: Vec<[u8; 4]>,
}

/// The maximum number of times that one request follows a user id that is merged or erased while it is in flight.
pub const MAX_REDIRECTS: usize = 6;

/// Returns the error for a request that has used up its [`MAX_REDIRECTS`].
pub fn too_many_redirects() -> Error {
    Error::new(ErrorKind::Unavailable, "the user was merged or erased repeatedly during this request; try again")
}
