//! Tests Docent's guarantees on clusters of real processes. The tests run in parallel, as configured in
//! `.config/nextest.toml`.

#![allow(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    reason = "a test fails by panicking, and waits by the machine's clock"
)]

mod anonymity;
mod api_keys;
mod audience;
mod backup;
mod blend;
mod blocks_in_failover;
mod browsers;
mod business_rules;
mod client_faults;
mod client_tls;
mod clients;
mod cluster_kills;
mod collector;
mod collector_sdks;
mod concurrent_updates;
mod console_api;
mod default_model;
mod deletions;
mod drills;
mod durability;
mod experiment_faults;
mod experiment_results;
mod experiments;
mod fatigue;
mod feedback;
mod first_model;
mod freshness;
mod graph;
mod grpcio;
mod guide;
mod harness_faults;
mod harness_network;
mod harness_power_loss;
mod hybrid;
mod import_updates;
mod importing;
mod invalid_input;
mod kafka;
mod limits;
mod malformed_requests;
mod member_security;
mod membership;
mod merges;
mod metrics;
mod migration;
mod moves;
mod object_storage;
mod operations;
mod permissions;
mod popular;
mod proof;
mod pseudonyms;
mod purge;
mod python_client;
mod questions;
mod quorum;
mod readme;
mod recovery;
mod reported_problems;
mod reranking;
mod retention;
mod round_trip;
mod schedule;
mod sharding;
mod shop_feeds;
mod smoke;
mod splits;
mod stale_data_dirs;
mod storage;
mod stored_recommendation_export;
mod support;
mod traces;
mod training;
mod transitions;
mod typescript_client;
mod up;
mod upgrade;
mod uploads;
mod variants;
