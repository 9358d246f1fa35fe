//! Settles orders when they are written. See `docs/design/feedback-and-orders.md#orders`.
//!
//! An order has no record of its own. It is the events of its owner that have its number.
//!
//! | module | responsibility |
//! |---|---|
//! | `facts` | what the rules need of an event |
//! | `reading` | how a reading changes the lines that its source has stored |
//! | `settlement` | which events count if several sources have the order |
//! | `writes` | the command, and the settlement after other writes |
//! | `erased` | corrections of the results that erased orders have left |

pub(crate) mod erased;
mod facts;
mod reading;
mod settlement;
mod writes;

pub(crate) use facts::settled_number;
pub use facts::{OrderFacts, line_number};
pub use settlement::{needs_settlement, settle};
