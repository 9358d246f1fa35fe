//! The backend that executes a schedule: the simulation, a local cluster, or an operator's existing cluster.

use crate::fault::{Fault, FaultKind};
use crate::names::MemberName;
use crate::schedule::FaultTrigger;
use crate::target::ClusterRoles;
use crate::text::named;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

named! {
    /// The environment in which a chaos run takes place.
    "world" BackendKind {
        /// A whole cluster in one process, with simulated time and randomness. The same seed gives the same run.
        Sim = "sim",
        /// Real processes on one machine.
        Local = "lab",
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
#[serde(tag = "applied", rename_all = "snake_case")]
pub enum InjectionResult {
    /// The fault took effect.
    Installed {
        /// A description for reports, such as `killed node-2 (pid 4711)`.
        what: String,
        /// The affected members, as needed by [`Fault::inverse`].
        on: BTreeSet<MemberName>,
    },
    /// Nothing was done, for example because no member has the targeted role or the backend lacks this fault.
    Skipped { why: String },
    /// The fault may or may not have taken effect. Checkers allow for both.
    Indeterminate { why: String },
}

impl InjectionResult {
    /// Creates the result of a fault that took effect on the given members.
    pub fn injected(description: impl Into<String>, members: impl IntoIterator<Item = MemberName>) -> InjectionResult {
        InjectionResult::Installed { what: description.into(), on: members.into_iter().collect() }
    }

    /// Creates the result of a fault that was skipped.
    pub fn skipped(reason: impl Into<String>) -> InjectionResult {
        InjectionResult::Skipped { why: reason.into() }
    }

    /// Creates the result of a fault whose effect is unknown.
    pub fn indeterminate(reason: impl Into<String>) -> InjectionResult {
        InjectionResult::Indeterminate { why: reason.into() }
    }

    /// Returns true if the fault definitely took effect.
    pub fn is_injected(&self) -> bool {
        matches!(self, InjectionResult::Installed { .. })
    }
}

impl std::fmt::Display for InjectionResult {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            InjectionResult::Installed { what, .. } => f.write_str(what),
            InjectionResult::Skipped { why } => write!(f, "skipped: {why}"),
            InjectionResult::Indeterminate { why } => write!(f, "indeterminate: {why}"),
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
