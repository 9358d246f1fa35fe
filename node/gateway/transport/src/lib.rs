//! The query port: HTTP and gRPC, and the limits on the resources that a client can take.
//!
//! A request passes through the modules in roughly this order:
//!
//! | module | responsibility |
//! |---|---|
//! | `service` | accepts connections, and combines both protocols in one router |
//! | `tls` | completes the TLS handshake, and tells a plaintext client to use TLS |
//! | `connection` | runs HTTP/1 or HTTP/2 on a connection |
//! | `request_count` | counts requests, including malformed ones |
//! | `forwarding` | recognizes requests from a proxy, which need a key on every port |
//! | `caller_class` | tells the backend's requests from those of browsers and unknown callers |
//! | `connection_handler` | charges request and response bytes to the memory budget of that class |
//! | `gzip` | decompresses requests and compresses responses |
//! | `console` | serves the files of the web console, which need no key |
//! | `collector` | translates the keys and errors of Segment's and RudderStack's SDKs |
//! | `collection_name` | finds the name of a collection in a header or in the query string |
//! | `access` | authenticates the caller, selects its collection, checks its roles and limits, and audits the call |
//! | `request_span` | starts the request's span, and decides whether the caller's trace is continued |
//! | `origin`, `cors` | reject cross-site requests, except for the calls that are open to browsers |
//! | `decoded_size` | reserves the memory of a request before it is decoded |
//! | `http`, `grpc` | decode a request, call a handler of one of the [`HandlerGroups`] and encode the response |
//! | `health`, `reflection` | the standard gRPC services |
//! | `in_process` | serves gRPC to the node's own scheduled backups, past all of the above |

mod access;
mod caller_class;
mod collection_name;
mod collector;
mod connection;
mod connection_handler;
pub mod console;
mod cors;
mod decoded_size;
mod forwarding;
mod groups;
mod grpc;
mod gzip;
mod health;
pub mod http;
mod in_process;
pub mod origin;
mod provider_client;
mod reflection;
mod request_count;
mod request_span;
mod service;
mod tls;

pub use console::ConsoleFiles;
pub use groups::HandlerGroups;
pub use http::body::parse as parse_json_body;
pub use service::{ApiServer, ListenScope, serve, service};
