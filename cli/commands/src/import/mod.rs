//! Sends the records that [`docent_ingest`] reads to a cluster, and reports the outcome.
//!
//! Memory use is bounded whatever the size of a source, because only a few batches and one run of the sorter
//! are held at a time.
//!
//! | module | responsibility |
//! |---|---|
//! | [`event_preview`] | showing how the cluster will interpret a source's events |
//! | [`catalog_probe`] | checking whether events find their items |
//! | [`command_line`] | the commands that settle a doubtful reading |
//! | [`attributes`] | converting item and user attributes, and checking them against the schema |
//! | [`bucket_files`] | reading the objects of a bucket like local files |
//! | [`inputs`] | opening files, standard input and web addresses |
//! | [`packed_files`] | reading the sheets of a workbook and the files of an archive |
//! | [`sql`] | running queries over files and SQLite databases |
//! | [`temporary_file`] | keeping data that arrives only once |
//! | [`generated`] | synthetic datasets as import sources |
//! | [`batch_reader`] | turning the rows of a source into batches |
//! | [`event_sorter`] | sorting events by user in bounded memory |
//! | [`packed_event`] | the compact form in which events are sorted |
//! | [`order_spool`] | bringing the rows of each order together in bounded memory |
//! | [`order_answers`] | asking about statuses, amounts and the time zone, and remembering the answers |
//! | [`order_sender`] | sending one batch of orders |
//! | [`pipeline`] | reading ahead, concurrency, retries and progress |
//! | [`sender`] | sending one batch over gRPC |
//! | [`change_filter`] | sending only the records that differ, for a source that is polled |
//! | [`reconciliation`] | removing the lines that a connector's source no longer has |
//! | [`registry`] | the cluster's import registry |
//! | [`connector_health`] | telling the cluster that a connector or a regular import still works |
//! | [`undo`] | undoing an import by its number |
//! | [`visitor_merges`] | merging the visitors of an analytics export into their accounts |
//! | [`whole_catalog`] | hiding the items that the files of a whole catalog lack |
//! | [`report`] | rejected lines and the final summary |

pub mod attributes;
pub mod batch_reader;
pub mod bucket_files;
pub mod catalog_probe;
pub mod change_filter;
pub mod command_line;
pub mod connector_health;
pub mod event_preview;
pub mod event_sorter;
pub mod generated;
pub mod inputs;
pub mod order_answers;
pub mod order_sender;
pub mod order_spool;
pub mod packed_event;
pub mod packed_files;
pub mod pipeline;
pub mod reconciliation;
pub mod registry;
pub mod report;
pub mod sender;
pub mod sql;
pub mod temporary_file;
pub mod undo;
pub mod visitor_merges;
pub mod whole_catalog;

use crate::error::CliError;
use docent_ingest::IngestError;

impl From<IngestError> for CliError {
    fn from(error: IngestError) -> CliError {
        match error {
            IngestError::InvalidOptions { message, hint } => CliError { hint, ..CliError::usage(message) },
            IngestError::Unreadable { message, hint } => CliError { hint, ..CliError::failed(message) },
            // The CLI's own sources wrap a `CliError`, which already has the right exit code and hint.
            IngestError::External(error) => match error.downcast::<CliError>() {
                Ok(error) => *error,
                Err(error) => CliError::failed(error.to_string()),
            },
        }
    }
}
