//! Mutation tests for the checkers: a build with known planted bugs is tested, and every bug must be caught.
//!
//! | module | responsibility |
//! |---|---|
//! | [`plan`] | which detection method and checker must catch each bug |
//! | [`runner`] | running child processes until a bug is caught, and reporting the results |
//! | [`helpers`] | cluster operations shared by the probes |
//! | [`write_probes`], [`read_probes`], [`replica_probes`] | the probes |
//!
//! A probe is a short, directed test on a local cluster that checks one guarantee. It does not know which bug is
//! active, and it must report nothing on a correct build.

mod helpers;
pub mod plan;
mod read_probes;
mod replica_probes;
pub mod runner;
mod write_probes;

use anyhow::{Context, Result};
use docent_checker::check::CheckerKind;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// A violation of a guarantee that a run detected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProbeViolation {
    /// The checker responsible for the violated guarantee.
    pub checker: CheckerKind,
    /// A human-readable description.
    pub message: String,
}

impl ProbeViolation {
    pub(crate) fn new(checker: CheckerKind, message: impl Into<String>) -> ProbeViolation {
        ProbeViolation { checker, message: message.into() }
    }
}

/// The inputs of a probe.
#[derive(Clone, Debug, Default)]
pub struct ProbeInput {
    /// The members' binary; defaults to the one next to this executable.
    pub binary: Option<PathBuf>,
    /// The round number, starting at 1. Probes use it to vary their timing or target.
    pub round: u64,
}

/// The violations that a probe found. An error means that the probe was inconclusive.
pub type ProbeResult = Result<Vec<ProbeViolation>>;

/// The entry point of a probe.
pub type ProbeFn = fn(&ProbeInput) -> ProbeResult;

/// All probes, with the names by which plans refer to them.
pub const PROBES: &[(&str, ProbeFn)] = &[
    ("leader-killed", write_probes::leader_killed),
    ("leader-paused", write_probes::leader_paused),
    ("restart", write_probes::restart),
    ("power-loss", write_probes::power_loss),
    ("power-loss-after-purge", write_probes::power_loss_after_purge),
    ("erasure", write_probes::erasure),
    ("stale-read", read_probes::stale_read),
    ("take-down", read_probes::take_down),
    ("paused-replica", read_probes::paused_replica),
    ("blocks", read_probes::blocks),
    ("lost-shard", read_probes::lost_shard),
    ("prefix", read_probes::prefix),
    ("cached-answers", read_probes::cached_responses),
    ("activation", read_probes::activation),
    ("digests", replica_probes::digests),
    ("snapshot", replica_probes::snapshot),
    ("move", replica_probes::moves),
    ("stale-data-dir", replica_probes::stale_data_dir),
    ("lagging-coordinator", replica_probes::lagging_coordinator),
];

/// Looks up a probe by name.
///
/// # Errors
/// Fails if no probe has this name.
pub fn find_probe(name: &str) -> Result<ProbeFn> {
    let found = PROBES.iter().find(|(candidate, _)| *candidate == name).map(|(_, probe)| *probe);
    found.with_context(|| format!("there is no probe {name:?}"))
}

/// Runs a probe. If a member crashes or the cluster does not become ready, that is reported as a liveness violation.
///
/// # Errors
/// Fails if the probe is unknown or was inconclusive.
pub fn run_probe(name: &str, input: &ProbeInput) -> ProbeResult {
    find_probe(name)?(input).or_else(|error| {
        let text = format!("{error:#}");
        let is_liveness_failure =
            ["ended by itself", "the cluster is not ready after"].iter().any(|candidate| text.contains(candidate));
        if is_liveness_failure {
            Ok(vec![ProbeViolation::new(CheckerKind::Liveness, summarize_error(&text))])
        } else {
            Err(error)
        }
    })
}

/// Shortens an error to its first line and the first later line with an ERROR or a panic.
pub(crate) fn summarize_error(text: &str) -> String {
    let first = text.lines().next().unwrap_or_default();
    let problem_line = text.lines().skip(1).find(|line| line.contains(" ERROR ") || line.contains("panicked"));
    problem_line.map_or_else(|| first.to_owned(), |problem_line| format!("{first} {problem_line}"))
}
