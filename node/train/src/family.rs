//! The seam between the trainer and a family of models.
//!
//! The trainer reads, splits and links the input, keeps checkpoints, measures and stores parts. A family leads its own steps on the driver ([`Fit`]) and
//! carries them out on every host ([`Host`]); the two speak [`Message`](crate::message::Message)s that the trainer passes on unread.
use crate::{
    Error, Outcome, TrainResponse,
    blob::Content,
    driver::{Job, Linked, Start},
    link::ItemSide,
    message::{Opaque, Open, Side, Sums},
    worker::{Measure, Order, Published, Session, States, Stored, Writer},
};
use async_trait::async_trait;
use bytes::Bytes;
use docent_types::training::Declared;
use std::sync::Arc;

/// A family as the trainer knows it.
#[async_trait]
pub trait Trainable: Declared {
    /// The driver's side of a run.
    fn fit(&self, open: &Open) -> Result<Box<dyn Fit>, Error>;

    /// A host's side of a run.
    fn host(&self, session: Arc<Session>) -> Result<Arc<dyn Host>, Error>;

    /// Ranks by a published version, for the users of `measure`. The returned measure numbers items as that version does.
    fn ranking(&self, stored: Stored, measure: &Measure) -> Result<(Measure, Arc<dyn Ranking>), Error>;

    /// The sides whose state a checkpoint of this run has.
    fn sides(&self, _open: &Open) -> &'static [Side] {
        &[Side::Items]
    }

    /// Whether it reads histories in the order of time ([`UserSide::sequence`](crate::load::UserSide::sequence)).
    fn is_ordered(&self) -> bool {
        false
    }

    /// Whether measured runs leave out a few users entirely, so that an ordered family can learn how newcomers behave.
    fn has_newcomers(&self, _open: &Open) -> bool {
        false
    }

    /// Models in a version. Each has a run to be measured, and after all of those a run on everything.
    fn models(&self) -> u8 {
        1
    }

    /// Leads the whole job; a family of several models does that itself.
    async fn drive(&self, job: &mut Job<'_>) -> Result<Outcome, Error> {
        job.single().await
    }
}

/// The training of one model, on the driver.
#[async_trait]
pub trait Fit: Send + Sync {
    /// Passes or rounds, for progress.
    fn epochs(&self) -> u16;

    /// Takes all steps from `start` on; returns the objective after each pass, if there is one.
    async fn train(&mut self, job: &mut Job<'_>, linked: &Linked, start: Start) -> Result<Vec<f64>, Error>;

    /// Prepares hosts for [`Host::ranking`].
    async fn prepare_ranking(&self, _job: &mut Job<'_>, _linked: &Linked) -> Result<(), Error> {
        Ok(())
    }

    /// The bytes of the global part, once owners have published theirs; `loss` is the last pass's.
    async fn global(&self, job: &Job<'_>, linked: &Linked, loss: f64) -> Result<Vec<u8>, Error>;
}

/// The training of one model, on a host. Anything asked too early fails with [`Error::OutOfTurn`].
#[async_trait]
pub trait Host: Send + Sync {
    /// Makes the first state of this owner's items; the sums go to [`Start::sums`].
    async fn link(&self, _items: Arc<ItemSide>) -> Result<Sums, Error> {
        Ok(Sums::new())
    }

    /// Carries out a request of its [`Fit`], once however often it is sent.
    async fn phase(&self, phase: &Opaque) -> Result<TrainResponse, Error>;

    /// A blob that another host reads.
    async fn serve(&self, blob: &Opaque) -> Result<Content, Error>;

    /// The state of a virtual worker after `step`, for a checkpoint.
    fn checkpoint(&self, side: Side, vworker: u16, step: u32) -> Result<Bytes, Error>;

    /// The step from which the state of a virtual worker no longer changes; none if every step changes it.
    fn settled(&self, _vworker: u16) -> Option<u32> {
        None
    }

    /// Takes up the states after `step`; the sums go to [`Start::sums`].
    async fn restore(&self, step: u32, users: States, items: States, order: Order) -> Result<Sums, Error>;

    /// Ranks by the trained model.
    async fn ranking(&self, order: &Order) -> Result<Arc<dyn Ranking>, Error>;

    /// Writes this owner's parts.
    async fn publish(&self, writer: Writer) -> Result<Published, Error>;
}

/// Ranks all items for a host's users.
pub trait Ranking: Send + Sync {
    /// The `n` best items of each of `users`, best first, without those that each has `seen` (ascending).
    fn lists(&self, measure: &Measure, users: &[usize], seen: &[&[u32]], n: usize) -> Result<Vec<Vec<u32>>, Error>;

    /// A scorer for one thread, for versions that combine this model with others.
    fn scorer<'a>(&'a self, _measure: &'a Measure) -> Scorer<'a> {
        Box::new(|_, _, _| Err(Error::Invalid("this model cannot be combined with others".into())))
    }
}

/// Given a user, the items that the user has seen, and candidates: the score of each candidate.
pub type Scorer<'a> = Box<dyn FnMut(usize, &[u32], &[u32]) -> Result<Vec<f32>, Error> + 'a>;

/// The families that a program trains.
pub type Trainables = Arc<[&'static dyn Trainable]>;

pub(crate) fn named(families: &Trainables, name: &str) -> Result<&'static dyn Trainable, Error> {
    let found = families.iter().copied().find(|family| family.name() == name);
    found.ok_or_else(|| Error::Invalid(format!("this node does not know the family {name:?}; upgrade it")))
}
