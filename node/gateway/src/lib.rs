//! Any node's query port: events, users and items in, recommendations out, for every user whichever node is asked.
//!
//! | module | owns |
//! |---|---|
//! | [`gateway`] | the handle, admission, the seam to the coordinator |
//! | [`caller`] | tenant, subject and rights of a request |
//! | [`settings`] | its numbers |
//! | [`events`], [`users`], [`items`] | writes and the reads beside them |
//! | [`guard`] | writes that count only while their object is as the client saw it |
//! | [`merge`] | merges of visitors into accounts, erasure under all ids, writes under aliases |
//! | [`snapshot`] | all user shards at one moment between merges |
//! | [`recommend`] | queries: plan, scatter, merge, fill, hydrate |
//! | [`scenarios`] | stored steering |
//! | [`export`] | everything out, as streams |
//! | [`verify`] | replicas compared by digest |
//! | [`backup`] | whole shards out, and into an empty cluster |
//! | [`recovery`] | shards that lost their majority |
//! | [`admin`] | cluster, models |
//! | [`schema`], [`warnings`] | what events mean, and what their client should know of it |
//! | [`training`] | jobs, schedules, studies |
//! | `batch` | proposals of a bounded size |
//! | `route` | leaders, replicas, retries, hedges |
//! | `catalog` | one request's view of the catalog |
//! | [`service`] | the port: gRPC (`grpc`) and HTTP/JSON (`http`) over one router |
//! | `exchange`, `memory` | bytes of requests and answers, counted while they are there |
//! | `request_count` | the counter of requests, malformed ones included |
//! | [`decoded_size`] | the memory of a decoded request, reserved before it is decoded |
//! | `repeated_ids` | entries of a batch that name the same user |
//! | `queue` | large bodies, read one after the other |
//! | [`origin`] | what a page on the web may not send |
//! | `cors` | the queries that pages of named origins may send |
//! | `gzip` | compressed requests and answers |
//! | [`served`] | the recommendation store: its queue, its writer, histories |
//! | [`outcomes`] | clicks and purchases of all shards, and their gauges |
//! | `freshness` | the time from an acknowledged write to an answer |
//! | `health`, `reflection` | the standard gRPC services |

pub mod admin;
pub mod backup;
mod batch;
pub mod conditional_write;
mod connection_handler;
mod cors;
pub mod decoded_size;
pub mod events;
pub mod export;
mod freshness;
pub mod gateway;
mod grpc;
mod gzip;
mod health;
mod http;
mod id_generator;
pub mod imports;
pub mod items;
mod known_items;
mod large_body_queue;
mod memory_budget;
pub mod merge;
mod metadata_view;
pub mod origin;
pub mod outcomes;
pub mod principal;
pub mod recommend;
pub mod recommendation_store;
pub mod recovery;
mod reflection;
mod repeated_ids;
mod request_count;
mod router;
pub mod scenarios;
pub mod schema;
pub mod service;
pub mod settings;
pub mod snapshot;
pub mod training;
pub mod users;
pub mod verify;
pub mod warnings;

pub use gateway::{CoordinatorClient, Gateway};
pub use http::RenderMetrics;
pub use http::body::parse as parse_json_body;
pub use recommend::session::SessionToken;
pub use service::{connection_limits, serve, service};
pub use settings::GatewaySettings;
