//! A job's plan, progress and outcome.
use crate::{Error, VWORKERS, message::Side};
use bytes::Bytes;
use docent_model::evaluation::Report;
use docent_types::training::Algorithm;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// The run that is measured, and the one that is published, of a job with one model.
pub(crate) const MEASURE: u8 = 0;
pub(crate) const FINAL: u8 = 1;

/// The node that hosts each virtual worker: it computes for that worker's users and owns its item rows. To minimise
/// traffic, a node hosts the data that its replicas hold. Placement never changes a result.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hosts {
    /// Node id of each of the 64 user virtual workers.
    pub users: Vec<u64>,
    /// Node id of each of the 64 item virtual workers.
    pub items: Vec<u64>,
}

impl Hosts {
    /// All on one node.
    #[must_use]
    pub fn single(node: u64) -> Self {
        Self { users: vec![node; usize::from(VWORKERS)], items: vec![node; usize::from(VWORKERS)] }
    }

    /// Every host, sorted.
    #[must_use]
    pub fn nodes(&self) -> Vec<u64> {
        self.users.iter().chain(&self.items).copied().collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// The node of a virtual worker of a side; none for one that there is not.
    pub(crate) fn of(&self, side: Side, vworker: u16) -> Option<u64> {
        let table = match side {
            Side::Users => &self.users,
            Side::Items => &self.items,
        };
        table.get(usize::from(vworker)).copied()
    }

    /// Gives a virtual worker of a side to a node.
    pub(crate) fn set(&mut self, side: Side, vworker: u16, node: u64) {
        let table = match side {
            Side::Users => &mut self.users,
            Side::Items => &mut self.items,
        };
        table[usize::from(vworker)] = node;
    }

    /// Virtual workers of a side that `node` has, sorted.
    pub(crate) fn vworkers(&self, side: Side, node: u64) -> Vec<u16> {
        match side {
            Side::Users => Self::vworkers_of(&self.users, node),
            Side::Items => Self::vworkers_of(&self.items, node),
        }
    }

    /// Hosts of users, sorted.
    #[must_use]
    pub fn user_nodes(&self) -> Vec<u64> {
        self.users.iter().copied().collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// Owners of items, sorted.
    #[must_use]
    pub fn item_nodes(&self) -> Vec<u64> {
        self.items.iter().copied().collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// Positions of `node` in `table`: its virtual workers, sorted.
    pub fn vworkers_of(table: &[u64], node: u64) -> Vec<u16> {
        (0u16..).zip(table).filter(|(_, host)| **host == node).map(|(vworker, _)| vworker).collect()
    }

    pub(crate) fn validate(&self) -> Result<(), Error> {
        if self.users.len() == usize::from(VWORKERS) && self.items.len() == usize::from(VWORKERS) {
            Ok(())
        } else {
            Err(Error::Invalid(format!("hosts must name {VWORKERS} user and {VWORKERS} item virtual workers")))
        }
    }
}

/// Selects the positives of a user that are held out for evaluation. A user with one positive keeps it.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HoldOut {
    /// The newest fraction (0, 1) of each user's positives, rounded to the nearest number; equal times by a hash of the pair.
    Newest(f32),
    /// A fraction (0, 1) drawn by a hash of user and item, rounded to the nearest number for each user.
    Random(f32),
    /// The newest one.
    LastOne,
}

/// Settings for evaluating a model before it is published.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Evaluate {
    pub hold_out: HoldOut,
    /// Cut-offs of the metrics, each 1..=1000, at most 16 of them.
    pub cutoffs: Vec<u16>,
    /// Measure about this many users at most (chosen by a hash, evenly over virtual workers); 0: all.
    pub users_max: u32,
    /// Train again on everything after measuring; else the measured model is the one published.
    pub retrain: bool,
}

impl Default for Evaluate {
    fn default() -> Self {
        Self { hold_out: HoldOut::Newest(0.1), cutoffs: vec![10, 20], users_max: 0, retrain: true }
    }
}

/// Settings of a training job; part of its identity.
#[derive(Debug, Clone, PartialEq)]
pub struct JobSettings {
    pub algorithm: Algorithm,
    pub admission: Admission,
    /// Most items of a user that count, from 1 on: the newest ones.
    pub history_max: u32,
    /// Seed of the model, of what is held out, and of who is measured.
    pub seed: u64,
    /// Measure first; none trains on everything at once.
    pub evaluate: Option<Evaluate>,
}

impl JobSettings {
    /// Checks every range.
    ///
    /// # Errors
    /// [`Error::Invalid`] naming the setting.
    pub fn validate(&self) -> Result<(), Error> {
        let Some(evaluate) = &self.evaluate else { return Ok(()) };
        if let HoldOut::Newest(fraction) | HoldOut::Random(fraction) = evaluate.hold_out
            && !(fraction > 0.0 && fraction < 1.0)
        {
            return Err(Error::Invalid("evaluate.hold_out must lie between 0 and 1".into()));
        }
        let cutoffs = &evaluate.cutoffs;
        if cutoffs.is_empty() || cutoffs.len() > 16 || cutoffs.iter().any(|k| !(1..=1000).contains(k)) {
            return Err(Error::Invalid("evaluate.cutoffs takes 1 to 16 numbers from 1 to 1000".into()));
        }
        Ok(())
    }
}

/// Criteria for including items in a model. Excluded items are treated as if nobody liked them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Admission {
    /// Least positives of an item, from 1 (all) on.
    pub min_positives: u32,
    /// Most items, the most liked ones; those with equally many positives as the first that is left out are left out, too.
    pub items_max: Option<u64>,
}

impl Default for Admission {
    fn default() -> Self {
        Self { min_positives: 1, items_max: None }
    }
}

/// A part of an earlier version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Earlier {
    /// Hash of its bytes.
    pub blake3: [u8; 32],
    pub bytes: u64,
    /// Nodes that had it when it was made.
    pub holders: Vec<u64>,
}

/// The live version, which the job's model is measured beside.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Incumbent {
    pub version: u64,
    /// The name of its family.
    pub family: String,
    /// Its global part.
    pub global: Earlier,
    /// Its parts, by virtual worker of items.
    pub parts: Vec<Earlier>,
    /// By virtual worker of users, the log index of its own cut: it was not trained on what came later.
    pub cuts: Vec<u64>,
}

/// The job's model beside the live version: both ranked for the same users, from the same histories, and judged by what was held out and came after the
/// live version's cut. Neither was trained on that.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Comparison {
    /// The live version.
    pub version: u64,
    /// Users with something newer held out, of those that were asked.
    pub users: f64,
    /// Mean NDCG@20 of the job's model.
    pub ours: f64,
    /// Mean NDCG@20 of the live version.
    pub theirs: f64,
    /// Standard error of the difference, paired by user.
    pub error: f64,
}

impl Comparison {
    /// Numbers in a sum over users: users, NDCG of both, squares of the differences.
    pub(crate) const SUMS: usize = 4;

    pub(crate) fn new(version: u64, [users, ours, theirs, squares]: [f64; Self::SUMS]) -> Self {
        let of = users.max(1.0);
        let (ours, theirs) = (ours / of, theirs / of);
        let variance = (squares / of - (ours - theirs) * (ours - theirs)).max(0.0);
        Self { version, users, ours, theirs, error: (variance / of).sqrt() }
    }
}

/// Baselines on the same users that the model was evaluated on, as mean NDCG@20.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct Rivals {
    /// Users that were measured.
    pub users: f64,
    /// The most liked items, less what the user has.
    pub popularity: f64,
    /// Standard error of what the model is ahead of that, paired by user.
    pub error: f64,
}

impl Rivals {
    /// By the sums of a comparison with popularity; none where nobody was measured.
    pub(crate) fn new(sums: [f64; Comparison::SUMS]) -> Option<Self> {
        let Comparison { users, theirs, error, .. } = Comparison::new(0, sums);
        (users > 0.0).then_some(Self { users, popularity: theirs, error })
    }
}

/// Checkpoint settings, which let another attempt on the same input resume the job.
#[derive(Debug, Clone, PartialEq)]
pub struct Checkpoints {
    /// Names the input: attempts of equal names read the same users and items, bit for bit.
    pub input: [u8; 32],
    /// The node that keeps a second copy of each virtual worker's checkpoint; the host itself if no other node may hold
    /// it.
    pub keepers: Hosts,
    /// Nodes that may have kept something for an earlier attempt.
    pub nodes: Vec<u64>,
    /// Least time between two.
    pub every: Duration,
}

/// Everything that a driver needs to run a job.
#[derive(Debug, Clone, PartialEq)]
pub struct JobPlan {
    /// The job's id in the catalog.
    pub job: u64,
    /// Raised whenever the job is started again; older ones are refused everywhere.
    pub epoch: u64,
    pub settings: JobSettings,
    /// Parts of the version that the published model goes on from, by virtual worker of items. A measured model trains from nothing all the same, because
    /// that version has seen what is held out.
    pub base: Option<Vec<Earlier>>,
    /// The live version to compare the model with, if any.
    pub incumbent: Option<Incumbent>,
    pub hosts: Hosts,
    /// If `None`, a failed attempt must restart from the beginning.
    pub checkpoints: Option<Checkpoints>,
    /// Longest that one phase may take on a host (load, link, half a pass, evaluation).
    pub phase_timeout: Duration,
    /// Longest that one page between hosts may take.
    pub page_timeout: Duration,
}

impl JobPlan {
    /// Checks its settings and hosts, and that it can go on from its base.
    pub(crate) fn validate(&self) -> Result<(), Error> {
        self.settings.validate()?;
        self.hosts.validate()?;
        if self.settings.history_max == 0 {
            return Err(Error::Invalid("history_max is at least 1".into()));
        }
        let is_whole = |live: &Incumbent| [live.parts.len(), live.cuts.len()] == [usize::from(VWORKERS); 2];
        if !self.incumbent.as_ref().is_none_or(is_whole) {
            return Err(Error::Invalid(format!("the live version has {VWORKERS} parts, and as many cuts")));
        }
        let Some(base) = &self.base else { return Ok(()) };
        if !self.settings.algorithm.is_warm()
            || self.settings.evaluate.as_ref().is_some_and(|evaluate| !evaluate.retrain)
        {
            return Err(Error::Invalid(
                "only a job with warm_epochs that trains on everything goes on from an earlier version".into(),
            ));
        }
        if base.len() != usize::from(VWORKERS) {
            return Err(Error::Invalid(format!("a version has {VWORKERS} parts, not {}", base.len())));
        }
        Ok(())
    }

    /// Every node that takes part, sorted.
    pub(crate) fn nodes(&self) -> Vec<u64> {
        let mut nodes = self.hosts.nodes();
        nodes.extend(self.checkpoints.iter().flat_map(|checkpoints| checkpoints.keepers.nodes()));
        nodes.sort_unstable();
        nodes.dedup();
        nodes
    }
}

/// A job's progress report.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Progress {
    /// The phase just completed.
    pub phase: Phase,
    /// Passes (or rounds) done, of `epochs`; counts from the start again when a measured job trains on everything.
    pub epoch: u16,
    /// Passes (or rounds) to do.
    pub epochs: u16,
    /// True while the model that is only measured is trained.
    pub is_measuring: bool,
    /// The objective after this pass (`docent_model::Settings`).
    pub loss: Option<f64>,
    /// Since the job started.
    pub seconds: f64,
    /// Bytes that hosts have pulled from one another so far.
    pub bytes_pulled: u64,
    /// Time spent so far waiting for the slowest host, summed over hosts.
    pub waited_seconds: f64,
    /// Number of hosts.
    pub hosts: u32,
}

/// Steps of a job, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// Hosts have read and sorted their input.
    Load,
    /// Item tables and adjacency are exchanged, first rows made.
    Link,
    /// A pass over users and items is done.
    Epoch,
    /// The neighbours of a share of the items are counted.
    Count,
    /// The weights of a version's models are found.
    Weigh,
    /// Held-out positives are measured.
    Evaluate,
    /// Parts are stored.
    Publish,
}

/// An immutable file of a model.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartInfo {
    /// Its item slots, `[first, end)`; none for the global part.
    pub slots: Option<(u16, u16)>,
    /// Hash of its bytes; does not depend on hosts, job or version number.
    pub blake3: [u8; 32],
    pub bytes: u64,
    /// Rows in it (for the global part: rows of the model).
    pub rows: u64,
    /// The node that stored it; 0 for the global part, which the driver hands over in [`Outcome::global`].
    pub node: u64,
}

impl PartInfo {
    /// Describes a part by its bytes.
    pub(crate) fn of(bytes: &[u8], slots: Option<(u16, u16)>, rows: u64, node: u64) -> Self {
        Self { slots, blake3: *blake3::hash(bytes).as_bytes(), bytes: bytes.len() as u64, rows, node }
    }
}

/// Sizes of what was trained on.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counts {
    /// Users with at least one positive.
    pub users: u64,
    /// Items with at least one positive.
    pub items: u64,
    /// Pairs trained on.
    pub positives: u64,
    /// Pairs held out.
    pub held_out: u64,
    /// Users with more items than count ([`JobSettings::history_max`]).
    pub shortened: u64,
    /// Their pairs that do not count.
    pub left_out: u64,
    /// Whether a user has times, contexts or attributes, or an item has content. Only known where the family is
    /// provisional and the input is counted.
    pub is_beyond_ids: bool,
}

impl Counts {
    /// Adds what another host has; items are their owners' to count.
    pub(crate) fn add(&mut self, host: Counts) {
        self.users += host.users;
        self.positives += host.positives;
        self.held_out += host.held_out;
        self.shortened += host.shortened;
        self.left_out += host.left_out;
        self.is_beyond_ids |= host.is_beyond_ids;
    }
}

/// A finished job.
#[derive(Debug, Clone, PartialEq)]
pub struct Outcome {
    /// The 64 item parts by slot, then the global one.
    pub parts: Vec<PartInfo>,
    /// Bytes of the global part, for the caller to store.
    pub global: Bytes,
    /// One a cut-off when the job measured; none where nobody had enough positives to hold any out.
    pub reports: Vec<Report>,
    /// With the live version, where something newer than that was held out.
    pub comparison: Option<Comparison>,
    /// Baseline results; `None` if no user was evaluated.
    pub rivals: Option<Rivals>,
    /// Figures that only its family has, by name.
    pub figures: BTreeMap<String, f64>,
    /// The size of the published model's training data.
    pub counts: Counts,
    /// The objective after each pass of the published model.
    pub losses: Vec<f64>,
    /// Bytes pulled between hosts over the whole job.
    pub bytes_pulled: u64,
}
