//! The gateway serves a node's query port. It accepts events, users and items, and returns recommendations. Any node's
//! gateway can serve any request, because it forwards the work to the shards that own the data.
//!
//! [`Gateway`] has one method for each operation of [`docent_api::operations`], independent of the protocol.
//!
//! | module | responsibility |
//! |---|---|
//! | [`transport`] | HTTP and gRPC, compression, CORS, the console's files, and the memory budget for clients |
//! | [`gateway`] | the [`Gateway`] handle, admission control, and the interface to the coordinators |
//! | [`principal`] | the tenant and roles of a caller |
//! | `authenticator`, `rate_limiter` | the check of API keys, with their rate limits and last uses |
//! | `browser` | the rules for lists that publishable keys and user tokens request |
//! | [`audit`] | the audit log |
//! | `pseudonyms` | replaces ids by pseudonyms in requests, and back in responses |
//! | [`data`] | reads and writes of events, users and items; merges, imports and exports |
//! | [`collector`] | turns the calls of Segment's and RudderStack's SDKs into events, attributes and merges |
//! | [`recommend`] | the entry points of recommendation requests, which `docent-pipeline` runs |
//! | [`admin`] | cluster state, models, training, schema, scenarios, backups and verification |
//! | `routing` | finds leaders and replicas, with retries and hedging |
//! | [`settings`] | the `[gateway]` table of a node's settings |
//! | [`counters`] | creates the counters at zero, and counts the lists that are served |
//! | `traffic` | this node's recent requests and latencies, for the overview |
//! | `id_generator` | event ids, recommendation ids and idempotency keys |
//! | `list_cursor` | the cursors of listings |

pub mod admin;
pub mod audit;
mod authenticator;
mod browser;
pub mod collector;
pub mod counters;
pub mod data;
pub mod gateway;
mod id_generator;
mod list_cursor;
pub mod principal;
mod pseudonyms;
mod rate_limiter;
pub mod recommend;
mod routing;
pub mod settings;
mod traffic;
pub mod transport;

pub use docent_pipeline::session::SessionToken;
pub use gateway::{CoordinatorClient, Gateway};
pub use settings::GatewaySettings;
pub use transport::console::ConsoleFiles;
pub use transport::http::RenderMetrics;
pub use transport::http::body::parse as parse_json_body;
pub use transport::service::{ListenScope, connection_limits, serve, service};
