//! The building blocks of a chaos run: faults, schedules, histories, and the checkers that verify histories.
//!
//! This crate is pure: it uses no clock, I/O or threads, and does not depend on hash order. A backend (the simulation,
//! a local cluster of real processes, or an operator's drill) injects the faults, records a [`history::History`], and
//! passes it to [`check`].
//!
//! | module | contents |
//! |---|---|
//! | [`names`] | names of members, Raft groups and log positions |
//! | [`target`] | selection of a fault's targets, by name or by current role |
//! | [`fault`] | all faults and operator actions, and their text format |
//! | [`schedule`] | timed faults, which can be generated from a seed, printed, replayed and shrunk |
//! | [`backend`] | the trait for injecting faults, and the phases of a run |
//! | [`scenario`] | the TOML file that defines a run |
//! | [`workload`] | client calls, generated from a seed |
//! | [`collections`] | the collections of a run that has several |
//! | [`history`] | the recorded calls, responses, faults and observations, and their JSON Lines format |
//! | [`check`] | the checkers |

pub mod backend;
pub mod check;
pub mod collections;
mod expectations;
pub mod fault;
pub mod history;
pub mod names;
pub mod scenario;
pub mod schedule;
pub mod target;
pub mod text;
mod trigger;
pub mod workload;

pub use backend::{BackendKind, FaultBackend, InjectionResult, RunPhase};
pub use fault::{Fault, FaultKind, FaultLayer};
pub use history::History;
pub use names::{GroupName, MemberKind, MemberName, RecordedLogPosition};
pub use scenario::ChaosScenario;
pub use schedule::{FaultSchedule, FaultStep, FaultTrigger};
pub use target::{ClusterRoles, FaultTarget};
pub use workload::Workload;
