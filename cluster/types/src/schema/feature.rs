//! The `[features]` table of the schema: counts, rates and recency of likes in windows of time, for the ranker.

use super::AttributeTypes;
use super::attribute::AttributeType;
use crate::error::{Error, Result};
use crate::event;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// The maximum number of declared features. Each adds a column to the ranker's examples, which one worker holds in
/// memory.
pub const MAX_FEATURES: usize = 8;
/// The longest allowed time window, which is ten years.
pub const MAX_WINDOW_DAYS: u32 = 3_650;

/// Declared features by name.
pub type WindowFeatures = BTreeMap<String, WindowFeature>;

/// A statistic of the likes in the days before a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WindowFeature {
    pub scope: FeatureScope,
    pub measure: FeatureMeasure,
    /// Length of the window, 1 to [`MAX_WINDOW_DAYS`].
    pub days: u32,
}

/// The likes that a feature looks at.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FeatureScope {
    /// All users' likes of the candidate.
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
pub enum FeatureMeasure {
    /// Likes in the window.
    Count,
    /// The likes in the window as a share of all likes so far. For a `user x ...` scope, it is their share of all the
    /// user's likes in the window.
    Rate,
    /// Time since the newest like, at most the window's length.
    Recency,
}

impl FeatureMeasure {
    /// Returns the measure's name in a schema file.
    fn name(self) -> &'static str {
        match self {
            FeatureMeasure::Count => "count",
            FeatureMeasure::Rate => "rate",
            FeatureMeasure::Recency => "recency",
        }
    }
}

/// A [`WindowFeature`] as users write it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FeatureSpec {
    /// `item`, `user`, `user x category` or `user x ATTRIBUTE`.
    pub scope: String,
    /// `count`, `rate` or `recency`.
    pub measure: String,
    pub days: u32,
}

impl TryFrom<FeatureSpec> for WindowFeature {
    type Error = Error;

    fn try_from(FeatureSpec { scope, measure, days }: FeatureSpec) -> Result<WindowFeature> {
        let scope = match (scope.as_str(), scope.strip_prefix("user x ")) {
            ("item", _) => FeatureScope::Item,
            ("user", _) => FeatureScope::User,
            (_, Some("category")) => FeatureScope::UserByCategory,
            (_, Some(name)) => FeatureScope::UserByAttribute(name.to_owned()),
            _ => return Err(Error::invalid("scope", "scope must be item, user, user x category or user x ATTRIBUTE")),
        };
        let measure = match measure.as_str() {
            "count" => FeatureMeasure::Count,
            "rate" => FeatureMeasure::Rate,
            "recency" => FeatureMeasure::Recency,
            _ => return Err(Error::invalid("measure", "measure must be count, rate or recency")),
        };
        Ok(WindowFeature { scope, measure, days })
    }
}

impl From<&WindowFeature> for FeatureSpec {
    fn from(WindowFeature { scope, measure, days }: &WindowFeature) -> FeatureSpec {
        let scope = match scope {
            FeatureScope::Item => "item".to_owned(),
            FeatureScope::User => "user".to_owned(),
            FeatureScope::UserByCategory => "user x category".to_owned(),
            FeatureScope::UserByAttribute(name) => format!("user x {name}"),
        };
        FeatureSpec { scope, measure: measure.name().to_owned(), days: *days }
    }
}

impl fmt::Display for WindowFeature {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let FeatureSpec { scope, measure, days } = self.into();
        write!(f, "{measure} of {scope} in {days} day{}", if days == 1 { "" } else { "s" })
    }
}

impl WindowFeature {
    fn validate(&self, attributes: &AttributeTypes) -> Result<()> {
        if !(1..=MAX_WINDOW_DAYS).contains(&self.days) {
            return Err(Error::invalid("days", format!("days must be 1 to {MAX_WINDOW_DAYS}")));
        }
        let FeatureScope::UserByAttribute(name) = &self.scope else { return Ok(()) };
        let reason = match attributes.get(name) {
            // A misspelt name would otherwise give a feature that is always 0.
            None => format!("`{name:.64}` is not a declared item attribute; add it to item_attributes"),
            Some(kind @ (AttributeType::Time | AttributeType::Vector(_))) => {
                format!("a feature cannot group items by `{name}`, because its type is {kind}")
            }
            Some(_) => return Ok(()),
        };
        Err(Error::invalid("scope", reason))
    }
}

/// Checks the features of a schema against its item attributes.
pub(super) fn validate(features: &WindowFeatures, attributes: &AttributeTypes) -> Result<()> {
    if features.len() > MAX_FEATURES {
        return Err(Error::invalid(
            "features",
            format!("the schema has {} features; at most {MAX_FEATURES} are allowed", features.len()),
        ));
    }
    for (name, feature) in features {
        event::validate_name("features", name)?;
        feature.validate(attributes).map_err(|error| error.with_field_prefix(&format!("features.{name}")))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::Schema;
    use crate::schema::spec::{AttributeTypeSpec, SchemaSpec};

    /// Returns a schema with `count` identical features.
    fn spec_with_features(count: usize, scope: &str, measure: &str, days: u32) -> SchemaSpec {
        let feature = FeatureSpec { scope: scope.into(), measure: measure.into(), days };
        let attributes = [("brand", AttributeType::Text), ("launch", AttributeType::Time)];
        SchemaSpec {
            item_attributes: attributes.map(|(name, kind)| (name.into(), AttributeTypeSpec(kind))).into(),
            features: (0..count).map(|n| (format!("f{n}"), feature.clone())).collect(),
            ..SchemaSpec::default()
        }
    }

    #[test]
    fn a_feature_round_trips_and_is_listed_among_the_changes() {
        for (scope, measure) in
            [("item", "count"), ("user", "rate"), ("user x category", "recency"), ("user x brand", "rate")]
        {
            let declared = spec_with_features(1, scope, measure, 7).into_schema().unwrap();
            assert_eq!(SchemaSpec::from(&declared).features, spec_with_features(1, scope, measure, 7).features);
            let changes = Schema { features: WindowFeatures::new(), ..declared.clone() }.describe_changes(&declared);
            assert_eq!(changes, [format!("feature f0: new, {measure} of {scope} in 7 days")]);
        }
    }

    #[test]
    fn a_validation_error_names_the_invalid_field() {
        for (spec, field) in [
            (spec_with_features(1, "shop", "count", 7), "features.f0.scope"),
            (spec_with_features(1, "user x brnad", "count", 7), "features.f0.scope"),
            (spec_with_features(1, "user x launch", "count", 7), "features.f0.scope"),
            (spec_with_features(1, "item", "sum", 7), "features.f0.measure"),
            (spec_with_features(1, "item", "count", 0), "features.f0.days"),
            (spec_with_features(1, "item", "count", 3_651), "features.f0.days"),
            (spec_with_features(9, "item", "count", 7), "features"),
        ] {
            assert_eq!(spec.into_schema().unwrap_err().field.as_deref(), Some(field));
        }
    }
}
