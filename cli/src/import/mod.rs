//! Data in: readers of every source format and the pipeline that feeds them to the cluster.
//!
//! Memory is bounded whatever the size of a source: readers hold one record, the pipeline a few batches. An event without an id gets one made of
//! what its line says, so that importing a source again, corrected or grown, adds only what is new.
//!
//! | module | owns |
//! |---|---|
//! | [`row`] | a record with its line, or the reason why there is none; the checks that the cluster would make too |
//! | [`folders`] | the files of an import: folders, partitions, table formats |
//! | `delta` | the current files of a Delta table |
//! | [`file`] | opening a source: packing, encoding, formats that are refused by name |
//! | [`lines`] | bounded lines, BOM, CRLF, UTF-8 |
//! | [`records`] | delimited records with quotes |
//! | [`columns`] | which column means what |
//! | [`objects`] | JSON objects in others' words |
//! | [`object_reader`] | JSON lines and Parquet rows as objects |
//! | `parquet` | rows of Parquet files, with their logical types |
//! | [`cells`] | flags, lists and prices as common tools write them |
//! | [`convert`] | which attributes are read as flags, lists or prices |
//! | [`remarks`] | what is noticed on the way |
//! | [`time`] | timestamps |
//! | [`events`] | what events have in common; those of JSONL and adjacency lists |
//! | [`table`] | events of delimited files |
//! | [`several`] | cells with several items |
//! | [`headed`] | a source whose first records are read before the first is sent |
//! | [`meaning`] | what the events of a source mean to the cluster |
//! | [`attributes`] | what the attributes of its items and users hold |
//! | [`things`] | items and users of CSV and JSONL, MovieLens's movies |
//! | [`properties`] | items of a table with a line a property |
//! | [`datasets`] | how the files of known data sets are read |
//! | [`generated`] | the generator as a source |
//! | [`register`] | the cluster's register of imports |
//! | [`undo`] | undoing an import by its number |
//! | [`pipeline`] | batches in flight, retries, progress |
//! | [`deliver`] | one batch over the wire, and what became of each record |
//! | [`report`] | rejected lines and the summary |

pub mod attributes;
pub mod cells;
pub mod columns;
pub mod convert;
pub mod csv;
pub mod datasets;
mod delta;
pub mod entities;
pub mod event_preview;
pub mod events;
pub mod file;
pub mod folders;
pub mod generated;
pub mod lines;
pub mod multi_item;
pub mod object_mapper;
pub mod object_reader;
mod parquet;
pub mod pipeline;
pub mod preview;
pub mod properties;
pub mod records;
pub mod registry;
pub mod report;
pub mod row;
pub mod sender;
pub mod time;
pub mod undo;
pub mod warnings;
