//! The state machines against naive models, under random commands.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod imports;
mod items;
mod merges;
mod model;
mod recommendation_store;
mod restore;
mod support;
mod users;
