//! Filters and their meaning. A clause tests one value at a time, so a shard can evaluate any operator over its distinct
//! values without knowing it: a new operator is a [`Predicate`] here and a line of the [grammar](crate::grammar).

use crate::field::{FieldOperand, ItemField, NumericValue, split_tags};
use docent_types::ItemId;
use docent_types::item::Item;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::ops::{BitAnd, BitOr, Not};

/// The IUGG's mean radius.
const EARTH_RADIUS_KM: f64 = 6_371.008_8;

/// A condition on one value.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Predicate {
    Exists,
    TextIn(BTreeSet<String>),
    /// The numbers ascend.
    NumberIn(Vec<f64>),
    Compare(ComparisonOperator, f64),
    /// The great-circle distance from a latitude and longitude, compared with kilometres.
    Distance([f64; 2], ComparisonOperator, f64),
    StartsWith(String),
}

impl Predicate {
    fn matches(&self, text: &str, quantity: NumericValue) -> bool {
        match (self, quantity) {
            (Predicate::Exists, _) => true,
            (Predicate::TextIn(texts), _) => texts.contains(text),
            (Predicate::StartsWith(prefix), _) => text.starts_with(prefix),
            (Predicate::NumberIn(numbers), NumericValue::Number(number)) => {
                numbers.get(numbers.partition_point(|other| *other < number)) == Some(&number)
            }
            (Predicate::Compare(order, bound), NumericValue::Number(number)) => order.evaluate(number, *bound),
            (Predicate::Distance(from, order, km), NumericValue::Location(to)) => {
                order.evaluate(distance_km(*from, to), *km)
            }
            (Predicate::NumberIn(_) | Predicate::Compare(..) | Predicate::Distance(..), _) => false,
        }
    }
}

/// `<`, `<=`, `>=` or `>`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ComparisonOperator {
    Less,
    LessOrEqual,
    GreaterOrEqual,
    Greater,
}

impl ComparisonOperator {
    fn evaluate(self, left: f64, right: f64) -> bool {
        match self {
            ComparisonOperator::Less => left < right,
            ComparisonOperator::LessOrEqual => left <= right,
            ComparisonOperator::GreaterOrEqual => left >= right,
            ComparisonOperator::Greater => left > right,
        }
    }
}

/// The haversine formula; within 0.5 % of the distance on the ellipsoid.
fn distance_km(from: [f64; 2], to: [f64; 2]) -> f64 {
    let haversine = |axis: usize| ((to[axis] - from[axis]).to_radians() / 2.0).sin().powi(2);
    let central = haversine(0) + from[0].to_radians().cos() * to[0].to_radians().cos() * haversine(1);
    2.0 * EARTH_RADIUS_KM * central.min(1.0).sqrt().asin()
}

/// True of an item if any of its values passes the test, and so false of an item without a value.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FilterClause {
    pub operand: FieldOperand,
    pub predicate: Predicate,
}

impl FilterClause {
    /// Tests one of the field's [texts](Field::texts).
    pub fn matches(&self, text: &str, quantity: NumericValue) -> bool {
        match self.operand.is_tags {
            true => split_tags(text).any(|tag| self.predicate.matches(tag, NumericValue::None)),
            false => self.predicate.matches(text, quantity),
        }
    }
}

/// A step of a filter in postfix order.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum PostfixStep {
    Clause(FilterClause),
    Not,
    And,
    Or,
}

/// A Boolean expression over clauses, combined with `&`, `|` and `!`. The default allows every item.
///
/// It is flat, so that neither decoding nor evaluating it recurses.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ItemFilter(Vec<PostfixStep>);

impl ItemFilter {
    /// A filter of one clause.
    pub fn new(operand: FieldOperand, test: Predicate) -> ItemFilter {
        ItemFilter(vec![PostfixStep::Clause(FilterClause { operand, predicate: test })])
    }

    /// Allows only these items.
    pub fn from_item_ids<'a>(ids: impl IntoIterator<Item = &'a ItemId>) -> ItemFilter {
        let ids = ids.into_iter().map(ToString::to_string).collect();
        ItemFilter::new(FieldOperand { field: ItemField::Id, is_tags: false }, Predicate::TextIn(ids))
    }

    /// Whether it has no clause.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The field of each clause.
    pub fn fields(&self) -> impl Iterator<Item = &ItemField> {
        self.0.iter().filter_map(|step| match step {
            PostfixStep::Clause(clause) => Some(&clause.operand.field),
            PostfixStep::Not | PostfixStep::And | PostfixStep::Or => None,
        })
    }

    /// Whether it needs more than an item's metadata.
    pub fn reads_popularity(&self) -> bool {
        self.fields().any(|field| *field == ItemField::Popularity)
    }

    /// Evaluates it for one item (`bool`) or for many (a bitmap); `None` if it has no clause.
    pub fn evaluate<T>(&self, mut of: impl FnMut(&FilterClause) -> T) -> Option<T>
    where
        T: Not<Output = T> + BitAnd<Output = T> + BitOr<Output = T>,
    {
        let Ok(value) = self.try_evaluate(|clause| Ok::<T, Infallible>(of(clause)));
        value
    }

    /// Like [`ItemFilter::evaluate`], but stops at the first clause for which `of` fails.
    pub fn try_evaluate<T, E>(&self, mut of: impl FnMut(&FilterClause) -> Result<T, E>) -> Result<Option<T>, E>
    where
        T: Not<Output = T> + BitAnd<Output = T> + BitOr<Output = T>,
    {
        let mut stack: Vec<T> = Vec::new();
        for step in &self.0 {
            let value = match step {
                PostfixStep::Clause(clause) => Some(of(clause)?),
                PostfixStep::Not => stack.pop().map(T::not),
                PostfixStep::And => stack.pop().zip(stack.pop()).map(|(right, left)| left & right),
                PostfixStep::Or => stack.pop().zip(stack.pop()).map(|(right, left)| left | right),
            };
            let Some(value) = value else { return Ok(None) };
            stack.push(value);
        }
        Ok(stack.pop())
    }

    /// Whether it allows an item of this popularity.
    pub fn allows(&self, item: &Item, popularity: f32) -> bool {
        let holds = |clause: &FilterClause| match &clause.operand.field {
            ItemField::Popularity => clause.matches("", NumericValue::Number(popularity.into())),
            field => field.text_values(item).iter().any(|text| clause.matches(text, NumericValue::parse(text))),
        };
        self.evaluate(holds).unwrap_or(true)
    }

    fn combine(mut self, other: ItemFilter, step: PostfixStep) -> ItemFilter {
        self.0.extend(other.0.into_iter().chain([step]));
        self
    }
}

impl BitAnd for ItemFilter {
    type Output = ItemFilter;

    fn bitand(self, other: ItemFilter) -> ItemFilter {
        match (self.is_empty(), other.is_empty()) {
            (true, _) => other,
            (_, true) => self,
            _ => self.combine(other, PostfixStep::And),
        }
    }
}

impl BitOr for ItemFilter {
    type Output = ItemFilter;

    fn bitor(self, other: ItemFilter) -> ItemFilter {
        if self.is_empty() || other.is_empty() { ItemFilter::default() } else { self.combine(other, PostfixStep::Or) }
    }
}

impl Not for ItemFilter {
    type Output = ItemFilter;

    fn not(self) -> ItemFilter {
        if self.is_empty() {
            ItemFilter::from_item_ids([])
        } else {
            self.combine(ItemFilter::default(), PostfixStep::Not)
        }
    }
}

/// The part of steering that runs in a shard's scan.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ScanFilter {
    pub filter: ItemFilter,
    /// Factors for the scores of the items that each filter allows.
    pub boosts: Vec<(ItemFilter, f32)>,
}

impl ScanFilter {
    /// The field of each clause, those of boosts included.
    pub fn fields(&self) -> impl Iterator<Item = &ItemField> {
        self.filter.fields().chain(self.boosts.iter().flat_map(|(filter, _)| filter.fields()))
    }

    /// The same boosts, among the items that `filter` allows too.
    pub fn with_additional_filter(&self, filter: ItemFilter) -> ScanFilter {
        ScanFilter { filter: self.filter.clone() & filter, boosts: self.boosts.clone() }
    }
}

/// Applies a boost. A negative score is divided, so that a factor above 1 never lowers an item.
pub fn apply_boost(score: f32, factor: f32) -> f32 {
    (if score < 0.0 { score / factor } else { score * factor }).clamp(f32::MIN, f32::MAX)
}
