//! The bodies of the members' messages, encoded by `docent_types::codec`.
//!
//! | module | between |
//! |---|---|
//! | [`shard`] | gateways and the replicas of shards |
//! | [`coordinator`] | members and the coordinator |
//! | [`parts`] | holders of model parts |
//! | [`fingerprints`] | many items at once |
//! | [`query`] | what is looked for in a model version |

pub mod coordinator;
pub mod fingerprints;
pub mod parts;
pub mod query;
pub mod shard;

/// The handler that an envelope is addressed to. The numbers are on the wire: never reuse one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u32)]
pub enum ServiceId {
    /// Handles [`coordinator::Request`].
    Coordinator = 1,
    /// Handles [`shard::Request`].
    Shard = 2,
    /// Handles `docent_train`'s requests.
    Train = 3,
    /// [`parts::Request`], as a fetch.
    Parts = 4,
    /// [`coordinator::WatchRequest`], as a fetch: a stream of catalogs.
    MetadataWatch = 5,
    /// [`shard::Export`], as a fetch.
    Export = 6,
}

impl ServiceId {
    /// The service of a wire number.
    pub fn from_number(number: u32) -> Option<ServiceId> {
        use ServiceId::*;
        [Coordinator, Shard, Train, Parts, MetadataWatch, Export].into_iter().find(|service| *service as u32 == number)
    }
}
