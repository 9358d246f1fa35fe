//! The schema as people write it, in JSON and TOML: whole, with defaults for what a type leaves out. Unknown fields are refused.

use super::attribute::AttributeType;
use super::feature::{FeatureSpec, WindowFeature};
use super::recommendation_store::RecommendationStoreSettings;
use super::{AttributeSchema, AttributeTypes, EventType, FeedbackKind, HidePolicy, MAX_HIDE_DAYS, RatingScale, Schema};
use crate::error::Result;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

/// A whole schema.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SchemaSpec {
    /// The revision that it replaces; without it whichever there is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<u64>,
    /// By event type.
    pub types: BTreeMap<String, EventTypeSpec>,
    /// Types of item attributes: text, tags, number, time, flag, place or vector N.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub item_attributes: BTreeMap<String, AttributeTypeSpec>,
    /// Types of user attributes.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub user_attributes: BTreeMap<String, AttributeTypeSpec>,
    /// Features for the ranker, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub features: BTreeMap<String, FeatureSpec>,
    /// The recommendation store; off when left out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recommendations: Option<RecommendationStoreSettings>,
}

/// [`AttributeType`] as a text: `number`, `vector 64`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AttributeTypeSpec(pub AttributeType);

impl Serialize for AttributeTypeSpec {
    fn serialize<S: Serializer>(&self, serializer: S) -> std::result::Result<S::Ok, S::Error> {
        serializer.collect_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for AttributeTypeSpec {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> std::result::Result<AttributeTypeSpec, D::Error> {
        let text = String::deserialize(deserializer)?;
        text.parse().map(AttributeTypeSpec).map_err(serde::de::Error::custom)
    }
}

fn into_attribute_types(form: BTreeMap<String, AttributeTypeSpec>) -> AttributeTypes {
    form.into_iter().map(|(name, holding)| (name, holding.0)).collect()
}

/// One type. See [`EventType`] for the fields.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EventTypeSpec {
    /// The only required field.
    pub meaning: FeedbackKind,
    /// 1 when left out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub weight: Option<f64>,
    /// The least and the greatest value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scale: Option<[f64; 2]>,
    /// Follows from the scale when left out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub likes_from: Option<f64>,
    /// Follows from the scale when left out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dislikes_below: Option<f64>,
    /// `never` when left out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hides: Option<HidePolicySpec>,
    /// Defaults to true for positive types and to false for all others.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub counts_as_popular: Option<bool>,
}

/// [`HidePolicy`] as a text: `never`, `always`, `90 days`. A bare number is days.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HidePolicySpec(pub HidePolicy);

impl FromStr for HidePolicySpec {
    type Err = String;

    fn from_str(text: &str) -> std::result::Result<HidePolicySpec, String> {
        let days = text.trim().trim_end_matches("days").trim_end_matches("day").trim_end();
        match (text.trim(), days.parse()) {
            ("never", _) => Ok(HidePolicySpec(HidePolicy::Never)),
            ("always", _) => Ok(HidePolicySpec(HidePolicy::Always)),
            (_, Ok(days)) => Ok(HidePolicySpec(HidePolicy::Days(days))),
            _ => Err(format!("{text:?} is not never, always or 1 to {MAX_HIDE_DAYS} days")),
        }
    }
}

impl Serialize for HidePolicySpec {
    fn serialize<S: Serializer>(&self, serializer: S) -> std::result::Result<S::Ok, S::Error> {
        serializer.collect_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for HidePolicySpec {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> std::result::Result<HidePolicySpec, D::Error> {
        deserializer.deserialize_any(HidePolicyVisitor)
    }
}

struct HidePolicyVisitor;

impl serde::de::Visitor<'_> for HidePolicyVisitor {
    type Value = HidePolicySpec;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "never, always or 1 to {MAX_HIDE_DAYS} days")
    }

    fn visit_str<E: serde::de::Error>(self, text: &str) -> std::result::Result<HidePolicySpec, E> {
        text.parse().map_err(E::custom)
    }

    fn visit_u64<E: serde::de::Error>(self, days: u64) -> std::result::Result<HidePolicySpec, E> {
        // Beyond u32 is too long as well, which validation says by name.
        Ok(HidePolicySpec(HidePolicy::Days(u32::try_from(days).unwrap_or(u32::MAX))))
    }

    fn visit_i64<E: serde::de::Error>(self, days: i64) -> std::result::Result<HidePolicySpec, E> {
        Ok(HidePolicySpec(HidePolicy::Days(u32::try_from(days).unwrap_or(0))))
    }
}

/// The shortest decimal that reads back as the same `f32`.
fn shortest_decimal(value: f32) -> f64 {
    value.to_string().parse().unwrap_or(f64::from(value))
}

impl From<&Schema> for SchemaSpec {
    fn from(schema: &Schema) -> SchemaSpec {
        let types = schema.types.iter().map(|(name, declared)| (name.clone(), declared.into()));
        let holding = |declared: &AttributeTypes| {
            declared.iter().map(|(name, of)| (name.clone(), AttributeTypeSpec(*of))).collect()
        };
        SchemaSpec {
            revision: Some(schema.revision),
            types: types.collect(),
            item_attributes: holding(&schema.attributes.items),
            user_attributes: holding(&schema.attributes.users),
            features: schema.features.iter().map(|(name, feature)| (name.clone(), feature.into())).collect(),
            recommendations: schema.recommendations.clone(),
        }
    }
}

impl From<&EventType> for EventTypeSpec {
    fn from(declared: &EventType) -> EventTypeSpec {
        let is_usual = declared.counts_as_popular == (declared.meaning == FeedbackKind::Positive);
        EventTypeSpec {
            meaning: declared.meaning,
            weight: Some(shortest_decimal(declared.weight)).filter(|weight| *weight != 1.0),
            scale: declared.scale.map(|scale| [shortest_decimal(scale.min), shortest_decimal(scale.max)]),
            likes_from: declared.likes_from.map(shortest_decimal),
            dislikes_below: declared.dislikes_below.map(shortest_decimal),
            hides: Some(HidePolicySpec(declared.hides)),
            counts_as_popular: (!is_usual).then_some(declared.counts_as_popular),
        }
    }
}

impl From<EventTypeSpec> for EventType {
    fn from(form: EventTypeSpec) -> EventType {
        // What is no f32 becomes infinite, which validation refuses by name.
        let f32 = |value: f64| value as f32;
        let scale = form.scale.map(|[min, max]| RatingScale { min: f32(min), max: f32(max) });
        // Of a type that says the same whatever the value, the scale is a bound alone.
        let divided = scale.filter(|_| form.meaning == FeedbackKind::Positive);
        let (mut likes_from, mut dislikes_below) = (form.likes_from.map(f32), form.dislikes_below.map(f32));
        if let Some(scale) = divided {
            // A threshold that was moved beyond the other's default takes it along.
            let (from, below) = (scale.likes_from(), scale.dislikes_below());
            likes_from = likes_from.or_else(|| Some(dislikes_below.map_or(from, |below| from.max(below))));
            dislikes_below = dislikes_below.or_else(|| Some(likes_from.map_or(below, |from| below.min(from))));
        }
        let plain = EventType::new(form.meaning, form.hides.map_or(HidePolicy::Never, |hides| hides.0));
        EventType {
            weight: form.weight.map_or(1.0, f32),
            scale,
            likes_from,
            dislikes_below,
            counts_as_popular: form.counts_as_popular.unwrap_or(plain.counts_as_popular),
            ..plain
        }
    }
}

impl SchemaSpec {
    /// The schema that this is the form of, under the revision that it names, or 0.
    ///
    /// # Errors
    /// `Invalid`, naming the field.
    pub fn into_schema(self) -> Result<Schema> {
        let types = self.types.into_iter().map(|(name, form)| (name, form.into())).collect();
        let attributes = AttributeSchema {
            items: into_attribute_types(self.item_attributes),
            users: into_attribute_types(self.user_attributes),
        };
        let feature = |(name, form): (String, FeatureSpec)| {
            let feature =
                WindowFeature::try_from(form).map_err(|error| error.with_field_prefix(&format!("features.{name}")))?;
            Ok((name, feature))
        };
        let features = self.features.into_iter().map(feature).collect::<Result<_>>()?;
        let schema = Schema {
            revision: self.revision.unwrap_or(0),
            types,
            attributes,
            features,
            recommendations: self.recommendations,
        };
        schema.validate()?;
        Ok(schema)
    }
}
