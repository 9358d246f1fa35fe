//! What gateways ask of shards. Requests to a leader are fenced by the shard id; item requests cover all shards that one node serves.

use super::fingerprints::Fingerprints;
use super::query::Query;
use bytes::Bytes;
use docent_types::catalog::Replica;
use docent_types::codec;
use docent_types::command::{BackupId, ItemCommand, ItemOutcome, UserCommand, UserOutcome};
use docent_types::event::Event;
use docent_types::item::ItemState;
use docent_types::query::{Among, ScoredItem};
use docent_types::schema::Schema;
use docent_types::user::{Consent, User};
use docent_types::{Error, EventId, ItemId, NodeId, Position, ReplicaId, ShardId, TenantId, UserId};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// A request to a node about shards that it hosts.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Request {
    /// Propose to the user shard's log; leader only.
    WriteUsers {
        /// Which shard.
        shard: ShardId,
        /// What.
        command: UserCommand,
    },
    /// Propose to the item shard's log; leader only.
    WriteItems {
        /// Which shard.
        shard: ShardId,
        /// What.
        command: ItemCommand,
    },
    /// A user as clients see it; leader only, linearizable.
    GetUser {
        /// Which shard.
        shard: ShardId,
        /// Whose.
        tenant: TenantId,
        /// Who.
        user_id: UserId,
    },
    /// A page of a user's events by their ids; leader only, linearizable.
    UserEvents {
        /// Which shard.
        shard: ShardId,
        /// Whose.
        tenant: TenantId,
        /// Who.
        user_id: UserId,
        /// The last one of the page before.
        after: Option<EventId>,
        /// At most so many.
        n: u32,
    },
    /// What a query needs of its user; leader only, linearizable.
    UserState {
        /// Which shard.
        shard: ShardId,
        /// Whose.
        tenant: TenantId,
        /// Who.
        user_id: UserId,
        /// The model version to make a query for; 0 asks for none.
        version: u64,
        /// The revision of the newest schema that the asker has seen.
        schema: u64,
    },
    /// Which history items made each candidate's score; leader only.
    Explain {
        /// Which shard.
        shard: ShardId,
        /// Whose.
        tenant: TenantId,
        /// Who.
        user_id: UserId,
        /// The version that scored.
        version: u64,
        /// The answer's items.
        candidates: Vec<ItemId>,
        /// Reasons an item.
        reasons: u32,
    },
    /// The best items of each shard for what is looked for; any replica.
    Search(Search),
    /// What is known of items; any replica.
    Read(Read),
    /// How many people like each item, by the events of a user shard; leader only.
    Tallies {
        /// Which user shard.
        shard: ShardId,
        /// Virtual workers of items, each with the digest of what the asker has; 0 for nothing. What is the same is left out of the answer.
        known: Vec<(u16, u64)>,
    },
    /// Which applied index each hosted replica of these shards has reached: a take-down waits for it.
    Applied {
        /// Which shards.
        shards: Vec<ShardId>,
    },
    /// Marks the state of every shard that this node leads in its log and pins it, as the input of a training job's attempt.
    Cut {
        /// The job.
        job: u64,
        /// The attempt; an older one's pins are dropped.
        epoch: u64,
        /// What events mean to the job.
        schema: Arc<Schema>,
    },
    /// The digest that this replica took at a `Digest` command; any replica. Waits until it has applied it.
    Digest {
        /// Which shard.
        shard: ShardId,
        /// The command's log index.
        index: u64,
    },
    /// What the shard is to a restore; leader only, linearizable.
    Standing {
        /// Which shard.
        shard: ShardId,
    },
    /// How far this replica's log goes, and whom it follows; any replica.
    ReplicaLog {
        /// Which shard.
        shard: ShardId,
    },
    /// Makes this replica the shard's only one, because the majority is lost for good.
    Recover {
        /// Which shard.
        shard: ShardId,
        /// The replica that an operator chose.
        replica: ReplicaId,
        /// Where its log ended when the operator looked.
        last: u64,
    },
    /// Pins replicas at the marks of a cut, or goes on holding them for a newer attempt; any replica.
    Pin {
        /// The job.
        job: u64,
        /// The attempt that reads them.
        epoch: u64,
        /// The marks, one a shard; what the job held elsewhere is dropped.
        positions: Vec<Position>,
        /// What events mean to the job.
        schema: Arc<Schema>,
    },
    /// What is pinned for a job, whichever attempt pinned it.
    Pinned {
        /// The job.
        job: u64,
    },
}

impl Request {
    /// The command of an encoded [`Request::WriteUsers`] as the log takes it: its events keep the bytes that the gateway gave them.
    ///
    /// # Errors
    /// `Corrupt` if `body` is too short.
    pub fn user_command(body: &[u8]) -> Result<Bytes, Error> {
        // The number of the variant and the shard stand before it.
        codec::after::<(u32, ShardId)>("a write to a user shard", body)
    }
}

/// A search of some shards' items.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Search {
    /// Whose.
    pub tenant: TenantId,
    /// What is looked for.
    pub wanted: Wanted,
    /// How many of each shard.
    pub n: u32,
    /// The shards and what each must not return.
    pub shards: Vec<ShardFilter>,
}

/// What a search looks for.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Wanted {
    /// What a model version finds.
    Model {
        /// Shards answer with this version or not at all.
        version: u64,
        /// Made by the same version.
        query: Query,
    },
    /// What is popular.
    Popular(Among),
}

/// A question about some items.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Read {
    /// Whose.
    pub tenant: TenantId,
    /// What is asked.
    pub what: What,
    /// By shard.
    pub shards: Vec<(ShardId, Vec<ItemId>)>,
}

/// What is asked of items.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum What {
    /// Their metadata.
    Metadata,
    /// What a model version keeps of them.
    Kept {
        /// Which version.
        version: u64,
        /// What of it, in the terms of its family.
        question: Query,
    },
    /// Queries that find what is like each of them.
    Alike {
        /// In which version.
        version: u64,
    },
}

/// How far a replica's log goes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaLog {
    /// Which replica.
    pub replica: ReplicaId,
    /// Its term.
    pub term: u64,
    /// The last entry of its log.
    pub last: u64,
    /// The term of that entry.
    pub last_term: u64,
    /// The last entry that it knows to be committed.
    pub committed: u64,
    /// Whom it follows.
    pub leader: Option<NodeId>,
    /// Who votes, by its log.
    pub voters: Vec<Replica>,
}

/// A shard and the ids (all of that shard) that it must not return.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardFilter {
    /// Which shard.
    pub shard: ShardId,
    /// What not to return, sorted by id.
    pub exclude: Vec<ItemId>,
    /// What the user has seen and is not to get again.
    pub seen: Fingerprints,
}

/// Every asked shard with its own outcome.
pub type PerShard<T> = Vec<(ShardId, Result<T, Error>)>;

/// The answer to a [`Request`], of the same name.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Response {
    /// To `WriteUsers`.
    WroteUsers {
        /// Where it was committed.
        position: Position,
        /// What became of it.
        outcome: UserOutcome,
    },
    /// To `WriteItems`.
    WroteItems {
        /// Where it was committed.
        position: Position,
        /// What became of it.
        outcome: ItemOutcome,
        /// Nodes that may show the shard's items: a take-down waits for them, whatever its gateway's catalog says.
        holders: Vec<NodeId>,
    },
    /// To `GetUser`.
    User(Option<User>),
    /// To `UserEvents`, with the last id where more follow.
    UserEvents(Vec<Event>, Option<EventId>),
    /// To `UserState`.
    UserState(UserState),
    /// To `Explain`: for each candidate its strongest history items and their contributions.
    Explained(Vec<Vec<(ItemId, f32)>>),
    /// To `Search`.
    Hits(PerShard<ShardHits>),
    /// To `Tallies`: what differs, or some of it; the asker asks again until nothing does.
    Tallies(Vec<TallyPart>),
    /// To `Read` of metadata: `None` where there is no such item.
    Items(PerShard<Vec<Option<ItemState>>>),
    /// To `Read` of what a version keeps: `None` where it does not have the item.
    Kept(PerShard<Vec<Option<Vec<f32>>>>),
    /// To `Read` of what is alike: `None` where the version has nothing to look for.
    Alike(PerShard<Vec<Option<Query>>>),
    /// To `Applied`.
    Applied(PerShard<u64>),
    /// To `Cut`, `Pin` and `Pinned`: the pinned positions. To `Cut` those of the shards that this node leads alone.
    Cut(Vec<Position>),
    /// To `Digest`.
    Digest(StateDigest),
    /// To `Standing`.
    Standing(Standing),
    /// To `ReplicaLog`.
    ReplicaLog(ReplicaLog),
    /// To `Recover`: the log index from which on the replica is alone.
    Recovered(u64),
}

/// How many people like the items of one virtual worker, by the events of one user shard.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TallyPart {
    /// The virtual worker of the items.
    pub worker: u16,
    /// Of `items`; 0 where there are none.
    pub digest: u64,
    /// A list of ids with their `docent_shard::tally::Tally`, by id, as `docent_shard::record` writes it; nothing where there are none.
    pub items: Vec<u8>,
}

/// A digest of a shard's state; `docent_shard::digest` says of what.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateDigest {
    /// Records of content.
    pub records: u64,
    /// Of the content, independent of the log that carried it.
    pub content: [u8; 32],
    /// Of every stored byte.
    pub state: [u8; 32],
}

/// What a shard is to a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Standing {
    /// Nothing was ever written.
    Empty,
    /// A restore is under way: of this backup, with this part next.
    Restoring(BackupId, u64),
    /// A restore of this backup is complete.
    Restored(BackupId),
    /// It has records of its own.
    Live,
}

/// The end of a shard's state on its way into a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateEnd {
    /// The log index that the state is of.
    pub position: u64,
    /// The newest stamp that a record can have.
    pub stamp: u64,
    /// Of all records sent.
    pub digest: StateDigest,
}

/// What a query needs of its user.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct UserState {
    /// Whether anything is kept about the user.
    pub is_known: bool,
    /// What the user allows; `query` and `hidden` are withheld where `recommend` is off.
    pub consent: Consent,
    /// What to look for in the asked version, where that can say anything of the history.
    pub query: Option<Query>,
    /// Items that the user's events hide now, by item shard. None where `recommend` is off.
    pub hidden: Vec<(ShardId, Fingerprints)>,
    /// Blocked items, sorted by id: these hold whatever else is allowed.
    pub blocks: Vec<ItemId>,
    /// The applied position that this reflects.
    pub position: Position,
    /// Whom to ask about instead; all else is as of somebody unknown.
    pub merged_into: Option<UserId>,
    /// The query could not be made in time although the user has a history: consent, hidden items and blocks hold all the same.
    pub is_unsolved: bool,
}

/// A shard's part of an answer.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ShardHits {
    /// Best first, by `docent_types::query::rank`.
    pub hits: Vec<ScoredItem>,
    /// Items the shard could have returned before the filter: live, and in the model when scanned.
    pub items: u64,
    /// The replica's applied index.
    pub applied: u64,
    /// The replica is more than a second behind its leader.
    pub is_stale: bool,
}

/// An export of one shard, as a stream of [`ExportPage`]s; leader only.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Export {
    /// Which shard.
    pub shard: ShardId,
    /// Whose.
    pub tenant: TenantId,
    /// What.
    pub what: ExportWhat,
}

/// What to export.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExportWhat {
    /// Events of a user shard.
    Events {
        /// Of this import alone.
        import: Option<u32>,
    },
    /// Items of an item shard.
    Items,
    /// Rows of an item shard, or solved vectors of a user shard, in this version.
    Vectors {
        /// Which version.
        version: u64,
    },
    /// Ids of the users of a user shard.
    UserIds,
    /// Users of a user shard, with all but their events.
    Users,
    /// The whole state as raw records, for a backup.
    State,
}

/// A page of an export, at most 1 MiB of payload.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ExportPage {
    /// Events, by user.
    Events(Vec<Event>),
    /// Items, by id.
    Items(Vec<ItemState>),
    /// Vectors, by id.
    Vectors(Vec<(String, Vec<f32>)>),
    /// Ids of users, sorted.
    UserIds(Vec<UserId>),
    /// Users, by id.
    Users(Vec<User>),
    /// Framed records, in key order.
    State(Vec<u8>),
    /// The last page of a state.
    StateEnd(StateEnd),
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::Keyspace;

    #[test]
    fn a_command_is_cut_out_of_its_request_as_it_would_be_encoded() {
        let (tenant, user_id) = (TenantId::default(), UserId::new("ada").unwrap());
        let command = UserCommand::SetConsent { tenant, user_id, consent: Consent::default() };
        let request =
            Request::WriteUsers { shard: ShardId { keyspace: Keyspace::Users, index: 300 }, command: command.clone() };
        assert_eq!(Request::user_command(&codec::encode(&request)), Ok(codec::encode(&command)));
    }
}
