//! Models with a vector for each item: iALS, sampled softmax, two towers. A user's vector is solved from the rows of the history's items when it is asked for.

pub(crate) mod fold;
pub(crate) mod means;
pub(crate) mod rank;
pub(crate) mod rows;

use crate::part;
use docent_model::blend::Channel;
use docent_proto::internal::query::Query;
use docent_serving::family::{Kept, Model, Part, Retriever, Rows as Found, Said, ShardItems, Shares};
use docent_shard::Opinion;
use docent_train::family::Trainable;
use docent_types::training::{Algorithm, Table, Unset::Is, whole};
use docent_types::{Error, ItemId, Kind, Result};
use fold::{Fold, Folded};
use means::Means;
use rows::Rows;
use std::sync::Arc;

docent_types::settings! {
    /// Settings of every family with vectors.
    pub(crate) struct Shape {
        /// Dimensions of the vectors
        dim: u16 = whole(1, 512), Is("64");
        /// Passes over the data
        epochs: u16 = whole(1, 1_000), Is("10");
    }
}

/// A family with vectors. Any can be a part of a blend.
pub(crate) trait VectorFamily: Trainable {
    /// The [`part::Global::CODE`] of its global part.
    fn code(&self) -> u8;

    /// Reads its global part.
    fn vectors(&self, global: &[u8]) -> Result<Vectors, part::Error>;

    /// The scale of its scores in a blend, and the weight that the search begins with.
    fn channel(&self, algorithm: &Algorithm) -> Result<Channel>;

    /// Its settings as a part of a blend.
    fn blended_tables(&self) -> &'static [Table] {
        self.tables()
    }
}

/// A version with vectors, as every node has it.
#[derive(Debug)]
pub(crate) struct Vectors {
    pub(crate) means: Means,
    pub(crate) fold: Fold,
}

/// History items with their rows and confidences, in the order that the solver sums.
type Weighted<'r> = Vec<(&'r ItemId, &'r [f32], f32)>;

impl Vectors {
    /// As serving takes it.
    pub(crate) fn into_model(self) -> Box<dyn Model> {
        Box::new(VectorModel(Arc::new(self)))
    }

    /// Items whose rows the user's vector is made of.
    pub(crate) fn reads(&self, said: &Said) -> Vec<ItemId> {
        said.liked.iter().chain(self.disliked(said)).map(|opinion| opinion.item_id.clone()).collect()
    }

    /// Dislikes, as far as they count.
    fn disliked<'s>(&self, said: &'s Said) -> &'s [Opinion] {
        if self.fold.heeds_dislikes() { &said.disliked } else { &[] }
    }

    /// A user's vector; `None` where no liked item has a row.
    pub(crate) fn vector(&self, said: &Said, rows: &Found) -> Result<Option<Vec<f32>>> {
        Ok(self.fold(said, rows)?.map(|(folded, _)| folded.vector().to_vec()))
    }

    fn fold<'r>(&self, said: &'r Said, rows: &'r Found) -> Result<Option<(Folded, Weighted<'r>)>> {
        let weighted = |said: &'r [Opinion]| -> Weighted<'r> {
            said.iter().filter_map(|of| Some((&of.item_id, &**rows.get(&of.item_id)?, of.confidence))).collect()
        };
        let (liked, disliked) = (weighted(&said.liked), weighted(self.disliked(said)));
        if liked.is_empty() {
            return Ok(None);
        }
        let folded = self.fold.solve(&without_ids(&liked), &without_ids(&disliked));
        let folded = folded.map_err(|error| failed("solve a user's vector", &error))?;
        Ok(Some((folded, liked)))
    }

    /// The contributions of history items to each candidate's score; empty for a candidate without a row.
    pub(crate) fn shares(
        &self,
        said: &Said,
        rows: &Found,
        candidates: &[ItemId],
        of_candidates: &Found,
    ) -> Result<Vec<Shares>> {
        let Some((folded, liked)) = self.fold(said, rows)? else { return Ok(vec![Shares::new(); candidates.len()]) };
        let history = without_ids(&liked);
        let of = |candidate| {
            let Some(row) = of_candidates.get(candidate) else { return Ok(Shares::new()) };
            let added = folded.contributions(row, &history).map_err(|error| failed("explain a score", &error))?;
            Ok(liked.iter().map(|(id, ..)| (*id).clone()).zip(added).collect())
        };
        candidates.iter().map(of).collect()
    }
}

fn without_ids<'r>(weighted: &Weighted<'r>) -> Vec<(&'r [f32], f32)> {
    weighted.iter().map(|(_, row, confidence)| (*row, *confidence)).collect()
}

fn failed(what: &str, error: &docent_model::Error) -> Error {
    Error::new(Kind::Internal, format!("cannot {what}: {error}"))
}

/// A version of this family.
#[derive(Debug)]
struct VectorModel(Arc<Vectors>);

impl Model for VectorModel {
    fn reads(&self, said: &Said) -> Vec<ItemId> {
        self.0.reads(said)
    }

    fn query(&self, said: &Said, rows: &Found) -> Result<Option<Query>> {
        Ok(self.0.vector(said, rows)?.map(|vector| Query::new(&vector)))
    }

    fn asks(&self, _: &Said) -> Vec<Kept> {
        vec![Kept::Row]
    }

    fn shares(&self, said: &Said, rows: &Found, candidates: &[ItemId], kept: &[Found]) -> Result<Vec<Shares>> {
        self.0.shares(said, rows, candidates, &kept[0])
    }

    fn vector(&self, said: &Said, rows: &Found) -> Result<Option<Vec<f32>>> {
        self.0.vector(said, rows)
    }

    fn index(&self, parts: Vec<Part>, items: &ShardItems<'_>) -> Result<Box<dyn Retriever>> {
        Ok(Box::new(Rows::build(&self.0, &part::decoded(parts, part::Items::decode)?, items)?))
    }
}
