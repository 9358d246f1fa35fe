//! A harness that tests and benchmarks real clusters, with separate processes, real sockets and real disks.
//!
//! | module | contents |
//! |---|---|
//! | [`test_cluster`] | a local cluster of processes, each optionally with its own network, disk and clock |
//! | [`client`] | an HTTP client for one node, without retries |
//! | [`grpc`] | a blocking interface to `docent-client`, which fails over between nodes |
//! | [`credentials`] | the CA and the API key with which the clients call each address |
//! | [`item_lists`] | per-user item lists and their train/test splits |
//! | [`corpus`] | loading a dataset with its metadata into a cluster, training on it, and validated queries |
//! | [`docs`] | extraction of the code blocks that tests run from the documentation |
//! | [`acked_events`] | the test's own record of acknowledged events |
//! | [`jobs`] | starting and polling training jobs |
//! | [`load`], [`percentiles`] | open-loop load, and percentiles of its latencies |
//! | [`gateway_pool`], [`traffic`] | the nodes available to clients, and event and query traffic through them |
//! | [`leaders`] | finding shard leaders from the nodes' metrics |
//! | [`scenarios`], [`run`], [`workload`] | running a chaos scenario: phases, clients, history and verdicts |
//! | [`parallel`], [`child_process`] | running independent tests side by side, and a program with a timeout |
//! | [`report`] | the HTML report of a run |
//! | [`drill`], [`logs`] | a fault backend for an operator's own cluster, and log tailing |
//! | [`disk_faults`] | failing syncs, full file systems and corrupted files |
//! | [`power_cut`] | recording what processes write and sync, and what a power cut at any point leaves of it |
//! | [`mutation_test`] | a check that the tests catch every planted bug |
#![allow(clippy::disallowed_methods, reason = "the harness drives and measures real processes in real time")]

pub mod acked_events;
pub mod child_process;
pub mod client;
pub mod corpus;
pub mod credentials;
pub mod disk_faults;
pub mod docs;
pub mod drill;
pub mod gateway_pool;
pub mod grpc;
pub mod item_lists;
pub mod jobs;
pub mod leaders;
pub mod load;
pub mod logs;
pub mod mutation_test;
pub mod parallel;
pub mod percentiles;
pub mod power_cut;
pub mod report;
pub mod run;
pub mod scenarios;
pub mod test_cluster;
pub mod traffic;
pub mod workload;
