//! The sections that `make quality` runs by default. They put the questions of a shop to the model that plain `docent
//! train` produces, and compare its answers with those of a simple baseline.
//!
//! | module | question |
//! |---|---|
//! | [`later_visit`] | what a user takes on a later visit, and the same events sent as clicks |
//! | [`next_days`] | what everybody takes in the next 28 days, and whether the job predicted the gain |
//! | [`next_click`] | a visitor's next click |
//! | [`next_order`] | a customer's next order |
//! | [`complete_order`] | the item that completes an order |
//! | [`sequence`] | the next item of a sequence, also by the sequence model alone |
//! | [`new_items`] | items that were added after training |
//! | [`no_events`] | similar items in a catalog without events |
//! | [`only_ids`] | data without times or metadata |
//!
//! Each module builds a [`protocol::EvaluationProtocol`] with pure functions, and runs it on a cluster of its own.

mod baselines;
pub(super) mod complete_order;
pub(super) mod generated;
pub(super) mod later_visit;
pub(super) mod new_items;
pub(super) mod next_click;
pub(super) mod next_days;
pub(super) mod next_order;
pub(super) mod no_events;
pub(super) mod only_ids;
mod protocol;
pub(super) mod sequence;
