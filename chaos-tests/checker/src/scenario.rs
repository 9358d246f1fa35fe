//! The TOML file that defines a chaos run: the required cluster, the faults, the workload and the expected results.
//!
//! ```toml
//! name = "leader-loss"
//! description = "no acknowledged event is lost when the node that leads most shards is killed"
//! backends = ["sim", "local", "drill"]
//! steps = ["2s for 8s kill leader-of-most-shards"]
//!
//! [phases]
//! chaos_ms = 12000
//!
//! [expect.observations]
//! elections = 1
//! ```

pub use crate::expectations::Expectations;

use crate::backend::{BackendKind, RunPhase};
use crate::schedule::{FaultSchedule, FaultSpace, FaultStep};
use crate::target::is_valid_zone_name;
use crate::workload::Workload;
use serde::{Deserialize, Serialize};

/// The definition of a chaos run: cluster, workload, faults and expectations.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ChaosScenario {
    /// Lower-case words joined by `-`.
    pub name: String,
    /// The guarantee that the scenario tests, in one sentence.
    pub description: String,
    /// The backends on which it can run.
    #[serde(default = "all_backends")]
    pub backends: Vec<BackendKind>,
    /// A fixed schedule, timed from the start of the chaos phase. Set either this or `space`.
    #[serde(default)]
    pub steps: Vec<FaultStep>,
    #[serde(default)]
    pub cluster: ClusterRequirements,
    #[serde(default)]
    pub phases: PhaseDurations,
    #[serde(default)]
    pub workload: Workload,
    /// The space from which a random schedule is generated, using the run's seed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub space: Option<FaultSpace>,
    #[serde(default)]
    pub expect: Expectations,
}

fn all_backends() -> Vec<BackendKind> {
    BackendKind::ALL.to_vec()
}

/// The cluster that a scenario requires. A drill uses an existing cluster, and skips the scenario if that is too small.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ClusterRequirements {
    /// The initial number of nodes.
    pub nodes: u32,
    pub coordinators: u32,
    /// The number of replicas per shard.
    pub replication: u32,
    pub user_shards: u16,
    pub item_shards: u16,
    /// Zones, assigned to nodes round-robin; empty for a single zone.
    pub zones: Vec<String>,
    /// If true, a model is trained and activated before the baseline phase.
    pub has_model: bool,
    /// If true, `default` and a second collection each run the whole workload, beside an idle collection and
    /// [temporary ones](crate::collections).
    pub has_collections: bool,
    /// How long a node may be down before its replicas are recreated elsewhere.
    pub repair_after_ms: u64,
}

impl Default for ClusterRequirements {
    fn default() -> ClusterRequirements {
        ClusterRequirements {
            nodes: 3,
            coordinators: 3,
            replication: 3,
            user_shards: 8,
            item_shards: 4,
            zones: Vec::new(),
            has_model: true,
            has_collections: false,
            repair_after_ms: 300_000,
        }
    }
}

/// Durations of the phases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct PhaseDurations {
    pub baseline_ms: u64,
    pub chaos_ms: u64,
    /// The maximum duration of [`RunPhase::Converge`]. The phase ends shortly after the cluster has recovered.
    pub converge_ms: u64,
}

impl Default for PhaseDurations {
    fn default() -> PhaseDurations {
        PhaseDurations { baseline_ms: 2_000, chaos_ms: 20_000, converge_ms: 30_000 }
    }
}

/// An error in parsing or validating a scenario.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ChaosScenarioError {
    /// The file is not valid TOML, or has an unknown key or an unparsable value.
    #[error("invalid scenario: {0}")]
    Syntax(String),
    /// A value is out of range or conflicts with another.
    #[error("`{field}` in the scenario {reason}")]
    InvalidField {
        /// The path of the key.
        field: String,
        /// The problem and the allowed values.
        reason: String,
    },
}

/// The maximum duration of a phase: one day.
const MAX_PHASE_MS: u64 = 86_400_000;

impl ChaosScenario {
    /// Parses and validates a scenario.
    ///
    /// # Errors
    /// Returns the first error, with its position in the file or the path of its key.
    pub fn from_toml(text: &str) -> Result<ChaosScenario, ChaosScenarioError> {
        let scenario: ChaosScenario = toml::from_str(text)
            .map_err(|error| ChaosScenarioError::Syntax(error.to_string().trim_end().to_owned()))?;
        scenario.validate()?;
        Ok(scenario)
    }

    /// Serialises the scenario in its file format.
    ///
    /// # Errors
    /// Fails if a number is too large for TOML (above 2^63).
    pub fn to_toml(&self) -> Result<String, ChaosScenarioError> {
        toml::to_string(self).map_err(|error| ChaosScenarioError::Syntax(error.to_string()))
    }

    /// Checks that all values are in range and consistent with each other.
    ///
    /// # Errors
    /// Returns an error that names the first invalid field.
    pub fn validate(&self) -> Result<(), ChaosScenarioError> {
        let is_name_char = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
        let is_valid_name = (1..=64).contains(&self.name.len()) && self.name.bytes().all(is_name_char);
        let rules = [
            (is_valid_name, "name", "must be 1 to 64 lower-case letters, digits and -"),
            (!self.description.trim().is_empty(), "description", "must name the guarantee that the scenario tests"),
            (!self.backends.is_empty(), "backends", "must list at least one of sim, local and drill"),
            (self.steps.is_empty() || self.space.is_none(), "steps", "cannot be combined with `space`"),
            (self.cluster.nodes > 0, "cluster.nodes", "must be at least 1"),
            (self.cluster.coordinators % 2 == 1, "cluster.coordinators", "must be odd"),
            (
                (1..=self.cluster.nodes).contains(&self.cluster.replication),
                "cluster.replication",
                "must be 1 to cluster.nodes",
            ),
            ((1..=64).contains(&self.cluster.user_shards), "cluster.user_shards", "must be 1 to 64"),
            ((1..=64).contains(&self.cluster.item_shards), "cluster.item_shards", "must be 1 to 64"),
            (
                self.cluster.zones.iter().all(|zone| is_valid_zone_name(zone)),
                "cluster.zones",
                "must be letters, digits, - and _",
            ),
            (
                !(self.cluster.has_collections && self.backends.contains(&BackendKind::Drill)),
                "cluster.has_collections",
                "is not possible in a drill",
            ),
            (self.phases.baseline_ms <= MAX_PHASE_MS, "phases.baseline_ms", "must be at most one day"),
            ((1..=MAX_PHASE_MS).contains(&self.phases.chaos_ms), "phases.chaos_ms", "must be between 1 ms and one day"),
            (self.phases.converge_ms <= MAX_PHASE_MS, "phases.converge_ms", "must be at most one day"),
            (!self.expect.checkers.is_empty(), "expect.checkers", "must list at least one checker"),
        ];

        if let Some((_, field, reason)) = rules.into_iter().find(|(is_satisfied, ..)| !is_satisfied) {
            return Err(field_error(field, reason));
        }
        self.workload.validate().map_err(|(field, reason)| field_error(&format!("workload.{field}"), reason))?;
        if let Some(space) = &self.space {
            space.validate().map_err(|error| field_error(&format!("space.{}", error.field), error.reason))?;
            if space.length_ms > self.phases.chaos_ms {
                return Err(field_error("space.length_ms", "must not exceed phases.chaos_ms"));
            }
        }
        if let Some(index) = self.steps.iter().position(|step| step.at_ms >= self.phases.chaos_ms) {
            return Err(field_error(&format!("steps[{index}]"), "must start before the end of phases.chaos_ms"));
        }
        Ok(())
    }

    /// Returns the schedule for `seed`, which is generated from `space` if that is set and uses `steps` otherwise.
    ///
    /// # Errors
    /// Fails if `space` is invalid; see [`FaultSpace::generate`].
    pub fn schedule(&self, seed: u64) -> Result<FaultSchedule, ChaosScenarioError> {
        match &self.space {
            Some(space) => {
                space.generate(seed).map_err(|error| field_error(&format!("space.{}", error.field), error.reason))
            }
            None => Ok(FaultSchedule::new(seed, self.steps.clone())),
        }
    }

    /// Returns a phase's planned duration, or 0 for a phase that lasts until its work is done.
    pub fn phase_duration_ms(&self, phase: RunPhase) -> u64 {
        match phase {
            RunPhase::Baseline => self.phases.baseline_ms,
            RunPhase::Chaos => self.phases.chaos_ms,
            RunPhase::Converge => self.phases.converge_ms,
            RunPhase::Heal | RunPhase::Audit => 0,
        }
    }
}

fn field_error(field: &str, reason: impl Into<String>) -> ChaosScenarioError {
    ChaosScenarioError::InvalidField { field: field.to_owned(), reason: reason.into() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::ObservationKind;

    const FILE: &str = r#"
        name = "leader-loss"
        description = "the death of a leader costs nothing"
        backends = ["sim", "drill"]
        steps = ["2s for 8s kill leader-of-most-shards"]
        [cluster]
        nodes = 5
        zones = ["a", "b"]
        [phases]
        chaos_ms = 12000
        [workload]
        writes_per_s = 250.0
        surges = [{ at_ms = 1000, for_ms = 500, factor = 5.0 }]
        [expect]
        p99_ms_max = 800
        checkers = ["events", "linearizability", "coverage"]
        [expect.observations]
        elections = 1
        [expect.faults]
        kill = 1
    "#;

    #[test]
    fn a_scenario_round_trips_through_toml() {
        let scenario = ChaosScenario::from_toml(FILE).unwrap();
        assert_eq!(
            (scenario.cluster.nodes, scenario.cluster.coordinators),
            (5, 3),
            "omitted keys should get their defaults"
        );
        assert_eq!(scenario.expect.observations.get(&ObservationKind::Elections), Some(&1));
        assert_eq!(scenario.schedule(9).unwrap().to_string(), "seed 9\n2000ms for 8000ms kill leader-of-most-shards\n");
        assert_eq!(scenario.workload.factor_at(1_200), 5.0);
        assert_eq!(ChaosScenario::from_toml(&scenario.to_toml().unwrap()).unwrap(), scenario);
    }

    #[test]
    fn the_seed_determines_the_schedule_generated_from_a_fault_space() {
        let text = "name = \"any\"\ndescription = \"x\"\n[space]\nkinds = [\"kill\", \"partition\"]\n";
        let scenario = ChaosScenario::from_toml(text).unwrap();
        assert_eq!(scenario.schedule(4).unwrap(), scenario.schedule(4).unwrap());
        assert!((0..9).any(|seed| scenario.schedule(seed).unwrap() != scenario.schedule(9).unwrap()));
        assert_eq!(ChaosScenario::from_toml(&scenario.to_toml().unwrap()).unwrap(), scenario);
    }

    #[test]
    fn validation_errors_name_the_invalid_field() {
        let error_after_replacing =
            |from: &str, to: &str| ChaosScenario::from_toml(&FILE.replace(from, to)).unwrap_err().to_string();
        let cases = [
            ("name = \"leader-loss\"", "name = \"Leader Loss\"", "`name`"),
            ("nodes = 5", "nodes = 0", "`cluster.nodes`"),
            ("nodes = 5", "nods = 5", "nods"),
            ("nodes = 5", "nodes = 5\ncoordinators = 2", "`cluster.coordinators`"),
            ("nodes = 5", "nodes = 2", "`cluster.replication`"),
            ("[\"a\", \"b\"]", "[\"a b\"]", "`cluster.zones`"),
            ("chaos_ms = 12000", "chaos_ms = 1000", "`steps[0]`"),
            ("250.0", "-1.0", "`workload.writes_per_s`"),
            ("kill leader-of-most-shards", "kill the-king", "the-king"),
            ("elections = 1", "ghosts = 1", "ghosts"),
            ("[expect]", "[space]\n[expect]", "`steps`"),
            ("\"linearizability\"", "\"linar\"", "linar"),
            ("[\"sim\", \"drill\"]", "[]", "`backends`"),
        ];
        for (from, to, name) in cases {
            assert!(FILE.contains(from), "{from}");
            assert!(error_after_replacing(from, to).contains(name), "{to}: {}", error_after_replacing(from, to));
        }
        let space = "name = \"any\"\ndescription = \"x\"\n[space]\nfault_ms_min = 0\n";
        assert!(ChaosScenario::from_toml(space).unwrap_err().to_string().contains("`space.fault_ms_min`"));
    }
}
