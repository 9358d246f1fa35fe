//! Decayed transitions between items: what people took next, where nearer steps count more.
//!
//! A user who took item j `s` steps after item i adds `decay^(s - 1)` to the pair, for `s` up to `window`. Sums are damped by both items' positives, and
//! the strongest are kept as a graph filter's are. A user's score of j is the sum of the weights that the newest items have for it, each step back counting
//! `recency` times as much. These are the sequential rules of Ludewig and Jannach (*Evaluation of session-based recommendation algorithms*, 2018), with
//! geometric decay and more than the last item.
//!
//! An item stands in a history once, at its newest positive event; equal times go by id.
mod recent;

use crate::graph::host::{Counting, Pairing};
use crate::graph::{Rounds, rank};
use crate::part::{self, Global};
use docent_model::Adjacency;
use docent_model::graph::{Counter, Settings};
use docent_serving::family::{Model, Servable};
use docent_train::Error;
use docent_train::family::{Fit, Host, Ranking, Trainable};
use docent_train::load::UserSide;
use docent_train::message::Open;
use docent_train::timeline::Timeline;
use docent_train::worker::{Measure, Session, Stored};
use docent_types::training::Unset::Is;
use docent_types::training::{Declared, Families, GivenSettings, Table, number, positive, whole};
use recent::Recent;
use std::sync::{Arc, OnceLock};

docent_types::settings! {
    /// Defaults were chosen on the last training item of each user of amazon-grocery and ml-latest-small.
    struct Own {
        /// Steps after an item that count as following it
        window: u16 = whole(1, 100), Is("10");
        /// Weight of each further step after an item, relative to the one before
        decay: f64 = positive(1.0), Is("0.8");
        /// Weight of a step back, relative to a step forward: users often choose items in either order
        backward: f64 = number(0.0, 1.0), Is("0.5");
        /// Weight of each older item of a history, relative to the next newer one; the newest 20 count
        recency: f32 = positive(1.0), Is("0.6");
        /// Exponent of the positives of an item in the history
        source_exponent: f32 = number(0.0, 2.0), Is("0.6");
        /// Exponent of the positives of a recommended item
        target_exponent: f32 = number(0.0, 2.0), Is("0");
        /// Strongest neighbours kept per item
        neighbours: u32 = whole(1, 10_000), Is("200");
    }
}

pub struct Transitions;

impl Declared for Transitions {
    fn name(&self) -> &'static str {
        "transitions"
    }

    fn about(&self) -> &'static str {
        "what users chose next"
    }

    fn tables(&self) -> &'static [Table] {
        &[Own::TABLE]
    }
}

impl Trainable for Transitions {
    fn fit(&self, open: &Open) -> Result<Box<dyn Fit>, Error> {
        let recency = Own::read(&open.algorithm)?.recency;
        Ok(Box::new(Rounds(move |_| Recent { recency })))
    }

    fn host(&self, session: Arc<Session>) -> Result<Arc<dyn Host>, Error> {
        counting(Own::read(&session.open.algorithm)?, true, session)
    }

    fn ranking(&self, stored: Stored, measure: &Measure) -> Result<(Measure, Arc<dyn Ranking>), Error> {
        let (measure, by_source) = rank::published(stored.parts, measure)?;
        Ok((measure, Recent::decode(&stored.global)?.ranking(by_source)))
    }

    fn is_ordered(&self) -> bool {
        true
    }
}

/// The run of a hybrid. It has the default settings, and takes no order from a history without times.
pub(crate) fn channel(session: Arc<Session>) -> Result<Arc<dyn Host>, Error> {
    let defaults = Families::from_iter([&Transitions as &dyn Declared]).settings(GivenSettings::default())?;
    counting(Own::read(&defaults.algorithm)?, false, session)
}

fn counting(own: Own, orders_by_id: bool, session: Arc<Session>) -> Result<Arc<dyn Host>, Error> {
    let Own { source_exponent, target_exponent, neighbours, .. } = own;
    let settings = Settings {
        user_exponent: 0.0,
        source_exponent,
        target_exponent,
        power: 1.0,
        neighbours,
        ..Settings::default()
    };
    settings.validate()?;
    Ok(Arc::new(Counting::new(settings, Arc::new(Steps { own, orders_by_id, sequences: OnceLock::new() }), session)))
}

impl Servable for Transitions {
    fn load(&self, global: &[u8]) -> docent_types::Result<Box<dyn Model>> {
        Ok(Box::new(Recent::decode(global)?))
    }
}

impl Global for Recent {
    const CODE: u8 = 6;

    fn check(&self) -> Result<(), part::Error> {
        let is_within = self.recency > 0.0 && self.recency <= 1.0;
        is_within.then_some(()).ok_or(part::Error::Damaged("recency is out of range"))
    }
}

/// Pairs items that follow one another.
struct Steps {
    own: Own,
    /// Whether a history in which all times are equal counts.
    orders_by_id: bool,
    /// Each user's items, oldest first.
    sequences: OnceLock<Vec<Vec<u32>>>,
}

impl Pairing for Steps {
    fn count(&self, counter: &mut Counter, side: &UserSide, units: &[u64], source: u32) -> Vec<(u32, u64)> {
        let counts = |user| self.orders_by_id || side.timelines.users.get(user).is_some_and(Timeline::has_order);
        let sequence = |user| if counts(user) { side.sequence(user) } else { Vec::new() };
        let sequences = self.sequences.get_or_init(|| (0..units.len()).map(sequence).collect());
        for user in side.by_item.row(source as usize).0 {
            let (sequence, mut share) = (&sequences[*user as usize], units[*user as usize] as f64);
            let Some(at) = sequence.iter().position(|item| *item == source) else { continue };
            for step in 1..=usize::from(self.own.window) {
                // Whole units add up to the same on any hosts.
                if let Some(later) = sequence.get(at + step) {
                    counter.add(*later, share as u64);
                }
                if let Some(earlier) = at.checked_sub(step) {
                    counter.add(sequence[earlier], (share * self.own.backward) as u64);
                }
                share *= self.own.decay;
            }
        }
        counter.take()
    }

    fn ranking(&self, by_source: Adjacency) -> Arc<dyn Ranking> {
        Recent { recency: self.own.recency }.ranking(by_source)
    }
}
