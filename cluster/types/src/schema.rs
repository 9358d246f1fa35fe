//! The cluster-wide schema, which declares what each event type means and what type each attribute has.
//!
//! Events are stored as they were sent and interpreted when they are read, so changing the schema needs no new import.
//!
//! | module | contents |
//! |---|---|
//! | [`attribute`] | the types of attributes |
//! | [`collector`] | the mappings of tracked events to event types |
//! | [`defaults`] | the event types of a new cluster |
//! | [`feature`] | the ranker's time-window features |
//! | [`measure`] | values that set the strength of a like |
//! | [`orders`] | the answers to the questions of imports of orders |
//! | `privacy` | the settings that only an operator may change |
//! | [`recommendation_store`] | the settings of the recommendation store |
//! | `removals` | the event types that undo an addition |
//! | [`spec`] | the schema as users write it in JSON and TOML |

pub mod attribute;
pub mod collector;
pub mod defaults;
pub mod feature;
pub mod measure;
pub mod orders;
mod privacy;
pub mod recommendation_store;
mod removals;
pub mod spec;

use crate::anonymity::{MAX_ANONYMITY_THRESHOLD, NO_ANONYMITY_THRESHOLD};
use crate::codec::{FieldSince34, FieldSince35, FieldSince36};
use crate::error::{Error, Result};
use crate::limits::MAX_ID_BYTES;
use crate::order_line::CANCELLATION_TYPE;
use crate::retention::validate_keep_days;
use crate::text_encoder::EncoderId;
use crate::{DAY_MS, event};
use attribute::AttributeType;
use collector::CollectorMappings;
use feature::WindowFeatures;
use measure::ValueMeasure;
use orders::OrderSettings;
use recommendation_store::RecommendationStoreSettings;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// The maximum number of event types, of declared item attributes, and of declared user attributes.
pub const MAX_TYPES: usize = 200;
/// The maximum number of entries in [`Schema::ancillary_items`].
pub const MAX_ANCILLARY_ITEMS: usize = 200;
/// The maximum value of [`HidePolicy::Days`]: ten years.
pub const MAX_HIDE_DAYS: u32 = 3_650;
/// The type of imported events that have only a user and an item.
pub const INTERACTION: &str = "interaction";
/// The type of events whose value is a rating.
pub const RATING: &str = "rating";

/// The fields of items that could be mistaken for the attribute that names a product.
const BUILT_IN_ITEM_FIELDS: [&str; 6] = ["id", "item_id", "title", "description", "category", "categories"];

/// One revision of the schema.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Schema {
    /// The revision, which starts at 1 and increases by one with each change.
    pub revision: u64,
    /// The event types, by name. An event of any other type carries no feedback and hides nothing.
    pub types: BTreeMap<String, EventType>,
    /// Declared attribute types. An undeclared attribute accepts any text.
    pub attributes: AttributeSchema,
    /// Features for the ranker, in addition to its built-in ones.
    pub features: WindowFeatures,
    /// The settings of the recommendation store. Without them, it keeps only the lists that count as exposure.
    pub recommendations: Option<RecommendationStoreSettings>,
    /// The number of users, 1 to 10,000, below which their behaviour is not shown to others. See [`crate::anonymity`].
    pub anonymity_threshold: u32,
    /// The retention period in days of undeclared types, and of declared ones without a period of their own.
    pub default_keep_days: Option<u32>,
    /// The item attribute whose value makes items the variants of one product. See [`crate::product`].
    pub product_attribute: Option<String>,
    /// How the collector stores tracked events, in addition to its built-in mappings.
    pub collector: CollectorMappings,
    /// Whether the item with each id is ancillary, whatever training finds. See [`crate::ancillary`].
    #[serde(default, with = "FieldSince34::<10>")]
    pub ancillary_items: BTreeMap<String, bool>,
    /// A positive event type, or `TYPE.value`. See [`crate::goal`].
    #[serde(default, with = "FieldSince34::<11>")]
    pub goal: Option<String>,
    /// Whether an item with a user's id is that user, and so stays out of their lists.
    #[serde(default, with = "FieldSince34::<12>")]
    pub users_are_items: bool,
    #[serde(default, with = "FieldSince34::<13>")]
    pub series: Option<SeriesAttributes>,
    /// Whether a collection without a schedule trains only on request.
    #[serde(default, with = "FieldSince34::<14>")]
    pub is_daily_training_off: bool,
    /// Whether [`crate::retention::AutomaticExpiry`] applies. New collections begin with it.
    #[serde(default, with = "FieldSince35::<15>")]
    pub has_automatic_expiry: bool,
    /// Plain user ids that stand for many people. See [`crate::guest`].
    #[serde(default, with = "FieldSince35::<16>")]
    pub guest_ids: Vec<String>,
    #[serde(default, with = "FieldSince36::<17>")]
    pub orders: Option<OrderSettings>,
    /// The code of the currency in which revenue is reported. See [`crate::currency`].
    #[serde(default, with = "FieldSince36::<18>")]
    pub currency: Option<String>,
    /// What one unit of each other currency is worth in `currency`.
    #[serde(default, with = "FieldSince36::<19>")]
    pub exchange_rates: BTreeMap<String, f64>,
    /// It is `None` until something speaks against it. See [`crate::checkout`].
    #[serde(default, with = "FieldSince36::<20>")]
    pub checkout_is_sale: Option<bool>,
    /// The encoder of items' texts. Only its own command changes it, and a client's schema does not name it.
    #[serde(default, with = "FieldSince36::<21>")]
    pub text_encoder: Option<EncoderId>,
}

/// The item attributes that make items the parts of a series, which users consume in order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeriesAttributes {
    /// The attribute whose value the parts have in common.
    pub name: String,
    /// The attribute with a part's number, from 1.
    pub part: String,
}

/// Declared attributes, by name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttributeSchema {
    pub items: BTreeMap<String, AttributeType>,
    pub users: BTreeMap<String, AttributeType>,
}

/// The declared semantics of one event type.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct EventType {
    pub meaning: FeedbackKind,
    /// Training weight, finite and above 0. Among several events for one item, the largest weight counts.
    pub weight: f32,
    /// The range of the events' values, such as 1 to 5 stars.
    pub scale: Option<RatingScale>,
    /// Values at or above this threshold are likes. If either threshold is set, an event without a value is neutral.
    pub likes_from: Option<f32>,
    /// Values below this threshold are dislikes. Values between the two thresholds are neutral.
    pub dislikes_below: Option<f32>,
    /// The period for which an event hides its item from the user. See [`Self::hide_policy`].
    pub hides: HidePolicy,
    /// Whether events of this type count towards popularity. If the type has thresholds, only its likes count.
    pub counts_as_popular: bool,
    /// The number of days after its timestamp at which an event is deleted. See [`crate::retention`].
    pub keep_days: Option<u32>,
    /// What the values measure, if they set the strength of a like. An event without a value is an ordinary like.
    #[serde(default, with = "FieldSince34::<9>")]
    pub measure: Option<ValueMeasure>,
    /// The types whose events a negative one undoes, if it is no dislike. See [`Schema::is_removal`].
    #[serde(default, with = "FieldSince36::<10>")]
    pub undoes: Vec<String>,
}

/// The feedback that an event gives on its item.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FeedbackKind {
    /// The user likes the item.
    Positive,
    /// The user dislikes the item. This cancels earlier likes.
    Negative,
    /// Neither a like nor a dislike.
    Neutral,
    /// The item was shown, and the user did nothing.
    Impression,
}

/// The period for which an event hides its item from the user.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HidePolicy {
    /// The item stays visible.
    Never,
    Always,
    /// The item is hidden for this many days after the event, 1 to [`MAX_HIDE_DAYS`].
    Days(u32),
}

/// The inclusive range of a rating's values.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct RatingScale {
    /// The lowest value.
    pub min: f32,
    /// The highest value, above `min`.
    pub max: f32,
}

impl Default for Schema {
    fn default() -> Schema {
        Schema {
            revision: 1,
            types: defaults::types(),
            attributes: AttributeSchema::default(),
            features: WindowFeatures::new(),
            recommendations: None,
            anonymity_threshold: NO_ANONYMITY_THRESHOLD,
            default_keep_days: None,
            product_attribute: None,
            collector: CollectorMappings::new(),
            ancillary_items: BTreeMap::new(),
            goal: None,
            users_are_items: false,
            series: None,
            is_daily_training_off: false,
            has_automatic_expiry: false,
            guest_ids: Vec::new(),
            orders: None,
            currency: None,
            exchange_rates: BTreeMap::new(),
            checkout_is_sale: None,
            text_encoder: None,
        }
    }
}

impl Schema {
    /// Validates the whole schema.
    ///
    /// # Errors
    /// `Invalid`, naming the field: `types.rating.weight`.
    pub fn validate(&self) -> Result<()> {
        if self.types.len() > MAX_TYPES {
            return Err(Error::invalid(
                "types",
                format!("the schema has {} event types; at most {MAX_TYPES} are allowed", self.types.len()),
            ));
        }
        for (name, event_type) in &self.types {
            event::validate_name("types", name)?;
            event_type.validate().map_err(|error| error.with_field_prefix(&format!("types.{name}")))?;
        }
        if let Some(settings) = &self.recommendations {
            settings.validate().map_err(|error| error.with_field_prefix("recommendations"))?;
        }
        if !(NO_ANONYMITY_THRESHOLD..=MAX_ANONYMITY_THRESHOLD).contains(&self.anonymity_threshold) {
            let message = format!("anonymity_threshold must be 1 (off) to {MAX_ANONYMITY_THRESHOLD} users");
            return Err(Error::invalid("anonymity_threshold", message));
        }
        validate_keep_days("default_keep_days", self.default_keep_days)?;
        let AttributeSchema { items, users } = &self.attributes;
        for (field, declared) in [("item_attributes", items), ("user_attributes", users)] {
            if declared.len() > MAX_TYPES {
                return Err(Error::invalid(
                    field,
                    format!("{field} has {} entries; at most {MAX_TYPES} are allowed", declared.len()),
                ));
            }
            declared.keys().try_for_each(|name| event::validate_name(field, name))?;
        }
        if let Some((name, _)) = users.iter().find(|(_, attribute_type)| **attribute_type == AttributeType::User) {
            let message = "only an attribute of items can have the type user; use text";
            return Err(Error::invalid(format!("user_attributes.{name}"), message));
        }
        self.validate_product_attribute()?;
        self.validate_ancillary_items()?;
        self.validate_goal()?;
        self.validate_series()?;
        self.validate_guest_ids()?;
        self.validate_currencies()?;
        self.validate_removals()?;
        self.orders.iter().try_for_each(OrderSettings::validate)?;
        collector::validate(&self.collector)?;
        feature::validate(&self.features, items)
    }

    /// Returns the name of the zone in which the collection's sources state their local times.
    pub fn time_zone(&self) -> Option<&str> {
        self.orders.as_ref()?.time_zone.as_deref()
    }

    fn validate_ancillary_items(&self) -> Result<()> {
        let count = self.ancillary_items.len();
        if count > MAX_ANCILLARY_ITEMS {
            let message = format!("ancillary_items has {count} entries; at most {MAX_ANCILLARY_ITEMS} are allowed");
            return Err(Error::invalid("ancillary_items", message));
        }
        if self.ancillary_items.keys().any(|id| id.is_empty() || id.len() > MAX_ID_BYTES) {
            let message = format!("an id in ancillary_items must have 1 to {MAX_ID_BYTES} bytes");
            return Err(Error::invalid("ancillary_items", message));
        }
        Ok(())
    }

    fn validate_series(&self) -> Result<()> {
        let Some(SeriesAttributes { name, part }) = &self.series else { return Ok(()) };
        for attribute in [name, part] {
            event::validate_name("series", attribute)?;
        }
        if name == part || [name, part].iter().any(|attribute| BUILT_IN_ITEM_FIELDS.contains(&attribute.as_str())) {
            let message = "series must name two attributes of items: that of the series, and that of a part's number";
            return Err(Error::invalid("series", message));
        }
        Ok(())
    }

    fn validate_product_attribute(&self) -> Result<()> {
        let Some(name) = &self.product_attribute else { return Ok(()) };
        event::validate_name("product_attribute", name)?;
        let message = match self.attributes.items.get(name) {
            Some(AttributeType::Text | AttributeType::Number) => return Ok(()),
            Some(other) => format!("the product attribute {name} has the type {other}; declare it as text or number"),
            None if BUILT_IN_ITEM_FIELDS.contains(&name.as_str()) => {
                format!("{name} is a field of items, not an attribute; name the attribute that variants have in common")
            }
            None => return Ok(()),
        };
        Err(Error::invalid("product_attribute", message))
    }

    /// Returns the declaration by which events of this type are feedback or hide their item.
    ///
    /// A cancellation has none, although the default schema lists it among the dislikes. Replicas create that schema
    /// when they apply a command, so it must stay the same in all releases that can run together.
    pub fn feedback_type(&self, event_type: &str) -> Option<&EventType> {
        let declared = self.types.get(event_type).filter(|_| event_type != CANCELLATION_TYPE)?;
        // Whoever has only opened the checkout may still want the item, as with a cart.
        if self.is_opened_checkout(event_type) && *declared == defaults::purchase() {
            return Some(&defaults::OPENED_CHECKOUT);
        }
        Some(declared)
    }

    /// Returns an event's signed weight: positive for a like, negative for a dislike, and otherwise 0.
    pub fn signal(&self, event_type: &str, value: Option<f32>) -> f32 {
        self.feedback_type(event_type).map_or(0.0, |declared| declared.signal(value))
    }

    /// Returns the number of visits after which an ignored item is fatigued, or `None` if fatigue is off.
    pub fn fatigue_threshold(&self) -> Option<u32> {
        self.recommendations.as_ref().map(|settings| settings.fatigue).filter(|visit_count| *visit_count > 0)
    }

    /// Returns true if events of this type are purchases: those that `recommendations.purchases` names, or without that
    /// section those with one of the usual names, such as `purchase` and `order`.
    pub fn is_purchase(&self, event_type: &str) -> bool {
        match &self.recommendations {
            Some(settings) => self.is_purchase_among(&settings.purchases, event_type),
            None => defaults::PURCHASE_TYPES.contains(&event_type) && !self.is_opened_checkout(event_type),
        }
    }

    /// Returns the event types that are listed as purchases. [`Self::is_purchase_among`] tells which of them count.
    pub fn purchase_types(&self) -> Vec<String> {
        match &self.recommendations {
            Some(settings) => settings.purchases.clone(),
            None => defaults::PURCHASE_TYPES.map(str::to_owned).into(),
        }
    }

    /// Returns true if an event counts towards its item's popularity.
    pub fn counts_as_popular(&self, event_type: &str, value: Option<f32>) -> bool {
        self.feedback_type(event_type).is_some_and(|declared| declared.makes_popular(value))
    }

    /// Describes the differences between this schema and `new`, one line each.
    pub fn describe_changes(&self, new: &Schema) -> Vec<String> {
        let mut changes = describe_map_changes("", &self.types, &new.types);
        changes.extend(describe_map_changes("item attribute ", &self.attributes.items, &new.attributes.items));
        changes.extend(self.describe_new_user_id_attributes(new));
        changes.extend(describe_map_changes("user attribute ", &self.attributes.users, &new.attributes.users));
        changes.extend(describe_map_changes("exchange rate ", &self.exchange_rates, &new.exchange_rates));
        changes.extend(describe_map_changes("feature ", &self.features, &new.features));
        changes.extend(describe_map_changes("tracked event ", &self.collector, &new.collector));
        changes.extend(describe_map_changes("ancillary item ", &self.ancillary_items, &new.ancillary_items));
        let [old_orders, new_orders] = [self, new].map(|schema| schema.orders.clone().unwrap_or_default());
        changes.extend(describe_map_changes("order status ", &old_orders.statuses, &new_orders.statuses));
        changes.extend(describe_map_changes("order amount ", &old_orders.amounts, &new_orders.amounts));
        changes
            .extend(recommendation_store::describe_change(self.recommendations.as_ref(), new.recommendations.as_ref()));
        if self.anonymity_threshold != new.anonymity_threshold {
            changes.push(format!(
                "anonymity_threshold: {} -> {}; train again, because a version keeps the item pairs of its training",
                self.anonymity_threshold, new.anonymity_threshold
            ));
        }
        if self.product_attribute != new.product_attribute {
            changes.push(format!(
                "product_attribute: {} -> {}; train again, because a version keeps the products of its training",
                self.product_attribute.as_deref().unwrap_or("none"),
                new.product_attribute.as_deref().unwrap_or("none")
            ));
        }
        for ((name, old_value), (_, new_value)) in self.plain_settings().into_iter().zip(new.plain_settings()) {
            if old_value != new_value {
                changes.push(format!("{name}: {old_value} -> {new_value}"));
            }
        }
        changes
    }

    /// Returns the names and values of the settings whose changes need no explanation.
    fn plain_settings(&self) -> [(&'static str, String); 10] {
        let series = self.series.as_ref().map(|series| format!("{} and {}", series.name, series.part));
        [
            ("default_keep_days", describe_period(self.default_keep_days)),
            ("goal", self.goal.as_deref().unwrap_or("automatic").to_owned()),
            ("users_are_items", self.users_are_items.to_string()),
            ("series", series.unwrap_or_else(|| "none".to_owned())),
            ("daily_training", (!self.is_daily_training_off).to_string()),
            ("automatic_expiry", self.has_automatic_expiry.to_string()),
            ("time_zone", self.time_zone().unwrap_or("none").to_owned()),
            ("currency", self.currency.as_deref().unwrap_or("none").to_owned()),
            ("checkout_is_sale", self.checkout_is_sale.map_or("automatic".to_owned(), |is_sale| is_sale.to_string())),
            ("guest_ids", format!("{:?}", self.guest_ids)),
        ]
    }

    /// Returns a line for each item attribute that gets the type `user`, because stored values are not converted.
    fn describe_new_user_id_attributes(&self, new: &Schema) -> Vec<String> {
        let mut lines = Vec::new();
        for (name, attribute_type) in &new.attributes.items {
            if *attribute_type == AttributeType::User && self.attributes.items.get(name) != Some(attribute_type) {
                lines.push(format!(
                    "item attribute {name}: values that are already stored stay readable on disk and match no user \
                     until their items are written again"
                ));
            }
        }
        lines
    }
}

fn describe_period(days: Option<u32>) -> String {
    days.map_or_else(|| "unlimited".to_owned(), |days| days.to_string())
}

/// Types of attributes by name.
pub type AttributeTypes = BTreeMap<String, AttributeType>;

/// Returns one line, starting with `prefix`, for each entry that was added, changed or removed.
fn describe_map_changes<T: PartialEq + fmt::Display>(
    prefix: &str,
    old: &BTreeMap<String, T>,
    new: &BTreeMap<String, T>,
) -> Vec<String> {
    let names: std::collections::BTreeSet<&String> = old.keys().chain(new.keys()).collect();
    let mut changes = Vec::new();
    for name in names {
        match (old.get(name), new.get(name)) {
            (Some(old), Some(new)) if old != new => changes.push(format!("{prefix}{name}: {old} -> {new}")),
            (None, Some(new)) => changes.push(format!("{prefix}{name}: new, {new}")),
            (Some(old), None) => changes.push(format!("{prefix}{name}: no longer declared, was {old}")),
            _ => {}
        }
    }
    changes
}

/// Checks attribute values against their declared types. Undeclared attributes accept any value.
///
/// # Errors
/// `Invalid`, naming the attribute: `attributes.price`.
pub fn check_attributes<'a>(
    declared: &AttributeTypes,
    given: impl IntoIterator<Item = (&'a String, &'a String)>,
) -> Result<()> {
    for (name, value) in given {
        if let Some(attribute_type) = declared.get(name)
            && let Err(reason) = attribute_type.check(value)
        {
            let field = format!("attributes.{name}");
            return Err(Error::invalid(field.clone(), format!("{field} {reason}; its type is declared in the schema")));
        }
    }
    Ok(())
}

impl EventType {
    /// Creates a type of weight 1 whose meaning does not depend on the event's value.
    pub const fn new(meaning: FeedbackKind, hides: HidePolicy) -> EventType {
        EventType {
            meaning,
            weight: 1.0,
            scale: None,
            likes_from: None,
            dislikes_below: None,
            hides,
            counts_as_popular: matches!(meaning, FeedbackKind::Positive),
            keep_days: None,
            measure: None,
            undoes: Vec::new(),
        }
    }

    /// Creates a type for ratings on `scale`, with the scale's default thresholds.
    pub fn for_rating_scale(scale: RatingScale, hides: HidePolicy) -> EventType {
        EventType {
            scale: Some(scale),
            likes_from: Some(scale.likes_from()),
            dislikes_below: Some(scale.dislikes_below()),
            ..EventType::new(FeedbackKind::Positive, hides)
        }
    }

    /// Returns true if an event's value decides whether it is a like or a dislike.
    pub fn is_conditional(&self) -> bool {
        self.likes_from.is_some() || self.dislikes_below.is_some()
    }

    /// Returns the signed weight of an event with this value. See [`Schema::signal`].
    pub fn signal(&self, value: Option<f32>) -> f32 {
        match (self.meaning, value) {
            (FeedbackKind::Neutral | FeedbackKind::Impression, _) => 0.0,
            (FeedbackKind::Negative, _) => -self.weight,
            (FeedbackKind::Positive, _) if self.is_negligible(value) => 0.0,
            (FeedbackKind::Positive, _) if !self.is_conditional() => self.weight,
            (FeedbackKind::Positive, None) => 0.0,
            (FeedbackKind::Positive, Some(value)) if self.likes_from.is_some_and(|from| value >= from) => self.weight,
            (FeedbackKind::Positive, Some(value)) if self.dislikes_below.is_some_and(|below| value < below) => {
                -self.weight
            }
            (FeedbackKind::Positive, Some(_)) => 0.0,
        }
    }

    /// Returns true for a value that is neither a like nor a dislike, in a type whose low values are dislikes.
    pub fn is_neutral_rating(&self, value: Option<f32>) -> bool {
        self.dislikes_below.is_some() && value.is_some() && self.signal(value) == 0.0
    }

    /// Returns how long an event with this value hides its item. A neutral rating hides it as a good one does. Any
    /// other event that is neutral by its value, such as a video that was only begun, hides nothing.
    pub fn hide_policy(&self, value: Option<f32>) -> HidePolicy {
        let is_neutral = self.is_conditional() && self.signal(value) == 0.0;
        if is_neutral && !self.is_neutral_rating(value) { HidePolicy::Never } else { self.hides }
    }

    /// Returns the time until which an event hides its item, or `None` if it does not hide the item at `now_ms`.
    pub fn hidden_until(&self, value: Option<f32>, timestamp_ms: i64, now_ms: i64) -> Option<i64> {
        let until_ms = match self.hide_policy(value) {
            HidePolicy::Never => return None,
            HidePolicy::Always => i64::MAX,
            HidePolicy::Days(days) => timestamp_ms.saturating_add(i64::from(days) * DAY_MS),
        };
        (until_ms > now_ms).then_some(until_ms)
    }

    /// Returns true if an event with this value counts towards its item's popularity.
    pub fn makes_popular(&self, value: Option<f32>) -> bool {
        self.counts_as_popular && (self.meaning != FeedbackKind::Positive || self.signal(value) > 0.0)
    }

    fn is_negligible(&self, value: Option<f32>) -> bool {
        self.measure.zip(value).is_some_and(|(measure, value)| measure.is_negligible(value))
    }

    fn validate(&self) -> Result<()> {
        if !(self.weight.is_finite() && self.weight > 0.0) {
            return Err(Error::invalid("weight", "weight must be a finite number above 0"));
        }
        validate_keep_days("keep_days", self.keep_days)?;
        if self.measure.is_some() && self.meaning != FeedbackKind::Positive {
            return Err(Error::invalid(
                "measure",
                "measure can be set only on an event type with meaning = \"positive\"",
            ));
        }
        if matches!(self.hides, HidePolicy::Days(days) if !(1..=MAX_HIDE_DAYS).contains(&days)) {
            return Err(Error::invalid(
                "hides",
                format!("`hides` must be never, always, or a number of days from 1 to {MAX_HIDE_DAYS}"),
            ));
        }
        if let Some(RatingScale { min, max }) = self.scale
            && !(min.is_finite() && max.is_finite() && min < max)
        {
            return Err(Error::invalid("scale", "scale must be [MIN, MAX], two finite numbers with MIN below MAX"));
        }
        for (field, threshold) in [("likes_from", self.likes_from), ("dislikes_below", self.dislikes_below)] {
            let Some(threshold) = threshold else { continue };
            if self.meaning != FeedbackKind::Positive {
                let message = format!("{field} can be set only on an event type with meaning = \"positive\"");
                return Err(Error::invalid(field, message));
            }
            if !threshold.is_finite() {
                return Err(Error::invalid(field, format!("{field} must be a finite number")));
            }
            if let Some(scale) = self.scale.filter(|scale| !scale.contains(threshold)) {
                return Err(Error::invalid(field, format!("{field} is {threshold}, outside the scale {scale}")));
            }
        }
        match (self.likes_from, self.dislikes_below) {
            (Some(from), Some(below)) if below > from => {
                let message = format!("dislikes_below ({below}) must not be greater than likes_from ({from})");
                Err(Error::invalid("dislikes_below", message))
            }
            _ => Ok(()),
        }
    }
}

impl RatingScale {
    /// Returns true if `value` is within the scale.
    pub fn contains(&self, value: f32) -> bool {
        (self.min..=self.max).contains(&value)
    }

    /// Returns true for the usual five-star scale, which ends at 5 and starts between 0 and 1.
    fn is_five_stars(&self) -> bool {
        self.max == 5.0 && (0.0..=1.0).contains(&self.min)
    }

    /// Interpolates linearly between `min` (at 0) and `max` (at 1).
    fn value_at_fraction(&self, fraction: f64) -> f32 {
        let min = f64::from(self.min);
        let max = f64::from(self.max);
        (min + fraction * (max - min)) as f32
    }

    /// Returns the default like threshold: the start of the upper 30 % of the scale, or 3.5 for five stars.
    pub fn likes_from(&self) -> f32 {
        if self.is_five_stars() { 3.5 } else { self.value_at_fraction(0.7) }
    }

    /// Returns the default dislike threshold: the end of the lower 40 % of the scale, or 3.5 for five stars.
    pub fn dislikes_below(&self) -> f32 {
        if self.is_five_stars() { 3.5 } else { self.value_at_fraction(0.4) }
    }

    /// Guesses the scale from a sample of ratings, by widening their range to a common scale. Returns `None` if there
    /// are fewer than two distinct values.
    pub fn infer_from_values(values: impl IntoIterator<Item = f32>) -> Option<RatingScale> {
        let mut min = f32::INFINITY;
        let mut max = f32::NEG_INFINITY;
        for value in values.into_iter().filter(|value| value.is_finite()) {
            min = min.min(value);
            max = max.max(value);
        }
        let (min, max) = match (min, max) {
            _ if min >= max => return None,
            _ if min < 0.0 => (min, max.max(-min)),
            (0.0, _) if max <= 1.0 => (0.0, 1.0),
            _ if max <= 5.0 => (if min >= 1.0 { 1.0 } else { min.min(0.5) }, 5.0),
            _ if max <= 10.0 => (if min >= 1.0 { 1.0 } else { 0.0 }, 10.0),
            _ if max <= 100.0 => (0.0, 100.0),
            _ => (min, max),
        };
        Some(RatingScale { min, max })
    }
}

impl fmt::Display for RatingScale {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} to {}", self.min, self.max)
    }
}

impl FeedbackKind {
    /// Returns the name used in files and messages.
    pub fn name(self) -> &'static str {
        match self {
            FeedbackKind::Positive => "positive",
            FeedbackKind::Negative => "negative",
            FeedbackKind::Neutral => "neutral",
            FeedbackKind::Impression => "impression",
        }
    }
}

impl fmt::Display for HidePolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            HidePolicy::Never => f.write_str("never"),
            HidePolicy::Always => f.write_str("always"),
            HidePolicy::Days(1) => f.write_str("1 day"),
            HidePolicy::Days(days) => write!(f, "{days} days"),
        }
    }
}

impl fmt::Display for EventType {
    /// Describes the type, as in `positive from 3.5, negative below 2.5, hides always`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.likes_from, self.dislikes_below) {
            (None, None) => f.write_str(self.meaning.name())?,
            (Some(from), None) => write!(f, "positive from {from}")?,
            (None, Some(below)) => write!(f, "negative below {below}")?,
            (Some(from), Some(below)) => write!(f, "positive from {from}, negative below {below}")?,
        }
        if let Some(scale) = self.scale {
            write!(f, ", scale {scale}")?;
        }
        if let Some(measure) = self.measure {
            write!(f, ", stronger with the {} in its value", measure.name())?;
        }
        if !self.undoes.is_empty() {
            write!(f, ", undoes {}", self.undoes.join(" and "))?;
        }
        if self.weight != 1.0 {
            write!(f, ", weight {}", self.weight)?;
        }
        write!(f, ", hides {}", self.hides)?;
        if let Some(days) = self.keep_days {
            write!(f, ", keep_days {days}")?;
        }
        match (self.counts_as_popular, self.meaning == FeedbackKind::Positive) {
            (true, false) => f.write_str(", counts as popular"),
            (false, true) => f.write_str(", does not count as popular"),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests;
