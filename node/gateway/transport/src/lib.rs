//! The query port: HTTP and gRPC, and the limits on the resources that a client can take.
//!
//! A request passes through the modules in roughly this order:
//!
//! | module | responsibility |
//! |---|---|
//! | [`service`] | accepts connections, and combines both protocols in one router |
//! | `tls` | completes the TLS handshake, and tells a plaintext client to use TLS |
//! | `connection` | runs HTTP/1 or HTTP/2 on a connection |
//! | `request_count` | counts requests, including malformed ones |
//! | `connection_handler`, `memory_budget` | charge request and response bytes to a shared memory budget |
//! | `large_body_queue` | makes large uploads take turns |
//! | `gzip` | decompresses requests and compresses responses |
//! | `console` | serves the files of the web console, which need no key |
//! | `collector` | translates the keys and errors of Segment's and RudderStack's SDKs |
//! | `access` | authenticates the caller, checks its roles and rate limit, and audits the call |
//! | `request_span` | starts the request's span, and decides whether the caller's trace is continued |
//! | `origin`, `cors` | reject cross-site requests, except for the calls that are open to browsers |
//! | [`decoded_size`] | reserves the memory of a request before it is decoded |
//! | `http`, `grpc` | decode a request, call the gateway and encode the response |
//! | `health`, `reflection` | the standard gRPC services |
//! | `in_process` | serves gRPC to the node's own scheduled backups, past all of the above |

mod access;
mod collector;
mod connection;
pub(crate) mod connection_handler;
pub(crate) mod console;
pub(crate) mod cors;
pub mod decoded_size;
mod grpc;
mod gzip;
pub(crate) mod health;
pub(crate) mod http;
mod in_process;
mod large_body_queue;
pub(crate) mod memory_budget;
mod origin;
mod reflection;
pub(crate) mod request_count;
mod request_span;
pub mod service;
mod tls;
