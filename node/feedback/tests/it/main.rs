//! Tests of the readers of events, on states that the user shard's state machine has written.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod agreement;
mod choices;
mod customer;
mod experiments;
mod future_events;
mod orders;
mod refunds;
mod results;
#[allow(dead_code, reason = "the tests of docent-shard use the rest")]
#[path = "../../../shard/tests/it/support.rs"]
mod support;
