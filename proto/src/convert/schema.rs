//! Converts the schema. The messages have the shape of [`SchemaSpec`], the form in which users write it.

use crate::v1;
use docent_types::schema::feature::FeatureSpec;
use docent_types::schema::spec::{AttributeTypeSpec, EventTypeSpec, HidePolicySpec, SchemaSpec};
use docent_types::schema::{FeedbackKind, Schema};
use docent_types::{Error, Result};
use std::collections::BTreeMap;

const FEEDBACK_KINDS: [FeedbackKind; 4] =
    [FeedbackKind::Positive, FeedbackKind::Negative, FeedbackKind::Neutral, FeedbackKind::Impression];

impl From<SchemaSpec> for v1::Schema {
    fn from(form: SchemaSpec) -> v1::Schema {
        let types = form.types.into_iter().map(|(name, declared)| (name, declared.into()));
        let text = |(name, holding): (String, AttributeTypeSpec)| (name, holding.0.to_string());
        let feature =
            |(name, FeatureSpec { scope: of, measure, days })| (name, v1::DeclaredFeature { scope: of, measure, days });
        v1::Schema {
            revision: form.revision,
            types: types.collect(),
            item_attributes: form.item_attributes.into_iter().map(text).collect(),
            user_attributes: form.user_attributes.into_iter().map(text).collect(),
            features: form.features.into_iter().map(feature).collect(),
            recommendations: form.recommendations.map(Into::into),
        }
    }
}

impl From<&Schema> for v1::Schema {
    fn from(schema: &Schema) -> v1::Schema {
        SchemaSpec::from(schema).into()
    }
}

impl From<EventTypeSpec> for v1::EventType {
    fn from(form: EventTypeSpec) -> v1::EventType {
        v1::EventType {
            meaning: form.meaning.name().to_owned(),
            weight: form.weight,
            scale_min: form.scale.map(|[min, _]| min),
            scale_max: form.scale.map(|[_, max]| max),
            likes_from: form.likes_from,
            dislikes_below: form.dislikes_below,
            hides: form.hides.map(|hides| hides.0.to_string()).unwrap_or_default(),
            counts_as_popular: form.counts_as_popular,
        }
    }
}

impl TryFrom<v1::Schema> for SchemaSpec {
    type Error = Error;

    fn try_from(schema: v1::Schema) -> Result<SchemaSpec> {
        let declared = |(name, declared): (String, v1::EventType)| {
            let form =
                EventTypeSpec::try_from(declared).map_err(|error| error.with_field_prefix(&format!("types.{name}")))?;
            Ok((name, form))
        };
        let feature =
            |(name, v1::DeclaredFeature { scope: of, measure, days })| (name, FeatureSpec { scope: of, measure, days });
        Ok(SchemaSpec {
            revision: schema.revision,
            types: schema.types.into_iter().map(declared).collect::<Result<_>>()?,
            item_attributes: parse_attribute_types("item_attributes", schema.item_attributes)?,
            user_attributes: parse_attribute_types("user_attributes", schema.user_attributes)?,
            features: schema.features.into_iter().map(feature).collect(),
            recommendations: schema.recommendations.map(Into::into),
        })
    }
}

fn parse_attribute_types(
    field: &str,
    declared: BTreeMap<String, String>,
) -> Result<BTreeMap<String, AttributeTypeSpec>> {
    let one = |(name, text): (String, String)| match text.parse() {
        Ok(held) => Ok((name, AttributeTypeSpec(held))),
        Err(why) => Err(Error::invalid(format!("{field}.{name}"), why)),
    };
    declared.into_iter().map(one).collect()
}

impl TryFrom<v1::EventType> for EventTypeSpec {
    type Error = Error;

    fn try_from(declared: v1::EventType) -> Result<EventTypeSpec> {
        let meaning = FEEDBACK_KINDS.into_iter().find(|meaning| meaning.name() == declared.meaning);
        let unknown = || Error::invalid("meaning", "meaning must be positive, negative, neutral or impression");
        let scale = match (declared.scale_min, declared.scale_max) {
            (Some(min), Some(max)) => Some([min, max]),
            (None, None) => None,
            _ => return Err(Error::invalid("scale", "a scale needs scale_min and scale_max")),
        };
        let hides: Option<Result<HidePolicySpec, String>> =
            (!declared.hides.is_empty()).then(|| declared.hides.parse());
        Ok(EventTypeSpec {
            meaning: meaning.ok_or_else(unknown)?,
            weight: declared.weight,
            scale,
            likes_from: declared.likes_from,
            dislikes_below: declared.dislikes_below,
            hides: hides.transpose().map_err(|why| Error::invalid("hides", why))?,
            counts_as_popular: declared.counts_as_popular,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_schema_survives_the_wire_and_a_mistake_is_named() {
        let form = SchemaSpec::from(&Schema::default());
        assert_eq!(SchemaSpec::try_from(v1::Schema::from(form.clone())), Ok(form));
        let field = |declared: v1::EventType| EventTypeSpec::try_from(declared).unwrap_err().field.unwrap();
        let positive = || v1::EventType { meaning: "positive".into(), ..v1::EventType::default() };
        assert_eq!(field(v1::EventType::default()), "meaning");
        assert_eq!(field(v1::EventType { scale_min: Some(1.0), ..positive() }), "scale");
        assert_eq!(field(v1::EventType { hides: "soon".into(), ..positive() }), "hides");
    }
}
