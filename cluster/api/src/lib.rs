//! Docent's public API as data: the table of operations, and the JSON types of the HTTP routes under `/v1`.
//!
//! The same type serves in both directions, so `PUT` accepts what `GET` returns. Doc comments on types and fields
//! become the descriptions in the OpenAPI document, so they are written for API users. This crate knows no server; the
//! gateway adds extractors and handlers.
//!
//! | module | contents |
//! |---|---|
//! | [`operations`] | the table of operations: routes, gRPC methods, permissions |
//! | [`events`], [`orders`], [`users`], [`items`], [`item_fields`], [`imports`] | stored data |
//! | [`uploads`] | importing a file through a node |
//! | [`collector`] | the responses to Segment's and RudderStack's SDKs |
//! | [`data_quality`] | warnings about the stored data |
//! | [`user_export`] | everything about one person |
//! | [`user_vectors`] | user vectors that were computed elsewhere |
//! | [`attributes`] | the JSON form of attribute values |
//! | [`recommendations`] | recommendation requests and responses |
//! | [`audience`] | the users who should hear of an item |
//! | [`rules`] | business rules and scenarios |
//! | [`schema`] | event types and attribute types |
//! | [`jobs`], [`schedules`], [`studies`], [`models`] | training |
//! | [`comparisons`] | offline comparisons of candidates |
//! | [`ranker_examples`] | the export of the ranker's training examples |
//! | [`model_uploads`] | importing item vectors and rankers |
//! | [`encoder`] | the text encoder |
//! | [`experiment_plans`] | how long an experiment will need, and what it should count |
//! | [`experiments`] | experiments and their results |
//! | [`results`] | what lists have earned |
//! | [`recommendation_store`] | stored recommendations |
//! | [`cluster`], [`join_tokens`] | members, shards, placement |
//! | [`overview`] | the health, size and traffic of the whole cluster |
//! | [`collections`] | collections, their limits and their usage |
//! | [`keys`] | API keys, and the caller of a request |
//! | `permission` | the roles that may use an operation, and whether it is audited |
//! | [`purges`] | purges, and the receipts of erasures |
//! | [`backups`] | the schedule and the outcomes of backups |
//! | [`errors`] | the error body and HTTP statuses |
//! | [`text`] | counts, sizes and times in messages |
//! | `request_options` | the fields and parameters that are derived from the table of request options |
//! | `page_limit` | the schema of the `limit` parameter of a listing |
//! | `route` | the description of one HTTP route |
//! | `document`, `reference` | the OpenAPI document and `docs/reference/api.md` |
//! | `limits`, `patterns` | the limits of single fields and parameters in the OpenAPI document |
//! | `field_combinations`, `training_combinations`, `conditions` | the fields and settings that go together |
//! | `batch_entries` | the schemas of entries that have results of their own |
//! | `generators` | the rewrites of the OpenAPI document that give generated clients plain types |
//! | `external_schemas`, `serde_names` | schemas for JSON types that `docent-types` defines |
//! | `ids`, `list`, `path`, `read_only`, `time` | strict, bounded parsing of fields |

pub mod attributes;
pub mod audience;
pub mod backups;
mod batch_entries;
pub mod cluster;
pub mod collections;
pub mod collector;
pub mod comparisons;
mod conditions;
pub mod data_quality;
mod document;
mod empty;
pub mod encoder;
pub mod errors;
pub mod events;
pub mod experiment_plans;
pub mod experiments;
mod external_schemas;
mod field_combinations;
mod generators;
mod ids;
pub mod imports;
pub mod item_fields;
pub mod items;
pub mod jobs;
pub mod join_tokens;
pub mod keys;
mod limits;
mod list;
pub mod model_uploads;
pub mod models;
pub mod operations;
pub mod orders;
pub mod overview;
mod page_limit;
mod path;
mod patterns;
mod permission;
pub mod purges;
pub mod ranker_examples;
mod read_only;
pub mod recommendation_store;
pub mod recommendations;
mod reference;
mod request_options;
pub mod results;
mod route;
pub mod rules;
pub mod schedules;
pub mod schema;
mod serde_names;
pub mod studies;
pub mod text;
mod time;
mod training_combinations;
pub mod uploads;
pub mod user_export;
pub mod user_vectors;
pub mod users;

pub use document::{document, plain_document};
pub use empty::Empty;
pub use limits::NodeLimits;
pub use reference::reference_page;
pub use time::Timestamp;
