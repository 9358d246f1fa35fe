//! Tests of the shards' state machines, including comparisons with simple reference models under random commands.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod blocks;
mod embeddings;
mod erasure_list;
mod event_expiry;
mod format_35;
mod imports;
mod impressions;
mod items;
mod listing;
mod merges;
mod model;
mod order_lines;
mod order_owners;
mod recommendation_store;
mod rereads;
mod restore;
mod splits;
mod support;
mod users;
