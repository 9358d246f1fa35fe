//! The state machine of a user shard.
//!
//! | module | contents |
//! |---|---|
//! | `state_machine` | `apply`: the checks that all commands pass, and the choice of a command's module |
//! | `append_command`, `legacy` | the events of an append with their rules, in today's format and in format 35 |
//! | `append` | storing events, and keeping or replacing those with the same id |
//! | `batch_attempts` | the events that an earlier attempt at the same batch has stored |
//! | [`folding`] | moving single events into blocks |
//! | `profile_writes` | writes of attributes and blocked items |
//! | `profiles` | reads of a user's record and blocks |
//! | `opt_outs` | changes of consent, and the periods in which nothing is collected |
//! | `import` | partial updates of users by imports |
//! | [`vectors`] | the vectors that were imported for users |
//! | `conditional_writes` | writes that need an expected revision, or must not be late |
//! | [`orders`] | readings of orders, and the settlement of their copies |
//! | `order_lines` | the replacement and removal of the event of an order line |
//! | `replaced_events` | what imports have replaced, for their undo |
//! | [`order_owners`] | the directory of orders, and the reads that confirm its hints |
//! | `impressions` | additions to the impressions of a list, and removals from them |
//! | [`early_refunds`] | refunds that arrive before their order |
//! | `event_deletion` | the deletion of chosen events, and the marks that reject their repetitions |
//! | [`event_expiry`] | the deletion of events at the end of their retention period |
//! | [`browser_quota`] | the bound on the events that browsers can store for one user |
//! | [`recommendation_store`] | stored recommendations and their expiry |
//! | [`enrollments`] | the arms of users in experiments |
//! | [`stored_results`] | the results that cannot be derived from events |
//! | [`merge`] | the steps that merge a visitor into an account |
//! | `forwarded_writes` | writes under an alias, applied to its account |
//! | [`erasure`] | erasing users, and the marks that keep their data from coming back |
//! | [`purge`] | the marks of purges, the receipts of erasures, and the events that a leader rejects |
//! | [`erasure_list`] | the list of erasures and opt-outs, and its effect on a restore |
//! | `listed_blocks` | the blocks in that list |
//! | `restored_records` | the records of a backup |

mod append;
mod append_command;
mod batch_attempts;
pub mod browser_quota;
mod conditional_writes;
pub mod early_refunds;
pub mod enrollments;
pub mod erasure;
pub mod erasure_list;
mod event_deletion;
pub mod event_expiry;
pub mod folding;
mod forwarded_writes;
mod import;
mod impressions;
mod legacy;
mod listed_blocks;
pub mod merge;
mod opt_outs;
mod order_lines;
pub mod order_owners;
pub mod orders;
mod profile_writes;
mod profiles;
pub mod purge;
pub mod recommendation_store;
mod replaced_events;
mod restored_records;
pub(crate) mod state_machine;
pub mod stored_results;
pub mod vectors;
