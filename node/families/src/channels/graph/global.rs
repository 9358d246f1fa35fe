//! The global part of a graph filter.

use crate::part::{GlobalPart, PartFormatError, decode_exact};
use docent_model::graph::{self, ItemNorm};
use serde::{Deserialize, Serialize};

/// The global part of a graph filter. It only records how the model was trained; serving needs none of it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct GraphGlobal {
    /// The settings used for training.
    pub settings: graph::GraphFilterSettings,
    /// The number of users that were trained on.
    pub users: u64,
    /// The number of items in the model.
    pub items: u64,
    /// The number of positive user-item pairs.
    pub positives: u64,
}

/// The stored prefix of a [`GraphGlobal`].
///
/// Two optional groups follow it: the two mass exponents, then the IDF power and the item norm. Trailing groups with
/// neutral values are omitted, so that models which do not use them keep their bytes.
#[derive(Serialize, Deserialize)]
struct GraphGlobalRecord {
    exponents: [f32; 3],
    power: f32,
    neighbours: u32,
    users: u64,
    items: u64,
    positives: u64,
}

impl GlobalPart for GraphGlobal {
    const CODE: u8 = 2;

    fn validate(&self) -> Result<(), PartFormatError> {
        Ok(self.settings.validate()?)
    }

    fn encode_body(&self) -> Result<Vec<u8>, postcard::Error> {
        let settings = self.settings;
        let record = GraphGlobalRecord {
            exponents: [settings.user_exponent, settings.source_exponent, settings.target_exponent],
            power: settings.power,
            neighbours: settings.neighbours,
            users: self.users,
            items: self.items,
            positives: self.positives,
        };
        let has_masses = settings.source_mass_exponent > 0.0 || settings.target_mass_exponent > 0.0;
        let has_idf_or_norm = settings.idf_power != 0.0 || settings.item_norm != ItemNorm::Positives;

        let mut bytes = postcard::to_stdvec(&record)?;
        if has_masses || has_idf_or_norm {
            bytes = postcard::to_extend(&[settings.source_mass_exponent, settings.target_mass_exponent], bytes)?;
        }
        if has_idf_or_norm {
            bytes = postcard::to_extend(&(settings.idf_power, settings.item_norm), bytes)?;
        }
        Ok(bytes)
    }

    fn decode_body(body: &[u8]) -> Result<Self, PartFormatError> {
        let damaged = |_| PartFormatError::Corrupt("the graph filter's fields cannot be decoded");
        let (record, rest): (GraphGlobalRecord, _) = postcard::take_from_bytes(body).map_err(damaged)?;
        let no_masses = ([0.0; 2], &[][..]);
        let (masses, rest) =
            if rest.is_empty() { no_masses } else { postcard::take_from_bytes(rest).map_err(damaged)? };
        let [source_mass_exponent, target_mass_exponent] = masses;
        let (idf_power, item_norm) = if rest.is_empty() { (0.0, ItemNorm::Positives) } else { decode_exact(rest)? };
        let GraphGlobalRecord { exponents, power, neighbours, users, items, positives } = record;
        let [user_exponent, source_exponent, target_exponent] = exponents;
        let settings = graph::GraphFilterSettings {
            user_exponent,
            source_exponent,
            target_exponent,
            power,
            neighbours,
            source_mass_exponent,
            target_mass_exponent,
            idf_power,
            item_norm,
        };
        Ok(Self { settings, users, items, positives })
    }
}
