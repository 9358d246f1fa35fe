//! The click model, which corrects personal lists by what users did with the items that they were shown.
//! See `docs/design/feedback-and-orders.md#the-click-model`.
//!
//! Everything here is a function of the live counts ([`docent_feedback::exposure`]) and of a request's seed, so replicas
//! that have the same counts rank alike. `item_table/search.rs` runs a search with these parts.
//!
//! | module | contents |
//! |---|---|
//! | `model` | the weights and the expected click rates, fitted to the counts of the whole catalog |
//! | `item_rate` | an item's clicks against its expected clicks, and whether it still deserves trials |
//! | `item_rows` | what a search reads about each item, with its cached rate |
//! | `user_exposure` | a user's rates by category, and the items that they ignored |
//! | `proposals` | the index of the items with the best rates, and of those that were hardly shown |

mod item_rate;
mod item_rows;
mod model;
mod proposals;
mod user_exposure;

pub(crate) use item_rate::{ItemOutcomes, ItemRate};
pub(crate) use item_rows::{ItemRow, ItemRows};
pub(crate) use model::{ClickModel, ModelBasis};
pub(crate) use proposals::{EXPOSURE_LEVELS, ItemGroup, ProposalIndex, ProposalKey, proposal_keys};
pub use user_exposure::UserExposure;
pub(crate) use user_exposure::{CategoryHash, MAX_ITEM_CATEGORIES, category_hash, item_payload};

use docent_feedback::exposure::COUNT_UNIT;

/// Converts a weighted count to a number of showings or clicks.
fn from_count(count: i64) -> f32 {
    count as f32 / COUNT_UNIT as f32
}

#[cfg(test)]
mod tests;
