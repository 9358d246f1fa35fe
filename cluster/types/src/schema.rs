//! The schema: what an event of each type says about its item, and what attributes hold, declared once for the whole cluster.
//!
//! Events are stored as they were sent. Whoever reads them asks the newest schema what they mean, so a changed schema needs no new import.
//!
//! | module | owns |
//! |---|---|
//! | [`attribute`] | types of attributes |
//! | [`defaults`] | the event types that a new cluster knows |
//! | [`feature`] | the ranker's features in windows of time |
//! | [`recording`] | the declaration of the recommendation store |
//! | [`form`] | the schema as people write it: JSON and TOML |

pub mod attribute;
pub mod defaults;
pub mod feature;
pub mod recommendation_store;
pub mod spec;

use crate::error::{Error, Result};
use crate::event;
use attribute::AttributeType;
use feature::WindowFeatures;
use recommendation_store::RecommendationStoreSettings;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// Event types of a schema, declared attributes of items, and of users.
pub const MAX_TYPES: usize = 200;
/// The longest that an event hides its item by days: ten years.
pub const MAX_HIDE_DAYS: u32 = 3_650;
/// The type of imported events whose lines say nothing but who and what.
pub const INTERACTION: &str = "interaction";
/// The type of events whose value is an opinion.
pub const RATING: &str = "rating";

const DAY_MS: i64 = 86_400_000;

/// All declared types.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Schema {
    /// Rises by one with each change, from 1.
    pub revision: u64,
    /// By event type. An event of any other type says nothing and hides nothing.
    pub types: BTreeMap<String, EventType>,
    /// Declared attribute types. An undeclared attribute accepts any text.
    pub attributes: AttributeSchema,
    /// Features for the ranker, beside its built-in ones.
    pub features: WindowFeatures,
    /// The recommendation store; off unless declared.
    pub recommendations: Option<RecommendationStoreSettings>,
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
    /// The range of values.
    pub scale: Option<RatingScale>,
    /// Values from here on are likes. An event of a type with this or `dislikes_below` says nothing without a value.
    pub likes_from: Option<f32>,
    /// Values below this are dislikes. A value that is neither says nothing.
    pub dislikes_below: Option<f32>,
    /// The period for which an event hides its item from the user. An event made neutral by its value hides nothing.
    pub hides: HidePolicy,
    /// Whether the events that are no dislikes make their item popular.
    pub counts_as_popular: bool,
}

/// The feedback that an event gives on its item.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FeedbackKind {
    /// The user likes it.
    Positive,
    /// The user does not like it: takes back the likes before it.
    Negative,
    /// Neither a like nor a dislike.
    Neutral,
    /// It was shown; the user did nothing.
    Impression,
}

/// The period for which an event hides its item from the user.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HidePolicy {
    /// Not at all.
    Never,
    Always,
    /// So many days from the event's time on, 1 to [`MAX_HIDE_DAYS`].
    Days(u32),
}

/// The least and the greatest value.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct RatingScale {
    /// The least value.
    pub min: f32,
    /// The greatest value, above `min`.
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
        }
    }
}

impl Schema {
    /// Checks every type.
    ///
    /// # Errors
    /// `Invalid`, naming the field: `types.rating.weight`.
    pub fn validate(&self) -> Result<()> {
        if self.types.len() > MAX_TYPES {
            return Err(Error::invalid("types", format!("there are {} types; at most {MAX_TYPES}", self.types.len())));
        }
        self.types.iter().try_for_each(|(name, declared)| {
            event::validate_name("types", name)?;
            declared.validate().map_err(|error| error.with_field_prefix(&format!("types.{name}")))
        })?;
        self.recommendations
            .iter()
            .try_for_each(RecommendationStoreSettings::validate)
            .map_err(|error| error.with_field_prefix("recommendations"))?;
        let AttributeSchema { items, users } = &self.attributes;
        for (field, declared) in [("item_attributes", items), ("user_attributes", users)] {
            if declared.len() > MAX_TYPES {
                return Err(Error::invalid(
                    field,
                    format!("{field} has {} entries; at most {MAX_TYPES}", declared.len()),
                ));
            }
            declared.keys().try_for_each(|name| event::validate_name(field, name))?;
        }
        feature::validate(&self.features, items)
    }

    /// An event's signed weight: positive for a like, negative for a dislike, otherwise 0.
    pub fn signal(&self, event_type: &str, value: Option<f32>) -> f32 {
        self.types.get(event_type).map_or(0.0, |declared| declared.signal(value))
    }

    /// Whether an event makes its item popular.
    pub fn counts_as_popular(&self, event_type: &str, value: Option<f32>) -> bool {
        self.types.get(event_type).is_some_and(|declared| declared.makes_popular(value))
    }

    /// Describes the differences between this schema and `new`, one line each.
    pub fn describe_changes(&self, new: &Schema) -> Vec<String> {
        let names: std::collections::BTreeSet<&String> = self.types.keys().chain(new.types.keys()).collect();
        let change = |name: &String| match (self.types.get(name), new.types.get(name)) {
            (Some(old), Some(new)) if old == new => None,
            (Some(old), Some(new)) => Some(format!("{name}: {old} -> {new}")),
            (None, Some(new)) => Some(format!("{name}: new, {new}")),
            (Some(old), None) => Some(format!("{name}: no longer declared, was {old}")),
            (None, None) => None,
        };
        let events = names.into_iter().filter_map(change);
        let items = describe_map_changes("item attribute", &self.attributes.items, &new.attributes.items);
        let users = describe_map_changes("user attribute", &self.attributes.users, &new.attributes.users);
        let features = describe_map_changes("feature", &self.features, &new.features);
        let recording =
            recommendation_store::describe_change(self.recommendations.as_ref(), new.recommendations.as_ref());
        events.chain(items).chain(users).chain(features).chain(recording).collect()
    }
}

/// Types of attributes by name.
pub type AttributeTypes = BTreeMap<String, AttributeType>;

fn describe_map_changes<T: PartialEq + fmt::Display>(
    whose: &str,
    old: &BTreeMap<String, T>,
    new: &BTreeMap<String, T>,
) -> Vec<String> {
    let names: std::collections::BTreeSet<&String> = old.keys().chain(new.keys()).collect();
    let line = |name: &String| match (old.get(name), new.get(name)) {
        (old, new) if old == new => None,
        (Some(old), Some(new)) => Some(format!("{whose} {name}: {old} -> {new}")),
        (_, Some(new)) => Some(format!("{whose} {name}: new, {new}")),
        (Some(old), None) => Some(format!("{whose} {name}: no longer declared, was {old}")),
        (None, None) => None,
    };
    names.into_iter().filter_map(line).collect()
}

/// Checks attributes against what is declared of them.
///
/// # Errors
/// `Invalid`, naming the attribute: `attributes.price`.
pub fn check_attributes<'a>(
    declared: &AttributeTypes,
    given: impl IntoIterator<Item = (&'a String, &'a String)>,
) -> Result<()> {
    given.into_iter().try_for_each(|(name, value)| {
        let Some(Err(why)) = declared.get(name).map(|declared| declared.check(value)) else { return Ok(()) };
        let field = format!("attributes.{name}");
        Err(Error::invalid(field.clone(), format!("{field} {why}; its type is declared in the schema")))
    })
}

impl EventType {
    /// A type without a condition, of weight 1.
    pub fn new(meaning: FeedbackKind, hides: HidePolicy) -> EventType {
        EventType {
            meaning,
            weight: 1.0,
            scale: None,
            likes_from: None,
            dislikes_below: None,
            hides,
            counts_as_popular: meaning == FeedbackKind::Positive,
        }
    }

    /// A type whose values are ratings of a scale.
    pub fn for_rating_scale(scale: RatingScale, hides: HidePolicy) -> EventType {
        EventType {
            scale: Some(scale),
            likes_from: Some(scale.likes_from()),
            dislikes_below: Some(scale.dislikes_below()),
            ..EventType::new(FeedbackKind::Positive, hides)
        }
    }

    /// Whether an event of this type says something by its value alone.
    pub fn is_conditional(&self) -> bool {
        self.likes_from.is_some() || self.dislikes_below.is_some()
    }

    /// See [`Schema::word`].
    pub fn signal(&self, value: Option<f32>) -> f32 {
        match (self.meaning, value) {
            (FeedbackKind::Neutral | FeedbackKind::Impression, _) => 0.0,
            (FeedbackKind::Negative, _) => -self.weight,
            (FeedbackKind::Positive, _) if !self.is_conditional() => self.weight,
            (FeedbackKind::Positive, None) => 0.0,
            (FeedbackKind::Positive, Some(value)) if self.likes_from.is_some_and(|from| value >= from) => self.weight,
            (FeedbackKind::Positive, Some(value)) if self.dislikes_below.is_some_and(|below| value < below) => {
                -self.weight
            }
            (FeedbackKind::Positive, Some(_)) => 0.0,
        }
    }

    /// The period for which an event hides its item. An event made neutral by its value hides nothing.
    pub fn hide_policy(&self, value: Option<f32>) -> HidePolicy {
        if self.is_conditional() && self.signal(value) == 0.0 { HidePolicy::Never } else { self.hides }
    }

    /// Whether an event of `timestamp_ms` hides its item at `now_ms`, and until when; `None` where it does not.
    pub fn hidden_until(&self, value: Option<f32>, timestamp_ms: i64, now_ms: i64) -> Option<i64> {
        let until_ms = match self.hide_policy(value) {
            HidePolicy::Never => return None,
            HidePolicy::Always => i64::MAX,
            HidePolicy::Days(days) => timestamp_ms.saturating_add(i64::from(days) * DAY_MS),
        };
        (until_ms > now_ms).then_some(until_ms)
    }

    fn makes_popular(&self, value: Option<f32>) -> bool {
        self.counts_as_popular && (!self.is_conditional() || self.signal(value) > 0.0)
    }

    fn validate(&self) -> Result<()> {
        if !(self.weight.is_finite() && self.weight > 0.0) {
            return Err(Error::invalid("weight", "weight must be a finite number above 0"));
        }
        if matches!(self.hides, HidePolicy::Days(days) if !(1..=MAX_HIDE_DAYS).contains(&days)) {
            return Err(Error::invalid("hides", format!("hides must be never, always or 1 to {MAX_HIDE_DAYS} days")));
        }
        if let Some(RatingScale { min, max }) = self.scale
            && !(min.is_finite() && max.is_finite() && min < max)
        {
            return Err(Error::invalid("scale", "scale must be two numbers, a minimum and a greater maximum"));
        }
        for (field, threshold) in [("likes_from", self.likes_from), ("dislikes_below", self.dislikes_below)] {
            let Some(threshold) = threshold else { continue };
            if self.meaning != FeedbackKind::Positive {
                let message =
                    format!("{field} needs meaning = \"positive\": it divides a type's likes from its dislikes");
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
                let message = format!("dislikes_below is {below}, above likes_from, which is {from}");
                Err(Error::invalid("dislikes_below", message))
            }
            _ => Ok(()),
        }
    }
}

impl RatingScale {
    /// Whether a value is one of the scale's.
    pub fn contains(&self, value: f32) -> bool {
        (self.min..=self.max).contains(&value)
    }

    /// Whether these are the usual five stars: up to 5, from anything between 0 and 1.
    fn is_five_stars(&self) -> bool {
        self.max == 5.0 && (0.0..=1.0).contains(&self.min)
    }

    /// The value that lies a share of the scale above its beginning.
    fn value_at_fraction(&self, share: f64) -> f32 {
        let (min, max) = (f64::from(self.min), f64::from(self.max));
        (min + share * (max - min)) as f32
    }

    /// The default like threshold: the upper 30 % of the scale, or 3.5 for five stars.
    pub fn likes_from(&self) -> f32 {
        if self.is_five_stars() { 3.5 } else { self.value_at_fraction(0.7) }
    }

    /// The default dislike threshold: the lower 40 % of the scale, or 3.5 for five stars.
    pub fn dislikes_below(&self) -> f32 {
        if self.is_five_stars() { 3.5 } else { self.value_at_fraction(0.4) }
    }

    /// The scale of a sample of ratings, guessed from the least and the greatest; `None` where all are equal or there are none.
    pub fn infer_from_values(values: impl IntoIterator<Item = f32>) -> Option<RatingScale> {
        let (mut min, mut max) = (f32::INFINITY, f32::NEG_INFINITY);
        for value in values.into_iter().filter(|value| value.is_finite()) {
            (min, max) = (min.min(value), max.max(value));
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
    /// The name in files and messages.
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
    /// For a person: `positive from 3.5, negative below 2.5, hides always`.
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
        if self.weight != 1.0 {
            write!(f, ", weight {}", self.weight)?;
        }
        write!(f, ", hides {}", self.hides)?;
        match (self.counts_as_popular, self.meaning == FeedbackKind::Positive) {
            (true, false) => f.write_str(", counts as popular"),
            (false, true) => f.write_str(", does not count as popular"),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests;
