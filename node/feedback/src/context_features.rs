//! Encodes user attributes and request contexts as hashed features. Training and serving share this code, so that a
//! model is served with the features that it was trained on.

use docent_placement::hash::fingerprint;
use docent_types::context::{ContextFeature, EncodedContext, LOCATION_KEY};
use docent_types::currency::CURRENCY_KEY;
use docent_types::legacy::reserved_keys::is_reserved_key;
use docent_types::schema::Schema;
use docent_types::schema::attribute::{AttributeType, parse_location};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of features from one user's attributes. Lists of tags could otherwise produce thousands.
const MAX_ATTRIBUTE_FEATURES: usize = 64;

/// Hashes one key and value of a context into a feature. The value's case and surrounding whitespace are ignored.
pub fn context_feature(key: &str, value: &str) -> ContextFeature {
    (fingerprint(key) as u32, fingerprint(&value.trim().to_lowercase()) as u32)
}

/// Encodes the context of an event or a request. The location is parsed as coordinates; all other keys become features.
pub fn encode_context<'a>(context: impl Iterator<Item = (&'a str, &'a str)>) -> EncodedContext {
    let mut encoded = EncodedContext::default();
    for (key, value) in context {
        if key == LOCATION_KEY {
            encoded.location = parse_location(value).map(|degrees| degrees.map(|degree| degree as f32));
        } else if key != CURRENCY_KEY && !is_reserved_key(key) {
            encoded.features.push(context_feature(key, value));
        }
    }
    encoded
}

/// Encodes a user's attributes according to their declared types, treating undeclared ones as text. The result is
/// sorted and has no duplicates.
pub(crate) fn attribute_features(attributes: &BTreeMap<String, String>, schema: &Schema) -> Vec<ContextFeature> {
    let features = attributes.iter().flat_map(|(name, value)| {
        let attribute_type = schema.attributes.users.get(name).copied().unwrap_or(AttributeType::Text);
        attribute_type.labels(value).into_iter().map(move |label| context_feature(name, &label))
    });
    // Inverting the bits separates these from context features, so a request's context cannot imitate an attribute.
    features
        .map(|(key, value)| (!key, !value))
        .take(MAX_ATTRIBUTE_FEATURES)
        .collect::<BTreeSet<ContextFeature>>()
        .into_iter()
        .collect()
}
