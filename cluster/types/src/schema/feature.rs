//! The `[features]` table of the schema: counts, rates and recency of likes in windows of time, for the ranker.

use super::Declared;
use super::attribute::AttributeType;
use crate::error::{Error, Result};
use crate::event;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// Features of a schema. Each takes a column of the ranker's examples, which one host holds in memory.
pub const FEATURES_MAX: usize = 8;
/// The longest window: ten years.
pub const WINDOW_DAYS_MAX: u32 = 3_650;

/// Declared features by name.
pub type Features = BTreeMap<String, Feature>;

/// A statistic of the likes in the days before a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Feature {
    pub of: Scope,
    pub measure: Measure,
    /// Length of the window, 1 to [`WINDOW_DAYS_MAX`].
    pub days: u32,
}

/// The likes that a feature looks at.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Scope {
    /// Everybody's likes of the candidate.
    Item,
    /// All of the user's likes.
    User,
    /// The user's likes of items that share a category with the candidate.
    UserByCategory,
    /// The user's likes of items that share a value of this attribute with the candidate.
    UserByAttribute(String),
}

/// The statistic of a feature.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Measure {
    /// Likes in the window.
    Count,
    /// Their share: of all likes so far, or for a pair of the user's likes in the window.
    Rate,
    /// Time since the newest like, at most the window's length.
    Recency,
}

const MEASURES: [(&str, Measure); 3] =
    [("count", Measure::Count), ("rate", Measure::Rate), ("recency", Measure::Recency)];

/// A [`Feature`] as people write it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FeatureForm {
    /// `item`, `user`, `user x category` or `user x ATTRIBUTE`.
    pub of: String,
    /// `count`, `rate` or `recency`.
    pub measure: String,
    pub days: u32,
}

impl TryFrom<FeatureForm> for Feature {
    type Error = Error;

    fn try_from(FeatureForm { of, measure, days }: FeatureForm) -> Result<Feature> {
        let of = match (of.as_str(), of.strip_prefix("user x ")) {
            ("item", _) => Scope::Item,
            ("user", _) => Scope::User,
            (_, Some("category")) => Scope::UserByCategory,
            (_, Some(name)) => Scope::UserByAttribute(name.to_owned()),
            _ => return Err(Error::invalid("of", "of must be item, user, user x category or user x ATTRIBUTE")),
        };
        let named = MEASURES.into_iter().find(|(name, _)| *name == measure);
        let (_, measure) = named.ok_or_else(|| Error::invalid("measure", "measure must be count, rate or recency"))?;
        Ok(Feature { of, measure, days })
    }
}

impl From<&Feature> for FeatureForm {
    fn from(Feature { of, measure, days }: &Feature) -> FeatureForm {
        let of = match of {
            Scope::Item => "item".to_owned(),
            Scope::User => "user".to_owned(),
            Scope::UserByCategory => "user x category".to_owned(),
            Scope::UserByAttribute(name) => format!("user x {name}"),
        };
        let measure = MEASURES.into_iter().filter(|(_, named)| named == measure).map(|(name, _)| name).collect();
        FeatureForm { of, measure, days: *days }
    }
}

impl fmt::Display for Feature {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let FeatureForm { of, measure, days } = self.into();
        write!(f, "{measure} of {of} in {days} day{}", if days == 1 { "" } else { "s" })
    }
}

impl Feature {
    fn validate(&self, attributes: &Declared) -> Result<()> {
        if !(1..=WINDOW_DAYS_MAX).contains(&self.days) {
            return Err(Error::invalid("days", format!("days must be 1 to {WINDOW_DAYS_MAX}")));
        }
        let Scope::UserByAttribute(name) = &self.of else { return Ok(()) };
        let why = match attributes.get(name) {
            // A misspelt name would otherwise give a feature that is always 0.
            None => format!("`{name:.64}` is not among the item_attributes; declare it there"),
            Some(kind @ (AttributeType::Time | AttributeType::Vector(_))) => {
                format!("`{name}` is a {kind}, and items cannot be grouped by one")
            }
            Some(_) => return Ok(()),
        };
        Err(Error::invalid("of", why))
    }
}

/// Checks the features of a schema against its item attributes.
pub(super) fn validate(features: &Features, attributes: &Declared) -> Result<()> {
    if features.len() > FEATURES_MAX {
        return Err(Error::invalid(
            "features",
            format!("there are {} features; at most {FEATURES_MAX}", features.len()),
        ));
    }
    features.iter().try_for_each(|(name, feature)| {
        event::name("features", name)?;
        feature.validate(attributes).map_err(|error| error.at(&format!("features.{name}")))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::Schema;
    use crate::schema::form::{Form, Holding};

    /// A schema with so many features of one kind.
    fn form(count: usize, of: &str, measure: &str, days: u32) -> Form {
        let feature = FeatureForm { of: of.into(), measure: measure.into(), days };
        let attributes = [("brand", AttributeType::Text), ("launch", AttributeType::Time)];
        Form {
            item_attributes: attributes.map(|(name, kind)| (name.into(), Holding(kind))).into(),
            features: (0..count).map(|n| (format!("f{n}"), feature.clone())).collect(),
            ..Form::default()
        }
    }

    #[test]
    fn a_feature_comes_back_as_written_and_a_change_is_told() {
        for (of, measure) in
            [("item", "count"), ("user", "rate"), ("user x category", "recency"), ("user x brand", "rate")]
        {
            let declared = form(1, of, measure, 7).schema().unwrap();
            assert_eq!(Form::from(&declared).features, form(1, of, measure, 7).features);
            let told = Schema { features: Features::new(), ..declared.clone() }.changes(&declared);
            assert_eq!(told, [format!("feature f0: new, {measure} of {of} in 7 days")]);
        }
    }

    #[test]
    fn a_mistake_is_refused_by_its_field() {
        for (form, field) in [
            (form(1, "shop", "count", 7), "features.f0.of"),
            (form(1, "user x brnad", "count", 7), "features.f0.of"),
            (form(1, "user x launch", "count", 7), "features.f0.of"),
            (form(1, "item", "sum", 7), "features.f0.measure"),
            (form(1, "item", "count", 0), "features.f0.days"),
            (form(1, "item", "count", 3_651), "features.f0.days"),
            (form(9, "item", "count", 7), "features"),
        ] {
            assert_eq!(form.schema().unwrap_err().field.as_deref(), Some(field));
        }
    }
}
