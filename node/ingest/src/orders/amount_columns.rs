//! Tells what the numeric columns of order lines hold: by the collection's answers, or else by names and values.

use super::source::OrderRow;
use crate::column_formats::ColumnFormats;
use crate::columns::ColumnMapping;
use crate::error::Result;
use crate::names::{self, simplify};
use crate::numbers::NumberFormat;
use crate::row::RejectReason;
use crate::table::is_missing;
use crate::warnings::ImportWarnings;
use docent_types::currency::CurrencyCode;
use docent_types::schema::orders::AmountMeaning::{
    self, DiscountPercent, Ignore, LineDiscount, LinePaid, LineTotal, OrderDiscount, OrderPaid, OrderTotal, Price,
    Refund, Shipping, Tax,
};
use docent_types::schema::orders::{OrderSettings, answer_key};
use std::collections::{BTreeMap, HashMap};

/// The most columns of unknown meaning that are compared with the amounts.
const MAX_UNKNOWN_COLUMNS: usize = 16;
/// With fewer orders that show it, a pattern may be chance.
pub(super) const MIN_EVIDENCE: usize = 3;

/// What the values of a source have shown about its columns, for the later parts of that source.
pub type InferredAmounts = BTreeMap<String, AmountMeaning>;

/// How sure a column's meaning is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Certainty {
    /// The name leaves it open, as `discount` and `total` do, and the values have not shown it yet.
    Open,
    Named,
    Inferred,
    Answered,
}

#[derive(Debug)]
pub(super) struct AmountColumn {
    pub(super) name: String,
    index: usize,
    format: NumberFormat,
    /// `None` if the column is only compared with the amounts.
    pub(super) meaning: Option<AmountMeaning>,
    pub(super) certainty: Certainty,
    /// What the values suggest instead, which must be asked.
    pub(super) suspicion: Option<AmountMeaning>,
}

/// The columns of [`OrderRow::amounts`].
#[derive(Debug)]
pub(super) struct AmountColumns(pub(super) Vec<AmountColumn>);

/// How an order with several lines fills a column.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ValuePattern {
    /// It has one line, or only zeros.
    Unclear,
    Repeated,
    FirstRowOnly,
    Differing,
}

pub(super) fn value_pattern(rows: &[OrderRow], column: usize) -> ValuePattern {
    let mut values = rows.iter().map(|row| row.amounts[column].unwrap_or(0.0));
    let first = values.next().unwrap_or(0.0);
    match (values.clone().all(|value| value == first), values.all(|value| value == 0.0)) {
        _ if rows.len() < 2 => ValuePattern::Unclear,
        (true, true) => ValuePattern::Unclear,
        (true, false) => ValuePattern::Repeated,
        (false, true) => ValuePattern::FirstRowOnly,
        (false, false) => ValuePattern::Differing,
    }
}

/// Reads a column's name by what is left of it without words such as `order`, `line` and `amount`.
/// A bare `amount` may be the quantity, and counts only if `is_amount_money`.
fn meaning_of_name(name: &str, is_amount_money: bool) -> Option<(AmountMeaning, Certainty)> {
    let simple_name = simplify(name);
    let has = |words: &str| words.split(' ').any(|word| simple_name.contains(word));
    let core = names::AMOUNT_FILLERS.split(' ').fold(simple_name.clone(), |rest, filler| rest.replace(filler, ""));
    let is_of_line = has("line item row product");
    let is_of_order = !is_of_line && has("order cart grand invoice");
    let is_discount = names::has(names::DISCOUNT, &core) || (core == "coupon" && has("amount value"));
    let meaning = match core.as_str() {
        _ if is_discount && (name.contains('%') || has("percent pct rate")) => DiscountPercent,
        _ if is_discount && is_of_line => LineDiscount,
        _ if is_discount && is_of_order => OrderDiscount,
        _ if is_discount => return Some((LineDiscount, Certainty::Open)),
        _ if has("percent pct rate") => return None,
        "shipping" | "delivery" | "freight" | "postage" => Shipping,
        "tax" | "taxes" | "vat" => Tax,
        "refund" | "refunded" => Refund,
        "sub" if is_of_line => LineTotal,
        "" if has("cost") || !(has("total sales revenue") || (has("amount") && (is_of_order || is_amount_money))) => {
            return None;
        }
        "net" | "paid" | "gross" if !has("total amount sales revenue") => return None,
        "sub" if is_of_order => OrderPaid,
        "sub" => return Some((OrderPaid, Certainty::Open)),
        "" | "net" | "paid" | "gross" if is_of_order => OrderTotal,
        "" | "gross" if is_of_line => LineTotal,
        "net" | "paid" if is_of_line => LinePaid,
        "net" | "paid" => return Some((LinePaid, Certainty::Open)),
        "" | "gross" => return Some((LineTotal, Certainty::Open)),
        _ => return None,
    };
    Some((meaning, Certainty::Named))
}

impl AmountColumns {
    /// Finds the columns. Those in `numeric_names` had nothing but numbers in the sample.
    pub(super) fn find(
        mapping: &ColumnMapping,
        numeric_names: &[String],
        formats: &ColumnFormats,
        settings: &OrderSettings,
    ) -> Result<AmountColumns> {
        let unmapped = mapping.unmapped_columns();
        let mut columns = Vec::new();
        let mut unknown_count = 0;
        let is_amount_money =
            mapping.has_field("quantity") && !mapping.has_field("price") && !mapping.has_field("total");
        for (index, name) in mapping.header().iter().enumerate() {
            let is_unmapped = unmapped.iter().any(|(_, other)| *other == index);
            let is_field = |field| !is_unmapped && mapping.column_name(field) == Some(name);
            let key = answer_key(name);
            let answer = settings.amounts.iter().find(|(column, _)| answer_key(column) == key);
            let known = match answer {
                Some((_, Ignore)) if is_unmapped => continue,
                Some((_, meaning)) if is_unmapped || is_field("price") || is_field("total") => {
                    Some((*meaning, Certainty::Answered))
                }
                _ if is_field("price") => Some((Price, Certainty::Named)),
                _ if is_field("total") => match meaning_of_name(name, true) {
                    Some((meaning @ (LineTotal | LinePaid), certainty)) => Some((meaning, certainty)),
                    _ if simplify(name).contains("item") => Some((LineTotal, Certainty::Named)),
                    _ => Some((LineTotal, Certainty::Open)),
                },
                _ if is_unmapped && numeric_names.contains(name) => meaning_of_name(name, is_amount_money),
                _ => continue,
            };
            if known.is_none() {
                let simple_name = simplify(name);
                let is_other = names::NOT_PAID_STEMS.split(' ').any(|stem| simple_name.contains(stem));
                if is_other || simple_name.ends_with("id") || unknown_count == MAX_UNKNOWN_COLUMNS {
                    continue;
                }
                unknown_count += 1;
            }
            let format = if known.is_some() { formats.numbers(name)? } else { NumberFormat::Varied };
            let certainty = known.map_or(Certainty::Open, |(_, certainty)| certainty);
            let meaning = known.map(|(meaning, _)| meaning);
            columns.push(AmountColumn { name: name.clone(), index, format, meaning, certainty, suspicion: None });
        }
        // Of two columns with one meaning, the first counts.
        columns.sort_by_key(|column| {
            (column.certainty != Certainty::Answered, unmapped.iter().any(|(_, index)| *index == column.index))
        });
        Ok(AmountColumns(columns))
    }

    pub(super) fn uses(&self, index: usize) -> bool {
        self.0.iter().any(|column| column.index == index && column.meaning.is_some())
    }

    /// Returns the positions of the columns with a meaning.
    pub(super) fn with(&self, meaning: AmountMeaning) -> impl Iterator<Item = usize> + Clone {
        (0..self.0.len()).filter(move |position| self.0[*position].meaning == Some(meaning))
    }

    /// Returns a row's values, and the currency in one such as `12.50 EUR`.
    pub(super) fn read(
        &self,
        cells: &[String],
        warnings: &ImportWarnings,
    ) -> Result<(Vec<Option<f64>>, Option<CurrencyCode>), RejectReason> {
        let mut values = Vec::with_capacity(self.0.len());
        let mut currency = None;
        for AmountColumn { name, index, format, meaning, .. } in &self.0 {
            let mut text = cells.get(*index).map_or("", |cell| cell.trim());
            if is_missing(text) || *meaning == Some(Ignore) {
                values.push(None);
                continue;
            }
            if *meaning == Some(DiscountPercent) {
                text = text.trim_end_matches(['%', ' ']);
            }
            values.push(match format.parse::<f64>(text) {
                Ok(value) if (value as f32).is_finite() => Some(value),
                _ if matches!(meaning, None | Some(Shipping | Tax)) => None,
                Err(reason)
                    if text.contains(|c: char| c.is_ascii_digit()) && !text.starts_with(char::is_alphabetic) =>
                {
                    return Err(RejectReason::for_field(name, reason));
                }
                _ => {
                    warnings.record(format!("{name} is not a number, so the line has no such amount"));
                    None
                }
            });
            if currency.is_none()
                && meaning.is_some()
                && !text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.')
            {
                currency = format.parse_amount(text).ok().and_then(|amount| CurrencyCode::parse(amount.currency?));
            }
        }
        Ok((values, currency))
    }

    /// Returns a row's first value with a meaning, and the position of its column.
    pub(super) fn value(&self, row: &OrderRow, meaning: AmountMeaning) -> Option<(f64, usize)> {
        self.with(meaning).find_map(|position| Some((row.amounts[position]?, position)))
    }

    /// Returns a line's amount before the discounts that other columns state. It is negative for a credit.
    pub(super) fn list_amount(&self, row: &OrderRow) -> Option<f64> {
        let by_price = self.value(row, Price).map(|(price, _)| price * row.quantity).filter(|_| row.quantity != 0.0);
        let amount = by_price.or_else(|| Some(self.value(row, LineTotal).or(self.value(row, LinePaid))?.0));
        amount.or(self.value(row, Price).map(|_| 0.0))
    }

    pub(super) fn inferred(&self) -> InferredAmounts {
        let inferred = self.0.iter().filter(|column| column.certainty == Certainty::Inferred);
        inferred.filter_map(|column| Some((column.name.clone(), column.meaning?))).collect()
    }

    pub(super) fn assume(&mut self, inferred: &InferredAmounts) {
        for column in self.0.iter_mut().filter(|column| column.certainty != Certainty::Answered) {
            if let Some(meaning) = inferred.get(&column.name) {
                (column.meaning, column.certainty) = (Some(*meaning), Certainty::Inferred);
            }
        }
    }

    /// Settles by their values whether columns belong to a unit, a line or the order.
    pub(super) fn infer(&mut self, orders: &[Vec<OrderRow>]) {
        for position in 0..self.0.len() {
            let AmountColumn { meaning: Some(meaning), certainty, .. } = self.0[position] else { continue };
            let is_open = certainty == Certainty::Open;
            if !is_open && (certainty, meaning) != (Certainty::Named, Price) {
                continue;
            }
            let evidence = self.weigh(orders, position);
            let is_of_lines = 10 * evidence.line_count > evidence.order_count;
            let is_of_orders = !is_of_lines && evidence.order_count >= MIN_EVIDENCE;
            let follows_products = evidence.stable_count > evidence.unstable_count;
            let has_price = self.with(Price).next().is_some();
            let column = &mut self.0[position];
            let inferred = match meaning {
                LineDiscount if (f64::MIN_POSITIVE..=1.0).contains(&evidence.largest) => {
                    column.meaning = Some(DiscountPercent);
                    None
                }
                LineDiscount if is_of_orders => Some(OrderDiscount),
                LineDiscount => is_of_lines.then_some(LineDiscount),
                Price if is_of_orders && evidence.unstable_count >= MIN_EVIDENCE.max(4 * evidence.stable_count) => {
                    column.suspicion = Some(OrderTotal);
                    None
                }
                Price if evidence.as_total_count > 4 * evidence.as_unit_count => {
                    column.suspicion = Some(LineTotal);
                    None
                }
                OrderPaid if is_of_lines => Some(LineTotal),
                OrderPaid => is_of_orders.then_some(OrderPaid),
                LineTotal | LinePaid if is_of_lines || (follows_products && evidence.order_count > 0 && !has_price) => {
                    Some(meaning)
                }
                LineTotal | LinePaid if is_of_orders && evidence.is_varied => Some(OrderTotal),
                _ => None,
            };
            if inferred.is_some() {
                (column.meaning, column.certainty) = (inferred, Certainty::Inferred);
            }
        }
    }

    fn weigh(&self, orders: &[Vec<OrderRow>], position: usize) -> ColumnEvidence {
        let is_price = self.0[position].meaning == Some(Price);
        let mut evidence = ColumnEvidence::default();
        // The value and the quantity of each product's first line, and the number of lines of that order.
        let mut first_lines: HashMap<&str, (f64, f64, usize)> = HashMap::new();
        for rows in orders {
            let equals_price = |row: &OrderRow| {
                let amount = self.value(row, Price).map(|(price, _)| price * row.quantity);
                amount.zip(row.amounts[position]).is_some_and(|(amount, value)| is_close(amount, value))
            };
            match value_pattern(rows, position) {
                ValuePattern::Unclear => {}
                ValuePattern::Differing => evidence.line_count += 1,
                _ if !is_price && rows.iter().all(equals_price) => evidence.line_count += 1,
                // Nothing but an order's amount is left out of all rows after the first.
                _ if !is_price && rows[1].amounts[position].is_none() => evidence.order_count += MIN_EVIDENCE,
                _ => evidence.order_count += 1,
            }
            for row in rows {
                let Some(value) = row.amounts[position].map(f64::abs).filter(|value| *value > 0.0) else { continue };
                evidence.largest = evidence.largest.max(value);
                let line = (value, row.quantity.abs(), rows.len());
                let (first_value, first_quantity, first_size) =
                    *first_lines.entry(row.product.own_id()).or_insert(line);
                let is_same_as_unit = is_close(value, first_value);
                let is_same_as_total = is_close(value * first_quantity, first_value * line.1);
                evidence.is_varied |= !is_same_as_unit || self.value(row, Price).is_some();
                if line.1 != first_quantity {
                    evidence.as_unit_count += usize::from(is_same_as_unit);
                    evidence.as_total_count += usize::from(is_same_as_total);
                }
                if !is_same_as_unit && !is_same_as_total {
                    evidence.unstable_count += 1;
                } else if first_size != rows.len() {
                    evidence.stable_count += 1;
                }
            }
        }
        evidence
    }
}

/// What the values of one column show.
#[derive(Default)]
struct ColumnEvidence {
    /// The orders whose lines have values of their own, and those that have one for all lines.
    line_count: usize,
    order_count: usize,
    /// The lines whose value is their product's usual one although their order has another size, and those with another.
    stable_count: usize,
    unstable_count: usize,
    /// Of the lines with another quantity than their product's first: those with the same value, and those whose value
    /// has changed with the quantity.
    as_unit_count: usize,
    as_total_count: usize,
    /// False if equal values in an order could as well be equal prices.
    is_varied: bool,
    largest: f64,
}

/// Returns true if two amounts differ by no more than rounding does.
pub(super) fn is_close(first: f64, second: f64) -> bool {
    (first - second).abs() <= 0.021 + 0.002 * first.abs().min(second.abs())
}
