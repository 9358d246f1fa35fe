//! The dense weights of two towers: the driver keeps them, and tells them to all hosts before each step.

use super::{At, Request, Surveyed};
use docent_model::tower::{self, FEATURES_MAX, Settings, adam::Adam};
use docent_train::driver::Job;
use docent_train::message::{Key, Message};
use docent_train::{Error, wire};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Dense weights with their moments.
#[derive(Serialize, Deserialize)]
pub(super) struct Dense {
    pub(super) settings: Settings,
    /// Names of the features with a row, sorted.
    pub(super) features: Vec<Arc<str>>,
    users: Adam,
    /// The item tower's, then the features'.
    items: Adam,
}

impl Dense {
    /// Chooses the features, and draws the weights before the first step.
    pub(super) async fn first(settings: Settings, job: &Job<'_>, key: Key) -> Result<Dense, Error> {
        let features = choose(job, key).await?;
        let first = tower::Dense::first(&settings, features.len())?;
        let (users, items) = (Adam::new(first.users), Adam::new([first.items, first.features].concat()));
        Ok(Dense { settings, features, users, items })
    }

    /// All weights, in the layout of [`tower::Dense::to_vec`].
    pub(super) fn values(&self) -> Vec<f32> {
        [self.users.weights(), self.items.weights()].concat()
    }

    /// Tells every host the weights of a step.
    pub(super) async fn tell(&self, job: &Job<'_>, key: Key, at: At) -> Result<(), Error> {
        let weights = wire::pack_floats(&self.values());
        job.all(&job.plan.hosts.nodes(), &Request::Dense { at, weights }.request(key)).await.map(drop)
    }

    /// One step; gives the sums of loss and weight.
    pub(super) async fn step(&mut self, job: &mut Job<'_>, key: Key, at: At) -> Result<[f64; 2], Error> {
        self.tell(job, key, at).await?;
        let of_users = job.sums(&job.plan.hosts.user_nodes(), &Request::Gradients { at }.request(key)).await?;
        let of_items = job.sums(&job.plan.hosts.item_nodes(), &Request::Apply { at }.request(key)).await?;
        let [loss, weight, of_users @ ..] = &of_users[..] else {
            return Err(Error::Internal("losses of another length".into()));
        };
        let rate = self.settings.dense_rate(at.steps, at.epoch, at.step);
        self.users.apply(rate, of_users).map_err(diverged)?;
        self.items.apply(rate, &of_items).map_err(diverged)?;
        Ok([*loss, *weight])
    }
}

/// Chooses the features that most items have, and tells them to the owners; gives their names, sorted.
async fn choose(job: &Job<'_>, key: Key) -> Result<Vec<Arc<str>>, Error> {
    let owners = job.plan.hosts.item_nodes();
    let mut counts = BTreeMap::<Arc<str>, u64>::new();
    for (_, Surveyed(names)) in job.answers(&owners, &Request::Survey.request(key)).await? {
        names.into_iter().for_each(|(name, count)| *counts.entry(name).or_default() += count);
    }
    let mut chosen: Vec<(Arc<str>, u64)> = counts.into_iter().collect();
    chosen.sort_by(|a, b| b.1.cmp(&a.1).then_with(|| a.0.cmp(&b.0)));
    chosen.truncate(FEATURES_MAX);
    let mut names: Vec<Arc<str>> = chosen.into_iter().map(|(name, _)| name).collect();
    names.sort_unstable();
    job.all(&owners, &Request::Choose { names: names.clone() }.request(key)).await?;
    Ok(names)
}

fn diverged(error: docent_model::Error) -> Error {
    Error::Diverged(format!("{error}; lower dense_rate or learning_rate"))
}
