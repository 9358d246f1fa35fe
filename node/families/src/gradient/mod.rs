//! Vectors trained by gradients over a parameter server: sampled softmax, and two towers on top of it. `docent_model::{softmax, tower}` have the rules.
mod ahead;
mod ascending;
mod dense;
mod drive;
mod global;
mod host;
mod message;
mod odds;
mod pulled;
mod pushed;
mod towers;
mod versioned;

pub use global::{SoftmaxGlobal, TowerGlobal};
pub use message::{At, Blob, Request, Surveyed, Weighed};

use crate::part::{self, Global};
use crate::vectors::{Shape, VectorFamily, Vectors, fold::Fold, rank};
use docent_model::blend::{Channel, Scale, Weights};
use docent_model::{
    settings::DIM_MAX,
    softmax::{self, Loss},
    tower,
};
use docent_serving::family::{Model, Servable};
use docent_train::Error;
use docent_train::family::{Fit, Host, Ranking, Trainable};
use docent_train::message::Open;
use docent_train::worker::{Measure, Session, Stored};
use docent_types::training::Range;
use docent_types::training::Unset::Is;
use docent_types::training::{Algorithm, Declared, Table, TrainSettings, choice, number, positive, whole};
use std::sync::Arc;

docent_types::settings! {
    /// Defaults were chosen on held-out training data (decision 0018).
    struct Own {
        /// Approximate number of positives per step, across all nodes
        batch: u32 = whole(64, 1 << 24), Is("65536");
        /// Negatives sampled per step; a quarter of the batch works well
        negatives: u32 = whole(16, 65_536), Is("16384");
        /// Divisor of scores
        temperature: f32 = number(0.02, 1.0), Is("0.08");
        /// Number of parts that a history is split into
        folds: u16 = whole(2, 64), Is("2");
        /// Initial step size for vectors; decays to 0 over the job
        learning_rate: f32 = positive(10.0), Is("2");
        /// Exponent of an item's positives in the distribution of negatives
        popularity_exponent: f32 = number(0.0, 2.0), Is("1");
        /// Share of the negatives that are drawn uniformly
        uniform_share: f32 = number(0.01, 1.0), Is("0.5");
        /// Exponent of an item's positives in its bias, which takes one of the 512 dimensions
        popularity_bias: f32 = number(0.0, 2.0), Is("0");
        /// Objective: an item against all negatives at once (softmax), or against each by itself (bpr)
        loss: String = choice(&["softmax", "bpr"]), Is("softmax");
        /// Steps that nodes may drift apart; a step reads vectors that many steps old. Not supported with towers
        staleness: u32 = whole(0, 16), Is("0");
    }
}

docent_types::settings! {
    /// Defaults were chosen on held-out training data (decision 0019).
    struct Layers {
        /// Hidden units of the user tower, at most 65536 / dim
        user_hidden: u16 = HIDDEN, Is("16");
        /// Hidden units of the item tower, at most 65536 / dim
        item_hidden: u16 = HIDDEN, Is("64");
        /// Initial Adam learning rate for the towers' weights; decays to 0 over the job
        dense_rate: f32 = positive(1.0), Is("0.00002");
    }
}

const HIDDEN: Range = Range::Whole { min: 0, max: 512, step: 16 };

/// The two families.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Gradient {
    Softmax,
    Tower,
}

/// The settings of one run.
#[derive(Clone, Copy)]
struct Run {
    settings: softmax::Settings,
    towers: Option<tower::Settings>,
    /// Exponent of the items' odds, 0 for none.
    bias: f32,
    loss: Loss,
    staleness: u32,
}

impl Gradient {
    fn run(self, open: &Open) -> Result<Run, Error> {
        let (Shape { dim, epochs }, own) = (Shape::read(&open.algorithm)?, Own::read(&open.algorithm)?);
        let settings = softmax::Settings {
            dim,
            epochs,
            batch: own.batch,
            negatives: own.negatives,
            temperature: own.temperature,
            folds: own.folds,
            learning_rate: own.learning_rate,
            popularity_exponent: own.popularity_exponent,
            uniform_share: own.uniform_share,
            seed: open.seed,
        };
        let towers = (self == Self::Tower).then(|| Layers::read(&open.algorithm)).transpose()?;
        let towers = towers.map(|Layers { user_hidden, item_hidden, dense_rate }| tower::Settings {
            base: settings,
            user_hidden,
            item_hidden,
            dense_rate,
        });
        towers.map_or_else(|| settings.validate(), |towers| towers.validate())?;
        let loss = if own.loss == "bpr" { Loss::Bpr } else { Loss::Softmax };
        Ok(Run { settings, towers, bias: own.popularity_bias, loss, staleness: own.staleness })
    }
}

impl Declared for Gradient {
    fn name(&self) -> &'static str {
        match self {
            Self::Softmax => "softmax",
            Self::Tower => "tower",
        }
    }

    fn about(&self) -> &'static str {
        match self {
            Self::Softmax => "vectors trained by gradient descent",
            Self::Tower => "softmax with hidden layers and categories",
        }
    }

    fn tables(&self) -> &'static [Table] {
        match self {
            Self::Softmax => &[Shape::TABLE, Own::TABLE],
            Self::Tower => &[Shape::TABLE, Own::TABLE, Layers::TABLE],
        }
    }

    fn complete(&self, settings: &mut TrainSettings) -> docent_types::Result<()> {
        let (Shape { dim, .. }, own) = (Shape::read(&settings.algorithm)?, Own::read(&settings.algorithm)?);
        let must = |holds: bool, key: &str, be: &str| {
            holds.then_some(()).ok_or_else(|| docent_types::Error::invalid(key, format!("{key} must be {be}")))
        };
        must(own.popularity_bias == 0.0 || dim < DIM_MAX, "dim", "at most 511 with a popularity_bias")?;
        if *self == Self::Tower {
            must(own.staleness == 0, "staleness", "0 with towers: their weights are updated at every step")?;
            let layers = Layers::read(&settings.algorithm)?;
            for (key, hidden) in [("user_hidden", layers.user_hidden), ("item_hidden", layers.item_hidden)] {
                must(u32::from(hidden) * u32::from(dim) <= 65_536, key, "at most 65536 divided by dim")?;
            }
        }
        Ok(())
    }
}

impl Trainable for Gradient {
    fn fit(&self, open: &Open) -> Result<Box<dyn Fit>, Error> {
        Ok(Box::new(drive::Descent::new(self.run(open)?)))
    }

    fn host(&self, session: Arc<Session>) -> Result<Arc<dyn Host>, Error> {
        Ok(Arc::new(host::Server::new(self.run(&session.open)?, session)))
    }

    fn ranking(&self, stored: Stored, measure: &Measure) -> Result<(Measure, Arc<dyn Ranking>), Error> {
        rank::published(self, stored, measure)
    }
}

impl Servable for Gradient {
    fn load(&self, global: &[u8]) -> docent_types::Result<Box<dyn Model>> {
        Ok(self.vectors(global)?.into_model())
    }
}

impl VectorFamily for Gradient {
    fn code(&self) -> u8 {
        match self {
            Self::Softmax => SoftmaxGlobal::CODE,
            Self::Tower => TowerGlobal::CODE,
        }
    }

    fn vectors(&self, global: &[u8]) -> Result<Vectors, part::Error> {
        let (tower, dim, means) = match self {
            Self::Softmax => SoftmaxGlobal::decode(global).map(|global| (None, global.settings.dim, global.means))?,
            Self::Tower => {
                let global = TowerGlobal::decode(global)?;
                (global.dense()?.user_tower(&global.settings)?, global.settings.base.dim, global.means)
            }
        };
        Ok(Vectors { fold: Fold::sum(tower, dim, means.all.len()), means })
    }

    /// It counts only where held-out data prove it.
    fn channel(&self, algorithm: &Algorithm) -> docent_types::Result<Channel> {
        let unit = Own::read(algorithm)?.temperature;
        Ok(Channel { scale: Scale::Linear, unit, is_sum: false, weights: Weights::default() })
    }
}
