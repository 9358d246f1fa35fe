//! Tests of whole Raft groups, with real journals, an in-memory network that can be partitioned, and a state machine
//! that can lose power.

#![allow(clippy::unwrap_used, reason = "tests report failures by panicking")]

mod cluster;
mod durability;
mod freshness;
mod latch;
mod leadership;
mod limits;
mod membership;
mod network;
mod pacing;
mod replication;
mod sleep;
mod snapshots;
mod state_machine;
