//! Reads users' attributes and contexts as cues. Training and serving both come through here.

use docent_placement::hash::fingerprint;
use docent_types::context::{Cue, PLACE, Situation};
use docent_types::schema::Schema;
use docent_types::schema::attribute::{AttributeType, place};
use std::collections::{BTreeMap, BTreeSet};

/// Cues of a user's attributes; tags could make thousands.
const ATTRIBUTE_CUES_MAX: usize = 64;

/// The cue of a key of a context. Case and surrounding spaces of the value do not count.
pub fn cue(key: &str, value: &str) -> Cue {
    (fingerprint(key) as u32, fingerprint(&value.trim().to_lowercase()) as u32)
}

/// Reads the context of an event or a request.
pub fn situation<'a>(context: impl Iterator<Item = (&'a str, &'a str)>) -> Situation {
    let mut situation = Situation::default();
    for (key, value) in context {
        match key {
            PLACE => situation.place = place(value).map(|degrees| degrees.map(|degree| degree as f32)),
            _ => situation.cues.push(cue(key, value)),
        }
    }
    situation
}

/// Reads a user's attributes by their declared types; undeclared ones are texts.
pub(crate) fn of_user(attributes: &BTreeMap<String, String>, schema: &Schema) -> Vec<Cue> {
    let cues = attributes.iter().flat_map(|(name, value)| {
        let declared = schema.attributes.users.get(name).copied().unwrap_or(AttributeType::Text);
        declared.labels(value).into_iter().map(move |label| cue(name, &label))
    });
    // Set apart from the keys of contexts, so that a request cannot pose as a user with an attribute.
    cues.map(|(key, value)| (!key, !value)).take(ATTRIBUTE_CUES_MAX).collect::<BTreeSet<Cue>>().into_iter().collect()
}
