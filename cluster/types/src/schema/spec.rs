//! The schema as users write it in JSON and TOML. Omitted fields get defaults, and unknown fields are rejected.

use super::attribute::AttributeType;
use super::collector::CollectorMappings;
use super::feature::{FeatureSpec, WindowFeature};
use super::measure::ValueMeasure;
use super::orders::{AmountMeaning, OrderSettings, StatusMeaning};
use super::recommendation_store::RecommendationStoreSettings;
use super::{
    AttributeSchema, AttributeTypes, EventType, FeedbackKind, HidePolicy, MAX_HIDE_DAYS, RatingScale, Schema,
    SeriesAttributes,
};
use crate::anonymity::NO_ANONYMITY_THRESHOLD;
use crate::error::Result;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

/// A schema as an operator writes it, before it is validated.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SchemaSpec {
    /// The revision that this schema must replace. If absent, it replaces any revision.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<u64>,
    /// The number of users, 1 to 10,000, below which their likes are kept out of popular items, similar items and
    /// reasons. Default: 1, which hides nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub anonymity_threshold: Option<u32>,
    /// Days, 1 to 36,500, after which events are deleted if their type is undeclared or has no `keep_days`. By default
    /// they are kept.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub default_keep_days: Option<u32>,
    /// The item attribute whose value makes items, such as sizes and colours, the variants of one product. Lists then
    /// show one variant of each product, hide whole products, and learn from all variants together.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub product_attribute: Option<String>,
    /// The event type at which lists aim, or `TYPE.value` for its values, such as revenue. By default it is the
    /// strongest outcome that the collection has in useful numbers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub goal: Option<String>,
    /// Whether users and items share their ids, as where people follow people. No list then has its own user.
    /// Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub users_are_items: Option<bool>,
    /// Two item attributes: the name of a series, and a part's number in it, from 1. Personal lists then leave out the
    /// parts that the user has not reached.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub series: Option<[String; 2]>,
    /// Whether a collection without a schedule trains again a day after its last job, if it has new events.
    /// Default: true.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub daily_training: Option<bool>,
    /// Whether impressions are deleted after 35 days, anonymous visitors who bought nothing 180 days after their last
    /// event, and users who have nothing left. It is on in new collections. A change that leaves it out keeps it as it
    /// is, and a response leaves it out if it is off.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub automatic_expiry: Option<bool>,
    /// User ids that stand for many people, such as a till's default customer; at most 100. Their new events are stored
    /// for the guest of the order or session, and nobody can be merged with them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub guest_ids: Vec<String>,
    /// The currency in which revenue is reported, such as `EUR`. Amounts that state none are taken to be in it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub currency: Option<String>,
    /// What one unit of each other currency is worth in `currency`, by its code. The rates apply to all past sales.
    /// Revenue in a currency without a rate is reported separately.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub exchange_rates: BTreeMap<String, f64>,
    /// Whether an event of the type `checkout` is a sale. Unless it is set, it becomes false once other purchases
    /// arrive as well. A change that leaves it out keeps it as it is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkout_is_sale: Option<bool>,
    /// The zone of the times in orders that state none, such as `Europe/Berlin`. A change with neither this nor a
    /// `revision` keeps it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_zone: Option<String>,
    /// The declaration of each event type, by its name.
    pub types: BTreeMap<String, EventTypeSpec>,
    /// Types of item attributes: text, tags, number, time, flag, place, user or vector N.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub item_attributes: BTreeMap<String, AttributeTypeSpec>,
    /// Types of user attributes.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub user_attributes: BTreeMap<String, AttributeTypeSpec>,
    /// Features for the ranker, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub features: BTreeMap<String, FeatureSpec>,
    /// How the collector stores the tracked events of Segment's and RudderStack's SDKs, by their names.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub collector: CollectorMappings,
    /// Corrects which items are ancillary, as postage is, by item id; at most 200. With `true`, an item is in no list and
    /// in no reason. With `false`, it is an ordinary item even if training finds that it accompanies orders.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub ancillary_items: BTreeMap<String, bool>,
    /// What the shop's statuses of orders mean: `sale`, `unpaid`, `cancelled` or `returned`; at most 200.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub order_statuses: BTreeMap<String, StatusMeaning>,
    /// What columns of order lines hold: `price`, `line_total`, `line_paid`, `line_discount`, `discount_percent`,
    /// `order_discount`, `order_paid`, `order_total`, `shipping`, `tax`, `refund` or `ignore`; at most 200.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub order_amounts: BTreeMap<String, AmountMeaning>,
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

fn into_attribute_types(specs: BTreeMap<String, AttributeTypeSpec>) -> AttributeTypes {
    specs.into_iter().map(|(name, spec)| (name, spec.0)).collect()
}

fn to_attribute_specs(types: &AttributeTypes) -> BTreeMap<String, AttributeTypeSpec> {
    types.iter().map(|(name, attribute_type)| (name.clone(), AttributeTypeSpec(*attribute_type))).collect()
}

/// The declaration of one event type. [`EventType`] describes the fields.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EventTypeSpec {
    /// What an event of this type says about the item. This is the only required field.
    pub meaning: FeedbackKind,
    /// The strength of the signal of one event. The default is 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub weight: Option<f64>,
    /// The lowest and the highest value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scale: Option<[f64; 2]>,
    /// The lowest value that counts as a like. By default it is derived from the scale.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub likes_from: Option<f64>,
    /// Values below this one count as dislikes. By default it is derived from the scale.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dislikes_below: Option<f64>,
    /// How long an event hides its item from the user's recommendations. The default is `never`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hides: Option<HidePolicySpec>,
    /// Defaults to true for positive types and to false for all others.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub counts_as_popular: Option<bool>,
    /// Days, 1 to 36,500, after which events of this type are deleted. The default is `default_keep_days`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep_days: Option<u32>,
    /// What the values measure, if they are to set the strength of a like: `amount` or `share`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub measure: Option<ValueMeasure>,
    /// For a removal, the positive types that it undoes. By default the names tell.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub undoes: Vec<String>,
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
            _ => Err(format!("expected never, always or 1 to {MAX_HIDE_DAYS} days, but found {text:?}")),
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
        // Saturate, so that validation rejects the value with an error that names the field.
        Ok(HidePolicySpec(HidePolicy::Days(u32::try_from(days).unwrap_or(u32::MAX))))
    }

    fn visit_i64<E: serde::de::Error>(self, days: i64) -> std::result::Result<HidePolicySpec, E> {
        Ok(HidePolicySpec(HidePolicy::Days(u32::try_from(days).unwrap_or(0))))
    }
}

/// Returns the shortest decimal that parses back to the same `f32`, so that 0.1 is not printed as 0.10000000149.
fn shortest_decimal(value: f32) -> f64 {
    value.to_string().parse().unwrap_or(f64::from(value))
}

impl From<&Schema> for SchemaSpec {
    fn from(schema: &Schema) -> SchemaSpec {
        let types = schema.types.iter().map(|(name, declared)| (name.clone(), declared.into()));
        SchemaSpec {
            revision: Some(schema.revision),
            types: types.collect(),
            item_attributes: to_attribute_specs(&schema.attributes.items),
            user_attributes: to_attribute_specs(&schema.attributes.users),
            features: schema.features.iter().map(|(name, feature)| (name.clone(), feature.into())).collect(),
            recommendations: schema.recommendations.clone(),
            anonymity_threshold: Some(schema.anonymity_threshold).filter(|users| *users != NO_ANONYMITY_THRESHOLD),
            default_keep_days: schema.default_keep_days,
            product_attribute: schema.product_attribute.clone(),
            ancillary_items: schema.ancillary_items.clone(),
            goal: schema.goal.clone(),
            users_are_items: schema.users_are_items.then_some(true),
            series: schema.series.clone().map(|series| [series.name, series.part]),
            daily_training: schema.is_daily_training_off.then_some(false),
            automatic_expiry: schema.has_automatic_expiry.then_some(true),
            guest_ids: schema.guest_ids.clone(),
            currency: schema.currency.clone(),
            exchange_rates: schema.exchange_rates.clone(),
            checkout_is_sale: schema.checkout_is_sale,
            time_zone: schema.time_zone().map(str::to_owned),
            order_statuses: schema.orders.as_ref().map(|orders| orders.statuses.clone()).unwrap_or_default(),
            order_amounts: schema.orders.as_ref().map(|orders| orders.amounts.clone()).unwrap_or_default(),
            collector: schema.collector.clone(),
        }
    }
}

impl From<&EventType> for EventTypeSpec {
    fn from(event_type: &EventType) -> EventTypeSpec {
        let has_default_popularity = event_type.counts_as_popular == (event_type.meaning == FeedbackKind::Positive);
        EventTypeSpec {
            meaning: event_type.meaning,
            weight: Some(shortest_decimal(event_type.weight)).filter(|weight| *weight != 1.0),
            scale: event_type.scale.map(|scale| [shortest_decimal(scale.min), shortest_decimal(scale.max)]),
            likes_from: event_type.likes_from.map(shortest_decimal),
            dislikes_below: event_type.dislikes_below.map(shortest_decimal),
            hides: Some(HidePolicySpec(event_type.hides)),
            counts_as_popular: (!has_default_popularity).then_some(event_type.counts_as_popular),
            keep_days: event_type.keep_days,
            measure: event_type.measure,
            undoes: event_type.undoes.clone(),
        }
    }
}

impl From<EventTypeSpec> for EventType {
    fn from(spec: EventTypeSpec) -> EventType {
        // A value beyond the range of `f32` becomes infinite, which validation rejects with the field's name.
        let scale = spec.scale.map(|[min, max]| RatingScale { min: min as f32, max: max as f32 });
        let mut likes_from = spec.likes_from.map(|value| value as f32);
        let mut dislikes_below = spec.dislikes_below.map(|value| value as f32);

        // Only positive types have thresholds. For other types, the scale merely bounds the values.
        if let Some(scale) = scale
            && spec.meaning == FeedbackKind::Positive
        {
            // A default threshold gives way to an explicit one, so that the two never cross.
            if likes_from.is_none() {
                likes_from = Some(dislikes_below.map_or(scale.likes_from(), |below| scale.likes_from().max(below)));
            }
            if dislikes_below.is_none() {
                dislikes_below = likes_from.map(|from| scale.dislikes_below().min(from));
            }
        }

        let defaults = EventType::new(spec.meaning, spec.hides.map_or(HidePolicy::Never, |hides| hides.0));
        EventType {
            weight: spec.weight.map_or(1.0, |weight| weight as f32),
            scale,
            likes_from,
            dislikes_below,
            counts_as_popular: spec.counts_as_popular.unwrap_or(defaults.counts_as_popular),
            keep_days: spec.keep_days,
            measure: spec.measure,
            undoes: spec.undoes,
            ..defaults
        }
    }
}

impl SchemaSpec {
    /// Like [`SchemaSpec::into_schema`], for a schema that replaces `old`. A file that does not mention the automatic
    /// expiry must neither start deletions in an upgraded collection nor end them in a new one.
    pub fn into_replacement_of(mut self, old: &Schema) -> Result<Schema> {
        self.automatic_expiry.get_or_insert(old.has_automatic_expiry);
        // A file from before an import named the zone must not move the stored orders. A revision shows that it is newer.
        if self.time_zone.is_none() && self.revision.is_none() {
            self.time_zone = old.time_zone().map(str::to_owned);
        }
        self.checkout_is_sale = self.checkout_is_sale.or(old.checkout_is_sale);
        self.into_schema()
    }

    /// Fills in the defaults and validates the result. The schema gets the spec's revision, or 0 if it has none.
    ///
    /// # Errors
    /// `Invalid`, naming the field.
    pub fn into_schema(self) -> Result<Schema> {
        let types = self.types.into_iter().map(|(name, spec)| (name, spec.into())).collect();
        let attributes = AttributeSchema {
            items: into_attribute_types(self.item_attributes),
            users: into_attribute_types(self.user_attributes),
        };
        let mut features = BTreeMap::new();
        for (name, spec) in self.features {
            let feature =
                WindowFeature::try_from(spec).map_err(|error| error.with_field_prefix(&format!("features.{name}")))?;
            features.insert(name, feature);
        }
        let orders =
            OrderSettings { time_zone: self.time_zone, statuses: self.order_statuses, amounts: self.order_amounts };
        let schema = Schema {
            revision: self.revision.unwrap_or(0),
            types,
            attributes,
            features,
            recommendations: self.recommendations,
            anonymity_threshold: self.anonymity_threshold.unwrap_or(NO_ANONYMITY_THRESHOLD),
            default_keep_days: self.default_keep_days,
            product_attribute: self.product_attribute,
            ancillary_items: self.ancillary_items,
            goal: self.goal,
            users_are_items: self.users_are_items == Some(true),
            series: self.series.map(|[name, part]| SeriesAttributes { name, part }),
            is_daily_training_off: self.daily_training == Some(false),
            has_automatic_expiry: self.automatic_expiry == Some(true),
            guest_ids: self.guest_ids,
            currency: self.currency,
            exchange_rates: self.exchange_rates,
            checkout_is_sale: self.checkout_is_sale,
            text_encoder: None,
            orders: (orders != OrderSettings::default()).then_some(orders),
            collector: self.collector,
        };
        schema.validate()?;
        Ok(schema)
    }
}
