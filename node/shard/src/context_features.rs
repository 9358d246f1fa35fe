//! Reads users' attributes and contexts as cues. Training and serving both come through here.

use docent_placement::hash::fingerprint;
use docent_types::context::{ContextFeature, EncodedContext, LOCATION_KEY};
use docent_types::schema::Schema;
use docent_types::schema::attribute::{AttributeType, parse_location};
use std::collections::{BTreeMap, BTreeSet};

/// Cues of a user's attributes; tags could make thousands.
const MAX_ATTRIBUTE_FEATURES: usize = 64;

/// The cue of a key of a context. Case and surrounding spaces of the value do not count.
pub fn context_feature(key: &str, value: &str) -> ContextFeature {
    (fingerprint(key) as u32, fingerprint(&value.trim().to_lowercase()) as u32)
}

/// Reads the context of an event or a request.
pub fn encode_context<'a>(context: impl Iterator<Item = (&'a str, &'a str)>) -> EncodedContext {
    let mut situation = EncodedContext::default();
    for (key, value) in context {
        match key {
            LOCATION_KEY => {
                situation.location = parse_location(value).map(|degrees| degrees.map(|degree| degree as f32))
            }
            _ => situation.features.push(context_feature(key, value)),
        }
    }
    situation
}

/// Reads a user's attributes by their declared types; undeclared ones are texts.
pub(crate) fn attribute_features(attributes: &BTreeMap<String, String>, schema: &Schema) -> Vec<ContextFeature> {
    let cues = attributes.iter().flat_map(|(name, value)| {
        let declared = schema.attributes.users.get(name).copied().unwrap_or(AttributeType::Text);
        declared.labels(value).into_iter().map(move |label| context_feature(name, &label))
    });
    // Set apart from the keys of contexts, so that a request cannot pose as a user with an attribute.
    cues.map(|(key, value)| (!key, !value))
        .take(MAX_ATTRIBUTE_FEATURES)
        .collect::<BTreeSet<ContextFeature>>()
        .into_iter()
        .collect()
}
