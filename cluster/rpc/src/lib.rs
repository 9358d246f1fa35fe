//! RPC between cluster members: channels, deadlines, fencing and the multiplexed Raft stream.
//!
//! | module | owns |
//! |---|---|
//! | `bulk` | streams of bytes that nobody packs into messages, both sides |
//! | [`caller`] | the seam to other members, as the rest of Docent sees it |
//! | `deaths` | evidence that another member's process has ended |
//! | [`guests`] | members told from everybody else before anything of them is read |
//! | [`handler`] | the seam on the receiving side |
//! | [`identity`] | who this process is, and the address book |
//! | [`peers`] | the real [`PeerClient`]: pooled channels, one connection a class of traffic |
//! | [`link`] | the multiplexed raft stream, client side; implements `docent_raft::GroupTransport` |
//! | `scrape` | `GET /metrics` on an internal port |
//! | [`server`] | the receiving side of everything |
//! | `socket` | accepted connections, as tonic takes them |
//! | [`wire`] | between envelopes and the domain |

pub mod admission;
mod bulk;
mod connection_router;
pub mod grpc_client;
pub mod handler;
pub mod identity;
mod metrics_endpoint;
pub mod peer_client;
mod peer_exits;
pub mod raft_transport;
pub mod server;
mod wire;

pub use grpc_client::GrpcPeerClient;
pub use handler::RpcHandler;
pub use identity::ProcessIdentity;
pub use metrics_endpoint::MetricsRenderer;
pub use peer_client::PeerClient;
pub use raft_transport::RaftTransport;
pub use server::RpcServer;
