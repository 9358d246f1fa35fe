//! Reads events, items and users from files: CSV, JSON Lines, adjacency lists, Parquet and Delta tables.
//!
//! Every reader is an [`ImportSource`](row::ImportSource) that yields validated records with their line numbers. A bad
//! line is rejected on its own and does not stop the source. Memory use is bounded whatever the size of a file. An
//! event without an id gets one derived from its content, so importing a corrected or extended file again adds only
//! the new events.
//!
//! The crate does not print or talk to a cluster. Sending the records is up to the caller.
//!
//! | module | responsibility |
//! |---|---|
//! | [`row`] | the source trait, rows, rejection reasons and record validation |
//! | [`batch`] | grouping records into requests, and classifying and counting their outcomes |
//! | [`warnings`] | counting warnings about lines that are imported anyway |
//! | [`preview`] | sampling the start of a source before anything is sent |
//! | [`personal_data`] | leaving out the attributes and the context that identify people |
//! | [`plausibility`] | counting what the sampled events mean, and doubting an implausible result |
//! | [`reversals`] | doubting a log in which one type takes back nearly every like |
//! | `outcome` | telling clicks from impressions by a column |
//! | [`rating_scale`] | checking or inferring the scale of the sampled ratings |
//! | [`declarations`] | an import's changes to the schema, and which of them an undo takes back |
//! | [`type_mapping`] | mapping another system's event types to those of the schema |
//! | [`schema_hints`] | lines of the schema that the data suggests |
//! | [`attributes`] | describing the types of the sampled attributes |
//! | [`folders`] | finding the files of an import: folders, partitions and table formats |
//! | [`file_system`] | the trait through which folders and files are read, and its local implementation |
//! | `delta` | listing the current files of a Delta table |
//! | [`datasets`] | file layouts of well-known public datasets |
//! | [`file`](mod@file) | opening a file: compression, encoding and format detection |
//! | [`lines`] | splitting text into lines of bounded length |
//! | [`records`] | splitting lines into delimited, quoted fields |
//! | [`parquet`] | decoding Parquet rows into JSON objects, and writing the tables of an export |
//! | [`object_reader`] | reading JSON Lines and Parquet through one interface |
//! | [`sql_names`] | naming files and columns in queries |
//! | [`table`] | reading any of these formats as rows of text cells |
//! | `table_layout` | telling a table from its titles, empty rows and totals |
//! | [`column_formats`] | settling the separators, the form of dates and the unit of each column |
//! | [`detection`] | telling from a sample what a file holds, and which column is which |
//! | `names` | the usual names of columns, and how spellings are compared |
//! | [`columns`] | mapping columns to fields |
//! | [`object_mapper`] | mapping JSON keys to fields |
//! | `event_keys` | resolving each set of keys once, and skipping those that no event needs |
//! | `event_cells` | making an event of its cells, in any format |
//! | [`nested`] | making an event of each element of a list inside a record |
//! | `change_records` | taking the row out of a database's change record |
//! | [`ga4`] | reading the exports of Google Analytics 4 |
//! | [`gorse`] | translating the feedback types of Gorse's configuration |
//! | [`json`] | parsing JSON, and turning objects into items and users |
//! | [`escaping`] | escaping ids for exports and terminals, and reading them back |
//! | [`cells`] | parsing flags and lists |
//! | [`numbers`] | parsing numbers and prices |
//! | `consent_columns`, `currency_column` | reading a person's choices, and the currency of an amount |
//! | [`time`] | parsing timestamps |
//! | [`convert`] | inferring and normalizing the format of attribute columns |
//! | [`multi_item`] | splitting cells that hold several items |
//! | `item_lists` | making events of a row's impressions and history |
//! | [`csv`] | CSV dialects, and events from delimited files |
//! | [`events`] | event defaults and ids, and events from JSON Lines and adjacency lists |
//! | [`orders`] | purchases, returns and titles from the lines of a shop's orders |
//! | [`entities`] | items and users from files with one record per entity |
//! | [`catalog`] | giving the items of every source the usual attributes, plain text, and no drafts on offer |
//! | [`properties`] | items from tables with one line per property |
//! | [`feeds`] | items from the exports of shop systems, Google Merchant feeds and stock files |
//! | [`item_files`] | choosing the reader for each file of items |
//! | [`model_imports`] | vectors with ids, and the sample rows of a ranker |
//! | [`upload`] | reading a file that arrives in chunks |
//! | [`stream`] | reading the messages of a stream, such as a Kafka topic |
//! | `error`, [`messages`] | errors that end the reading of a source, and the formatting of counts and times |

pub mod attributes;
pub mod batch;
pub mod catalog;
pub mod cells;
mod change_records;
pub mod column_formats;
pub mod columns;
mod consent_columns;
pub mod convert;
pub mod csv;
mod currency_column;
pub mod datasets;
pub mod declarations;
mod delta;
pub mod detection;
pub mod entities;
mod error;
pub mod escaping;
mod event_cells;
mod event_keys;
pub mod events;
pub mod feeds;
pub mod file;
pub mod file_system;
pub mod folders;
pub mod ga4;
pub mod gorse;
pub mod item_files;
mod item_lists;
pub mod json;
#[cfg(test)]
mod limits_reference;
pub mod lines;
pub mod messages;
pub mod model_imports;
pub mod multi_item;
mod names;
pub mod nested;
pub mod numbers;
pub mod object_mapper;
pub mod object_reader;
pub mod orders;
mod outcome;
pub mod parquet;
pub mod personal_data;
pub mod plausibility;
pub mod preview;
pub mod properties;
pub mod rating_scale;
pub mod records;
pub mod reversals;
pub mod row;
pub mod schema_hints;
pub mod sql_names;
pub mod stream;
pub mod table;
mod table_layout;
#[cfg(test)]
mod test_support;
pub mod time;
pub mod type_mapping;
pub mod upload;
pub mod warnings;

pub use error::{IngestError, Result};
