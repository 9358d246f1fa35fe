//! Converts the schema. The messages have the shape of [`SchemaSpec`], the form in which users write it.

use crate::v1;
use docent_types::schema::collector::CollectorMapping;
use docent_types::schema::feature::FeatureSpec;
use docent_types::schema::measure::ValueMeasure;
use docent_types::schema::spec::{AttributeTypeSpec, EventTypeSpec, HidePolicySpec, SchemaSpec};
use docent_types::schema::{FeedbackKind, Schema};
use docent_types::{Error, Result};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::str::FromStr;

const FEEDBACK_KINDS: [FeedbackKind; 4] =
    [FeedbackKind::Positive, FeedbackKind::Negative, FeedbackKind::Neutral, FeedbackKind::Impression];

impl From<SchemaSpec> for v1::Schema {
    fn from(spec: SchemaSpec) -> v1::Schema {
        v1::Schema {
            revision: spec.revision,
            types: spec.types.into_iter().map(|(name, event_type)| (name, event_type.into())).collect(),
            item_attributes: format_attribute_types(spec.item_attributes),
            user_attributes: format_attribute_types(spec.user_attributes),
            features: spec.features.into_iter().map(|(name, feature)| (name, feature_to_proto(feature))).collect(),
            recommendations: spec.recommendations.map(Into::into),
            anonymity_threshold: spec.anonymity_threshold,
            default_keep_days: spec.default_keep_days,
            product_attribute: spec.product_attribute,
            ancillary_items: spec.ancillary_items,
            goal: spec.goal,
            users_are_items: spec.users_are_items,
            series: spec.series.map(Vec::from).unwrap_or_default(),
            daily_training: spec.daily_training,
            automatic_expiry: spec.automatic_expiry,
            guest_ids: spec.guest_ids,
            currency: spec.currency,
            exchange_rates: spec.exchange_rates,
            checkout_is_sale: spec.checkout_is_sale,
            time_zone: spec.time_zone,
            order_statuses: spec.order_statuses.into_iter().map(|(key, meaning)| (key, meaning.to_string())).collect(),
            order_amounts: spec.order_amounts.into_iter().map(|(key, meaning)| (key, meaning.to_string())).collect(),
            collector: spec.collector.into_iter().map(|(name, mapping)| (name, mapping.into())).collect(),
        }
    }
}

fn format_attribute_types(attributes: BTreeMap<String, AttributeTypeSpec>) -> BTreeMap<String, String> {
    attributes.into_iter().map(|(name, spec)| (name, spec.0.to_string())).collect()
}

fn feature_to_proto(feature: FeatureSpec) -> v1::DeclaredFeature {
    let FeatureSpec { scope, measure, days } = feature;
    v1::DeclaredFeature { scope, measure, days }
}

fn feature_from_proto(feature: v1::DeclaredFeature) -> FeatureSpec {
    let v1::DeclaredFeature { scope, measure, days } = feature;
    FeatureSpec { scope, measure, days }
}

impl From<CollectorMapping> for v1::CollectorMapping {
    fn from(mapping: CollectorMapping) -> v1::CollectorMapping {
        v1::CollectorMapping { r#type: mapping.event_type, item: mapping.item, value: mapping.value }
    }
}

impl From<v1::CollectorMapping> for CollectorMapping {
    fn from(mapping: v1::CollectorMapping) -> CollectorMapping {
        CollectorMapping { event_type: mapping.r#type, item: mapping.item, value: mapping.value }
    }
}

impl From<&Schema> for v1::Schema {
    fn from(schema: &Schema) -> v1::Schema {
        SchemaSpec::from(schema).into()
    }
}

impl From<EventTypeSpec> for v1::EventType {
    fn from(spec: EventTypeSpec) -> v1::EventType {
        v1::EventType {
            meaning: spec.meaning.name().to_owned(),
            weight: spec.weight,
            scale_min: spec.scale.map(|[min, _]| min),
            scale_max: spec.scale.map(|[_, max]| max),
            likes_from: spec.likes_from,
            dislikes_below: spec.dislikes_below,
            hides: spec.hides.map(|hides| hides.0.to_string()).unwrap_or_default(),
            counts_as_popular: spec.counts_as_popular,
            keep_days: spec.keep_days,
            undoes: spec.undoes,
            measure: spec.measure.map(|measure| measure.name().to_owned()),
        }
    }
}

impl TryFrom<v1::Schema> for SchemaSpec {
    type Error = Error;

    fn try_from(schema: v1::Schema) -> Result<SchemaSpec> {
        let mut types = BTreeMap::new();
        for (name, event_type) in schema.types {
            let spec = EventTypeSpec::try_from(event_type)
                .map_err(|error| error.with_field_prefix(&format!("types.{name}")))?;
            types.insert(name, spec);
        }
        let series = match <[String; 2]>::try_from(schema.series) {
            Ok(names) => Some(names),
            Err(names) if names.is_empty() => None,
            Err(_) => return Err(Error::invalid("series", "series must name two attributes of items")),
        };
        Ok(SchemaSpec {
            revision: schema.revision,
            types,
            item_attributes: parse_attribute_types("item_attributes", schema.item_attributes)?,
            user_attributes: parse_attribute_types("user_attributes", schema.user_attributes)?,
            features: schema.features.into_iter().map(|(name, feature)| (name, feature_from_proto(feature))).collect(),
            recommendations: schema.recommendations.map(Into::into),
            anonymity_threshold: schema.anonymity_threshold,
            default_keep_days: schema.default_keep_days,
            product_attribute: schema.product_attribute,
            ancillary_items: schema.ancillary_items,
            goal: schema.goal,
            users_are_items: schema.users_are_items,
            series,
            daily_training: schema.daily_training,
            automatic_expiry: schema.automatic_expiry,
            guest_ids: schema.guest_ids,
            currency: schema.currency,
            exchange_rates: schema.exchange_rates,
            checkout_is_sale: schema.checkout_is_sale,
            time_zone: schema.time_zone,
            order_statuses: parse_meanings("order_statuses", schema.order_statuses)?,
            order_amounts: parse_meanings("order_amounts", schema.order_amounts)?,
            collector: schema.collector.into_iter().map(|(name, mapping)| (name, mapping.into())).collect(),
        })
    }
}

fn parse_meanings<T: FromStr<Err: Display>>(
    field: &str,
    names: BTreeMap<String, String>,
) -> Result<BTreeMap<String, T>> {
    let parse = |name: String| name.parse().map_err(|error: T::Err| Error::invalid(field, error.to_string()));
    names.into_iter().map(|(key, name)| Ok((key, parse(name)?))).collect()
}

/// Parses the declared types of attributes. An error names `field` and the attribute.
fn parse_attribute_types(
    field: &str,
    attributes: BTreeMap<String, String>,
) -> Result<BTreeMap<String, AttributeTypeSpec>> {
    let mut specs = BTreeMap::new();
    for (name, text) in attributes {
        let attribute_type = text.parse().map_err(|reason| Error::invalid(format!("{field}.{name}"), reason))?;
        specs.insert(name, AttributeTypeSpec(attribute_type));
    }
    Ok(specs)
}

impl TryFrom<v1::EventType> for EventTypeSpec {
    type Error = Error;

    fn try_from(event_type: v1::EventType) -> Result<EventTypeSpec> {
        let scale = match (event_type.scale_min, event_type.scale_max) {
            (Some(min), Some(max)) => Some([min, max]),
            (None, None) => None,
            _ => return Err(Error::invalid("scale", "a scale needs scale_min and scale_max")),
        };
        let Some(meaning) = FEEDBACK_KINDS.into_iter().find(|kind| kind.name() == event_type.meaning) else {
            return Err(Error::invalid("meaning", "meaning must be positive, negative, neutral or impression"));
        };
        let hides = if event_type.hides.is_empty() {
            None
        } else {
            Some(event_type.hides.parse::<HidePolicySpec>().map_err(|reason| Error::invalid("hides", reason))?)
        };
        let measure =
            ValueMeasure::ALL.into_iter().find(|measure| Some(measure.name()) == event_type.measure.as_deref());
        if measure.is_none() && event_type.measure.is_some() {
            return Err(Error::invalid("measure", "measure must be amount or share"));
        }
        Ok(EventTypeSpec {
            meaning,
            weight: event_type.weight,
            scale,
            likes_from: event_type.likes_from,
            dislikes_below: event_type.dislikes_below,
            hides,
            counts_as_popular: event_type.counts_as_popular,
            keep_days: event_type.keep_days,
            undoes: event_type.undoes,
            measure,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_schema_round_trips_and_an_error_names_the_invalid_field() {
        let spec = SchemaSpec::from(&Schema::default());
        assert_eq!(SchemaSpec::try_from(v1::Schema::from(spec.clone())), Ok(spec));
        let invalid_field = |event_type: v1::EventType| EventTypeSpec::try_from(event_type).unwrap_err().field.unwrap();
        let positive = || v1::EventType { meaning: "positive".into(), ..v1::EventType::default() };
        assert_eq!(invalid_field(v1::EventType::default()), "meaning");
        assert_eq!(invalid_field(v1::EventType { scale_min: Some(1.0), ..positive() }), "scale");
        assert_eq!(invalid_field(v1::EventType { hides: "soon".into(), ..positive() }), "hides");
    }
}
