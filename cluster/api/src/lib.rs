//! The HTTP interface as types: what `/v1` reads and writes in JSON, and the OpenAPI document made from it.
//!
//! One type serves both directions: what `GET` answers, `PUT` takes. Fields that only answers fill say so. The gateway adds
//! extractors and handlers; nothing here knows a server. Comments on types and fields are the document's descriptions.
//!
//! | module | owns |
//! |---|---|
//! | [`events`], [`users`], [`items`] | data |
//! | [`imports`] | the register of imports |
//! | [`answers`] | queries, recommendations |
//! | [`steering`] | boosts, pins, caps, scenarios |
//! | [`schema`] | what events mean |
//! | [`jobs`], [`schedules`], [`studies`], [`models`] | training |
//! | [`cluster`] | members, shards, placement |
//! | [`errors`] | the shape of errors, statuses |
//! | `document`, `endpoint` | the OpenAPI document |
//! | `foreign`, `names` | schemas of JSON that `docent-types` owns |
//! | [`experiments`] | splits, stored recommendations, outcomes |
//! | `attributes`, `list`, `path`, `time`, `told` | strict reading of fields |

mod attributes;
pub mod cluster;
mod document;
mod empty;
mod endpoint;
pub mod errors;
pub mod events;
pub mod experiments;
mod external_schemas;
pub mod imports;
pub mod items;
pub mod jobs;
mod list;
pub mod models;
mod path;
mod read_only;
pub mod recommendations;
pub mod rules;
pub mod schedules;
pub mod schema;
mod serde_names;
pub mod studies;
mod time;
pub mod users;

pub use document::document;
pub use empty::Empty;
pub use time::Timestamp;
