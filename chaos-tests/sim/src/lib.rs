//! Deterministic simulation of a whole cluster in one process. Time, network and disks are simulated, so the same seed
//! always produces the same run.
//!
//! Nodes and coordinators run their production code on [turmoil](https://docs.rs/turmoil), which uses a single thread
//! and one runtime per host, and does not advance time while a task runs. The simulated parts implement the traits of
//! `docent_runtime::Platform`. The [`determinism`] module removes the remaining sources of randomness: hash keys,
//! random number generators and memory addresses.
//!
//! | module | what it does |
//! |---|---|
//! | [`determinism`] | re-executes the process with seeded randomness and frozen clocks |
//! | [`rng`] | provides the simulation's random number streams |
//! | [`trace`] | records what happened, as a digest and as text |
//! | [`log_capture`] | captures each host's log lines and applied entries |
//! | [`links`], [`net`] | simulate the network and its faults |
//! | [`topology`] | defines the cluster's size and its members' settings |
//! | [`member`] | runs a node or coordinator on a simulated disk and clock |
//! | [`cluster`], [`faults`], [`moves`], [`move_tracker`] | run all hosts, inject faults and track replica moves |
//! | [`theme`], [`fault_space`], [`directed_schedules`] | derive a fault schedule from a seed |
//! | [`disaster_schedules`], [`recovery`], [`recovery_tracker`] | lose coordinators and nodes, and recover them |
//! | [`quiescence`] | detects work still in progress after the faults end |
//! | [`http`], [`response_decoder`], [`workload`], [`operator`] | implement the clients |
//! | [`identity`] | implements the client that merges ids and takes backups |
//! | [`metadata_client`] | implements the client that changes keys, scenarios and imports around a disaster |
//! | [`collections`] | implements the clients of idle and temporary collections |
//! | [`recorder`], [`audit`], [`result_slot`], [`run`] | execute one run and record its history |
//! | [`report`] | checks the history and reports the verdicts |
//! | [`calendar`] | moves the wall clocks through more than a year, and checks models, health and retention |
//! | [`batch`] | runs many seeds in separate processes, and shrinks schedules |

pub mod audit;
pub mod batch;
pub mod calendar;
pub mod cluster;
pub mod collections;
pub mod determinism;
pub mod directed_schedules;
pub mod disaster_schedules;
pub mod fault_space;
pub mod faults;
pub mod http;
pub mod identity;
pub mod links;
pub mod log_capture;
pub mod member;
pub mod metadata_client;
pub mod move_tracker;
pub mod moves;
pub mod net;
pub mod operator;
pub mod quiescence;
pub mod recorder;
pub mod recovery;
pub mod recovery_tracker;
pub mod report;
pub mod response_decoder;
pub mod result_slot;
pub mod rng;
pub mod run;
pub mod theme;
pub mod topology;
pub mod trace;
pub mod workload;
