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

pub mod drive;
mod ground;
pub mod plan;
mod reads;
mod replicas;
mod writes;

use anyhow::{Context, Result};
use docent_trial::check::Checker;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// A violation of a guarantee that a run detected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    /// The checker responsible for the violated guarantee.
    pub checker: Checker,
    /// A human-readable description.
    pub what: String,
}

impl Finding {
    pub(crate) fn new(checker: Checker, what: impl Into<String>) -> Finding {
        Finding { checker, what: what.into() }
    }
}

/// The inputs of a probe.
#[derive(Clone, Debug, Default)]
pub struct Subject {
    /// The members' binary; defaults to the one next to this executable.
    pub binary: Option<PathBuf>,
    /// The round number, starting at 1. Probes use it to vary their timing or target.
    pub round: u64,
}

/// The violations that a probe found. An error means that the probe was inconclusive.
pub type Outcome = Result<Vec<Finding>>;

/// The entry point of a probe.
pub type Probe = fn(&Subject) -> Outcome;

/// All probes, with the names by which plans refer to them.
pub const PROBES: &[(&str, Probe)] = &[
    ("leader-killed", writes::leader_killed),
    ("leader-paused", writes::leader_paused),
    ("restart", writes::restart),
    ("power-loss", writes::power_loss),
    ("power-loss-after-purge", writes::power_loss_after_purge),
    ("erasure", writes::erasure),
    ("stale-read", reads::stale_read),
    ("take-down", reads::take_down),
    ("paused-replica", reads::paused_replica),
    ("blocks", reads::blocks),
    ("lost-shard", reads::lost_shard),
    ("prefix", reads::prefix),
    ("cached-answers", reads::cached_answers),
    ("activation", reads::activation),
    ("digests", replicas::digests),
    ("snapshot", replicas::snapshot),
    ("move", replicas::moves),
    ("lagging-coordinator", replicas::lagging_coordinator),
];

/// Looks up a probe by name.
///
/// # Errors
/// Fails if no probe has this name.
pub fn probe(name: &str) -> Result<Probe> {
    let found = PROBES.iter().find(|(known, _)| *known == name).map(|(_, probe)| *probe);
    found.with_context(|| format!("there is no probe {name:?}"))
}

/// Runs a probe. If a member crashes or the cluster does not become ready, that is reported as a liveness violation.
///
/// # Errors
/// Fails if the probe is unknown or was inconclusive.
pub fn carry_out(name: &str, subject: &Subject) -> Outcome {
    probe(name)?(subject).or_else(|error| {
        let text = format!("{error:#}");
        let is_dead = ["ended by itself", "the cluster is not ready after"].iter().any(|known| text.contains(known));
        if is_dead { Ok(vec![Finding::new(Checker::Liveness, briefly(&text))]) } else { Err(error) }
    })
}

/// Shortens an error to its first line and the first later line with an ERROR or a panic.
pub(crate) fn briefly(text: &str) -> String {
    let first = text.lines().next().unwrap_or_default();
    let loud = text.lines().skip(1).find(|line| line.contains(" ERROR ") || line.contains("panicked"));
    loud.map_or_else(|| first.to_owned(), |loud| format!("{first} {loud}"))
}
