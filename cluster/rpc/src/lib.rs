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
//! | [`peers`] | the real [`Caller`]: pooled channels, one connection a class of traffic |
//! | [`link`] | the multiplexed raft stream, client side; implements `docent_raft::Transport` |
//! | `scrape` | `GET /metrics` on an internal port |
//! | [`server`] | the receiving side of everything |
//! | `socket` | accepted connections, as tonic takes them |
//! | [`wire`] | between envelopes and the domain |

mod bulk;
pub mod caller;
mod deaths;
pub mod guests;
pub mod handler;
pub mod identity;
pub mod link;
pub mod peers;
mod scrape;
pub mod server;
mod socket;
mod wire;

pub use caller::Caller;
pub use handler::Handler;
pub use identity::Identity;
pub use link::RaftTransport;
pub use peers::Peers;
pub use scrape::Render;
pub use server::Server;
