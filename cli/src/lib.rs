//! The part of the `docent` binary that links the servers. The command line and all other commands are in
//! [`docent_commands`]. This crate compiles last, and again after nearly every change, so it stays small.
//!
//! | module | contents |
//! |---|---|
//! | [`commands`] | the commands that run a member or read its files |
//! | [`member_settings`] | a member's settings from its file, the environment and flags |
//! | `trace_export` | the export of a member's traces over OTLP |
//! | `build_info` | the version, commit and format of this binary |

mod build_info;
pub mod commands;
pub mod member_settings;
mod trace_export;
