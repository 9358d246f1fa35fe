//! Filters and their meaning. A clause tests one value at a time, so a shard can evaluate any operator over its distinct
//! values without knowing it: a new operator is a [`Test`] here and a line of the [grammar](crate::grammar).

use crate::field::{Field, Operand, Quantity, tags};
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
pub enum Test {
    Exists,
    TextIn(BTreeSet<String>),
    /// The numbers ascend.
    NumberIn(Vec<f64>),
    Compare(Order, f64),
    /// The great-circle distance from a latitude and longitude, compared with kilometres.
    Distance([f64; 2], Order, f64),
    StartsWith(String),
}

impl Test {
    fn holds(&self, text: &str, quantity: Quantity) -> bool {
        match (self, quantity) {
            (Test::Exists, _) => true,
            (Test::TextIn(texts), _) => texts.contains(text),
            (Test::StartsWith(prefix), _) => text.starts_with(prefix),
            (Test::NumberIn(numbers), Quantity::Number(number)) => {
                numbers.get(numbers.partition_point(|other| *other < number)) == Some(&number)
            }
            (Test::Compare(order, bound), Quantity::Number(number)) => order.holds(number, *bound),
            (Test::Distance(from, order, km), Quantity::Place(to)) => order.holds(distance_km(*from, to), *km),
            (Test::NumberIn(_) | Test::Compare(..) | Test::Distance(..), _) => false,
        }
    }
}

/// `<`, `<=`, `>=` or `>`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Order {
    Below,
    AtMost,
    AtLeast,
    Above,
}

impl Order {
    fn holds(self, left: f64, right: f64) -> bool {
        match self {
            Order::Below => left < right,
            Order::AtMost => left <= right,
            Order::AtLeast => left >= right,
            Order::Above => left > right,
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
pub struct Clause {
    pub operand: Operand,
    pub test: Test,
}

impl Clause {
    /// Tests one of the field's [texts](Field::texts).
    pub fn holds(&self, text: &str, quantity: Quantity) -> bool {
        match self.operand.is_tags {
            true => tags(text).any(|tag| self.test.holds(tag, Quantity::None)),
            false => self.test.holds(text, quantity),
        }
    }
}

/// A step of a filter in postfix order.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Postfix {
    Clause(Clause),
    Not,
    And,
    Or,
}

/// A Boolean expression over clauses, combined with `&`, `|` and `!`. The default allows every item.
///
/// It is flat, so that neither decoding nor evaluating it recurses.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Filter(Vec<Postfix>);

impl Filter {
    /// A filter of one clause.
    pub fn new(operand: Operand, test: Test) -> Filter {
        Filter(vec![Postfix::Clause(Clause { operand, test })])
    }

    /// Allows only these items.
    pub fn among<'a>(ids: impl IntoIterator<Item = &'a ItemId>) -> Filter {
        let ids = ids.into_iter().map(ToString::to_string).collect();
        Filter::new(Operand { field: Field::Id, is_tags: false }, Test::TextIn(ids))
    }

    /// Whether it has no clause.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The field of each clause.
    pub fn fields(&self) -> impl Iterator<Item = &Field> {
        self.0.iter().filter_map(|step| match step {
            Postfix::Clause(clause) => Some(&clause.operand.field),
            Postfix::Not | Postfix::And | Postfix::Or => None,
        })
    }

    /// Whether it needs more than an item's metadata.
    pub fn reads_popularity(&self) -> bool {
        self.fields().any(|field| *field == Field::Popularity)
    }

    /// Evaluates it for one item (`bool`) or for many (a bitmap); `None` if it has no clause.
    pub fn evaluate<T>(&self, mut of: impl FnMut(&Clause) -> T) -> Option<T>
    where
        T: Not<Output = T> + BitAnd<Output = T> + BitOr<Output = T>,
    {
        let Ok(value) = self.try_evaluate(|clause| Ok::<T, Infallible>(of(clause)));
        value
    }

    /// Like [`Filter::evaluate`], but stops at the first clause for which `of` fails.
    pub fn try_evaluate<T, E>(&self, mut of: impl FnMut(&Clause) -> Result<T, E>) -> Result<Option<T>, E>
    where
        T: Not<Output = T> + BitAnd<Output = T> + BitOr<Output = T>,
    {
        let mut stack: Vec<T> = Vec::new();
        for step in &self.0 {
            let value = match step {
                Postfix::Clause(clause) => Some(of(clause)?),
                Postfix::Not => stack.pop().map(T::not),
                Postfix::And => stack.pop().zip(stack.pop()).map(|(right, left)| left & right),
                Postfix::Or => stack.pop().zip(stack.pop()).map(|(right, left)| left | right),
            };
            let Some(value) = value else { return Ok(None) };
            stack.push(value);
        }
        Ok(stack.pop())
    }

    /// Whether it allows an item of this popularity.
    pub fn allows(&self, item: &Item, popularity: f32) -> bool {
        let holds = |clause: &Clause| match &clause.operand.field {
            Field::Popularity => clause.holds("", Quantity::Number(popularity.into())),
            field => field.texts(item).iter().any(|text| clause.holds(text, Quantity::of(text))),
        };
        self.evaluate(holds).unwrap_or(true)
    }

    fn then(mut self, other: Filter, step: Postfix) -> Filter {
        self.0.extend(other.0.into_iter().chain([step]));
        self
    }
}

impl BitAnd for Filter {
    type Output = Filter;

    fn bitand(self, other: Filter) -> Filter {
        match (self.is_empty(), other.is_empty()) {
            (true, _) => other,
            (_, true) => self,
            _ => self.then(other, Postfix::And),
        }
    }
}

impl BitOr for Filter {
    type Output = Filter;

    fn bitor(self, other: Filter) -> Filter {
        if self.is_empty() || other.is_empty() { Filter::default() } else { self.then(other, Postfix::Or) }
    }
}

impl Not for Filter {
    type Output = Filter;

    fn not(self) -> Filter {
        if self.is_empty() { Filter::among([]) } else { self.then(Filter::default(), Postfix::Not) }
    }
}

/// The part of steering that runs in a shard's scan.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Selection {
    pub filter: Filter,
    /// Factors for the scores of the items that each filter allows.
    pub boosts: Vec<(Filter, f32)>,
}

impl Selection {
    /// The field of each clause, those of boosts included.
    pub fn fields(&self) -> impl Iterator<Item = &Field> {
        self.filter.fields().chain(self.boosts.iter().flat_map(|(filter, _)| filter.fields()))
    }

    /// The same boosts, among the items that `filter` allows too.
    pub fn narrowed(&self, filter: Filter) -> Selection {
        Selection { filter: self.filter.clone() & filter, boosts: self.boosts.clone() }
    }
}

/// Applies a boost. A negative score is divided, so that a factor above 1 never lowers an item.
pub fn boosted(score: f32, factor: f32) -> f32 {
    (if score < 0.0 { score / factor } else { score * factor }).clamp(f32::MIN, f32::MAX)
}
