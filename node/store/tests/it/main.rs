//! Integration tests of the store: views, restarts, snapshots, and crashes during an installation.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod install;
mod rewrite;
mod size;
mod state;
mod support;
