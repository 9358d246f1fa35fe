//! Finds what was paid for each line of an order, and checks that against the order's other amounts.
//!
//! Exports differ in whether a discount is already taken off the lines, and in whether an order's discount includes
//! those of its lines. The totals that the order states decide between these readings. If none fits, the column is
//! doubted.

use super::amount_columns::{AmountColumns, Certainty, MIN_EVIDENCE, ValuePattern, is_close, value_pattern};
use super::source::OrderRow;
use crate::names::simplify;
use docent_api::uploads::{OrderQuestion, OrderQuestionKind};
use docent_types::schema::orders::AmountMeaning::{
    self, DiscountPercent, Ignore, LineDiscount, LinePaid, LineTotal, OrderDiscount, OrderPaid, OrderTotal, Price,
    Refund, Shipping, Tax,
};

/// The amounts of an order's rows, which are not credits.
#[derive(Default)]
pub(super) struct OrderAmounts {
    /// For each row, what was paid after all discounts.
    pub(super) paid: Vec<Option<f64>>,
    /// For each row and for the order as a whole, what was paid back.
    pub(super) line_refunds: Vec<f64>,
    pub(super) order_refund: f64,
    pub(super) question: Option<OrderQuestion>,
    /// Whether an amount of the whole order was spread over its lines.
    pub(super) is_spread: bool,
    /// Whether a stated total agrees with the lines.
    pub(super) is_confirmed: bool,
}

/// A line's amount, and what is taken off it.
#[derive(Clone, Copy)]
struct LineAmount {
    gross: f64,
    discount: f64,
    /// Whether a column states what is left after all discounts.
    is_final: bool,
}

/// Reads the amounts of one order.
struct AmountReader<'a> {
    columns: &'a AmountColumns,
    rows: &'a [OrderRow],
    /// A doubt that no total can dispel, and one that a total may.
    contradiction: Option<OrderQuestion>,
    ambiguity: Option<OrderQuestion>,
}

impl AmountColumns {
    /// Reads the amounts of an order. `discount_rows` is the sum of its rows that are discounts.
    pub(super) fn read_order(&self, rows: &[OrderRow], discount_rows: f64) -> OrderAmounts {
        AmountReader { columns: self, rows, contradiction: None, ambiguity: None }.read(discount_rows)
    }

    /// Suspects the columns of unknown meaning whose values behave like discounts or like what was paid, and totals
    /// that are mostly far above the goods.
    pub(super) fn find_suspects(&mut self, orders: &[Vec<OrderRow>]) {
        let is_compared = |position: &usize| match self.0[*position].meaning {
            Some(meaning) => meaning == OrderTotal && self.0[*position].certainty != Certainty::Answered,
            None => true,
        };
        let mut all_signs: Vec<_> =
            (0..self.0.len()).filter(is_compared).map(|position| (position, Signs::default())).collect();
        if all_signs.is_empty() {
            return;
        }
        for rows in orders {
            let amounts = self.read_order(rows, 0.0);
            let goods: f64 = amounts.paid.iter().flatten().sum();
            if goods > 0.0 {
                for (position, signs) in &mut all_signs {
                    signs.add(self, rows, *position, goods, amounts.is_confirmed);
                }
            }
        }
        for (position, signs) in all_signs {
            let column = &mut self.0[position];
            column.suspicion = match column.meaning {
                Some(_) => (2 * signs.far_above > signs.orders).then_some(OrderTotal),
                None => signs.suspicion(),
            };
        }
    }
}

/// Returns a column's value for the whole order: once if its rows repeat it, and otherwise their sum.
fn order_value(rows: &[OrderRow], position: usize) -> Option<f64> {
    let mut values = rows.iter().filter_map(|row| row.amounts[position]);
    let first = values.next()?;
    Some(if values.clone().all(|value| value == first) { first } else { first + values.sum::<f64>() })
}

fn row_sum(rows: &[OrderRow], position: usize) -> f64 {
    rows.iter().filter_map(|row| row.amounts[position]).sum::<f64>().abs()
}

impl AmountReader<'_> {
    fn certainty(&self, position: usize) -> Certainty {
        self.columns.0[position].certainty
    }

    fn ask(&self, position: usize, problem: &str, choices: &[AmountMeaning]) -> Option<OrderQuestion> {
        let name = &self.columns.0[position].name;
        Some(OrderQuestion {
            kind: OrderQuestionKind::Amount,
            subject: name.clone(),
            message: format!("in the order of line {}, {name} {problem}", self.rows[0].line),
            choices: choices.iter().map(ToString::to_string).collect(),
        })
    }

    /// Returns true for a column of unsettled meaning that has one value for all lines of this order.
    fn may_be_of_order(&self, position: usize) -> bool {
        self.certainty(position) == Certainty::Open && value_pattern(self.rows, position) == ValuePattern::Repeated
    }

    fn read_line(&mut self, row: &OrderRow) -> Option<LineAmount> {
        let columns = self.columns;
        let price = columns.value(row, Price);
        let mut gross = columns.list_amount(row)?;
        let amounts = columns.with(LineDiscount).filter(|position| !self.may_be_of_order(*position));
        let mut discount = amounts.filter_map(|position| row.amounts[position]).map(f64::abs).fold(0.0, f64::max);
        let rate = columns.value(row, DiscountPercent).filter(|(rate, _)| discount == 0.0 && *rate != 0.0);
        let paid = columns.value(row, LinePaid);
        if let Some((rate, position)) = rate
            && (price.is_some() || self.certainty(position) == Certainty::Answered)
        {
            discount = gross * if rate.abs() < 1.0 { rate.abs() } else { rate.abs() / 100.0 };
        }
        let Some((total, position)) = paid.or(columns.value(row, LineTotal)) else {
            if let Some((rate, position)) = rate.filter(|(_, position)| self.certainty(*position) == Certainty::Open) {
                let problem = format!("is {rate}, which may be a share or an amount");
                self.ambiguity = self.ask(position, &problem, &[DiscountPercent, LineDiscount, Ignore]);
            }
            return Some(LineAmount { gross, discount, is_final: false });
        };

        let certainty = self.certainty(position);
        let [tax, shipping] =
            [Tax, Shipping].map(|meaning| columns.value(row, meaning).map_or(0.0, |(value, _)| value));
        let has_charges = |extra: &f64| *extra > 0.0 && is_close(total, gross - discount + extra);
        let mut is_final = false;
        if self.may_be_of_order(position) && !(price.is_some() && is_close(total, gross - discount)) {
            let problem = format!("is {total} in every line, so it may be the total of the order");
            self.contradiction = self.ask(position, &problem, &[OrderTotal, LineTotal, Ignore]);
        } else if certainty == Certainty::Answered || price.is_none() {
            let name = simplify(&columns.0[position].name);
            let is_gross = name.contains("gross") || name.contains("sub") || name == "itemprice";
            if paid.is_some() {
                (gross, discount, is_final) = (total.max(gross), (gross - total).max(0.0), true);
            } else if certainty == Certainty::Answered {
                gross = total;
            } else if discount > 0.0 && !is_gross {
                let problem = format!("is {total}, from which the discount of {discount} may or may not be taken yet");
                self.ambiguity = self.ask(position, &problem, &[LinePaid, LineTotal]);
            }
        } else if (paid.is_none() && is_close(total, gross)) || [tax, shipping, tax + shipping].iter().any(has_charges)
        {
            // The price and the discount say all.
        } else if total <= gross || is_close(total, gross) {
            if certainty == Certainty::Open && shipping > 0.0 && !is_close(total, gross - discount) {
                let problem = format!("is {total}, which is less than the goods cost and may include the shipping");
                self.ambiguity = self.ask(position, &problem, &[OrderTotal, LinePaid, Ignore]);
            }
            (discount, is_final) = ((gross - total).max(0.0), paid.is_some());
        } else if certainty != Certainty::Open {
            // Only a total that may be the order's may include shipping that no column states.
            let problem = format!("is {total}, but the price and the quantity make {}", round(gross));
            self.contradiction = self.ask(position, &problem, &[LinePaid, Ignore]);
        }
        Some(LineAmount { gross, discount, is_final })
    }

    fn read(mut self, discount_rows: f64) -> OrderAmounts {
        let (columns, rows) = (self.columns, self.rows);
        let mut lines: Vec<Option<LineAmount>> = rows.iter().map(|row| self.read_line(row)).collect();
        // The amount of a kit stands for its parts.
        for (index, row) in rows.iter().enumerate().filter(|(_, row)| !row.parent.is_empty()) {
            let kit = rows.iter().position(|other| other.key_text == row.parent).and_then(|kit| lines[kit]);
            if kit.is_some_and(|kit| kit.gross > 0.0) {
                lines[index] = Some(LineAmount { gross: 0.0, discount: 0.0, is_final: false });
            }
        }
        let has_amounts = lines.iter().any(Option::is_some);
        let stated = self.stated_goods(has_amounts);
        let mut amounts = OrderAmounts::default();
        let goods = match stated {
            Some(goods) => goods,
            None if has_amounts => self.reconcile(&lines, discount_rows, &mut amounts.is_confirmed),
            None => 0.0,
        };

        let mut weights: Vec<Option<f64>> =
            lines.iter().map(|line| line.map(|line| (line.gross - line.discount).max(0.0))).collect();
        if stated.is_some() && weights.iter().flatten().sum::<f64>() == 0.0 {
            weights = rows.iter().map(|row| Some(row.quantity)).collect();
        }
        let weight_sum: f64 = weights.iter().flatten().sum();
        amounts.is_spread = weight_sum > 0.0 && (goods - weight_sum).abs() > 1e-6;
        let factor = if amounts.is_spread { goods.max(0.0) / weight_sum } else { 1.0 };
        amounts.paid = weights.into_iter().map(|weight| weight.map(|weight| weight * factor)).collect();
        self.read_refunds(goods, &mut amounts);

        amounts.question = self.contradiction.take().or(self.ambiguity.take().filter(|_| !amounts.is_confirmed));
        for (position, column) in columns.0.iter().enumerate() {
            let (Some(suspicion), Some(value)) = (column.suspicion, order_value(rows, position)) else { continue };
            let other = column.meaning.filter(|meaning| *meaning == Price).unwrap_or(Ignore);
            if amounts.question.is_none()
                && !amounts.is_confirmed
                && (other == Price || (value != 0.0 && !is_close(value, goods)))
            {
                let problem = format!(
                    "is {} and the lines make {}, but its values look like {suspicion}",
                    round(value),
                    round(goods)
                );
                amounts.question = self.ask(position, &problem, &[suspicion, other]);
            }
        }
        amounts
    }

    /// Returns the shipping or the tax: as it probably is, and as it is if equal values belong to the lines.
    fn charge(&self, meaning: AmountMeaning) -> [f64; 2] {
        let values = self
            .columns
            .with(meaning)
            .map(|position| [order_value(self.rows, position).unwrap_or(0.0).abs(), row_sum(self.rows, position)]);
        values.fold([0.0; 2], |largest, values| if values[0] > largest[0] { values } else { largest })
    }

    /// Returns what was paid for the goods, if a column of the order has the last word on that.
    fn stated_goods(&self, has_line_amounts: bool) -> Option<f64> {
        let value_of = |meaning| {
            let mut positions = self.columns.with(meaning);
            positions.find_map(|position| {
                order_value(self.rows, position)
                    .filter(|_| !has_line_amounts || self.certainty(position) == Certainty::Answered)
            })
        };
        value_of(OrderPaid).or_else(|| Some(value_of(OrderTotal)? - self.charge(Shipping)[0] - self.charge(Tax)[0]))
    }

    /// Returns what was paid for the goods, by the reading of the discounts that the stated totals confirm.
    fn reconcile(&mut self, lines: &[Option<LineAmount>], discount_rows: f64, is_confirmed: &mut bool) -> f64 {
        let (columns, rows) = (self.columns, self.rows);
        let gross = lines.iter().flatten().map(|line| line.gross).sum::<f64>() - discount_rows;
        let of_lines: f64 = lines.iter().flatten().map(|line| line.discount).sum();
        let repeated = columns.with(LineDiscount).find(|position| self.may_be_of_order(*position));
        let of_order = columns.with(OrderDiscount).chain(repeated).filter_map(|position| order_value(rows, position));
        let of_order = of_order.map(f64::abs).fold(0.0, f64::max);
        if let Some(position) = repeated {
            let problem = format!("is {of_order} in every line, so it may be that of the order or of each line");
            self.ambiguity = self.ask(position, &problem, &[OrderDiscount, LineDiscount, Ignore]);
        }
        let is_included =
            is_close(of_order, of_lines) || lines.iter().flatten().all(|line| line.is_final && line.discount > 0.0);
        let usual = gross - of_lines - if is_included { 0.0 } else { of_order };
        let each_line = repeated.map_or(of_order, |position| row_sum(rows, position));
        let readings = [usual, gross - of_lines.max(of_order), gross - of_lines - each_line, gross - of_lines, gross];

        let [shipping, tax] = [self.charge(Shipping), self.charge(Tax)];
        let extras = [0, 1].map(|form| [shipping[form] + tax[form], shipping[form], tax[form], 0.0]);
        let stated =
            |meaning| columns.with(meaning).find_map(|position| Some((order_value(rows, position)?, position)));
        let total = stated(OrderTotal);
        let subtotal = stated(OrderPaid);
        let fits_total = |goods: &f64| {
            total.is_some_and(|(total, _)| extras.as_flattened().iter().any(|extra| is_close(goods + extra, total)))
        };
        // Some shops state the subtotal before the discounts, so that proves nothing about them.
        let fits_subtotal = |goods: &f64| {
            (*goods < gross || usual == gross) && subtotal.is_some_and(|(subtotal, _)| is_close(*goods, subtotal))
        };
        if let Some(goods) = readings.into_iter().find(fits_total) {
            *is_confirmed = true;
            return goods;
        }
        let confirmed = readings.into_iter().find(fits_subtotal);
        *is_confirmed = confirmed.is_some();
        let goods = confirmed.unwrap_or(usual);
        let refund = columns.with(Refund).map(|position| row_sum(rows, position)).fold(0.0, f64::max);
        let problem = |stated: f64| format!("is {}, but the lines make {}", round(stated), round(goods));
        let mut discounts = columns.with(OrderDiscount).chain(columns.with(LineDiscount));
        if let Some(position) =
            discounts.find(|position| goods < -0.01 && self.certainty(*position) != Certainty::Answered)
        {
            let problem = format!("takes more off than the {} that the lines cost", round(gross));
            self.contradiction = self.ask(position, &problem, &[DiscountPercent, OrderDiscount, LineDiscount, Ignore]);
        } else if let Some((subtotal, position)) = subtotal
            && !readings.iter().chain(&[gross + discount_rows]).any(|goods| is_close(*goods, subtotal))
        {
            self.contradiction = self.ask(position, &problem(subtotal), &[OrderPaid, Ignore]);
        } else if let Some((total, position)) =
            total.filter(|(total, _)| total + refund < goods && !is_close(*total, goods))
        {
            self.contradiction = self.ask(position, &problem(total), &[OrderTotal, Ignore]);
        }
        goods
    }

    fn read_refunds(&self, goods: f64, amounts: &mut OrderAmounts) {
        let Some(position) = self.columns.with(Refund).find(|position| row_sum(self.rows, *position) > 0.0) else {
            return;
        };
        let values = self.rows.iter().map(|row| row.amounts[position].map(f64::abs));
        let is_whole_lines = values
            .clone()
            .zip(&amounts.paid)
            .all(|(value, paid)| value.zip(*paid).is_some_and(|(value, paid)| is_close(value, paid)));
        let is_of_lines = match value_pattern(self.rows, position) {
            ValuePattern::Repeated => is_whole_lines,
            _ => values.clone().flatten().count() > 1,
        };
        if is_of_lines {
            let refunds = values.zip(&amounts.paid).map(|(value, paid)| value.unwrap_or(0.0).min(paid.unwrap_or(0.0)));
            amounts.line_refunds = refunds.collect();
            return;
        }
        // Tax that was paid on top of the goods is paid back with them.
        let tax = self.charge(Tax)[0];
        let total = self.columns.with(OrderTotal).find_map(|position| order_value(self.rows, position));
        let has_added_tax =
            goods > 0.0 && total.is_some_and(|total| is_close(total, goods + tax + self.charge(Shipping)[0]));
        let share = if has_added_tax { goods / (goods + tax) } else { 1.0 };
        amounts.order_refund = (order_value(self.rows, position).unwrap_or(0.0).abs() * share).min(goods.max(0.0));
    }
}

/// How the values of one column compare with what was paid for the goods. Each field counts orders.
#[derive(Default)]
struct Signs {
    orders: usize,
    zero: usize,
    equal: usize,
    lower: usize,
    far_above: usize,
    /// Between a third of the goods and twice as much.
    near: usize,
    of_orders: usize,
    of_lines: usize,
    /// A whole multiple of 5 % of the goods, and a bit for each multiple.
    round_shares: usize,
    share_bits: u32,
    largest: f64,
}

impl Signs {
    fn add(&mut self, columns: &AmountColumns, rows: &[OrderRow], position: usize, goods: f64, is_confirmed: bool) {
        if is_confirmed && columns.0[position].meaning.is_none() {
            return;
        }
        let mut value = order_value(rows, position).unwrap_or(0.0).abs();
        let per_unit: f64 = rows.iter().map(|row| row.amounts[position].unwrap_or(0.0) * row.quantity).sum();
        if is_confirmed || is_close(per_unit, goods) || is_close(row_sum(rows, position), goods) {
            value = goods;
        }
        self.orders += 1;
        self.largest = self.largest.max(value);
        self.zero += usize::from(value == 0.0);
        self.equal += usize::from(is_close(value, goods));
        self.lower += usize::from(value > 0.0 && value < goods - 1.0);
        self.far_above += usize::from(value > 2.0 * goods);
        self.near += usize::from((goods / 3.0..=2.0 * goods).contains(&value));
        match value_pattern(rows, position) {
            ValuePattern::Unclear => {}
            ValuePattern::Differing => self.of_lines += 1,
            _ => self.of_orders += 1,
        }
        let steps = (20.0 * value / goods).round();
        if (1.0..20.0).contains(&steps) && is_close(value, goods * steps / 20.0) {
            self.round_shares += 1;
            self.share_bits |= 1 << steps as u32;
        }
    }

    fn suspicion(&self) -> Option<AmountMeaning> {
        let is_most = |count: usize| 10 * count >= 9 * self.orders;
        let is_of_orders = self.of_lines == 0 && self.of_orders > 0;
        let follows_goods = (10 * self.equal >= self.orders.max(20) && is_most(self.equal + self.lower))
            || (is_of_orders && self.of_orders >= MIN_EVIDENCE && is_most(self.near) && self.round_shares < self.lower);
        let has_round_shares = self.round_shares == self.lower && self.share_bits.count_ones() <= 3;
        let is_occasional = 5 * self.zero >= self.orders;
        if self.lower > 0 && follows_goods {
            Some(if is_of_orders { OrderPaid } else { LinePaid })
        } else if self.lower < MIN_EVIDENCE || self.largest <= 1.0 || !is_most(self.zero + self.lower) {
            None
        } else if has_round_shares && self.share_bits >= 1 << 11 {
            Some(if is_of_orders { OrderPaid } else { LinePaid })
        } else {
            (has_round_shares || is_occasional).then_some(if is_of_orders { OrderDiscount } else { LineDiscount })
        }
    }
}

/// Without rounding, 6 times 2.55 would be 15.299999.
pub(super) fn round(amount: f64) -> f64 {
    (amount * 1e4).round() / 1e4
}
