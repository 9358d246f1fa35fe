//! The command line of `docent`, and all commands that are clients of a cluster: `docent up`, `import`, `train`,
//! `recommend` and so on. The binary adds the others through [`cli::BinaryCommands`].
//!
//! Only the crates in `cli` read flags and environment variables, write to the terminal or start processes.
//! Commands talk to a cluster only through the public `docent.v1` API, so any client can do what the CLI does.
//!
//! | module | contents |
//! |---|---|
//! | [`cli`], [`global_flags`], `help` | the dispatch of commands, the flags that all of them accept, and the help page |
//! | `collection_flag`, `byte_size` | where `--collection` applies, and sizes with units |
//! | `profiles` | the file that keeps the addresses, CA and key of each cluster |
//! | [`member_flags`] | the flags of the commands that run a member or read its files |
//! | [`database_flags`] | the flags of the commands that read a database |
//! | [`signals`] | the signals that stop a command |
//! | [`metrics_server`] | the port on which a connector serves its metrics |
//! | [`commands`] | one file for each command |
//! | [`export_manifest`] | the file in which a full export names its data key |
//! | [`error`] | error messages, hints and exit codes |
//! | [`output`], `job_progress`, `model_summary` | tables, JSON output, progress reports and the result of a job |
//! | `model_versions` | listing and activating model versions |
//! | `page_stream` | reading the pages of a gRPC stream with a timeout |
//! | [`paging`] | the flags of commands that list in pages |
//! | [`output_file`] | files that are either complete or absent |
//! | `path_arguments`, `settings_file` | checks on the paths and small files that commands take |
//! | `deleted_items` | the file of an export's deleted items |
//! | [`erasures`] | the files of an export's erasures and erased orders |
//! | [`http_types`], [`json_lines`] | the JSON of `--output json`, and of exported and generated files |
//! | [`import`] | the pipeline that sends files to a cluster |
//! | [`generate`] | the deterministic data generator |
//! | [`local`] | the local cluster of `docent up` and `docent demo` |

mod byte_size;
pub mod cli;
mod collection_flag;
pub mod commands;
pub mod database_flags;
mod deleted_items;
pub mod erasures;
pub mod error;
pub mod export_manifest;
pub mod generate;
pub mod global_flags;
pub mod help;
pub mod http_types;
pub mod import;
pub mod job_progress;
pub mod json_lines;
pub mod local;
pub mod member_flags;
pub mod metrics_server;
pub mod model_summary;
mod model_versions;
pub mod output;
pub mod output_file;
mod page_stream;
pub mod paging;
mod path_arguments;
pub mod profiles;
pub mod settings_file;
pub mod signals;
