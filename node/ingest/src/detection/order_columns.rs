//! Chooses the columns of order lines.

use super::names;
use super::plan::ReadingPlan;
use super::sample::TableSample;
use crate::columns::EVENT_FIELDS;
use crate::numbers::NumberFormat;
use crate::orders::usual_meaning;
use crate::time::parse_time_of_day;

/// A column with more different values than this is not the status of orders.
const MAX_STATUS_VALUES: usize = 12;

impl TableSample {
    pub(super) fn choose_order_columns(&self, mut plan: ReadingPlan) -> ReadingPlan {
        // Shopify calls the order number its name. Elsewhere, a column `order` may be a position.
        if self.has_named("lineitemname lineitemquantity") {
            self.choose(&mut plan, "order_id", self.named("name"));
        }
        self.choose(&mut plan, "order_id", self.named(names::ORDER));
        if self.has_named(names::QUANTITY) && self.has_named(names::TIME) {
            self.choose(&mut plan, "order_id", self.named("order"));
        }
        let customers =
            [self.named(names::USER), self.synonyms_of(&EVENT_FIELDS, "user_id"), self.named(names::CUSTOMER_NAME)];
        let mut customers = customers.concat();
        customers.retain(|column| !self.has_flag_words(*column));
        // Without a column of customers beside it, `visitor_id` is the customer.
        let visitors = self.named("visitorid");
        if plan.column_of("user_id").is_some() || customers.iter().any(|column| !visitors.contains(column)) {
            self.choose(&mut plan, "visitor_id", visitors);
        }
        self.choose(&mut plan, "user_id", customers);
        if plan.column_of("order_id").is_some() {
            self.choose(&mut plan, "store", self.named(names::ORDER_STORE));
        }
        for (field, names) in [
            ("item_id", names::ITEM),
            ("sku", names::SKU),
            ("title", names::TITLE),
            ("categories", names::CATEGORY),
            ("quantity", names::QUANTITY),
            ("returned_quantity", names::RETURNED_QUANTITY),
            ("status", names::STATUS),
            // The name of each such column says whether it cancels or returns.
            ("cancelled", names::CANCELLED),
            ("returned", names::CANCELLED),
            ("refunded", names::CANCELLED),
            ("header_status", "headerstatus"),
            // A shipped order may still be unpaid.
            ("header_status", names::STATUS),
            ("parent_line_id", "parentitemid parentlineid parentlineitemid"),
            ("header_cancelled", "headercancelled"),
            ("header_returned", "headerreturned"),
            ("header_updated_at", "headerupdatedat"),
        ] {
            self.choose(&mut plan, field, self.named(names));
        }
        // A column `name` is the customer's, unless it follows the product's code.
        let codes: Vec<usize> = ["item_id", "sku"].iter().filter_map(|field| self.mapped_index(&plan, field)).collect();
        let mut titles = self.named("name");
        titles.retain(|column| codes.iter().any(|code| code + 1 == *column));
        titles.extend(self.named(names::LINE_TITLE));
        self.choose(&mut plan, "title", titles);
        // Amazon's price is that of the whole line.
        if plan.column_of("price").is_none() && self.has_named("amazonorderid quantitypurchased") {
            self.choose(&mut plan, "total", self.named("itemprice"));
        }
        // A total may be that of the whole order, so a price is preferred.
        if plan.column_of("total").is_none() {
            self.choose(&mut plan, "price", self.named(names::PRICE));
        }
        if plan.column_of("price").is_none() {
            self.choose(&mut plan, "total", self.named(names::LINE_TOTAL));
        }
        let empty_types = self.named("type").into_iter().filter(|column| self.distinct_count(*column) == 0);
        self.choose(&mut plan, "status", empty_types.collect());
        self.choose(&mut plan, "status", (0..self.names.len()).filter(|column| self.has_statuses(*column)).collect());
        self.choose_line_id(&mut plan);
        // The first rows of a database's table may have no cancellation yet. The state of an address cancels nothing.
        if plan.column_of("line_id").is_some() || plan.column_of("event_id").is_some() {
            let mut states = self.named("state");
            states.retain(|column| self.distinct_count(*column) <= MAX_STATUS_VALUES);
            states.retain(|column| {
                self.values(*column).all(|state| state.len() > 3 || !state.contains(char::is_uppercase))
            });
            self.choose(&mut plan, "status", states);
        }
        plan
    }

    /// Chooses what only the columns that are left over can be.
    pub(super) fn choose_further_order_columns(&self, plan: &mut ReadingPlan) {
        let mut times = self.named("time ordertime transactiontime uhrzeit");
        times.retain(|column| {
            self.distinct_count(*column) > 0 && self.values(*column).all(|cell| parse_time_of_day(cell).is_some())
        });
        self.choose(plan, "time_of_day", times);
        let is_number = |cell: &str| {
            let formats = [NumberFormat::Point, NumberFormat::Comma];
            formats.iter().any(|format| format.parse::<f64>(cell.trim_end_matches(['%', ' '])).is_ok())
        };
        let numeric = (0..self.names.len())
            .filter(|column| self.is_available(plan, *column) && self.values(*column).all(is_number));
        plan.numeric_columns = numeric.map(|column| self.names[column].clone()).collect();
    }

    fn choose_line_id(&self, plan: &mut ReadingPlan) {
        if plan.column_of("line_id").is_none() {
            self.choose(plan, "event_id", self.synonyms_of(&EVENT_FIELDS, "event_id"));
        }
        if plan.column_of("event_id").is_some() {
            return;
        }
        self.choose(plan, "line_id", self.named(names::LINE));
        if plan.column_of("parent_line_id").is_some() {
            self.choose(plan, "line_id", self.named("itemid"));
        }
        // A column `id` may also be that of the product, or of the order, as it is at Shopify.
        let product_column = ["item_id", "sku"].iter().find_map(|field| self.mapped_index(plan, field));
        if let Some(product_column) = product_column
            && !self.has_named("lineitemname lineitemquantity")
        {
            let mut ids = self.named("id");
            let has_one_product =
                |id: usize| self.combination_count([id, product_column]) == self.combination_count([id]);
            ids.retain(|column| self.change_mapper.is_some() || has_one_product(*column));
            self.choose(plan, "line_id", ids);
        }
    }

    /// Returns true if a column has a few different values, of which one is a usual status.
    fn has_statuses(&self, column: usize) -> bool {
        self.distinct_count(column) <= MAX_STATUS_VALUES
            && !self.is_context(column)
            && self.values(column).any(|cell| usual_meaning(cell).is_some())
    }
}
