//! The core of a node's gateway: admission, identity and routing. Any node's gateway can serve any request, because it
//! forwards the work to the shards that own the data.
//!
//! The operations of the API are in `docent-handlers` and `docent-recommend`, and HTTP and gRPC in `docent-transport`.
//! A node depends only on this crate. Each module below uses only those above it.
//!
//! | module | responsibility |
//! |---|---|
//! | `settings` | the `[gateway]` table of a node's settings |
//! | `id_generator` | event ids, recommendation ids and idempotency keys |
//! | `rate_limiter` | the token bucket behind the limits on rates |
//! | `routing` | finds leaders and replicas, with retries and hedging |
//! | `identity`, `audit` | keys, roles and pseudonyms, and the audit log |
//! | `admission`, `counters` | the slots and the memory budget for clients, and the counts of requests |
//! | `state` | the caches, queues and statistics that requests share |
//! | `gateway` | the [`Gateway`] handle, which holds all of the above and acts for one caller |
//! | `data` | reads and writes that several groups of handlers or the node need |
//! | `query_server` | the interface through which a node starts the transport |

pub mod admission;
pub mod audit;
mod caller_class;
pub mod counters;
pub mod data;
pub mod gateway;
pub mod id_generator;
pub mod identity;
mod query_server;
mod rate_limiter;
pub mod routing;
pub mod settings;
pub mod state;

pub use gateway::{CoordinatorClient, Gateway};
pub use query_server::{QueryServer, RenderMetrics, connection_limits};
pub use settings::GatewaySettings;
