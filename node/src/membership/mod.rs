//! This node as a member of its cluster: its identity, keys and certificates, and its contact with the coordinators.
//!
//! | module | contents |
//! |---|---|
//! | `coordinators` | calls the coordinators, watches the cluster metadata, and sends heartbeats |
//! | `peer_metadata` | gets newer cluster metadata from other nodes while the coordinators are down |
//! | `stored_metadata` | keeps the node's copy of the cluster metadata on disk |
//! | `identity` | the node's id, stored in its data directory |
//! | `data_key` | reads the data key, and rejects one that the stored data does not have |
//! | `certificates` | stores and renews the node's certificates |
//! | `join` | sends one request to join the cluster |
//! | `registration` | waits for the coordinators at startup, and reports changed addresses |
//! | `query_tls` | reloads the query port's certificate files |
//! | `stale_data_dir` | detects a data directory that was rolled back |

pub(crate) mod certificates;
pub mod coordinators;
pub(crate) mod data_key;
pub mod identity;
pub(crate) mod join;
pub(crate) mod peer_metadata;
pub(crate) mod query_tls;
pub(crate) mod registration;
pub(crate) mod stale_data_dir;
pub mod stored_metadata;
