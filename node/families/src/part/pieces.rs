//! A part of a hybrid: those of its three models, and the content of their items.
use super::{Error, Items, KIND_ITEMS, LAYOUT_PIECES, Neighbours, header, open_as, whole};
use docent_model::content::Terms;
use docent_model::embedding::{Embedding, Projection};
use docent_train::wire::{self, Reader};
use serde::{Deserialize, Serialize};

/// An item's metadata, as far as models read it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Description {
    pub terms: Terms,
    /// Its attributes of the type `vector`.
    pub embedding: Embedding,
    /// Latitude and longitude in degrees.
    pub place: Option<[f32; 2]>,
    /// Hashes of the categories and values by which declared features group items, ascending.
    pub groups: Vec<u32>,
}

impl Description {
    /// Its terms, and those of its embedding.
    pub fn all_terms(&self, projection: &Projection) -> Terms {
        [&self.terms[..], &projection.terms(&self.embedding)].concat()
    }
}

/// The days since 1970 on which an item was liked, ascending, each with all its likes up to that day's end.
pub type Activity = Vec<(u32, u32)>;

/// Items of a contiguous slot range. All fields have the same items in the same order.
#[derive(Debug, Clone, PartialEq)]
pub struct Pieces {
    pub graph: Neighbours,
    pub transitions: Neighbours,
    pub rows: Items,
    /// As at the cut, for jobs that measure this version. Serving reads the items as they are now.
    pub descriptions: Vec<Description>,
    /// Each one is empty unless a declared feature counts items' likes.
    pub activity: Vec<Activity>,
}

impl Pieces {
    /// The part's bytes, from the encoded parts of its models in the order of the fields.
    pub(crate) fn join(models: &[Vec<u8>], descriptions: &[Description], activity: &[Activity]) -> Vec<u8> {
        let mut bytes = header(KIND_ITEMS, LAYOUT_PIECES).to_vec();
        for model in models {
            bytes.extend((model.len() as u64).to_le_bytes());
            bytes.extend(model);
        }
        bytes.extend(wire::encode(&(descriptions, activity)));
        bytes
    }

    /// Reads a part.
    ///
    /// # Errors
    /// Any [`Error`]; never panics.
    pub fn decode(bytes: &[u8]) -> Result<Self, Error> {
        let mut reader = Reader(open_as(bytes, KIND_ITEMS, LAYOUT_PIECES)?);
        let mut next =
            || reader.u64().and_then(|len| reader.take(len.try_into().ok()?)).ok_or(Error::Damaged("cut off"));
        let (graph, transitions) = (Neighbours::decode(next()?)?, Neighbours::decode(next()?)?);
        let rows = Items::decode(next()?)?;
        let (descriptions, activity): (Vec<Description>, Vec<Activity>) = whole(reader.0)?;
        if graph.items != rows.items
            || transitions.items != rows.items
            || [descriptions.len(), activity.len()] != [rows.items.len(); 2]
        {
            return Err(Error::Damaged("the models of a hybrid have different items"));
        }
        if !activity.iter().all(|days| days.is_sorted()) {
            return Err(Error::Damaged("an item's days are out of order"));
        }
        Ok(Self { graph, transitions, rows, descriptions, activity })
    }
}
