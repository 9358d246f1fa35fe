//! Reads of records as they are stored, which `apply` does not need.
//!
//! | module | contents |
//! |---|---|
//! | [`listing`] | pages of items and users |
//! | [`export`] | all users, and pages of events |
//! | [`event_sample`] | an estimate of the number of stored events |
//! | `user_export` | everything that is stored under one id |
//! | [`possible_blocks`] | an upper bound on a user's blocks, for when the shard has no leader |

pub mod event_sample;
pub mod export;
pub mod listing;
pub mod possible_blocks;
mod user_export;
