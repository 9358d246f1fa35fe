//! The query port: HTTP and gRPC, and the limits on what a client may cost.

pub(crate) mod connection_handler;
pub(crate) mod cors;
pub mod decoded_size;
pub(crate) mod grpc;
pub(crate) mod gzip;
pub(crate) mod health;
pub(crate) mod http;
pub(crate) mod large_body_queue;
pub(crate) mod memory_budget;
pub mod origin;
pub(crate) mod reflection;
pub(crate) mod request_count;
pub mod service;
