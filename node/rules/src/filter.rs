//! Compiled filters and their evaluation.
//!
//! A clause tests one value at a time, so a shard can evaluate any operator over its distinct values without knowing
//! the operator. A new operator needs only a [`Predicate`] here and a rule in the [grammar](crate::grammar).
//! [`Predicate::OnlyTextIn`] is the exception, because it concerns all values of an item.

use crate::field::{FieldOperand, ItemField, NumericValue, split_tags};
use docent_types::ItemId;
use docent_types::history_items::HistorySelector;
use docent_types::item::Item;
use docent_types::schema::AttributeTypes;
use docent_types::schema::attribute::AttributeType;
use docent_types::store_row::STORE_CODE;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::ops::{BitAnd, BitOr, Not};

/// The mean radius of the Earth, as defined by the IUGG.
const EARTH_RADIUS_KM: f64 = 6_371.008_8;

/// A condition on one value.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Predicate {
    Exists,
    TextIn(BTreeSet<String>),
    /// The numbers must be sorted in ascending order.
    NumberIn(Vec<f64>),
    Compare(ComparisonOperator, f64),
    /// Compares the great-circle distance from a latitude and longitude with a number of kilometres.
    Distance([f64; 2], ComparisonOperator, f64),
    StartsWith(String),
    /// A comparison with the user attribute of this name. It is false until the user's value
    /// [replaces it](crate::references).
    User(String, ReferenceComparison),
    /// The item has at least one value, and none outside this set.
    OnlyTextIn(BTreeSet<String>),
    /// Like `User`, for a field of the viewed item.
    ViewedItem(ViewedItemValue, ReferenceComparison),
    /// Like `User`, for the ids of the items in the user's history.
    History(HistorySelector, ReferenceComparison),
    /// The value is one of these paths, or continues one with further levels.
    Under(BTreeSet<String>),
    /// Each of these words is among the terms of the value, which are separated by spaces.
    HasWords(BTreeSet<String>),
}

/// A value of the viewed item, written `item.NAME * factor + offset`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ViewedItemValue {
    /// The field's name as it was written, for [`ItemField::from_name`].
    pub name: String,
    pub factor: f64,
    /// A plain number, or milliseconds for a time.
    pub offset: f64,
}

/// How a value is compared with one that a rule [refers to](crate::references).
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum ReferenceComparison {
    /// The value equals the other text, or one of the tags in it.
    TextIn,
    /// The value equals one of the other numbers or times.
    NumberIn,
    Compare(ComparisonOperator),
    /// Compares the distance from the other location with a number of kilometres.
    Distance(ComparisonOperator, f64),
    /// Becomes [`Predicate::OnlyTextIn`].
    OnlyTextIn,
}

impl Predicate {
    pub(crate) fn matches(&self, text: &str, numeric_value: NumericValue) -> bool {
        match (self, numeric_value) {
            (Predicate::Exists, _) => true,
            (Predicate::TextIn(texts) | Predicate::OnlyTextIn(texts), _) => texts.contains(text),
            (Predicate::StartsWith(prefix), _) => text.starts_with(prefix),
            (Predicate::HasWords(words), _) => {
                words.iter().all(|word| text.split(' ').any(|term| term == word.as_str()))
            }
            (Predicate::Under(paths), _) => is_under(text, paths),
            (Predicate::NumberIn(numbers), NumericValue::Number(number)) => {
                numbers.get(numbers.partition_point(|other| *other < number)) == Some(&number)
            }
            (Predicate::Compare(operator, bound), NumericValue::Number(number)) => operator.evaluate(number, *bound),
            (Predicate::Distance(from, operator, km), NumericValue::Location(to)) => {
                operator.evaluate(distance_km(*from, to), *km)
            }
            (Predicate::NumberIn(_) | Predicate::Compare(..) | Predicate::Distance(..), _) => false,
            (Predicate::User(..) | Predicate::ViewedItem(..) | Predicate::History(..), _) => false,
        }
    }
}

/// Returns true if `path` or one of its ancestors is in `ancestors`. A slash separates levels only in a path without
/// `>`, because `Men > Shirts/Tops` has two.
fn is_under(path: &str, ancestors: &BTreeSet<String>) -> bool {
    let separator = if path.contains('>') { '>' } else { '/' };
    ancestors.contains(path) || path.match_indices(separator).any(|(end, _)| ancestors.contains(path[..end].trim_end()))
}

/// One of the comparisons `<`, `<=`, `>=` and `>`.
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

/// Returns the distance between two points, each a latitude and longitude in degrees. The haversine formula that it
/// uses is within 0.5 % of the distance on the ellipsoid.
pub(crate) fn distance_km(from: [f64; 2], to: [f64; 2]) -> f64 {
    let haversine = |axis: usize| ((to[axis] - from[axis]).to_radians() / 2.0).sin().powi(2);
    let central = haversine(0) + from[0].to_radians().cos() * to[0].to_radians().cos() * haversine(1);
    2.0 * EARTH_RADIUS_KM * central.min(1.0).sqrt().asin()
}

/// A test of one field. An item passes if any of its values satisfies the predicate, so an item without a value fails.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FilterClause {
    pub operand: FieldOperand,
    pub predicate: Predicate,
}

impl FilterClause {
    fn required_store(&self) -> Option<&str> {
        match (&self.operand.field, &self.predicate) {
            (ItemField::Attribute(name), Predicate::TextIn(codes)) if name == STORE_CODE && codes.len() == 1 => {
                codes.first().map(String::as_str)
            }
            _ => None,
        }
    }

    /// Tests an item, given all of its [values](ItemField::text_values) for the field.
    pub fn matches_values<'a>(&self, mut texts: impl Iterator<Item = &'a str>) -> bool {
        match &self.predicate {
            Predicate::OnlyTextIn(allowed) if self.operand.is_tags => has_only(texts.flat_map(split_tags), allowed),
            Predicate::OnlyTextIn(allowed) => has_only(texts, allowed),
            _ => texts.any(|text| self.matches(text, NumericValue::parse(text))),
        }
    }

    /// Tests one of the field's [values](ItemField::text_values). `numeric_value` must be [`NumericValue::parse`] of
    /// `text`, which shards compute once and keep.
    pub fn matches(&self, text: &str, numeric_value: NumericValue) -> bool {
        if self.operand.is_tags {
            split_tags(text).any(|tag| self.predicate.matches(tag, NumericValue::None))
        } else {
            self.predicate.matches(text, numeric_value)
        }
    }
}

fn has_only<'a>(texts: impl Iterator<Item = &'a str>, allowed: &BTreeSet<String>) -> bool {
    let mut texts = texts.peekable();
    texts.peek().is_some() && texts.all(|text| allowed.contains(text))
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
/// It is stored in postfix order, so that neither decoding nor evaluation recurses, however deeply it is nested.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ItemFilter(Vec<PostfixStep>);

impl ItemFilter {
    /// Creates a filter with one clause.
    pub fn new(operand: FieldOperand, predicate: Predicate) -> ItemFilter {
        ItemFilter(vec![PostfixStep::Clause(FilterClause { operand, predicate })])
    }

    /// Creates a filter that allows only these items.
    pub fn from_item_ids<'a>(ids: impl IntoIterator<Item = &'a ItemId>) -> ItemFilter {
        let ids = ids.into_iter().map(ToString::to_string).collect();
        ItemFilter::new(FieldOperand { field: ItemField::Id, is_tags: false }, Predicate::TextIn(ids))
    }

    /// Creates a filter that allows only the items of this category.
    pub fn from_category(category: &str) -> ItemFilter {
        let operand = FieldOperand { field: ItemField::Category, is_tags: false };
        ItemFilter::new(operand, Predicate::TextIn([category.to_owned()].into()))
    }

    /// Creates a filter that allows only the items that this store lists.
    pub fn from_store(store_code: &str) -> ItemFilter {
        let operand = FieldOperand { field: ItemField::from_name(STORE_CODE), is_tags: false };
        ItemFilter::new(operand, Predicate::TextIn([store_code.to_owned()].into()))
    }

    /// Returns the store that the filter *selects*, by requiring `store_code == "CODE"` of every item. All rules then
    /// see that store's attributes. Of several, the first is selected, and its items fail the other clauses.
    pub fn selected_store(&self) -> Option<&str> {
        let mut stack: Vec<Option<&str>> = Vec::new();
        for step in &self.0 {
            match step {
                PostfixStep::Clause(clause) => stack.push(clause.required_store()),
                PostfixStep::Not => *stack.last_mut()? = None,
                PostfixStep::And | PostfixStep::Or => {
                    let right = stack.pop()?;
                    let left = stack.pop()?;
                    stack.push(if *step == PostfixStep::And { left.or(right) } else { None });
                }
            }
        }
        stack.pop()?
    }

    /// Creates a filter that allows the items with more likes than dislikes.
    pub fn positive_popularity() -> ItemFilter {
        let popularity = FieldOperand { field: ItemField::Popularity, is_tags: false };
        ItemFilter::new(popularity, Predicate::Compare(ComparisonOperator::Greater, 0.0))
    }

    /// Returns true if the filter has no clause, and so allows every item.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the field of each clause.
    pub fn fields(&self) -> impl Iterator<Item = &ItemField> {
        self.clauses().map(|clause| &clause.operand.field)
    }

    pub(crate) fn clauses(&self) -> impl Iterator<Item = &FilterClause> {
        self.0.iter().filter_map(|step| match step {
            PostfixStep::Clause(clause) => Some(clause),
            PostfixStep::Not | PostfixStep::And | PostfixStep::Or => None,
        })
    }

    /// Returns this filter with each clause replaced by the result of `replace`, which must have a clause.
    pub(crate) fn replace_clauses<E>(
        &self,
        replace: impl Fn(&FilterClause) -> Result<ItemFilter, E>,
    ) -> Result<ItemFilter, E> {
        let mut steps = Vec::with_capacity(self.0.len());
        for step in &self.0 {
            match step {
                PostfixStep::Clause(clause) => steps.extend(replace(clause)?.0),
                operator => steps.push(operator.clone()),
            }
        }
        Ok(ItemFilter(steps))
    }

    /// Passes each text with which an attribute of the type `user` is compared through `replace`.
    pub(crate) fn replace_user_ids(
        &mut self,
        declared: &AttributeTypes,
        replace: &impl Fn(&str) -> docent_types::Result<String>,
    ) -> docent_types::Result<()> {
        for step in &mut self.0 {
            if let PostfixStep::Clause(FilterClause { operand, predicate }) = step
                && let Predicate::TextIn(texts) | Predicate::OnlyTextIn(texts) = predicate
                && operand.field.value_type(declared) == Some(AttributeType::User)
            {
                *texts = texts.iter().map(|text| replace(text)).collect::<docent_types::Result<_>>()?;
            }
        }
        Ok(())
    }

    /// Returns true if the filter reads popularity, so that an item's metadata is not enough to evaluate it.
    pub fn reads_popularity(&self) -> bool {
        self.fields().any(|field| *field == ItemField::Popularity)
    }

    /// Evaluates the filter for one item (`T` is `bool`) or for many (`T` is a bitmap). Returns `None` if it has no
    /// clause.
    pub fn evaluate<T>(&self, mut evaluate_clause: impl FnMut(&FilterClause) -> T) -> Option<T>
    where
        T: Not<Output = T> + BitAnd<Output = T> + BitOr<Output = T>,
    {
        let Ok(value) = self.try_evaluate(|clause| Ok::<T, Infallible>(evaluate_clause(clause)));
        value
    }

    /// Like [`ItemFilter::evaluate`], but stops at the first clause for which `evaluate_clause` fails.
    pub fn try_evaluate<T, E>(
        &self,
        mut evaluate_clause: impl FnMut(&FilterClause) -> Result<T, E>,
    ) -> Result<Option<T>, E>
    where
        T: Not<Output = T> + BitAnd<Output = T> + BitOr<Output = T>,
    {
        let mut stack: Vec<T> = Vec::new();
        for step in &self.0 {
            let value = match step {
                PostfixStep::Clause(clause) => Some(evaluate_clause(clause)?),
                PostfixStep::Not => stack.pop().map(T::not),
                PostfixStep::And => stack.pop().zip(stack.pop()).map(|(right, left)| left & right),
                PostfixStep::Or => stack.pop().zip(stack.pop()).map(|(right, left)| left | right),
            };
            // A missing operand means that the filter is malformed. The operators of this type never build such a
            // filter.
            let Some(value) = value else { return Ok(None) };
            stack.push(value);
        }
        Ok(stack.pop())
    }

    /// Returns true if the filter allows an item that has this metadata and popularity.
    pub fn allows(&self, item: &Item, popularity: f32) -> bool {
        let verdict = self.evaluate(|clause| match &clause.operand.field {
            ItemField::Popularity => clause.matches("", NumericValue::Number(popularity.into())),
            field => clause.matches_values(field.text_values(item).iter().map(|text| &**text)),
        });
        verdict.unwrap_or(true)
    }

    fn combine(mut self, other: ItemFilter, step: PostfixStep) -> ItemFilter {
        self.0.extend(other.0.into_iter().chain([step]));
        self
    }
}

impl BitAnd for ItemFilter {
    type Output = ItemFilter;

    fn bitand(self, other: ItemFilter) -> ItemFilter {
        if self.is_empty() {
            other
        } else if other.is_empty() {
            self
        } else {
            self.combine(other, PostfixStep::And)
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

/// The business rules that run inside a shard's scan.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ScanFilter {
    pub filter: ItemFilter,
    /// Each boost's filter, and the factor for the odds of the items that it allows.
    pub boosts: Vec<(ItemFilter, f32)>,
}

impl ScanFilter {
    /// Returns the field of each clause, including the clauses of boosts.
    pub fn fields(&self) -> impl Iterator<Item = &ItemField> {
        self.filter.fields().chain(self.boosts.iter().flat_map(|(filter, _)| filter.fields()))
    }

    /// Returns a copy that allows only the items that also pass `filter`. The boosts stay the same.
    pub fn with_additional_filter(&self, filter: ItemFilter) -> ScanFilter {
        ScanFilter { filter: self.filter.clone() & filter, boosts: self.boosts.clone() }
    }
}
