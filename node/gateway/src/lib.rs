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
pub mod data;
pub mod gateway;
mod id_generator;
pub mod principal;
pub mod recommend;
mod routing;
pub mod settings;
pub mod transport;

pub use gateway::{CoordinatorClient, Gateway};
pub use recommend::session::SessionToken;
pub use settings::GatewaySettings;
pub use transport::http::RenderMetrics;
pub use transport::http::body::parse as parse_json_body;
pub use transport::service::{connection_limits, serve, service};
