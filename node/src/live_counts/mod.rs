//! Counts that the leaders of user shards derive from events. They are kept in memory and are not replicated.
//!
//! | module | contents |
//! |---|---|
//! | `popularity_counter` | counts likes on user shards |
//! | `popularity_refresher` | fetches those counts for item shards |
//! | `experiments` | counts experiments on a shard, and removes the enrollments of those that are over |
//! | `results` | keeps what lists have earned up to date |
//! | `uncounted_users` | limits the memory of the users who have changed since a count |

pub(crate) mod experiments;
pub mod popularity_counter;
pub(crate) mod popularity_refresher;
pub(crate) mod results;
pub(crate) mod uncounted_users;
