//! RPC between cluster members. Every connection uses TLS with member certificates (`docent_security::member_tls`).
//! Every call carries a deadline, and is rejected if it has another format version.
//!
//! | module | contents |
//! |---|---|
//! | [`peer_client`] | the [`PeerClient`] trait, through which Docent calls other members |
//! | [`grpc_client`] | its gRPC implementation, with one connection per member and traffic class |
//! | [`handler`] | the [`RpcHandler`] trait, which services implement |
//! | [`server`] | the server of the internal port |
//! | [`admission`] | the limits for callers that are not cluster members |
//! | [`identity`] | this process's cluster and node ids, its certificates, and the address book |
//! | [`raft_transport`] | the client side of the multiplexed Raft streams |
//! | `peer_exits` | detecting that another member's process has exited |
//! | `bulk` | bulk reads without HTTP/2 |
//! | `call_spans` | the spans of a call and of its handler, for traces |
//! | `connector` | opening TLS connections to other members |
//! | `connection_router` | routing each accepted connection to the server for its protocol |
//! | `http_endpoints` | `GET /healthz`, `/readyz` and `/metrics` on the internal port |
//! | `startup_probes` | the answers to probes while a node is starting |
//! | `wire` | conversions between transport messages and Docent's results, errors and deadlines |

mod accepted_connection;
pub mod admission;
mod bulk;
mod call_spans;
mod connection_router;
mod connector;
pub mod grpc_client;
pub mod handler;
mod http_endpoints;
pub mod identity;
pub mod peer_client;
mod peer_exits;
pub mod raft_transport;
pub mod server;
mod startup_probes;
mod wire;

pub use grpc_client::GrpcPeerClient;
pub use handler::{Caller, RpcHandler};
pub use http_endpoints::{HttpEndpoints, MetricsAuthorizer, MetricsEndpoint, MetricsRenderer, ReadinessCheck};
pub use identity::ProcessIdentity;
pub use peer_client::PeerClient;
pub use raft_transport::RaftTransport;
pub use server::RpcServer;
pub use startup_probes::StartupProbeServer;
