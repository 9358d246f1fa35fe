//! The `docent` command-line tool, which also starts the servers: `docent up`, `node`, `coordinator`, `import`,
//! `train`, `recommend` and so on.
//!
//! This is the only crate that reads flags and environment variables, writes to the terminal or starts processes.
//! Commands talk to a cluster only through the public `docent.v1` API, so any client can do what the CLI does.
//!
//! | module | contents |
//! |---|---|
//! | [`cli`], [`global_flags`], `help` | the dispatch of commands, the flags that all of them accept, and the help page |
//! | `profiles` | the file that keeps the addresses, CA and key of each cluster |
//! | [`member_settings`] | a member's settings from its file, the environment and flags |
//! | [`commands`] | one file for each command |
//! | [`export_manifest`] | the file in which a full export names its data key |
//! | [`error`] | error messages, hints and exit codes |
//! | [`output`], `job_progress`, `model_summary` | tables, JSON output, progress reports and the result of a job |
//! | `model_versions` | listing and activating model versions |
//! | `page_stream` | reading the pages of a gRPC stream with a timeout |
//! | [`paging`] | the flags of commands that list in pages |
//! | [`output_file`] | files that are either complete or absent |
//! | `path_arguments`, `settings_file` | checks on the paths and small files that commands take |
//! | [`schema`], [`scenarios`], [`schedules`], [`erasures`] | the file formats of these parts of a cluster's state |
//! | [`http_types`], [`json_lines`] | the JSON of `--output json`, and of exported and generated files |
//! | [`import`] | the pipeline that sends files to a cluster |
//! | `kafka` | the connector that sends Kafka topics to a cluster; only with the feature `kafka` |
//! | [`backup`] | creating, verifying and restoring backups |
//! | [`snapshot`], [`omissions`] | the consistent snapshot behind a backup or an export, and what both omit |
//! | `trace_export` | the export of a member's traces over OTLP |
//! | [`generate`] | the deterministic data generator |
//! | `build_info` | the version, commit and format of this binary |
//! | [`local`] | the local cluster of `docent up` and `docent demo` |

pub mod backup;
mod build_info;
pub mod cli;
pub mod commands;
pub mod erasures;
pub mod error;
pub mod export_manifest;
pub mod generate;
pub mod global_flags;
mod help;
pub mod http_types;
pub mod import;
mod job_progress;
pub mod json_lines;
#[cfg(feature = "kafka")]
mod kafka;
pub mod local;
pub mod member_settings;
mod model_summary;
mod model_versions;
pub mod omissions;
pub mod output;
pub mod output_file;
mod page_stream;
pub mod paging;
mod path_arguments;
mod profiles;
pub mod scenarios;
pub mod schedules;
pub mod schema;
mod settings_file;
pub mod shard_splits;
pub mod snapshot;
mod trace_export;
