//! Says what a user's stored events mean, for queries, live counts, results, experiments and training.
//!
//! The crate is pure, and only reads the records of `docent-shard`. No replica's bytes depend on the release that reads
//! them, so a release may change these rules. The first five modules hold the rules, and all others apply them.
//!
//! | module | contents |
//! |---|---|
//! | `meaning` | **what one event means:** its signal, its role in an order, and its list |
//! | `orders` | **what was kept:** the matching of refunds with purchases |
//! | `unchosen` | **what was chosen:** gifts and the parts of kits |
//! | `removals` | **what was undone:** additions to carts and wish lists |
//! | [`attribution`] | **what led to what:** the credit of a click, and its window |
//! | [`activity`] | a user's classified events, which new ones update |
//! | `sales` | a user's clicks and net revenue under those rules |
//! | `user_events` | a user's likes and dislikes under those rules |
//! | `signals` | the aggregation of a user's events on an item into a like or dislike |
//! | [`context_features`] | hashed features from contexts and user attributes |
//! | [`exposure`] | what users were shown and clicked on, and its counts |
//! | [`history`] | a user's likes, dislikes and hidden items, for a query |
//! | [`fatigue`] | the items that a user keeps ignoring |
//! | [`history_items`] | the items of a user's history that filters name |
//! | [`purchases`] | the items that a user may buy again |
//! | [`audience`] | the users who are eligible for an item's audience |
//! | [`popularity_counts`] | counts of the users who like each item, in buckets of time |
//! | [`results`] | what lists have earned, by day, scenario and item |
//! | [`experiments`] | the counts of experiments |
//! | [`training`] | the input of training |
//! | [`test_requests`] | the requests on which a comparison judges its candidates |

pub mod activity;
pub mod attribution;
pub mod audience;
pub mod context_features;
pub mod experiments;
pub mod exposure;
pub mod fatigue;
pub mod history;
pub mod history_items;
mod meaning;
mod orders;
pub mod popularity_counts;
pub mod purchases;
mod removals;
pub mod results;
mod sales;
mod signals;
pub mod test_requests;
pub mod training;
mod unchosen;
mod user_events;

pub use history::{EventInterpretation, Interaction, LikeEvent, ProductLookup, UserHistoryView};
