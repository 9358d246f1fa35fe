//! Matrix factorisation by implicit alternating least squares; `docent_model::Settings` has the objective and its source.
mod drive;
mod fit;
mod host;
mod panel;
mod precision;

pub use host::{Blob, Request};

use crate::part::{self, Global};
use crate::vectors::{Shape, VectorFamily, Vectors, fold::Fold, means::Means, rank};
use docent_model::blend::{Channel, Scale, Weights};
use docent_model::{FoldIn, Kernel, Settings, gramian};
use docent_serving::family::{Model, Servable};
use docent_train::Error;
use docent_train::family::{Fit, Host, Ranking, Trainable};
use docent_train::message::{Open, Side};
use docent_train::worker::{Measure, Session, Stored};
use docent_types::training::Unset::{Absent, Fitted, Is};
use docent_types::training::{Algorithm, Declared, Table, TrainSettings, Value, choice, number, positive, whole};
use precision::Precision;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

docent_types::settings! {
    /// Popular items weigh more, because that is better on three of four data sets (decision 0017); rows of 16 bits are no worse on any (0028).
    struct Own {
        /// Weight of an unobserved pair
        unobserved_weight: f32 = positive(1.0), Fitted("15 times the share of all pairs that are positives", fit::unobserved_weight);
        /// Regularisation
        regularization: f32 = positive(1_000.0), Fitted("0.003 to 0.06, higher when users and items have fewer positives", fit::regularization);
        /// Frequency scaling exponent of the regularisation
        frequency_scaling: f32 = number(0.0, 1.0), Is("1");
        /// Exponent of an item's positives in the weight of its unobserved pairs
        popularity_exponent: f32 = number(0.0, 1.0), Is("0.25");
        /// Precision of vectors between half passes and between nodes; f32 sends twice the bytes
        row_precision: String = choice(&["bf16", "f32"]), Is("bf16");
    }
}

docent_types::settings! {
    /// Not in a blend, whose model has no version of its own to go on from.
    struct Warm {
        /// Warm-start passes from the live version, if it has the same family and dimensions. The evaluated model
        /// still trains from scratch, because the live version has seen the held-out data
        warm_epochs: Option<u16> = whole(0, 1_000), Absent("none");
        /// Version to warm-start from: staged, live or previously live
        warm_from: Option<u64> = whole(1, u64::MAX), Absent("the live one");
    }
}

/// Unit of scores in a blend: the preference below which an item is not thought of at all.
const PREFERENCE: f32 = 0.001;

pub struct Ials;

/// The settings of one run.
#[derive(Clone, Copy)]
struct Run {
    settings: Settings,
    /// See `docent_model::settings::popularity_weight`.
    popularity: f32,
    precision: Precision,
}

impl Run {
    fn of(open: &Open) -> Result<Run, Error> {
        let (Shape { dim, epochs }, own) = (Shape::read(&open.algorithm)?, Own::read(&open.algorithm)?);
        let settings = Settings {
            dim,
            epochs: Warm::read(&open.algorithm)?.warm_epochs.filter(|_| open.base.is_some()).unwrap_or(epochs),
            alpha0: own.unobserved_weight,
            regularization: own.regularization,
            frequency_exponent: own.frequency_scaling,
            seed: open.seed,
            ..Settings::default()
        };
        settings.validate()?;
        let precision = if own.row_precision == "f32" { Precision::F32 } else { Precision::Bf16 };
        Ok(Run { settings, popularity: own.popularity_exponent, precision })
    }
}

impl Declared for Ials {
    fn name(&self) -> &'static str {
        "ials"
    }

    fn about(&self) -> &'static str {
        "matrix factorisation"
    }

    fn tables(&self) -> &'static [Table] {
        &[Shape::TABLE, Own::TABLE, Warm::TABLE]
    }

    fn complete(&self, settings: &mut TrainSettings) -> docent_types::Result<()> {
        settings.algorithm.values.retain(|key, value| key != "warm_epochs" || *value != Value::Whole(0));
        let (field, why) = match Warm::read(&settings.algorithm)? {
            Warm { warm_epochs: None, warm_from: Some(_) } => {
                ("warm_from", "warm_from needs warm_epochs: the number of passes to run from that version")
            }
            Warm { warm_epochs: Some(_), .. } if settings.holdout > 0.0 && !settings.refit => {
                ("warm_epochs", "warm_epochs needs refit: the version to start from has seen what is held out")
            }
            _ => return Ok(()),
        };
        Err(docent_types::Error::invalid(field, why))
    }
}

impl Trainable for Ials {
    fn fit(&self, open: &Open) -> Result<Box<dyn Fit>, Error> {
        Ok(Box::new(drive::Passes::new(Run::of(open)?)))
    }

    fn host(&self, session: Arc<Session>) -> Result<Arc<dyn Host>, Error> {
        Ok(Arc::new(host::Solver::new(Run::of(&session.open)?, session)))
    }

    fn ranking(&self, stored: Stored, measure: &Measure) -> Result<(Measure, Arc<dyn Ranking>), Error> {
        rank::published(self, stored, measure)
    }

    fn sides(&self, _: &Open) -> &'static [Side] {
        &[Side::Users, Side::Items]
    }
}

impl Servable for Ials {
    fn load(&self, global: &[u8]) -> docent_types::Result<Box<dyn Model>> {
        Ok(self.vectors(global)?.into_model())
    }
}

impl VectorFamily for Ials {
    fn code(&self) -> u8 {
        IalsGlobal::CODE
    }

    fn vectors(&self, global: &[u8]) -> Result<Vectors, part::Error> {
        let IalsGlobal { settings, item_gramian, items, means, .. } = IalsGlobal::decode(global)?;
        let fold = FoldIn::new(settings, Kernel::detect(), &item_gramian, items)?;
        Ok(Vectors { fold: Fold::ridge(fold, means.all.len()), means })
    }

    /// It counts from the start: on small data nothing proves it, though it is better on nearly all (decision 0039).
    fn channel(&self, _: &Algorithm) -> docent_types::Result<Channel> {
        Ok(Channel {
            scale: Scale::Logarithm,
            unit: PREFERENCE,
            is_sum: false,
            weights: Weights { base: 1.0, slope: 0.0 },
        })
    }

    fn blended_tables(&self) -> &'static [Table] {
        &[Shape::TABLE, Own::TABLE]
    }
}

/// Settings, sizes, Gramian and means.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct IalsGlobal {
    /// As trained, seed included.
    pub settings: Settings,
    /// Name of the arithmetic that gave the bytes (`docent_model::kernel::NUMERICS`).
    pub numerics: String,
    /// Users, items and positives trained on.
    pub users: u64,
    /// Items with a row: `|I|` of the regularisation.
    pub items: u64,
    /// Number of positive user-item pairs.
    pub positives: u64,
    /// The objective after the last pass.
    pub loss: f64,
    /// Packed item Gramian (`docent_model::gramian`), for fold-in.
    pub item_gramian: Vec<f64>,
    pub means: Means,
}

impl Global for IalsGlobal {
    const CODE: u8 = 1;

    fn check(&self) -> Result<(), part::Error> {
        self.settings.validate()?;
        let dim = usize::from(self.settings.dim);
        if self.item_gramian.len() != gramian::packed_len(dim) {
            return Err(part::Error::Damaged("a size is not what the dimension asks for"));
        }
        if self.item_gramian.iter().any(|v| !v.is_finite()) {
            return Err(part::Error::Damaged("a value is not finite"));
        }
        self.means.check(dim)
    }
}
