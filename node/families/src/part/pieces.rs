//! A part of a hybrid: those of its three models, and the content of their items.
use super::{Error, Items, KIND_ITEMS, LAYOUT_PIECES, Neighbours, header, open_as, whole};
use docent_model::content::Terms;
use docent_train::wire::{self, Reader};
use serde::{Deserialize, Serialize};

/// An item's metadata, as far as models read it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Description {
    pub terms: Terms,
    /// Latitude and longitude in degrees.
    pub place: Option<[f32; 2]>,
}

/// Items of a contiguous slot range. All four fields have the same items in the same order.
#[derive(Debug, Clone, PartialEq)]
pub struct Pieces {
    pub graph: Neighbours,
    pub transitions: Neighbours,
    pub rows: Items,
    /// As at the cut, for jobs that measure this version. Serving reads the items as they are now.
    pub descriptions: Vec<Description>,
}

impl Pieces {
    /// The part's bytes, from the encoded parts of its models in the order of the fields.
    pub(crate) fn join(models: &[Vec<u8>], descriptions: &[Description]) -> Vec<u8> {
        let mut bytes = header(KIND_ITEMS, LAYOUT_PIECES).to_vec();
        for model in models {
            bytes.extend((model.len() as u64).to_le_bytes());
            bytes.extend(model);
        }
        bytes.extend(wire::encode(&descriptions));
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
        let (rows, descriptions) = (Items::decode(next()?)?, whole::<Vec<Description>>(reader.0)?);
        if graph.items != rows.items || transitions.items != rows.items || descriptions.len() != rows.items.len() {
            return Err(Error::Damaged("the models of a hybrid have different items"));
        }
        Ok(Self { graph, transitions, rows, descriptions })
    }
}
