//! The history of a run: all calls, responses, faults and observations, in recording order.
//!
//! Times are microseconds since the start of the run, on one clock that all clients share. `chaos-tests/HISTORIES.md`
//! describes the JSON Lines format, so that external checkers can read it.

mod identity;
mod json_lines;
mod observation;
mod operation;
mod user_list;

pub use identity::{
    ConsentFlag, IdentityCall, IdentityOperation, IdentityOutcome, RecordedUserSnapshot, RecordedUserState,
    SnapshotEvent, UserSnapshotSource,
};
pub use json_lines::{HISTORY_FORMAT_VERSION, HistoryReadError, HistoryReader, write_record};
pub use observation::{LogLevel, Observation, ObservationKind};
pub use operation::{
    CallError, CallOutcome, CallResponse, ClientCall, ClientOperation, RecordedConsent, RecordedCoverage,
    RecordedDegradation, RecordedDegradationKind, RecordedEventOutcome, RecordedItem, RecordedItemSource,
    RecordedRecommendation,
};
pub use user_list::{UserListCall, UserListKind};

use crate::backend::{BackendKind, InjectionResult, RunPhase};
use crate::collections::DEFAULT_COLLECTION;
use crate::fault::Fault;
use crate::target::ClusterRoles;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The parameters of a run; the first record of a history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HistoryHeader {
    /// The format version; see [`HISTORY_FORMAT_VERSION`].
    pub format: u32,
    pub backend: BackendKind,
    /// The scenario's name.
    pub scenario: String,
    /// The seed of the fault schedule and the workload.
    pub seed: u64,
    /// The schedule's text; empty where none was planned.
    #[serde(default)]
    pub schedule: String,
    /// The initial number of nodes.
    pub nodes: u32,
    /// The initial number of coordinators.
    pub coordinators: u32,
    /// The number of replicas per shard.
    pub replication: u32,
    pub user_shards: u32,
    /// The number of item shards, which a query fans out to.
    pub item_shards: u32,
    /// The longest time that a member waits before it starts an election.
    pub election_timeout_max_ms: u64,
}

/// One record of a history, stored as one line of JSON.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "record", rename_all = "snake_case")]
pub enum HistoryRecord {
    /// The run's parameters. It appears exactly once, as the first record.
    Header(HistoryHeader),
    /// A client call and its outcome.
    Operation(ClientOperation),
    /// A fault was injected or undone.
    Fault(FaultRecord),
    /// A phase began.
    Phase(PhaseRecord),
    /// The backend made an observation.
    Observation(TimedObservation),
    /// The header, an operation or an observation of another collection than the default one.
    InCollection { collection: String, content: Box<HistoryRecord> },
}

/// Records that a fault was injected or undone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FaultRecord {
    /// The time injection began.
    pub from_us: u64,
    /// The time injection finished.
    pub at_us: u64,
    /// The step's index in the schedule; `None` for unscheduled actions, such as healing everything.
    #[serde(default)]
    pub step: Option<usize>,
    pub fault: Fault,
    /// True if this undoes the fault that an earlier record of the same step injected.
    #[serde(default)]
    pub is_end: bool,
    #[serde(flatten)]
    pub result: InjectionResult,
}

/// Records the start of a phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PhaseRecord {
    pub at_us: u64,
    pub phase: RunPhase,
}

/// An observation and the time at which it was made.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TimedObservation {
    pub at_us: u64,
    #[serde(flatten)]
    pub fact: Observation,
}

/// All records of a run, grouped by type.
#[derive(Clone, Debug, PartialEq)]
pub struct History {
    pub header: HistoryHeader,
    /// Client operations, in call or recording order.
    pub operations: Vec<ClientOperation>,
    pub faults: Vec<FaultRecord>,
    /// The start of each phase.
    pub phases: Vec<PhaseRecord>,
    pub observations: Vec<TimedObservation>,
    /// The histories of the collections other than the default one, by name. They repeat the faults and the phases,
    /// but not the members' logs or the coordinators' group.
    pub collections: BTreeMap<String, History>,
}

impl History {
    /// Creates an empty history.
    pub fn new(header: HistoryHeader) -> History {
        History {
            header,
            operations: Vec::new(),
            faults: Vec::new(),
            phases: Vec::new(),
            observations: Vec::new(),
            collections: BTreeMap::new(),
        }
    }

    /// Returns the history of a collection, and starts it if there is none yet.
    pub fn collection_mut(&mut self, name: &str) -> &mut History {
        if name == DEFAULT_COLLECTION {
            return self;
        }
        self.collections.entry(name.to_owned()).or_insert_with(|| History {
            faults: self.faults.clone(),
            phases: self.phases.clone(),
            ..History::new(self.header.clone())
        })
    }

    /// Adds a record. A header record replaces the current header.
    pub fn push(&mut self, record: HistoryRecord) {
        if matches!(record, HistoryRecord::Fault(_) | HistoryRecord::Phase(_)) {
            for history in self.collections.values_mut() {
                history.push(record.clone());
            }
        }
        match record {
            HistoryRecord::Header(header) => self.header = header,
            HistoryRecord::Operation(operation) => self.operations.push(operation),
            HistoryRecord::Fault(fault) => self.faults.push(fault),
            HistoryRecord::Phase(phase) => self.phases.push(phase),
            HistoryRecord::Observation(observation) => self.observations.push(observation),
            HistoryRecord::InCollection { collection, content } => self.collection_mut(&collection).push(*content),
        }
    }

    /// Adds an observation.
    pub fn observe(&mut self, at_us: u64, observation: Observation) {
        self.observations.push(TimedObservation { at_us, fact: observation });
    }

    /// Returns the start time of a phase, or `None` if the run did not reach it.
    pub fn phase_start_us(&self, phase: RunPhase) -> Option<u64> {
        self.phases.iter().find(|record| record.phase == phase).map(|record| record.at_us)
    }

    /// Returns the phase at the given time. Times before the first phase record count as [`RunPhase::Baseline`].
    pub fn phase_at(&self, at_us: u64) -> RunPhase {
        let started = self.phases.iter().filter(|record| record.at_us <= at_us);
        started.max_by_key(|record| record.at_us).map_or(RunPhase::Baseline, |record| record.phase)
    }

    /// Returns each recorded state of the members' roles, with its time in microseconds.
    pub fn cluster_roles(&self) -> impl Iterator<Item = (u64, &ClusterRoles)> {
        self.observations.iter().filter_map(|observation| match &observation.fact {
            Observation::Roles { roles } => Some((observation.at_us, roles)),
            _ => None,
        })
    }
}
