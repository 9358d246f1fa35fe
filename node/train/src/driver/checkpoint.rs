//! Keeping what is done at a barrier, and finding it again in another attempt.
use super::{CLOSE_TIMEOUT, Findings, Job, Linked, unexpected};
use crate::{
    Checkpoints, Error, Hosts, TrainRequest, TrainResponse, VWORKERS,
    message::{Barrier, Checkpoint, Side, Sums},
    wire,
};
use futures::future::join_all;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::collections::BTreeMap;

/// The driver's own state at a barrier.
#[derive(Serialize, Deserialize)]
struct Notes {
    findings: Findings,
    bytes_pulled: u64,
    /// The family's; empty before its first step.
    of_fit: Vec<u8>,
}

/// A whole checkpoint of an earlier attempt.
pub struct Saved {
    barrier: Barrier,
    notes: Notes,
    /// The node with the state of each virtual worker.
    holders: Hosts,
}

impl Saved {
    /// The run that was under way.
    pub fn run(&self) -> u8 {
        self.barrier.run
    }

    /// The results of the runs before it.
    pub fn findings(&self) -> &Findings {
        &self.notes.findings
    }
}

/// The point from which a family trains.
pub struct Start {
    /// Steps that are done.
    pub step: u32,
    /// The hosts' sums of their state as it is.
    pub sums: Sums,
    notes: Vec<u8>,
}

impl Start {
    /// The notes that were given to [`Job::keep_if_due`]; their default before the first step.
    pub fn notes<T: DeserializeOwned + Default>(&self) -> Result<T, Error> {
        if self.notes.is_empty() {
            return Ok(T::default());
        }
        postcard::from_bytes(&self.notes)
            .map_err(|error| Error::Internal(format!("the notes of a checkpoint: {error}")))
    }
}

impl Job<'_> {
    /// The latest barrier of an earlier attempt on this input of which everything is still on some node.
    pub async fn saved(&self) -> Option<Saved> {
        let checkpoints = self.plan.checkpoints.as_ref()?;
        let request = TrainRequest::Kept { job: self.plan.job };
        let asked = checkpoints.nodes.iter().map(|node| {
            let answer = self.peers.call(*node, request.clone(), CLOSE_TIMEOUT);
            async move { (*node, answer.await) }
        });
        let mut found: BTreeMap<Barrier, Vec<(u64, Checkpoint)>> = BTreeMap::new();
        for (node, answer) in join_all(asked).await {
            let Ok(TrainResponse::Kept(kept)) = answer else { continue };
            for checkpoint in kept.into_iter().filter(|kept| kept.barrier.input == checkpoints.input) {
                found.entry(checkpoint.barrier).or_default().push((node, checkpoint));
            }
        }
        found.into_iter().rev().find_map(|(barrier, copies)| self.whole(barrier, &copies))
    }

    /// Finds a holder for every state at a barrier; `None` if any is missing.
    fn whole(&self, barrier: Barrier, copies: &[(u64, Checkpoint)]) -> Option<Saved> {
        let sides = if barrier.step == 0 { &[][..] } else { self.family.sides(&self.open(barrier.run)) };
        let mut holders = self.plan.hosts.clone();
        for side in sides {
            for vworker in 0..VWORKERS {
                let has = |copy: &Checkpoint| match side {
                    Side::Users => copy.users.contains(&vworker),
                    Side::Items => copy.items.contains(&vworker),
                };
                let host = self.plan.hosts.of(*side, vworker)?;
                let who: Vec<u64> = copies.iter().filter(|(_, copy)| has(copy)).map(|(node, _)| *node).collect();
                // Best where it is needed.
                let holder = if who.contains(&host) { host } else { *who.first()? };
                holders.set(*side, vworker, holder);
            }
        }
        let (_, copy) = copies.first()?;
        Some(Saved { barrier, notes: postcard::from_bytes(&copy.memo).ok()?, holders })
    }

    /// Takes up what an earlier attempt left; without it, or where it cannot be read, a run starts from `sums`, those of the first rows.
    pub(super) async fn start(&mut self, linked: &Linked, sums: Sums, saved: Option<Saved>) -> Result<Start, Error> {
        if let Some(saved) = saved {
            let step = saved.barrier.step;
            // What was measured does not hang on the states: without it the model would go live unmeasured.
            self.findings.clone_from(saved.findings());
            match self.restore(linked, sums, saved).await {
                Ok(start) => {
                    tracing::info!(job = self.plan.job, step, "training goes on from a checkpoint");
                    return Ok(start);
                }
                Err(error @ (Error::Input(_) | Error::Sink(_) | Error::OutOfTurn { .. } | Error::Malformed { .. })) => {
                    tracing::warn!(job = self.plan.job, step, %error, "a checkpoint is of no use; training starts anew");
                }
                Err(error) => return Err(error),
            }
            let (_, sums) = self.linked(TrainRequest::Link(linked.key)).await?;
            return Ok(Start { step: 0, sums, notes: Vec::new() });
        }
        if !self.is_measuring(self.run) && !self.findings.reports.is_empty() {
            // What was measured need not be measured again.
            self.keep(linked, 0, Vec::new()).await;
        }
        Ok(Start { step: 0, sums, notes: Vec::new() })
    }

    async fn restore(&mut self, linked: &Linked, mut sums: Sums, saved: Saved) -> Result<Start, Error> {
        let Saved { barrier, notes, holders } = saved;
        if barrier.step > 0 {
            sums.clear();
            let (key, items) = (linked.key, linked.items.clone());
            let request = TrainRequest::Restore { key, barrier, holders, items };
            for (node, response) in self.all(&self.plan.hosts.nodes(), &request).await? {
                let TrainResponse::Stepped { sums: partial, bytes_pulled } = response else {
                    return Err(unexpected(node));
                };
                sums.extend(partial);
                self.bytes_pulled += bytes_pulled;
            }
        }
        self.bytes_pulled += notes.bytes_pulled;
        Ok(Start { step: barrier.step, sums, notes: notes.of_fit })
    }

    /// Keeps what is done if the last time is long enough ago.
    pub async fn keep_if_due(&mut self, linked: &Linked, step: u32, notes: &(impl Serialize + Sync)) {
        let every = self.plan.checkpoints.as_ref().map(|checkpoints| checkpoints.every);
        if every.is_some_and(|every| (self.clock)().saturating_sub(self.kept) >= every) {
            self.keep(linked, step, wire::encode(notes)).await;
        }
    }

    /// Keeps what is done. A job goes on without: a host that is lost is met again in the next step.
    async fn keep(&mut self, linked: &Linked, step: u32, of_fit: Vec<u8>) {
        let Some(Checkpoints { input, keepers, .. }) = &self.plan.checkpoints else { return };
        let memo = wire::encode(&Notes { findings: self.findings.clone(), bytes_pulled: self.bytes_pulled, of_fit });
        let barrier = Barrier { run: linked.key.run, step, input: *input };
        let request = TrainRequest::Keep { key: linked.key, barrier, keepers: keepers.clone(), memo: memo.into() };
        if let Err(error) = self.exchange(&self.plan.nodes(), &request).await {
            tracing::warn!(job = self.plan.job, step, %error, "a checkpoint was not made");
        }
        self.kept = (self.clock)();
    }
}
