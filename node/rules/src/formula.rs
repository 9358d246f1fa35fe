//! Formulas, which compute a boost's factor from an item's values. See `docs/design/serving.md#boost-formulas`.
//!
//! A formula is stored in postfix order and evaluated for a batch of items at once, so each field is read and parsed
//! once however often it is named. NaN stands for a missing value.

use crate::field::{ItemField, NumericValue};
use crate::filter::{FilterClause, ItemFilter, Predicate, distance_km};
use docent_types::item::Item;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

/// The maximum number of values, conditions and operations in a formula.
pub const MAX_FORMULA_STEPS: usize = 128;
/// A result outside this range becomes its nearest end. It is wide enough for prices in any currency.
pub const FORMULA_FACTORS: RangeInclusive<f32> = 1e-9..=1e9;
/// The maximum number of items in a batch. A condition has one bit for each.
pub const FORMULA_BATCH_ITEMS: usize = u64::BITS as usize;
pub(crate) const MS_PER_DAY: f64 = 86_400_000.0;

/// One number for each item of a batch.
type BatchNumbers = [f64; FORMULA_BATCH_ITEMS];

/// An arithmetic expression over the fields of an item, the user and the viewed item.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct BoostFormula {
    pub(crate) steps: Vec<FormulaStep>,
}

/// A step of a formula in postfix order.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum FormulaStep {
    Constant(f64),
    Number(ItemField),
    /// The days from the field's time to that of the request.
    Age(ItemField),
    /// The kilometres between two places.
    Distance([ItemField; 2]),
    Unary(UnaryOperator),
    Binary(BinaryOperator),
    /// Chooses the first of two operands for the items that pass the filter, and the second for the others.
    If(ItemFilter),
}

/// A function of one number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum UnaryOperator {
    Negate,
    Abs,
    Log,
    Sqrt,
}

impl UnaryOperator {
    fn apply(self, value: f64) -> f64 {
        finite_or_missing(match self {
            UnaryOperator::Negate => -value,
            UnaryOperator::Abs => value.abs(),
            UnaryOperator::Log => value.ln(),
            UnaryOperator::Sqrt => value.sqrt(),
        })
    }
}

/// A function of two numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BinaryOperator {
    Add,
    Subtract,
    Multiply,
    Divide,
    Min,
    Max,
    Power,
    /// Is 1 if the left operand is 0, and halves each time that its magnitude grows by the right one.
    Decay,
    /// The left operand, or the right one if that is missing.
    Default,
}

impl BinaryOperator {
    fn apply(self, left: f64, right: f64) -> f64 {
        finite_or_missing(match self {
            BinaryOperator::Default if left.is_nan() => right,
            BinaryOperator::Default => left,
            // `min`, `max` and `powf` would otherwise hide a missing operand.
            _ if left.is_nan() || right.is_nan() => f64::NAN,
            BinaryOperator::Add => left + right,
            BinaryOperator::Subtract => left - right,
            BinaryOperator::Multiply => left * right,
            BinaryOperator::Divide => left / right,
            BinaryOperator::Min => left.min(right),
            BinaryOperator::Max => left.max(right),
            BinaryOperator::Power => left.powf(right),
            BinaryOperator::Decay => (-(left / right).abs()).exp2(),
        })
    }
}

/// Without this, a division by a price of 0 would put that item first.
fn finite_or_missing(value: f64) -> f64 {
    if value.is_finite() { value } else { f64::NAN }
}

/// A value that one item of a batch has for a field.
#[derive(Clone, Debug)]
pub struct BatchValue<'a> {
    /// The item's index in the batch.
    index: usize,
    text: Cow<'a, str>,
    numeric_value: NumericValue,
}

impl<'a> BatchValue<'a> {
    /// Parses one of the [values](ItemField::text_values) of the item at `index`.
    pub fn from_text(index: usize, text: impl Into<Cow<'a, str>>) -> BatchValue<'a> {
        let text = text.into();
        BatchValue { index, numeric_value: NumericValue::parse(&text), text }
    }

    /// Like [`Self::from_text`], for a text that has already been parsed as `number`.
    pub fn from_number(index: usize, text: &'a str, number: f64) -> BatchValue<'a> {
        BatchValue { index, text: text.into(), numeric_value: NumericValue::Number(number) }
    }

    /// Creates the value of [`ItemField::Popularity`] for the item at `index`.
    pub fn from_popularity(index: usize, popularity: f32) -> BatchValue<'a> {
        BatchValue::from_number(index, "", popularity.into())
    }
}

impl BoostFormula {
    /// Returns the formula that applies `step` to the results of `operands`.
    pub(crate) fn new(step: FormulaStep, operands: impl IntoIterator<Item = BoostFormula>) -> BoostFormula {
        let mut operands = operands.into_iter();
        let mut steps = operands.next().map(|first| first.steps).unwrap_or_default();
        steps.extend(operands.flat_map(|operand| operand.steps));
        steps.push(step);
        BoostFormula { steps }
    }

    /// Joins operands from left to right, as in `a - b + c`.
    pub(crate) fn chain(self, rest: impl IntoIterator<Item = (BinaryOperator, BoostFormula)>) -> BoostFormula {
        rest.into_iter()
            .fold(self, |left, (operator, right)| BoostFormula::new(FormulaStep::Binary(operator), [left, right]))
    }

    /// Returns all fields that the formula reads.
    pub fn fields(&self) -> BTreeSet<&ItemField> {
        self.numeric_fields().chain(self.clauses().map(|clause| &clause.operand.field)).collect()
    }

    /// Returns the fields that are named outside of conditions.
    pub(crate) fn numeric_fields(&self) -> impl Iterator<Item = &ItemField> {
        self.steps.iter().flat_map(|step| match step {
            FormulaStep::Number(field) | FormulaStep::Age(field) => std::slice::from_ref(field),
            FormulaStep::Distance(fields) => fields.as_slice(),
            _ => &[],
        })
    }

    pub(crate) fn numeric_fields_mut(&mut self) -> impl Iterator<Item = &mut ItemField> {
        self.steps.iter_mut().flat_map(|step| match step {
            FormulaStep::Number(field) | FormulaStep::Age(field) => std::slice::from_mut(field),
            FormulaStep::Distance(fields) => fields.as_mut_slice(),
            _ => &mut [],
        })
    }

    /// Returns the clauses of all conditions.
    pub fn clauses(&self) -> impl Iterator<Item = &FilterClause> {
        let conditions = self.steps.iter().filter_map(|step| match step {
            FormulaStep::If(condition) => Some(condition),
            _ => None,
        });
        conditions.flat_map(ItemFilter::clauses)
    }

    pub(crate) fn conditions_mut(&mut self) -> impl Iterator<Item = &mut ItemFilter> {
        self.steps.iter_mut().filter_map(|step| match step {
            FormulaStep::If(condition) => Some(condition),
            _ => None,
        })
    }

    pub(crate) fn conditions(&self) -> impl Iterator<Item = &ItemFilter> {
        self.steps.iter().filter_map(|step| match step {
            FormulaStep::If(condition) => Some(condition),
            _ => None,
        })
    }

    /// Returns the factor of an item that has this metadata and popularity, or `None` if the result is missing.
    pub fn factor(&self, item: &Item, popularity: f32, request_ms: i64) -> Option<f32> {
        let factors = self.factors(1, request_ms, |field| match field {
            ItemField::Popularity => vec![BatchValue::from_popularity(0, popularity)],
            _ => field.text_values(item).into_iter().map(|text| BatchValue::from_text(0, text)).collect(),
        });
        factors[0]
    }

    /// Like [`Self::factor`], for a batch of at most [`FORMULA_BATCH_ITEMS`] items. `read_field` returns all their
    /// values for a field, in the order of the items.
    pub fn factors<'a>(
        &'a self,
        item_count: usize,
        request_ms: i64,
        read_field: impl Fn(&ItemField) -> Vec<BatchValue<'a>>,
    ) -> Vec<Option<f32>> {
        let mut values = BTreeMap::new();
        for field in self.fields() {
            let field_values = if let ItemField::Literal(text) = field {
                let shared = BatchValue::from_text(0, text);
                (0..item_count).map(|index| BatchValue { index, ..shared.clone() }).collect()
            } else {
                read_field(field)
            };
            values.insert(field, field_values);
        }
        let batch = FormulaInputs { item_count, request_ms, values };
        let results = batch.evaluate(&self.steps).unwrap_or([f64::NAN; FORMULA_BATCH_ITEMS]);
        results[..item_count].iter().copied().map(to_factor).collect()
    }
}

fn to_factor(result: f64) -> Option<f32> {
    (!result.is_nan()).then(|| (result as f32).clamp(*FORMULA_FACTORS.start(), *FORMULA_FACTORS.end()))
}

/// The inputs of a formula for a batch of items.
struct FormulaInputs<'a> {
    item_count: usize,
    request_ms: i64,
    values: BTreeMap<&'a ItemField, Vec<BatchValue<'a>>>,
}

impl FormulaInputs<'_> {
    /// Returns `None` if an operand is lacking, which it never is in a formula from the parser.
    fn evaluate(&self, steps: &[FormulaStep]) -> Option<BatchNumbers> {
        let mut stack: Vec<BatchNumbers> = Vec::new();
        for step in steps {
            match step {
                FormulaStep::Constant(number) => stack.push([*number; FORMULA_BATCH_ITEMS]),
                FormulaStep::Number(field) => stack.push(self.numbers(field)),
                FormulaStep::Age(field) => {
                    stack.push(self.numbers(field).map(|time_ms| (self.request_ms as f64 - time_ms) / MS_PER_DAY));
                }
                FormulaStep::Distance([from, to]) => stack.push(self.distances(from, to)),
                FormulaStep::Unary(operator) => {
                    for value in &mut stack.last_mut()?[..self.item_count] {
                        *value = operator.apply(*value);
                    }
                }
                FormulaStep::Binary(operator) => {
                    let right = stack.pop()?;
                    for (left, right) in stack.last_mut()?.iter_mut().zip(&right[..self.item_count]) {
                        *left = operator.apply(*left, *right);
                    }
                }
                FormulaStep::If(condition) => {
                    let passing = condition.evaluate(|clause| self.matching_bits(clause))?;
                    let otherwise = stack.pop()?;
                    for (index, value) in stack.last_mut()?.iter_mut().enumerate() {
                        if passing & (1 << index) == 0 {
                            *value = otherwise[index];
                        }
                    }
                }
            }
        }
        stack.pop()
    }

    fn numbers(&self, field: &ItemField) -> BatchNumbers {
        let mut numbers = [f64::NAN; FORMULA_BATCH_ITEMS];
        for value in &self.values[field] {
            if let NumericValue::Number(number) = value.numeric_value {
                numbers[value.index] = number;
            }
        }
        numbers
    }

    fn distances(&self, from: &ItemField, to: &ItemField) -> BatchNumbers {
        let mut origins = [NumericValue::None; FORMULA_BATCH_ITEMS];
        for value in &self.values[from] {
            origins[value.index] = value.numeric_value;
        }
        let mut distances = [f64::NAN; FORMULA_BATCH_ITEMS];
        for value in &self.values[to] {
            if let NumericValue::Location(origin) = origins[value.index]
                && let NumericValue::Location(destination) = value.numeric_value
            {
                distances[value.index] = distance_km(origin, destination);
            }
        }
        distances
    }

    /// Returns one bit for each item, which is set if it passes the clause.
    fn matching_bits(&self, clause: &FilterClause) -> u64 {
        let mut bits = 0;
        for item_values in self.values[&clause.operand.field].chunk_by(|a, b| a.index == b.index) {
            let is_match = match clause.predicate {
                Predicate::OnlyTextIn(_) => clause.matches_values(item_values.iter().map(|value| &*value.text)),
                _ => item_values.iter().any(|value| clause.matches(&value.text, value.numeric_value)),
            };
            bits |= u64::from(is_match) << item_values[0].index;
        }
        bits
    }
}

#[cfg(test)]
mod tests;
