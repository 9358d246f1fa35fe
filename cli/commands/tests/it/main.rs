//! The unit tests of the commands. They are here so that the library is not compiled a second time for them.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod apply_file;
mod check;
mod cli;
mod demo;
mod diversity_metrics;
mod error;
mod evaluate_comparison;
mod export;
mod export_lines;
mod export_parquet_tables;
mod export_record_writer;
mod generate_dataset;
mod generate_event_writer;
mod generate_events;
mod help;
mod http_types_fields;
mod import_change_filter;
mod import_command_line;
mod import_event_preview;
mod import_order_answers;
mod import_order_spool;
mod import_pipeline;
mod import_reconciliation;
mod import_report;
mod import_sender;
mod import_sql;
mod import_whole_catalog;
mod job_progress;
mod json_lines;
mod local_layout;
mod model_summary;
mod output;
mod output_file;
mod paging;
mod profiles;
mod query_flags;
mod recover;
mod settings_file;
mod status;
mod tune;
mod verify;
