//! The bodies of the messages between cluster members, encoded by `docent_types::codec`.
//!
//! | module | contents |
//! |---|---|
//! | [`shard`] | requests from gateways to shard replicas |
//! | [`audience`] | the scan of users for an item's audience |
//! | [`coordinator`] | requests from members to the coordinator |
//! | [`comparison`] | the reads of an offline comparison |
//! | [`parts`] | the transfer of model parts |
//! | [`fingerprints`] | compact sets of items |
//! | [`products`] | the parts of shard requests that concern products and variants |
//! | [`clicks`] | the parts of a search that concern the click model |
//! | [`query`] | opaque model queries |
//! | [`reasons`] | measuring which likes raised the rows of a list |
//! | [`statistics`] | a node's traffic and shard sizes |
//! | [`collector`] | what a node's collector has not used |
//! | [`held_lists`] | storing the lists that wait in a node's memory |
//! | [`list_changes`] | the changes that the stored erasure lists may lack |
//! | [`text_encoders`] | checking a text encoder, and how far it has got |
//! | [`exposure`] | how often a shard's items were shown |
//! | [`encoding`] | encodes the largest of these messages |

pub mod audience;
pub mod clicks;
pub mod collector;
pub mod comparison;
pub mod coordinator;
pub mod encoding;
pub mod exposure;
pub mod fingerprints;
pub mod held_lists;
pub mod list_changes;
pub mod metadata_stream;
pub mod parts;
pub mod products;
pub mod query;
pub mod reasons;
pub mod shard;
pub mod statistics;
pub mod text_encoders;

/// The handler that an envelope is addressed to. The numbers are on the wire: never reuse one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u32)]
pub enum ServiceId {
    /// Handles [`coordinator::CoordinatorRequest`].
    Coordinator = 1,
    /// Handles [`shard::ShardRequest`].
    Shard = 2,
    /// Handles `docent_train`'s requests.
    Train = 3,
    /// Streams a model part for a [`parts::FetchPartRequest`], and handles [`parts::StorePartRequest`].
    Parts = 4,
    /// Streams the cluster metadata for a [`coordinator::WatchRequest`]. On a node, it returns that node's copy.
    MetadataWatch = 5,
    /// Streams the pages for a [`shard::ExportShardRequest`].
    Export = 6,
    /// Returns [`statistics::NodeStatistics`].
    Statistics = 7,
    /// Returns a list of [`collector::UnusedTotal`].
    Collector = 8,
    /// Handles [`docent_types::ranker_examples::ExamplePageRequest`]. Since format 34.
    Examples = 9,
    /// Handles [`held_lists::StoreHeldListsRequest`]. Since format 34.
    HeldLists = 10,
    /// Returns [`list_changes::ListChanges`]. Since format 36.
    ListChanges = 11,
    /// Handles [`text_encoders::EncoderRequest`]. Since format 36.
    TextEncoders = 12,
    /// Handles [`comparison::ComparisonRequest`]. Since format 36.
    Comparisons = 13,
}

impl ServiceId {
    /// Returns the service's name in traces.
    pub fn name(self) -> &'static str {
        match self {
            ServiceId::Coordinator => "coordinator",
            ServiceId::Shard => "shard",
            ServiceId::Train => "train",
            ServiceId::Parts => "parts",
            ServiceId::MetadataWatch => "metadata_watch",
            ServiceId::Export => "export",
            ServiceId::Statistics => "statistics",
            ServiceId::Collector => "collector",
            ServiceId::Examples => "examples",
            ServiceId::HeldLists => "held_lists",
            ServiceId::ListChanges => "list_changes",
            ServiceId::TextEncoders => "text_encoders",
            ServiceId::Comparisons => "comparisons",
        }
    }

    /// Returns the service with this wire number, if there is one.
    pub fn from_number(number: u32) -> Option<ServiceId> {
        use ServiceId::*;
        [
            Coordinator,
            Shard,
            Train,
            Parts,
            MetadataWatch,
            Export,
            Statistics,
            Collector,
            Examples,
            HeldLists,
            ListChanges,
            TextEncoders,
            Comparisons,
        ]
        .into_iter()
        .find(|service| *service as u32 == number)
    }
}
