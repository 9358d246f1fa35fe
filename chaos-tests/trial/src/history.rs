//! The history of a run: all calls, responses, faults and observations, in recording order.
//!
//! Times are microseconds since the start of the run, on one clock that all clients share. `docs/histories.md`
//! describes the JSON Lines format, so that external checkers can read it.

mod identity;
mod lines;
mod observed;
mod operation;

pub use identity::{
    ConsentFlag, IdentityCall, IdentityOperation, IdentityOutcome, SnapshotSource, StoredEvent, UserSnapshot, UserState,
};
pub use lines::{FORMAT, LineError, Reader, write};
pub use observed::{Level, Observed, Sight};
pub use operation::{
    Answer, Call, Consent, Coverage, Degraded, EventOutcome, Listing, Missing, Operation, Outcome, Refusal, Scored,
    Source,
};

use crate::fault::Fault;
use crate::target::Scene;
use crate::world::{Applied, Phase, WorldKind};
use serde::{Deserialize, Serialize};

/// The parameters of a run; the first record of a history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Header {
    /// The format version; see [`HISTORY_FORMAT_VERSION`].
    pub format: u32,
    pub world: WorldKind,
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
pub enum Record {
    /// The run's parameters. It appears exactly once, as the first record.
    Header(Header),
    /// A client call and its outcome.
    Operation(Operation),
    /// A fault was injected or undone.
    Fault(FaultMark),
    /// A phase began.
    Phase(PhaseMark),
    /// The backend made an observation.
    Observed(Sighting),
}

/// Records that a fault was injected or undone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FaultMark {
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
    pub applied: Applied,
}

/// Records the start of a phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PhaseMark {
    pub at_us: u64,
    pub phase: Phase,
}

/// An observation and the time at which it was made.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Sighting {
    pub at_us: u64,
    #[serde(flatten)]
    pub what: Observed,
}

/// All records of a run, grouped by type.
#[derive(Clone, Debug, PartialEq)]
pub struct History {
    pub header: Header,
    /// Client operations, in call or recording order.
    pub operations: Vec<Operation>,
    pub faults: Vec<FaultMark>,
    /// The start of each phase.
    pub phases: Vec<PhaseMark>,
    pub observed: Vec<Sighting>,
}

impl History {
    /// Creates an empty history.
    pub fn new(header: Header) -> History {
        History { header, operations: Vec::new(), faults: Vec::new(), phases: Vec::new(), observed: Vec::new() }
    }

    /// Adds a record. A header record replaces the current header.
    pub fn push(&mut self, record: Record) {
        match record {
            Record::Header(header) => self.header = header,
            Record::Operation(operation) => self.operations.push(operation),
            Record::Fault(mark) => self.faults.push(mark),
            Record::Phase(mark) => self.phases.push(mark),
            Record::Observed(sighting) => self.observed.push(sighting),
        }
    }

    /// Adds an observation.
    pub fn see(&mut self, at_us: u64, what: Observed) {
        self.observed.push(Sighting { at_us, what });
    }

    /// Returns the start time of a phase, or `None` if the run did not reach it.
    pub fn began_us(&self, phase: Phase) -> Option<u64> {
        self.phases.iter().find(|mark| mark.phase == phase).map(|mark| mark.at_us)
    }

    /// Returns the phase at the given time. Times before the first phase record count as [`RunPhase::Baseline`].
    pub fn phase_at(&self, at_us: u64) -> Phase {
        let begun = self.phases.iter().filter(|mark| mark.at_us <= at_us);
        begun.max_by_key(|mark| mark.at_us).map_or(Phase::Baseline, |mark| mark.phase)
    }

    /// Returns each recorded state of the members' roles, with its time in microseconds.
    pub fn scenes(&self) -> impl Iterator<Item = (u64, &Scene)> {
        self.observed.iter().filter_map(|sighting| match &sighting.what {
            Observed::Scene { scene } => Some((sighting.at_us, scene)),
            _ => None,
        })
    }
}
