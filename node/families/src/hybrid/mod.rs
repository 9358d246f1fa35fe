//! Candidates from co-occurrence, order, factors, content, place and priors, under one learned ranker (decision 0047).
//!
//! Training has no features of its own. It loads the measured version into the index that serving uses, and replays
//! what was held out through it.
//!
//! | module | holds |
//! |---|---|
//! | `describe` | an item's metadata as terms |
//! | `version` | the global part, and the version as every node has it |
//! | `query` | a history and a context as a query |
//! | `catalogue`, `index` | a shard's items: candidates and their features |
//! | `features` | the list of features, and scores from them |
//! | `windows` | the features that the schema declares |
//! | `replay`, `learn`, `boost` | examples, the choice of a ranker, its trees |
//! | `position` | the bias of positions in a list |
//! | `drive`, `host` | the job |
mod boost;
mod catalogue;
mod describe;
mod drive;
mod features;
mod host;
mod index;
mod learn;
mod position;
mod query;
mod replay;
mod version;
mod windows;

pub use host::{Blob, Request};
pub use position::Logged;
pub use replay::Replayed;

use crate::part::{Global, Pieces, Row};
use crate::vectors::VectorFamily;
use crate::{blend::Blend, graph::Graph, ials::Ials, transitions};
use async_trait::async_trait;
use docent_serving::family::{Model, Servable};
use docent_train::driver::Job;
use docent_train::family::{Fit, Host, Ranking, Trainable};
use docent_train::message::{Open, Side};
use docent_train::worker::{Measure, Session, Stored};
use docent_train::{Error, Outcome};
use docent_types::training::Unset::Is;
use docent_types::training::{Algorithm, Declared, GivenSettings, Table, TrainSettings, Value, flag, number, whole};
use index::HybridIndex;
use std::sync::Arc;
use version::{HybridGlobal, HybridModel, Version};

docent_types::settings! {
    /// The settings of graph and iALS apply too.
    struct Own {
        /// Number of a user's next likes that the ranker aims at; 1 for the very next item
        horizon: u16 = whole(1, 1_000), Is("20");
        /// Trees of the ranker, kept only if they beat its linear weights
        trees: u16 = whole(0, 500), Is("40");
        /// Days of the windows in which items' trends are counted
        trend_days: u16 = whole(1, 366), Is("28");
        /// Position bias: a like of the item at position p (from 1) teaches the ranker p to this power times as much, at most 10
        position_bias: f64 = number(0.0, position::BIAS_MAX), Is("0.5");
        /// Estimate the position bias instead, if 100 or more stored answers with a click can be used
        estimate_bias: bool = flag(), Is("true");
        /// Learn from the hour and weekday (UTC) of events; lists then change with the time of the request
        clock: bool = flag(), Is("false");
        /// Hold out up to 256 users entirely, to learn what suits new users; always false without refit
        newcomers: bool = flag(), Is("true");
    }
}

/// Runs that make a version: graph, transitions, iALS.
const MODELS: u8 = 3;

/// The family, and the default.
pub struct Hybrid;

/// The family that leads a run. Transitions are counted in the graph filter's rounds.
fn of_run(open: &Open) -> &'static dyn Trainable {
    if open.key.run % MODELS < 2 { &Graph } else { &Ials }
}

impl Declared for Hybrid {
    fn name(&self) -> &'static str {
        "hybrid"
    }

    fn about(&self) -> &'static str {
        "graph, transitions, ials, content and context under a learned ranker"
    }

    fn tables(&self) -> &'static [Table] {
        &[Own::TABLE]
    }

    fn borrowed(&self, _: &Algorithm) -> docent_types::Result<Vec<Table>> {
        Ok([Graph.tables(), Ials.blended_tables()].concat())
    }

    fn suits(&self, given: &GivenSettings) -> bool {
        Blend.suits(given) && !given.0.contains_key("blend_with")
    }

    /// With ids alone its further channels are idle, and the blend is cheaper (decision 0050).
    fn for_ids_alone(&self) -> Option<&'static str> {
        Some(Blend.name())
    }

    fn complete(&self, settings: &mut TrainSettings) -> docent_types::Result<()> {
        if settings.holdout == 0.0 {
            let why = "holdout must be above 0: a hybrid learns its ranker on what is held out";
            return Err(docent_types::Error::invalid("holdout", why));
        }
        if !settings.refit {
            // The measured model is published, and must not lack anybody.
            settings.algorithm.values.insert("newcomers".to_owned(), Value::Flag(false));
        }
        Graph.complete(settings)?;
        Ials.complete(settings)
    }
}

#[async_trait]
impl Trainable for Hybrid {
    fn fit(&self, open: &Open) -> Result<Box<dyn Fit>, Error> {
        of_run(open).fit(open)
    }

    fn host(&self, session: Arc<Session>) -> Result<Arc<dyn Host>, Error> {
        let model = match session.open.key.run % MODELS {
            1 => transitions::channel(session.clone())?,
            _ => of_run(&session.open).host(session.clone())?,
        };
        Ok(Arc::new(host::Assembling::new(model, session)?))
    }

    fn ranking(&self, stored: Stored, measure: &Measure) -> Result<(Measure, Arc<dyn Ranking>), Error> {
        let version = Version::new(HybridGlobal::decode(&stored.global)?)?;
        let parts: Vec<Pieces> =
            stored.parts.into_iter().map(|bytes| Pieces::decode(&bytes)).collect::<Result<_, _>>()?;
        let (keys, positives) = Row::unzip(parts.iter().flat_map(|part| &part.rows.items));
        let rankers = [0, 1].map(|_| version.scoring.ranker.clone());
        let index = Arc::new(HybridIndex::at_cut(version, parts)?);
        Ok((measure.with_items(&keys, positives), Arc::new(replay::Ranked { index, rankers })))
    }

    fn sides(&self, open: &Open) -> &'static [Side] {
        of_run(open).sides(open)
    }

    fn is_ordered(&self) -> bool {
        true
    }

    fn has_newcomers(&self, open: &Open) -> bool {
        Own::read(&open.algorithm).is_ok_and(|own| own.newcomers)
    }

    fn models(&self) -> u8 {
        MODELS
    }

    async fn drive(&self, job: &mut Job<'_>) -> Result<Outcome, Error> {
        drive::hybrid(job).await
    }
}

impl Servable for Hybrid {
    fn load(&self, global: &[u8]) -> docent_types::Result<Box<dyn Model>> {
        Ok(Box::new(HybridModel(Version::new(HybridGlobal::decode(global)?)?)))
    }
}
