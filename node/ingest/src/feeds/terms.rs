//! Reads what a variant costs and whether it can be ordered.

use super::formats::FeedField;
use super::header::cell_text;
use super::offer::{Offer, RowReader};
use crate::catalog::stock::Availability;
use crate::cells;
use crate::numbers::NumberFormat;
use docent_types::DAY_MS;
use docent_types::schema::attribute::parse_number;

/// How PrestaShop writes that a sale has no start or no end.
const ZERO_DATE: &str = "0000-00-00";
/// What Shopify writes as the quantity of a variant that a location never has.
const NOT_STOCKED: &str = "not stocked";
/// No price is longer. The limit keeps the lowest prices of a whole file small.
const MAX_PRICE_BYTES: usize = 40;

/// An amount of money.
#[derive(Clone, Debug)]
struct Amount {
    /// A plain decimal number, with the digits as they were written.
    text: String,
    value: f64,
    currency: Option<&'static str>,
}

/// What a variant costs.
#[derive(Clone, Debug)]
pub(super) struct VariantPrice {
    /// What a buyer pays now.
    current: Amount,
    /// The price without the reduction, if there is one.
    regular: Option<Amount>,
}

impl VariantPrice {
    /// Returns the cheaper of two prices, either of which may be missing.
    pub(super) fn lower(first: Option<VariantPrice>, second: Option<VariantPrice>) -> Option<VariantPrice> {
        first.into_iter().chain(second).min_by(|a, b| a.current.value.total_cmp(&b.current.value))
    }
}

/// The stock of a variant, or of all variants of a product.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Stock {
    /// `None` if the row does not say.
    availability: Option<Availability>,
    /// The number of pieces, or `None` if the shop does not count them.
    quantity: Option<u64>,
}

impl Stock {
    /// Returns the stock of a product that is sold as one of its `parts`, unless it is marked as sold out itself.
    pub(super) fn with_parts(self, parts: Stock) -> Stock {
        Stock { availability: self.availability.into_iter().chain(parts.availability).min(), quantity: parts.quantity }
    }

    /// Returns the stock of a product that has both variants.
    pub(super) fn combine(self, other: Stock) -> Stock {
        let quantity = self.quantity.into_iter().chain(other.quantity).reduce(u64::saturating_add);
        Stock { availability: self.availability.max(other.availability), quantity }
    }
}

impl RowReader<'_> {
    /// Returns a row's price, or `None` if it has none that can be read.
    pub(super) fn read_price(self, cells: &[String]) -> Option<VariantPrice> {
        let price = self.read_amount(cells, FeedField::Price)?;
        let sale_price = self.read_amount(cells, FeedField::SalePrice).or_else(|| self.apply_discount(cells, &price));
        // Some generators of feeds write 0 where there is no sale.
        let sale_price = sale_price.filter(|sale| sale.value > 0.0 && sale.value < price.value);
        if let Some(sale_price) = sale_price
            && self.is_sale_running(cells)
        {
            let currency = sale_price.currency.or(price.currency);
            return Some(VariantPrice { current: Amount { currency, ..sale_price }, regular: Some(price) });
        }
        let regular = self.read_amount(cells, FeedField::CompareAtPrice).filter(|regular| regular.value > price.value);
        Some(VariantPrice { current: price, regular })
    }

    /// Returns `price` less the row's discount, rounded to cents, or `None` if it has no discount.
    fn apply_discount(self, cells: &[String], price: &Amount) -> Option<Amount> {
        let amount = self.read_amount(cells, FeedField::DiscountAmount).map(|amount| amount.value);
        let share = self.read_amount(cells, FeedField::DiscountPercent).map(|percent| percent.value / 100.0);
        let mut discounts = amount.into_iter().chain(share.map(|share| share * price.value));
        let value = price.value - discounts.find(|discount| *discount > 0.0)?;
        Some(Amount { text: format!("{value:.2}"), value, currency: price.currency })
    }

    fn read_amount(self, cells: &[String], field: FeedField) -> Option<Amount> {
        let index = self.columns.indexes(field).iter().find(|index| !cell_text(&cells[**index]).is_empty())?;
        let amount = self.parse_amount(cells, *index);
        if amount.is_none() {
            let column = self.columns.name(field);
            self.warn(format!("{column} is not an unambiguous price and is not used; write it as 1299.00 EUR"));
        }
        amount
    }

    /// Reads `9.90`, `9,90` or `9.90 EUR`.
    fn parse_amount(self, cells: &[String], index: usize) -> Option<Amount> {
        let text = Some(cell_text(&cells[index])).filter(|text| text.len() <= MAX_PRICE_BYTES)?;
        let format = match self.columns.number_formats.get(&index) {
            Some(format) => *format,
            None if self.context.format.has_ungrouped_prices && !text.contains('.') => NumberFormat::Comma,
            None => NumberFormat::Unknown,
        };
        let amount = format.parse_amount(text).ok()?;
        Some(Amount { value: parse_number(&amount.digits)?, text: amount.digits, currency: amount.currency })
    }

    fn is_sale_running(self, cells: &[String]) -> bool {
        let (start, end) = match self.columns.filled_cell(cells, FeedField::SalePeriod) {
            Some(period) => period.split_once('/').unwrap_or((period, "")),
            None => (
                self.columns.cell(cells, FeedField::SaleStart).unwrap_or_default(),
                self.columns.cell(cells, FeedField::SaleEnd).unwrap_or_default(),
            ),
        };
        let mut parser = self.context.options.entity.timestamp_parser.clone();
        parser.formats.extend(self.context.format.sale_time_formats.iter().cloned());
        let start_ms =
            if start.is_empty() || start.starts_with(ZERO_DATE) { Ok(i64::MIN) } else { parser.parse(start) };
        let end_ms = if end.is_empty() || end.starts_with(ZERO_DATE) { Ok(i64::MAX) } else { parser.parse(end) };
        let (Ok(start_ms), Ok(end_ms)) = (start_ms, end_ms) else {
            self.warn("the period of the sale cannot be read, so the regular price is used");
            return false;
        };
        // A sale that ends on a date includes that day.
        let is_date = !end.contains(':') && end_ms % DAY_MS == 0;
        let end_ms = if is_date { end_ms.saturating_add(DAY_MS - 1) } else { end_ms };
        (start_ms..=end_ms).contains(&self.context.options.now_ms)
    }

    /// Reads a quantity of a stock file, in which an empty cell says nothing.
    pub(super) fn read_counted_stock(self, cells: &[String], index: usize) -> Stock {
        let cell = cell_text(&cells[index]);
        let count = self.parse_amount(cells, index).map(|amount| amount.value.max(0.0).ceil() as u64);
        let quantity = count.or(cell.eq_ignore_ascii_case(NOT_STOCKED).then_some(0));
        let availability = quantity.map(|count| Availability::from_flag(count > 0)).or(Availability::parse(cell));
        if availability.is_none() && !cell.is_empty() {
            self.warn("the quantity is not a number, and is not used");
        }
        Stock { availability, quantity }
    }

    pub(super) fn read_stock(self, cells: &[String]) -> Stock {
        if self.context.format.is_stock_file {
            let counts = self.columns.indexes(FeedField::Quantity).iter();
            let mut stocks = counts.map(|index| self.read_counted_stock(cells, *index));
            let counted = stocks.find(|stock| stock.availability.is_some()).unwrap_or_default();
            let word = self.columns.filled_cell(cells, FeedField::Availability);
            let stated = word.and_then(|word| self.read_availability(word));
            return Stock { availability: stated.or(counted.availability), ..counted };
        }
        let is_tracked = self.columns.cell(cells, FeedField::InventoryTracker) != Some("");
        // The quantity is negative if more was sold than there is, and a word if a variation shares its parent's stock.
        let quantity = self.columns.cell(cells, FeedField::Quantity).and_then(parse_number).filter(|_| is_tracked);
        let quantity = quantity.map(|quantity| quantity.max(0.0).ceil() as u64);
        let availability = match self.columns.cell(cells, FeedField::Availability) {
            Some("") => None,
            Some(word) => self.read_availability(word),
            None if self.columns.cell(cells, FeedField::IsOrderable) == Some("0") => Some(Availability::OutOfStock),
            None if quantity != Some(0) => Some(Availability::InStock),
            None if self.can_oversell(cells) => Some(Availability::Backorder),
            None => Some(Availability::OutOfStock),
        };
        Stock { availability, quantity }
    }

    fn read_availability(self, word: &str) -> Option<Availability> {
        let availability = Availability::parse(word);
        if availability.is_none() {
            let column = self.columns.name(FeedField::Availability);
            self.warn(format!("{column} is not in_stock, out_of_stock, preorder or backorder, and is not used"));
        }
        availability
    }

    fn can_oversell(self, cells: &[String]) -> bool {
        let policy = self.columns.cell(cells, FeedField::OversellPolicy).unwrap_or_default();
        policy.eq_ignore_ascii_case("continue") || cells::parse_flag(policy) == Some(true)
    }

    /// Sets or removes the attributes of the price, unless the file has no column for it.
    pub(super) fn set_price(self, offer: &mut Offer, price: Option<&VariantPrice>) {
        if !self.columns.has(FeedField::Price) {
            return;
        }
        let current = price.map(|price| &price.current);
        let regular = price.and_then(|price| price.regular.as_ref());
        offer.set("price", current.map_or("", |amount| &amount.text));
        offer.set("regular_price", regular.map_or("", |amount| &amount.text));
        match current {
            Some(Amount { currency: Some(currency), .. }) => offer.set("price_currency", currency),
            Some(_) => {}
            None => offer.set("price_currency", ""),
        }
    }

    /// Sets or removes the attributes of the stock, unless the file has no column for it.
    pub(super) fn set_stock(self, offer: &mut Offer, stock: Stock) {
        if !self.columns.has_stock() {
            return;
        }
        offer.set("availability", stock.availability.map_or("", Availability::name));
        if self.columns.has_quantity() {
            offer.set("stock", &stock.quantity.map(|count| count.to_string()).unwrap_or_default());
        }
    }
}
