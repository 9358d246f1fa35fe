//! The schema as people write it, in JSON and TOML: whole, with defaults for what a type leaves out. Unknown fields are refused.

use super::attribute::AttributeType;
use super::feature::{Feature, FeatureForm};
use super::recording::Recording;
use super::{Attributes, Declared, EventType, HIDES_DAYS_MAX, Hides, Meaning, Scale, Schema};
use crate::error::Result;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

/// A whole schema.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Form {
    /// The revision that it replaces; without it whichever there is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<u64>,
    /// By event type.
    pub types: BTreeMap<String, TypeForm>,
    /// Types of item attributes: text, tags, number, time, flag, place or vector N.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub item_attributes: BTreeMap<String, Holding>,
    /// Types of user attributes.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub user_attributes: BTreeMap<String, Holding>,
    /// Features for the ranker, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub features: BTreeMap<String, FeatureForm>,
    /// The recommendation store; off when left out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recommendations: Option<Recording>,
}

/// [`AttributeType`] as a text: `number`, `vector 64`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Holding(pub AttributeType);

impl Serialize for Holding {
    fn serialize<S: Serializer>(&self, serializer: S) -> std::result::Result<S::Ok, S::Error> {
        serializer.collect_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for Holding {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> std::result::Result<Holding, D::Error> {
        let text = String::deserialize(deserializer)?;
        text.parse().map(Holding).map_err(serde::de::Error::custom)
    }
}

fn held(form: BTreeMap<String, Holding>) -> Declared {
    form.into_iter().map(|(name, holding)| (name, holding.0)).collect()
}

/// One type. See [`EventType`] for the fields.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TypeForm {
    /// The only required field.
    pub meaning: Meaning,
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
    pub hides: Option<Hiding>,
    /// Defaults to true for positive types and to false for all others.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub counts_as_popular: Option<bool>,
}

/// [`Hides`] as a text: `never`, `always`, `90 days`. A bare number is days.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hiding(pub Hides);

impl FromStr for Hiding {
    type Err = String;

    fn from_str(text: &str) -> std::result::Result<Hiding, String> {
        let days = text.trim().trim_end_matches("days").trim_end_matches("day").trim_end();
        match (text.trim(), days.parse()) {
            ("never", _) => Ok(Hiding(Hides::Never)),
            ("always", _) => Ok(Hiding(Hides::Always)),
            (_, Ok(days)) => Ok(Hiding(Hides::Days(days))),
            _ => Err(format!("{text:?} is not never, always or 1 to {HIDES_DAYS_MAX} days")),
        }
    }
}

impl Serialize for Hiding {
    fn serialize<S: Serializer>(&self, serializer: S) -> std::result::Result<S::Ok, S::Error> {
        serializer.collect_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for Hiding {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> std::result::Result<Hiding, D::Error> {
        deserializer.deserialize_any(HidingVisitor)
    }
}

struct HidingVisitor;

impl serde::de::Visitor<'_> for HidingVisitor {
    type Value = Hiding;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "never, always or 1 to {HIDES_DAYS_MAX} days")
    }

    fn visit_str<E: serde::de::Error>(self, text: &str) -> std::result::Result<Hiding, E> {
        text.parse().map_err(E::custom)
    }

    fn visit_u64<E: serde::de::Error>(self, days: u64) -> std::result::Result<Hiding, E> {
        // Beyond u32 is too long as well, which validation says by name.
        Ok(Hiding(Hides::Days(u32::try_from(days).unwrap_or(u32::MAX))))
    }

    fn visit_i64<E: serde::de::Error>(self, days: i64) -> std::result::Result<Hiding, E> {
        Ok(Hiding(Hides::Days(u32::try_from(days).unwrap_or(0))))
    }
}

/// The shortest decimal that reads back as the same `f32`.
fn decimal(value: f32) -> f64 {
    value.to_string().parse().unwrap_or(f64::from(value))
}

impl From<&Schema> for Form {
    fn from(schema: &Schema) -> Form {
        let types = schema.types.iter().map(|(name, declared)| (name.clone(), declared.into()));
        let holding = |declared: &Declared| declared.iter().map(|(name, of)| (name.clone(), Holding(*of))).collect();
        Form {
            revision: Some(schema.revision),
            types: types.collect(),
            item_attributes: holding(&schema.attributes.items),
            user_attributes: holding(&schema.attributes.users),
            features: schema.features.iter().map(|(name, feature)| (name.clone(), feature.into())).collect(),
            recommendations: schema.recommendations.clone(),
        }
    }
}

impl From<&EventType> for TypeForm {
    fn from(declared: &EventType) -> TypeForm {
        let is_usual = declared.counts_as_popular == (declared.meaning == Meaning::Positive);
        TypeForm {
            meaning: declared.meaning,
            weight: Some(decimal(declared.weight)).filter(|weight| *weight != 1.0),
            scale: declared.scale.map(|scale| [decimal(scale.min), decimal(scale.max)]),
            likes_from: declared.likes_from.map(decimal),
            dislikes_below: declared.dislikes_below.map(decimal),
            hides: Some(Hiding(declared.hides)),
            counts_as_popular: (!is_usual).then_some(declared.counts_as_popular),
        }
    }
}

impl From<TypeForm> for EventType {
    fn from(form: TypeForm) -> EventType {
        // What is no f32 becomes infinite, which validation refuses by name.
        let f32 = |value: f64| value as f32;
        let scale = form.scale.map(|[min, max]| Scale { min: f32(min), max: f32(max) });
        // Of a type that says the same whatever the value, the scale is a bound alone.
        let divided = scale.filter(|_| form.meaning == Meaning::Positive);
        let (mut likes_from, mut dislikes_below) = (form.likes_from.map(f32), form.dislikes_below.map(f32));
        if let Some(scale) = divided {
            // A threshold that was moved beyond the other's default takes it along.
            let (from, below) = (scale.likes_from(), scale.dislikes_below());
            likes_from = likes_from.or_else(|| Some(dislikes_below.map_or(from, |below| from.max(below))));
            dislikes_below = dislikes_below.or_else(|| Some(likes_from.map_or(below, |from| below.min(from))));
        }
        let plain = EventType::new(form.meaning, form.hides.map_or(Hides::Never, |hides| hides.0));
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

impl Form {
    /// The schema that this is the form of, under the revision that it names, or 0.
    ///
    /// # Errors
    /// `Invalid`, naming the field.
    pub fn schema(self) -> Result<Schema> {
        let types = self.types.into_iter().map(|(name, form)| (name, form.into())).collect();
        let attributes = Attributes { items: held(self.item_attributes), users: held(self.user_attributes) };
        let feature = |(name, form): (String, FeatureForm)| {
            let feature = Feature::try_from(form).map_err(|error| error.at(&format!("features.{name}")))?;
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
