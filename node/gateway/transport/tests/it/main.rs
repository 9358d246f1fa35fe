//! Tests the gateway against a fake cluster: routing, partial responses, outcomes of events, and both HTTP and gRPC.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod access;
mod clients;
mod console;
mod coordinator;
mod document;
mod events;
mod export;
mod fake_cluster;
mod grpc;
mod http;
mod items;
mod leaderless;
mod listing;
mod oidc;
mod operations;
mod overload;
mod pseudonyms;
mod queries;
mod routing;
mod standard_clients;
mod units;
mod values;
mod verify;
mod write_queue;
