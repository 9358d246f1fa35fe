//! Operations that manage the cluster, its models and its configuration.

pub mod backup;
pub mod cluster;
pub mod recovery;
pub mod scenarios;
pub mod schema;
pub mod training;
pub mod verify;
