//! The schema, which defines the meaning of event types and the types of attributes.

use crate::external_schemas;
use crate::recommendation_store::RecommendationStoreSettings;
use docent_types::schema::collector;
use docent_types::schema::feature::FeatureSpec;
use docent_types::schema::orders::{AmountMeaning, StatusMeaning};
use docent_types::schema::spec::{AttributeTypeSpec, EventTypeSpec, SchemaSpec};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// The complete schema. `PUT` replaces it, so an omitted event type is no longer declared.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(examples(json!({
    "types": {
        "view": {"meaning": "positive"},
        "purchase": {"meaning": "positive", "weight": 4, "hides": "90 days"}
    },
    "item_attributes": {"price": "number", "in_stock": "flag"}
})))]
pub struct Schema {
    /// Revision, which increases with each change. A request that names a revision other than the current one is
    /// rejected with `conflict`. Omit it to replace any revision.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<u64>,
    /// Event types by name, at most 200.
    #[schema(value_type = BTreeMap<String, external_schemas::EventType>)]
    pub types: BTreeMap<String, EventTypeSpec>,
    /// Types of item attributes, by name: `text`, `tags`, `number`, `time`, `flag`, `place`, `user` or `vector N`.
    /// An undeclared attribute accepts any text.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schema(value_type = BTreeMap<String, String>)]
    pub item_attributes: BTreeMap<String, AttributeTypeSpec>,
    /// Types of user attributes, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schema(value_type = BTreeMap<String, String>)]
    pub user_attributes: BTreeMap<String, AttributeTypeSpec>,
    /// Features for the ranker, by name; at most 8. They take effect with the next training.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub features: BTreeMap<String, DeclaredFeature>,
    /// The recommendation store; off when left out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recommendations: Option<RecommendationStoreSettings>,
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
    /// What the shop's statuses of orders mean: `sale`, `unpaid`, `cancelled` or `returned`; at most 200.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schema(value_type = BTreeMap<String, String>)]
    pub order_statuses: BTreeMap<String, StatusMeaning>,
    /// What columns of order lines hold: `price`, `line_total`, `line_paid`, `line_discount`, `discount_percent`,
    /// `order_discount`, `order_paid`, `order_total`, `shipping`, `tax`, `refund` or `ignore`; at most 200.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schema(value_type = BTreeMap<String, String>)]
    pub order_amounts: BTreeMap<String, AmountMeaning>,
    /// How the collector stores the tracked events of Segment's and RudderStack's SDKs, by their names, such as
    /// `Video Played`. These mappings take precedence over the built-in ones of e-commerce events.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub collector: BTreeMap<String, CollectorMapping>,
    /// Corrects which items are ancillary, as postage is, by item id; at most 200. With `true`, an item is in no list and
    /// in no reason. With `false`, it is an ordinary item even if training finds that it accompanies orders.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub ancillary_items: BTreeMap<String, bool>,
    /// Returns the effect of the change without applying it. Default: false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
}

/// A ranker feature that summarizes the likes in the days before a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DeclaredFeature {
    /// Which likes to count: `item`, `user`, `user x category`, or `user x NAME` for a declared item attribute.
    pub scope: String,
    /// Statistic: `count`, `rate` or `recency`.
    pub measure: String,
    /// Length of the window in days, 1 to 3,650.
    pub days: u32,
}

impl From<SchemaSpec> for Schema {
    fn from(spec: SchemaSpec) -> Schema {
        let SchemaSpec {
            revision,
            types,
            item_attributes,
            user_attributes,
            features,
            recommendations,
            anonymity_threshold,
            default_keep_days,
            product_attribute,
            ancillary_items,
            goal,
            users_are_items,
            series,
            daily_training,
            automatic_expiry,
            guest_ids,
            currency,
            exchange_rates,
            checkout_is_sale,
            time_zone,
            order_statuses,
            order_amounts,
            collector,
        } = spec;
        let features = features
            .into_iter()
            .map(|(name, FeatureSpec { scope, measure, days })| (name, DeclaredFeature { scope, measure, days }))
            .collect();
        let recommendations = recommendations.map(Into::into);
        Schema {
            revision,
            types,
            item_attributes,
            user_attributes,
            features,
            recommendations,
            anonymity_threshold,
            default_keep_days,
            product_attribute,
            ancillary_items,
            goal,
            users_are_items,
            series,
            daily_training,
            automatic_expiry,
            guest_ids,
            currency,
            exchange_rates,
            checkout_is_sale,
            time_zone,
            order_statuses,
            order_amounts,
            collector: collector.into_iter().map(|(name, mapping)| (name, mapping.into())).collect(),
            dry_run: false,
        }
    }
}

impl From<Schema> for SchemaSpec {
    fn from(schema: Schema) -> SchemaSpec {
        let Schema {
            revision,
            types,
            item_attributes,
            user_attributes,
            features,
            recommendations,
            anonymity_threshold,
            default_keep_days,
            product_attribute,
            ancillary_items,
            goal,
            users_are_items,
            series,
            daily_training,
            automatic_expiry,
            guest_ids,
            currency,
            exchange_rates,
            checkout_is_sale,
            time_zone,
            order_statuses,
            order_amounts,
            collector,
            ..
        } = schema;
        let features = features
            .into_iter()
            .map(|(name, DeclaredFeature { scope, measure, days })| (name, FeatureSpec { scope, measure, days }))
            .collect();
        SchemaSpec {
            revision,
            types,
            item_attributes,
            user_attributes,
            features,
            recommendations: recommendations.map(Into::into),
            anonymity_threshold,
            default_keep_days,
            product_attribute,
            ancillary_items,
            goal,
            users_are_items,
            series,
            daily_training,
            automatic_expiry,
            guest_ids,
            currency,
            exchange_rates,
            checkout_is_sale,
            time_zone,
            order_statuses,
            order_amounts,
            collector: collector.into_iter().map(|(name, mapping)| (name, mapping.into())).collect(),
        }
    }
}

/// How the collector turns one kind of tracked event into events.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CollectorMapping {
    /// The type of the stored events. Without one, the tracked event is ignored on purpose.
    #[serde(default, rename = "type", skip_serializing_if = "Option::is_none")]
    pub event_type: Option<String>,
    /// The path of the item's id within `properties`, with dots between its keys. A path that leads through a list,
    /// such as `products.product_id`, makes one event of each element. By default the e-commerce properties are used.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub item: Option<String>,
    /// The path of the event's value within `properties`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
}

impl From<collector::CollectorMapping> for CollectorMapping {
    fn from(mapping: collector::CollectorMapping) -> CollectorMapping {
        CollectorMapping { event_type: mapping.event_type, item: mapping.item, value: mapping.value }
    }
}

impl From<CollectorMapping> for collector::CollectorMapping {
    fn from(mapping: CollectorMapping) -> collector::CollectorMapping {
        collector::CollectorMapping { event_type: mapping.event_type, item: mapping.item, value: mapping.value }
    }
}

/// Result of a schema update, or its preview in a dry run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SchemaChange {
    /// The current revision.
    pub revision: u64,
    /// One line for each event type that changes.
    pub changes: Vec<String>,
    /// Whether it was a dry run, and nothing was changed.
    pub dry_run: bool,
    /// For a dry run, the effect on stored events.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub effect: Option<SchemaEffect>,
}

/// The stored events that a new schema would reinterpret or delete.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SchemaEffect {
    /// Number of events whose meaning would change.
    pub events: u64,
    /// Number of users with such an event.
    pub users: u64,
    /// Number of stored events that the new retention periods would delete, and the current ones keep.
    pub expiring_events: u64,
    /// Whether all events were read within the time limit. If not, the numbers are lower bounds.
    pub is_complete: bool,
}
