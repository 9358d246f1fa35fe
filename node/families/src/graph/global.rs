//! The global part of a graph filter.

use crate::part::{GlobalPart, PartFormatError, decode_exact};
use docent_model::graph::{self, ItemNorm};
use serde::{Deserialize, Serialize};

/// Settings and sizes.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct GraphGlobal {
    /// The settings used for training.
    pub settings: graph::GraphFilterSettings,
    /// Users, items and positives trained on.
    pub users: u64,
    /// Items of the model.
    pub items: u64,
    /// Pairs of a user and an item.
    pub positives: u64,
}

/// [`GraphGlobal`] as it is stored: with masses, their two exponents stand behind it, and with inverse frequencies or another norm those too.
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
        let graph::GraphFilterSettings { power, neighbours, source_mass_exponent: e, target_mass_exponent: f, .. } =
            self.settings;
        let later = (self.settings.idf_power, self.settings.item_norm);
        let is_later = later != (0.0, ItemNorm::Positives);
        let exponents = [self.settings.user_exponent, self.settings.source_exponent, self.settings.target_exponent];
        let (users, items, positives) = (self.users, self.items, self.positives);
        let stored = GraphGlobalRecord { exponents, power, neighbours, users, items, positives };
        let mut bytes = postcard::to_stdvec(&stored)?;
        if is_later || e > 0.0 || f > 0.0 {
            bytes = postcard::to_extend(&[e, f], bytes)?;
        }
        if is_later {
            bytes = postcard::to_extend(&later, bytes)?;
        }
        Ok(bytes)
    }

    fn decode_body(body: &[u8]) -> Result<Self, PartFormatError> {
        let damaged = |_| PartFormatError::Corrupt("it is not a graph filter");
        let (stored, rest): (GraphGlobalRecord, _) = postcard::take_from_bytes(body).map_err(damaged)?;
        let none = ([0.0; 2], &[][..]);
        let (masses, rest) = if rest.is_empty() { none } else { postcard::take_from_bytes(rest).map_err(damaged)? };
        let [source_mass_exponent, target_mass_exponent] = masses;
        let (idf_power, item_norm) = if rest.is_empty() { (0.0, ItemNorm::Positives) } else { decode_exact(rest)? };
        let GraphGlobalRecord { exponents, power, neighbours, users, items, positives } = stored;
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
