//! Tests of the node's components, without a cluster. Each module tests the source file of the same name.
//!
//! They are not beside the code, because a unit-test program would compile the whole crate a second time.

#![allow(clippy::unwrap_used, reason = "tests report failures by panicking")]

mod cached_freshness;
mod cancelled_move;
mod checkpoints;
mod cpu_monitor;
mod data_dir_search;
mod digest;
mod disk_forecast;
mod event_folding;
mod huge_pages;
mod item_copies;
mod job_runner;
mod local_collection;
mod membership_reconciler;
mod memory_budget;
mod memory_monitor;
mod part_store;
mod recovery_check;
mod rejected_events;
mod scratch_space;
mod settings;
mod split;
mod staging;
mod stored_metadata;
mod stubs;
mod system_memory;
