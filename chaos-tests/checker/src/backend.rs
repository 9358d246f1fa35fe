//! The backend that executes a schedule: the simulation, a local cluster, or an operator's existing cluster.

use crate::fault::{Fault, FaultKind};
use crate::names::MemberName;
use crate::target::ClusterRoles;
use crate::text::named;
use crate::trigger::FaultTrigger;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

named! {
    /// The environment in which a chaos run takes place.
    "backend" BackendKind {
        /// A whole cluster in one process, with simulated time and randomness. The same seed gives the same run.
        Sim = "sim",
        /// Real processes on one machine.
        Local = "local",
        /// An existing cluster that an operator specifies.
        Drill = "drill",
    }
}

named! {
    /// The phases of a run, in order.
    "phase" RunPhase {
        /// The workload runs without faults, as a reference.
        Baseline = "baseline",
        /// The schedule's faults are injected while the workload runs.
        Chaos = "chaos",
        /// All faults are undone.
        Heal = "heal",
        /// The workload continues while the cluster recovers.
        Converge = "converge",
        /// The workload has stopped, and the final state is read and exported.
        Audit = "audit",
    }
}

/// The outcome of injecting a fault. A backend that cannot report one of these three must abort the run, which is then
/// invalid.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "result", rename_all = "snake_case")]
pub enum InjectionResult {
    /// The fault took effect.
    Injected {
        /// A description for reports, such as `killed node-2 (pid 4711)`.
        description: String,
        /// The affected members, as needed by [`Fault::inverse`].
        members: BTreeSet<MemberName>,
    },
    /// Nothing was done, for example because no member has the targeted role or the backend lacks this fault.
    Skipped { reason: String },
    /// The fault may or may not have taken effect. Checkers allow for both.
    Indeterminate { reason: String },
}

impl InjectionResult {
    /// Creates the result of a fault that took effect on the given members.
    pub fn injected(description: impl Into<String>, members: impl IntoIterator<Item = MemberName>) -> InjectionResult {
        InjectionResult::Injected { description: description.into(), members: members.into_iter().collect() }
    }

    /// Creates the result of a fault that was skipped.
    pub fn skipped(reason: impl Into<String>) -> InjectionResult {
        InjectionResult::Skipped { reason: reason.into() }
    }

    /// Creates the result of a fault whose effect is unknown.
    pub fn indeterminate(reason: impl Into<String>) -> InjectionResult {
        InjectionResult::Indeterminate { reason: reason.into() }
    }

    /// Returns true if the fault definitely took effect.
    pub fn is_injected(&self) -> bool {
        matches!(self, InjectionResult::Injected { .. })
    }
}

impl std::fmt::Display for InjectionResult {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            InjectionResult::Injected { description, .. } => f.write_str(description),
            InjectionResult::Skipped { reason } => write!(f, "skipped: {reason}"),
            InjectionResult::Indeterminate { reason } => write!(f, "indeterminate: {reason}"),
        }
    }
}

/// A cluster into which faults can be injected.
///
/// A backend reports all its actions through its return values. It maps an internal error to
/// [`InjectionResult::Indeterminate`] if the fault may have taken effect, and to [`InjectionResult::Skipped`] if it
/// definitely did not.
pub trait FaultBackend {
    fn kind(&self) -> BackendKind;

    /// Checks whether this backend can inject faults of the given kind.
    ///
    /// # Errors
    /// Returns a human-readable reason if it cannot, such as `needs root` or `tc is missing`.
    fn check_support(&self, kind: FaultKind) -> Result<(), String>;

    /// Returns the members' current roles, for [`crate::FaultTarget::resolve`].
    fn cluster_roles(&mut self) -> ClusterRoles;

    /// Returns true if the trigger's condition currently holds.
    ///
    /// # Errors
    /// Returns a human-readable reason if this backend cannot evaluate the trigger.
    fn is_triggered(&mut self, trigger: &FaultTrigger) -> Result<bool, String>;

    /// Injects a fault. `seed` determines all random choices, such as the members that `random(n)` selects.
    fn inject(&mut self, fault: &Fault, seed: u64) -> InjectionResult;
}
