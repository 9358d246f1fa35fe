//! Responds to other members' calls and to probes, by combining the services of the other folders.
//!
//! | module | contents |
//! |---|---|
//! | `shard_service` | handles gateways' requests to shards |
//! | `stubs` | filters out requests to create items that already exist |
//! | `rejected_events` | keeps the events of erased and opted-out users out of the log |
//! | `export` | exports of a shard |
//! | `examples` | serves the ranker's examples that this node's worker has kept |
//! | `held_lists` | stores the lists that wait in this node's memory, at another gateway's request |
//! | `statistics` | reports this node's traffic and shard sizes for the overview, and its collector's counts |
//! | `exposure_gauges` | the gauges of what lists have shown |
//! | `memory_gauges` | the gauges of the memory budget |
//! | `monitoring` | creates the counters at zero, and reports this node's own view of its health |
//! | `readiness` | decides whether this node is ready for requests |

pub(crate) mod examples;
pub mod export;
pub(crate) mod exposure_gauges;
pub(crate) mod held_lists;
pub(crate) mod memory_gauges;
pub(crate) mod monitoring;
pub(crate) mod readiness;
pub mod rejected_events;
pub mod shard_service;
pub(crate) mod statistics;
pub mod stubs;
