//! Tests of the promises on clusters of real processes. They run side by side: see `.config/nextest.toml`.

#![allow(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    reason = "a test fails by panicking, and waits by the machine's clock"
)]

mod answers;
mod backup;
mod blend;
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
mod importing;
mod input;
mod lab_local;
mod lab_network;
mod lab_power;
mod meaning;
mod membership;
mod metrics;
mod moves;
mod operations;
mod popular;
mod proof;
mod quorum;
mod readme;
mod recovery;
mod rounds;
mod schedule;
mod smoke;
mod steering;
mod storage;
mod training;
mod transitions;
mod troubles;
mod up;
mod upgrade;
mod variety;
