//! Finds the replicas that serve a request, and calls them.
//!
//! | module | responsibility |
//! |---|---|
//! | [`metadata_view`] | one request's view of the cluster metadata: shards, replicas and model version |
//! | [`router`] | calls to a shard's leader, and scatter-gather reads with retries and hedging |
//! | [`batch`] | splits large writes into Raft proposals of a bounded size |
//! | [`concurrent`], [`shard_map`] | concurrent calls, and values by shard |
//! | [`splits`] | routes requests to the children of a shard that has been split |

pub mod batch;
pub mod concurrent;
pub mod metadata_view;
pub mod router;
pub mod shard_map;
pub mod splits;
