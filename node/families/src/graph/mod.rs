//! The item-item graph filter; `docent_model::graph` has the formula and its sources.
//!
//! Counting, parts and index serve any model that keeps weighted neighbours of each item: `host::Pairing` and `serve::Asked` say what differs.
mod global;
pub(crate) mod host;
mod pairs;
pub(crate) mod rank;
pub(crate) mod serve;

pub use global::GraphGlobal;
pub use host::{Blob, Request};
pub use serve::History;

use crate::part::{self, Global};
use async_trait::async_trait;
use docent_model::{
    Adjacency,
    graph::{Counter, ItemNorm, Settings},
};
use docent_serving::family::{Model, Servable};
use docent_train::Error;
use docent_train::driver::{Job, Linked, Start};
use docent_train::family::{Fit, Host, Ranking, Trainable};
use docent_train::load::UserSide;
use docent_train::message::{Message, Open};
use docent_train::plan::{Counts, Phase};
use docent_train::worker::{Measure, Session, Stored};
use docent_types::training::Unset::{Absent, Is};
use docent_types::training::{Algorithm, Declared, Table, TrainSettings, Value, choice, number, positive, whole};
use host::{COUNT_ROUNDS, Counting, Pairing};
use std::sync::Arc;

docent_types::settings! {
    /// Defaults were chosen on held-out training data of six data sets (decision 0039).
    struct Own {
        /// Exponent of a user's positives
        user_exponent: f32 = number(0.0, 2.0), Is("0.3");
        /// Exponent of the positives of an item in the history
        source_exponent: f32 = number(0.0, 2.0), Is("0.6");
        /// Exponent of the positives of a recommended item
        target_exponent: f32 = number(0.0, 2.0), Is("0");
        /// Power to which each weight is raised
        power: f32 = positive(4.0), Is("1.8");
        /// Strongest neighbours kept per item
        neighbours: u32 = whole(1, 10_000), Is("200");
        /// Exponent of the sum of the weights of an item in the history
        source_mass_exponent: f32 = number(0.0, 2.0), Is("0.7");
        /// Exponent of the sum of the weights of a recommended item
        target_mass_exponent: f32 = number(0.0, 2.0), Is("0.4");
        /// Power of a user's inverse frequency: users with few likes count for more. TF-IDF and BM25 use 2
        idf_power: f32 = number(0.0, 8.0), Is("0");
        /// Base of the items' exponents: positives, the weights of their users (0.5 is then a cosine), or their length as in BM25
        item_norm: String = choice(&["positives", "weights", "length"]), Is("positives");
        /// Share of an item's length in its norm: k1 b / (k1 + 1) of BM25
        length_share: Option<f32> = number(0.0, 1.0), Absent("0.75 where item_norm is length");
    }
}

const LENGTH_SHARE: f64 = 0.75;

pub struct Graph;

fn settings(algorithm: &Algorithm) -> Result<Settings, Error> {
    let own = Own::read(algorithm)?;
    let settings = Settings {
        user_exponent: own.user_exponent,
        source_exponent: own.source_exponent,
        target_exponent: own.target_exponent,
        power: own.power,
        neighbours: own.neighbours,
        source_mass_exponent: own.source_mass_exponent,
        target_mass_exponent: own.target_mass_exponent,
        idf_power: own.idf_power,
        item_norm: match (own.item_norm.as_str(), own.length_share) {
            ("length", Some(share)) => ItemNorm::Length { share },
            ("weights", _) => ItemNorm::Weights,
            _ => ItemNorm::Positives,
        },
    };
    settings.validate()?;
    Ok(settings)
}

impl Declared for Graph {
    fn name(&self) -> &'static str {
        "graph"
    }

    fn about(&self) -> &'static str {
        "item-item graph filter"
    }

    fn tables(&self) -> &'static [Table] {
        &[Own::TABLE]
    }

    fn complete(&self, settings: &mut TrainSettings) -> docent_types::Result<()> {
        let own = Own::read(&settings.algorithm)?;
        if own.item_norm == "length" {
            settings.algorithm.values.entry("length_share".to_owned()).or_insert(Value::Number(LENGTH_SHARE));
        } else if own.length_share.is_some() {
            return Err(docent_types::Error::invalid("length_share", "length_share needs item_norm = \"length\""));
        }
        Ok(())
    }
}

impl Trainable for Graph {
    fn fit(&self, open: &Open) -> Result<Box<dyn Fit>, Error> {
        let settings = settings(&open.algorithm)?;
        Ok(Box::new(Rounds(move |Counts { users, items, positives, .. }| GraphGlobal {
            settings,
            users,
            items,
            positives,
        })))
    }

    fn host(&self, session: Arc<Session>) -> Result<Arc<dyn Host>, Error> {
        Ok(Arc::new(Counting::new(settings(&session.open.algorithm)?, Arc::new(Together), session)))
    }

    fn ranking(&self, stored: Stored, measure: &Measure) -> Result<(Measure, Arc<dyn Ranking>), Error> {
        let (measure, by_source) = rank::published(stored.parts, measure)?;
        Ok((measure, Together.ranking(by_source)))
    }
}

impl Servable for Graph {
    fn load(&self, global: &[u8]) -> docent_types::Result<Box<dyn Model>> {
        GraphGlobal::decode(global)?;
        Ok(Box::new(serve::GraphModel))
    }
}

/// Pairs all items that a user likes.
struct Together;

impl Pairing for Together {
    fn count(&self, counter: &mut Counter, side: &UserSide, units: &[u64], source: u32) -> Vec<(u32, u64)> {
        counter.count(source, side.by_item.row(source as usize).0, &side.adjacency, units)
    }

    fn ranking(&self, by_source: Adjacency) -> Arc<dyn Ranking> {
        Arc::new(rank::ByNeighbours(by_source))
    }
}

/// The driver's side of a run: owners count in rounds. The function makes the global part.
pub(crate) struct Rounds<F>(pub(crate) F);

#[async_trait]
impl<G: Global, F: Fn(Counts) -> G + Send + Sync> Fit for Rounds<F> {
    fn epochs(&self) -> u16 {
        COUNT_ROUNDS
    }

    async fn train(&mut self, job: &mut Job<'_>, linked: &Linked, start: Start) -> Result<Vec<f64>, Error> {
        job.locate(linked).await?;
        for round in (0..COUNT_ROUNDS).skip(start.step as usize) {
            let count = Request::Count { items: linked.items.clone(), round }.request(linked.key);
            job.exchange(&job.plan.hosts.item_nodes(), &count).await?;
            job.report(Phase::Count, round + 1, None);
            job.keep_if_due(linked, u32::from(round) + 1, &()).await;
        }
        Ok(Vec::new())
    }

    async fn global(&self, _: &Job<'_>, linked: &Linked, _: f64) -> Result<Vec<u8>, Error> {
        self.0(linked.counts).encode().map_err(part::Error::diverged)
    }
}
