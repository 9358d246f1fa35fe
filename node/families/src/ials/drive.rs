//! iALS: passes over users and items, each half a pass against the other side's Gramian.

use super::{IalsGlobal, Request, Run};
use crate::part::{self, Global};
use crate::vectors::means::Means;
use async_trait::async_trait;
use docent_model::{Settings, gramian, kernel::NUMERICS, settings::popularity_weight, tree};
use docent_train::driver::{Job, Linked, Start};
use docent_train::family::Fit;
use docent_train::message::{Message, Side, Sums};
use docent_train::plan::{Counts, Phase};
use docent_train::{Error, VWORKERS, wire};

/// The driver's side of a run.
pub(super) struct Passes {
    run: Run,
    /// Stored as a packed triangle.
    item_gramian: Vec<f64>,
}

#[async_trait]
impl Fit for Passes {
    fn epochs(&self) -> u16 {
        self.run.settings.epochs
    }

    async fn train(&mut self, job: &mut Job<'_>, linked: &Linked, start: Start) -> Result<Vec<f64>, Error> {
        let mut losses: Vec<f64> = start.notes()?;
        self.item_gramian = scaled(root(&self.run.settings, start.sums)?.0, self.item_scale(linked));
        for step in start.step..u32::from(self.epochs()) {
            let loss = self.pass(job, linked, step).await?;
            losses.push(loss);
            job.report(Phase::Epoch, losses.len() as u16, Some(loss));
            job.keep_if_due(linked, step + 1, &losses).await;
        }
        Ok(losses)
    }

    /// Solves users once more, against the items that are published, as a reader does.
    async fn prepare_ranking(&self, job: &mut Job<'_>, linked: &Linked) -> Result<(), Error> {
        self.half(job, linked, self.epochs().into(), Side::Users, &self.item_gramian).await.map(drop)
    }

    async fn global(&self, job: &Job<'_>, linked: &Linked, loss: f64) -> Result<Vec<u8>, Error> {
        let (settings, Counts { users, items, positives, .. }) = (self.run.settings, linked.counts);
        let means = Means::gather(job, linked, settings.dim).await?;
        let (numerics, item_gramian) = (NUMERICS.to_owned(), self.item_gramian.clone());
        let global = IalsGlobal { settings, numerics, users, items, positives, loss, item_gramian, means };
        global.encode().map_err(part::Error::diverged)
    }
}

impl Passes {
    pub(super) fn new(run: Run) -> Self {
        Self { run, item_gramian: Vec::new() }
    }

    /// One pass over users and items; gives the objective after it.
    async fn pass(&mut self, job: &mut Job<'_>, linked: &Linked, step: u32) -> Result<f64, Error> {
        let (users, [_, of_users]) = self.half(job, linked, step, Side::Users, &self.item_gramian).await?;
        let (items, [objective, _]) = self.half(job, linked, step, Side::Items, &users).await?;
        // All that the items' rows change, and the regularisation of users, which they do not.
        let loss = objective + of_users;
        if !loss.is_finite() {
            return Err(Error::Diverged(format!(
                "the loss is not finite after pass {}; raise regularization",
                step + 1
            )));
        }
        self.item_gramian = items;
        Ok(loss)
    }

    /// Owners weigh their items by numbers of positives; times this they are weighed by how far those are from the mean, which no owner knows.
    fn item_scale(&self, linked: &Linked) -> f64 {
        let Counts { positives, items, .. } = linked.counts;
        1.0 / popularity_weight(positives as f64 / items.max(1) as f64, self.run.popularity)
    }

    async fn half(
        &self,
        job: &mut Job<'_>,
        linked: &Linked,
        step: u32,
        side: Side,
        gramian: &[f64],
    ) -> Result<(Vec<f64>, [f64; 2]), Error> {
        let scale = self.item_scale(linked);
        // A pair weighs what its item does: an owner has that on the users' side, too.
        let (nodes, others, gramian) = match side {
            Side::Users => (job.plan.hosts.user_nodes(), linked.counts.items as f64, gramian.to_vec()),
            Side::Items => {
                (job.plan.hosts.item_nodes(), scale * linked.counts.users as f64, scaled(gramian.to_vec(), scale))
            }
        };
        let gramian = wire::pack_doubles(&gramian);
        let request = Request::Step { side, step, gramian, others }.request(linked.key);
        let (gramian, losses) = root(&self.run.settings, job.partial_sums(&nodes, &request).await?)?;
        Ok((scaled(gramian, if side == Side::Items { scale } else { 1.0 }), losses))
    }
}

fn scaled(mut gramian: Vec<f64>, by: f64) -> Vec<f64> {
    gramian.iter_mut().for_each(|value| *value *= by);
    gramian
}

/// The root of partial sums: Gramian, what rows add to the objective, and the regularisation in that.
fn root(settings: &Settings, sums: Sums) -> Result<(Vec<f64>, [f64; 2]), Error> {
    let len = gramian::packed_len(usize::from(settings.dim));
    if sums.iter().any(|node| node.value.len() != len + 2) {
        return Err(Error::Internal("partial sums of another length".into()));
    }
    let mut root = tree::finish(VWORKERS, sums)?;
    let losses = [root[len], root[len + 1]];
    root.truncate(len);
    Ok((root, losses))
}
