//! The graph filter, a model with vectors and popularity in one ranking, by weights that are learned on what is held out (decision 0020).
mod drive;
mod host;
mod rank;
mod serve;

pub use host::Request;

use crate::graph::{self, Graph, GraphGlobal, rank::ByNeighbours};
use crate::part::{self, Global};
use crate::vectors::{VectorFamily, Vectors, rank::ByRows};
use crate::{gradient::Gradient, ials::Ials};
use async_trait::async_trait;
use docent_serving::family::{Model, Servable};
use docent_train::driver::Job;
use docent_train::family::{Fit, Host, Ranking, Trainable};
use docent_train::message::{Open, Side};
use docent_train::worker::{Measure, Session, Stored};
use docent_train::{Error, Outcome};
use docent_types::training::Unset::Is;
use docent_types::training::{Algorithm, Declared, GivenSettings, Table, TrainSettings, choice};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

docent_types::settings! {
    /// iALS adds three quarters of what sampled softmax adds, for a twelfth of the training.
    struct Own {
        /// Family that is blended with graph; the settings of both apply
        blend_with: String = choice(&["ials", "softmax", "tower"]), Is("ials");
    }
}

const PARTNERS: [&dyn VectorFamily; 3] = [&Ials, &Gradient::Softmax, &Gradient::Tower];
/// Channels: the graph filter, the other model, popularity.
const CHANNELS: usize = 3;
/// Of each model so many of a user's best are candidates, if no more are asked for.
const DEPTH: usize = 100;

/// The family: better than either of its models on all of six data sets (decision 0039).
pub struct Blend;

fn partner(algorithm: &Algorithm) -> docent_types::Result<&'static dyn VectorFamily> {
    let name = Own::read(algorithm)?.blend_with;
    let unknown =
        || docent_types::Error::invalid("blend_with", format!("a graph filter cannot be blended with {name:?}"));
    PARTNERS.into_iter().find(|partner| partner.name() == name).ok_or_else(unknown)
}

/// The family that a run trains: they take turns, the graph filter first.
fn of_run(open: &Open) -> Result<&'static dyn Trainable, Error> {
    Ok(if open.key.run.is_multiple_of(2) { &Graph } else { partner(&open.algorithm)? })
}

impl Declared for Blend {
    fn name(&self) -> &'static str {
        "blend"
    }

    fn about(&self) -> &'static str {
        "graph, another family and popularity in one ranking"
    }

    fn tables(&self) -> &'static [Table] {
        &[Own::TABLE]
    }

    fn borrowed(&self, own: &Algorithm) -> docent_types::Result<Vec<Table>> {
        Ok([Graph.tables(), partner(own)?.blended_tables()].concat())
    }

    /// A blend needs something held out, and has nothing to go on from.
    fn suits(&self, given: &GivenSettings) -> bool {
        !given.is_zero("holdout") && !given.0.keys().any(|key| key.starts_with("warm_") && !given.is_zero(key))
    }

    fn complete(&self, settings: &mut TrainSettings) -> docent_types::Result<()> {
        if settings.holdout == 0.0 {
            let why = "holdout must be above 0: a blend learns its weights on what is held out";
            return Err(docent_types::Error::invalid("holdout", why));
        }
        let partner = partner(&settings.algorithm)?;
        settings.algorithm.title = format!("blend of {} and {}", Graph.name(), partner.name());
        Graph.complete(settings)?;
        partner.complete(settings)
    }
}

#[async_trait]
impl Trainable for Blend {
    fn fit(&self, open: &Open) -> Result<Box<dyn Fit>, Error> {
        of_run(open)?.fit(open)
    }

    fn host(&self, session: Arc<Session>) -> Result<Arc<dyn Host>, Error> {
        Ok(Arc::new(host::Blending::new(of_run(&session.open)?.host(session.clone())?, session)?))
    }

    fn ranking(&self, stored: Stored, measure: &Measure) -> Result<(Measure, Arc<dyn Ranking>), Error> {
        let global = BlendGlobal::decode(&stored.global)?;
        let parts = stored
            .parts
            .into_iter()
            .map(|bytes| part::Blended::decode(&bytes).map(|part| (part.neighbours, part.rows)));
        let (neighbours, rows) = parts.collect::<Result<_, _>>()?;
        let (measure, by_source) = graph::rank::of_parts(neighbours, measure);
        let rows = ByRows::of_parts(&global.vectors()?.fold, rows, &measure)?;
        let models: rank::Models = [Arc::new(ByNeighbours(by_source)), Arc::new(rows)];
        Ok((measure, Arc::new(rank::Blended { blends: [global.blend.clone(), global.blend], models, chosen: None })))
    }

    fn sides(&self, open: &Open) -> &'static [Side] {
        of_run(open).map_or(&[], |family| family.sides(open))
    }

    fn models(&self) -> u8 {
        2
    }

    async fn drive(&self, job: &mut Job<'_>) -> Result<Outcome, Error> {
        drive::blend(job).await
    }
}

impl Servable for Blend {
    fn load(&self, global: &[u8]) -> docent_types::Result<Box<dyn Model>> {
        let global = BlendGlobal::decode(global)?;
        Ok(Box::new(serve::BlendModel { with: Arc::new(global.vectors()?), blend: Arc::new(global.blend) }))
    }
}

/// A blend's constants, and the global parts of its models.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct BlendGlobal {
    /// Scales, units and weights of the channels.
    pub blend: docent_model::blend::Blend,
    pub graph: Vec<u8>,
    pub with: Vec<u8>,
}

impl BlendGlobal {
    fn vectors(&self) -> Result<Vectors, part::Error> {
        let code = part::code_of(&self.with)?;
        let partner = PARTNERS.into_iter().find(|partner| partner.code() == code);
        partner.ok_or(part::Error::Damaged("a blend with a model that has no vectors"))?.vectors(&self.with)
    }
}

impl Global for BlendGlobal {
    const CODE: u8 = 5;

    fn check(&self) -> Result<(), part::Error> {
        self.blend.validate()?;
        if self.blend.channels.len() != CHANNELS {
            return Err(part::Error::Damaged("a blend of another number of channels"));
        }
        GraphGlobal::decode(&self.graph)?;
        self.vectors().map(drop)
    }
}
