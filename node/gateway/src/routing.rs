//! Finds the replicas that serve a request, and calls them.
//!
//! | module | responsibility |
//! |---|---|
//! | [`metadata_view`] | one request's view of the cluster metadata: shards, replicas and model version |
//! | [`router`] | calls to a shard's leader, and scatter-gather reads with retries and hedging |
//! | [`batch`] | splits large writes into Raft proposals of a bounded size |
//! | [`concurrent`], [`shard_map`] | concurrent calls, and values by shard |
//! | [`splits`] | routes requests to the children of a shard that has been split |

pub(crate) mod batch;
pub(crate) mod concurrent;
pub(crate) mod metadata_view;
pub(crate) mod router;
pub(crate) mod shard_map;
pub(crate) mod splits;
