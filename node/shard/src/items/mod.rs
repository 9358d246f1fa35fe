//! The state machine of an item shard.
//!
//! | module | contents |
//! |---|---|
//! | [`state_machine`] | `apply`: item metadata, take-downs and deletions |
//! | [`import`] | partial updates by imports, their undo log, and the rows of stores |
//! | [`deleted_labels`] | what a tombstone keeps of an item |
//! | `embeddings` | the embeddings of items' texts |
//! | `conditional_writes` | writes that need an expected revision, or must not be late |
//! | [`listed_take_downs`] | the take-downs in the erasure list, and their effect on a restore |
//! | `restored_records` | the records of a backup |

mod conditional_writes;
pub mod deleted_labels;
mod embeddings;
pub mod import;
pub mod listed_take_downs;
mod restored_records;
pub mod state_machine;
