//! Tests Docent's guarantees on clusters of real processes. The tests run in parallel, as configured in
//! `.config/nextest.toml`.

#![allow(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    reason = "a test fails by panicking, and waits by the machine's clock"
)]

mod answers;
mod backup;
mod blend;
mod blocks_in_failover;
mod business_rules;
mod carry;
mod clients;
mod copies;
mod deletions;
mod drills;
mod durability;
mod experiments;
mod first_model;
mod graph;
mod grpcio;
mod guide;
mod haste;
mod hybrid;
mod immediate;
mod import_updates;
mod importing;
mod input;
mod lab_local;
mod lab_network;
mod lab_power;
mod limits;
mod malformed_requests;
mod meaning;
mod membership;
mod merges;
mod metrics;
mod moves;
mod operations;
mod popular;
mod proof;
mod quorum;
mod readme;
mod recovery;
mod round_trip;
mod rounds;
mod schedule;
mod smoke;
mod storage;
mod training;
mod transitions;
mod troubles;
mod up;
mod upgrade;
mod variety;
