//! Background work that no request waits for: expiry, purges, backups, splits and the care of the disk.
//!
//! | module | contents |
//! |---|---|
//! | `collection_monitor` | starts and ends the tasks of each collection, and finds the idle ones |
//! | `purge` | removes erased and deleted personal data from this node's files |
//! | `erasure_list` | writes the erasure lists to the backup location at each purge and deletion |
//! | `erasure_list_refresh` | writes an erasure list soon after it has changed |
//! | `recommendation_expiry` | removes expired stored recommendations |
//! | `event_expiry` | deletes events at the end of their retention period |
//! | `event_folding` | moves single events, and those of older formats, into blocks |
//! | `browser_quota` | deletes a page's oldest events before they exceed their user's quota |
//! | `text_encoding` | gives items the embeddings of their texts, and removes those of unused encoders |
//! | `encoder_service` | checks a text encoder, and reports how far it has got |
//! | `user_vector_cleanup` | removes the users' vectors that no version can use |
//! | `merge_recovery` | finishes interrupted merges and erasures |
//! | `scheduled_backup` | takes the backups that the coordinators assign to this node |
//! | `disk_monitor` | handles a full or corrupt disk |
//! | `store_rewrite` | rewrites the store for a purge, or to release its garbage |
//! | `disk_forecast` | estimates when the disk will be full |
//! | `split` | splits the shards that this node leads |
//! | `data_dir_search` | searches all files of a stopped member for a text |

pub(crate) mod browser_quota;
pub(crate) mod collection_monitor;
pub mod data_dir_search;
pub mod disk_forecast;
pub mod disk_monitor;
pub(crate) mod encoder_service;
pub(crate) mod erasure_list;
pub(crate) mod erasure_list_refresh;
pub(crate) mod event_expiry;
pub mod event_folding;
pub(crate) mod merge_recovery;
pub(crate) mod purge;
pub(crate) mod recommendation_expiry;
pub mod scheduled_backup;
pub mod split;
pub(crate) mod store_rewrite;
pub(crate) mod text_encoding;
pub(crate) mod user_vector_cleanup;
