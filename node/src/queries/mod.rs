//! The reads with which a shard contributes to a recommendation, an audience or a listing.
//!
//! | module | contents |
//! |---|---|
//! | `user_query` | the user shard's part of a recommendation request |
//! | `histories` | reads and caches users' histories |
//! | `user_exposure` | builds and caches what the click model needs to know about a user |
//! | `reasons` | measures which likes raised the rows of a list |
//! | `replica_blocks` | reads a user's blocks while the shard has no leader |
//! | `listing` | reads pages of items and users on the leader |
//! | `audience` | reads the users of an item's audience on the leader |
//! | `text_embedding` | the embedding of a request's text |

pub(crate) mod audience;
pub mod histories;
pub(crate) mod listing;
mod reasons;
pub(crate) mod replica_blocks;
pub(crate) mod text_embedding;
pub(crate) mod user_exposure;
pub mod user_query;
