//! Digests, backups, restores and splits of a whole shard.
//!
//! | module | contents |
//! |---|---|
//! | [`digest`] | digests for comparing replicas and verifying backups |
//! | [`restore`] | reading a backup from a shard, and restoring a shard from one |
//! | [`split`] | the phases of a split, and the copying of records from a parent to its children |

pub mod digest;
pub mod restore;
pub mod split;
