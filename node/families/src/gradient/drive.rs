//! Sampled softmax: in each step workers compute gradients, then owners apply them; nobody is ahead of anybody, but for a staleness (`ahead`).

use super::{At, Request, Run, SoftmaxGlobal, TowerGlobal, Weighed, ahead, dense::Dense};
use crate::part::{self, Global};
use crate::vectors::means::Means;
use async_trait::async_trait;
use docent_model::{kernel::NUMERICS, softmax::plan, tree};
use docent_train::driver::{Job, Linked, Start, unexpected};
use docent_train::family::Fit;
use docent_train::message::Message;
use docent_train::plan::{Counts, Phase};
use docent_train::{Error, VWORKERS};
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// The driver's side of a run.
pub(super) struct Descent {
    run: Run,
    /// Of two towers, once they are trained.
    dense: Option<Dense>,
}

/// The driver's state at a checkpoint.
#[derive(Default, Serialize, Deserialize)]
struct Notes {
    /// The mean loss of a positive in each epoch.
    losses: Vec<f64>,
    /// Sums of loss and weight in the epoch that is under way.
    loss: [f64; 2],
    dense: Option<Dense>,
}

#[async_trait]
impl Fit for Descent {
    fn epochs(&self) -> u16 {
        self.run.settings.epochs
    }

    async fn train(&mut self, job: &mut Job<'_>, linked: &Linked, start: Start) -> Result<Vec<f64>, Error> {
        self.share_masses(job, linked).await?;
        let (key, mut notes) = (linked.key, start.notes::<Notes>()?);
        let (steps, epochs) = (plan::steps(&self.run.settings, linked.counts.positives), u32::from(self.epochs()));
        if let Some(towers) = self.run.towers {
            // Owners have to hear of the features in every attempt.
            let first = Dense::first(towers, job, key).await?;
            notes.dense.get_or_insert(first);
        } else if self.run.staleness > 0 {
            return self.descend_apart(job, linked, steps, start.step / steps..epochs, notes).await;
        }
        for step in start.step..steps.saturating_mul(epochs) {
            let at = At { epoch: step / steps, step: step % steps, steps };
            let loss = match &mut notes.dense {
                Some(dense) => dense.step(job, key, at).await?,
                None => descend_once(job, linked, at).await?,
            };
            notes.add(job, at, loss)?;
            job.keep_if_due(linked, step + 1, &notes).await;
        }
        if let Some(dense) = &notes.dense {
            // What is measured and published is made by the last weights.
            dense.tell(job, key, At { epoch: epochs, step: 0, steps }).await?;
        }
        self.dense = notes.dense;
        Ok(notes.losses)
    }

    async fn global(&self, job: &Job<'_>, linked: &Linked, loss: f64) -> Result<Vec<u8>, Error> {
        let (settings, Counts { users, items, positives, .. }) = (self.run.settings, linked.counts);
        // The bias is one more value of a published row.
        let means = Means::gather(job, linked, settings.dim + u16::from(self.run.bias > 0.0)).await?;
        let numerics = NUMERICS.to_owned();
        let bytes = match &self.dense {
            None => SoftmaxGlobal { settings, numerics, users, items, positives, loss, means }.encode(),
            Some(towers) => {
                let (settings, features, dense) = (towers.settings, towers.features.clone(), towers.values());
                TowerGlobal { settings, numerics, users, items, positives, loss, means, features, dense }.encode()
            }
        };
        bytes.map_err(part::Error::diverged)
    }
}

impl Descent {
    pub(super) fn new(run: Run) -> Self {
        Self { run, dense: None }
    }

    /// All steps of the epochs that are left, hosts a few steps apart. They meet at the end of each epoch, so checkpoints are made there.
    async fn descend_apart(
        &self,
        job: &mut Job<'_>,
        linked: &Linked,
        steps: u32,
        epochs: Range<u32>,
        mut notes: Notes,
    ) -> Result<Vec<f64>, Error> {
        for epoch in epochs {
            let done = ahead::epoch(job, linked.key, (epoch, steps), self.run.staleness).await?;
            job.account(done.bytes_pulled, done.waited);
            for (step, sums) in (0..).zip(done.sums) {
                notes.add(job, At { epoch, step, steps }, loss(&tree::finish(VWORKERS, sums)?)?)?;
            }
            job.keep_if_due(linked, (epoch + 1).saturating_mul(steps), &notes).await;
        }
        Ok(notes.losses)
    }

    /// Numbers the items for user hosts, and tells all owners how much of the negatives falls to each virtual worker.
    async fn share_masses(&self, job: &mut Job<'_>, linked: &Linked) -> Result<(), Error> {
        let (key, owners) = (linked.key, job.plan.hosts.item_nodes());
        job.locate(linked).await?;
        if self.run.bias > 0.0 {
            job.exchange(&job.plan.hosts.nodes(), &Request::Odds { items: linked.items.clone() }.request(key)).await?;
        }
        let mut masses = vec![[0.0; 2]; usize::from(VWORKERS)];
        for (node, Weighed(of_owner)) in job.answers(&owners, &Request::Weigh.request(key)).await? {
            for (vworker, mass) in of_owner {
                *masses.get_mut(usize::from(vworker)).ok_or_else(|| unexpected(node))? = mass;
            }
        }
        job.all(&owners, &Request::Prepare { masses }.request(key)).await?;
        Ok(())
    }
}

impl Notes {
    /// Adds what a step lost to the notes, and the mean loss at the end of an epoch.
    fn add(&mut self, job: &Job<'_>, at: At, loss: [f64; 2]) -> Result<(), Error> {
        self.loss = [self.loss[0] + loss[0], self.loss[1] + loss[1]];
        if at.step + 1 == at.steps {
            let mean = mean_loss(self.loss, self.losses.len() + 1)?;
            self.loss = [0.0; 2];
            self.losses.push(mean);
            job.report(Phase::Epoch, self.losses.len() as u16, Some(mean));
        }
        Ok(())
    }
}

/// One step; gives the sums of loss and weight.
async fn descend_once(job: &mut Job<'_>, linked: &Linked, at: At) -> Result<[f64; 2], Error> {
    let gradients = Request::Gradients { at }.request(linked.key);
    let sums = job.sums(&job.plan.hosts.user_nodes(), &gradients).await?;
    let apply = Request::Apply { at }.request(linked.key);
    job.exchange(&job.plan.hosts.item_nodes(), &apply).await?;
    loss(&sums)
}

/// The sums of loss and weight.
fn loss(sums: &[f64]) -> Result<[f64; 2], Error> {
    sums.try_into().map_err(|_| Error::Internal("losses of another length".into()))
}

/// The mean loss of a positive from an epoch's sums of loss and weight. Without a history of two there is nothing to learn from, and no loss.
fn mean_loss([loss, weight]: [f64; 2], epoch: usize) -> Result<f64, Error> {
    let mean = if weight > 0.0 { loss / weight } else { 0.0 };
    if mean.is_finite() {
        Ok(mean)
    } else {
        Err(Error::Diverged(format!("the loss is not finite after epoch {epoch}; lower learning_rate")))
    }
}
