//! The operator's tool and the composition root: `docent up`, `node`, `coordinator`, `import`, `train`, `recommend`, ...
//!
//! The only place that reads flags and the environment, writes to the terminal and starts processes. The commands that talk to a
//! cluster use the public interface `docent.v1` alone: whatever the tool can do, a client can do.
//!
//! | module | owns |
//! |---|---|
//! | [`cli`] | flags, dispatch, exit codes' last step |
//! | [`failure`] | what a command that fails says, and its exit code |
//! | [`client`] | calls to any node of the cluster, with fail-over |
//! | [`show`] | tables for people, JSON for scripts, progress |
//! | `local_path` | paths on the command line, which must not be URLs |
//! | [`target`] | files that are complete or absent |
//! | `settings_file` | small text files, read within a limit |
//! | [`schema`] | what events mean, as a file |
//! | [`scenarios`] | stored steering, as a file |
//! | [`schedules`] | training schedules, as a file |
//! | [`omissions`] | what backups and exports leave out |
//! | [`json`] | events, items, profiles and answers as JSON |
//! | [`import`] | readers of every source format, and the pipeline into the cluster |
//! | [`backup`] | backups: their files, creation, restoration |
//! | [`generate`] | the deterministic data generator |
//! | [`local`] | a local cluster of separate processes: `docent up` |
//! | [`report`] | a training job as a page |
//! | [`commands`] | one file a command |

pub mod backup;
pub mod cli;
pub mod client;
pub mod commands;
pub mod erasures;
pub mod error;
pub mod generate;
pub mod import;
pub mod json;
pub mod local;
mod local_path;
pub mod omissions;
pub mod output;
pub mod output_file;
pub mod report;
pub mod scenarios;
pub mod schedules;
pub mod schema;
mod settings_file;
pub mod snapshot;
